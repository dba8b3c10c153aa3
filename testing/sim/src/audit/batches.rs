//! Invariants of Jobs with batches (ADR 0050): each attempt of an item is counted once, as its Pod
//! reported it, and before that Pod loses its finalizer.
//!
//! Pods list items by index, and the Job's status lists them by completion position.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{
    Audit, Violation, fail_invariant,
    object::{
        as_i64, as_str, find_true_condition, is_command, is_deleting, is_finished, is_terminal,
        is_tracked, owner_job_uid, parse_indexes, phase,
    },
    pod::selects,
    policy,
};

/// Results that Pods have reported.
#[derive(Debug, Clone, Default)]
pub struct ItemResults {
    /// Completion positions.
    succeeded: BTreeSet<i64>,
    /// The completion position and the number of the attempt, counted from 1.
    failed: BTreeSet<(i64, i64)>,
}

/// The item indexes in a Pod's progress condition.
#[derive(Debug, Clone, Default)]
pub struct BatchProgress {
    succeeded: BTreeSet<i64>,
    failed: BTreeSet<i64>,
    running: BTreeSet<i64>,
    released: BTreeSet<i64>,
}

impl BatchProgress {
    fn read(pod: &Value) -> Self {
        let message = read_message(pod, "piecework.dev/BatchProgress");
        let [succeeded, failed, running, released] =
            ["succeeded=", "failed=", "running=", "released="].map(|key| parse_term(message, key));
        BatchProgress { succeeded, failed, running, released }
    }
}

impl ItemResults {
    fn read(job: &Value, pod: &Value) -> Self {
        let annotations = &pod["metadata"]["annotations"];
        let BatchProgress { succeeded, mut failed, running, .. } = BatchProgress::read(pod);
        let is_collected = find_true_condition(pod, "DisruptionTarget")
            .is_some_and(|target| target["reason"] == "DeletionByPodGC");
        // A Pod that ends by itself fails its running item, or its first if none has started.
        let is_stopped = is_deleting(pod) || is_collected || policy::is_interrupted(pod);
        if is_terminal(pod) && !policy::read_interruption(pod).unwrap_or(is_stopped) {
            failed.extend(running);
            if succeeded.is_empty() && failed.is_empty() {
                failed.extend(parse_indexes(&annotations["piecework.dev/batch-indexes"]).first());
            }
        }
        let earlier = as_str(&annotations["batch.kubernetes.io/job-index-failure-count"]);
        let attempt = earlier.parse().unwrap_or(0) + 1;
        let indexes = parse_indexes(&job["metadata"]["annotations"]["piecework.dev/indexes"]);
        let to_position = |index: i64| match indexes.is_empty() {
            true => index,
            false => indexes.range(..index).count() as i64,
        };
        ItemResults {
            succeeded: succeeded.into_iter().map(to_position).collect(),
            failed: failed.into_iter().map(|index| (to_position(index), attempt)).collect(),
        }
    }

    /// A result needs no counting if another Pod has finished its item.
    fn are_counted_in(&self, job: &Value) -> bool {
        let finished = &parse_indexes(&job["status"]["completedIndexes"])
            | &parse_indexes(&job["status"]["failedIndexes"]);
        let counts = read_failure_counts(job);
        self.succeeded.is_subset(&finished)
            && self.failed.iter().all(|(position, attempt)| {
                finished.contains(position) || counts.get(position) >= Some(attempt)
            })
    }
}

impl Audit {
    /// Checks a change of a Pod if it runs a batch, and records its results.
    pub(super) fn check_batch_pod(
        &mut self,
        before: Option<&Value>,
        after: Option<&Value>,
    ) -> Result<(), Violation> {
        let Some(pod) = after.or(before).filter(|pod| is_batch_pod(pod)) else { return Ok(()) };
        let name = as_str(&pod["metadata"]["name"]);
        let uid = as_str(&pod["metadata"]["uid"]);
        let new = BatchProgress::read(pod);
        let old = self.batch_progress.insert(uid.to_owned(), new.clone()).unwrap_or_default();
        if !old.succeeded.is_subset(&new.succeeded) || !old.failed.is_subset(&new.failed) {
            let details = format!("Pod {name} went from {old:?} to {new:?}");
            return fail_invariant("a batch's results are permanent", details);
        }
        let mut started = new.succeeded.iter().chain(&new.failed).chain(&new.running);
        if !old.released.is_subset(&new.released)
            || started.any(|index| new.released.contains(index))
        {
            let details = format!("Pod {name} went from {old:?} to {new:?}");
            return fail_invariant("a batch never takes back a released item", details);
        }
        if new.running.len() as i64 > count_slots(pod) {
            let details = format!("Pod {name} has {new:?}");
            return fail_invariant("a batch runs at most one item in each slot", details);
        }
        self.max_running_items = self.max_running_items.max(new.running.len());
        let Some(job_uid) = owner_job_uid(pod) else { return Ok(()) };
        let Some(job) = self.find_job(job_uid) else { return Ok(()) };
        let results = ItemResults::read(job, pod);
        let is_finalizer_removed = before.is_some_and(is_tracked) && !after.is_some_and(is_tracked);
        // The controller may give up on a deleted Pod without having seen its last report.
        let may_be_abandoned = is_deleting(pod) && !policy::counts_only_terminal_pods(job);
        let is_exempt =
            may_be_abandoned || is_deleting(job) || is_finished(job) || !selects(job, pod);
        let has_ended = is_terminal(pod) || pod["spec"]["nodeName"].is_null();
        if is_finalizer_removed && !is_exempt && !(has_ended && results.are_counted_in(job)) {
            let details = format!("Pod {name} has {results:?}, its Job {}", job["status"]);
            return fail_invariant("a batch is counted before finalizer removal", details);
        }
        let reported = &mut self.jobs.entry(job_uid.to_owned()).or_default().items;
        reported.succeeded.extend(results.succeeded);
        reported.failed.extend(results.failed);
        if is_command(pod) && phase(pod) == "Failed" {
            // Its records can be ahead of its status. Simulated commands have no gaps in indexes.
            let items =
                parse_indexes(&pod["metadata"]["annotations"]["piecework.dev/batch-indexes"]);
            let successes = items.into_iter().filter(|item| self.ledger.has_succeeded(uid, *item));
            reported.succeeded.extend(successes);
        }
        Ok(())
    }

