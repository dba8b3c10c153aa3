//! Controller metrics, with the names, labels and buckets of Kubernetes (spec/jobs.md 5.2).
//!
//! Every label has a bounded set of values. The two that users control, the failure reason and
//! `spec.managedBy`, fall back to a catch-all value.

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use piecework_telemetry::metrics::{encode, register};
use prometheus_client::{
    metrics::{
        counter::Counter,
        family::Family,
        histogram::{Histogram, exponential_buckets},
    },
    registry::Registry,
};

use crate::scheduling::metrics::SchedulerMetrics;

/// Maximum `spec.managedBy` values with their own series. The rest are counted as `other`.
pub const MAX_MANAGER_LABELS: usize = 100;

/// The failure reasons that this controller sets. Clients can write others, which must not become
/// labels.
const FAILURE_REASONS: [&str; 5] = [
    "BackoffLimitExceeded",
    "DeadlineExceeded",
    "FailedIndexes",
    "MaxFailedIndexesExceeded",
    "PodFailurePolicy",
];

type Labels = Vec<(&'static str, String)>;
type Counters = Family<Labels, Counter>;
type Histograms = Family<Labels, Histogram>;

/// The metrics of all controllers in one process.
#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    syncs: Counters,
    sync_duration: Histograms,
    finished_jobs: Counters,
    finished_pods: Counters,
    policy_matches: Counters,
    tracked_pods: Counters,
    finished_indexes: Counters,
    pod_creations: Counters,
    external_jobs: Counters,
    stale_syncs: Counters,
    ttl_delay: Histograms,
    cron_delay: Histograms,
    /// Values of `spec.managedBy` that have their own series.
    managers: Mutex<BTreeSet<String>>,
    /// Weak, so that a server that loses the leader election stops reporting stale gauges.
    scheduler: Mutex<Weak<SchedulerMetrics>>,
}

impl Default for Metrics {
    fn default() -> Self {
        let mut registry = Registry::default();
        // The prefix of each help text is the metric's stability level in Kubernetes.
        let mut counter = |name, help| register(&mut registry, name, help, Counters::default());
        Self {
            syncs: counter("job_controller_job_syncs", "[STABLE] Job reconciliations"),
            finished_jobs: counter(
                "job_controller_jobs_finished",
                "[STABLE] Jobs that completed or failed",
            ),
            finished_pods: counter(
                "job_controller_job_pods_finished",
                "[STABLE] Terminated Pods counted in the status of their Job",
            ),
            policy_matches: counter(
                "job_controller_pod_failures_handled_by_failure_policy",
                "[BETA] Failed Pods that matched a Pod failure policy rule, by the rule's action",
            ),
            tracked_pods: counter(
                "job_controller_terminated_pods_tracking_finalizer",
                "[BETA] Pods that terminated with the tracking finalizer (add) or lost it (delete)",
            ),
            finished_indexes: counter(
                "job_controller_job_finished_indexes",
                "[ALPHA] Completion indexes that succeeded or failed",
            ),
            pod_creations: counter(
                "job_controller_job_pods_creation",
                "[ALPHA] Attempts to create a Pod for a Job, by reason and outcome",
            ),
            external_jobs: counter(
                "job_controller_jobs_by_external_controller",
                "[ALPHA] Jobs whose spec.managedBy names another controller",
            ),
            stale_syncs: counter(
                "job_controller_stale_sync_skips",
                "[ALPHA] Job reconciliations postponed until the cache caught up",
            ),
            sync_duration: register(
                &mut registry,
                "job_controller_job_sync_duration_seconds",
                "[STABLE] Duration of a Job reconciliation",
                Histograms::new_with_constructor(|| {
                    Histogram::new(exponential_buckets(0.004, 2.0, 15))
                }),
            ),
            ttl_delay: register(
                &mut registry,
                "ttl_after_finished_controller_job_deletion_duration_seconds",
                "[ALPHA] Delay from the expiry of a Job's TTL to its deletion",
                Histograms::new_with_constructor(|| {
                    Histogram::new(exponential_buckets(0.1, 2.0, 14))
                }),
            ),
            cron_delay: register(
                &mut registry,
                "cronjob_controller_job_creation_skew_duration_seconds",
                "[STABLE] Delay from a CronJob's scheduled time to the creation of its Job",
                Histograms::new_with_constructor(|| {
                    Histogram::new(exponential_buckets(1.0, 2.0, 10))
                }),
            ),
            managers: Mutex::default(),
            scheduler: Mutex::default(),
            registry,
        }
    }
}

/// The `action` label of a Job sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncAction {
    /// Waited for earlier creations or deletions to be observed.
    Reconciling,
    /// Nothing to create or delete.
    Tracking,
    PodsCreated,
    PodsDeleted,
}

