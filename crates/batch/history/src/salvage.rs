//! Replaces a damaged generation with a copy of its readable rows and outputs.
//!
//! The copy becomes current only when it is complete, so a crash or a full disk loses nothing.

use std::fs;

use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::{
    extensions::SUBMITTER_ANNOTATION,
    history::{JobOutcome, JobRecord, JobTotals, RecordMetadata},
    items::RERUN_OF_ANNOTATION,
    sweep::{COMMAND_LINE_ANNOTATION, Continuation, DIRECTORY_ANNOTATION, SWEEP_ANNOTATION},
};
use rusqlite::{ErrorCode, TransactionBehavior::Immediate, params_from_iter};

use crate::{
    Error, JobSnapshot, Origin, Result, attempts,
    connection::{BUSY_TIMEOUT, Connection},
    directory::{Generation, ignore_missing},
    outputs, records,
};

/// The copied tables, each with its first column, by which it is sorted.
pub(crate) const TABLES: [(&str, &str); 10] = [
    ("jobs", "id"),
    ("manifests", "job"),
    ("inputs", "seq"),
    ("attempts", "seq"),
    ("outputs", "attempt"),
    ("dropped_attempts", "job"),
    ("dropped_jobs", "id"),
    ("purges", "seq"),
    ("usage", "seq"),
    ("charged_pods", "seq"),
];
/// How often to restart the scan of a damaged table if its highest key is unknown.
const MAX_BLIND_SEEKS: i64 = 1 << 20;
/// Removes the rows whose parent is lost, and marks lost outputs.
const RESTORE_CONSISTENCY: &str = "
    DELETE FROM manifests WHERE job NOT IN (SELECT id FROM jobs);
    DELETE FROM inputs WHERE job NOT IN (SELECT id FROM jobs);
    DELETE FROM attempts WHERE job NOT IN (SELECT id FROM jobs);
    DELETE FROM dropped_attempts WHERE job NOT IN (SELECT id FROM jobs);
    DELETE FROM outputs WHERE attempt NOT IN (SELECT seq FROM attempts);
    UPDATE attempts SET attempt = json_set(attempt, '$.output', 'Lost')
        WHERE seq NOT IN (SELECT outputs.attempt FROM outputs) AND json_valid(attempt)
        AND attempt ->> 'output' IN ('Complete', 'Truncated') AND attempt ->> 'outputBytes' > 0;";
const CONTINUE_SEQUENCE: &str = "
    UPDATE archive SET seq = (SELECT max(seq) FROM (SELECT seq FROM archive
        UNION ALL SELECT seq FROM jobs UNION ALL SELECT seq FROM attempts
        UNION ALL SELECT seq FROM inputs UNION ALL SELECT seq FROM purges
        UNION ALL SELECT seq FROM usage UNION ALL SELECT seq FROM charged_pods));";

/// Starts the next generation, unless another handle already has. Requires the directory's lock.
pub(crate) fn replace(damaged: &Generation, cause: &str) -> Result<Generation> {
    if !damaged.path().exists() {
        return Ok(Generation::find_current(&damaged.root)?);
    }
    tracing::error!(cause, "the history archive is damaged; copying its readable rows");
    // Keeps writers out until the copy is current. If the damage prevents that, it stops them too.
    let write_lock = rusqlite::Connection::open(damaged.database())?;
    write_lock.busy_timeout(BUSY_TIMEOUT)?;
    skip_damage(write_lock.execute_batch("BEGIN IMMEDIATE"))?;
    Generation::create_next(&damaged.root, |next| copy_generation(damaged, next))
}

fn copy_generation(damaged: &Generation, next: &Generation) -> Result<()> {
    let source = rusqlite::Connection::open(damaged.database())?;
    // With `writable_schema`, SQLite also reads a file that is shorter than its header says.
    let _ = source.execute_batch("PRAGMA writable_schema = ON; PRAGMA cell_size_check = ON; BEGIN");
    let last_key: Option<i64> =
        source.query_row("SELECT seq FROM archive", [], |row| row.get(0)).ok();
    let target = Connection::open_generation(next)?;
    // A WAL would need as much space again.
    target.query_value::<String>("PRAGMA journal_mode = DELETE", [])?;
    let mut is_whole = damaged.last_loss_at().is_none();
    target.transact(Immediate, |target| {
        for (table, key) in TABLES {
            is_whole &= copy_table(&source, target, table, key, last_key)?;
        }
        target.execute("UPDATE archive SET seq = ?", [last_key.unwrap_or(0)])?;
        target.execute_batch(CONTINUE_SEQUENCE)?;
        rebuild_records(&source, target)?;
        target.execute_batch(RESTORE_CONSISTENCY)
    })?;
    for name in outputs::list_files(&target)? {
        let from = damaged.outputs().join(&name);
        let to = next.outputs().join(&name);
        ignore_missing(fs::hard_link(from, to))?;
    }
    if is_whole { Ok(()) } else { target.record_loss() }
}

