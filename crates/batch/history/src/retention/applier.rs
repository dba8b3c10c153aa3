//! Measures the archive and executes the retention plan in short transactions.

use jiff::Timestamp;
use piecework_batch_api::{history::JobOutcome, sweep::Continuation};
use serde::Deserialize;

use super::{
    Retention, RetentionOverrides,
    delivered::Delivered,
    leases,
    policy::{self, JobUsage, Loss},
};
use crate::{
    JobSnapshot, Result, attempts,
    connection::Connection,
    database::Database,
    records,
    removal::{self, BATCH_ROWS},
    sql::Json,
    undecodable,
};

/// The size of a database without records, in bytes, which does not count towards the limit.
const EMPTY_DATABASE_BYTES: u64 = 144 * 1024;
/// The bytes of a record with its attempts and output. Columns and index entries take about 400.
pub(super) const RECORD_BYTES: &str = "400 + octet_length(snapshot) + attempt_bytes
    + coalesce((SELECT length(data) FROM manifests WHERE job = jobs.id), 0)
    + coalesce((SELECT sum(length(data)) FROM inputs WHERE job = jobs.id), 0)";
/// The most outputs that one transaction drops. Erasing them takes as much space in the WAL.
const BATCH_OUTPUTS: usize = 16;
/// Output beyond the default size leaves this fraction of the disk free. Nodes evict Pods at less.
const FREE_SPACE_DIVISOR: u64 = 20;

/// What retention keeps in the JSON of a [`JobSnapshot`].
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct RetentionState {
    /// Those of a `piecework run`.
    pub(super) limits: RetentionOverrides,
    pub(super) delivered: Delivered,
}

pub(crate) fn apply(database: &Database, retention: &Retention, now: Timestamp) -> Result<()> {
    let ((mut jobs, actual), generation) =
        database.read(|db| Ok((measure_candidates(db, retention, now)?, db.generation.clone())))?;
    let has_expired = |time| retention.has_expired(time, true, now);
    if let Some(generation) = generation {
        generation.expire_damage(has_expired)?;
    } else if let Some(time) = database.read(Connection::find_last_loss)?
        && has_expired(time)
    {
        let sql = "UPDATE settings SET lost_at = NULL WHERE lost_at = ?";
        database.write(|db| db.execute(sql, [time.as_microsecond()]))?;
    }
    // Only a configured size is a reason to drop unread output.
    if retention.has_default_size()
        && let Some(directory) = database.directory.as_ref().filter(|_| database.shared.is_none())
    {
        let disk = rustix::fs::statvfs(directory.as_path()).map_err(std::io::Error::from)?;
        let [capacity, free] =
            [disk.f_blocks, disk.f_bavail].map(|n| n.saturating_mul(disk.f_frsize));
        let needed = retention.max_bytes + capacity / FREE_SPACE_DIVISOR;
        policy::spare_unread(&mut jobs, free, needed);
    }
    policy::plan(&mut jobs, retention, actual, now);
    let mut removable = Vec::new();
    for job in &jobs {
        match job.loss {
            Some(Loss::Output) => shrink(database, job, now)?,
            Some(Loss::Record) if !database.read(|db| undecodable::has_attempts(db, job.id))? => {
                removable.push(job);
            }
            _ => {}
        }
    }
    removable.sort_by_key(|job| (job.number, job.id));
    let is_kept = "SELECT 1 FROM jobs WHERE id = ? AND removed = 0";
    for jobs in removable.chunks(BATCH_ROWS as usize) {
        database.write(|db| {
            for job in jobs {
                // A reader may have come since the plan was made.
                if leases::list(db, job.id, now)?.is_empty()
                    && !db.exists(is_kept, [job.predecessor])?
                {
                    removal::drop_record(db, job.id)?;
                    log_loss(job, "the record");
                }
            }
            Ok(())
        })?;
    }
    removal::erase(database)
}

fn log_loss(job: &JobUsage, what: &str) {
    if job.lacks_room {
        tracing::warn!(
            "the history is full, so {what} of job/{} in namespace {} is dropped; raise \
             --history-max-size to keep more",
            job.name,
            job.namespace
        );
    }
}

/// Returns the records that a limit may affect, and their size on disk if known. Every `run` waits
/// for this, so recent records are not decoded while the archive is far from full.
fn measure_candidates(
    db: &Connection,
    retention: &Retention,
    now: Timestamp,
) -> Result<(Vec<JobUsage>, Option<u64>)> {
    let actual = measure_files(db)?;
    let has_room =
        actual.is_some_and(|bytes| bytes + EMPTY_DATABASE_BYTES < retention.max_bytes / 4);
    let with_own_limits = r#"SELECT 1 FROM jobs WHERE snapshot LIKE '%"limits"%'
        OR snapshot LIKE '%"ends_with_job"%'"#;
    if !has_room || db.exists(with_own_limits, [])? {
        return Ok((measure_jobs(db, None, now)?, actual));
    }
    let max_age = i64::try_from(retention.max_age.as_micros()).unwrap_or(i64::MAX);
    Ok((measure_jobs(db, Some(now.as_microsecond().saturating_sub(max_age)), now)?, None))
}

