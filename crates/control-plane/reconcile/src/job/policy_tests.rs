//! Scenarios for deadlines, TTLs by outcome and OOM retries (spec/extensions.md).
#![allow(clippy::unwrap_used)]

use k8s_openapi::api::batch::v1::JobSpec;
use serde_json::{Value, json};

use super::{test_cluster::TestCluster, *};
use crate::{
    batch::oom,
    ttl::{self, TtlDecision},
};

fn build_cluster(annotation: &str, value: &str, change: fn(&mut JobSpec)) -> TestCluster {
    let mut cluster = TestCluster::with_job(|spec| {
        let resources = json!({"limits": {"memory": "100Mi"}, "requests": {"memory": "50Mi"}});
        let container =
            piecework_codec::from_value(json!({"name": "main", "resources": resources}));
        spec.template.spec.as_mut().unwrap().containers = vec![container.unwrap()];
        spec.backoff_limit = Some(0);
        change(spec);
    });
    cluster.job.metadata.annotations =
        Some([(format!("piecework.dev/{annotation}"), value.into())].into());
    cluster.touch_job();
    cluster
}

fn set_status(cluster: &mut TestCluster, uid: &str, status: Value) {
    let mut pod = cluster.pods[uid].clone();
    pod.spec.as_mut().unwrap().node_name = Some("node".into());
    pod.status = Some(piecework_codec::from_value(status).unwrap());
    cluster.put(uid, pod);
    cluster.settle();
}

fn set_state(cluster: &mut TestCluster, uid: &str, phase: &str, state: Value) {
    let containers = json!([{"name": "main", "state": state}]);
    set_status(cluster, uid, json!({"phase": phase, "containerStatuses": containers}));
}

fn kill_for_memory(cluster: &mut TestCluster, uid: &str) {
    let state = json!({"terminated": {"exitCode": 137, "reason": "OOMKilled"}});
    set_state(cluster, uid, "Failed", state);
}

/// Returns `REQUEST/LIMIT`.
fn format_memory(cluster: &TestCluster, uid: &str) -> String {
    let resources =
        cluster.pods[uid].spec.as_ref().unwrap().containers[0].resources.clone().unwrap();
    [resources.requests, resources.limits].map(|list| list.unwrap()["memory"].0.clone()).join("/")
}

fn find_failure(cluster: &TestCluster) -> Option<String> {
    conditions::find_true(&cluster.status(), conditions::FAILURE_TARGET)?.message.clone()
}

/// Restarts the controller after `seconds`, and returns the message if the Job is then failing.
fn restart_after(cluster: &mut TestCluster, seconds: i64) -> Option<String> {
    cluster.advance(seconds);
    cluster.crash();
    cluster.settle();
    find_failure(cluster)
}

#[test]
fn start_deadline_excludes_init_containers_and_names_the_cause() {
    let mut cluster = build_cluster("start-deadline", "10s", |_| {});
    assert!(cluster.settle().is_some());
    let uid = cluster.active().remove(0);
    let build_status = |init: Value| {
        json!({
            "phase": "Pending",
            "initContainerStatuses": [{"name": "setup", "state": init}],
            "containerStatuses": [{"name": "main", "state": {"waiting": {"reason": "NoImage"}}}],
        })
    };
    set_status(&mut cluster, &uid, build_status(json!({"running": {}})));
    assert_eq!(restart_after(&mut cluster, 100), None);
    let finished = json!({"terminated": {"exitCode": 0, "finishedAt": cluster.now}});
    set_status(&mut cluster, &uid, build_status(finished));
    assert_eq!(restart_after(&mut cluster, 10), None);
    let expected = format!("Pod {uid} did not start within 10s: container main: NoImage");
    assert_eq!(restart_after(&mut cluster, 1), Some(expected));
}

#[test]
fn start_deadline_covers_rejected_pods_across_restarts() {
    let mut cluster = build_cluster("start-deadline", "10s", |_| {});
    for (seconds, fails) in [(0, false), (10, false), (1, true)] {
        cluster.advance(seconds);
        cluster.crash();
        cluster.state.record(Observation::CreationBlocked("exceeded quota".into()));
        cluster.state.quota_blocked_until = Some(Timestamp::MAX);
        cluster.settle();
        assert_eq!(find_failure(&cluster).is_some(), fails);
    }
}

