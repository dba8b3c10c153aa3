//! A Job whose Pods do not all fit into the namespace's quota.

use crate::cluster::{Cluster, SILENT_NODE, finished, job, list_when, object_when};
use k8s_openapi::api::core::v1::{Event, Pod, ResourceQuota};
use kube::api::{DeleteParams, PostParams};
use piecework_client::Api;
use piecework_client::patch::{Patch, patch};
use serde_json::{Value, json};
use std::collections::BTreeMap;

fn used(quota: &ResourceQuota, name: &str) -> Option<String> {
    quota.status.as_ref()?.used.as_ref()?.get(name).map(|amount| amount.0.clone())
}

async fn limit(cluster: &Cluster, hard: Value) -> Api<ResourceQuota> {
    let quotas: Api<ResourceQuota> = Api::namespaced(cluster.client.clone(), "default");
    let quota = piecework_codec::from_value(json!({"metadata": {"name": "q"}, "spec": {"hard": hard}})).unwrap();
    quotas.create(&PostParams::default(), &quota).await.unwrap();
    object_when(&quotas, "q", |quota| used(quota, "pods").is_some()).await;
    quotas
}

#[tokio::test]
async fn creation_resumes_when_the_quota_frees() {
    let cluster = Cluster::with_node().await;
    let quotas = limit(&cluster, json!({"pods": "2"})).await;
    cluster.create_job(job("wide", Some(0), json!({"parallelism": 6, "completions": 6}))).await;
    let message = cluster.told("FailedCreate").await;
    assert!(
        message.starts_with("Error creating: pods \"wide-\" is forbidden: exceeded quota: q, requested: pods=1, used: pods="),
        "{message}"
    );
    let done = cluster.job_when("wide", finished).await;
    assert_eq!(done.status.unwrap().succeeded, Some(6));
    object_when(&quotas, "q", |quota| used(quota, "pods").as_deref() == Some("0")).await;
}

/// The new limit takes effect by its event.
#[tokio::test]
async fn a_raised_limit_is_seen_at_once() {
    let cluster = Cluster::with_node().await;
    let quotas = limit(&cluster, json!({"pods": "1"})).await;
    cluster.create_job(job("two", None, json!({"parallelism": 2, "completions": 2}))).await;
    cluster.told("FailedCreate").await;
    patch::<ResourceQuota>(&quotas, "q", "test", &Patch::Merge(json!({"spec": {"hard": {"pods": "2"}}}))).await.unwrap();
    cluster.pods_when(|pods| pods.len() == 2).await;
    object_when(&quotas, "q", |quota| used(quota, "pods").as_deref() == Some("2")).await;
}

/// A Pod that cannot go, as on a lost node, makes room for another one, and no further room when it goes after all.
#[tokio::test]
async fn a_pod_that_should_be_gone_makes_room_once() {
    let cluster = Cluster::start().await;
    cluster.add_node(SILENT_NODE, "8").await;
    let quotas = limit(&cluster, json!({"pods": "1"})).await;
    let create = async |name: &str, finalizers: Value| {
        // Without a node, the Pod garbage collector would end it.
        let spec = json!({"nodeName": SILENT_NODE, "containers": [{"name": "c", "image": "perl"}]});
        let pod = piecework_codec::from_value(json!({"metadata": {"name": name, "finalizers": finalizers}, "spec": spec})).unwrap();
        cluster.pods().create(&PostParams::default(), &pod).await
    };
    create("held", json!(["example.com/held"])).await.unwrap();
    create("next", json!([])).await.unwrap_err();
    cluster.pods().delete("held", &DeleteParams::default().grace_period(0)).await.unwrap();
    // A changed limit has everything counted anew.
    let more = json!({"spec": {"hard": {"count/pods": "9"}}});
    patch::<ResourceQuota>(&quotas, "q", "test", &Patch::Merge(more)).await.unwrap();
    let counts = |quota: &ResourceQuota| ["count/pods", "pods"].map(|name| used(quota, name).unwrap_or_default());
    object_when(&quotas, "q", |quota| counts(quota) == ["1", "0"]).await;
    let held = cluster.pods().get("held").await.unwrap();
    assert_eq!(held.status.unwrap().phase.as_deref(), Some("Pending"), "it was not ended meanwhile");
    create("next", json!([])).await.unwrap();
    patch::<Pod>(&cluster.pods(), "held", "test", &Patch::Merge(json!({"metadata": {"finalizers": null}}))).await.unwrap();
    assert_eq!(counts(&quotas.get("q").await.unwrap()), ["1", "1"]);
}

/// How many Pods the controllers were refused.
fn refused(cluster: &Cluster) -> usize {
    let text = cluster.metrics.text();
    let lines =
        text.lines().filter(|line| line.starts_with("job_controller_job_pods_creation_total{") && line.contains("status=\"failed\""));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap()).sum()
}

/// Room for one wakes one: with all of them trying, refusals would grow with the square of the Jobs, and use up the Events of each.
#[tokio::test]
async fn jobs_take_turns_where_there_is_room_for_one() {
    const JOBS: usize = 30;
    let cluster = Cluster::with_node().await;
    limit(&cluster, json!({"pods": "1"})).await;
    for number in 0..JOBS {
        cluster.create_job(job(&format!("turn-{number}"), Some(0), json!({}))).await;
    }
    let events: Api<Event> = Api::namespaced(cluster.client.clone(), "default");
    let completed =
        |events: &BTreeMap<String, Event>| events.values().filter(|event| event.reason.as_deref() == Some("Completed")).count() == JOBS;
    list_when(&events, completed).await;
    let refused = refused(&cluster);
    assert!(refused <= 3 * JOBS, "{refused}");
}

/// A change of its own Pods is no reason to ask again.
#[tokio::test]
async fn a_wide_job_asks_when_there_is_room() {
    const PODS: usize = 12;
    let cluster = Cluster::with_node().await;
    limit(&cluster, json!({"pods": "1"})).await;
    cluster.create_job(job("wide", Some(0), json!({"parallelism": 4, "completions": PODS}))).await;
    let done = cluster.job_when("wide", finished).await;
    assert_eq!(done.status.unwrap().succeeded, Some(PODS as i32));
    let refused = refused(&cluster);
    assert!(refused <= 3 * PODS, "{refused}");
}
