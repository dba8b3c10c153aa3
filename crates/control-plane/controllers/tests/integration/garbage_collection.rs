//! Tests for cascading deletion and namespace cleanup.

use std::sync::Arc;

use futures::TryStreamExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Pod};
use kube::{
    api::{DeleteParams, ListParams, PostParams, WatchEvent, WatchParams},
    core::{ApiResource, DynamicObject},
};
use piecework_api::kinds;
use piecework_batch_api::team::ACCOUNT_ANNOTATION;
use piecework_client::{
    Api,
    clock::{Clock, SystemClock},
};
use piecework_reconcile::{
    namespace::FINALIZER_TIMEOUT,
    ownership::{TRACKING_FINALIZER, controller, has_finalizer},
};
use serde_json::{Value, json};

use crate::{
    cluster::{TIMEOUT, TestCluster, is_finished, job, wait_for_list, wait_for_object},
    custom_resources::build_definition,
};

fn has_running(pods: &[Pod], count: usize) -> bool {
    pods.iter()
        .filter(|pod| {
            pod.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Running"))
        })
        .count()
        == count
}

async fn wait_for_job_deletion(cluster: &TestCluster, name: &str) {
    wait_for_list(&cluster.jobs(), |jobs| !jobs.contains_key(name)).await;
}

#[tokio::test]
async fn background_deletion_deletes_running_pods() {
    let cluster = TestCluster::with_node().await;
    cluster.create_job(job("a", None, json!({"parallelism": 3, "completions": 3}))).await;
    cluster.wait_for_pods(|pods| has_running(pods, 3)).await;
    cluster.jobs().delete("a", &DeleteParams::background()).await.unwrap();
    wait_for_job_deletion(&cluster, "a").await;
    cluster.wait_for_pods(|pods| pods.is_empty()).await;
}

#[tokio::test]
async fn foreground_deletion_waits_for_the_pods() {
    let cluster = TestCluster::with_node().await;
    cluster.create_job(job("a", None, json!({"parallelism": 2, "completions": 2}))).await;
    cluster.wait_for_pods(|pods| has_running(pods, 2)).await;
    cluster.jobs().delete("a", &DeleteParams::foreground()).await.unwrap();
    wait_for_job_deletion(&cluster, "a").await;
    assert!(
        cluster.wait_for_pods(|_| true).await.is_empty(),
        "the Pods should be deleted before the Job"
    );
}

#[tokio::test]
async fn new_job_adopts_orphaned_pods() {
    let cluster = TestCluster::with_node().await;
    let old = cluster.create_job(job("old", None, json!({}))).await;
    cluster.wait_for_pods(|pods| has_running(pods, 1)).await;
    cluster.jobs().delete("old", &DeleteParams::orphan()).await.unwrap();
    wait_for_job_deletion(&cluster, "old").await;
    let is_orphaned = |pod: &Pod| {
        controller(&pod.metadata).is_none()
            && !has_finalizer(&pod.metadata, TRACKING_FINALIZER)
            && pod.metadata.deletion_timestamp.is_none()
    };
    let pods = cluster.wait_for_pods(|pods| pods.len() == 1 && is_orphaned(&pods[0])).await;
    let spec = old.spec.unwrap();
    let labels = spec.template.metadata.unwrap().labels;
    let mut new = job("new", None, json!({"manualSelector": true, "selector": spec.selector}));
    new["spec"]["template"]["metadata"]["labels"] = json!(labels);
    cluster.create_job(new).await;
    let name = pods[0].metadata.name.clone().unwrap();
    let adopted = wait_for_object(&cluster.pods(), &name, |pod| {
        controller(&pod.metadata).is_some_and(|owner| owner.name == "new")
    })
    .await;
    assert!(has_finalizer(&adopted.metadata, TRACKING_FINALIZER));
    cluster
        .wait_for_job("new", |job| {
            job.status.as_ref().is_some_and(|status| status.active == Some(1))
        })
        .await;
    assert_eq!(cluster.wait_for_pods(|_| true).await.len(), 1);
}

