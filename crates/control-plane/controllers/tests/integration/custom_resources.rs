//! Tests for the deletion, quota and scale of custom objects.

use axum::http::Request;
use futures::StreamExt;
use piecework_client::untyped::{ApiClient, Silent, watcher::follow};
use serde_json::{Value, json};

use crate::cluster::{TIMEOUT, TestCluster};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const WIDGETS: &str = "/apis/example.com/v1/namespaces/work/widgets";
const GADGETS: &str = "/apis/example.com/v1/namespaces/work/gadgets";
const CONFIG_MAPS: &str = "/api/v1/namespaces/work/configmaps";
const NAMESPACE: &str = "/api/v1/namespaces/work";
const HOLD: &str = "example.com/hold";

/// Returns a definition with the versions `v1` and `v2`, of which the second is stored.
pub fn build_definition(kind: &str) -> Value {
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let scale = json!({"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size"});
    let versions = ["v1", "v2"].map(|name| {
        json!({
            "name": name,
            "served": true,
            "storage": name == "v2",
            "schema": {"openAPIV3Schema": schema},
            "subresources": {"scale": scale},
        })
    });
    let plural = format!("{}s", kind.to_lowercase());
    json!({
        "metadata": {"name": format!("{plural}.example.com")},
        "spec": {
            "group": "example.com",
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural},
            "versions": versions,
        },
    })
}

fn build_object(kind: &str, metadata: Value) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": kind, "metadata": metadata, "spec": {"size": 3}})
}

/// A cluster with the namespace `work`, whose objects are addressed by their paths.
struct Fixture(TestCluster);

impl Fixture {
    async fn start() -> Self {
        let fixture = Fixture(TestCluster::start().await);
        fixture.create("/api/v1/namespaces", json!({"metadata": {"name": "work"}})).await;
        fixture.create(DEFINITIONS, build_definition("Widget")).await;
        fixture
    }

    async fn send(&self, method: &str, path: &str, body: Value) -> kube::Result<Value> {
        let format = if method == "PATCH" { "merge-patch+json" } else { "json" };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("content-type", format!("application/{format}"))
            .body(if body.is_null() { Vec::new() } else { body.to_string().into_bytes() });
        self.0.client.request(request.unwrap()).await
    }

    /// Returns `null` for a missing object.
    async fn get(&self, path: &str) -> Value {
        match self.send("GET", path, Value::Null).await {
            Err(kube::Error::Api(status)) if status.code == 404 => Value::Null,
            result => result.unwrap(),
        }
    }

    async fn create(&self, collection: &str, object: Value) -> String {
        let created = self.send("POST", collection, object).await.unwrap();
        format!("{collection}/{}", created["metadata"]["name"].as_str().unwrap())
    }

    async fn create_owned(&self, collection: &str, mut object: Value, owner: &str) -> String {
        let owner = self.get(owner).await;
        object["metadata"]["ownerReferences"] = json!([{
            "apiVersion": owner["apiVersion"],
            "kind": owner["kind"],
            "name": owner["metadata"]["name"],
            "uid": owner["metadata"]["uid"],
            "controller": true,
            "blockOwnerDeletion": true,
        }]);
        self.create(collection, object).await
    }

    async fn create_widget(&self, name: &str) -> String {
        self.create(WIDGETS, build_object("Widget", json!({"name": name}))).await
    }

    async fn create_dependent(&self, name: &str, owner: &str) -> String {
        self.create_owned(CONFIG_MAPS, json!({"metadata": {"name": name}}), owner).await
    }

    async fn delete(&self, path: &str, policy: &str) {
        self.send("DELETE", path, json!({"propagationPolicy": policy})).await.unwrap();
    }

    async fn set_finalizers(&self, path: &str, finalizers: &[&str]) {
        self.send("PATCH", path, json!({"metadata": {"finalizers": finalizers}})).await.unwrap();
    }

    async fn wait_for(&self, path: &str, condition: impl Fn(&Value) -> bool) {
        let (collection, name) = path.rsplit_once('/').unwrap();
        let client = ApiClient::new(self.0.client.clone(), Silent);
        let selected = format!("{collection}?fieldSelector=metadata.name%3D{name}");
        let mut changes = Box::pin(follow(&client, &selected));
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        while !condition(&self.get(path).await) {
            let Ok(change) = tokio::time::timeout_at(deadline, changes.next()).await else {
                panic!("timed out: {path} is {}", self.get(path).await);
            };
            change.unwrap().unwrap();
        }
    }

    /// Waits until the garbage collector has deleted the dependent of a new Widget.
    async fn assert_collects(&self) {
        let owner = self.create_widget("probe").await;
        let dependent = self.create_dependent("probe", &owner).await;
        self.delete(&owner, "Background").await;
        self.wait_for(&dependent, Value::is_null).await;
    }
}

fn is_deleting(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

fn has_reason(object: &Value, reason: &str) -> bool {
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["reason"] == reason)
}