/// Copies the readable rows of a table, and returns whether those were all. A scan ends at a
/// damaged page, so it is restarted at each following key until it is past that page.
fn copy_table(
    source: &rusqlite::Connection,
    target: &Connection,
    table: &str,
    key: &str,
    last_key: Option<i64>,
) -> Result<bool> {
    let sql = format!("SELECT * FROM {table} WHERE {key} >= ? ORDER BY {key}");
    let columns = target.sqlite()?.prepare(&sql)?.column_count();
    let Some(mut select) = skip_damage(source.prepare(&sql))? else { return Ok(false) };
    let insert = format!("INSERT OR IGNORE INTO {table} VALUES ({})", vec!["?"; columns].join(","));
    let mut insert = target.sqlite()?.prepare(&insert)?;
    let mut position = 0_i64;
    let mut is_whole = true;
    for _ in 0..=last_key.unwrap_or(MAX_BLIND_SEEKS) {
        let mut rows = select.query([position])?;
        loop {
            let row = match skip_damage(rows.next())? {
                Some(Some(row)) => row,
                Some(None) => return Ok(is_whole),
                None => break,
            };
            let values: rusqlite::Result<Vec<_>> =
                (0..columns).map(|column| row.get_ref(column)).collect();
            match (row.get::<_, i64>(0), values) {
                (Ok(found), Ok(values)) if last_key.is_none_or(|last| found <= last) => {
                    is_whole &= insert.execute(params_from_iter(values))? == 1;
                    position = position.max(found);
                }
                _ => is_whole = false,
            }
        }
        position = position.saturating_add(1);
        is_whole = false;
    }
    Ok(false)
}

/// Returns `None` for an error that damage can cause, and fails if a later try may succeed.
fn skip_damage<T>(result: rusqlite::Result<T>) -> Result<Option<T>> {
    match result.as_ref().err().and_then(|error| error.sqlite_error_code()) {
        Some(
            ErrorCode::DatabaseBusy
            | ErrorCode::SystemIoFailure
            | ErrorCode::OutOfMemory
            | ErrorCode::CannotOpen
            | ErrorCode::DiskFull,
        ) => Ok(Some(result?)),
        _ => Ok(result.ok()),
    }
}

/// Recreates lost records from their manifests, so that their attempts stay reachable.
fn rebuild_records(source: &rusqlite::Connection, target: &Connection) -> Result<()> {
    let sql = "SELECT job FROM manifests WHERE job NOT IN (SELECT id FROM jobs)";
    for id in target.query_all(sql, [], |row| row.get::<i64>(0))? {
        let manifest = target.skip_undecodable(id, records::read_manifest(target, id))?.flatten();
        let Some(record) = manifest.as_deref().and_then(summarize_manifest) else { continue };
        // The row is lost, but the index may still have the namespace's UID. Without that, only
        // administrators see the record.
        let sql = "SELECT namespace_uid FROM jobs INDEXED BY jobs_by_namespace WHERE +id = ?";
        let origin = skip_damage(source.query_row(sql, [id], |row| row.get::<_, String>(0)))?
            .map_or_else(|| Origin::Local("salvaged".to_owned()), Origin::Namespace);
        let uid = record.metadata.uid.clone();
        let created = record.metadata.creation_timestamp;
        match records::merge(
            target,
            &JobSnapshot { record, origin, revision: 0, ends_with_job: false },
            None,
            created,
        ) {
            Err(Error::Gone(_) | Error::InvalidRow(_)) => continue,
            merged => merged?,
        }
        target.execute("UPDATE jobs SET id = ? WHERE uid = ?", (id, &uid))?;
        attempts::recount(target, records::load(target, &uid)?)?;
    }
    Ok(())
}

fn summarize_manifest(compressed: &[u8]) -> Option<JobRecord> {
    let job: Job = piecework_codec::from_value(records::decode_manifest(compressed).ok()?).ok()?;
    let Job { metadata, spec, status } = job;
    let status = status.unwrap_or_default();
    let find_annotation = |key: &str| metadata.annotations.as_ref()?.get(key).map(String::as_str);
    let sweep = find_annotation(SWEEP_ANNOTATION).and_then(|text| Continuation::parse(text).ok());
    let end = status.conditions.iter().flatten().find_map(|condition| {
        let outcome = match (condition.type_.as_str(), condition.status.as_str()) {
            ("Complete", "True") => JobOutcome::Complete,
            ("Failed", "True") => JobOutcome::Failed,
            _ => return None,
        };
        Some((outcome, condition.last_transition_time.as_ref()?.0))
    });
    Some(JobRecord {
        metadata: RecordMetadata {
            name: metadata.name.unwrap_or_default(),
            namespace: metadata.namespace.unwrap_or_default(),
            uid: metadata.uid?,
            creation_timestamp: metadata.creation_timestamp.map(|time| time.0).unwrap_or_default(),
            labels: metadata.labels.unwrap_or_default(),
        },
        outcome: end.map_or(JobOutcome::Active, |(outcome, _)| outcome),
        finished_at: end.map(|(_, time)| time),
        rerun_of: find_annotation(RERUN_OF_ANNOTATION).map(str::to_owned),
        sweep: sweep.map(|sweep| Continuation { indexes: None, ..sweep }),
        command: find_annotation(COMMAND_LINE_ANNOTATION).map(str::to_owned),
        directory: find_annotation(DIRECTORY_ANNOTATION).map(str::to_owned),
        submitter: find_annotation(SUBMITTER_ANNOTATION).map(str::to_owned),
        totals: JobTotals {
            items: spec.and_then(|spec| spec.completions?.try_into().ok()),
            succeeded_items: status.succeeded.and_then(|count| count.try_into().ok()).unwrap_or(0),
            ..JobTotals::default()
        },
        ..JobRecord::default()
    })
}
