//! Tests of undocumented upstream behavior that clients rely on.

use futures::future::join_all;
use piecework_json::{Value, json};

use super::{CONFIGMAPS, PODS, server};

fn config_map(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"a": "1"}})
}

#[tokio::test]
async fn writers_without_a_version_all_succeed() {
    let server = server().await;
    server.post(CONFIGMAPS, &config_map("c")).await.expect(201);
    let path = format!("{CONFIGMAPS}/c");
    let writes = (0..100).map(|number| {
        let server = &server;
        let path = &path;
        async move {
            server.merge(path, &json!({"data": {(format!("k{number}")): "x"}})).await.code
        }
    });
    assert_eq!(join_all(writes).await, vec![200; 100]);
    assert_eq!(server.get(&path).await.expect(200)["data"].as_object().unwrap().len(), 101);
}

#[tokio::test]
async fn empty_kinds_are_read_only() {
    let server = server().await;
    let path = "/apis/apps/v1/namespaces/default/daemonsets";
    let list = server.get(&format!("{path}?labelSelector=a%3Db")).await.expect(200);
    assert_eq!((list["kind"].clone(), list["items"].clone()), (json!("DaemonSetList"), json!([])));
    server.get(&format!("{path}/x")).await.expect(404);
    let object = json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "d"}});
    let rejected = server.post(path, &object).await.expect(405);
    assert!(rejected["message"].as_str().unwrap().contains("DaemonSets are out of scope"));
    let resources = server.get("/apis/flowcontrol.apiserver.k8s.io/v1").await.expect(200);
    assert_eq!(resources["resources"][0]["verbs"], json!(["get", "list", "watch"]));
}

#[tokio::test]
async fn protects_system_objects() {
    let server = server().await;
    server.delete("/api/v1/namespaces", None).await.expect(405);
    let rejected = server
        .delete("/apis/scheduling.k8s.io/v1/priorityclasses/system-node-critical", None)
        .await
        .expect(403);
    assert!(
        rejected["message"]
            .as_str()
            .unwrap()
            .ends_with("this is a system priority class and cannot be deleted")
    );
    let path = "/api/v1/namespaces/default/services";
    let mut events = server.watch(&format!("{path}?watch=true")).await;
    server.delete(&format!("{path}/kubernetes"), None).await.expect(200);
    while events.next().await.unwrap()["type"] != "DELETED" {}
    assert_eq!(events.next().await.unwrap()["type"], "ADDED", "the Service is restored");
    let label = json!({"metadata": {"labels": {"kubernetes.io/metadata.name": "other"}}});
    let namespace = server.merge("/api/v1/namespaces/default", &label).await.expect(200);
    assert_eq!(namespace["metadata"]["labels"]["kubernetes.io/metadata.name"], "default");
}

#[tokio::test]
async fn put_creates_only_kinds_that_upstream_allows() {
    let server = server().await;
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {"name": "l", "resourceVersion": "5"},
    });
    let mut deleted = lease.clone();
    deleted["metadata"]["uid"] = json!("earlier");
    server
        .put("/apis/coordination.k8s.io/v1/namespaces/default/leases/l", &deleted)
        .await
        .expect(409);
    server
        .put("/apis/coordination.k8s.io/v1/namespaces/default/leases/l", &lease)
        .await
        .expect(201);
    server.put(&format!("{CONFIGMAPS}/none"), &config_map("none")).await.expect(404);
}

#[tokio::test]
async fn conflict_reports_terminating_object() {
    let server = server().await;
    let mut with_finalizer = config_map("c");
    with_finalizer["metadata"]["finalizers"] = json!(["example.com/x"]);
    server.post(CONFIGMAPS, &with_finalizer).await.expect(201);
    let conflict = server.post(CONFIGMAPS, &with_finalizer).await.expect(409);
    assert_eq!(conflict["message"], "configmaps \"c\" already exists");
    server.delete(&format!("{CONFIGMAPS}/c"), None).await.expect(200);
    let conflict = server.post(CONFIGMAPS, &with_finalizer).await.expect(409);
    assert_eq!(
        (conflict["message"].clone(), conflict["reason"].clone()),
        (json!("object is being deleted: configmaps \"c\" already exists"), json!("AlreadyExists"))
    );
}

#[tokio::test]
async fn fields_added_by_admission_have_no_manager() {
    let server = server().await;
    let pod = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "p"},
        "spec": {"containers": [{"name": "c", "image": "i"}]},
    });
    let created = server.post(PODS, &pod).await.expect(201);
    assert!(created["spec"]["tolerations"].is_array() && created["spec"]["priority"] == 0);
    let owned = created["metadata"]["managedFields"][0]["fieldsV1"]["f:spec"].as_object().unwrap();
    assert!(
        owned.contains_key("f:containers")
            && !owned.contains_key("f:tolerations")
            && !owned.contains_key("f:priority"),
        "{owned:?}"
    );
}

#[tokio::test]
async fn a_limit_in_a_template_can_be_lowered() {
    let server = server().await;
    let template = |limit: &str| {
        let container =
            json!({"name": "c", "image": "i", "resources": {"limits": {"memory": limit}}});
        json!({"spec": {"restartPolicy": "Never", "containers": [container]}})
    };
    let cron_job = |limit: &str| {
        json!({
            "schedule": "@daily",
            "jobTemplate": {"spec": {"template": template(limit)}},
        })
    };
    let path = "/apis/batch/v1/namespaces/default/cronjobs";
    let object = json!({
        "apiVersion": "batch/v1",
        "kind": "CronJob",
        "metadata": {"name": "c"},
        "spec": cron_job("64Mi"),
    });
    let created = server.post(path, &object).await.expect(201);
    let resources =
        &created["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"][0]["resources"];
    assert_eq!(*resources, json!({"limits": {"memory": "64Mi"}}));
    server.merge(&format!("{path}/c"), &json!({"spec": cron_job("32Mi")})).await.expect(200);
    // In a Pod, requests default to the limits.
    let pod = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "p"},
        "spec": template("32Mi")["spec"],
    });
    let created = server.post(PODS, &pod).await.expect(201);
    assert_eq!(
        created["spec"]["containers"][0]["resources"]["requests"],
        json!({"memory": "32Mi"})
    );
}

#[tokio::test]
async fn matches_upstream_messages_for_endpoints_claims_and_reviews() {
    let server = server().await;
    let endpoints = server.get("/api/v1/namespaces/default/endpoints").await;
    assert_eq!(
        endpoints.warnings(),
        ["299 - \"v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice\""]
    );

    let claims = "/api/v1/namespaces/default/persistentvolumeclaims";
    let claim = json!({
        "metadata": {"name": "c"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    });
    server.post(claims, &claim).await.expect(201);
    server
        .merge(
            &format!("{claims}/c/status"),
            &json!({"status": {"phase": "Bound", "capacity": {"storage": "1Gi"}}}),
        )
        .await
        .expect(200);
    let resize = json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}});
    assert_eq!(
        server.merge(&format!("{claims}/c"), &resize).await.expect(403)["message"],
        "persistentvolumeclaims \"c\" is forbidden: only dynamically provisioned pvc can be \
         resized and the storageclass that provisions the pvc must support resize"
    );

    let review = json!({
        "metadata": {"name": "x"},
        "spec": {"resourceAttributes": {"verb": "get", "resource": "pods"}},
    });
    let rejected = server
        .post("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", &review)
        .await
        .expect(422);
    assert_eq!(rejected["details"]["causes"][0]["field"], "metadata");
}
