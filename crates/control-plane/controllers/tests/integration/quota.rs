//! Tests for Jobs that exceed a ResourceQuota.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Event, Pod, ResourceQuota};
use kube::api::{DeleteParams, PostParams};
use piecework_client::{
    Api,
    patch::{Patch, patch},
};
use serde_json::{Value, json};

use crate::cluster::{SILENT_NODE, TestCluster, is_finished, job, wait_for_list, wait_for_object};

fn get_usage(quota: &ResourceQuota, name: &str) -> Option<String> {
    quota.status.as_ref()?.used.as_ref()?.get(name).map(|amount| amount.0.clone())
}

pub async fn create_quota(cluster: &TestCluster, hard: Value) -> Api<ResourceQuota> {
    let quotas: Api<ResourceQuota> = Api::namespaced(cluster.client.clone(), "default");
    let quota =
        piecework_codec::from_value(json!({"metadata": {"name": "q"}, "spec": {"hard": hard}}))
            .unwrap();
    quotas.create(&PostParams::default(), &quota).await.unwrap();
    wait_for_object(&quotas, "q", |quota| get_usage(quota, "pods").is_some()).await;
    quotas
}

#[tokio::test]
async fn creation_resumes_when_the_quota_frees() {
    let cluster = TestCluster::with_node().await;
    let quotas = create_quota(&cluster, json!({"pods": "2"})).await;
    cluster.create_job(job("wide", Some(0), json!({"parallelism": 6, "completions": 6}))).await;
    let message = cluster.wait_for_event("FailedCreate").await;
    assert!(
        message.starts_with(
            "Error creating: pods \"wide-\" is forbidden: exceeded quota: q, \
             requested: pods=1, used: pods="
        ),
        "{message}"
    );
    let done = cluster.wait_for_job("wide", is_finished).await;
    assert_eq!(done.status.unwrap().succeeded, Some(6));
    wait_for_object(&quotas, "q", |quota| get_usage(quota, "pods").as_deref() == Some("0")).await;
}

/// The quota update wakes the Job.
#[tokio::test]
async fn raising_limit_resumes_creation() {
    let cluster = TestCluster::with_node().await;
    let quotas = create_quota(&cluster, json!({"pods": "1"})).await;
    cluster.create_job(job("two", None, json!({"parallelism": 2, "completions": 2}))).await;
    cluster.wait_for_event("FailedCreate").await;
    patch::<ResourceQuota>(
        &quotas,
        "q",
        "test",
        &Patch::Merge(json!({"spec": {"hard": {"pods": "2"}}})),
    )
    .await
    .unwrap();
    cluster.wait_for_pods(|pods| pods.len() == 2).await;
    wait_for_object(&quotas, "q", |quota| get_usage(quota, "pods").as_deref() == Some("2")).await;
}

/// A Pod stuck in deletion, as on a lost node, releases its quota exactly once.
#[tokio::test]
async fn stuck_pod_releases_quota_once() {
    let cluster = TestCluster::start().await;
    cluster.add_node(SILENT_NODE, "8").await;
    let quotas = create_quota(&cluster, json!({"pods": "1"})).await;
    let create = async |name: &str, finalizers: Value| {
        // Without a node, the Pod garbage collector would fail the Pod.
        let spec = json!({"nodeName": SILENT_NODE, "containers": [{"name": "c", "image": "perl"}]});
        let pod = piecework_codec::from_value(
            json!({"metadata": {"name": name, "finalizers": finalizers}, "spec": spec}),
        )
        .unwrap();
        cluster.pods().create(&PostParams::default(), &pod).await
    };
    create("held", json!(["example.com/held"])).await.unwrap();
    create("next", json!([])).await.unwrap_err();
    cluster.pods().delete("held", &DeleteParams::default().grace_period(0)).await.unwrap();
    // Changing a limit triggers a recount.
    let update = json!({"spec": {"hard": {"count/pods": "9"}}});
    patch::<ResourceQuota>(&quotas, "q", "test", &Patch::Merge(update)).await.unwrap();
    let counts = |quota: &ResourceQuota| {
        ["count/pods", "pods"].map(|name| get_usage(quota, name).unwrap_or_default())
    };
    wait_for_object(&quotas, "q", |quota| counts(quota) == ["1", "0"]).await;
    let stuck_pod = cluster.pods().get("held").await.unwrap();
    assert_eq!(
        stuck_pod.status.unwrap().phase.as_deref(),
        Some("Pending"),
        "the Pod should not have finished"
    );
    create("next", json!([])).await.unwrap();
    patch::<Pod>(
        &cluster.pods(),
        "held",
        "test",
        &Patch::Merge(json!({"metadata": {"finalizers": null}})),
    )
    .await
    .unwrap();
    assert_eq!(counts(&quotas.get("q").await.unwrap()), ["1", "1"]);
}

/// Returns the number of failed Pod creations.
fn count_rejections(cluster: &TestCluster) -> usize {
    let text = cluster.metrics.encode();
    let lines = text.lines().filter(|line| {
        line.starts_with("job_controller_job_pods_creation_total{")
            && line.contains("status=\"failed\"")
    });
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap()).sum()
}

/// If all Jobs retried whenever quota was freed, rejections would be quadratic and exhaust the
/// Event rate limits.
#[tokio::test]
async fn freed_quota_wakes_one_job_at_a_time() {
    const JOBS: usize = 30;
    let cluster = TestCluster::with_node().await;
    create_quota(&cluster, json!({"pods": "1"})).await;
    for number in 0..JOBS {
        cluster.create_job(job(&format!("turn-{number}"), Some(0), json!({}))).await;
    }
    let events: Api<Event> = Api::namespaced(cluster.client.clone(), "default");
    let completed = |events: &BTreeMap<String, Event>| {
        events.values().filter(|event| event.reason.as_deref() == Some("Completed")).count() == JOBS
    };
    wait_for_list(&events, completed).await;
    let rejections = count_rejections(&cluster);
    assert!(rejections <= 3 * JOBS, "{rejections}");
}

/// Changes to the Job's own Pods must not trigger a retry.
#[tokio::test]
async fn parallel_job_retries_only_when_quota_is_freed() {
    const PODS: usize = 12;
    let cluster = TestCluster::with_node().await;
    create_quota(&cluster, json!({"pods": "1"})).await;
    cluster.create_job(job("wide", Some(0), json!({"parallelism": 4, "completions": PODS}))).await;
    let done = cluster.wait_for_job("wide", is_finished).await;
    assert_eq!(done.status.unwrap().succeeded, Some(PODS as i32));
    let rejections = count_rejections(&cluster);
    assert!(rejections <= 3 * PODS, "{rejections}");
}
