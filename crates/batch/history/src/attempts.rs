//! Attempts, and the totals that they contribute to their record.

use std::io;

use base64::prelude::{BASE64_STANDARD, Engine};
use piecework_batch_api::history::{
    Attempt, AttemptEntry, ContainerRole, OutputState, Page, RecordMetadata,
};
use serde::Deserialize;
use serde_json::json;

use crate::{
    AttemptQuery, AttemptSource, Error, Result,
    connection::{Connection, decode_base64},
    outputs::{self, Content, OutputReader},
    query::build_page,
    records::{self, JobRow},
    sql::{Json, Param, Row, hash_id, params},
    usage,
};

/// The approximate size of an attempt's row and index entries, without its free text.
/// Stored totals include it, so changing it needs a migration.
const ROW_BYTES: usize = 700;
/// Selects the attempts of one Job and Pod as a range of IDs. An ID starts with the Pod's UID and a
/// dot, and '/' is the next character after '.'.
const OF_POD: &str = "job = ?1 AND id >= ?2 || '.' AND id < ?2 || '/'";
const SELECT: &str = "SELECT seq, from_agent, attempt, item, started FROM attempts";

pub(crate) struct AttemptRow {
    pub(crate) seq: i64,
    pub(crate) source: AttemptSource,
    pub(crate) attempt: Attempt,
}

impl AttemptRow {
    pub(crate) fn decode(row: &Row) -> rusqlite::Result<Self> {
        let source = if row.get(1)? { AttemptSource::Agent } else { AttemptSource::PodStatus };
        let Json(attempt) = row.get(2)?;
        Ok(AttemptRow { seq: row.get(0)?, source, attempt })
    }

    pub(crate) fn into_entry(self, db: &Connection, inline_output: bool) -> Result<AttemptEntry> {
        let output = if inline_output { outputs::read_inline(db, self.seq)? } else { None };
        let inline_output = output.map(|output| BASE64_STANDARD.encode(output));
        Ok(AttemptEntry { attempt: self.attempt, inline_output })
    }
}

fn estimate_row_bytes(attempt: &Attempt) -> usize {
    let input = attempt.input.as_ref().map_or(0, String::len);
    ROW_BYTES + attempt.reason.len() + attempt.message.len() + attempt.named_files.len() + input
}

pub(crate) fn estimate_entry_bytes(entry: &AttemptEntry) -> usize {
    estimate_row_bytes(&entry.attempt) + entry.inline_output.as_ref().map_or(0, String::len)
}

/// Returns whether the attempt claims to have output that `entry` does not contain.
fn lacks_output(entry: &AttemptEntry) -> bool {
    matches!(entry.attempt.output, OutputState::Complete | OutputState::Truncated)
        && entry.attempt.output_bytes > 0
        && entry.inline_output.is_none()
}

/// Orders the reports of one attempt by completeness.
fn rank(attempt: &Attempt, source: AttemptSource) -> u8 {
    match (source, attempt.output) {
        (AttemptSource::PodStatus, _) => 0,
        (_, OutputState::Unreported) => 1,
        (_, OutputState::Lost) => 2,
        (_, OutputState::Complete | OutputState::Truncated | OutputState::Dropped) => 3,
    }
}

pub(crate) fn was_dropped(db: &Connection, job: &JobRow, id: &str) -> Result<bool> {
    let sql = "SELECT 1 FROM dropped_attempts WHERE job = ? AND hash = ?";
    Ok(job.snapshot.record.dropped.attempts > 0 && db.exists(sql, (job.id, hash_id(id)))?)
}

pub(crate) fn upsert_entry(
    db: &Connection,
    job: &mut JobRow,
    entry: &AttemptEntry,
    source: AttemptSource,
) -> Result<()> {
    let mut attempt = entry.attempt.clone();
    if lacks_output(entry) {
        attempt.output = OutputState::Unreported;
    }
    let output = decode_base64(entry.inline_output.as_deref().unwrap_or_default())?;
    upsert(db, job, attempt, source, &Content::Inline(&output)).map(drop)
}

