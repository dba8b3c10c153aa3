//! Counters of the controllers under their upstream names, in the Prometheus text format (spec/jobs.md 5.2).
//!
//! In: observations of the shells. Out: text that the process shows beside the API server's own. Never: a label with unbounded values
//! (names, UIDs), except the manager of foreign Jobs, of which only the first `MANAGERS` are told apart.

use std::{
    collections::BTreeMap,
    fmt::Write,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// Foreign values of `spec.managedBy` that get a counter of their own; the rest share one named `other`.
pub const MANAGERS: usize = 100;

/// One family: name, help, and for histograms the bounds of its buckets.
struct Family {
    name: &'static str,
    help: &'static str,
    bounds: Option<Bounds>,
}

/// The first bound in seconds, and how many there are; each is twice the one before.
#[derive(Debug, Clone, Copy)]
struct Bounds {
    first: f64,
    count: usize,
}

/// The reasons for which this controller lets a Job fail. Whoever writes a status may make up others, and each would be a label for ever.
const FAILURES: [&str; 5] = ["BackoffLimitExceeded", "DeadlineExceeded", "FailedIndexes", "MaxFailedIndexesExceeded", "PodFailurePolicy"];

const fn counter(name: &'static str, help: &'static str) -> Family {
    Family { name, help, bounds: None }
}

const fn histogram(name: &'static str, help: &'static str, first: f64, count: usize) -> Family {
    assert!(count <= BUCKETS, "a histogram has no room for more");
    Family { name, help, bounds: Some(Bounds { first, count }) }
}

/// Most bounds of a histogram (spec/jobs.md 5.2: 0.004 * 2^k, k = 0..14).
const BUCKETS: usize = 15;

// The texts are upstream's, with how stable each metric is there.
const SYNCS: Family = counter("job_controller_job_syncs_total", "[STABLE] The number of job syncs");
const SYNC_SECONDS: Family = histogram("job_controller_job_sync_duration_seconds", "[STABLE] The time it took to sync a job", 0.004, 15);
const FINISHED: Family = counter("job_controller_jobs_finished_total", "[STABLE] The number of finished jobs");
const PODS_FINISHED: Family =
    counter("job_controller_job_pods_finished_total", "[STABLE] The number of finished Pods that are fully tracked");
const POLICY: Family = counter(
    "job_controller_pod_failures_handled_by_failure_policy_total",
    "[BETA] The number of failed Pods handled by failure policy with\n\t\t\trespect to the failure policy action applied based on the matched\n\t\t\t\
     rule. Possible values of the action label correspond to the\n\t\t\tpossible values for the failure policy rule action, which are:\n\t\t\t\
     \"FailJob\", \"Ignore\" and \"Count\".",
);
const TRACKED: Family = counter(
    "job_controller_terminated_pods_tracking_finalizer_total",
    "[BETA] The number of terminated pods (phase=Failed|Succeeded)\nthat have the finalizer batch.kubernetes.io/job-tracking\n\
     The event label can be \"add\" or \"delete\".",
);
const INDEXES: Family = counter(
    "job_controller_job_finished_indexes_total",
    "[ALPHA] The number of finished indexes. Possible values for the\n\t\t\tstatus label are: \"succeeded\", \"failed\". Possible values for the\n\t\t\t\
     backoffLimit label are: \"perIndex\" and \"global\"",
);
const CREATIONS: Family = counter(
    "job_controller_job_pods_creation_total",
    "[ALPHA] The number of Pods created by the Job controller labelled with a reason for the Pod creation.\n\
     This metric also distinguishes between Pods created using different PodReplacementPolicy settings.\n\
     Possible values of the \"reason\" label are:\n\"new\", \"recreate_terminating_or_failed\", \"recreate_failed\".\n\
     Possible values of the \"status\" label are:\n\"succeeded\", \"failed\".",
);
const EXTERNAL: Family =
    counter("job_controller_jobs_by_external_controller_total", "[ALPHA] The number of Jobs managed by an external controller");
const STALE: Family =
    counter("job_controller_stale_sync_skips_total", "[ALPHA] Total number of Job syncs skipped due to a stale watch cache.");
const TTL_SECONDS: Family = histogram(
    "ttl_after_finished_controller_job_deletion_duration_seconds",
    "[ALPHA] The time it took to delete the job since it became eligible for deletion",
    0.1,
    14,
);
const CRON_SKEW: Family = histogram(
    "cronjob_controller_job_creation_skew_duration_seconds",
    "[STABLE] Time between when a cronjob is scheduled to be run, and when the corresponding job is created",
    1.0,
    10,
);

#[derive(Debug, Clone, Default)]
struct Histogram {
    /// Not cumulative; the text adds them up.
    buckets: [u64; BUCKETS],
    count: u64,
    seconds: f64,
}

#[derive(Debug, Default)]
struct Observed {
    /// By family name and rendered labels.
    counters: BTreeMap<(&'static str, String), u64>,
    histograms: BTreeMap<(&'static str, String), Histogram>,
    managers: usize,
}

/// The counters of the controllers of one process.
#[derive(Debug, Default)]
pub struct Metrics(Mutex<Observed>);

/// What a sync of a Job did, the `action` label.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Waited for the caches to show what was asked for before.
    Reconciling,
    /// Nothing to create or delete.
    Tracking,
    PodsCreated,
    PodsDeleted,
}

impl Action {
    fn text(self) -> &'static str {
        match self {
            Action::Reconciling => "reconciling",
            Action::Tracking => "tracking",
            Action::PodsCreated => "pods_created",
            Action::PodsDeleted => "pods_deleted",
        }
    }
}

fn result(good: bool, yes: &'static str, no: &'static str) -> &'static str {
    if good { yes } else { no }
}

