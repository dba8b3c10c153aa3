//! The state of every item, as stored in the Job's status.
//!
//! Items between attempts are listed in a condition, such as
//! `failures=1 indexes=3,8-11; failures=2 indexes=5 after=2027-01-01T00:00:20Z`.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{JobSpec, JobStatus};
use piecework_api::{index_set::CompletionIndexes, time::truncate_to_seconds};
use piecework_batch_api::items::batch::RETRIES_CONDITION;

use super::BatchPod;
use crate::job::{Settings, backoff, conditions, indexed::IndexProgress, per_index::IndexFailures};

/// Bounds the items read from a status, which other clients can write.
const MAX_ENTRIES: usize = 1_000_000;
const GROUP_SEPARATOR: &str = "; ";

/// The finished items, and the unfinished ones that have failed before.
pub struct ItemLedger {
    pub progress: IndexProgress,
    pub retries: BTreeMap<i32, Retry>,
}

/// The failures of an unfinished item.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Retry {
    pub failures: i32,
    /// The end of the back-off delay, or `None` once it has passed.
    pub after: Option<Timestamp>,
}

impl ItemLedger {
    /// Reads the condition, skipping malformed groups.
    pub fn read(progress: IndexProgress, status: &JobStatus) -> Self {
        let condition = conditions::find_true(status, RETRIES_CONDITION);
        let message = condition.and_then(|condition| condition.message.as_deref());
        let groups = message.unwrap_or_default().split(GROUP_SEPARATOR);
        let groups = Vec::from_iter(groups.filter_map(|text| parse_group(text, progress.limit)));
        let retries = groups
            .iter()
            .flat_map(|(retry, indexes)| indexes.iter().map(move |index| (index, *retry)))
            .take(MAX_ENTRIES)
            .collect();
        ItemLedger { progress, retries }
    }

    /// Adds the results that are not yet included, and returns how many of them are failures.
    ///
    /// A Pod is annotated with the failures that its items had before. If an item has more by now,
    /// its failure in that Pod has been counted.
    pub fn record(
        &mut self,
        batches: &[BatchPod<'_>],
        spec: &JobSpec,
        settings: &Settings,
        now: Timestamp,
    ) -> i64 {
        let succeeded = batches.iter().flat_map(|batch| batch.succeeded.iter().copied());
        self.progress.completed =
            self.progress.completed.union(succeeded.filter(|index| self.is_open(*index)));
        let mut new_failures = 0;
        let mut exhausted = Vec::new();
        for batch in batches {
            let failures = IndexFailures::from_pod(batch.summary.pod).counted.saturating_add(1);
            for &index in &batch.failed {
                let counted = self.retries.get(&index).map_or(0, |retry| retry.failures);
                let is_cancelled = self.progress.cancelled.contains(index);
                if !self.is_open(index) || is_cancelled || counted >= failures {
                    continue;
                }
                new_failures += 1;
                let after = Some(compute_retry_time(failures, settings, now));
                self.retries.insert(index, Retry { failures, after });
                if spec.backoff_limit_per_index.is_some_and(|limit| failures > limit) {
                    exhausted.push(index);
                }
            }
        }
        self.progress.failed = self.progress.failed.union(exhausted);
        let live = batches.iter().filter(|batch| !batch.has_ended);
        self.progress.fail_cancelled(live.flat_map(|batch| batch.remaining.iter().copied()));
        self.retries.retain(|index, _| self.progress.is_unfinished(*index));
        for retry in self.retries.values_mut() {
            // A clock that moves backwards must not extend the delay.
            let latest = compute_retry_time(retry.failures, settings, now);
            retry.after = retry.after.filter(|after| *after > now).map(|after| after.min(latest));
        }
        new_failures
    }

    /// Returns whether the items that await a retry could exceed `maxFailedIndexes`, so that no new
    /// item may start. A retry stops waiting when it is a current item of a Pod.
    pub(crate) fn holds_new_items(&self, spec: &JobSpec, batches: &[BatchPod<'_>]) -> bool {
        let live = batches.iter().filter(|batch| !batch.has_ended);
        let current: BTreeSet<&i32> =
            live.flat_map(|batch| batch.remaining.iter().take(batch.summary.slots)).collect();
        let waiting = self.retries.keys().filter(|index| !current.contains(index)).count();
        waiting > 0 && self.progress.exceeds_failure_limit(spec, waiting)
    }

    /// Returns when the next back-off delay ends.
    pub fn find_next_retry(&self) -> Option<Timestamp> {
        self.retries.values().filter_map(|retry| retry.after).min()
    }

    /// Updates the condition. A Job that never retried an item gets none.
    pub fn write_retries(&self, status: &mut JobStatus, now: Timestamp) {
        let mut groups: BTreeMap<Retry, Vec<i32>> = BTreeMap::new();
        for (index, retry) in &self.retries {
            groups.entry(*retry).or_default().push(*index);
        }
        let groups = groups.into_iter().map(|(Retry { failures, after }, indexes)| {
            let indexes = CompletionIndexes::default().union(indexes).to_string();
            let after = after.map(|time| format!(" after={time}")).unwrap_or_default();
            format!("failures={failures} indexes={indexes}{after}")
        });
        let message = Vec::from_iter(groups).join(GROUP_SEPARATOR);
        if !message.is_empty() {
            conditions::set(status, RETRIES_CONDITION, "True", "ItemsFailed", &message, now);
        } else if conditions::find_true(status, RETRIES_CONDITION).is_some() {
            conditions::set(status, RETRIES_CONDITION, "False", "ItemsFinished", "", now);
        }
    }

    fn is_open(&self, index: i32) -> bool {
        index < self.progress.limit && self.progress.is_unfinished(index)
    }
}

fn parse_group(text: &str, limit: i32) -> Option<(Retry, CompletionIndexes)> {
    let find = |key: &str| text.split(' ').find_map(|term| term.strip_prefix(key));
    let retry = Retry {
        failures: find("failures=")?.parse().ok().filter(|failures| *failures > 0)?,
        after: find("after=").and_then(|time| time.parse().ok()),
    };
    Some((retry, CompletionIndexes::parse(find("indexes=")?, limit)))
}

/// Rounds up to a second, so that items that fail at about the same time share their next Pod.
fn compute_retry_time(failures: i32, settings: &Settings, now: Timestamp) -> Timestamp {
    let delay = backoff::compute_delay(failures.unsigned_abs(), settings);
    let delay = delay.saturating_add(SignedDuration::new(0, 999_999_999));
    truncate_to_seconds(now.saturating_add(delay).unwrap_or(Timestamp::MAX))
}
