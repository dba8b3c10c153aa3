//! Tests of the policy for all members, and of run times.

use piecework_batch_api::{
    items::batch::{BATCH_INDEXES_ANNOTATION, BATCH_SLICE_ANNOTATION, ITEM_TIMEOUT_ANNOTATION},
    run_time::{DEFAULT_RUN_TIME_ANNOTATION, MAX_RUN_TIME_ANNOTATION},
    team::{ACCOUNT_ANNOTATION, policy::MEMBERS_ANNOTATION},
};

use super::*;
use crate::registry::bootstrap::policy::ensure_namespace;

const POLICY: &str = "/api/v1/namespaces/piecework-policy";
const NAMESPACE: &str = "/api/v1/namespaces/default";

fn annotate(key: &str, value: Value) -> Value {
    let mut patch = json!({});
    patch["metadata"]["annotations"][key] = value;
    patch
}

fn build_range(name: &str, annotations: Value, limits: Value) -> Value {
    json!({"metadata": {"name": name, "annotations": annotations}, "spec": {"limits": limits}})
}

/// Starts a server whose namespace `default` is alice's, with one LimitRange.
async fn start_with_range(annotations: Value, limits: Value) -> TestServer {
    let server = server().await;
    server.merge(NAMESPACE, &annotate(ACCOUNT_ANNOTATION, json!("alice:1001"))).await.expect(200);
    let range = build_range("r", annotations, limits);
    server.post(&format!("{NAMESPACE}/limitranges"), &range).await.expect(201);
    let binding = json!({
        "metadata": {"name": "alice"},
        "roleRef": {"kind": "ClusterRole", "name": "piecework:owner"},
        "subjects": [{"kind": "User", "name": "alice"}],
    });
    let bindings = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings";
    server.post(bindings, &binding).await.expect(201);
    server
}

async fn start_with_run_times() -> TestServer {
    let annotations = json!({DEFAULT_RUN_TIME_ANNOTATION: "1h", MAX_RUN_TIME_ANNOTATION: "1h30m"});
    start_with_range(annotations, json!([])).await
}

async fn merge_as_alice(server: &TestServer, path: &str, patch: &Value) -> Reply {
    let headers = [("content-type", "application/merge-patch+json"), ("impersonate-user", "alice")];
    server.send("PATCH", path, &headers, patch.to_string()).await
}

#[track_caller]
fn assert_forbidden(reply: &Reply, text: &str) {
    assert!(reply.code == 403 && reply.text.contains(text), "{text}: {}", reply.text);
}

/// Waits until a new Pod in `namespace` would get this memory limit and time limit.
async fn wait_for_defaults(server: &TestServer, namespace: &str, expected: Value) {
    let path = format!("/api/v1/namespaces/{namespace}/pods?dryRun=All");
    let mut actual = Value::Null;
    let mut polls = tokio::time::interval(std::time::Duration::from_millis(10));
    polls.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    for _ in 0..3000 {
        let spec = &server.post(&path, &pod("p")).await.json()["spec"];
        let memory = &spec["containers"][0]["resources"]["limits"]["memory"];
        actual = json!([memory, spec["activeDeadlineSeconds"]]);
        if actual == expected {
            return;
        }
        polls.tick().await;
    }
    panic!("{namespace} has the defaults {actual}, not {expected}");
}

