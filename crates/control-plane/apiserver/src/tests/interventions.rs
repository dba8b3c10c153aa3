//! Tests of holds, of the record of cancellations, and of members' finalizers.

use piecework_batch_api::{
    extensions::{
        CANCEL_ANNOTATION,
        intervention::{CANCELLED_BY_ANNOTATION, HELD_BY_ANNOTATION},
    },
    team::ACCOUNT_ANNOTATION,
};

use super::*;

const NAMESPACE: &str = "/api/v1/namespaces/default";
const CRON_JOBS: &str = "/apis/batch/v1/namespaces/default/cronjobs";
const MERGE: &str = "application/merge-patch+json";
const MEMBER: &str = "alice";
const ADMINISTRATOR: &str = "carol";
const OPERATOR: &str = "system:serviceaccount:kueue-system:kueue";
const MEMBERS_POD: &str = "system:serviceaccount:default:default";

/// Starts a server whose namespace `default` is alice's, and on which all four users may write.
async fn start_team() -> TestServer {
    let server = server().await;
    server.merge(NAMESPACE, &annotate(ACCOUNT_ANNOTATION, json!("alice:1001"))).await.expect(200);
    for (path, users) in [
        ("clusterrolebindings", [ADMINISTRATOR, OPERATOR]),
        ("namespaces/default/rolebindings", [MEMBER, MEMBERS_POD]),
    ] {
        let binding = json!({
            "metadata": {"name": "all"},
            "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
            "subjects": users.map(|name| json!({"kind": "User", "name": name})),
        });
        let path = format!("/apis/rbac.authorization.k8s.io/v1/{path}");
        server.post(&path, &binding).await.expect(201);
    }
    server
}

async fn send_as(server: &TestServer, user: &str, method: &str, path: &str, body: &Value) -> Reply {
    let media_type = match method {
        "PATCH" if path.contains("fieldManager") => "application/apply-patch+yaml",
        "PATCH" => MERGE,
        _ => "application/json",
    };
    let mut headers = vec![("content-type", media_type), ("impersonate-user", user)];
    headers
        .extend((user == MEMBER).then_some(("impersonate-group", "piecework:account:alice:1001")));
    server.send(method, path, &headers, body.to_string()).await
}

fn annotate(key: &str, value: Value) -> Value {
    let mut patch = json!({});
    patch["metadata"]["annotations"][key] = value;
    patch
}

fn suspend(value: bool) -> Value {
    json!({"spec": {"suspend": value}})
}

fn read<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    object["metadata"]["annotations"][key].as_str()
}

fn build_cron_job(job: &Value) -> Value {
    let spec = json!({"schedule": "@daily", "jobTemplate": {"spec": job["spec"]}});
    json!({"metadata": {"name": "j"}, "spec": spec})
}

#[track_caller]
fn assert_forbidden(reply: &Reply, phrase: &str) {
    assert!(reply.code == 403 && reply.text.contains(phrase), "{phrase}: {}", reply.text);
}

#[tokio::test]
async fn only_an_administrator_lifts_a_hold() {
    let server = start_team().await;
    for (collection, object) in [(JOBS, job("j")), (CRON_JOBS, build_cron_job(&job("j")))] {
        send_as(&server, MEMBER, "POST", collection, &object).await.expect(201);
        let path = format!("{collection}/j");
        let held =
            send_as(&server, ADMINISTRATOR, "PATCH", &path, &suspend(true)).await.expect(200);
        assert_eq!(read(&held, HELD_BY_ANNOTATION), Some(ADMINISTRATOR));

        let mut replaced = held.clone();
        replaced["spec"]["suspend"] = json!(false);
        replaced["metadata"]["annotations"] = json!({});
        let mut applied = suspend(false);
        applied["apiVersion"] = held["apiVersion"].clone();
        applied["kind"] = held["kind"].clone();
        applied["metadata"]["name"] = json!("j");
        let apply = format!("{path}?fieldManager=m&force=true");
        for user in [MEMBER, MEMBERS_POD, OPERATOR] {
            for (method, path, body) in [
                ("PATCH", &path, &suspend(false)),
                ("PATCH", &path, &json!({"spec": {"suspend": null}})),
                ("PATCH", &apply, &applied),
                ("PUT", &path, &replaced),
            ] {
                assert_forbidden(
                    &send_as(&server, user, method, path, body).await,
                    "held by carol",
                );
            }
        }
        for patch in [
            annotate(HELD_BY_ANNOTATION, Value::Null),
            annotate(HELD_BY_ANNOTATION, json!(MEMBER)),
            suspend(true),
        ] {
            let stored = send_as(&server, MEMBER, "PATCH", &path, &patch).await.expect(200);
            assert_eq!(read(&stored, HELD_BY_ANNOTATION), Some(ADMINISTRATOR));
        }
        let resumed = server.merge(&path, &suspend(false)).await.expect(200);
        assert_eq!(read(&resumed, HELD_BY_ANNOTATION), None);
    }
}