impl Metrics {
    fn observed(&self) -> MutexGuard<'_, Observed> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn count(&self, family: &Family, labels: &[(&str, &str)], by: u64) {
        if by > 0 {
            *self.observed().counters.entry((family.name, rendered(labels))).or_default() += by;
        }
    }

    fn time(&self, family: &Family, labels: &[(&str, &str)], took: Duration) {
        let mut observed = self.observed();
        let histogram = observed.histograms.entry((family.name, rendered(labels))).or_default();
        let seconds = took.as_secs_f64();
        histogram.count += 1;
        histogram.seconds += seconds;
        let fits = family.bounds.iter().flat_map(bounds).position(|bound| seconds <= bound);
        if let Some(bucket) = fits.and_then(|place| histogram.buckets.get_mut(place)) {
            *bucket += 1;
        }
    }

    /// One sync of a Job. `completion_mode`: `Indexed` or `NonIndexed`.
    pub fn job_synced(&self, completion_mode: &str, good: bool, action: Action, took: Duration) {
        let labels = [("completion_mode", completion_mode), ("result", result(good, "success", "error")), ("action", action.text())];
        self.count(&SYNCS, &labels, 1);
        self.time(&SYNC_SECONDS, &labels, took);
    }

    /// `failure`: the reason of the condition `Failed`; None: the Job is complete.
    pub fn job_finished(&self, completion_mode: &str, failure: Option<&str>) {
        let labels = [
            ("completion_mode", completion_mode),
            ("result", result(failure.is_none(), "succeeded", "failed")),
            ("reason", failure.map_or("", |reason| FAILURES.iter().find(|known| **known == reason).unwrap_or(&"Other"))),
        ];
        self.count(&FINISHED, &labels, 1);
    }

    pub fn pods_counted(&self, completion_mode: &str, succeeded: u64, failed: u64) {
        for (text, by) in [("succeeded", succeeded), ("failed", failed)] {
            self.count(&PODS_FINISHED, &[("completion_mode", completion_mode), ("result", text)], by);
        }
    }

    /// `action` as the rule says it: `FailJob`, `FailIndex`, `Ignore` or `Count`.
    pub fn failure_handled_by_policy(&self, action: &str) {
        self.count(&POLICY, &[("action", action)], 1);
    }

    /// A finished Pod came with the tracking finalizer (`added`), or lost it.
    pub fn finished_pod_tracked(&self, added: bool) {
        self.count(&TRACKED, &[("event", result(added, "add", "delete"))], 1);
    }

    pub fn indexes_finished(&self, per_index: bool, succeeded: u64, failed: u64) {
        for (text, by) in [("succeeded", succeeded), ("failed", failed)] {
            self.count(&INDEXES, &[("status", text), ("backoffLimit", result(per_index, "perIndex", "global"))], by);
        }
    }

    /// `reason`: `new`, `recreate_terminating_or_failed` or `recreate_failed`.
    pub fn pods_created(&self, reason: &str, succeeded: u64, failed: u64) {
        for (text, by) in [("succeeded", succeeded), ("failed", failed)] {
            self.count(&CREATIONS, &[("reason", reason), ("status", text)], by);
        }
    }

    pub fn external_job_seen(&self, manager: &str) {
        let labels = rendered(&[("controller_name", manager)]);
        let mut observed = self.observed();
        let known = observed.counters.contains_key(&(EXTERNAL.name, labels.clone()));
        let labels = if known || observed.managers < MANAGERS { labels } else { rendered(&[("controller_name", "other")]) };
        if !known {
            observed.managers += 1;
        }
        *observed.counters.entry((EXTERNAL.name, labels)).or_default() += 1;
    }

    pub fn stale_sync_skipped(&self) {
        self.count(&STALE, &[], 1);
    }

    /// A Job was deleted this long after its TTL was over.
    pub fn job_cleaned_after(&self, late: Duration) {
        self.time(&TTL_SECONDS, &[], late);
    }

    /// A CronJob's Job was created this long after its planned time.
    pub fn cron_job_started_after(&self, late: Duration) {
        self.time(&CRON_SKEW, &[], late);
    }

    /// The exposition text. Every family is named, with the rows that were observed.
    pub fn text(&self) -> String {
        let observed = self.observed();
        let mut out = String::new();
        for family in [
            &SYNCS,
            &SYNC_SECONDS,
            &FINISHED,
            &PODS_FINISHED,
            &POLICY,
            &TRACKED,
            &INDEXES,
            &CREATIONS,
            &EXTERNAL,
            &STALE,
            &TTL_SECONDS,
            &CRON_SKEW,
        ] {
            match &family.bounds {
                None => write_counters(&mut out, family, &observed),
                Some(bounds) => write_histograms(&mut out, family, bounds, &observed),
            }
        }
        out
    }
}

