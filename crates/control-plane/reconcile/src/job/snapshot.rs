//! The state of a Job's Pods and counters at the start of a sync (spec/jobs.md 4.5).

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Pod;
use piecework_api::index_set::CompletionIndexes;

use super::{
    backoff,
    failure_policy::{self, FailureAction},
    indexed::{self, IndexProgress},
    outcome,
    pod_summary::{self, PodState, PodSummary},
    state::BackoffRecord,
    sync::JobSync,
};
use crate::ownership;

/// A Job's Pods, grouped by state, and its counters including the Pods not yet in the status.
#[derive(Default)]
pub(crate) struct JobSnapshot<'a> {
    pub active: Vec<PodSummary<'a>>,
    pub terminating: Vec<PodSummary<'a>>,
    /// UIDs already in `status.uncountedTerminatedPods`.
    pub recorded_uids: BTreeSet<String>,
    /// Finished Pods that still have the finalizer.
    pub uncounted: Vec<PodSummary<'a>>,
    /// The progress of an Indexed Job, including the uncounted Pods.
    pub progress: Option<IndexProgress>,
    pub succeeded: i64,
    /// Failures that count towards `backoffLimit`.
    pub failed: i64,
    pub backoff: BackoffRecord,
    pub active_indexes: CompletionIndexes,
    /// Failed Pods awaiting a replacement, or `None` without `backoffLimitPerIndex`.
    pub waiting: Option<BTreeMap<i32, &'a Pod>>,
}

impl<'a> JobSnapshot<'a> {
    /// Classifies the Pods of `sync` and computes the resulting counters and back-off.
    pub fn new(sync: &JobSync<'a>) -> Self {
        let tally = &sync.tally;
        let in_state = |state| -> Vec<PodSummary<'a>> {
            sync.owned.iter().copied().filter(|summary| summary.state == state).collect()
        };
        let active = in_state(PodState::Active);
        let terminating = in_state(PodState::Terminating);
        let recorded_uids = tally.uncounted_uids();
        let uncounted = pod_summary::collect_sorted(
            sync.owned.iter().copied().filter(PodSummary::is_uncounted),
        );
        let ending = outcome::from_conditions(&sync.status).is_some();
        let progress = tally.progress.as_ref().map(|stored| {
            let mut progress =
                stored.with_pods(sync.spec, &uncounted, &tally.uncounted_failed, ending);
            progress.fail_cancelled(active.iter().chain(&terminating).filter_map(|pod| pod.index));
            progress
        });
        let fresh = uncounted.iter().filter(|summary| {
            !recorded_uids.contains(summary.uid) && (progress.is_none() || summary.index.is_some())
        });
        // Indexed successes are recorded by index. Treating one as new while its finalizer remains
        // would reset the back-off on every sync.
        let is_recorded = |summary: &PodSummary<'_>| {
            let stored = tally.progress.as_ref().zip(summary.index);
            summary.state == PodState::Succeeded
                && stored.is_some_and(|(stored, index)| stored.completed.contains(index))
        };
        let fresh = fresh.filter(|summary| !is_recorded(summary));
        let list_fresh = |failed: bool| -> Vec<&Pod> {
            let matching = fresh.clone().filter(|summary| summary.failed == failed);
            matching.map(|summary| summary.pod).collect()
        };
        let mut new_failed = list_fresh(true);
        let new_succeeded = list_fresh(false);
        let succeeded = match &progress {
            Some(progress) => progress.completed.len(),
            None => {
                tally.succeeded + (new_succeeded.len() + tally.uncounted_succeeded.len()) as i64
            }
        };
        let ignored = new_failed
            .iter()
            .filter(|pod| failure_policy::evaluate(sync.spec, pod) == FailureAction::Ignore);
        let ignored: BTreeSet<String> =
            ignored.map(|pod| ownership::uid(&pod.metadata).to_owned()).collect();
        let failed =
            tally.failed + (new_failed.len() - ignored.len() + tally.uncounted_failed.len()) as i64;
        let backoff = match sync.spec.backoff_limit_per_index {
            None => {
                new_failed.retain(|pod| {
                    !sync.state.backoff.ignored.contains(ownership::uid(&pod.metadata))
                });
                new_failed.retain(|pod| !failure_policy::is_ignored_disruption(sync.spec, pod));
                BackoffRecord {
                    ignored,
                    ..backoff::compute_next_record(
                        &sync.state.backoff,
                        &new_failed,
                        &new_succeeded,
                        sync.now,
                    )
                }
            }
            // Per-index back-off is tracked in Pod annotations (4.7.4).
            Some(_) => sync.state.backoff.clone(),
        };
        let active_indexes = indexed::collect_indexes(&active);
        let waiting = match &progress {
            Some(progress) if sync.spec.backoff_limit_per_index.is_some() => {
                Some(indexed::find_pods_awaiting_replacement(progress, &uncounted, &active_indexes))
            }
            _ => None,
        };
        JobSnapshot {
            active,
            terminating,
            recorded_uids,
            uncounted,
            progress,
            succeeded,
            failed,
            backoff,
            active_indexes,
            waiting,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Stage, test_cluster::TestCluster};

    #[test]
    fn ignored_failure_with_stuck_finalizer_counts_once() {
        let policy = serde_json::json!({
            "rules": [{"action": "Ignore", "onExitCodes": {"operator": "In", "values": [7]}}],
        });
        let mut cluster = TestCluster::with_job(|spec| {
            spec.pod_failure_policy = serde_json::from_value(policy).ok()
        });
        cluster.settle();
        cluster.finish_all_pods(7);
        for _ in 0..3 {
            cluster.observe_all();
            let plan = cluster.plan();
            cluster.apply(
                &plan,
                plan.stages
                    .iter()
                    .take_while(|stage| !matches!(stage, Stage::RemoveFinalizers(_)))
                    .count(),
            );
        }
        assert_eq!(cluster.state.backoff.failures, 1);
    }

    #[test]
    fn success_with_stuck_finalizer_does_not_reset_later_backoff() {
        let mut cluster = TestCluster::with_job(|spec| {
            (spec.completions, spec.parallelism, spec.completion_mode) =
                (Some(2), Some(2), Some("Indexed".into()))
        });
        cluster.settle();
        for (index, code) in [(0, 0), (1, 1)] {
            cluster.advance(1);
            cluster.finish_pod(&cluster.active_with_index(index)[0], code);
            // Simulate finalizer removal being denied.
            for _ in 0..3 {
                cluster.observe_all();
                let plan = cluster.plan();
                assert!(
                    !plan.stages.iter().any(|stage| matches!(stage, Stage::CreatePods(_))),
                    "{plan:?}"
                );
                cluster.apply(
                    &plan,
                    plan.stages
                        .iter()
                        .take_while(|stage| !matches!(stage, Stage::RemoveFinalizers(_)))
                        .count(),
                );
            }
        }
    }
}
