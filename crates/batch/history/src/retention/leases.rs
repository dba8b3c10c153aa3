//! The leases with which readers keep retention away from a Job (spec/history.md 6).

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use piecework_batch_api::items::ItemIndexes;
use serde::Deserialize;

use super::applier::RetentionState;
use crate::{
    Archive, Error, Result, Scope, connection::Connection, directory::measure_free_space, records,
    sql::Json,
};

const MAX_SECONDS: u64 = 3600;
const MAX_LEASES_PER_JOB: usize = 64;
const MAX_READER_BYTES: usize = 64;
/// A Job up to this size is not worth the write that notes its delivery.
const TINY_JOB_BYTES: u64 = 64 << 10;
/// A Job up to this size keeps its output even on a full disk.
const SMALL_JOB_BYTES: u64 = 4 << 20;
/// A larger Job wants as much free space as it has stored, within these bounds.
const MIN_FREE_BYTES: u64 = 32 << 20;
const MAX_FREE_BYTES: u64 = 2 << 30;
/// The first lease creates the table, so that an archive without it works on a full disk.
pub(crate) const TABLE: &str = "CREATE TABLE IF NOT EXISTS leases
    (job INTEGER, reader TEXT, expires INTEGER NOT NULL, PRIMARY KEY (job, reader)) WITHOUT ROWID";

/// Starts, renews or ends the lease of one reader.
#[derive(Debug, Deserialize)]
pub struct LeaseRequest {
    pub reader: String,
    /// Zero ends the lease.
    pub seconds: u64,
    /// The [`ItemIndexes`] whose output the reader no longer needs, or empty.
    #[serde(default)]
    pub delivered: String,
}

impl Archive {
    /// Updates a lease, and notes the delivered items. Drops their output if the Job is short of
    /// room, and the lease goes on.
    ///
    /// # Errors
    ///
    /// Fails if the request is invalid, `scope` has no such record, or the lease cannot be stored.
    pub fn update_lease(
        &self,
        scope: &Scope,
        job_uid: &str,
        request: &LeaseRequest,
        now: Timestamp,
    ) -> Result<()> {
        if request.reader.len() > MAX_READER_BYTES {
            return Err(Error::Invalid(format!("reader is longer than {MAX_READER_BYTES} bytes")));
        }
        let delivered = match request.delivered.as_str() {
            "" => ItemIndexes::default(),
            text => text.parse().map_err(|error| Error::Invalid(format!("delivered: {error}")))?,
        };
        let sql = format!(
            "SELECT id, attempt_bytes, snapshot FROM jobs
             WHERE {} AND uid = ?4 AND removed = 0",
            Scope::SQL
        );
        let params = (&scope.namespace, &scope.encode_uids(), scope.local, job_uid);
        let row = self.database.read(|db| {
            db.query_first(&sql, params, |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))
        })?;
        let (job, bytes, Json(RetentionState { limits, .. })): (i64, i64, _) =
            row.ok_or_else(|| Error::NotFound(format!("Job {job_uid}")))?;
        let limit = limits.apply(self.load_limits()?).max_bytes;
        let disk = self.database.directory.as_deref().map(measure_free_space).transpose()?;
        let free = disk.unwrap_or(u64::MAX);

        // On a full disk, storing the lease fails until output has been dropped below, so its error
        // is returned only afterwards.
        let stored = self.store_lease(job, request, now);
        let bytes = bytes.unsigned_abs();
        if !delivered.is_empty() && request.seconds > 0 && is_short_of_room(bytes, limit, free) {
            self.drop_delivered(job, &request.reader, &delivered, now).inspect_err(|_| {
                // The WAL may hold the space that the next try needs.
                let _ = self.database.with_writer(Connection::truncate_wal);
            })?;
        }
        if !delivered.is_empty() && bytes > TINY_JOB_BYTES {
            self.note_delivered(job, &request.reader, &delivered)?;
        }
        stored
    }

    /// Returns whether a Job may have a reader. Expired leases can count, as no clock is read.
    pub(crate) fn is_leased(&self, job_uid: &str) -> bool {
        let read = |db: &Connection| list(db, records::load(db, job_uid)?.id, Timestamp::MIN);
        !self.database.read(read).is_ok_and(|readers| readers.is_empty())
    }

    /// Writes a lease, unless more than half of the requested time remains of it.
    fn store_lease(&self, job: i64, request: &LeaseRequest, now: Timestamp) -> Result<()> {
        let duration = SignedDuration::from_secs(request.seconds.min(MAX_SECONDS) as i64);
        let lasting = self.database.read(|db| list(db, job, now + duration / 2))?;
        if lasting.contains(&request.reader) == duration.is_positive() {
            return Ok(());
        }
        self.database.write(|db| {
            db.ensure_table("leases", TABLE)?;
            let row = (job, &request.reader, (now + duration).as_microsecond());
            let sql = "INSERT INTO leases VALUES (?, ?, ?)
                ON CONFLICT (job, reader) DO UPDATE SET expires = excluded.expires";
            db.execute(sql, row)?;
            db.execute("DELETE FROM leases WHERE expires <= ?", [now.as_microsecond()])?;
            if list(db, job, now)?.len() > MAX_LEASES_PER_JOB {
                let message = format!("the Job has {MAX_LEASES_PER_JOB} readers; try again later");
                return Err(Error::Unavailable(message));
            }
            Ok(())
        })
    }
}

fn is_short_of_room(bytes: u64, limit: u64, free: u64) -> bool {
    bytes > limit || (bytes > SMALL_JOB_BYTES && free < bytes.clamp(MIN_FREE_BYTES, MAX_FREE_BYTES))
}

/// Returns the readers whose lease on a Job lasts beyond `time`.
pub(super) fn list(db: &Connection, job: i64, time: Timestamp) -> Result<Vec<String>> {
    if !db.has_table("leases")? {
        return Ok(Vec::new());
    }
    let sql = "SELECT reader FROM leases WHERE job = ? AND expires > ?";
    db.query_all(sql, (job, time.as_microsecond()), |row| row.get(0))
}

/// Returns the Jobs with a lease that lasts beyond `time`.
pub(super) fn list_jobs(db: &Connection, time: Timestamp) -> Result<BTreeSet<i64>> {
    if !db.has_table("leases")? {
        return Ok(BTreeSet::new());
    }
    let sql = "SELECT job FROM leases WHERE expires > ?";
    Ok(db.query_all(sql, [time.as_microsecond()], |row| row.get(0))?.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_free_space_that_a_job_needs_grows_with_its_size() {
        let is_short = |mib: u64, free: u64| is_short_of_room(mib << 20, 10 << 30, free << 20);
        assert!(!is_short(4, 0));
        for (size, enough) in [(5, 32), (500, 500), (9000, 2048)] {
            assert!(is_short(size, enough - 1) && !is_short(size, enough), "{size}");
        }
    }
}
