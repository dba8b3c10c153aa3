//! Measures the archive and executes the retention plan in short transactions.

use jiff::Timestamp;
use piecework_api::history::JobOutcome;

use super::{
    Retention,
    policy::{self, JobUsage},
};
use crate::{
    JobSnapshot, Result,
    attempts::{self, AttemptRow},
    connection::{Connection, Json},
    database::Database,
    directory::DiskSpace,
    records::{self, JobRow},
    removal::{self, BATCH_ROWS},
    undecodable,
};

/// The size of a database without records, in bytes, which does not count towards the limit.
const EMPTY_DATABASE_BYTES: u64 = 144 * 1024;
/// The approximate size of a record's columns and index entries, in bytes.
const RECORD_BYTES: i64 = 400;

type DropAction = fn(&Connection, &mut JobRow, AttemptRow) -> Result<()>;

/// One class of data that a Job can lose. In the SQL, `?1` is the target size and `?2` the Job.
struct Stage {
    /// A condition on the outputs that are dropped first.
    outputs: &'static str,
    /// A condition on the attempts that are dropped if that is not enough.
    attempts: &'static str,
}

/// Successes go before failures, with two exceptions. An output that could never fit goes at once.
/// A successful retry outlives the failures of its index, which would otherwise look final.
const STAGES: [Stage; 2] = [
    Stage {
        outputs: "NOT failed OR size > ?1",
        attempts: "NOT failed AND (item < 0 OR NOT EXISTS
            (SELECT 1 FROM attempts WHERE job = ?2 AND item = a.item AND failed = 1))",
    },
    Stage { outputs: "TRUE", attempts: "TRUE" },
];

pub(crate) fn apply(database: &Database, retention: &Retention, now: Timestamp) -> Result<()> {
    let disk = database.directory.as_deref().map(DiskSpace::measure).transpose()?;
    let ((jobs, actual), generation) = database
        .read(|db| Ok((measure_candidates(db, retention, disk, now)?, db.generation.clone())))?;
    if let Some(generation) = generation {
        generation.expire_damage(|time| retention.has_expired(time, true, now))?;
    }
    let plan = policy::plan_archive(jobs, retention, actual, disk, now);
    for (job, target) in plan.shrink {
        shrink(database, job, target as i64)?;
    }
    let mut removable = Vec::new();
    for job in plan.remove {
        if !database.read(|db| undecodable::has_attempts(db, job))? {
            removable.push(job);
        }
    }
    for jobs in removable.chunks(BATCH_ROWS as usize) {
        database.write(|db| jobs.iter().try_for_each(|&job| removal::drop_record(db, job)))?;
    }
    removal::erase(database)
}

/// Returns the records that a limit may affect, and their size on disk if known. Every `run` waits
/// for this, so recent records are not decoded while the archive is far from full.
fn measure_candidates(
    db: &Connection,
    retention: &Retention,
    disk: Option<DiskSpace>,
    now: Timestamp,
) -> Result<(Vec<JobUsage>, Option<u64>)> {
    let actual = measure_files(db)?;
    let least_budget = retention.compute_budget(0, 0, disk);
    let has_room = actual.is_some_and(|bytes| bytes + EMPTY_DATABASE_BYTES < least_budget / 2);
    let with_own_limits = r#"SELECT 1 FROM jobs WHERE snapshot GLOB '*"limits"*'"#;
    if !has_room || db.exists(with_own_limits, [])? {
        return Ok((measure_jobs(db, None)?, actual));
    }
    let max_age = i64::try_from(retention.max_age.as_micros()).unwrap_or(i64::MAX);
    Ok((measure_jobs(db, Some(now.as_microsecond().saturating_sub(max_age)))?, None))
}