#[tokio::test]
async fn deleting_pods_of_a_finished_job_changes_nothing() {
    let cluster = TestCluster::with_node().await;
    cluster.create_job(job("a", Some(0), json!({}))).await;
    let before = cluster.wait_for_job("a", is_finished).await;
    let pod = cluster.wait_for_pods(|pods| pods.len() == 1).await.remove(0);
    cluster
        .pods()
        .delete(pod.metadata.name.as_ref().unwrap(), &DeleteParams::default())
        .await
        .unwrap();
    cluster.wait_for_pods(|pods| pods.is_empty()).await;
    // A second Job completes after the first one saw the deletion, in the same queue.
    cluster.create_job(job("b", Some(0), json!({}))).await;
    cluster.wait_for_job("b", is_finished).await;
    assert_eq!(cluster.jobs().get("a").await.unwrap(), before);
}

#[tokio::test]
async fn deleting_namespace_deletes_its_contents() {
    let cluster = TestCluster::with_node().await;
    let namespaces: Api<Namespace> = Api::all(cluster.client.clone());
    let namespace = piecework_codec::from_value(json!({"metadata": {"name": "work"}})).unwrap();
    namespaces.create(&PostParams::default(), &namespace).await.unwrap();
    let jobs: Api<k8s_openapi::api::batch::v1::Job> =
        Api::namespaced(cluster.client.clone(), "work");
    jobs.create(
        &PostParams::default(),
        &piecework_codec::from_value(job("a", None, json!({"parallelism": 2, "completions": 2})))
            .unwrap(),
    )
    .await
    .unwrap();
    let pods: Api<Pod> = Api::namespaced(cluster.client.clone(), "work");
    wait_for_list(&pods, |pods| has_running(&pods.values().cloned().collect::<Vec<_>>(), 2)).await;
    let roles: Api<k8s_openapi::api::rbac::v1::Role> =
        Api::namespaced(cluster.client.clone(), "work");
    for name in ["read only", "who?", "a#b"] {
        roles
            .create(
                &PostParams::default(),
                &piecework_codec::from_value(json!({"metadata": {"name": name}})).unwrap(),
            )
            .await
            .unwrap();
    }
    namespaces.delete("work", &DeleteParams::default()).await.unwrap();
    wait_for_list(&namespaces, |objects| !objects.contains_key("work")).await;
    assert!(pods.list(&Default::default()).await.unwrap().items.is_empty());
    assert!(jobs.list(&Default::default()).await.unwrap().items.is_empty());
}

#[tokio::test]
async fn finalizers_delay_the_removal_of_a_member_only_for_a_time() {
    struct LateClock;
    impl Clock for LateClock {
        fn now(&self) -> Timestamp {
            SystemClock.now() + FINALIZER_TIMEOUT
        }
    }

    let mut cluster = TestCluster::start().await;
    let namespaces: Api<Namespace> = Api::all(cluster.client.clone());
    for (name, annotations) in
        [("other", json!({})), ("member", json!({ACCOUNT_ANNOTATION: "alice:1001"}))]
    {
        let namespace = json!({"metadata": {"name": name, "annotations": annotations}});
        let namespace = piecework_codec::from_value(namespace).unwrap();
        namespaces.create(&PostParams::default(), &namespace).await.unwrap();
        let maps: Api<ConfigMap> = Api::namespaced(cluster.client.clone(), name);
        let map = json!({"metadata": {"name": "kept", "finalizers": ["a.example/b"]}});
        let map = piecework_codec::from_value(map).unwrap();
        maps.create(&PostParams::default(), &map).await.unwrap();
        namespaces.delete(name, &DeleteParams::default()).await.unwrap();
        wait_for_object(&maps, "kept", |map| map.metadata.deletion_timestamp.is_some()).await;
    }

    cluster.stop_controllers();
    let controllers =
        piecework_controllers::run(cluster.client.clone(), Arc::new(LateClock), Default::default());
    let controllers = tokio::spawn(controllers);
    wait_for_list(&namespaces, |objects| !objects.contains_key("member")).await;
    controllers.abort();
    let maps: Api<ConfigMap> = Api::namespaced(cluster.client.clone(), "other");
    maps.get("kept").await.unwrap();
}