#[tokio::test]
async fn other_suspensions_are_no_hold_until_an_administrator_repeats_them() {
    let server = start_team().await;
    let mut forged = job("j");
    forged["metadata"]["annotations"][HELD_BY_ANNOTATION] = json!(ADMINISTRATOR);
    send_as(&server, MEMBER, "POST", JOBS, &forged).await.expect(201);
    let path = format!("{JOBS}/j");
    for (user, patch, holder) in [
        (OPERATOR, suspend(true), None),
        (MEMBER, suspend(false), None),
        (MEMBER, suspend(true), None),
        (ADMINISTRATOR, annotate("note", json!("seen")), None),
        (OPERATOR, suspend(false), None),
        (MEMBER, suspend(true), None),
        (ADMINISTRATOR, suspend(true), Some(ADMINISTRATOR)),
    ] {
        let stored = send_as(&server, user, "PATCH", &path, &patch).await.expect(200);
        assert_eq!(read(&stored, HELD_BY_ANNOTATION), holder, "{user} {patch}");
    }
}

#[tokio::test]
async fn a_server_without_members_records_nothing_about_its_own_user() {
    let server = server().await;
    let before = server.post(JOBS, &job("j")).await.expect(201);
    let path = format!("{JOBS}/j");
    let suspended = server.merge(&path, &suspend(true)).await.expect(200);
    assert_eq!(suspended["metadata"]["annotations"], before["metadata"]["annotations"]);
    let cancelled = server.merge(&path, &annotate(CANCEL_ANNOTATION, json!("true"))).await;
    assert_eq!(read(&cancelled.expect(200), CANCELLED_BY_ANNOTATION), None);
}

#[tokio::test]
async fn a_cancellation_is_final_and_names_its_user() {
    let server = start_team().await;
    for user in [MEMBER, ADMINISTRATOR] {
        send_as(&server, MEMBER, "POST", JOBS, &job(user)).await.expect(201);
        let path = format!("{JOBS}/{user}");
        let mut cancel = annotate(CANCEL_ANNOTATION, json!("true"));
        cancel["metadata"]["annotations"][CANCELLED_BY_ANNOTATION] = json!("bob");
        for sender in [user, MEMBER] {
            let stored = send_as(&server, sender, "PATCH", &path, &cancel).await.expect(200);
            assert_eq!(read(&stored, CANCELLED_BY_ANNOTATION), Some(user));
        }
        for value in [Value::Null, json!("false")] {
            send_as(&server, MEMBER, "PATCH", &path, &annotate(CANCEL_ANNOTATION, value))
                .await
                .expect(422);
        }
    }
}

#[tokio::test]
async fn members_cannot_add_finalizers_but_operators_can() {
    let server = start_team().await;
    let maps = format!("{NAMESPACE}/configmaps");
    for name in ["a.example/b", "foregroundDeletion", "kubernetes.io/pvc-protection"] {
        let finalize = |mut object: Value| {
            object["metadata"]["finalizers"] = json!([name]);
            object
        };
        let mut in_template = job("j");
        in_template["spec"]["template"]["metadata"]["finalizers"] = json!([name]);
        let mut set = json!({"metadata": {"name": "s"}});
        set["spec"]["volumeClaimTemplates"] = json!([finalize(json!({}))]);
        for (path, object) in [
            (PODS, finalize(pod("p"))),
            (&maps, finalize(configmap("c", json!({})))),
            (CRON_JOBS, build_cron_job(&in_template)),
            (JOBS, in_template),
            ("/apis/apps/v1/namespaces/default/statefulsets", set),
        ] {
            for user in [MEMBER, MEMBERS_POD] {
                assert_forbidden(&send_as(&server, user, "POST", path, &object).await, name);
            }
        }
    }

    send_as(&server, MEMBER, "POST", &maps, &configmap("c", json!({}))).await.expect(201);
    let path = format!("{maps}/c");
    let patch = json!({"metadata": {"finalizers": ["a.example/b"]}});
    assert_forbidden(&send_as(&server, MEMBER, "PATCH", &path, &patch).await, "a.example/b");
    let mut stored = send_as(&server, OPERATOR, "PATCH", &path, &patch).await.expect(200);
    stored["data"] = json!({"key": "value"});
    send_as(&server, MEMBER, "PUT", &path, &stored).await.expect(200);
}

#[tokio::test]
async fn a_member_can_create_and_change_a_protected_claim() {
    let server = start_team().await;
    let claims = format!("{NAMESPACE}/persistentvolumeclaims");
    let claim = json!({
        "metadata": {"name": "c", "finalizers": ["kubernetes.io/pvc-protection"]},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    });
    send_as(&server, MEMBER, "POST", &claims, &claim).await.expect(201);
    let path = format!("{claims}/c");
    send_as(&server, MEMBER, "PATCH", &path, &annotate("note", json!("a"))).await.expect(200);
}

#[tokio::test]
async fn a_members_pod_does_not_wait_for_its_dependents() {
    let server = start_team().await;
    server.post(PODS, &pod("p")).await.expect(201);
    let path = format!("{PODS}/p");
    server.delete(&path, Some(json!({"propagationPolicy": "Foreground"}))).await.expect(200);
    server.get(&path).await.expect(404);
}