/// Stores an attempt and returns true, unless an equally complete one exists. The caller saves
/// `job`.
pub(crate) fn upsert(
    db: &Connection,
    job: &mut JobRow,
    mut attempt: Attempt,
    source: AttemptSource,
    output: &Content,
) -> Result<bool> {
    let id = attempt.id();
    let Some(old) = db.skip_undecodable(job.id, find(db, job.id, &id))? else { return Ok(false) };
    let was_reported = old.as_ref().is_some_and(|old| old.source == AttemptSource::Agent);
    match old {
        Some(old) if rank(&old.attempt, old.source) >= rank(&attempt, source) => return Ok(false),
        Some(old) => {
            delete(db, job, &old)?;
            adjust_totals(job, &old.attempt, u64::saturating_sub);
        }
        None if was_dropped(db, job, &id)? => return Ok(false),
        None => {}
    }
    let is_success = attempt.container_role == ContainerRole::Main && attempt.has_succeeded();
    if job.snapshot.record.succeeds_once && is_success {
        let earlier = list_by_item(db, job.id, attempt.index.unwrap_or(0))?;
        let is_rival = |other: &Attempt| {
            other.container_role == ContainerRole::Main
                && other.container == attempt.container
                && other.has_succeeded()
        };
        if earlier.iter().any(|row| is_rival(&row.attempt)) {
            attempt.mark_superseded();
        } else if job.counts_successes() {
            job.new_successes.push(attempt.index.unwrap_or(0));
        }
    }
    if source == AttemptSource::Agent && !was_reported {
        usage::add_attempt(db, &job.snapshot, &attempt)?;
    }
    if attempt.output == OutputState::Dropped {
        job.snapshot.record.dropped.outputs += 1;
    } else {
        attempt.output_bytes = output.size();
    }
    let seq = db.next_seq()?;
    db.execute(
        "INSERT INTO attempts VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
        params![
            seq,
            job.id,
            id,
            attempt.index.map_or(-1, i64::from),
            attempt.started_at.unwrap_or(attempt.finished_at).as_microsecond(),
            attempt.finished_at.as_microsecond(),
            attempt.pod,
            attempt.container,
            attempt.failed,
            source == AttemptSource::Agent,
            Json(&attempt),
        ],
    )?;
    outputs::insert(db, job.id, seq, attempt.failed, output)?;
    job.attempt_bytes += estimate_row_bytes(&attempt) as i64 + output.size() as i64;
    adjust_totals(job, &attempt, u64::saturating_add);
    Ok(true)
}

/// Adds the stored attempts of a recreated record to its totals, and saves it.
pub(crate) fn recount(db: &Connection, mut job: JobRow) -> Result<()> {
    let sql = "SELECT coalesce(sum(size), 0) FROM outputs WHERE job = ?";
    job.attempt_bytes = db.query_value(sql, [job.id])?;
    let sql = "SELECT seq FROM attempts WHERE job = ?";
    for seq in db.query_all(sql, [job.id], |row| row.get::<i64>(0))? {
        if let Some(row) = find_by_seq(db, job.id, seq)? {
            job.attempt_bytes += estimate_row_bytes(&row.attempt) as i64;
            adjust_totals(&mut job, &row.attempt, u64::saturating_add);
        }
    }
    job.save(db)
}

fn adjust_totals(job: &mut JobRow, attempt: &Attempt, adjust: fn(u64, u64) -> u64) {
    let totals = &mut job.snapshot.record.totals;
    totals.output_bytes = adjust(totals.output_bytes, attempt.output_bytes);
    if attempt.container_role == ContainerRole::Service {
        return;
    }
    totals.started_at = totals.started_at.into_iter().chain(attempt.started_at).min();
    totals.attempts = adjust(totals.attempts, 1);
    totals.failed_attempts = adjust(totals.failed_attempts, attempt.failed.into());
    totals.cpu_microseconds =
        adjust(totals.cpu_microseconds, attempt.cpu_microseconds.unwrap_or(0));
    totals.peak_memory_bytes = totals.peak_memory_bytes.max(attempt.peak_memory_bytes.unwrap_or(0));
    totals.peak_gpu_memory_bytes = totals.peak_gpu_memory_bytes.max(attempt.peak_gpu_memory_bytes);
    totals.gpu_memory_total_bytes =
        totals.gpu_memory_total_bytes.into_iter().chain(attempt.gpu_memory_total_bytes).min();
}

