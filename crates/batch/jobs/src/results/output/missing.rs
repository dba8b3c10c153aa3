//! Finds and names the items whose output is not whole.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::{items::ItemIndexes, sweep::Continuation};
use piecework_client::untyped::{ApiClient, Failure};
use piecework_explain::text::{count, shorten};

use crate::{command::rerun::runs_items_separately, results::source::Gap, suggestion::suggest_for};

/// A longer list of indexes is cut.
const MAX_LIST_BYTES: usize = 1000;

/// Returns the command that computes exactly these items of the Job's sweep again.
pub fn suggest_rerun(client: &ApiClient, job: &Job, items: &ItemIndexes) -> String {
    let name = Continuation::from_job(job).name;
    match runs_items_separately(job) {
        true => suggest_for(client, job, &["rerun", &name, "--index", &items.to_string()]),
        false => suggest_for(client, job, &["rerun", &name]),
    }
}

/// What a reader could not deliver.
#[derive(Clone, Default)]
pub struct MissingOutput {
    /// The indexes that have each problem. `None` is an attempt of a non-indexed Job.
    items: BTreeMap<&'static str, Vec<Option<u32>>>,
    /// The items that have succeeded, but whose result is gone.
    lost: BTreeSet<u32>,
    /// Problems of the whole Job.
    pub notes: Vec<String>,
}

impl MissingOutput {
    /// The problem of output whose attempt is known only from the Job's status.
    pub const NOT_RECORDED: &str = "is missing: neither the history nor a Pod has it";

    /// `problem` continues "the output of ...".
    pub fn add(&mut self, index: Option<u32>, problem: &'static str) {
        self.items.entry(problem).or_default().push(index);
    }

    /// Adds a gap in the output of an attempt that has succeeded.
    pub fn add_lost(&mut self, index: Option<u32>, gap: Gap) {
        self.add(index, gap.describe());
        if gap != Gap::Unavailable {
            self.lost.insert(index.unwrap_or(0));
        }
    }

    /// Adds a success that only the Job's status knows of.
    pub fn add_unrecorded(&mut self, index: Option<u32>) {
        self.add(index, Self::NOT_RECORDED);
        self.lost.insert(index.unwrap_or(0));
    }

    /// Returns whether an item has succeeded, but its result is gone.
    pub fn has_lost(&self, index: u32) -> bool {
        self.lost.contains(&index)
    }

    /// Returns `true` if nothing is missing.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty() && self.notes.is_empty()
    }

    /// Checks that nothing is missing. This decides the exit code of every reader.
    ///
    /// # Errors
    ///
    /// Returns [`Failure::Incomplete`], which has a line for each problem.
    pub fn ensure_empty(mut self, client: &ApiClient, job: &Job) -> Result<(), Failure> {
        let job_name = Continuation::from_job(job).name;
        let lost = ItemIndexes::from_iter(self.lost);
        if !lost.is_empty() {
            let command = suggest_rerun(client, job, &lost);
            self.notes.push(format!("to compute what is gone again: {command}"));
        }
        let lines = self.items.into_iter().map(|(problem, items)| {
            let indexes: ItemIndexes = items.iter().flatten().copied().collect();
            let list = shorten(&indexes.to_string(), MAX_LIST_BYTES);
            let subject = match indexes.len() {
                0 => count(items.len() as u64, "attempt"),
                1 => format!("item {list}"),
                total => format!("{total} items ({list})"),
            };
            format!("the output of {subject} {problem}")
        });
        let lines = Vec::from_iter(lines.chain(self.notes)).join("\n  ");
        if lines.is_empty() {
            return Ok(());
        }
        Err(Failure::Incomplete(format!("the output of job/{job_name} is incomplete:\n  {lines}")))
    }
}
