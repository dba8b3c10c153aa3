//! Tests of admission in a namespace that belongs to an account, and of granted priorities.

use piecework_batch_api::{
    extensions::SUBMITTER_ANNOTATION,
    items::RERUN_OF_ANNOTATION,
    team::{ACCOUNT_ANNOTATION, read_annotation},
};

use super::*;
use crate::HistoryMode;

const NAMESPACE: &str = "/api/v1/namespaces/default";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";

fn build_annotation(account: &str) -> Value {
    let mut patch = json!({});
    patch["metadata"]["annotations"][ACCOUNT_ANNOTATION] = json!(account);
    patch
}

async fn start_with_account() -> TestServer {
    let server = server().await;
    server.merge(NAMESPACE, &build_annotation("alice:1001")).await.expect(200);
    server
}

/// Allows alice a verb on everything in the namespace.
async fn grant(server: &TestServer, verb: &str) {
    let rule = json!({"apiGroups": ["*"], "resources": ["*"], "verbs": [verb]});
    let role = json!({"metadata": {"name": verb}, "rules": [rule]});
    server.post(&format!("{RBAC}/roles"), &role).await.expect(201);
    let binding = json!({
        "metadata": {"name": verb},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": verb},
        "subjects": [{"kind": "User", "name": "alice"}],
    });
    server.post(&format!("{RBAC}/rolebindings"), &binding).await.expect(201);
}

async fn post_as_alice(server: &TestServer, path: &str, object: &Value) -> Reply {
    let headers = [("content-type", "application/json"), ("impersonate-user", "alice")];
    server.send("POST", path, &headers, object.to_string()).await
}

fn build_critical_job(name: &str) -> Value {
    let mut job = job(name);
    job["spec"]["template"]["spec"]["priorityClassName"] = json!("system-node-critical");
    job
}

#[track_caller]
fn assert_forbidden(reply: &Reply, field: &str) {
    assert!(reply.code == 403 && reply.text.contains(field), "{field}: {}", reply.text);
}

#[tokio::test]
async fn pods_stay_confined_from_creation_to_deletion() {
    let server = start_with_account().await;
    let limits = json!([{"type": "Container", "defaultRequest": {"cpu": "10m"}}]);
    let range = json!({"metadata": {"name": "r"}, "spec": {"limits": limits}});
    server.post(&format!("{NAMESPACE}/limitranges"), &range).await.expect(201);
    let stored = server.post(PODS, &pod("p")).await.expect(201);
    assert_eq!(read_annotation(&stored), Some("alice:1001"));
    assert_eq!(stored["spec"]["hostUsers"], false);
    let requests = json!({"requests": {"cpu": "10m", "memory": "256Mi"}});
    assert_eq!(stored["spec"]["containers"][0]["resources"], requests);

    let path = format!("{PODS}/p");
    let binding = json!({"metadata": {"name": "p"}, "target": {"name": "n1"}});
    server.post(&format!("{path}/binding"), &binding).await.expect(201);
    server.merge(&path, &json!({"spec": {"activeDeadlineSeconds": 9}})).await.expect(200);
    let debug = json!({"name": "d", "image": "perl", "securityContext": {"privileged": true}});
    let owner = json!({"apiVersion": "batch/v1", "kind": "Job", "name": "j", "uid": "other"});
    for (part, patch, field) in [
        ("", build_annotation("bob:1002"), "immutable"),
        ("", json!({"metadata": {"ownerReferences": [owner]}}), "ownerReferences"),
        ("/ephemeralcontainers", json!({"spec": {"ephemeralContainers": [debug]}}), "privileged"),
    ] {
        assert_forbidden(&server.merge(&format!("{path}{part}"), &patch).await, field);
    }
    let deleted = server.delete(&path, Some(json!({"gracePeriodSeconds": 9999}))).await.json();
    assert_eq!(deleted["metadata"]["deletionGracePeriodSeconds"], 300);
}

#[tokio::test]
async fn pods_of_other_namespaces_cannot_name_an_account() {
    let mut pod = pod("p");
    pod["metadata"]["annotations"][ACCOUNT_ANNOTATION] = json!("alice:1001");
    assert_forbidden(&server().await.post(PODS, &pod).await, ACCOUNT_ANNOTATION);
}

#[tokio::test]
async fn priority_must_be_granted_to_the_account_whoever_asks() {
    let server = start_with_account().await;
    assert_forbidden(&server.post(JOBS, &build_critical_job("j")).await, "priorityClassName");
    grant(&server, "use").await;
    server.post(JOBS, &build_critical_job("j")).await.expect(201);
}

#[tokio::test]
async fn tenants_under_pod_security_need_a_grant_for_system_priorities() {
    let server = server().await;
    grant(&server, "create").await;
    post_as_alice(&server, JOBS, &build_critical_job("a")).await.expect(201);
    let labels = json!({"pod-security.kubernetes.io/enforce": "baseline"});
    server.merge(NAMESPACE, &json!({"metadata": {"labels": labels}})).await.expect(200);
    server.post(JOBS, &build_critical_job("b")).await.expect(201);
    let job = build_critical_job("c");
    assert_forbidden(&post_as_alice(&server, JOBS, &job).await, "priorityClassName");
    grant(&server, "use").await;
    post_as_alice(&server, JOBS, &job).await.expect(201);
}