impl SyncAction {
    fn as_str(self) -> &'static str {
        match self {
            SyncAction::Reconciling => "reconciling",
            SyncAction::Tracking => "tracking",
            SyncAction::PodsCreated => "pods_created",
            SyncAction::PodsDeleted => "pods_deleted",
        }
    }
}

fn select_label(condition: bool, yes: &'static str, no: &'static str) -> &'static str {
    if condition { yes } else { no }
}

impl Metrics {
    /// Records a Job sync. `completion_mode` is `Indexed` or `NonIndexed`.
    pub fn record_job_sync(
        &self,
        completion_mode: &str,
        succeeded: bool,
        action: SyncAction,
        duration: Duration,
    ) {
        let labels = [
            ("completion_mode", completion_mode),
            ("result", select_label(succeeded, "success", "error")),
            ("action", action.as_str()),
        ];
        increment(&self.syncs, &labels, 1);
        observe(&self.sync_duration, &labels, duration);
    }

    /// Records a finished Job. `failure` is the reason of its `Failed` condition, if any.
    pub fn record_job_finished(&self, completion_mode: &str, failure: Option<&str>) {
        let labels = [
            ("completion_mode", completion_mode),
            ("result", select_label(failure.is_none(), "succeeded", "failed")),
            (
                "reason",
                failure.map_or("", |reason| {
                    FAILURE_REASONS.iter().find(|known| **known == reason).unwrap_or(&"Other")
                }),
            ),
        ];
        increment(&self.finished_jobs, &labels, 1);
    }

    /// Records Pods that were added to a Job's counters.
    pub fn record_finished_pods(&self, completion_mode: &str, succeeded: u64, failed: u64) {
        for (result, count) in [("succeeded", succeeded), ("failed", failed)] {
            increment(
                &self.finished_pods,
                &[("completion_mode", completion_mode), ("result", result)],
                count,
            );
        }
    }

    /// Records a matching Pod failure policy rule. `action` is `FailJob`, `FailIndex`, `Ignore` or
    /// `Count`.
    pub fn record_failure_policy_match(&self, action: &str) {
        increment(&self.policy_matches, &[("action", action)], 1);
    }

    /// Records that a Pod finished with the tracking finalizer (`added`) or lost it.
    pub fn record_pod_tracking(&self, added: bool) {
        increment(&self.tracked_pods, &[("event", select_label(added, "add", "delete"))], 1);
    }

    /// Records finished indexes. `per_index` is set for Jobs with `backoffLimitPerIndex`.
    pub fn record_finished_indexes(&self, per_index: bool, succeeded: u64, failed: u64) {
        for (status, count) in [("succeeded", succeeded), ("failed", failed)] {
            increment(
                &self.finished_indexes,
                &[
                    ("status", status),
                    ("backoffLimit", select_label(per_index, "perIndex", "global")),
                ],
                count,
            );
        }
    }

    /// Records creation attempts. `reason` is `new`, `recreate_terminating_or_failed` or
    /// `recreate_failed`.
    pub fn record_pod_creations(&self, reason: &str, succeeded: u64, failed: u64) {
        for (status, count) in [("succeeded", succeeded), ("failed", failed)] {
            increment(&self.pod_creations, &[("reason", reason), ("status", status)], count);
        }
    }

    /// Records a Job that is managed by another controller.
    pub fn record_external_job(&self, manager: &str) {
        let mut managers = self.managers.lock();
        if managers.len() < MAX_MANAGER_LABELS {
            managers.insert(manager.to_owned());
        }
        let name = if managers.contains(manager) { manager } else { "other" };
        increment(&self.external_jobs, &[("controller_name", name)], 1);
    }

    /// Records a sync that was skipped because the cache was stale.
    pub fn record_stale_sync(&self) {
        increment(&self.stale_syncs, &[], 1);
    }

    /// Records the delay between a Job's TTL expiry and its deletion.
    pub fn record_ttl_deletion(&self, delay: Duration) {
        observe(&self.ttl_delay, &[], delay);
    }

    /// Records the delay between a scheduled time and the creation of its Job.
    pub fn record_cron_job_start(&self, delay: Duration) {
        observe(&self.cron_delay, &[], delay);
    }

    /// Includes a scheduler's metrics for as long as it runs.
    pub(crate) fn attach_scheduler(&self, scheduler: &Arc<SchedulerMetrics>) {
        *self.scheduler.lock() = Arc::downgrade(scheduler);
    }

    /// Encodes all metrics in the Prometheus text format.
    pub fn encode(&self) -> String {
        let scheduler = self.scheduler.lock().upgrade();
        encode(&self.registry) + &scheduler.map(|metrics| metrics.encode()).unwrap_or_default()
    }
}

