//! What waits in one namespace is not in the way of another (ADR 0029). Here all of it is there before the controllers are, and the one
//! that must not wait comes last, by name and by age.

use crate::cluster::{Cluster, PATIENCE, job, list_when};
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
use std::fmt::Debug;

/// Several times what is worked on at once.
const MANY: usize = 5 * JOB_WORKERS;
const OTHER: &str = "kube-system";

/// Out: the cluster, without controllers, and the version of the last object.
async fn piled_up<K>(object: impl Fn(&str) -> Value) -> (Cluster, String)
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + Codec,
{
    let mut cluster = Cluster::start().await;
    cluster.stop_controllers();
    let create = async |namespace, name: String| {
        let object = piecework_codec::from_value(object(&name)).unwrap();
        Api::<K>::namespaced(cluster.client.clone(), namespace).create(&PostParams::default(), &object).await
    };
    try_join_all((0..MANY).map(|number| create("default", format!("many-{number}")))).await.unwrap();
    let version = create(OTHER, "other".into()).await.unwrap().resource_version().unwrap();
    (cluster, version)
}

#[tokio::test]
async fn jobs_take_turns() {
    let (mut cluster, _) = piled_up::<Job>(|name| job(name, None, json!({"suspend": true}))).await;
    cluster.restart_controllers();
    let is_seen = |job: &Job| job.status.as_ref().is_some_and(|status| status.conditions.is_some());
    let jobs = list_when(&Api::all(cluster.client.clone()), |jobs| jobs.values().all(is_seen)).await;
    let version = |job: &Job| job.resource_version().unwrap().parse::<u64>().unwrap();
    let before = jobs.values().filter(|job| version(job) < version(&jobs["other"])).count();
    assert!(before < MANY / 2, "{before}");
}

#[tokio::test]
async fn garbage_takes_turns() {
    let gone = json!([{"apiVersion": "batch/v1", "kind": "Job", "name": "gone", "uid": "gone"}]);
    let (mut cluster, version) = piled_up::<ConfigMap>(|name| json!({"metadata": {"name": name, "ownerReferences": gone}})).await;
    let changes = Api::<ConfigMap>::all(cluster.client.clone()).watch(&WatchParams::default(), &version).await.unwrap();
    cluster.restart_controllers();
    let is_other = |change: &WatchEvent<ConfigMap>| matches!(change, WatchEvent::Deleted(map) if map.name_any() == "other");
    let before = changes.try_take_while(|change| std::future::ready(Ok(!is_other(change)))).count();
    let before = tokio::time::timeout(PATIENCE, before).await.unwrap();
    assert!(before < MANY / 2, "{before}");
}