/// Omits undecodable records, which retention leaves alone. `ended_by` is in Unix microseconds.
fn measure_jobs(db: &Connection, ended_by: Option<i64>) -> Result<Vec<JobUsage>> {
    let sql = "SELECT id, ended, snapshot,
            ?1 + length(snapshot)
                + coalesce((SELECT length(data) FROM manifests WHERE job = jobs.id), 0)
                + coalesce((SELECT sum(length(data)) FROM inputs WHERE job = jobs.id), 0),
            attempt_bytes, run,
            coalesce(iif(json_valid(snapshot), snapshot -> 'limits', NULL), '{}')
        FROM jobs WHERE NOT removed AND (?2 IS NULL OR ended <= ?2)";
    let jobs = db.query_all(sql, (RECORD_BYTES, ended_by), |row| {
        let Ok(Json(JobSnapshot { record, .. })) = row.get(2) else { return Ok(None) };
        let Ok(Json(limits)) = row.get(6) else { return Ok(None) };
        let ended: Option<i64> = row.get(1)?;
        Ok(Some(JobUsage {
            id: row.get(0)?,
            run: row.get(5)?,
            limits,
            ended_at: ended.and_then(|time| Timestamp::from_microsecond(time).ok()),
            has_failures: record.outcome == JobOutcome::Failed || record.totals.failed_attempts > 0,
            fixed_bytes: row.get::<_, i64>(3)?.unsigned_abs(),
            attempt_bytes: row.get::<_, i64>(4)?.unsigned_abs(),
        }))
    })?;
    Ok(jobs.into_iter().flatten().collect())
}

/// Returns the size of all records on disk, or `None` while that includes removed ones.
fn measure_files(db: &Connection) -> Result<Option<u64>> {
    let sql = "SELECT (page_count - freelist_count) * page_size
            + (SELECT coalesce(sum(size), 0) FROM outputs WHERE file IS NOT NULL)
        FROM pragma_page_count, pragma_freelist_count, pragma_page_size
        WHERE NOT EXISTS (SELECT 1 FROM jobs WHERE removed = 1)";
    let bytes: Option<i64> = db.query_first(sql, [], |row| row.get(0))?;
    Ok(bytes.map(|bytes| bytes.unsigned_abs().saturating_sub(EMPTY_DATABASE_BYTES)))
}

/// Reduces the attempts of a Job to `target` bytes.
fn shrink(database: &Database, job: i64, target: i64) -> Result<()> {
    let drop_until_fits = |sql: &str, action: DropAction| -> Result<bool> {
        let candidates: Vec<i64> =
            database.read(|db| db.query_all(sql, [target, job], |row| row.get(0)))?;
        for batch in candidates.chunks(BATCH_ROWS as usize) {
            if database.write(|db| drop_batch(db, job, target, batch, action))? {
                return Ok(true);
            }
        }
        Ok(false)
    };
    for Stage { outputs, attempts } in STAGES {
        let outputs = format!("FROM outputs WHERE job = ?2 AND ({outputs})");
        let largest_outputs = format!("SELECT attempt {outputs} ORDER BY size DESC");
        // Output that arrived meanwhile must not cost attempts. The next pass removes it.
        let fits_without_outputs = format!(
            "SELECT 1 FROM jobs WHERE id = ?2
             AND attempt_bytes - (SELECT total(size) {outputs}) <= ?1"
        );
        let rows = format!(
            "SELECT seq FROM attempts a WHERE job = ?2 AND {attempts} ORDER BY item, started"
        );
        if drop_until_fits(&largest_outputs, attempts::drop_output)?
            || database.read(|db| db.exists(&fits_without_outputs, [target, job]))?
            || drop_until_fits(&rows, attempts::drop_row)?
        {
            break;
        }
    }
    Ok(())
}

/// Applies `action` to attempts until the Job fits, and returns whether it does.
fn drop_batch(
    db: &Connection,
    job: i64,
    target: i64,
    batch: &[i64],
    action: DropAction,
) -> Result<bool> {
    let Some(mut job) = records::load_by_id(db, job)? else { return Ok(true) };
    for &seq in batch {
        if job.attempt_bytes > target
            && let Some(row) = attempts::find_by_seq(db, job.id, seq)?
        {
            action(db, &mut job, row)?;
        }
    }
    job.save(db).map(|()| job.attempt_bytes <= target)
}
