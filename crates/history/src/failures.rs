//! Groups the failed attempts of a Job by reason and exit code.

use std::{cmp::Reverse, collections::BTreeMap};

use piecework_api::{
    history::{Attempt, FailureGroup, OutputState, Page},
    items::ItemIndexes,
};

use crate::{
    Archive, PageRequest, Result,
    connection::{Connection, Json},
    query::build_page,
    records,
};

const MAX_GROUPS_PER_PAGE: usize = 50;
const LISTED_INDEXES: usize = 10;
const LAST_LINES: usize = 10;
/// The compressed output, in bytes, that one page may read to find last lines.
const MAX_SCANNED_BYTES: u64 = 128 << 20;
/// The same limit after decompression.
const MAX_DECOMPRESSED_BYTES: usize = 256 << 20;

pub(crate) fn list(
    archive: &Archive,
    job_uid: &str,
    page: &PageRequest,
) -> Result<Page<FailureGroup>> {
    let start = page.parse_position()?.map_or(0, |[start, ..]| start.max(0) as usize);
    let end = start.saturating_add(page.max_items().min(MAX_GROUPS_PER_PAGE));
    let groups = archive.database.read(|db| collect_groups(db, records::load(db, job_uid)?.id))?;
    let next = (groups.len() > end).then_some([end as i64, 0, 0]);
    let mut groups: Vec<_> = groups.into_iter().take(end).skip(start).collect();
    let (mut budget, mut text_budget) = (MAX_SCANNED_BYTES, MAX_DECOMPRESSED_BYTES);
    // Smallest first, so that one large output does not use up the budgets of the others.
    let mut by_size: Vec<_> = groups.iter_mut().collect();
    by_size.sort_by_key(|group| group.example.output_bytes);
    for group in by_size.into_iter().filter(|group| group.example.output_bytes > 0) {
        let Some(remaining) = budget.checked_sub(group.example.output_bytes) else { continue };
        budget = remaining;
        let (attempt, output) = archive.open_output(job_uid, &group.example.id())?;
        group.example = attempt;
        if matches!(group.example.output, OutputState::Complete | OutputState::Truncated) {
            match piecework_logs::read_last_lines(output, LAST_LINES, &mut text_budget) {
                Ok(lines) => group.last_lines = lines.unwrap_or_default(),
                Err(_) => group.example.output = OutputState::Lost,
            }
        }
    }
    Ok(build_page(groups, next))
}

/// Returns when each container of each index with failures last succeeded, in microseconds.
fn find_last_successes(db: &Connection, job: i64) -> Result<BTreeMap<(Option<u32>, String), i64>> {
    let sql = "SELECT item, container, max(finished) FROM attempts INDEXED BY attempts_in_order
        WHERE job = ?1 AND item IN (SELECT item FROM attempts INDEXED BY failed_attempts
            WHERE job = ?1 AND failed = 1 AND item >= 0)
        AND NOT failed AND attempt ->> 'exitCode' = 0 GROUP BY item, container";
    let rows = db.query_all(sql, [job], |row| Ok(((row.get(0)?, row.get(1)?), row.get(2)?)))?;
    Ok(rows.into_iter().collect())
}

fn collect_groups(db: &Connection, job: i64) -> Result<Vec<FailureGroup>> {
    let successes = find_last_successes(db, job)?;
    let mut statement = db.sqlite.prepare_cached(
        "SELECT attempt FROM attempts INDEXED BY failed_attempts WHERE job = ? AND failed = 1
         ORDER BY item",
    )?;
    let mut groups = BTreeMap::<_, FailureGroup>::new();
    for row in statement.query_map([job], |row| row.get::<_, Json<Attempt>>(0))? {
        let Json(attempt) = row?;
        let success = successes.get(&(attempt.index, attempt.container.clone()));
        if success.is_some_and(|&time| time >= attempt.finished_at.as_microsecond()) {
            continue;
        }
        let group = groups.entry((attempt.reason.clone(), attempt.exit_code)).or_default();
        group.attempts += 1;
        group.indexes.extend(attempt.index);
        if group.attempts == 1 || attempt.finished_at >= group.example.finished_at {
            group.example = attempt;
        }
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    for group in &mut groups {
        let indexes: ItemIndexes = group.indexes.drain(..).collect();
        group.items = indexes.len().into();
        group.indexes = indexes.iter().take(LISTED_INDEXES).collect();
        group.all_indexes = indexes.to_string();
    }
    groups.sort_by_key(|group| Reverse(group.attempts));
    Ok(groups)
}