#[tokio::test]
async fn members_cannot_take_volumes_node_ports_or_budgets() {
    let server = start_with_account().await;
    grant(&server, "create").await;
    let claim = json!({
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "1Gi"}},
        "volumeName": "other",
    });
    let service = json!({"type": "NodePort", "ports": [{"port": 80}]});
    for (api, resource, spec, field) in [
        ("api", "persistentvolumeclaims", claim, "volumeName"),
        ("api", "services", service, "NodePort"),
        ("apis/policy", "poddisruptionbudgets", json!({"minAvailable": 1}), "drains"),
    ] {
        let path = format!("/{api}/v1/namespaces/default/{resource}");
        let object = json!({"metadata": {"name": "a"}, "spec": spec});
        assert_forbidden(&post_as_alice(&server, &path, &object).await, field);
    }
}

#[tokio::test]
async fn only_the_job_controller_adds_pods_to_a_gang() {
    let server = start_with_account().await;
    grant(&server, "create").await;
    let uid = server.post(JOBS, &job("j")).await.expect(201)["metadata"]["uid"].clone();
    let mut pod = pod("p");
    pod["metadata"]["annotations"]["piecework.dev/gang-min-count"] = json!("2");
    pod["metadata"]["ownerReferences"] = json!([
        {"apiVersion": "batch/v1", "kind": "Job", "name": "j", "uid": uid, "controller": true}
    ]);
    for field in ["ownerReferences", "gang-min-count"] {
        assert_forbidden(&post_as_alice(&server, PODS, &pod).await, field);
    }
    server.post(PODS, &pod).await.expect(201);
}

#[tokio::test]
async fn namespace_with_pods_cannot_get_another_account() {
    for server in [server().await, start_with_account().await] {
        server.post(PODS, &pod("p")).await.expect(201);
        for (account, reason) in [("bob:1002", "not confined"), ("bob", "NAME:UID")] {
            assert_forbidden(&server.merge(NAMESPACE, &build_annotation(account)).await, reason);
        }
    }
}

#[tokio::test]
async fn an_operator_creates_only_what_the_member_could() {
    let server = start_with_account().await;
    let operator = "system:serviceaccount:operators:ray";
    let binding = json!({
        "metadata": {"name": "ray"},
        "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "User", "name": operator}],
    });
    server
        .post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &binding)
        .await
        .expect(201);
    let headers = [("content-type", "application/json"), ("impersonate-user", operator)];
    server.send("POST", PODS, &headers, pod("p").to_string()).await.expect(201);
    let spec = json!({"type": "NodePort", "ports": [{"port": 80}]});
    let service = json!({"metadata": {"name": "s"}, "spec": spec}).to_string();
    let reply = server.send("POST", &format!("{NAMESPACE}/services"), &headers, service).await;
    assert_forbidden(&reply, "NodePort");
}

fn build_rerun(key: &str, value: &str) -> Value {
    let mut rerun = job("rerun");
    let annotations = &mut rerun["metadata"]["annotations"];
    annotations[RERUN_OF_ANNOTATION] = json!("5d3c1c2e-8f0b-4a57-9d0e-0c6f3b1a7e42");
    annotations[key] = json!(value);
    rerun
}

#[tokio::test]
async fn a_job_and_its_reruns_keep_their_account() {
    let server = start_with_account().await;
    let mut forged = job("j");
    forged["metadata"]["annotations"][ACCOUNT_ANNOTATION] = json!("root:0");
    server.post(JOBS, &forged).await.expect(201);
    for patch in [build_annotation("root:0"), json!({"metadata": {"annotations": null}})] {
        let stored = server.merge(&format!("{JOBS}/j"), &patch).await.expect(200);
        assert_eq!(read_annotation(&stored), Some("alice:1001"));
    }
    let refused = server.post(JOBS, &build_rerun(ACCOUNT_ANNOTATION, "bob:1002")).await;
    assert_forbidden(&refused, "account bob:1002");
    server.post(JOBS, &build_rerun(ACCOUNT_ANNOTATION, "alice:1001")).await.expect(201);
}

#[tokio::test]
async fn a_temporary_server_refuses_to_rerun_another_users_job_without_an_account() {
    for (mode, code) in [(HistoryMode::Server, 201), (HistoryMode::Temporary, 403)] {
        let server = server().await;
        let directory = tempfile::tempdir().unwrap();
        let archive = piecework_history::Archive::open(directory.path(), Default::default());
        server.api.set_history(archive.into(), mode).await;
        server.post(JOBS, &build_rerun(SUBMITTER_ANNOTATION, "alice")).await.expect(code);
    }
}