#[tokio::test]
async fn members_follow_the_policy_and_their_exceptions() {
    let server = server().await;
    ensure_namespace(&server.api.registry).await.unwrap();
    let ranges = format!("{POLICY}/limitranges");
    let limits = json!([{"type": "Container", "max": {"memory": "4Gi"}}]);
    let general = build_range("all", json!({MAX_RUN_TIME_ANNOTATION: "1m"}), limits);
    server.post(&ranges, &general).await.expect(201);
    let limits = json!([{"type": "Container", "default": {"memory": "1Gi"}}]);
    let exception = build_range("small", json!({MEMBERS_ANNOTATION: "bob"}), limits);
    server.post(&ranges, &exception).await.expect(201);

    let mut namespace = annotate(ACCOUNT_ANNOTATION, json!("bob:1002"));
    namespace["metadata"]["name"] = json!("bob");
    server.post("/api/v1/namespaces", &namespace).await.expect(201);
    let first = server.post("/api/v1/namespaces/bob/pods", &pod("first")).await.expect(201);
    assert_eq!(first["spec"]["activeDeadlineSeconds"], 60);
    assert_eq!(first["spec"]["containers"][0]["resources"]["limits"]["memory"], "1Gi");

    wait_for_defaults(&server, "default", json!([null, null])).await;
    let account = annotate(ACCOUNT_ANNOTATION, json!("alice:1001"));
    server.merge(NAMESPACE, &account).await.expect(200);
    wait_for_defaults(&server, "default", json!(["4Gi", 60])).await;
    server.delete(&format!("{NAMESPACE}/limitranges/piecework-policy-all"), None).await.expect(200);
    wait_for_defaults(&server, "default", json!(["4Gi", 60])).await;

    let longer = annotate(MAX_RUN_TIME_ANNOTATION, json!("2m"));
    server.merge(&format!("{ranges}/small"), &longer).await.expect(200);
    wait_for_defaults(&server, "bob", json!(["1Gi", 120])).await;
    server.delete(&format!("{ranges}/small"), None).await.expect(200);
    wait_for_defaults(&server, "bob", json!(["4Gi", 60])).await;
    server.delete(&format!("{ranges}/all"), None).await.expect(200);
    wait_for_defaults(&server, "default", json!([null, null])).await;

    assert_forbidden(&server.merge(POLICY, &account).await, "policy");
    assert_forbidden(&server.delete(POLICY, None).await, "may not be deleted");
}

#[tokio::test]
async fn mistakes_in_a_policy_are_rejected() {
    let server = server().await;
    for (annotations, expected) in [
        (json!({MAX_RUN_TIME_ANNOTATION: "7d"}), "must be a duration"),
        (json!({DEFAULT_RUN_TIME_ANNOTATION: "0s"}), "must be a duration"),
        (json!({DEFAULT_RUN_TIME_ANNOTATION: "2h", MAX_RUN_TIME_ANNOTATION: "1h"}), "exceed"),
        (json!({"piecework.dev/member": "bob"}), "unknown annotation"),
        (json!({MEMBERS_ANNOTATION: "bob"}), "only in the namespace piecework-policy"),
    ] {
        let range = build_range("r", annotations, json!([]));
        let reply = server.post(&format!("{NAMESPACE}/limitranges"), &range).await;
        assert!(reply.code == 422 && reply.text.contains(expected), "{}", reply.text);
    }
}

#[tokio::test]
async fn a_policy_that_could_not_be_copied_is_rejected() {
    let server = server().await;
    ensure_namespace(&server.api.registry).await.unwrap();
    let quotas = format!("{POLICY}/resourcequotas");
    for (name, resource) in [("q".repeat(234), "pods"), ("q".into(), "count/limitranges")] {
        let quota = json!({"metadata": {"name": name}, "spec": {"hard": {(resource): "1"}}});
        server.post(&quotas, &quota).await.expect(422);
        server.post(&format!("{NAMESPACE}/resourcequotas"), &quota).await.expect(201);
    }
}

#[tokio::test]
async fn an_exception_for_claims_keeps_the_rest_of_the_policy() {
    let server = server().await;
    ensure_namespace(&server.api.registry).await.unwrap();
    let size = json!({"storage": "1Gi"});
    let limits = json!([{"type": "PersistentVolumeClaim", "max": size, "default": size}]);
    let general = build_range("all", json!({MAX_RUN_TIME_ANNOTATION: "1m"}), limits);
    let limits = json!([{"type": "PersistentVolumeClaim", "max": {"storage": "9Gi"}}]);
    let exception = build_range("large", json!({MEMBERS_ANNOTATION: "alice"}), limits);
    for range in [general, exception] {
        server.post(&format!("{POLICY}/limitranges"), &range).await.expect(201);
    }
    server.merge(NAMESPACE, &annotate(ACCOUNT_ANNOTATION, json!("alice:1001"))).await.expect(200);
    let first = server.post(PODS, &pod("first")).await.expect(201);
    assert_eq!(first["spec"]["activeDeadlineSeconds"], 60);
}

