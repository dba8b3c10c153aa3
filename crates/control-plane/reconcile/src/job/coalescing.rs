//! Coalesces Job status writes (docs/reference/compat.md).
//!
//! Pods that succeed in quick succession are replaced immediately but counted in one write. Under
//! load, a new Job's first status is also deferred until one of its Pods changes. A write waits at
//! most `STATUS_PERIOD`. Failures, deletions, rejected requests and the first success are never
//! deferred.
//!
//! No count is lost: a Pod keeps its finalizer until it is recorded, so every sync sees it again.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::JobStatus;

use super::{
    TrackedState,
    pod_summary::{PodState, PodSummary},
    snapshot::JobSnapshot,
};

/// Maximum time that a status write is deferred. Upstream batches for one second.
pub const STATUS_PERIOD: SignedDuration = SignedDuration::from_millis(200);
/// The number of uncounted successes that triggers an immediate write.
pub const MAX_COALESCED_SUCCESSES: usize = 64;

/// Returns the time until which counting may be deferred, or `None` to count now.
pub(super) fn defer_counting_until(
    snapshot: &JobSnapshot<'_>,
    stored: &JobStatus,
    state: &TrackedState,
    now: Timestamp,
) -> Option<Timestamp> {
    let until = compute_period_end(state.written_at?, now)?;
    let only_successes = stored.succeeded.is_some()
        && snapshot.uncounted.iter().all(|summary| summary.state == PodState::Succeeded)
        && snapshot.terminating.is_empty()
        && snapshot.backoff == state.backoff;
    (only_successes
        && !was_rejected(state)
        && snapshot.recorded_uids.is_empty()
        && snapshot.uncounted.len() < MAX_COALESCED_SUCCESSES)
        .then_some(until)
}

