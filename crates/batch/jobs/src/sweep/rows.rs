//! Reads the rows of a sweep's items, each from the Job that decides it.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use piecework_batch_api::items::{ItemIndexes, ItemRow, Position};
use piecework_client::untyped::{ApiClient, Failure};
use tokio::task::JoinSet;

use super::parts::SweepPart;
use crate::{
    history::{HistoryClient, ReaderLease},
    limits::{ITEM_PAGE_ROWS, ITEM_PAGES_AHEAD},
    results::source::{JobSource, Patience},
};

/// One Job of a sweep, with the items to read from it.
pub struct SweepJob {
    pub part: SweepPart,
    pub source: JobSource,
}

/// Reads rows a page at a time, and keeps retention away until it is released.
#[derive(Default)]
pub struct SweepRows {
    /// Oldest first.
    cursors: Vec<RowCursor>,
    leases: Vec<ReaderLease>,
}

impl SweepRows {
    /// Opens the Jobs of `parts`, which are newest first.
    ///
    /// # Errors
    ///
    /// Fails if one of them cannot be read.
    pub async fn open(
        client: &ApiClient,
        history: Option<&HistoryClient>,
        parts: &[SweepPart],
        patience: Patience,
    ) -> Result<Self, Failure> {
        let mut rows = Self::default();
        for part in parts.iter().rev().filter(|part| !part.indexes.is_empty()) {
            let run = &part.run;
            let source =
                JobSource::open(client, history, &run.job, run.is_active(), patience).await?;
            rows.leases.extend(source.acquire_lease().await);
            rows.cursors.push(RowCursor::new(SweepJob { part: part.clone(), source }));
        }
        Ok(rows)
    }

    /// Iterates over the Jobs, oldest first.
    pub fn iter_jobs(&self) -> impl DoubleEndedIterator<Item = &SweepJob> {
        self.cursors.iter().map(|cursor| &*cursor.job)
    }

    /// Returns the source of the newest Job, if that can still run items.
    pub fn find_active(&self) -> Option<&JobSource> {
        self.iter_jobs().next_back().map(|job| &job.source).filter(|source| source.rules.is_active)
    }

    /// Returns the items that have a row.
    pub fn list_indexes(&self) -> ItemIndexes {
        self.iter_jobs().flat_map(|job| job.part.indexes.iter()).collect()
    }

    /// Leaves out items that have no failed attempt, as far as that is cheap to tell.
    pub async fn retain_failed(&mut self) {
        for cursor in &mut self.cursors {
            let SweepJob { part, source } = &*cursor.job;
            let failed = part.select(&source.find_failed_items().await);
            *cursor =
                RowCursor::new(SweepJob { part: part.restrict(&failed), source: source.clone() });
        }
    }

    /// Returns the row of an item with its Job, or none if that is gone. Only a manifest without
    /// indexes can have several, because the completions of all its Jobs add up.
    ///
    /// The row has the sweep's index, but its attempts keep the Job's, which is part of their IDs.
    /// Ascending order needs the fewest requests.
    pub async fn read(&mut self, index: u32) -> Result<Vec<(Arc<SweepJob>, ItemRow)>, Failure> {
        let mut rows = Vec::new();
        for cursor in &mut self.cursors {
            if let Some(position) = cursor.job.part.indexes.position(index) {
                rows.push((cursor.job.clone(), cursor.read(index, position).await?));
            }
        }
        Ok(rows)
    }

    /// Lets retention remove the Jobs again.
    pub async fn release(&mut self) {
        futures::future::join_all(self.leases.drain(..).map(ReaderLease::release)).await;
    }
}

struct RowCursor {
    job: Arc<SweepJob>,
    /// By the Job's index.
    page: BTreeMap<u32, ItemRow>,
    page_rows: usize,
    /// The requests for the pages after `page`, one in each set.
    next_pages: VecDeque<JoinSet<Result<Vec<ItemRow>, Failure>>>,
}

impl RowCursor {
    fn new(job: SweepJob) -> Self {
        let job = Arc::new(job);
        Self { job, page: BTreeMap::new(), page_rows: ITEM_PAGE_ROWS, next_pages: VecDeque::new() }
    }

    async fn read(&mut self, index: u32, Position(first): Position) -> Result<ItemRow, Failure> {
        let own_index = self.job.part.find_own_index(index);
        loop {
            if let Some(row) = self.page.remove(&own_index) {
                return Ok(ItemRow { index, ..row });
            }
            let has_item = |rows: &[ItemRow]| rows.iter().any(|row| row.index == own_index);
            let rows = match self.next_pages.pop_front().unwrap_or_default().join_next().await {
                Some(Ok(Ok(rows))) if has_item(&rows) => rows,
                _ => {
                    self.next_pages.clear();
                    self.request_page(first).await?
                }
            };
            // A full page has only the lowest indexes, which may not be the next if items moved.
            self.page_rows = match has_item(&rows) {
                true => (rows.len() * 2).min(ITEM_PAGE_ROWS),
                false if self.page_rows == 1 => {
                    return Err(Failure::usage(format!("the history has no row for item {index}")));
                }
                false => rows.len().clamp(1, self.page_rows / 2),
            };
            if rows.len() == ITEM_PAGE_ROWS {
                self.read_ahead(first);
            }
            self.page = rows.into_iter().map(|row| (row.index, row)).collect();
        }
    }

    /// Requests the pages that follow a full one at the position `first`.
    fn read_ahead(&mut self, first: i32) {
        for number in self.next_pages.len() + 1..=ITEM_PAGES_AHEAD {
            let start = first.saturating_add((number * ITEM_PAGE_ROWS) as i32);
            if self.job.part.indexes.nth(Position(start)).is_some() {
                self.next_pages.push_back(JoinSet::from_iter([self.request_page(start)]));
            }
        }
    }

    /// Lists the rows from the position `first` of the items.
    fn request_page(
        &self,
        first: i32,
    ) -> impl Future<Output = Result<Vec<ItemRow>, Failure>> + use<> {
        let SweepJob { part, source } = &*self.job;
        let next = (first..).map_while(|position| part.indexes.nth(Position(position)));
        let own = Vec::from_iter(next.take(self.page_rows).map(|index| part.find_own_index(index)));
        let source = source.clone();
        async move { source.list_rows(&own).await }
    }
}
