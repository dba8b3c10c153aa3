//! What deletions and disruptions cost a Job in retries and time (spec/jobs.md 4.7, 4.9.5).
#![allow(clippy::unwrap_used)]

use serde_json::{Value, json};

use super::test_cluster::TestCluster;

/// A NonIndexed Job, an Indexed Job and one with a limit per index. Each allows two failures.
fn start_jobs(rule: &Value) -> [TestCluster; 3] {
    [("NonIndexed", None), ("Indexed", None), ("Indexed", Some(2))].map(|(mode, per_index)| {
        let mut cluster = TestCluster::with_job(|spec| {
            spec.completion_mode = Some(mode.into());
            spec.backoff_limit = Some(2);
            spec.backoff_limit_per_index = per_index;
            spec.pod_failure_policy = serde_json::from_value(json!({"rules": [rule]})).unwrap();
        });
        cluster.settle();
        cluster
    })
}

/// Applies `cause` to the running Pod and ends it. Returns the seconds until it is replaced.
fn fail_pod(cluster: &mut TestCluster, cause: fn(&mut TestCluster, &str), exit_code: i32) -> i64 {
    let uid = cluster.active().pop().unwrap();
    cluster.start(&uid);
    cluster.advance(1);
    cause(cluster, &uid);
    cluster.settle();
    cluster.finish_pod(&uid, exit_code);
    let finished_at = cluster.now;
    cluster.now = cluster.settle().unwrap_or(finished_at);
    cluster.settle();
    assert_eq!(cluster.active().len(), 1, "{:?}", cluster.conditions());
    cluster.now.duration_since(finished_at).as_secs()
}

fn evict(cluster: &mut TestCluster, uid: &str) {
    cluster.disrupt(uid);
    cluster.delete(uid);
}

fn on_disruption(action: &str) -> Value {
    json!({"action": action, "onPodConditions": [{"type": "DisruptionTarget"}]})
}

fn ignore_sigkill() -> Value {
    json!({"action": "Ignore", "onExitCodes": {"operator": "In", "values": [137]}})
}

#[test]
fn ignored_disruptions_use_no_retries_and_cause_no_delay() {
    let by_node: fn(&mut TestCluster, &str) = TestCluster::disrupt;
    for (rule, cause) in [
        (on_disruption("Ignore"), by_node),
        (on_disruption("Ignore"), evict),
        (ignore_sigkill(), by_node),
        (ignore_sigkill(), TestCluster::delete),
    ] {
        for mut cluster in start_jobs(&rule) {
            assert_eq!([137; 4].map(|code| fail_pod(&mut cluster, cause, code)), [0; 4], "{rule}");
            assert_eq!(cluster.counts(), (0, 0, 1, 0));
            assert_eq!(
                [1; 2].map(|code| fail_pod(&mut cluster, |_, _| {}, code)),
                [10, 20],
                "{rule}"
            );
            assert_eq!(fail_pod(&mut cluster, cause, 137), 0, "no retries are left: {rule}");
            cluster.finish_all_pods(0);
            cluster.settle();
            assert_eq!(
                (cluster.counts(), cluster.conditions()[1].as_str()),
                ((1, 2, 0, 0), "Complete/CompletionsReached")
            );
        }
    }
}

#[test]
fn an_ignored_disruption_between_failures_leaves_the_back_off_unchanged() {
    for mut cluster in start_jobs(&on_disruption("Ignore")) {
        let delays = [
            fail_pod(&mut cluster, |_, _| {}, 1),
            fail_pod(&mut cluster, TestCluster::disrupt, 137),
            fail_pod(&mut cluster, |_, _| {}, 1),
        ];
        assert_eq!(delays, [10, 0, 20]);
    }
}

/// Worked case 13.
#[test]
fn a_disruption_counts_without_a_rule() {
    let mut cluster = TestCluster::with_job(|spec| spec.backoff_limit = Some(0));
    cluster.settle();
    let uid = cluster.active().pop().unwrap();
    cluster.start(&uid);
    evict(&mut cluster, &uid);
    cluster.settle();
    cluster.finish_pod(&uid, 137);
    cluster.settle();
    assert_eq!(cluster.counts(), (0, 1, 0, 0));
    assert_eq!(cluster.conditions()[1], "Failed/BackoffLimitExceeded");
}