/// Returns the time until which a Job's first status may be deferred. Deferring saves a third of a
/// short Job's writes. `creates` is true if this sync creates Pods.
pub(super) fn defer_first_status_until(
    owned: &[PodSummary<'_>],
    creates: bool,
    state: &TrackedState,
    now: Timestamp,
) -> Option<Timestamp> {
    let since = if creates { state.is_new().then_some(now) } else { state.status_deferred_since }?;
    let all_starting =
        owned.iter().all(|summary| summary.state == PodState::Active && !summary.ready);
    compute_period_end(since, now)
        .filter(|_| state.is_under_load && all_starting && !was_rejected(state))
}

/// Returns the end of the period starting at `since`, or `None` if it has elapsed or the clock
/// moved backwards.
pub(super) fn compute_period_end(since: Timestamp, now: Timestamp) -> Option<Timestamp> {
    since.checked_add(STATUS_PERIOD).ok().filter(|until| (since..*until).contains(&now))
}

fn was_rejected(state: &TrackedState) -> bool {
    state.creation_rejected || state.quota_blocked_until.is_some()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use k8s_openapi::api::batch::v1::JobSpec;

    use super::{
        super::{Stage, test_cluster::TestCluster},
        *,
    };

    /// Builds a Job with 1000 completions whose first success has just been counted.
    fn running_job(mode: &str, parallelism: i32) -> TestCluster {
        let mut cluster = TestCluster::with_job(|spec| {
            spec.completions = Some(1000);
            spec.parallelism = Some(parallelism);
            spec.completion_mode = Some(mode.into());
        });
        cluster.coalesces = true;
        cluster.settle();
        finish_pods(&mut cluster, 1, true);
        assert_eq!(
            cluster.counts(),
            (1, 0, parallelism, 0),
            "the first success must be counted immediately"
        );
        cluster
    }

    fn finish_pods(cluster: &mut TestCluster, pods: usize, success: bool) -> Option<Timestamp> {
        for uid in &cluster.active()[..pods] {
            cluster.finish_pod(uid, i32::from(!success));
        }
        cluster.settle()
    }

    #[test]
    fn successes_are_replaced_immediately_and_counted_later() {
        for mode in ["NonIndexed", "Indexed"] {
            let mut cluster = running_job(mode, 4);
            let due = cluster.now + STATUS_PERIOD;
            for created in [7, 9, 11] {
                assert_eq!(finish_pods(&mut cluster, 2, true), Some(due), "{mode}");
                assert_eq!(
                    (cluster.created.len(), cluster.active().len(), cluster.counts().0),
                    (created, 4, 1),
                    "{mode}"
                );
            }
            cluster.now = due;
            cluster.observe_all();
            let plan = cluster.plan();
            assert!(
                plan.stages
                    .iter()
                    .any(|stage| matches!(stage, Stage::RemoveFinalizers(pods) if pods.len() == 6)),
                "{plan:?}"
            );
            cluster.settle();
            assert_eq!((cluster.created.len(), cluster.counts()), (11, (7, 0, 4, 0)), "{mode}");
        }
    }

    #[test]
    fn other_changes_flush_deferred_counts() {
        type Trigger = fn(&mut TestCluster);
        // The last column is the expected `succeeded`, including the deferred success.
        let rows: [(&str, Trigger, i32); 8] = [
            ("a failure", |cluster| _ = finish_pods(cluster, 1, false), 2),
            (
                "many successes",
                |cluster| _ = finish_pods(cluster, MAX_COALESCED_SUCCESSES - 1, true),
                1 + MAX_COALESCED_SUCCESSES as i32,
            ),
            ("a deletion", |cluster| cluster.delete(&cluster.active()[0]), 2),
            ("a suspension", |cluster| cluster.change_spec(|spec| spec.suspend = Some(true)), 2),
            ("fewer Pods", |cluster| cluster.change_spec(|spec| spec.parallelism = Some(1)), 2),
            ("a rejected request", |cluster| cluster.state.creation_rejected = true, 2),
            ("a controller restart", TestCluster::crash, 2),
            ("a clock that was set back", |cluster| cluster.advance(-3600), 2),
        ];
        for (case, trigger, succeeded) in rows {
            let mut cluster = running_job("NonIndexed", 100);
            finish_pods(&mut cluster, 1, true);
            assert_eq!(cluster.counts().0, 1, "{case}");
            trigger(&mut cluster);
            cluster.settle();
            assert_eq!(cluster.counts().0, succeeded, "{case}");
        }
    }

    /// Builds a Job that created two Pods just before a second boundary and has no status yet.
    fn job_started_under_load() -> TestCluster {
        let mut cluster =
            TestCluster::with_job(|spec| (spec.completions, spec.parallelism) = (Some(2), Some(2)));
        cluster.now += SignedDuration::from_millis(950);
        cluster.state.is_under_load = true;
        assert_eq!(cluster.settle(), Some(cluster.now + STATUS_PERIOD));
        assert_eq!((cluster.created.len(), &cluster.job.status), (2, &None));
        cluster
    }

    #[test]
    fn deferred_status_keeps_original_start_time() {
        let mut cluster = job_started_under_load();
        let start_time = cluster.now;
        cluster.now += STATUS_PERIOD;
        assert_eq!((cluster.settle(), cluster.counts()), (None, (0, 0, 2, 0)));
        assert_eq!(cluster.status().start_time.unwrap().0.as_second(), start_time.as_second());
    }

    #[test]
    fn changes_flush_deferred_first_status() {
        type Trigger = fn(&mut TestCluster);
        let rows: [(&str, Trigger); 11] = [
            ("a Pod that runs", |cluster| cluster.start(&cluster.active()[0])),
            ("a success", |cluster| cluster.finish_pod(&cluster.active()[0], 0)),
            ("a failure", |cluster| cluster.finish_pod(&cluster.active()[0], 1)),
            ("a deletion", |cluster| cluster.delete(&cluster.active()[0])),
            ("a suspension", |cluster| cluster.change_spec(|spec| spec.suspend = Some(true))),
            ("fewer Pods", |cluster| cluster.change_spec(|spec| spec.parallelism = Some(1))),
            ("more Pods", |cluster| {
                cluster
                    .change_spec(|spec| (spec.completions, spec.parallelism) = (Some(3), Some(3)))
            }),
            ("a rejected request", |cluster| cluster.state.creation_rejected = true),
            ("no load", |cluster| cluster.state.is_under_load = false),
            ("a controller restart", |cluster| {
                cluster.crash();
                cluster.state.is_under_load = true;
            }),
            ("a clock that was set back", |cluster| cluster.advance(-3600)),
        ];
        for (case, trigger) in rows {
            let mut cluster = job_started_under_load();
            trigger(&mut cluster);
            cluster.settle();
            assert!(cluster.job.status.is_some(), "{case}");
            assert!(
                cluster.status().start_time.is_none_or(|start_time| start_time.0 <= cluster.now),
                "{case}"
            );
        }
    }

    #[test]
    fn status_of_job_without_pods_is_not_deferred() {
        for change in [
            |spec: &mut JobSpec| spec.suspend = Some(true),
            |spec: &mut JobSpec| spec.parallelism = Some(0),
        ] {
            let mut cluster = TestCluster::with_job(change);
            cluster.state.is_under_load = true;
            assert_eq!((cluster.settle(), cluster.job.status.is_some()), (None, true));
        }
    }

    #[test]
    fn last_success_is_not_deferred() {
        let mut cluster = TestCluster::with_job(|spec| spec.completions = Some(3));
        cluster.coalesces = true;
        cluster.settle();
        for _ in 0..3 {
            finish_pods(&mut cluster, 1, true);
        }
        assert_eq!((cluster.created.len(), cluster.counts().0), (3, 3));
        assert!(cluster.conditions().contains(&"Complete/CompletionsReached".to_owned()));
    }
}
