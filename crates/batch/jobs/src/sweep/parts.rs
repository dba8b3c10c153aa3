//! Divides the items of a sweep among its runs, by their values.

use std::collections::{BTreeMap, HashMap, VecDeque};

use k8s_openapi::api::{batch::v1::Job, core::v1::ConfigMap};
use piecework_batch_api::items::{ItemIndexes, ItemRules, LINES_KEY, Parameters};
use piecework_client::untyped::Failure;

use super::{Sweep, SweepRun};
use crate::object::access::job_spec;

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
    /// The number of a list that no run has yet.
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

    /// Returns the items of the sweep as of `run`, without their lines.
    pub fn from_run(run: &SweepRun) -> Self {
        let own = Self::from_job(&run.job, run.continuation.list);
        let all = run.continuation.indexes.as_deref().and_then(|text| text.parse().ok());
        Self { indexes: all.unwrap_or(own.indexes), ..own }
    }

    /// Iterates over each item's index and values. How a line is encoded depends on the others.
    fn iter_values(&self) -> impl Iterator<Item = (u32, Vec<String>)> {
        let decode = |index| Some((index, self.parameters.decode(self.lines.get(index as usize)?)));
        self.indexes.iter().filter_map(decode)
    }

    /// Pairs the index of each item with its index in `earlier`. Repeated values pair in order.
    pub(crate) fn pair_with(&self, earlier: &Self) -> Vec<(u32, u32)> {
        let mut indexes = HashMap::<_, VecDeque<u32>>::new();
        for (index, values) in earlier.iter_values() {
            indexes.entry(values).or_default().push_back(index);
        }
        self.iter_values()
            .filter_map(|(index, values)| Some((index, indexes.get_mut(&values)?.pop_front()?)))
            .collect()
    }
}

/// The items of a sweep whose outcomes one run decides.
#[derive(Debug, Clone)]
pub struct SweepPart {
    pub run: SweepRun,
    /// Their indexes in the sweep.
    pub indexes: ItemIndexes,
    /// Their indexes in the run, where those differ.
    moved: BTreeMap<u32, u32>,
}

impl SweepPart {
    /// Translates one of [`Self::indexes`] to the index that the run's Job and record use.
    pub fn find_own_index(&self, index: u32) -> u32 {
        self.moved.get(&index).copied().unwrap_or(index)
    }

    /// Returns the index in the sweep for each index of the run that is not superseded.
    pub fn map_own_indexes(&self) -> HashMap<u32, u32> {
        self.indexes.iter().map(|index| (self.find_own_index(index), index)).collect()
    }

    /// Returns the part that is among `indexes`, which are those of the sweep.
    #[must_use]
    pub fn restrict(&self, indexes: &ItemIndexes) -> Self {
        Self { indexes: self.indexes.intersection(indexes), ..self.clone() }
    }

    /// Translates indexes of the run to those of the sweep, and drops superseded ones.
    pub fn select(&self, own: &ItemIndexes) -> ItemIndexes {
        self.indexes.iter().filter(|index| own.contains(self.find_own_index(*index))).collect()
    }
}

impl Sweep {
    /// Returns the current items, and the part of each run of [`Self::read_chain`].
    pub async fn read_parts(&self) -> Result<(ItemIndexes, Vec<SweepPart>), Failure> {
        let mut items = ItemList::from_run(&self.newest);
        let mut parts = self.divide(&mut items).await?;
        if ItemRules::new(self.newest.job.clone(), false).counts_pods {
            // The completions of all Jobs add up, so none replaces the item 0 of another.
            parts.iter_mut().for_each(|part| part.indexes = ItemIndexes::from_count(1));
        }
        Ok((items.indexes, parts))
    }

    /// Gives each of `items` to the newest run that included it. An item that is new, or
    /// whose record is gone, is in no part.
    pub(crate) async fn divide(&self, items: &mut ItemList) -> Result<Vec<SweepPart>, Failure> {
        let mut parts = Vec::new();
        let mut remaining = items.indexes.clone();
        for run in self.read_chain().await? {
            let own = ItemList::from_job(&run.job, run.continuation.list);
            let mut part =
                SweepPart { run, indexes: ItemIndexes::default(), moved: BTreeMap::new() };
            if own.parameters.names() != items.parameters.names() {
                break;
            } else if own.number == items.number || own.parameters.names().is_empty() {
                part.indexes = remaining.intersection(&own.indexes);
            } else if !remaining.is_empty() && !own.indexes.is_empty() {
                if items.lines.is_empty() {
                    items.lines = self.reader.read_lines(&self.newest).await?;
                }
                let mut pairs = match self.read_list(&part.run).await {
                    // Its run was killed before it had recorded its inputs, or any result.
                    Err(failure) if failure.is_not_found() && has_no_success(&part) => Vec::new(),
                    earlier => items.pair_with(&earlier?),
                };
                pairs.retain(|(new, old)| remaining.contains(*new) && own.indexes.contains(*old));
                part.indexes = pairs.iter().map(|(new, _)| *new).collect();
                part.moved = pairs.into_iter().filter(|(new, old)| new != old).collect();
            }
            remaining = remaining.difference(&part.indexes);
            parts.push(part);
        }
        Ok(parts)
    }

    /// Returns the items of the sweep as of `run`, with their lines.
    pub(crate) async fn read_list(&self, run: &SweepRun) -> Result<ItemList, Failure> {
        let lines = self.reader.read_lines(run).await?;
        Ok(ItemList { lines, ..ItemList::from_run(run) })
    }
}

fn has_no_success(part: &SweepPart) -> bool {
    ItemIndexes::completed(&part.run.job).is_empty()
}
