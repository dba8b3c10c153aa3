//! Tests that a backlog in one namespace does not delay another (ADR 0029).
//!
//! All objects exist before the controllers start, and the other namespace's object is last by both
//! name and age.

use std::fmt::Debug;

use futures::{StreamExt, TryStreamExt, future::try_join_all};
use k8s_openapi::{
    NamespaceResourceScope,
    api::{batch::v1::Job, core::v1::ConfigMap},
};
use kube::{
    Resource, ResourceExt,
    api::{PostParams, WatchEvent, WatchParams},
};
use piecework_client::Api;
use piecework_codec::Codec;
use piecework_controllers::limits::JOB_WORKERS;
use serde_json::{Value, json};

use crate::cluster::{TIMEOUT, TestCluster, job, wait_for_list};

/// Several times the worker count.
const BACKLOG: usize = 5 * JOB_WORKERS;
const OTHER_NAMESPACE: &str = "kube-system";

/// Returns a cluster with stopped controllers and a backlog, and the last object's resource
/// version.
async fn cluster_with_backlog<K>(object: impl Fn(&str) -> Value) -> (TestCluster, String)
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + Codec,
{
    let mut cluster = TestCluster::start().await;
    cluster.stop_controllers();
    let create = async |namespace, name: String| {
        let object = piecework_codec::from_value(object(&name)).unwrap();
        Api::<K>::namespaced(cluster.client.clone(), namespace)
            .create(&PostParams::default(), &object)
            .await
    };
    try_join_all((0..BACKLOG).map(|number| create("default", format!("many-{number}"))))
        .await
        .unwrap();
    let version =
        create(OTHER_NAMESPACE, "other".into()).await.unwrap().resource_version().unwrap();
    (cluster, version)
}

#[tokio::test]
async fn job_syncs_are_fair_across_namespaces() {
    let (mut cluster, _) =
        cluster_with_backlog::<Job>(|name| job(name, None, json!({"suspend": true}))).await;
    cluster.restart_controllers();
    let is_synced =
        |job: &Job| job.status.as_ref().is_some_and(|status| status.conditions.is_some());
    let jobs =
        wait_for_list(&Api::all(cluster.client.clone()), |jobs| jobs.values().all(is_synced)).await;
    let version = |job: &Job| job.resource_version().unwrap().parse::<u64>().unwrap();
    let before = jobs.values().filter(|job| version(job) < version(&jobs["other"])).count();
    assert!(before < BACKLOG / 2, "{before}");
}

#[tokio::test]
async fn garbage_collection_is_fair_across_namespaces() {
    let missing_owner =
        json!([{"apiVersion": "batch/v1", "kind": "Job", "name": "gone", "uid": "gone"}]);
    let (mut cluster, version) = cluster_with_backlog::<ConfigMap>(
        |name| json!({"metadata": {"name": name, "ownerReferences": missing_owner}}),
    )
    .await;
    let changes = Api::<ConfigMap>::all(cluster.client.clone())
        .watch(&WatchParams::default(), &version)
        .await
        .unwrap();
    cluster.restart_controllers();
    let is_other = |change: &WatchEvent<ConfigMap>| {
        matches!(
            change,
            WatchEvent::Deleted(map) if map.name_any() == "other"
        )
    };
    let before = changes.try_take_while(|change| std::future::ready(Ok(!is_other(change)))).count();
    let before = tokio::time::timeout(TIMEOUT, before).await.unwrap();
    assert!(before < BACKLOG / 2, "{before}");
}
