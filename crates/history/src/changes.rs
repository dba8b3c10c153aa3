//! The change sequence, through which servers copy each other's archives.
//!
//! Every replicated row holds the position of its latest change, so there is no separate log.
//! Applying a change that adds nothing allocates no position, which ends echoes between archives.

use std::collections::{BTreeMap, btree_map::Entry};

use base64::prelude::{BASE64_STANDARD, Engine};
use jiff::Timestamp;
use piecework_api::history::{Attempt, AttemptEntry, OutputState};
use serde::{Deserialize, Serialize};

use crate::{
    Archive, AttemptSource, Error, JobSnapshot, MAX_PAGE_ITEMS, Origin, Result, attempts,
    connection::{Connection, decode_base64},
    inputs,
    query::MAX_PAGE_BYTES,
    records,
    usage::{self, HourlyTotal},
};

/// A position in the change sequence of one archive. The default is the start of any archive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// The ID of the archive. A replaced archive has a new one.
    pub archive: String,
    pub seq: i64,
}

/// Consecutive changes of an archive, without local records and the effects of retention.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ChangeBatch {
    /// The position after this batch.
    pub next: Cursor,
    /// Whether more changes may follow `next`.
    pub more: bool,
    purges: Vec<String>,
    /// By row ID in the source archive.
    jobs: BTreeMap<i64, JobChanges>,
    #[serde(default)]
    usage: Vec<HourlyTotal>,
}

/// A record and its new rows. The record is always included, because its own position can be later
/// than theirs. Binary data is in base64.
#[derive(Debug, Serialize, Deserialize)]
struct JobChanges {
    snapshot: JobSnapshot,
    recorded_at: Timestamp,
    manifest: Option<String>,
    attempts: Vec<(AttemptEntry, AttemptSource)>,
    inputs: Vec<(u32, String)>,
}

/// A large output that must be copied separately, with [`Archive::create_output`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingOutput {
    pub job_uid: String,
    pub attempt: Attempt,
}

#[allow(clippy::missing_errors_doc, reason = "documented on the type")]
impl Archive {
    /// Returns the changes after `cursor`, or from the start if it is not from this archive.
    pub fn read_changes(&self, cursor: &Cursor) -> Result<ChangeBatch> {
        let batch = self.database.read(|db| read_batch(db, cursor))?;
        if batch.next != *cursor {
            // A power failure must not reuse positions that a peer has passed.
            self.database.sync_wal()?;
        }
        Ok(batch)
    }

    /// Merges another archive's changes. Copy the returned outputs before saving the cursor.
    pub fn apply_changes(&self, batch: &ChangeBatch) -> Result<Vec<MissingOutput>> {
        if !batch.purges.is_empty() {
            self.purge(&batch.purges)?;
        }
        if !batch.usage.is_empty() {
            self.database
                .write(|db| batch.usage.iter().try_for_each(|row| usage::merge(db, row)))?;
        }
        let mut missing = Vec::new();
        for changes in batch.jobs.values() {
            match self.database.write(|db| apply_job(db, changes)) {
                Err(Error::Gone(_) | Error::InvalidRow(_)) => {}
                other => missing.extend(other?),
            }
        }
        Ok(missing)
    }

    /// Returns how far the archive of `peer` has been copied.
    pub fn load_cursor(&self, peer: &str) -> Result<Cursor> {
        let sql = "SELECT archive, seq FROM cursors WHERE peer = ?";
        self.database.read(|db| Ok(db.query_first(sql, [peer], decode_cursor)?.unwrap_or_default()))
    }

    /// Moves the cursor for `peer` if it still equals `from`, which it does not once this archive
    /// has been replaced.
    pub fn advance_cursor(&self, peer: &str, from: &Cursor, to: &Cursor) -> Result<()> {
        let sql = "REPLACE INTO cursors SELECT ?1, ?2, ?3
            WHERE coalesce((SELECT seq FROM cursors WHERE peer = ?1), 0) = ?4";
        self.database.write(|db| db.execute(sql, (peer, &to.archive, to.seq, from.seq)).map(drop))
    }
}

/// Returns the archive's last position, and the one after which a reader at `cursor` continues.
pub(crate) fn locate(db: &Connection, cursor: &Cursor) -> Result<(Cursor, i64)> {
    let end = db.query_first("SELECT id, seq FROM archive", [], decode_cursor)?.unwrap_or_default();
    let after = if cursor.archive == end.archive && cursor.seq <= end.seq { cursor.seq } else { 0 };
    Ok((end, after))
}