fn bounds(bounds: &Bounds) -> impl Iterator<Item = f64> + use<> {
    std::iter::successors(Some(bounds.first), |bound| Some(bound * 2.0)).take(bounds.count)
}

fn head(out: &mut String, family: &Family, kind: &str) {
    let help = family.help.replace('\\', "\\\\").replace('\n', "\\n");
    let _ = writeln!(out, "# HELP {} {help}\n# TYPE {} {kind}", family.name, family.name);
}

fn write_counters(out: &mut String, family: &Family, observed: &Observed) {
    head(out, family, "counter");
    for ((name, labels), count) in observed.counters.iter().filter(|((name, _), _)| *name == family.name) {
        let _ = writeln!(out, "{name}{} {count}", braced(labels));
    }
}

fn write_histograms(out: &mut String, family: &Family, limits: &Bounds, observed: &Observed) {
    head(out, family, "histogram");
    for ((name, labels), histogram) in observed.histograms.iter().filter(|((name, _), _)| *name == family.name) {
        let separator = if labels.is_empty() { "" } else { "," };
        let mut below = 0;
        for (bound, bucket) in bounds(limits).zip(histogram.buckets) {
            below += bucket;
            let _ = writeln!(out, "{name}_bucket{{{labels}{separator}le=\"{bound}\"}} {below}");
        }
        let _ = writeln!(out, "{name}_bucket{{{labels}{separator}le=\"+Inf\"}} {}", histogram.count);
        let _ = writeln!(out, "{name}_sum{} {}\n{name}_count{} {}", braced(labels), histogram.seconds, braced(labels), histogram.count);
    }
}

fn braced(labels: &str) -> String {
    if labels.is_empty() { String::new() } else { format!("{{{labels}}}") }
}

/// By name, as Prometheus' own libraries write them: people search the text for whole lines.
fn rendered(labels: &[(&str, &str)]) -> String {
    let mut labels = labels.to_vec();
    labels.sort_unstable();
    let mut text = String::with_capacity(64);
    for (name, value) in labels {
        text.extend([if text.is_empty() { "" } else { "," }, name, "=\""]);
        for character in value.chars() {
            match character {
                '\\' | '"' => text.extend(['\\', character]),
                '\n' => text.push_str("\\n"),
                _ => text.push(character),
            }
        }
        text.push('"');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_observed_is_told() {
        let metrics = Metrics::default();
        let names = metrics.text();
        assert!(names.lines().all(|line| line.starts_with("# ")), "nothing observed, no value told: {names}");
        assert_eq!(names.lines().filter(|line| line.starts_with("# TYPE ")).count(), 12);
        assert_eq!(names.lines().filter(|line| line.starts_with("# HELP ")).count(), 12);
        metrics.job_synced("Indexed", true, Action::PodsCreated, Duration::from_millis(5));
        metrics.job_synced("Indexed", true, Action::PodsCreated, Duration::from_secs(3600));
        metrics.job_finished("NonIndexed", None);
        metrics.job_finished("NonIndexed", Some("BackoffLimitExceeded"));
        metrics.pods_counted("NonIndexed", 3, 0);
        metrics.pods_created("recreate_failed", 0, 2);
        metrics.indexes_finished(true, 1, 0);
        metrics.finished_pod_tracked(true);
        metrics.stale_sync_skipped();
        metrics.external_job_seen("example.com/\"x\\");
        metrics.job_cleaned_after(Duration::from_millis(100));
        metrics.cron_job_started_after(Duration::from_secs(600));
        let text = metrics.text();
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
            assert!(text.lines().any(|shown| shown == line), "{line} in\n{text}");
        }
        assert!(!text.contains("succeeded\"} 0") && !text.contains("le=\"1024\""), "{text}");
    }

    #[test]
    fn managers_beyond_the_bound_share_a_counter() {
        let metrics = Metrics::default();
        for number in 0..MANAGERS + 5 {
            metrics.external_job_seen(&format!("example.com/{number}"));
        }
        metrics.external_job_seen("example.com/0");
        let text = metrics.text();
        assert_eq!(text.lines().filter(|line| !line.starts_with('#')).count(), MANAGERS + 1);
        assert!(text.contains("{controller_name=\"other\"} 5\n") && text.contains("{controller_name=\"example.com/0\"} 2\n"), "{text}");
    }
}
