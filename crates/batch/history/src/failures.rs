//! Groups the failed attempts of a Job by reason, exit code and last error line.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::{
    history::{Attempt, ContainerRole, FailureGroup, OutputState, Page},
    items::{ItemIndexes, Parameters},
};
use piecework_logs::{Stream, read_last_lines};

use crate::{
    Archive, PageRequest, Result, Scope, attempts, connection::Connection, error_line,
    query::build_page, records, sql::Json,
};

const MAX_GROUPS_PER_PAGE: usize = 50;
const LISTED_INDEXES: usize = 10;
const LAST_LINES: usize = 10;
/// The compressed output, in bytes, that one page may read for error lines, and for last lines.
const MAX_SCANNED_BYTES: u64 = 128 << 20;
/// The same limit after decompression.
const MAX_DECOMPRESSED_BYTES: usize = 256 << 20;
/// The attempts whose error lines are compared.
const MAX_COMPARED_ATTEMPTS: usize = 5000;
/// The lines at the end of a stream in which to look for the error line.
const SEARCHED_LINES: usize = 100;
/// The most frequent error lines, which get groups of their own.
const MAX_ERROR_LINES: usize = 20;
/// The latest successes, which show the nodes and devices that work.
const SAMPLED_SUCCESSES: i64 = 2000;

/// What attempts with the same reason and exit code are grouped by.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    /// The reason is the cause, or the attempt has no output.
    Reason,
    /// A normalized error line.
    Line(String),
    Remainder,
}

/// Reads the error lines of one Job within the limits of a page.
struct CauseReader<'a> {
    db: &'a Connection,
    job_uid: &'a str,
    parameters: &'a Parameters,
    attempts_left: usize,
    compressed_bytes_left: u64,
    text_bytes_left: usize,
    /// Keeps equal lines together even if one of their words is also the value of some items.
    normalized: BTreeMap<String, String>,
}

impl CauseReader<'_> {
    /// Returns the cause with the error line as it was written.
    fn read(&mut self, attempt: &Attempt) -> (Cause, Option<String>) {
        // What a program printed before a timeout or an OOM kill is incidental.
        if !matches!(attempt.reason.as_str(), "" | "Error") || attempt.output_bytes == 0 {
            return (Cause::Reason, None);
        }
        let Some(left) = self.attempts_left.checked_sub(1) else { return (Cause::Remainder, None) };
        self.attempts_left = left;
        for stream in [Stream::Stderr, Stream::Stdout] {
            let Some(lines) = self.read_lines(attempt, stream) else {
                return (Cause::Remainder, None);
            };
            if let Some(line) = error_line::select(&lines) {
                let values = attempt.input.as_deref().map(|input| self.parameters.decode(input));
                let key = self
                    .normalized
                    .entry(error_line::normalize(&line, &[]))
                    .or_insert_with(|| error_line::normalize(&line, &values.unwrap_or_default()));
                return (Cause::Line(key.clone()), Some(line));
            }
        }
        (Cause::Reason, None)
    }

    /// Returns `None` if the output is unreadable or exceeds the limits.
    fn read_lines(&mut self, attempt: &Attempt, stream: Stream) -> Option<Vec<String>> {
        self.compressed_bytes_left =
            self.compressed_bytes_left.checked_sub(attempt.output_bytes)?;
        let (_, output) = attempts::open_output(self.db, self.job_uid, &attempt.id(), 0).ok()?;
        read_last_lines(output, Some(stream), SEARCHED_LINES, &mut self.text_bytes_left).ok()?
    }
}

