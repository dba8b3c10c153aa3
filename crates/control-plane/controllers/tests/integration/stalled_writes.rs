//! A write that hangs or fails, as on a dead admission webhook, does not hold up other objects.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use piecework_api::pod::{condition, node};
use piecework_client::Api;
use serde_json::{Value, json};

use crate::cluster::{TestCluster, wait_for_object};

async fn create(cluster: &TestCluster, path: &str, object: Value) {
    let request = http::Request::post(path).header("content-type", "application/json");
    let request = request.body(object.to_string().into_bytes()).unwrap();
    cluster.client.request_text(request).await.unwrap();
}

async fn create_pod(cluster: &TestCluster, name: &str, cpu: &str) {
    let container = json!({"name": "c", "image": "perl", "resources": {"requests": {"cpu": cpu}}});
    let pod = json!({"metadata": {"name": name}, "spec": {"containers": [container]}});
    create(cluster, "/api/v1/namespaces/default/pods", pod).await;
}

async fn wait_for_binding(cluster: &TestCluster, name: &str) {
    wait_for_object(&cluster.pods(), name, |pod| node(pod).is_some()).await;
}

#[tokio::test]
async fn a_hanging_binding_holds_only_its_capacity() {
    let mut cluster = TestCluster::with_node().await;
    cluster.inject_hangs(|uri| uri.contains("/pods/hang"));
    create_pod(&cluster, "hang1", "6").await;
    // This Pod does not fit, so its status is written.
    create_pod(&cluster, "hang2", "9").await;
    for name in ["small1", "small2"] {
        create_pod(&cluster, name, "1").await;
        wait_for_binding(&cluster, name).await;
    }
    create_pod(&cluster, "excess", "1").await;
    let is_decided = |pod: &Pod| condition(pod, "PodScheduled").is_some();
    assert_eq!(node(&wait_for_object(&cluster.pods(), "excess", is_decided).await), None);
}

#[tokio::test]
async fn a_binding_that_a_webhook_stops_leaves_its_capacity_to_others() {
    let cluster = TestCluster::with_node().await;
    let webhook = json!({
        "name": "dead.example.com",
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "clientConfig": {"service": {"namespace": "default", "name": "missing"}},
        "matchConditions": [{"name": "first", "expression": "request.name == 'first'"}],
        "rules": [{
            "apiGroups": [""],
            "apiVersions": ["v1"],
            "operations": ["CREATE"],
            "resources": ["pods/binding"],
        }],
    });
    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    create(&cluster, path, json!({"metadata": {"name": "dead"}, "webhooks": [webhook]})).await;
    create_pod(&cluster, "first", "8").await;
    create_pod(&cluster, "second", "8").await;
    wait_for_binding(&cluster, "second").await;
}

#[tokio::test]
async fn a_hanging_claim_does_not_block_other_claims() {
    let mut cluster = TestCluster::start().await;
    cluster.inject_hangs(|uri| uri.contains("/persistentvolumeclaims/hanging"));
    let volumes: Api<PersistentVolume> = Api::all(cluster.client.clone());
    for name in ["hanging", "other"] {
        let modes = json!(["ReadWriteOnce"]);
        let size = json!({"storage": "1Gi"});
        let spec = json!({"accessModes": modes, "capacity": size, "hostPath": {"path": "/v"}});
        let volume = json!({"metadata": {"name": name}, "spec": spec});
        create(&cluster, "/api/v1/persistentvolumes", volume).await;
        let spec = json!({"accessModes": modes, "resources": {"requests": size}});
        let claim = json!({"metadata": {"name": name}, "spec": spec});
        create(&cluster, "/api/v1/namespaces/default/persistentvolumeclaims", claim).await;
        wait_for_object(&volumes, name, |volume| volume.spec.as_ref().unwrap().claim_ref.is_some())
            .await;
    }
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(cluster.client.clone(), "default");
    wait_for_object(&claims, "other", |claim| claim.spec.as_ref().unwrap().volume_name.is_some())
        .await;
}
