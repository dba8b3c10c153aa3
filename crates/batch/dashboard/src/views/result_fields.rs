//! The fields of the JSON objects with which items end their output, read within fixed limits.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use piecework_client::untyped::{ApiClient, Failure};
use piecework_jobs::results::source::Patience;
use piecework_jobs::results::{
    ItemOutcome, ResultReader, Stream,
    fields::{FieldScanner, MAX_FIELDS},
};
use serde::Serialize;

use super::job_row::JobRow;
use crate::{ApiError, Gateway, blocking::run_on_thread};

const MAX_ITEMS: usize = 10_000;
/// If this many results have no field, the others are not read.
const PROBED_ITEMS: usize = 100;
/// A later request continues a read that has taken this long.
const READ_TIME: Duration = Duration::from_secs(3);

/// Identifies a row of the table of items.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ItemKey {
    Index(u32),
    /// The name of the Pod, in a Job without indexes.
    Pod(String),
}

impl ItemKey {
    pub(super) fn new(index: Option<u32>, pod: &str) -> Self {
        index.map_or_else(|| Self::Pod(pod.to_owned()), Self::Index)
    }
}

#[derive(Clone, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(super) struct FieldColumn {
    pub name: String,
    pub numeric: bool,
}

/// The fields of the successful items of a sweep, as of one run.
#[derive(Clone, Default)]
pub(super) struct FieldTable {
    pub columns: Vec<FieldColumn>,
    /// The texts by column. A row lacks the columns that were added after it.
    pub rows: BTreeMap<ItemKey, Vec<String>>,
    /// The number of successes at the last read.
    succeeded: u64,
    can_continue: bool,
    has_timed_out: bool,
    exceeds_limits: bool,
}

/// Reads the results that are new since the last call.
pub(super) async fn find_fields(
    gateway: &Gateway,
    run: JobRow,
) -> Result<Arc<FieldTable>, ApiError> {
    let known = gateway.caches.throttle::<FieldTable>().reuse(&run.uid).unwrap_or_default();
    if known.is_full() || (known.succeeded == run.succeeded && !known.can_continue) {
        return Ok(known);
    }
    let client = gateway.api();
    let key = run.uid.clone();
    let read = run_on_thread(async move || FieldTable::clone(&known).update(&client, &run).await);
    gateway.caches.throttle::<FieldTable>().start(key, read).wait().await
}

impl FieldTable {
    fn is_full(&self) -> bool {
        self.rows.len() >= if self.columns.is_empty() { PROBED_ITEMS } else { MAX_ITEMS }
    }

    async fn update(mut self, client: &ApiClient, run: &JobRow) -> Result<Self, ApiError> {
        let mut reader =
            ResultReader::open(client, &run.namespace, &run.uid, Patience::None).await?;
        let before = self.rows.len();
        self.succeeded = run.succeeded;
        let result = tokio::time::timeout(READ_TIME, self.scan(&mut reader, run)).await;
        reader.release().await;
        self.has_timed_out = result.is_err();
        self.can_continue = self.has_timed_out && self.rows.len() > before;
        result.unwrap_or(Ok(()))?;
        Ok(self)
    }

    async fn scan(&mut self, reader: &mut ResultReader, run: &JobRow) -> Result<(), Failure> {
        if reader.sweep.newest.uid() != run.uid {
            return Err(Failure::usage("the Job has a later run"));
        }
        while !self.is_full()
            && (self.rows.len() as u64) < self.succeeded
            && let Some(item) = reader.next_item().await?
        {
            let Some(attempt) = item.attempt() else { continue };
            let key = ItemKey::new(attempt.index.map(|_| item.index), &attempt.pod);
            if item.outcome != ItemOutcome::Succeeded || self.rows.contains_key(&key) {
                continue;
            }
            let mut scanner = FieldScanner::default();
            let feed = |stream: Stream, bytes: &[u8]| {
                if stream == Stream::Stdout {
                    scanner.feed(bytes);
                }
                Ok(())
            };
            if reader.copy_output(&item, feed).await? {
                self.add(key, scanner);
            }
        }
        Ok(())
    }

    fn add(&mut self, key: ItemKey, mut scanner: FieldScanner) {
        let mut row = vec![String::new(); self.columns.len()];
        for (name, value) in scanner.finish() {
            let text = value.to_text();
            let numeric = text.parse::<f64>().is_ok();
            if let Some(position) = self.columns.iter().position(|column| column.name == name) {
                self.columns[position].numeric |= numeric;
                row[position] = text;
            } else if self.columns.len() < MAX_FIELDS {
                self.columns.push(FieldColumn { name, numeric });
                row.push(text);
            } else {
                self.exceeds_limits = true;
            }
        }
        self.exceeds_limits |= scanner.exceeds_limits;
        self.rows.insert(key, row);
    }

    /// Returns a warning if a result may be better than all that are here.
    pub fn describe_gap(&self, run: &JobRow) -> Option<String> {
        // The fields of a running Job always lag a little behind its counter.
        let total = if run.has_ended() || self.is_full() { run.succeeded } else { self.succeeded };
        let read = self.rows.len() as u64;
        if read < total && (self.has_timed_out || !self.columns.is_empty()) {
            return Some(format!(
                "Only {read} of {total} results were read, so the best may be missing from the \
                 plot and the sorted table. Use `piecework results -o table --sort FIELD`."
            ));
        }
        self.exceeds_limits.then(|| "Some fields are left out: too many or too long.".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build(lines: &[&str]) -> FieldTable {
        let mut table = FieldTable::default();
        for (index, line) in (0..).zip(lines) {
            let mut scanner = FieldScanner::default();
            scanner.feed(line.as_bytes());
            table.add(ItemKey::Index(index), scanner);
        }
        table
    }

    #[test]
    fn aligns_fields_by_name() {
        let table = build(&[r#"{"loss": null}"#, r#"{"model": "a", "loss": NaN}"#]);
        assert_eq!(table.rows[&ItemKey::Index(1)], ["NaN", "a"]);
        assert!(table.columns[0].numeric && !table.columns[1].numeric);
    }

    #[test]
    fn stops_at_its_limits_and_reports_unread_fields() {
        let run = |succeeded| JobRow { succeeded, ..JobRow::from_record(&Default::default()) };
        let plain = build(&["text"; PROBED_ITEMS]);
        assert!(plain.is_full() && plain.describe_gap(&run(500)).is_none());
        let full = build(&vec![r#"{"loss": 1}"#; MAX_ITEMS]);
        assert_eq!(full.describe_gap(&run(10_000)), None);
        assert!(full.describe_gap(&run(10_001)).unwrap().contains("10000 of 10001"));
    }
}