/// Measures the records, except undecodable ones, which retention leaves alone.
///
/// With `ended_by`, in Unix microseconds, it measures only the sweeps that may have expired: those
/// whose runs had all ended by then, and those with a run without items that had.
fn measure_jobs(db: &Connection, ended_by: Option<i64>, now: Timestamp) -> Result<Vec<JobUsage>> {
    let sql = format!(
        r#"SELECT id, ended, snapshot, CAST({RECORD_BYTES} AS BIGINT),
            (SELECT CAST(coalesce(sum(size), 0) AS BIGINT) FROM outputs WHERE job = jobs.id), run
        FROM jobs WHERE removed = 0 AND (?1 IS NULL OR coalesce(rerun_of, uid) IN (
            SELECT coalesce(rerun_of, uid) FROM jobs WHERE ended <= ?1
                AND (snapshot LIKE '%"items":0%' OR namespace || coalesce(rerun_of, uid) NOT IN (
                    SELECT namespace || rerun_of FROM jobs
                    WHERE rerun_of IS NOT NULL AND (ended IS NULL OR ended > ?1)))))"#
    );
    let jobs = db.query_all(&sql, [ended_by], |row| {
        let Ok(Json(JobSnapshot { record, ends_with_job, .. })) = row.get(2) else {
            return Ok(None);
        };
        let Ok(Json(RetentionState { limits, delivered })) = row.get(2) else { return Ok(None) };
        let ended: Option<i64> = row.get(1)?;
        let run: Option<String> = row.get(5)?;
        let output_bytes = row.get::<i64>(4)?.unsigned_abs();
        Ok(Some(JobUsage {
            id: row.get(0)?,
            number: Continuation::from_record(&record).number,
            is_empty_rerun: record.rerun_of.is_some() && record.totals.items == Some(0),
            sweep: record.rerun_of.unwrap_or(record.metadata.uid),
            namespace: record.metadata.namespace,
            name: record.metadata.name,
            // The Jobs of a run disappear with its store, without being deleted.
            exists: ended.is_none() || (run.is_none() && record.deleted_at.is_none()),
            run,
            limits,
            ended_at: ended.and_then(|time| Timestamp::from_microsecond(time).ok()),
            ends_with_job,
            is_incomplete: record.dropped.outputs + record.dropped.attempts > 0,
            has_failures: record.outcome == JobOutcome::Failed || record.totals.failed_attempts > 0,
            fixed_bytes: row.get::<i64>(3)?.unsigned_abs().saturating_sub(output_bytes),
            output_bytes,
            has_unread_output: output_bytes > delivered.bytes,
            ..JobUsage::default()
        }))
    })?;
    let mut jobs: Vec<JobUsage> = jobs.into_iter().flatten().collect();
    let leased = leases::list_jobs(db, now)?;
    for job in &mut jobs {
        job.is_leased = leased.contains(&job.id);
    }
    Ok(jobs)
}

/// Returns the size of all records on disk, or `None` while that includes removed ones, as it
/// always may in PostgreSQL.
fn measure_files(db: &Connection) -> Result<Option<u64>> {
    if db.shared_storage().is_some() {
        return Ok(None);
    }
    let sql = "SELECT (page_count - freelist_count) * page_size
            + (SELECT coalesce(sum(size), 0) FROM outputs WHERE file IS NOT NULL)
        FROM pragma_page_count, pragma_freelist_count, pragma_page_size
        WHERE NOT EXISTS (SELECT 1 FROM jobs WHERE removed = 1)";
    let bytes: Option<i64> = db.query_first(sql, [], |row| row.get(0))?;
    Ok(bytes.map(|bytes| bytes.unsigned_abs().saturating_sub(EMPTY_DATABASE_BYTES)))
}

/// Reduces a Job's output to its planned size. It keeps that of failures first, then the smallest.
fn shrink(database: &Database, job: &JobUsage, now: Timestamp) -> Result<()> {
    let sql = "SELECT attempt FROM (SELECT attempt, size,
            sum(size) OVER (ORDER BY size > ?2, failed DESC, size, attempt DESC) AS kept
            FROM outputs WHERE job = ?1) AS ranked
        WHERE kept > ?2 ORDER BY size DESC";
    let params = (job.id, job.output_bytes as i64);
    let attempts = database.read(|db| db.query_all(sql, params, |row| row.get(0)))?;
    if drop_outputs(database, job.id, &attempts, None, now)? {
        log_loss(job, "output");
    }
    Ok(())
}

/// Drops the output of attempts while nobody but `reader` holds a lease on their Job. Returns
/// whether it dropped any.
pub(super) fn drop_outputs(
    database: &Database,
    job: i64,
    seqs: &[i64],
    reader: Option<&str>,
    now: Timestamp,
) -> Result<bool> {
    let mut has_dropped = false;
    for batch in seqs.chunks(BATCH_OUTPUTS) {
        has_dropped |= database.write(|db| {
            if leases::list(db, job, now)?.iter().any(|holder| Some(&**holder) != reader) {
                return Ok(false);
            }
            let Some(mut job) = records::load_by_id(db, job)? else { return Ok(false) };
            let before = job.attempt_bytes;
            for &seq in batch {
                if let Some(row) = attempts::find_by_seq(db, job.id, seq)? {
                    attempts::drop_output(db, &mut job, row)?;
                }
            }
            job.save(db).map(|()| job.attempt_bytes < before)
        })?;
    }
    Ok(has_dropped)
}
