//! The leases with which readers keep retention away from a Job (spec/history.md 6).

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use piecework_batch_api::{history::RecordMetadata, items::ItemIndexes};
use serde::Deserialize;

use super::applier::{OwnLimits, drop_outputs};
use crate::{
    Archive, Error, Result, Scope, connection::Connection, directory::measure_free_space, records,
    removal, sql::Json,
};

const MAX_SECONDS: u64 = 3600;
const MAX_LEASES_PER_JOB: usize = 64;
const MAX_READER_BYTES: usize = 64;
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
    /// Whether the Job's owner has no room for more. Only the server sets it.
    #[serde(skip)]
    pub is_over_budget: bool,
}

impl Archive {
    /// Updates a lease, and drops the output of the delivered items if the Job is short of room.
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
        let (job, bytes, Json(OwnLimits { limits })): (i64, i64, _) =
            row.ok_or_else(|| Error::NotFound(format!("Job {job_uid}")))?;
        let limit = limits.apply(self.load_limits()?).max_bytes;
        let limit = if request.is_over_budget { limit.min(SMALL_JOB_BYTES) } else { limit };
        let disk = self.database.directory.as_deref().map(measure_free_space).transpose()?;
        let free = disk.unwrap_or(u64::MAX);

        // On a full disk, storing the lease fails until output has been dropped below, so its error
        // is returned only afterwards.
        let stored = self.store_lease(job, request, now);
        if !delivered.is_empty() && is_short_of_room(bytes.unsigned_abs(), limit, free) {
            self.release_output(job, &request.reader, &delivered, now).inspect_err(|_| {
                // The WAL may hold the space that the next try needs.
                let _ = self.database.with_writer(Connection::truncate_wal);
            })?;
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

    fn release_output(
        &self,
        job: i64,
        reader: &str,
        delivered: &ItemIndexes,
        now: Timestamp,
    ) -> Result<()> {
        // The largest outputs are files, whose removal needs no free space.
        let sql = "SELECT seq, item FROM outputs JOIN attempts ON seq = outputs.attempt
            WHERE outputs.job = ? AND item >= 0 ORDER BY size DESC";
        let mut stored: Vec<(i64, u32)> = self
            .database
            .read(|db| db.query_all(sql, [job], |row| Ok((row.get(0)?, row.get(1)?))))?;
        stored.retain(|(_, item)| delivered.contains(*item));
        let seqs: Vec<i64> = stored.into_iter().map(|(seq, _)| seq).collect();
        let before = self.database.read(|db| records::load_by_id(db, job))?;
        if !drop_outputs(&self.database, job, &seqs, Some(reader), now)? {
            return Ok(());
        }
        if let Some(job) = before.filter(|job| job.snapshot.record.dropped.outputs == 0) {
            let RecordMetadata { name, namespace, .. } = job.snapshot.record.metadata;
            tracing::warn!(
                "the history has no room for job/{name} in namespace {namespace}, so it drops \
                 the output that has been delivered"
            );
        }
        removal::erase(&self.database)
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