pub(crate) fn list(
    archive: &Archive,
    job_uid: &str,
    page: &PageRequest,
) -> Result<Page<FailureGroup>> {
    let start = page.parse_position()?.map_or(0, |[start, ..]| start.max(0) as usize);
    let end = start.saturating_add(page.max_items().min(MAX_GROUPS_PER_PAGE));
    let manifest = archive.find_record(&Scope::ALL, job_uid)?.and_then(|record| record.job);
    let job: Option<Job> = manifest.and_then(|json| piecework_codec::from_value(json).ok());
    let parameters = Parameters::from_job(&job.unwrap_or_default());
    let groups = archive.database.read(|db| collect_groups(db, job_uid, &parameters))?;
    let next = (groups.len() > end).then_some([end as i64, 0, 0]);
    let mut groups: Vec<_> = groups.into_iter().take(end).skip(start).collect();
    let mut budget = MAX_SCANNED_BYTES;
    let mut text_budget = MAX_DECOMPRESSED_BYTES;
    // Smallest first, so that one large output does not use up the budgets of the others.
    let mut by_size: Vec<_> = groups.iter_mut().collect();
    by_size.sort_by_key(|group| group.example.output_bytes);
    for group in by_size.into_iter().filter(|group| group.example.output_bytes > 0) {
        let Some(remaining) = budget.checked_sub(group.example.output_bytes) else { continue };
        budget = remaining;
        let (attempt, output) = archive.open_output(job_uid, &group.example.id())?;
        group.example = attempt;
        if matches!(group.example.output, OutputState::Complete | OutputState::Truncated) {
            match read_last_lines(output, None, LAST_LINES, &mut text_budget) {
                Ok(lines) => group.last_lines = lines.unwrap_or_default(),
                Err(_) => group.example.output = OutputState::Lost,
            }
        }
    }
    Ok(build_page(groups, next))
}

/// Returns when each container of each index with failures last succeeded, in microseconds.
fn find_last_successes(db: &Connection, job: i64) -> Result<BTreeMap<(Option<u32>, String), i64>> {
    let sql = "SELECT attempt FROM attempts INDEXED BY attempts_in_order
        WHERE job = ?1 AND failed = 0 AND item IN (SELECT item FROM attempts
            INDEXED BY failed_attempts WHERE job = ?1 AND failed = 1 AND item >= 0)";
    let mut successes = BTreeMap::new();
    db.for_each(sql, [job], |row| {
        if let Ok(Json::<Attempt>(attempt)) = row.get(0)
            && attempt.exit_code == Some(0)
            && !attempt.interrupted
        {
            let last = successes.entry((attempt.index, attempt.container)).or_insert(i64::MIN);
            *last = attempt.finished_at.as_microsecond().max(*last);
        }
        Ok(())
    })?;
    Ok(successes)
}

fn collect_groups(
    db: &Connection,
    job_uid: &str,
    parameters: &Parameters,
) -> Result<Vec<FailureGroup>> {
    let job = records::load(db, job_uid)?.id;
    let mut causes = CauseReader {
        db,
        job_uid,
        parameters,
        attempts_left: MAX_COMPARED_ATTEMPTS,
        compressed_bytes_left: MAX_SCANNED_BYTES,
        text_bytes_left: MAX_DECOMPRESSED_BYTES,
        normalized: BTreeMap::new(),
    };
    let successes = find_last_successes(db, job)?;
    let sql = "SELECT attempt FROM attempts INDEXED BY failed_attempts WHERE job = ? AND failed = 1
        ORDER BY item, started, seq";
    let mut groups = BTreeMap::<_, FailureGroup>::new();
    db.for_each(sql, [job], |row| {
        let Some(Json::<Attempt>(attempt)) = db.skip_undecodable(job, row.get(0))? else {
            return Ok(());
        };
        let success = successes.get(&(attempt.index, attempt.container.clone()));
        if success.is_some_and(|&time| time >= attempt.finished_at.as_microsecond()) {
            return Ok(());
        }
        let (cause, error_line) = causes.read(&attempt);
        let group = groups.entry((attempt.reason.clone(), attempt.exit_code, cause)).or_default();
        let single = FailureGroup {
            attempts: 1,
            indexes: Vec::from_iter(attempt.index),
            node: Some(attempt.node.clone()).filter(|node| !node.is_empty()),
            devices: attempt.devices.clone(),
            example: attempt,
            error_line,
            ..FailureGroup::default()
        };
        merge(group, single);
        Ok(())
    })?;
    let mut groups = merge_rare_lines(groups);
    let working = if groups.is_empty() { BTreeSet::new() } else { list_working_hardware(db, job)? };
    for group in &mut groups {
        let indexes: ItemIndexes = group.indexes.drain(..).collect();
        group.items = indexes.len().into();
        group.indexes = indexes.iter().take(LISTED_INDEXES).collect();
        group.all_indexes = indexes.to_string();
        keep_suspect_hardware(group, &working);
        if !group.devices.is_empty() && is_local(db, job)? {
            let mut others = BTreeSet::from_iter(working.iter().flat_map(|(_, devices)| devices));
            others.retain(|device| !group.devices.contains(device));
            group.selectable_devices = others.into_iter().cloned().collect();
        }
    }
    groups.sort_by_key(|group| Reverse(group.attempts));
    Ok(groups)
}