#[test]
fn run_deadline_excludes_queue_time_and_restarts_on_resume() {
    let mut cluster = build_cluster("run-deadline", "10s", |spec| spec.completions = Some(2));
    for suspend in [false, true, false] {
        cluster.change_spec(|spec| spec.suspend = Some(suspend));
        cluster.settle();
        assert_eq!(restart_after(&mut cluster, 100), None);
        let Some(uid) = cluster.active().pop() else { continue };
        let state = json!({"running": {"startedAt": cluster.now}});
        // The report arrives late.
        cluster.advance(3);
        set_state(&mut cluster, &uid, "Running", state);
        assert_eq!(restart_after(&mut cluster, 7), None);
    }
    let first = cluster.active().remove(0);
    cluster.finish_pod(&first, 0);
    cluster.settle();
    cluster.delete(&first);
    let mut finished_in_time = cluster.clone();
    assert!(restart_after(&mut cluster, 1).unwrap().contains("run deadline of 10s"));
    finished_in_time.finish_all_pods(0);
    assert_eq!(restart_after(&mut finished_in_time, 100), None);
}

#[test]
fn annotated_ttl_applies_only_to_its_outcome() {
    for (annotation, code, seconds) in [
        ("ttl-after-success", 0, 60),
        ("ttl-after-success", 1, 5),
        ("ttl-after-failure", 0, 5),
        ("ttl-after-failure", 1, 60),
    ] {
        let mut cluster =
            build_cluster(annotation, "1m", |spec| spec.ttl_seconds_after_finished = Some(5));
        cluster.settle();
        cluster.finish_all_pods(code);
        cluster.settle();
        let expiry = cluster.now + jiff::SignedDuration::from_secs(seconds);
        assert_eq!(ttl::decide(&cluster.job, None, cluster.now), TtlDecision::RequeueAt(expiry));
    }
}

#[test]
fn memory_grows_to_the_tightest_bound_and_then_the_failure_counts() {
    let range = piecework_json::json!({
        "spec": {"limits": [{"type": "Container", "max": {"memory": "150Mi"}}]},
    });
    let quota = piecework_json::json!({"spec": {"hard": {"requests.memory": "120Mi"}}});
    for (limit_ranges, quotas, node_memory, expected) in [
        (vec![], vec![], Some(80 << 20), "50Mi/100Mi 80Mi/160Mi"),
        (vec![], vec![], None, "50Mi/100Mi 100Mi/200Mi 150Mi/300Mi"),
        (vec![range], vec![], None, "50Mi/100Mi 75Mi/150Mi"),
        (vec![], vec![quota], None, "50Mi/100Mi 100Mi/200Mi 120Mi/240Mi"),
    ] {
        let mut cluster = build_cluster("oom-memory-cap", "300Mi", |_| {});
        let limits =
            observed::SizeLimits { limit_ranges, quotas, node_memory, read_at: cluster.now };
        cluster.state.record(Observation::SizeLimitsRead(Arc::new(limits)));
        cluster.settle();
        for size in expected.split(' ') {
            let uid = cluster.active().remove(0);
            assert_eq!(format_memory(&cluster, &uid), size);
            kill_for_memory(&mut cluster, &uid);
        }
        assert!(find_failure(&cluster).is_some());
        assert_eq!(cluster.counts(), (0, 1, 0, 0));
        let events = cluster.event_reasons.iter().filter(|reason| *reason == oom::EVENT_REASON);
        assert_eq!(events.count(), expected.matches(' ').count());
    }
}

#[test]
fn an_index_keeps_its_memory_without_any_pod() {
    let mut cluster = build_cluster("oom-memory-cap", "1Gi", |spec| {
        spec.completions = Some(2);
        spec.parallelism = Some(2);
        spec.completion_mode = Some("Indexed".into());
        spec.backoff_limit_per_index = Some(0);
    });
    cluster.settle();
    let killed = cluster.active_with_index(1).remove(0);
    kill_for_memory(&mut cluster, &killed);
    cluster.change_spec(|spec| spec.suspend = Some(true));
    cluster.settle();
    cluster.delete(&killed);
    assert!(cluster.pods.is_empty());
    cluster.change_spec(|spec| spec.suspend = Some(false));
    restart_after(&mut cluster, 1);
    let sizes = [0, 1].map(|index| format_memory(&cluster, &cluster.active_with_index(index)[0]));
    assert_eq!(sizes, ["50Mi/100Mi", "100Mi/200Mi"]);
}

#[test]
fn a_job_with_a_webhook_waits_for_its_finalizer() {
    let mut cluster = build_cluster("webhook-url", "https://ci.example", |_| {});
    cluster.settle();
    assert!(cluster.pods.is_empty());
    cluster.job.metadata.finalizers = Some(vec!["piecework.dev/webhook".into()]);
    cluster.touch_job();
    cluster.settle();
    assert_eq!(cluster.pods.len(), 1);
}