    /// Checks that a write of a Job with batches counts only reported results, each once.
    pub(super) fn check_item_counters(
        &self,
        uid: &str,
        before: &Value,
        after: &Value,
    ) -> Result<(), Violation> {
        let name = &self.jobs[uid].name;
        let reported = &self.jobs[uid].items;
        let fail = |invariant| {
            let old = &before["status"];
            let new = &after["status"];
            fail_invariant(invariant, format!("Job {name}: from {old} to {new} with {reported:?}"))
        };
        let completed = parse_indexes(&after["status"]["completedIndexes"]);
        if !completed.is_subset(&reported.succeeded) {
            return fail("a completed item was reported as succeeded");
        }
        let old = read_failure_counts(before);
        let new = read_failure_counts(after);
        let mut unfinished = old.iter().filter(|(position, _)| !completed.contains(position));
        if unfinished.any(|(position, count)| new.get(position) < Some(count)) {
            return fail("an item's failure count never decreases");
        }
        let mut new_failures = 0;
        for (position, count) in new {
            if !(1..=count).all(|attempt| reported.failed.contains(&(position, attempt))) {
                return fail("a counted failure of an item was reported");
            }
            new_failures += count - old.get(&position).unwrap_or(&0);
        }
        if as_i64(&after["status"]["failed"]) - as_i64(&before["status"]["failed"]) != new_failures
        {
            return fail("an attempt of an item is counted once");
        }
        let limit = after["spec"]["backoffLimitPerIndex"].as_i64().unwrap_or(i64::MAX);
        if reported.failed.iter().any(|(_, attempt)| attempt - 1 > limit) {
            return fail("an item is not retried beyond its limit");
        }
        Ok(())
    }

    /// Checks the progress of every batch against what its items did.
    pub(crate) fn check_item_exits(&self) -> Result<(), Violation> {
        for (uid, progress) in &self.batch_progress {
            let has_succeeded = |index: &i64| self.ledger.has_succeeded(uid, *index);
            if !progress.succeeded.iter().all(has_succeeded)
                || progress.failed.iter().chain(&progress.released).any(has_succeeded)
            {
                let details = format!("Pod {uid}: {progress:?}");
                return fail_invariant("a batch reports how its items exited", details);
            }
        }
        Ok(())
    }

    /// Returns the numbers of succeeded and failed attempts that batches have reported.
    pub fn count_item_results(&self) -> (usize, usize) {
        self.batch_progress.values().fold((0, 0), |(succeeded, failed), progress| {
            (succeeded + progress.succeeded.len(), failed + progress.failed.len())
        })
    }
}

/// Returns whether the Job's Pods run batches.
pub fn has_batches(job: &Value) -> bool {
    job["metadata"]["annotations"]["piecework.dev/batch"].is_string()
}

/// Returns whether the Pod runs a batch.
pub fn is_batch_pod(pod: &Value) -> bool {
    pod["metadata"]["annotations"]["piecework.dev/batch-indexes"].is_string()
}

/// Returns how much of its Job's parallelism an unfinished Pod takes.
pub fn count_slots(pod: &Value) -> i64 {
    let annotations = &pod["metadata"]["annotations"];
    let slots = as_str(&annotations["piecework.dev/batch-slots"]).parse().unwrap_or(1);
    let BatchProgress { succeeded, failed, released, .. } = BatchProgress::read(pod);
    let left = parse_indexes(&annotations["piecework.dev/batch-indexes"])
        .into_iter()
        .filter(|item| ![&succeeded, &failed, &released].iter().any(|set| set.contains(item)));
    (left.count() as i64).clamp(1, slots)
}

/// Returns the counted failures of the items that have not succeeded, by completion position.
fn read_failure_counts(job: &Value) -> BTreeMap<i64, i64> {
    let mut counts = BTreeMap::new();
    for group in read_message(job, "piecework.dev/RetryingItems").split("; ") {
        let count = parse_term(group, "failures=").pop_first().unwrap_or(0);
        counts.extend(parse_term(group, "indexes=").into_iter().map(|position| (position, count)));
    }
    let max_attempts = as_i64(&job["spec"]["backoffLimitPerIndex"]) + 1;
    let exhausted = parse_indexes(&job["status"]["failedIndexes"]);
    counts.extend(exhausted.into_iter().map(|position| (position, max_attempts)));
    counts
}

fn read_message<'a>(object: &'a Value, condition: &str) -> &'a str {
    find_true_condition(object, condition).map_or("", |condition| as_str(&condition["message"]))
}

/// Expands the list after `key` in a text such as `succeeded=0-2,5 failed=3`.
fn parse_term(text: &str, key: &str) -> BTreeSet<i64> {
    parse_indexes(&text.split(' ').find_map(|term| term.strip_prefix(key)).into())
}