#[test]
fn counted_disruptions_and_ignored_exit_codes_still_back_off() {
    for mut cluster in start_jobs(&on_disruption("Count")) {
        assert_eq!(
            [137; 2].map(|code| fail_pod(&mut cluster, TestCluster::disrupt, code)),
            [10, 20]
        );
    }
    for mut cluster in start_jobs(&ignore_sigkill()) {
        assert_eq!([137; 3].map(|code| fail_pod(&mut cluster, |_, _| {}, code)), [10, 20, 40]);
    }
}

#[test]
fn a_node_that_rejects_every_pod_causes_no_tight_loop() {
    let reject = |cluster: &mut TestCluster, uid: &str| {
        cluster.disrupt(uid);
        cluster.finish_pod(uid, 137);
        let mut pod = cluster.pods[uid].clone();
        pod.status.as_mut().unwrap().message =
            Some("Pod was rejected: The node had condition: [DiskPressure]. ".into());
        cluster.put(uid, pod);
    };
    for mut cluster in start_jobs(&on_disruption("Ignore")) {
        assert_eq!([137; 3].map(|code| fail_pod(&mut cluster, reject, code)), [10, 20, 40]);
        assert_eq!(cluster.counts(), (0, 0, 1, 0));
    }
}

/// The Jobs of [`start_jobs`] without a failure policy, and with enough retries.
fn start_plain_jobs() -> [TestCluster; 3] {
    start_jobs(&ignore_sigkill()).map(|mut cluster| {
        cluster.change_spec(|spec| {
            spec.pod_failure_policy = None;
            spec.backoff_limit = Some(9);
            spec.backoff_limit_per_index = spec.backoff_limit_per_index.and(Some(9));
        });
        cluster.start(&cluster.active()[0]);
        cluster.settle();
        cluster
    })
}

#[test]
fn a_deletion_causes_no_delay_and_resets_the_back_off() {
    for mut cluster in start_plain_jobs() {
        assert_eq!([1; 2].map(|code| fail_pod(&mut cluster, |_, _| {}, code)), [10, 20]);
        assert_eq!([143; 3].map(|code| fail_pod(&mut cluster, TestCluster::delete, code)), [0; 3]);
        assert_eq!([1; 2].map(|code| fail_pod(&mut cluster, |_, _| {}, code)), [10, 20]);
        assert_eq!(cluster.counts(), (0, 7, 1, 0));
    }
}

#[test]
fn a_deleted_pod_that_exits_with_zero_fails_however_soon_it_exits() {
    for syncs in 0..3 {
        for mut cluster in start_plain_jobs() {
            let uid = cluster.active().remove(0);
            cluster.delete(&uid);
            for _ in 0..syncs {
                cluster.observe_all();
                cluster.apply(&cluster.plan(), usize::MAX);
            }
            cluster.finish_pod(&uid, 0);
            cluster.settle();
            assert_eq!(cluster.counts(), (0, 1, 1, 0), "after {syncs} syncs");
            assert!(cluster.state.seen_terminating.is_empty());
        }
    }
}

#[test]
fn a_deleted_pod_that_exits_with_zero_fails_while_its_replacement_cannot_start() {
    for mut cluster in start_plain_jobs() {
        let uid = cluster.active().remove(0);
        cluster.delete(&uid);
        cluster.change_spec(|spec| spec.suspend = Some(true));
        cluster.settle();
        cluster.finish_pod(&uid, 0);
        cluster.settle();
        cluster.change_spec(|spec| spec.suspend = Some(false));
        cluster.settle();
        assert_eq!(cluster.counts(), (0, 1, 1, 0));
    }
}

#[test]
fn a_grace_period_tells_a_new_controller_that_the_deletion_came_first() {
    for mut cluster in start_plain_jobs() {
        let uid = cluster.active().remove(0);
        cluster.delete(&uid);
        let mut pod = cluster.pods[&uid].clone();
        pod.status.as_mut().unwrap().phase = Some("Succeeded".into());
        cluster.put(&uid, pod);
        cluster.crash();
        cluster.settle();
        assert_eq!(cluster.counts(), (0, 1, 1, 0));
    }
}

#[test]
fn a_pod_that_is_deleted_after_its_success_has_succeeded() {
    for mut cluster in start_plain_jobs() {
        let uid = cluster.active().remove(0);
        cluster.finish_pod(&uid, 0);
        cluster.delete(&uid);
        cluster.settle();
        assert_eq!(cluster.counts(), (1, 0, 0, 0));
    }
}