#[tokio::test]
async fn foreground_deletion_waits_for_custom_dependents() {
    let fixture = Fixture::start().await;
    let owner = fixture.create_widget("owner").await;
    let held = build_object("Widget", json!({"name": "held", "finalizers": [HOLD]}));
    let held = fixture.create_owned(WIDGETS, held, &owner).await;
    fixture.delete(&owner, "Foreground").await;
    fixture.wait_for(&held, is_deleting).await;
    fixture.assert_collects().await;
    assert!(is_deleting(&fixture.get(&owner).await));
    fixture.set_finalizers(&held, &[]).await;
    fixture.wait_for(&owner, Value::is_null).await;
}

#[tokio::test]
async fn orphaning_and_namespace_deletion_find_uncached_definitions() {
    let mut fixture = Fixture::start().await;
    fixture.0.inject_hangs(|uri| uri.starts_with(DEFINITIONS) && uri.contains("watch="));
    fixture.assert_collects().await;
    fixture.create(DEFINITIONS, build_definition("Gadget")).await;
    let owner = fixture.create_widget("owner").await;
    let gadget = build_object("Gadget", json!({"name": "g"}));
    let gadget = fixture.create_owned(GADGETS, gadget, &owner).await;
    fixture.delete(&owner, "Orphan").await;
    fixture.wait_for(&owner, Value::is_null).await;
    let orphan = fixture.get(&gadget).await;
    assert!(orphan.is_object() && orphan["metadata"]["ownerReferences"].is_null(), "{orphan}");
    fixture.delete(NAMESPACE, "Background").await;
    fixture.wait_for(NAMESPACE, Value::is_null).await;
    assert!(fixture.get(&gadget).await.is_null());
}

#[tokio::test]
async fn unlistable_kind_holds_up_no_other() {
    let mut fixture = Fixture::start().await;
    fixture.0.inject_hangs(|uri| uri.starts_with("/apis/example.com") && uri.contains("/gadgets"));
    fixture.create(DEFINITIONS, build_definition("Gadget")).await;
    let gadget = fixture.create(GADGETS, build_object("Gadget", json!({"name": "g"}))).await;
    let dependent = fixture.create_dependent("kept", &gadget).await;
    fixture.assert_collects().await;
    assert!(fixture.get(&dependent).await.is_object());
    let widget = fixture.create_widget("w").await;
    fixture.delete(NAMESPACE, "Background").await;
    fixture.wait_for(&widget, Value::is_null).await;
    fixture.wait_for(NAMESPACE, |namespace| has_reason(namespace, "ContentDeletionFailed")).await;
}

#[tokio::test]
async fn deleted_definition_is_emptied_even_if_it_serves_no_version() {
    let fixture = Fixture::start().await;
    let widget = fixture.create_widget("w").await;
    fixture.set_finalizers(&widget, &[HOLD]).await;
    let dependent = fixture.create_dependent("d", &widget).await;
    let mut unserved = build_definition("Widget");
    for version in unserved["spec"]["versions"].as_array_mut().unwrap() {
        version["served"] = json!(false);
    }
    let definition = format!("{DEFINITIONS}/widgets.example.com");
    fixture.send("PATCH", &definition, unserved).await.unwrap();
    fixture.delete(&definition, "Background").await;
    fixture.wait_for(&definition, |found| has_reason(found, "InstanceDeletionInProgress")).await;
    let widget = widget.replace("/v1/", "/v2/");
    fixture.wait_for(&widget, is_deleting).await;
    assert!(fixture.get(&dependent).await.is_object());
    fixture.set_finalizers(&widget, &[]).await;
    fixture.wait_for(&definition, Value::is_null).await;
    assert!(fixture.get(&dependent).await.is_null());
}

#[tokio::test]
async fn admission_and_the_controller_count_custom_objects() {
    const COUNT: &str = "count/widgets.example.com";
    let mut fixture = Fixture::start().await;
    fixture.0.stop_controllers();
    let first = fixture.create_widget("first").await;
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {COUNT: "1"}}});
    let quota = fixture.create(&format!("{NAMESPACE}/resourcequotas"), quota).await;
    let second = build_object("Widget", json!({"name": "second"}));
    let error = fixture.send("POST", WIDGETS, second).await.unwrap_err();
    assert!(error.to_string().contains("exceeded quota"), "{error}");
    fixture.0.restart_controllers();
    fixture.wait_for(&quota, |quota| quota["status"]["used"][COUNT] == "1").await;
    fixture.delete(&first, "Background").await;
    fixture.create_widget("second").await;
}

#[tokio::test]
async fn disruption_budget_reads_a_custom_scale() {
    let fixture = Fixture::start().await;
    let widget = fixture.create_widget("w").await;
    fixture.assert_collects().await;
    let containers = json!([{"name": "c", "image": "i"}]);
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": containers}});
    fixture.create_owned(&format!("{NAMESPACE}/pods"), pod, &widget).await;
    let budget = json!({"metadata": {"name": "b"}, "spec": {"maxUnavailable": 1, "selector": {}}});
    let budget =
        fixture.create("/apis/policy/v1/namespaces/work/poddisruptionbudgets", budget).await;
    fixture.wait_for(&budget, |budget| budget["status"]["expectedPods"] == 3).await;
}