/// An object of every kind, with a name only if the kind prescribes one.
fn samples() -> Vec<(&'static str, &'static str, Value)> {
    let template =
        json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}});
    let role = |kind: &str| {
        json!({
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": kind, "name": "r"},
        })
    };
    let size = json!({"storage": "1Gi"});
    let workload = |selector: Value| {
        let template = json!({
            "metadata": {"labels": {"a": "b"}},
            "spec": {"containers": [{"name": "c", "image": "i"}]},
        });
        json!({"spec": {"replicas": 0, "selector": selector, "template": template}})
    };
    vec![
        (
            "autoscaling/v2",
            "HorizontalPodAutoscaler",
            json!({
                "spec": {"maxReplicas": 2, "scaleTargetRef": {"kind": "Deployment", "name": "d"}},
            }),
        ),
        ("networking.k8s.io/v1", "Ingress", json!({"spec": {"rules": [{"host": "example.com"}]}})),
        ("networking.k8s.io/v1", "IngressClass", json!({"spec": {"controller": "example.com/c"}})),
        ("node.k8s.io/v1", "RuntimeClass", json!({"handler": "runc"})),
        ("networking.k8s.io/v1", "NetworkPolicy", json!({})),
        ("v1", "ConfigMap", json!({})),
        ("v1", "Endpoints", json!({})),
        (
            "v1",
            "Event",
            json!({"involvedObject": {"kind": "Pod", "namespace": "default", "name": "p"}}),
        ),
        ("v1", "LimitRange", json!({"spec": {"limits": []}})),
        ("v1", "Namespace", json!({})),
        ("v1", "Node", json!({})),
        (
            "v1",
            "PersistentVolumeClaim",
            json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": size}}}),
        ),
        (
            "v1",
            "PersistentVolume",
            json!({
                "spec": {
                    "accessModes": ["ReadWriteOnce"],
                    "capacity": size,
                    "hostPath": {"path": "/x"},
                },
            }),
        ),
        ("v1", "Pod", template.clone()),
        ("v1", "PodTemplate", json!({"template": template})),
        ("v1", "ReplicationController", workload(json!({"a": "b"}))),
        ("v1", "ResourceQuota", json!({"spec": {}})),
        ("v1", "Secret", json!({})),
        ("v1", "ServiceAccount", json!({})),
        ("v1", "Service", json!({"spec": {"ports": [{"port": 80}]}})),
        ("apps/v1", "ControllerRevision", json!({"revision": 1, "data": {}})),
        ("apps/v1", "Deployment", workload(json!({"matchLabels": {"a": "b"}}))),
        ("apps/v1", "ReplicaSet", workload(json!({"matchLabels": {"a": "b"}}))),
        ("apps/v1", "StatefulSet", workload(json!({"matchLabels": {"a": "b"}}))),
        ("batch/v1", "Job", json!({"spec": {"template": template}})),
        (
            "batch/v1",
            "CronJob",
            json!({
                "spec": {"schedule": "@yearly", "jobTemplate": {"spec": {"template": template}}},
            }),
        ),
        ("coordination.k8s.io/v1", "Lease", json!({"spec": {}})),
        ("policy/v1", "PodDisruptionBudget", json!({"spec": {}})),
        ("rbac.authorization.k8s.io/v1", "Role", json!({"rules": []})),
        ("rbac.authorization.k8s.io/v1", "RoleBinding", role("Role")),
        ("rbac.authorization.k8s.io/v1", "ClusterRole", json!({"rules": []})),
        ("rbac.authorization.k8s.io/v1", "ClusterRoleBinding", role("ClusterRole")),
        ("discovery.k8s.io/v1", "EndpointSlice", json!({"addressType": "IPv4", "endpoints": []})),
        ("scheduling.k8s.io/v1", "PriorityClass", json!({"value": 1})),
        ("storage.k8s.io/v1", "StorageClass", json!({"provisioner": "p"})),
        ("admissionregistration.k8s.io/v1", "MutatingWebhookConfiguration", json!({})),
        ("admissionregistration.k8s.io/v1", "ValidatingWebhookConfiguration", json!({})),
        ("apiextensions.k8s.io/v1", "CustomResourceDefinition", build_definition("Widget")),
        (
            "apiregistration.k8s.io/v1",
            "APIService",
            json!({
                "metadata": {"name": "v1.example.org"},
                "spec": {
                    "group": "example.org",
                    "version": "v1",
                    "groupPriorityMinimum": 1,
                    "versionPriority": 1,
                },
            }),
        ),
    ]
}