fn delete(db: &Connection, job: &mut JobRow, row: &AttemptRow) -> Result<()> {
    db.execute("DELETE FROM attempts WHERE seq = ?", [row.seq])?;
    job.attempt_bytes -= estimate_row_bytes(&row.attempt) as i64 + outputs::delete(db, row.seq)?;
    if row.attempt.output == OutputState::Dropped {
        let dropped = &mut job.snapshot.record.dropped;
        dropped.outputs = dropped.outputs.saturating_sub(1);
    }
    Ok(())
}

/// Removes an attempt's output for retention.
pub(crate) fn drop_output(db: &Connection, job: &mut JobRow, row: AttemptRow) -> Result<()> {
    job.attempt_bytes -= outputs::delete(db, row.seq)?;
    job.snapshot.record.dropped.outputs += u64::from(row.attempt.output != OutputState::Dropped);
    let patch = json!({"output": OutputState::Dropped});
    db.patch_json(("attempts", "attempt", "seq"), row.seq, &[patch])
}

pub(crate) fn find(db: &Connection, job: i64, id: &str) -> Result<Option<AttemptRow>> {
    db.query_first(&format!("{SELECT} WHERE job = ? AND id = ?"), (job, id), AttemptRow::decode)
}

/// Returns an attempt and a reader of its output.
pub(crate) fn open_output(
    db: &Connection,
    job_uid: &str,
    id: &str,
    offset: u64,
) -> Result<(Attempt, OutputReader)> {
    let job = records::load(db, job_uid)?;
    let AttemptRow { seq, attempt, .. } = match find(db, job.id, id)? {
        Some(row) => row,
        None if was_dropped(db, &job, id)? => return Err(Error::Gone(job_uid.to_owned())),
        None => return Err(Error::NotFound(format!("attempt {id:?} of Job {job_uid}"))),
    };
    let sql = "SELECT file, data FROM outputs WHERE attempt = ?";
    let (file, data): (Option<String>, Option<Vec<u8>>) =
        db.query_first(sql, [seq], |row| Ok((row.get(0)?, row.get(1)?)))?.unwrap_or_default();
    let Some(name) = file.filter(|_| offset < attempt.output_bytes) else {
        let mut reader = io::Cursor::new(data.unwrap_or_default());
        reader.set_position(offset);
        return Ok((attempt, Box::new(reader)));
    };
    match outputs::open_file(db, &name, offset)? {
        Some((size, reader)) if size == attempt.output_bytes => Ok((attempt, reader)),
        _ => Ok((Attempt { output: OutputState::Lost, ..attempt }, Box::new(io::empty()))),
    }
}

pub(crate) fn find_by_seq(db: &Connection, job: i64, seq: i64) -> Result<Option<AttemptRow>> {
    let row = db.query_first(&format!("{SELECT} WHERE seq = ?"), [seq], AttemptRow::decode);
    Ok(db.skip_undecodable(job, row)?.flatten())
}

pub(crate) fn list_by_pod(db: &Connection, job: i64, pod_uid: &str) -> Result<Vec<Attempt>> {
    let sql = format!("{SELECT} WHERE {OF_POD} ORDER BY id");
    let mut attempts = Vec::new();
    for row in db.query_all(&sql, (job, pod_uid), |row| Ok(AttemptRow::decode(row)))? {
        let attempt = db.skip_undecodable(job, row)?.map(|row| row.attempt);
        attempts.extend(attempt.filter(|attempt| attempt.pod_uid == pod_uid));
    }
    Ok(attempts)
}

/// Returns the attempts of the local Pods of this name, newest first, each with its Job.
pub(crate) fn list_local(db: &Connection, name: &str) -> Result<Vec<(RecordMetadata, Attempt)>> {
    let sql = "SELECT job, attempts.seq FROM attempts JOIN jobs ON jobs.id = job
        WHERE pod = ? AND run IS NOT NULL ORDER BY finished DESC";
    let mut pods = Vec::new();
    for (id, seq) in db.query_all(sql, [name], |row| Ok((row.get(0)?, row.get(1)?)))? {
        if let Some(row) = find_by_seq(db, id, seq)?
            && let Some(job) = records::load_by_id(db, id)?
        {
            pods.push((job.snapshot.record.metadata, row.attempt));
        }
    }
    Ok(pods)
}

