//! Reads a Job's attempts as one row for each item (ADR 0065).

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use piecework_api::index_set::CompletionIndexes;
use piecework_batch_api::{
    history::{Attempt, AttemptEntry, ContainerRole, MAX_INLINE_OUTPUT_BYTES, OutputState},
    items::{ItemIndexes, ItemRow, ItemRules, ItemSummary},
};

use crate::{
    Archive, MAX_PAGE_ITEMS, PageRequest, Result,
    attempts::{self, AttemptRow},
    connection::{Connection, compress},
    outputs,
    records::{self, JobRow},
    sql::Json,
};

/// A position in the change sequence of one archive. The default is the start of any archive.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cursor {
    /// The ID of the archive. A replaced archive has a new one.
    pub archive: String,
    pub seq: i64,
}

impl Cursor {
    /// Returns the last position of an archive.
    pub(crate) fn read_end(db: &Connection) -> Result<Self> {
        Self::read(db, "SELECT id, seq FROM archive")
    }

    pub(crate) fn read(db: &Connection, sql: &str) -> Result<Self> {
        let row = db.query_first(sql, [], |row| Ok((row.get(0)?, row.get(1)?)))?;
        let (archive, seq) = row.unwrap_or_default();
        Ok(Cursor { archive, seq })
    }

    /// Returns whether an archive that ends here has everything up to `other`.
    pub fn includes(&self, other: &Cursor) -> bool {
        self.archive == other.archive && self.seq >= other.seq
    }
}

/// The rows of one response.
#[derive(Default)]
struct RowPage {
    rows: Vec<ItemRow>,
    bytes: usize,
}

impl RowPage {
    fn is_full(&self) -> bool {
        PageRequest::default().is_full(self.rows.len(), self.bytes)
    }

    fn add(&mut self, db: &Connection, job: i64, rules: &ItemRules, index: u32) -> Result<()> {
        let rows = attempts::list_by_item(db, job, index)?.into_iter();
        let entries = rows.map(|row| self.load_entry(db, row)).collect::<Result<_>>()?;
        self.rows.push(rules.build_row(index, entries));
        Ok(())
    }

    fn load_entry(&mut self, db: &Connection, row: AttemptRow) -> Result<AttemptEntry> {
        let entry = row.into_entry(db, !self.is_full())?;
        self.bytes += attempts::estimate_entry_bytes(&entry);
        Ok(entry)
    }
}

#[allow(clippy::missing_errors_doc, reason = "documented on the type")]
impl Archive {
    /// Returns the rows of as many of `indexes` as fit into a page, with their small outputs.
    pub fn list_items(
        &self,
        job_uid: &str,
        rules: &ItemRules,
        indexes: &ItemIndexes,
    ) -> Result<Vec<ItemRow>> {
        self.database.read_durable(|db| {
            let job = records::load(db, job_uid)?.id;
            let mut page = RowPage::default();
            for index in indexes.iter() {
                if page.is_full() {
                    break;
                }
                page.add(db, job, rules, index)?;
            }
            Ok(page.rows)
        })
    }

    /// Returns a page of the rows that have attempts after `cursor`, in the order of their arrival.
    /// It comes with the next cursor, and with whether more may follow.
    pub fn list_changed_items(
        &self,
        job_uid: &str,
        rules: &ItemRules,
        cursor: &Cursor,
    ) -> Result<(Vec<ItemRow>, Cursor, bool)> {
        self.database.read(|db| {
            let job = records::load(db, job_uid)?.id;
            let end = Cursor::read_end(db)?;
            let mut after = if end.includes(cursor) { cursor.seq } else { 0 };
            if after == 0 {
                let sql = "SELECT coalesce(min(+seq) - 1, ?) FROM attempts WHERE job = ?";
                after = db.query_value(sql, (end.seq, job))?;
            }
            let changes: Vec<(i64, u32)> = db.query_all(
                "SELECT seq, CASE WHEN item < 0 THEN 0 ELSE item END FROM attempts
                 WHERE seq > ? AND +job = ? ORDER BY seq LIMIT ?",
                (after, job, MAX_PAGE_ITEMS as i64 + 1),
                |row| Ok((row.get(0)?, row.get(1)?)),
            )?;
            let mut page = RowPage::default();
            let mut seen = BTreeSet::new();
            for (count, (seq, index)) in changes.into_iter().enumerate() {
                if count == MAX_PAGE_ITEMS || page.is_full() {
                    return Ok((page.rows, Cursor { seq: after, ..end }, true));
                }
                if rules.counts_pods {
                    if let Some(row) = attempts::find_by_seq(db, job, seq)? {
                        let entry = page.load_entry(db, row)?;
                        page.rows.push(ItemRow::from_new_attempt(entry));
                    }
                } else if rules.indexes.contains(index) && seen.insert(index) {
                    page.add(db, job, rules, index)?;
                }
                after = seq;
            }
            Ok((page.rows, end, false))
        })
    }