fn decode_cursor(row: &rusqlite::Row) -> rusqlite::Result<Cursor> {
    Ok(Cursor { archive: row.get(0)?, seq: row.get(1)? })
}

fn read_batch(db: &Connection, cursor: &Cursor) -> Result<ChangeBatch> {
    let (end, after) = locate(db, cursor)?;
    let changes: Vec<(i64, Option<i64>)> = db.query_all(
        "SELECT seq, NULL FROM purges WHERE seq > ?1
         UNION ALL SELECT seq, NULL FROM usage WHERE seq > ?1
         UNION ALL SELECT seq, id FROM jobs WHERE seq > ?1
         UNION ALL SELECT seq, job FROM attempts WHERE seq > ?1
         UNION ALL SELECT seq, job FROM inputs WHERE seq > ?1 ORDER BY 1 LIMIT ?2",
        [after, MAX_PAGE_ITEMS as i64 + 1],
        |row| Ok((row.get(0)?, row.get(1)?)),
    )?;
    let mut batch = ChangeBatch { next: end, ..ChangeBatch::default() };
    let mut bytes = 0;
    for (count, (seq, job)) in changes.into_iter().enumerate() {
        if count == MAX_PAGE_ITEMS || bytes >= MAX_PAGE_BYTES {
            (batch.next.seq, batch.more) = (seq - 1, true);
            break;
        }
        match job {
            Some(job) => bytes += add_change(db, &mut batch.jobs, job, seq)?,
            None => {
                let sql = "SELECT uid FROM purges WHERE seq = ?";
                batch.purges.extend(db.query_first(sql, [seq], |row| row.get::<_, String>(0))?);
                batch.usage.extend(usage::find_change(db, seq)?);
            }
        }
    }
    Ok(batch)
}

/// Adds the change at `seq` to `jobs` and returns its approximate size in bytes.
fn add_change(
    db: &Connection,
    jobs: &mut BTreeMap<i64, JobChanges>,
    job: i64,
    seq: i64,
) -> Result<usize> {
    let mut bytes = 0;
    let changes = match jobs.entry(job) {
        Entry::Occupied(entry) => entry.into_mut(),
        Entry::Vacant(entry) => {
            let row = records::load_by_id(db, job)?;
            let Some(row) = row.filter(|row| matches!(row.snapshot.origin, Origin::Namespace(_)))
            else {
                return Ok(0);
            };
            let manifest =
                records::read_manifest(db, job)?.map(|data| BASE64_STANDARD.encode(data));
            let labels = row.snapshot.record.metadata.labels.iter();
            bytes += labels.map(|(key, value)| key.len() + value.len()).sum::<usize>();
            bytes += manifest.as_ref().map_or(0, String::len);
            entry.insert(JobChanges {
                snapshot: row.snapshot,
                recorded_at: row.recorded_at,
                manifest,
                attempts: Vec::new(),
                inputs: Vec::new(),
            })
        }
    };
    let input_sql = "SELECT chunk, data FROM inputs WHERE seq = ?";
    if let Some(row) = attempts::find_by_seq(db, job, seq)? {
        let (source, entry) = (row.source, row.into_entry(db, true)?);
        bytes += attempts::estimate_entry_bytes(&entry);
        changes.attempts.push((entry, source));
    } else if let Some((chunk, data)) =
        db.query_first(input_sql, [seq], |row| Ok((row.get(0)?, row.get::<_, Vec<u8>>(1)?)))?
    {
        bytes += data.len();
        changes.inputs.push((chunk, BASE64_STANDARD.encode(data)));
    }
    Ok(bytes)
}

fn apply_job(db: &Connection, changes: &JobChanges) -> Result<Vec<MissingOutput>> {
    let uid = &changes.snapshot.record.metadata.uid;
    let manifest = changes.manifest.as_deref().map(decode_base64).transpose()?;
    records::merge(db, &changes.snapshot, manifest.as_deref(), changes.recorded_at)?;
    for (chunk, data) in &changes.inputs {
        inputs::insert(db, uid, *chunk, &decode_base64(data)?)?;
    }
    let mut job = records::load(db, uid)?;
    let mut missing = Vec::new();
    for (entry, source) in &changes.attempts {
        attempts::upsert_entry(db, &mut job, entry, *source)?;
        if attempts::lacks_output(entry)
            && let Some(Some(stored)) =
                db.skip_undecodable(job.id, attempts::find(db, job.id, &entry.attempt.id()))?
            && matches!(stored.attempt.output, OutputState::Unreported | OutputState::Lost)
        {
            missing.push(MissingOutput { job_uid: uid.clone(), attempt: entry.attempt.clone() });
        }
    }
    job.save(db).map(|()| missing)
}
