//! Divides the items of a sweep among its executions, by their values.

use std::collections::{BTreeMap, HashMap, VecDeque};

use k8s_openapi::api::{batch::v1::Job, core::v1::ConfigMap};
use piecework_batch_api::items::{ItemIndexes, ItemRow, LINES_KEY, Parameters, Position};
use piecework_client::untyped::Failure;
use tokio::task::JoinSet;

use super::{Execution, Sweep};
use crate::{
    access::job_spec,
    history::HistoryClient,
    limits::{ITEM_PAGE_ROWS, ITEM_PAGES_AHEAD},
};

/// All items of a sweep at one time. A Job that is not Indexed has only the item 0.
#[derive(Debug, Clone)]
pub struct ItemList {
    /// See [`piecework_batch_api::sweep::Continuation::list`].
    pub number: u32,
    pub indexes: ItemIndexes,
    pub parameters: Parameters,
    /// By index. Empty if the items are only numbers, or until the lines are needed.
    pub lines: Vec<String>,
}

impl ItemList {
    /// The number of a list that no execution has yet.
    pub(crate) const NEW: u32 = u32::MAX;

    /// Returns the items of a Job that has just been built.
    pub(crate) fn from_inputs(job: &Job, inputs: &[ConfigMap]) -> Self {
        let texts = inputs.iter().filter_map(|chunk| chunk.data.as_ref()?.get(LINES_KEY));
        let lines = texts.flat_map(|text| text.split_terminator('\n')).map(str::to_owned).collect();
        Self { lines, ..Self::from_job(job, Self::NEW) }
    }

    /// Returns the items that `job` runs itself, without their lines.
    pub fn from_job(job: &Job, number: u32) -> Self {
        let is_empty = job_spec(job).completions == Some(0);
        let single = || ItemIndexes::from_count((!is_empty).into());
        let indexes = ItemIndexes::from_job(job).unwrap_or_else(single);
        Self { number, indexes, parameters: Parameters::from_job(job), lines: Vec::new() }
    }

    /// Returns the items of the sweep as of `execution`, without their lines.
    pub fn from_execution(execution: &Execution) -> Self {
        let own = Self::from_job(&execution.job, execution.place.list);
        let all = execution.place.indexes.as_deref().and_then(|text| text.parse().ok());
        Self { indexes: all.unwrap_or(own.indexes), ..own }
    }

    /// Iterates over each item's index and values. How a line is encoded depends on the others.
    fn iter_values(&self) -> impl Iterator<Item = (u32, Vec<String>)> {
        let decode = |index| Some((index, self.parameters.decode(self.lines.get(index as usize)?)));
        self.indexes.iter().filter_map(decode)
    }

    /// Pairs the index of each item with its index in `earlier`. Repeated values pair in order.
    pub(super) fn pair_with(&self, earlier: &Self) -> Vec<(u32, u32)> {
        let mut places = HashMap::<_, VecDeque<u32>>::new();
        for (index, values) in earlier.iter_values() {
            places.entry(values).or_default().push_back(index);
        }
        self.iter_values()
            .filter_map(|(index, values)| Some((index, places.get_mut(&values)?.pop_front()?)))
            .collect()
    }
}

/// The items of a sweep whose outcomes one execution decides.
#[derive(Debug, Clone)]
pub struct Share {
    pub execution: Execution,
    /// Their indexes in the sweep.
    pub indexes: ItemIndexes,
    /// Their indexes in the execution, where those differ.
    moved: BTreeMap<u32, u32>,
}

impl Share {
    /// Translates one of [`Self::indexes`] to the index that the execution's Job and record use.
    pub fn find_own_index(&self, index: u32) -> u32 {
        self.moved.get(&index).copied().unwrap_or(index)
    }

    /// Returns the index in the sweep for each index of the execution that is not superseded.
    pub(crate) fn map_own_indexes(&self) -> HashMap<u32, u32> {
        self.indexes.iter().map(|index| (self.find_own_index(index), index)).collect()
    }

    /// Translates indexes of the execution to those of the sweep, and drops superseded ones.
    pub fn select(&self, own: &ItemIndexes) -> ItemIndexes {
        self.indexes.iter().filter(|index| own.contains(self.find_own_index(*index))).collect()
    }
}

impl Sweep {
    /// Returns the current items, and the share of each execution of [`Self::read_chain`].
    pub async fn read_shares(&self) -> Result<(ItemIndexes, Vec<Share>), Failure> {
        let mut items = ItemList::from_execution(&self.newest);
        let shares = self.divide(&mut items).await?;
        Ok((items.indexes, shares))
    }

