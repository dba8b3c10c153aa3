//! Exponential back-off between Pod retries (spec/jobs.md 4.7; the cap and reset follow the Jobs
//! page).
//!
//! A success resets the count to the failures in the same sync that finished strictly later. An
//! external Pod deletion resets it to zero, unless another Pod failed in the preceding 10 s
//! (`state::RESET_WINDOW`). Pods that are being deleted never increase the delay.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use piecework_batch_api::backoff_curve;

use super::{
    pods,
    state::{BackoffRecord, LastFailure, Settings},
};
use crate::ownership;

/// Returns the record updated with the failures and successes first seen in this sync.
pub fn compute_next_record(
    record: &BackoffRecord,
    new_failed: &[&Pod],
    new_succeeded: &[&Pod],
    now: Timestamp,
) -> BackoffRecord {
    let failures: Vec<LastFailure> = new_failed
        .iter()
        .filter(|pod| !pods::is_deleting(pod))
        .map(|pod| LastFailure {
            at: pods::estimate_finish_time(pod),
            pod_uid: ownership::uid(&pod.metadata).to_owned(),
        })
        .collect();
    let mut next = match new_succeeded.iter().map(|pod| pods::estimate_finish_time(pod)).max() {
        Some(success) => {
            let later: Vec<LastFailure> =
                failures.into_iter().filter(|failure| failure.at > success).collect();
            BackoffRecord {
                failures: count(&later),
                last: later.into_iter().max(),
                ignored: record.ignored.clone(),
            }
        }
        None if failures.is_empty() => return record.clone(),
        None => BackoffRecord {
            failures: record.failures.saturating_add(count(&failures)),
            last: failures.into_iter().chain(record.last.clone()).max(),
            ignored: record.ignored.clone(),
        },
    };
    // Finish times come from the node's clock. Clamp them so that clock skew cannot extend the
    // delay.
    if let Some(last) = &mut next.last {
        last.at = last.at.min(now);
    }
    next
}

fn count(failures: &[LastFailure]) -> u32 {
    u32::try_from(failures.len()).unwrap_or(u32::MAX)
}

/// Applies the Job's back-off annotations (`piecework_batch_api::backoff_curve`) to `settings`.
/// Invalid values, which validation normally rejects, are ignored.
pub fn resolve_settings(job: &Job, settings: &Settings) -> Settings {
    let annotated_delay = |name: &str| {
        job.metadata
            .annotations
            .as_ref()?
            .get(name)
            .and_then(|text| backoff_curve::parse_delay(text))
    };
    let mut settings = settings.clone();
    settings.backoff_base =
        annotated_delay(backoff_curve::BASE_ANNOTATION).unwrap_or(settings.backoff_base);
    settings.backoff_cap =
        annotated_delay(backoff_curve::CAP_ANNOTATION).unwrap_or(settings.backoff_cap);
    settings
}

/// Returns `base * 2^(failures - 1)`, limited to the cap, or zero if there are no failures.
pub fn compute_delay(failures: u32, settings: &Settings) -> SignedDuration {
    if failures == 0 {
        return SignedDuration::ZERO;
    }
    // 2^20 times any base is beyond any sensible cap, and keeps the product in range.
    let doubled = settings.backoff_base.saturating_mul(1 << (failures - 1).min(20));
    doubled.min(settings.backoff_cap)
}

