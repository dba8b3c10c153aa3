//! Finds and names the items whose output is not whole.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use piecework_batch_api::{
    history::Attempt,
    items::{ItemIndexes, explains_success, steering::list_cancelled},
    sweep::Continuation,
};
use piecework_client::untyped::{ApiClient, Failure};
use piecework_explain::text::{count, shorten};
use piecework_reconcile::job::conditions::is_finished;

use super::stream::Gap;
use crate::{
    access::{job_status, pod_spec},
    build::rerun::runs_items_separately,
    history::AttemptFilter,
};

/// A longer list of indexes is cut.
const MAX_LIST_BYTES: usize = 1000;

/// The problem of output whose attempt is known only from the Job's status.
pub(crate) const NOT_RECORDED: &str = "is missing: neither the history nor a Pod has it";
pub(crate) const UNREADABLE: &str = "could not be read";
const UNAVAILABLE: &str = "could not be read for now; try again";

/// Returns the problem of output whose request has failed.
pub(crate) fn describe_failure(failure: &Failure) -> &'static str {
    if failure.is_retryable() && !failure.is_expired() { UNAVAILABLE } else { UNREADABLE }
}

/// Returns the problem of output that has a gap. It continues "the output of ...".
pub fn describe_gap(gap: Gap) -> &'static str {
    match gap {
        Gap::Rotated | Gap::Truncated => {
            "is truncated: its node deleted older lines to save disk space"
        }
        Gap::Damaged => {
            "does not match its checksum: Kubernetes has cut or changed the log; to get exact \
             output, set PIECEWORK_BUCKET (docs/how-to/files-on-kubernetes.md)"
        }
        Gap::Unreported => "was not reported by its node",
        Gap::Dropped => "was dropped by history retention (see --history-max-size) or to make room",
        Gap::Lost => "was lost to a full disk or a damaged file",
    }
}

/// Returns the command that computes exactly these items of the Job's sweep again.
pub fn suggest_rerun(client: &ApiClient, job: &Job, items: &ItemIndexes) -> String {
    let selection = runs_items_separately(job).then(|| format!(" --index {items}"));
    let namespace = job.namespace().filter(|name| name != client.default_namespace());
    format!(
        "piecework rerun {}{}{}{}",
        Continuation::from_job(job).name,
        selection.unwrap_or_default(),
        namespace.map(|name| format!(" -n {name}")).unwrap_or_default(),
        client.server_options(),
    )
}

/// What a reader could not deliver.
#[derive(Default)]
pub struct MissingOutput {
    /// The indexes that have each problem. `None` is an attempt of a non-indexed Job.
    items: BTreeMap<&'static str, Vec<Option<u32>>>,
    /// The items that have succeeded, but whose result is gone.
    lost: Vec<u32>,
    /// Problems of the whole Job.
    pub notes: Vec<String>,
}

impl MissingOutput {
    /// `problem` continues "the output of ...".
    pub fn add(&mut self, index: Option<u32>, problem: &'static str) {
        self.items.entry(problem).or_default().push(index);
    }

    /// Like [`Self::add`], for an item that has succeeded.
    pub fn add_lost(&mut self, index: Option<u32>, problem: &'static str) {
        self.add(index, problem);
        if problem != UNAVAILABLE {
            self.lost.push(index.unwrap_or(0));
        }
    }

    /// Adds the problems of another execution of the same sweep.
    pub(crate) fn merge(&mut self, other: Self) {
        for (problem, indexes) in other.items {
            self.items.entry(problem).or_default().extend(indexes);
        }
        self.lost.extend(other.lost);
        self.notes.extend(other.notes);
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

/// The attempts that a reader has found, to compare them with the Job's status.
#[derive(Default)]
pub(crate) struct SeenAttempts {
    /// Whether each item has a successful attempt.
    items: BTreeMap<Option<u32>, bool>,
    /// The UIDs of the successful Pods of a non-indexed Job.
    succeeded_pods: BTreeSet<String>,
}

impl SeenAttempts {
    /// Adds an attempt. Repeating it has no effect.
    pub fn add(&mut self, job: &Job, attempt: &Attempt) {
        let has_succeeded = explains_success(job, attempt);
        self.add_item(attempt.index, has_succeeded);
        if has_succeeded && attempt.index.is_none() {
            self.succeeded_pods.insert(attempt.pod_uid.clone());
        }
    }

    pub fn add_item(&mut self, index: Option<u32>, has_succeeded: bool) {
        *self.items.entry(index).or_default() |= has_succeeded;
    }

    /// Returns the index of each attempt that the status counts and `filter` selects, but that was
    /// not seen. `job` must have been read before the attempts.
    pub fn find_missing(&self, job: &Job, filter: &AttemptFilter) -> Vec<Option<u32>> {
        let is_main = |name: &String| pod_spec(job).containers.iter().any(|c| c.name == *name);
        let status = job_status(job);
        let mut missing = Vec::new();
        if !filter.failed && filter.container.as_ref().is_none_or(is_main) {
            let completed = ItemIndexes::completed(job);
            missing.extend(completed.iter().map(Some).filter(|i| self.items.get(i) != Some(&true)));
            if ItemIndexes::from_job(job).is_none() {
                let succeeded = usize::try_from(status.succeeded.unwrap_or(0)).unwrap_or(0);
                missing.resize(succeeded.saturating_sub(self.succeeded_pods.len()), None);
            }
        }
        // The status does not say which container failed.
        if filter.container.is_none() {
            // A cancelled item need not have an attempt.
            let failed = ItemIndexes::failed(job).difference(&list_cancelled(&job.metadata));
            missing.extend(failed.iter().map(Some).filter(|i| !self.items.contains_key(i)));
            if missing.is_empty() && self.items.is_empty() && is_finished(job) {
                missing.resize(usize::try_from(status.failed.unwrap_or(0)).unwrap_or(0), None);
            }
        }
        missing.retain(|index| filter.index.is_none() || filter.index == *index);
        missing
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::requests::decode;

    #[test]
    fn finds_items_that_only_the_status_knows() {
        let job: Job = decode(&json!({
            "spec": {"completionMode": "Indexed", "completions": 6, "template": {}},
            "status": {"completedIndexes": "0-2", "failedIndexes": "3,4"},
        }))
        .unwrap();
        let mut seen = SeenAttempts::default();
        for (index, code) in [(0, 0), (1, 1), (3, 1)] {
            let index = Some(index);
            let exit_code = Some(code);
            let failed = code != 0;
            seen.add(&job, &Attempt { index, exit_code, failed, ..Attempt::default() });
        }
        let find = |index, failed| {
            seen.find_missing(&job, &AttemptFilter { index, failed, ..AttemptFilter::default() })
        };
        assert_eq!(find(None, false), [1, 2, 4].map(Some));
        assert_eq!(find(None, true), [Some(4)]);
        assert_eq!(find(Some(2), false), [Some(2)]);
        assert!(find(Some(0), false).is_empty());
    }
}
