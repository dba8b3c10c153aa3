//! Tests gangs with the Job controller and the scheduler together.

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::api::DeleteParams;
use piecework_api::pod::node;
use piecework_client::patch::{Patch, patch};
use piecework_reconcile::job::pods::is_active;
use serde_json::{Value, json};

use crate::{
    cluster::{TestCluster, is_finished, job},
    quota::create_quota,
};

/// Builds a gang whose Pods request one CPU each.
fn gang(name: &str, exit: Option<i32>, parallelism: u32, completions: u32) -> Value {
    let mut job = job(name, exit, json!({"parallelism": parallelism, "completions": completions}));
    job["spec"]["scheduling"] = json!({"schedulingPolicy": {"gang": {}}});
    job["spec"]["template"]["spec"]["containers"][0]["resources"] =
        json!({"requests": {"cpu": "1"}});
    job
}

async fn patch_spec(cluster: &TestCluster, spec: Value) {
    patch::<Job>(&cluster.jobs(), "a", "test", &Patch::Merge(json!({"spec": spec}))).await.unwrap();
}

async fn wait_for_bound(cluster: &TestCluster, count: usize) -> Vec<Pod> {
    let is_bound = |pod: &&Pod| is_active(pod) && node(pod).is_some();
    cluster.wait_for_pods(|pods| pods.iter().filter(is_bound).count() == count).await
}

#[tokio::test]
async fn the_last_wave_may_be_smaller_than_min_count() {
    let cluster = TestCluster::with_node().await;
    cluster.create_job(gang("a", Some(0), 8, 19)).await;
    assert_eq!(cluster.wait_for_job("a", is_finished).await.status.unwrap().succeeded, Some(19));
}

#[tokio::test]
async fn follows_changes_to_the_job_and_its_pods() {
    let cluster = TestCluster::with_node().await;
    cluster.create_job(gang("a", None, 9, 9)).await;
    cluster.wait_for_event("FailedScheduling").await;
    let pods = cluster.wait_for_pods(|pods| pods.len() == 9).await;
    assert!(pods.iter().all(|pod| node(pod).is_none()));

    let scheduling = json!({"schedulingPolicy": {"gang": {"minCount": 3}}});
    patch_spec(&cluster, json!({"scheduling": scheduling})).await;
    wait_for_bound(&cluster, 8).await;
    patch_spec(&cluster, json!({"suspend": true})).await;
    cluster.wait_for_pods(<[Pod]>::is_empty).await;
    patch_spec(&cluster, json!({"suspend": false, "parallelism": 3})).await;
    let name = wait_for_bound(&cluster, 3).await.remove(0).metadata.name.unwrap();

    cluster.pods().delete(&name, &DeleteParams::default()).await.unwrap();
    wait_for_bound(&cluster, 3).await;
}

#[tokio::test]
async fn gangs_do_not_split_a_quota() {
    let mut cluster = TestCluster::with_node().await;
    create_quota(&cluster, json!({"pods": "4"})).await;
    cluster.stop_controllers();
    for (name, size) in [("a", 5), ("b", 4), ("c", 4), ("d", 3)] {
        cluster.create_job(gang(name, Some(0), size, size)).await;
    }
    cluster.restart_controllers();
    for name in ["b", "c", "d"] {
        assert_eq!(cluster.wait_for_job(name, is_finished).await.status.unwrap().failed, None);
    }
    patch_spec(&cluster, json!({"parallelism": 4})).await;
    cluster.wait_for_job("a", is_finished).await;
}