/// Returns when the back-off expires, or `None` if Pods can be created now.
pub fn compute_retry_time(
    record: &BackoffRecord,
    settings: &Settings,
    now: Timestamp,
) -> Option<Timestamp> {
    let last = record.last.as_ref()?;
    let until =
        last.at.saturating_add(compute_delay(record.failures, settings)).unwrap_or(Timestamp::MAX);
    (until > now).then_some(until)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_cap() {
        let settings = Settings::default();
        let seconds: Vec<i64> = (0..10).map(|n| compute_delay(n, &settings).as_secs()).collect();
        assert_eq!(seconds, [0, 10, 20, 40, 80, 160, 320, 360, 360, 360]);
        assert_eq!(compute_delay(u32::MAX, &settings).as_secs(), 360);
        let upstream =
            Settings { backoff_cap: SignedDuration::from_mins(10), ..Settings::default() };
        assert_eq!(compute_delay(7, &upstream).as_secs(), 600);
    }

    #[test]
    fn node_clock_skew_does_not_extend_delay() {
        let mut cluster = crate::job::test_cluster::TestCluster::with_job(|spec| {
            (spec.parallelism, spec.completions) = (Some(2), Some(3))
        });
        cluster.settle();
        cluster.advance(3600);
        for (uid, code) in cluster.active().iter().zip([0, 1]) {
            cluster.finish_pod(uid, code);
            cluster.advance(1);
        }
        cluster.advance(-3602);
        let until = cluster.settle().expect("the Job should be in back-off");
        assert_eq!(until.duration_since(cluster.now).as_secs(), 10);
    }

    #[test]
    fn annotations_override_base_and_cap() {
        // (base, cap, delays after 1, 2, 3, 4 and very many failures in milliseconds)
        let rows = [
            (None, None, [10_000, 20_000, 40_000, 80_000, 360_000]),
            (Some("500ms"), None, [500, 1000, 2000, 4000, 360_000]),
            (None, Some("30s"), [10_000, 20_000, 30_000, 30_000, 30_000]),
            (Some("1s"), Some("3s"), [1000, 2000, 3000, 3000, 3000]),
            (Some("10s"), Some("1s"), [1000; 5]),
            (Some("1h"), Some("24h"), [3_600_000, 7_200_000, 14_400_000, 28_800_000, 86_400_000]),
            (Some("soon"), Some(""), [10_000, 20_000, 40_000, 80_000, 360_000]),
            (Some("2562047788015h"), Some("2562047788015h"), [2_562_047_788_015 * 3_600_000; 5]),
        ];
        for (base, cap, expected) in rows {
            let mut job = Job::default();
            let annotations = job.metadata.annotations.get_or_insert_default();
            for (name, text) in
                [(backoff_curve::BASE_ANNOTATION, base), (backoff_curve::CAP_ANNOTATION, cap)]
            {
                annotations.extend(text.map(|text| (name.to_owned(), text.to_owned())));
            }
            let settings = resolve_settings(&job, &Settings::default());
            let delays = [1, 2, 3, 4, u32::MAX]
                .map(|failures| compute_delay(failures, &settings).as_millis());
            assert_eq!(delays, expected, "{base:?} {cap:?}");
        }
    }

    #[test]
    fn annotation_changes_apply_to_running_job() {
        let mut cluster =
            crate::job::test_cluster::TestCluster::with_job(|spec| spec.backoff_limit = Some(20));
        let annotate =
            |cluster: &mut crate::job::test_cluster::TestCluster, name: &str, text: &str| {
                cluster
                    .job
                    .metadata
                    .annotations
                    .get_or_insert_default()
                    .insert(name.into(), text.into());
                cluster.touch_job();
            };
        annotate(&mut cluster, backoff_curve::BASE_ANNOTATION, "3s");
        let mut delays = Vec::new();
        for round in 0..5 {
            if round == 3 {
                annotate(&mut cluster, backoff_curve::CAP_ANNOTATION, "5s");
            }
            cluster.settle();
            cluster.finish_all_pods(1);
            let until = cluster.settle().expect("the Job should be in back-off");
            delays.push(until.duration_since(cluster.now).as_secs());
            // An early sync, for example after a clock jump, waits for the remaining time.
            cluster.now = until - SignedDuration::from_secs(1);
            assert_eq!((cluster.settle(), cluster.active().len()), (Some(until), 0));
            cluster.now = until;
        }
        assert_eq!(delays, [3, 6, 12, 5, 5]);
    }
}