async fn wait_for_deletion(api: &Api<DynamicObject>, name: &str) {
    let selector = format!("metadata.name={name}");
    let list = api.list(&ListParams::default().fields(&selector)).await.unwrap();
    if list.items.is_empty() {
        return;
    }
    let version = list.metadata.resource_version.unwrap();
    let mut changes = std::pin::pin!(
        api.watch(&WatchParams::default().fields(&selector), &version).await.unwrap()
    );
    loop {
        let change = tokio::time::timeout(TIMEOUT, changes.try_next()).await;
        let change =
            change.unwrap_or_else(|_| panic!("timed out waiting for deletion: {:?}", list.items));
        if let Some(WatchEvent::Deleted(_)) = change.unwrap() {
            return;
        }
    }
}

/// Foreground and orphan deletion add a finalizer that only the garbage collector removes, so it
/// must watch every kind.
#[tokio::test]
async fn deletes_every_kind_with_every_policy() {
    let cluster = TestCluster::start().await;
    // `events.k8s.io` is an alias of core Events. A CSR would need a key, and is watched like any
    // other untyped kind.
    let excluded =
        [("events.k8s.io", "Event"), ("certificates.k8s.io", "CertificateSigningRequest")];
    let samples = samples();
    assert_eq!(samples.len() + excluded.len(), kinds::preferred_kinds().count());
    for (policy, parameters) in
        [("foreground", DeleteParams::foreground()), ("orphan", DeleteParams::orphan())]
    {
        for (api_version, kind_name, body) in &samples {
            let kind = kinds::by_kind(api_version, kind_name).unwrap();
            let resource = ApiResource {
                group: kind.group.to_string(),
                version: kind.version.to_string(),
                api_version: kind.api_version(),
                kind: kind.kind.to_string(),
                plural: kind.plural.to_string(),
            };
            let client = cluster.client.clone();
            let api: Api<DynamicObject> = if kind.is_namespaced() {
                Api::namespaced_with(client, "default", &resource)
            } else {
                Api::all_with(client, &resource)
            };
            let mut object = body.clone();
            (object["apiVersion"], object["kind"]) = (json!(api_version), json!(kind_name));
            let name = body["metadata"]["name"].as_str().unwrap_or(policy);
            object["metadata"] = json!({"name": name});
            api.create(&PostParams::default(), &piecework_codec::from_value(object).unwrap())
                .await
                .unwrap();
            api.delete(name, &parameters).await.unwrap();
            wait_for_deletion(&api, name).await;
        }
    }
}

#[tokio::test]
async fn deletes_ownership_cycle() {
    let cluster = TestCluster::start().await;
    let api: Api<ConfigMap> = Api::default_namespaced(cluster.client.clone());
    let create = async |name: &str| {
        let object = piecework_codec::from_value(json!({"metadata": {"name": name}})).unwrap();
        api.create(&PostParams::default(), &object).await.unwrap()
    };
    let first = create("one").await;
    let second = create("other").await;
    for (mut owned, owner) in [(first.clone(), &second), (second.clone(), &first)] {
        let name = &owner.metadata.name;
        let uid = &owner.metadata.uid;
        let reference = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "name": name,
            "uid": uid,
            "blockOwnerDeletion": true,
        });
        owned.metadata.owner_references = serde_json::from_value(json!([reference])).unwrap();
        let name = owned.metadata.name.clone().unwrap();
        api.replace(&name, &PostParams::default(), &owned).await.unwrap();
    }
    api.delete("one", &DeleteParams::foreground()).await.unwrap();
    wait_for_list(&api, |objects| !objects.contains_key("one") && !objects.contains_key("other"))
        .await;
}