fn merge(group: &mut FailureGroup, other: FailureGroup) {
    if group.attempts == 0 {
        *group = other;
        return;
    }
    group.attempts += other.attempts;
    group.indexes.extend(other.indexes);
    if group.node != other.node {
        group.node = None;
    }
    group.devices.retain(|device| other.devices.contains(device));
    if other.example.finished_at >= group.example.finished_at {
        group.example = other.example;
        group.error_line = other.error_line;
    }
}

fn merge_rare_lines(
    groups: BTreeMap<(String, Option<i32>, Cause), FailureGroup>,
) -> Vec<FailureGroup> {
    let mut by_size = Vec::from_iter(groups);
    by_size.sort_by_key(|(_, group)| Reverse(group.attempts));
    let mut kept = Vec::new();
    let mut remainders = BTreeMap::<_, FailureGroup>::new();
    let mut lines = 0;
    for ((reason, exit_code, cause), group) in by_size {
        match cause {
            Cause::Reason => kept.push(group),
            Cause::Line(_) if lines < MAX_ERROR_LINES => {
                lines += 1;
                kept.push(group);
            }
            _ => merge(remainders.entry((reason, exit_code)).or_default(), group),
        }
    }
    let mark = |group: FailureGroup| FailureGroup { is_remainder: true, error_line: None, ..group };
    kept.extend(remainders.into_values().map(mark));
    kept
}

fn is_local(db: &Connection, job: i64) -> Result<bool> {
    let sql = "SELECT id FROM jobs WHERE id = ? AND run IS NOT NULL";
    Ok(!db.query_all(sql, [job], |row| row.get::<i64>(0))?.is_empty())
}

/// Returns the nodes and devices of the latest successes.
fn list_working_hardware(db: &Connection, job: i64) -> Result<BTreeSet<(String, Vec<String>)>> {
    let sql = "SELECT attempt FROM attempts WHERE job = ? AND failed = 0
        ORDER BY finished DESC LIMIT ?";
    let rows =
        db.query_all(sql, (job, SAMPLED_SUCCESSES), |row| Ok(row.get::<Json<Attempt>>(0).ok()))?;
    let attempts = rows.into_iter().flatten().map(|Json(attempt)| attempt);
    Ok(attempts
        .filter(|attempt| attempt.has_succeeded() && attempt.container_role == ContainerRole::Main)
        .map(|attempt| (attempt.node, attempt.devices))
        .collect())
}

/// Keeps the node and devices that the group's attempts have in common only if they look faulty:
/// several items failed on them, while others succeeded elsewhere.
fn keep_suspect_hardware(group: &mut FailureGroup, working: &BTreeSet<(String, Vec<String>)>) {
    let node = group.node.take();
    let mut devices = std::mem::take(&mut group.devices);
    let Some(node) = node.filter(|_| group.attempts > 1 && group.items != 1) else { return };
    devices.retain(|device| {
        working
            .iter()
            .any(|(other, used)| *other == node && !used.is_empty() && !used.contains(device))
    });
    if !devices.is_empty() || working.iter().any(|(other, _)| *other != node) {
        group.node = Some(node);
        group.devices = devices;
    }
}