/// Adds `amount` to a counter. A zero amount does not create the series.
fn increment(family: &Counters, labels: &[(&'static str, &str)], amount: u64) {
    if amount > 0 {
        family.get_or_create(&sort_labels(labels)).inc_by(amount);
    }
}

fn observe(family: &Histograms, labels: &[(&'static str, &str)], duration: Duration) {
    family.get_or_create(&sort_labels(labels)).observe(duration.as_secs_f64());
}

/// Sorts labels by name, so that lines match those of kube-controller-manager.
fn sort_labels(labels: &[(&'static str, &str)]) -> Labels {
    let mut labels: Labels = labels.iter().map(|&(name, value)| (name, value.to_owned())).collect();
    labels.sort_unstable();
    labels
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_recorded_metrics() {
        let metrics = Metrics::default();
        let names = metrics.encode();
        assert!(names.lines().all(|line| line.starts_with("# ")), "expected no samples: {names}");
        assert_eq!(names.lines().filter(|line| line.starts_with("# TYPE ")).count(), 12);
        assert_eq!(names.lines().filter(|line| line.starts_with("# HELP ")).count(), 12);
        metrics.record_job_sync("Indexed", true, SyncAction::PodsCreated, Duration::from_millis(5));
        metrics.record_job_sync(
            "Indexed",
            true,
            SyncAction::PodsCreated,
            Duration::from_secs(3600),
        );
        metrics.record_job_finished("NonIndexed", None);
        metrics.record_job_finished("NonIndexed", Some("BackoffLimitExceeded"));
        metrics.record_finished_pods("NonIndexed", 3, 0);
        metrics.record_pod_creations("recreate_failed", 0, 2);
        metrics.record_finished_indexes(true, 1, 0);
        metrics.record_pod_tracking(true);
        metrics.record_stale_sync();
        metrics.record_external_job("example.com/\"x\\");
        metrics.record_ttl_deletion(Duration::from_millis(100));
        metrics.record_cron_job_start(Duration::from_secs(600));
        let text = metrics.encode();
        let sync = r#"action="pods_created",completion_mode="Indexed",result="success""#;
        for line in [
            "# TYPE job_controller_job_syncs_total counter".to_owned(),
            format!("job_controller_job_syncs_total{{{sync}}} 2"),
            format!("job_controller_job_sync_duration_seconds_bucket{{{sync},le=\"0.004\"}} 0"),
            format!("job_controller_job_sync_duration_seconds_bucket{{{sync},le=\"0.008\"}} 1"),
            format!("job_controller_job_sync_duration_seconds_bucket{{{sync},le=\"65.536\"}} 1"),
            format!("job_controller_job_sync_duration_seconds_bucket{{{sync},le=\"+Inf\"}} 2"),
            format!("job_controller_job_sync_duration_seconds_sum{{{sync}}} 3600.005"),
            r#"job_controller_jobs_finished_total{completion_mode="NonIndexed",reason="",result="succeeded"} 1"#.to_owned(),
            r#"job_controller_jobs_finished_total{completion_mode="NonIndexed",reason="BackoffLimitExceeded",result="failed"} 1"#
                .to_owned(),
            r#"job_controller_job_pods_finished_total{completion_mode="NonIndexed",result="succeeded"} 3"#.to_owned(),
            r#"job_controller_job_pods_creation_total{reason="recreate_failed",status="failed"} 2"#.to_owned(),
            r#"job_controller_job_finished_indexes_total{backoffLimit="perIndex",status="succeeded"} 1"#.to_owned(),
            r#"job_controller_terminated_pods_tracking_finalizer_total{event="add"} 1"#.to_owned(),
            "job_controller_stale_sync_skips_total 1".to_owned(),
            r#"job_controller_jobs_by_external_controller_total{controller_name="example.com/\"x\\"} 1"#.to_owned(),
            r#"ttl_after_finished_controller_job_deletion_duration_seconds_bucket{le="0.1"} 1"#.to_owned(),
            "ttl_after_finished_controller_job_deletion_duration_seconds_count 1".to_owned(),
            r#"cronjob_controller_job_creation_skew_duration_seconds_bucket{le="512"} 0"#.to_owned(),
        ] {
            assert!(text.lines().any(|actual| actual == line), "{line} in\n{text}");
        }
        assert!(!text.contains("succeeded\"} 0") && !text.contains("le=\"1024\""), "{text}");
    }

    #[test]
    fn managers_beyond_limit_share_counter() {
        let metrics = Metrics::default();
        for number in 0..MAX_MANAGER_LABELS + 5 {
            metrics.record_external_job(&format!("example.com/{number}"));
        }
        metrics.record_external_job("example.com/0");
        let text = metrics.encode();
        assert_eq!(
            text.lines().filter(|line| !line.starts_with('#')).count(),
            MAX_MANAGER_LABELS + 1
        );
        assert!(
            text.contains("{controller_name=\"other\"} 5\n")
                && text.contains("{controller_name=\"example.com/0\"} 2\n"),
            "{text}"
        );
    }
}