    /// Gives each of `items` to the newest execution that included it. An item that is new, or
    /// whose record is gone, is in no share.
    pub(crate) async fn divide(&self, items: &mut ItemList) -> Result<Vec<Share>, Failure> {
        let mut shares = Vec::new();
        let mut remaining = items.indexes.clone();
        for execution in self.read_chain().await? {
            let own = ItemList::from_job(&execution.job, execution.place.list);
            let mut share =
                Share { execution, indexes: ItemIndexes::default(), moved: BTreeMap::new() };
            if own.parameters.names() != items.parameters.names() {
                break;
            } else if own.number == items.number || own.parameters.names().is_empty() {
                share.indexes = remaining.difference(&remaining.difference(&own.indexes));
            } else if !remaining.is_empty() && !own.indexes.is_empty() {
                if items.lines.is_empty() {
                    items.lines = self.reader.read_lines(&self.newest).await?;
                }
                let mut pairs = match self.read_list(&share.execution).await {
                    // Its run was killed before it had recorded its inputs, or any result.
                    Err(failure) if failure.is_not_found() && has_no_success(&share) => Vec::new(),
                    earlier => items.pair_with(&earlier?),
                };
                pairs.retain(|(new, old)| remaining.contains(*new) && own.indexes.contains(*old));
                share.indexes = pairs.iter().map(|(new, _)| *new).collect();
                share.moved = pairs.into_iter().filter(|(new, old)| new != old).collect();
            }
            remaining = remaining.difference(&share.indexes);
            shares.push(share);
        }
        Ok(shares)
    }

    /// Returns the items of the sweep as of `execution`, with their lines.
    pub(crate) async fn read_list(&self, execution: &Execution) -> Result<ItemList, Failure> {
        let lines = self.reader.read_lines(execution).await?;
        Ok(ItemList { lines, ..ItemList::from_execution(execution) })
    }
}

fn has_no_success(share: &Share) -> bool {
    ItemIndexes::completed(&share.execution.job).is_empty()
}

/// Reads the rows of a command's share from its records, a page at a time.
pub struct ShareRows {
    pub share: Share,
    /// Decodes the inputs of its attempts.
    pub parameters: Parameters,
    /// By the execution's index.
    page: BTreeMap<u32, ItemRow>,
    page_rows: usize,
    /// The requests for the pages after `page`, one in each set.
    next_pages: VecDeque<JoinSet<Result<Vec<ItemRow>, Failure>>>,
}

impl ShareRows {
    /// Starts before the first row.
    pub fn new(share: Share) -> Self {
        Self {
            parameters: Parameters::from_job(&share.execution.job),
            share,
            page: BTreeMap::new(),
            page_rows: ITEM_PAGE_ROWS,
            next_pages: VecDeque::new(),
        }
    }

    /// Returns the row of one of the share's indexes. Ascending order needs the fewest requests.
    /// Its attempts keep the execution's index, which is part of their IDs.
    pub async fn read(&mut self, history: &HistoryClient, index: u32) -> Result<ItemRow, Failure> {
        let own_index = self.share.find_own_index(index);
        let missing = || Failure::usage(format!("the history has no row for item {index}"));
        loop {
            if let Some(row) = self.page.remove(&own_index) {
                return Ok(ItemRow { index, ..row });
            }
            let Position(first) = self.share.indexes.position(index).ok_or_else(missing)?;
            let has_item = |rows: &[ItemRow]| rows.iter().any(|row| row.index == own_index);
            let rows = match self.next_pages.pop_front().unwrap_or_default().join_next().await {
                Some(Ok(Ok(rows))) if has_item(&rows) => rows,
                _ => {
                    self.next_pages.clear();
                    self.request_page(history, first).await?
                }
            };
            // A full page has only the lowest indexes, which may not be the next if items moved.
            self.page_rows = match has_item(&rows) {
                true => (rows.len() * 2).min(ITEM_PAGE_ROWS),
                false if self.page_rows == 1 => return Err(missing()),
                false => rows.len().clamp(1, self.page_rows / 2),
            };
            if rows.len() == ITEM_PAGE_ROWS {
                self.read_ahead(history, first);
            }
            self.page = rows.into_iter().map(|row| (row.index, row)).collect();
        }
    }

    /// Requests the pages that follow a full one at the position `first`.
    fn read_ahead(&mut self, history: &HistoryClient, first: i32) {
        for number in self.next_pages.len() + 1..=ITEM_PAGES_AHEAD {
            let start = first.saturating_add((number * ITEM_PAGE_ROWS) as i32);
            if self.share.indexes.nth(Position(start)).is_some() {
                let request = JoinSet::from_iter([self.request_page(history, start)]);
                self.next_pages.push_back(request);
            }
        }
    }

    /// Lists the rows from the position `first` of the share.
    fn request_page(
        &self,
        history: &HistoryClient,
        first: i32,
    ) -> impl Future<Output = Result<Vec<ItemRow>, Failure>> + use<> {
        let share = &self.share;
        let next = (first..).map_while(|position| share.indexes.nth(Position(position)));
        let own =
            Vec::from_iter(next.take(self.page_rows).map(|index| share.find_own_index(index)));
        let history = history.clone();
        let record = share.execution.identify_record();
        async move { history.list_items(&record, own.into_iter()).await }
    }
}