/// Attempts without an index belong to the item 0.
pub(crate) fn list_by_item(db: &Connection, job: i64, index: u32) -> Result<Vec<AttemptRow>> {
    let sql = format!(
        "{SELECT} INDEXED BY attempts_in_order WHERE job = ? AND item BETWEEN ? AND ?
         ORDER BY item, started, seq"
    );
    let first = if index == 0 { -1 } else { i64::from(index) };
    let rows = db.query_all(&sql, (job, first, index), |row| Ok(AttemptRow::decode(row)))?;
    rows.into_iter().filter_map(|row| db.skip_undecodable(job, row).transpose()).collect()
}

/// Only these fields are decoded, so that the attempts of other versions can be read too.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AttemptLocation {
    pod_uid: String,
    node: String,
}

pub(crate) fn find_node(db: &Connection, job: i64, pod_uid: &str) -> Result<Option<String>> {
    db.find_map(&format!("SELECT attempt FROM attempts WHERE {OF_POD}"), (job, pod_uid), |row| {
        let Ok(Json::<AttemptLocation>(found)) = row.get(0) else { return Ok(None) };
        Ok((found.pod_uid == pod_uid).then_some(found.node))
    })
}

pub(crate) fn list(db: &Connection, job: i64, query: &AttemptQuery) -> Result<Page<AttemptEntry>> {
    let (first, last) = query.item_bounds();
    let start = query.page.parse_position()?.unwrap_or([i64::MIN; 3]);
    let [item, started, seq] = start.max([first, i64::MIN, 0]);
    let source = if query.failed_only {
        "INDEXED BY failed_attempts WHERE failed = 1 AND"
    } else {
        "INDEXED BY attempts_in_order WHERE"
    };
    let sql = format!(
        "{SELECT} {source} job = ?1 AND (item, started, seq) >= (?2, ?3, ?4) AND item <= ?5
         AND (?6 IS NULL OR pod = ?6) AND (?7 IS NULL OR container = ?7)
         ORDER BY item, started, seq"
    );
    let params = params![job, item, started, seq, last, query.pod, query.container];
    read_page(db, job, &sql, params, query)
}

pub(crate) fn list_newest(
    db: &Connection,
    job: i64,
    query: &AttemptQuery,
) -> Result<Page<AttemptEntry>> {
    let [_, finished, seq] = query.page.parse_position()?.unwrap_or([i64::MAX; 3]);
    // A unary plus keeps SQLite from choosing a less selective index for that column.
    let (selection, time) = match (&query.pod, query.index) {
        (Some(_), _) => ("+job = ?1 AND pod = ?5", "+finished"),
        (None, Some(_)) => ("job = ?1 AND item = ?4", "+finished"),
        (None, None) => ("job = ?1", "finished"),
    };
    let failed = if query.failed_only { "AND failed = 1" } else { "" };
    let sql = format!(
        "SELECT seq, from_agent, attempt, 0, finished FROM attempts
         WHERE {selection} {failed} AND ({time}, seq) <= (?2, ?3)
         AND +item BETWEEN ?4 AND ?7 AND (?6 IS NULL OR container = ?6)
         ORDER BY {time} DESC, seq DESC"
    );
    let (first, last) = query.item_bounds();
    let params = params![job, finished, seq, first, query.pod, query.container, last];
    read_page(db, job, &sql, params, query)
}

/// Reads rows that have the columns of an [`AttemptRow`], followed by two sort keys.
fn read_page(
    db: &Connection,
    job: i64,
    sql: &str,
    params: &[&dyn Param],
    query: &AttemptQuery,
) -> Result<Page<AttemptEntry>> {
    let mut items = Vec::new();
    let mut bytes = 0;
    let next = db.find_map(sql, params, |row| {
        if query.page.is_full(items.len(), bytes) {
            return Ok(Some([row.get(3)?, row.get(4)?, row.get(0)?]));
        }
        if let Some(row) = db.skip_undecodable(job, AttemptRow::decode(row))? {
            let entry = row.into_entry(db, query.inline_output)?;
            bytes += estimate_entry_bytes(&entry);
            items.push(entry);
        }
        Ok(None)
    })?;
    Ok(build_page(items, next))
}
