//! Job records.

use std::{collections::BTreeSet, io};

use jiff::Timestamp;
use piecework_batch_api::history::{DroppedData, JobOutcome, JobRecord, JobTotals, Page};
use serde_json::json;

use crate::{
    Error, JobSnapshot, Origin, RecordQuery, Result, RetentionOverrides, Scope,
    connection::{Connection, compress},
    items,
    query::build_page,
    sql::{CRON_JOB, Json, Row, params},
};

const SELECT: &str = "SELECT id, attempt_bytes, snapshot, created, recorded FROM jobs";
const NEWEST_FIRST: &str = "created DESC, recorded DESC, id DESC";
pub(crate) const SNAPSHOT: (&str, &str, &str) = ("jobs", "snapshot", "id");

/// A record without its manifest.
pub(crate) struct JobRow {
    pub(crate) id: i64,
    /// The estimated size of its attempts and outputs.
    pub(crate) attempt_bytes: i64,
    pub(crate) snapshot: JobSnapshot,
    /// When the Job was first recorded. Orders Jobs that were created in the same second.
    pub(crate) recorded_at: Timestamp,
    /// Successful items that the Job's status may lack.
    pub(crate) new_successes: Vec<u32>,
}

impl JobRow {
    fn decode(row: &Row) -> rusqlite::Result<Self> {
        let Json(snapshot) = row.get(2)?;
        let recorded_at = Timestamp::from_microsecond(row.get(4)?).unwrap_or_default();
        let id = row.get(0)?;
        let attempt_bytes = row.get(1)?;
        Ok(JobRow { id, attempt_bytes, snapshot, recorded_at, new_successes: Vec::new() })
    }

    /// Returns whether the archive counts the Job's successes, because no controller does any more.
    pub(crate) fn counts_successes(&self) -> bool {
        let record = &self.snapshot.record;
        record.succeeds_once && record.outcome == JobOutcome::Interrupted
    }

    /// Patches the stored JSON, which keeps the fields that this version does not know. A patch
    /// cannot clear an optional field, so those are removed first.
    pub(crate) fn save(&mut self, db: &Connection) -> Result<()> {
        if !self.new_successes.is_empty() {
            items::count_successes(db, self)?;
        }
        let removal = json!({"record": {
            "metadata": {"labels": null}, "finishedAt": null, "cronJob": null,
            "failureReason": null, "controller": null, "failedItems": null,
            "isSuspended": null, "isWaiting": null, "totals": {"items": null},
        }});
        db.patch_json(SNAPSHOT, self.id, &[removal, json!(self.snapshot)])?;
        let sql = "UPDATE jobs SET attempt_bytes = ? WHERE id = ?";
        db.execute(sql, (self.attempt_bytes, self.id)).map(drop)
    }
}

pub(crate) fn load(db: &Connection, uid: &str) -> Result<JobRow> {
    let sql = format!("{SELECT} WHERE uid = ? AND removed = 0");
    match db.query_first(&sql, [uid], JobRow::decode)? {
        Some(job) => Ok(job),
        None if is_removed(db, uid)? => Err(Error::Gone(uid.to_owned())),
        None => Err(Error::NotFound(format!("Job {uid}"))),
    }
}

/// Returns whether a Job or namespace UID has a tombstone.
pub(crate) fn is_removed(db: &Connection, uid: &str) -> Result<bool> {
    let sql =
        "SELECT 1 FROM purges WHERE uid = ?1 UNION ALL SELECT 1 FROM dropped_jobs WHERE uid = ?1";
    db.exists(sql, [uid])
}

pub(crate) fn load_by_id(db: &Connection, id: i64) -> Result<Option<JobRow>> {
    let sql = format!("{SELECT} WHERE id = ? AND removed = 0");
    Ok(db.skip_undecodable(id, db.query_first(&sql, [id], JobRow::decode))?.flatten())
}

/// Returns the compressed JSON of the Job.
pub(crate) fn read_manifest(db: &Connection, id: i64) -> Result<Option<Vec<u8>>> {
    db.query_first("SELECT data FROM manifests WHERE job = ?", [id], |row| row.get(0))
}

pub(crate) fn write_manifest(db: &Connection, id: i64, compressed: &[u8]) -> Result<()> {
    let sql = "INSERT INTO manifests VALUES (?, ?)
        ON CONFLICT (job) DO UPDATE SET data = excluded.data";
    db.execute(sql, (id, compressed)).map(drop)
}

pub(crate) fn decode_manifest(compressed: &[u8]) -> io::Result<serde_json::Value> {
    Ok(serde_json::from_slice(&zstd::decode_all(compressed)?)?)
}