#[tokio::test]
async fn time_limits_above_the_maximum_are_rejected_at_submission() {
    let server = start_with_run_times().await;
    let mut long_pod = pod("p");
    long_pod["spec"]["activeDeadlineSeconds"] = json!(5401);
    let mut long_job = job("j");
    long_job["spec"]["template"]["spec"]["activeDeadlineSeconds"] = json!(5401);
    let mut annotated = job("j");
    annotated["metadata"]["annotations"][ITEM_TIMEOUT_ANNOTATION] = json!("5401");
    let spec = json!({"schedule": "@daily", "jobTemplate": {"spec": long_job["spec"]}});
    let cron_job = json!({"metadata": {"name": "c"}, "spec": spec});
    let cron_jobs = "/apis/batch/v1/namespaces/default/cronjobs";
    let mut masked = long_job.clone();
    masked["metadata"]["annotations"][ITEM_TIMEOUT_ANNOTATION] = json!("60");
    for (path, object) in [
        (PODS, long_pod),
        (JOBS, long_job),
        (JOBS, annotated),
        (JOBS, masked),
        (cron_jobs, cron_job),
    ] {
        let reply = server.post(path, &object).await;
        assert_forbidden(&reply, "is 1h30m, but the time limit is 1h30m1s");
    }
}

#[tokio::test]
async fn only_an_administrator_extends_a_job_beyond_the_maximum() {
    let server = start_with_run_times().await;
    let stored = server.post(JOBS, &job("j")).await.expect(201);
    assert_eq!(stored["spec"]["template"]["spec"]["activeDeadlineSeconds"], 3600);
    let path = format!("{JOBS}/j");
    let set_timeout = |seconds: &str| annotate(ITEM_TIMEOUT_ANNOTATION, json!(seconds));
    merge_as_alice(&server, &path, &set_timeout("5400")).await.expect(200);
    assert_forbidden(&merge_as_alice(&server, &path, &set_timeout("9000")).await, "maximum");
    server.merge(&path, &set_timeout("9000")).await.expect(200);
    merge_as_alice(&server, &path, &set_timeout("8000")).await.expect(200);
    assert_forbidden(&merge_as_alice(&server, &path, &set_timeout("8001")).await, "maximum");

    let mut batch = pod("p");
    batch["metadata"]["annotations"] =
        json!({BATCH_INDEXES_ANNOTATION: "0-99", ITEM_TIMEOUT_ANNOTATION: "8000"});
    let uid = &stored["metadata"]["uid"];
    batch["metadata"]["ownerReferences"] = json!([
        {"apiVersion": "batch/v1", "kind": "Job", "name": "j", "uid": uid, "controller": true}
    ]);
    let batch = server.post(PODS, &batch).await.expect(201);
    assert_eq!(batch["metadata"]["annotations"][BATCH_SLICE_ANNOTATION], "5400000");
    let path = format!("{PODS}/p");
    assert_forbidden(&merge_as_alice(&server, &path, &set_timeout("9000")).await, "reserved");
    let removal = annotate(MAX_RUN_TIME_ANNOTATION, Value::Null);
    let batch = merge_as_alice(&server, &path, &removal).await.expect(200);
    assert_eq!(batch["metadata"]["annotations"][MAX_RUN_TIME_ANNOTATION], "1h30m");
}

#[tokio::test]
async fn jobs_whose_pods_would_break_a_limit_range_are_rejected() {
    let limits = json!([{
        "type": "Container",
        "default": {"memory": "64Mi"},
        "max": {"memory": "4Gi"},
        "maxLimitRequestRatio": {"memory": "1"},
    }]);
    let server = start_with_range(json!({}), limits).await;
    let small = json!({"memory": "64Mi"});
    let large = json!({"memory": "2Gi"});
    for (of_container, of_pod, expected) in [
        (json!({"limits": {"memory": "8Gi"}}), json!({}), "maximum memory usage per Container"),
        (json!({"requests": large}), json!({}), "with the default limits"),
        (json!({}), json!({"requests": small, "limits": large}), "ratio per Pod is 1"),
    ] {
        let mut job = job("j");
        job["spec"]["template"]["spec"]["containers"][0]["resources"] = of_container;
        job["spec"]["template"]["spec"]["resources"] = of_pod;
        assert_forbidden(&server.post(JOBS, &job).await, expected);
    }
    server.post(JOBS, &job("j")).await.expect(201);
}