    /// Returns the items that have a successful attempt of their main container, and with
    /// `has_files` the files of those attempts.
    pub fn summarize_items(&self, job_uid: &str, has_files: bool) -> Result<ItemSummary> {
        self.database.read_durable(|db| {
            let job = records::load(db, job_uid)?.id;
            summarize(db, job, &outputs::list_damaged(db, job)?, has_files)
        })
    }
}

/// `damaged` has the positions of the attempts whose output is missing.
pub(crate) fn summarize(
    db: &Connection,
    job: i64,
    damaged: &BTreeSet<i64>,
    has_files: bool,
) -> Result<ItemSummary> {
    let mut succeeded = Vec::new();
    let mut whole = Vec::new();
    let mut large = Vec::new();
    let mut collected = Vec::new();
    let mut lines = BTreeMap::<String, (Timestamp, Vec<u32>)>::new();
    db.for_each("SELECT attempt, seq FROM attempts WHERE job = ? AND failed = 0", [job], |row| {
        if let Ok(Json::<Attempt>(attempt)) = row.get(0)
            && attempt.container_role == ContainerRole::Main
            && attempt.has_succeeded()
        {
            let index = attempt.index.unwrap_or(0);
            succeeded.push(index);
            if attempt.output == OutputState::Complete && !damaged.contains(&row.get(1)?) {
                whole.push(index);
                let is_large = attempt.output_bytes > MAX_INLINE_OUTPUT_BYTES as u64;
                large.extend((has_files && is_large).then_some(index));
            }
            if has_files {
                collected.extend(attempt.files.map(|root| (index, root)));
                for line in attempt.named_files.lines() {
                    let (last_end, items) = lines.entry(line.to_owned()).or_default();
                    *last_end = attempt.finished_at.max(*last_end);
                    items.push(index);
                }
            }
        }
        Ok(())
    })?;
    let format = |items: Vec<u32>| ItemIndexes::from_iter(items).to_string();
    let mut lines = Vec::from_iter(lines);
    lines.sort_by_key(|(_, (last_end, _))| *last_end);
    let named_files = lines.into_iter().map(|(line, (_, items))| (line, format(items))).collect();
    let [succeeded, whole, large] = [succeeded, whole, large].map(format);
    Ok(ItemSummary { succeeded, whole, large, named_files, collected })
}

/// Moves the new successes of a record into its totals and the status of its manifest.
pub(crate) fn count_successes(db: &Connection, row: &mut JobRow) -> Result<()> {
    let successes = std::mem::take(&mut row.new_successes);
    // A damaged manifest must not keep attempts from being stored.
    let stored = records::read_manifest(db, row.id)?.unwrap_or_default();
    let Ok(mut manifest) = records::decode_manifest(&stored) else { return Ok(()) };
    let Ok(job) = piecework_codec::from_value::<Job>(&manifest) else { return Ok(()) };
    let status = &mut manifest["status"];
    let mut count = 1;
    if let Some(items) = ItemIndexes::from_job(&job) {
        let positions = successes.into_iter().filter_map(|index| Some(items.position(index)?.0));
        let counted = status["completedIndexes"].as_str().unwrap_or_default();
        let completed = CompletionIndexes::parse(counted, i32::MAX).union(positions);
        status["completedIndexes"] = completed.to_string().into();
        count = completed.len().unsigned_abs();
    }
    status["succeeded"] = count.into();
    row.snapshot.record.totals.succeeded_items = count;
    let data = compress(manifest.to_string().as_bytes())?;
    records::write_manifest(db, row.id, &data)
}