pub(crate) fn visit_documents(
    db: &Connection,
    namespace: Option<(&str, Option<&str>)>,
    visit: &mut dyn FnMut(&str, &[u8]),
) -> Result<()> {
    let sql = "SELECT id, uid FROM jobs WHERE removed = 0
        AND (?1 IS NULL OR (namespace = ?1 AND namespace_uid IS NOT DISTINCT FROM ?2))";
    let jobs: Vec<(i64, String)> =
        db.query_all(sql, namespace.unzip(), |row| Ok((row.get(0)?, row.get(1)?)))?;
    for (id, uid) in jobs {
        match read_manifest(db, id)? {
            Some(manifest) => visit(&uid, &zstd::decode_all(manifest.as_slice())?),
            None => visit(&uid, &[]),
        }
        db.for_each("SELECT attempt FROM attempts WHERE job = ?", [id], |row| {
            visit(&uid, row.get_ref(0)?.as_bytes().map_err(rusqlite::Error::from)?);
            Ok(())
        })?;
    }
    Ok(())
}

/// Orders the states of one Job.
fn rank(snapshot: &JobSnapshot) -> (u8, u64) {
    let stage = match snapshot.record.outcome {
        JobOutcome::Active => 0,
        JobOutcome::Interrupted => 1,
        JobOutcome::Complete | JobOutcome::Failed => 2,
    };
    (stage, snapshot.revision)
}

pub(crate) fn upsert(db: &Connection, snapshot: &JobSnapshot, now: Timestamp) -> Result<()> {
    let mut snapshot = snapshot.clone();
    let manifest = snapshot.record.job.take().map(|job| compress(job.to_string().as_bytes()));
    merge(db, &snapshot, manifest.transpose()?.as_deref(), now)
}

/// Saves the limits of a `piecework run` in one of its records.
pub(crate) fn set_limits(db: &Connection, uid: &str, limits: RetentionOverrides) -> Result<()> {
    let sql = "SELECT id FROM jobs WHERE uid = ? AND run IS NOT NULL";
    let Some(id) = db.query_first(sql, [uid], |row| row.get(0))? else { return Ok(()) };
    db.patch_json(SNAPSHOT, id, &[json!({"limits": limits})])
}

/// Combines `new`, whose manifest is passed separately, with the stored state.
pub(crate) fn merge(
    db: &Connection,
    new: &JobSnapshot,
    manifest: Option<&[u8]>,
    now: Timestamp,
) -> Result<()> {
    let (mut job, inserted) = match load(db, &new.record.metadata.uid) {
        Err(Error::NotFound(_)) => (insert(db, new, now)?, true),
        other => (other?, false),
    };
    let stored = &mut job.snapshot;
    let deleted_at = stored.record.deleted_at.or(new.record.deleted_at);
    if inserted || rank(new) > rank(stored) {
        let JobTotals { items, succeeded_items, .. } = new.record.totals;
        stored.revision = new.revision;
        stored.record = JobRecord {
            totals: JobTotals { items, succeeded_items, ..stored.record.totals },
            dropped: stored.record.dropped,
            recorded_at: None,
            ..new.record.clone()
        };
        if let Some(manifest) = manifest {
            write_manifest(db, job.id, manifest)?;
        }
    } else if deleted_at == stored.record.deleted_at {
        return Ok(());
    }
    stored.record.deleted_at = deleted_at;
    let ended = (stored.record.outcome != JobOutcome::Active)
        .then(|| stored.record.finished_at.or(deleted_at).unwrap_or(now).as_microsecond());
    // Advance the archive's sequence number but not the Job's, which would make the reports in
    // progress fail their `Fence` check.
    db.next_seq()?;
    db.execute("UPDATE jobs SET ended = ? WHERE id = ?", (ended, job.id))?;
    if job.counts_successes() {
        let summary = items::summarize(db, job.id, &BTreeSet::new(), false)?;
        job.new_successes = summary.list_succeeded().iter().collect();
    }
    job.save(db)
}

/// Adds a row, which [`merge`] completes.
fn insert(db: &Connection, snapshot: &JobSnapshot, now: Timestamp) -> Result<JobRow> {
    let metadata = &snapshot.record.metadata;
    let (namespace_uid, run) = match &snapshot.origin {
        Origin::Namespace(uid) if is_removed(db, uid)? => {
            return Err(Error::Gone(metadata.uid.clone()));
        }
        Origin::Namespace(uid) => (Some(uid), None),
        Origin::Local(run) => (None, Some(run)),
    };
    // A new sequence number is higher than every earlier ID, so no ID is reused.
    let id = db.next_seq()?;
    db.execute(
        "INSERT INTO jobs (id, seq, snapshot, uid, name, namespace, namespace_uid, run, rerun_of,
         created, recorded) VALUES (?, ?, '{}', ?, ?, ?, ?, ?, ?, ?, ?)",
        params![
            id,
            id,
            metadata.uid,
            metadata.name,
            metadata.namespace,
            namespace_uid,
            run,
            snapshot.record.rerun_of,
            metadata.creation_timestamp.as_microsecond(),
            now.as_microsecond(),
        ],
    )?;
    let mut snapshot = snapshot.clone();
    snapshot.record.totals = JobTotals::default();
    snapshot.record.dropped = DroppedData::default();
    Ok(JobRow { id, attempt_bytes: 0, snapshot, recorded_at: now, new_successes: Vec::new() })
}