#[tokio::test]
async fn cycles_and_invalid_references_do_not_block_deletion() {
    let mut cluster = TestCluster::start().await;
    cluster.stop_controllers();
    let api: Api<ConfigMap> = Api::default_namespaced(cluster.client.clone());
    // (object, owner, kind in the reference)
    let rows = [
        ("a", "b", "ConfigMap"),
        ("b", "a", "ConfigMap"),
        ("own", "own", "ConfigMap"),
        ("mistaken", "own", "Map"),
    ];
    for (name, ..) in rows {
        api.create(
            &PostParams::default(),
            &piecework_codec::from_value(json!({"metadata": {"name": name}})).unwrap(),
        )
        .await
        .unwrap();
    }
    for (name, owner, kind) in rows {
        let uid = api.get(owner).await.unwrap().metadata.uid;
        let reference = json!({
            "apiVersion": "v1",
            "kind": kind,
            "name": owner,
            "uid": uid,
            "blockOwnerDeletion": true,
        });
        api.patch(
            name,
            &Default::default(),
            &kube::api::Patch::Merge(json!({"metadata": {"ownerReferences": [reference]}})),
        )
        .await
        .unwrap();
    }
    for name in ["a", "b", "own"] {
        api.delete(name, &DeleteParams::foreground()).await.unwrap();
    }
    cluster.restart_controllers();
    wait_for_list(&api, |objects| {
        ["a", "b", "own"].iter().all(|name| !objects.contains_key(*name))
    })
    .await;
}

/// spec/api.md 6.6: such an owner counts as absent, and a warning is published.
#[tokio::test]
async fn cross_namespace_owner_is_absent() {
    let cluster = TestCluster::start().await;
    let namespaces: Api<Namespace> = Api::all(cluster.client.clone());
    let namespace = piecework_codec::from_value(json!({"metadata": {"name": "work"}})).unwrap();
    namespaces.create(&PostParams::default(), &namespace).await.unwrap();
    let other_namespace: Api<ConfigMap> = Api::namespaced(cluster.client.clone(), "work");
    let owner = other_namespace
        .create(
            &PostParams::default(),
            &piecework_codec::from_value(json!({"metadata": {"name": "owner"}})).unwrap(),
        )
        .await
        .unwrap();
    let default_namespace: Api<ConfigMap> = Api::default_namespaced(cluster.client.clone());
    let reference = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "name": "owner",
        "uid": owner.metadata.uid,
    });
    let owned = piecework_codec::from_value(
        json!({"metadata": {"name": "owned", "ownerReferences": [reference]}}),
    )
    .unwrap();
    default_namespace.create(&PostParams::default(), &owned).await.unwrap();
    wait_for_list(&default_namespace, |objects| !objects.contains_key("owned")).await;
    assert!(
        cluster
            .wait_for_event("OwnerRefInvalidNamespace")
            .await
            .ends_with("does not exist in namespace \"default\"")
    );
}

#[tokio::test]
async fn warns_about_namespaced_owner_of_cluster_object() {
    let cluster = TestCluster::start().await;
    let owners: Api<ConfigMap> = Api::default_namespaced(cluster.client.clone());
    let owner = owners
        .create(
            &PostParams::default(),
            &piecework_codec::from_value(json!({"metadata": {"name": "owner"}})).unwrap(),
        )
        .await
        .unwrap();
    let uid = owner.metadata.uid.unwrap();
    // Once this object is collected, the owner is in the collector's cache.
    let absent =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "absent", "uid": "absent"});
    let later = piecework_codec::from_value(
        json!({"metadata": {"name": "later", "ownerReferences": [absent]}}),
    )
    .unwrap();
    owners.create(&PostParams::default(), &later).await.unwrap();
    wait_for_list(&owners, |objects| !objects.contains_key("later")).await;
    let reference = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": uid});
    let owned = piecework_codec::from_value(
        json!({"metadata": {"name": "owned", "ownerReferences": [reference]}}),
    )
    .unwrap();
    let namespaces: Api<Namespace> = Api::all(cluster.client.clone());
    namespaces.create(&PostParams::default(), &owned).await.unwrap();
    let expected = format!(
        "ownerRef [v1/ConfigMap, namespace: , name: owner, uid: {uid}] does not exist in \
         namespace \"\""
    );
    assert_eq!(cluster.wait_for_event("OwnerRefInvalidNamespace").await, expected);
}