pub(crate) fn find(db: &Connection, scope: &Scope, reference: &str) -> Result<Option<JobRecord>> {
    let sql = format!(
        "SELECT id FROM jobs WHERE {} AND (uid = ?4 OR name = ?4) AND removed = 0
         ORDER BY uid = ?4 DESC, {NEWEST_FIRST} LIMIT 1",
        Scope::SQL
    );
    let params = (&scope.namespace, scope.encode_uids(), scope.local, reference);
    let Some(id) = db.query_first(&sql, params, |row| row.get(0))? else { return Ok(None) };
    // An older record with the same name must not stand in for an undecodable one.
    let Some(job) = load_by_id(db, id)? else { return Ok(None) };
    let mut record = JobRecord {
        recorded_at: Some(job.recorded_at),
        ends_with_job: job.snapshot.ends_with_job,
        ..job.snapshot.record
    };
    record.job = read_manifest(db, job.id)?.as_deref().map(decode_manifest).transpose()?;
    Ok(Some(record))
}

pub(crate) fn format_list_sql(scope: &Scope, query: &RecordQuery) -> String {
    let by_name = if query.name.is_some() { "name = ?4" } else { "?4 IS NULL" };
    let by_original = if query.rerun_of.is_some() { "rerun_of = ?5" } else { "?5 IS NULL" };
    let by_cron_job =
        if query.cron_job.is_some() { &format!("{CRON_JOB} = ?9") } else { "?9 IS NULL" };
    let by_outcome = match query.outcome {
        Some(JobOutcome::Active) => "ended IS NULL",
        Some(_) => "ended IS NOT NULL",
        None => "TRUE",
    };
    // Repeats the scope in a form that can use an index, unless a narrower index applies.
    let is_narrow = query.name.is_some() || query.rerun_of.is_some() || query.cron_job.is_some();
    let by_namespace =
        if scope.namespace.is_some() && !is_narrow { "namespace = ?1" } else { "TRUE" };
    format!(
        "{SELECT} WHERE {} AND {by_name} AND {by_outcome} AND {by_original} AND {by_namespace}
         AND {by_cron_job} AND removed = 0 AND (created, recorded, id) <= (?6, ?7, ?8)
         ORDER BY {NEWEST_FIRST}",
        Scope::SQL
    )
}

pub(crate) fn list(
    db: &Connection,
    scope: &Scope,
    query: &RecordQuery,
    filter: &dyn Fn(&JobRecord) -> bool,
) -> Result<Page<JobRecord>> {
    let [created, recorded, id] = query.page.parse_position()?.unwrap_or([i64::MAX; 3]);
    let uids = scope.encode_uids();
    let params = params![
        scope.namespace,
        uids,
        scope.local,
        query.name,
        query.rerun_of,
        created,
        recorded,
        id,
        query.cron_job
    ];
    let mut items = Vec::new();
    let mut bytes = 0;
    let next = db.find_map(&format_list_sql(scope, query), params, |row| {
        let job = match query.rerun_of {
            // An undecodable rerun is an error. If it were skipped, the results that it replaced
            // would look like the newest.
            Some(_) => Some(JobRow::decode(row)?),
            None => db.skip_undecodable(row.get(0)?, JobRow::decode(row))?,
        };
        let Some(job) = job else { return Ok(None) };
        let record = job.snapshot.record;
        if query.outcome.is_some_and(|outcome| outcome != record.outcome) || !filter(&record) {
            return Ok(None);
        }
        if query.page.is_full(items.len(), bytes) {
            return Ok(Some([row.get(3)?, row.get(4)?, row.get(0)?]));
        }
        bytes += row.get_ref(2)?.as_bytes().map_or(0, <[u8]>::len);
        items.push(record);
        Ok(None)
    })?;
    Ok(build_page(items, next))
}

pub(crate) fn interrupt(db: &Connection, run: &str, now: Timestamp) -> Result<()> {
    let sql = "SELECT id FROM jobs WHERE run = ? AND ended IS NULL";
    for id in db.query_all(sql, [run], |row| row.get(0))? {
        let Some(JobRow { mut snapshot, .. }) = load_by_id(db, id)? else { continue };
        snapshot.record.outcome = JobOutcome::Interrupted;
        snapshot.record.deleted_at.get_or_insert(now);
        merge(db, &snapshot, None, now)?;
    }
    Ok(())
}
