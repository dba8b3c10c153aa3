//! Job integration tests.

use futures::TryStreamExt;
use k8s_openapi::api::core::v1::Pod;
use kube::api::WatchParams;
use piecework_client::patch::{Patch, patch};
use piecework_controllers::limits::HIGH_LOAD_JOBS;
use piecework_reconcile::ownership::{TRACKING_FINALIZER, controller, has_finalizer};
use serde_json::json;

use crate::cluster::{TestCluster, is_finished, job, list_true_conditions, wait_for_object};

#[tokio::test]
async fn one_pod_completes() {
    let cluster = TestCluster::with_node().await;
    cluster.create_job(job("pi", Some(0), json!({}))).await;
    let done = cluster.wait_for_job("pi", is_finished).await;
    assert_eq!(list_true_conditions(&done), ["SuccessCriteriaMet", "Complete"]);
    let status = done.status.unwrap();
    assert_eq!(
        (status.succeeded, status.failed, status.active, status.ready, status.terminating),
        (Some(1), None, None, Some(0), Some(0))
    );
    assert!(status.completion_time.is_some() && status.start_time.is_some());
    let pods = cluster.wait_for_pods(|pods| pods.len() == 1).await;
    assert!(!has_finalizer(&pods[0].metadata, TRACKING_FINALIZER));
    assert!(pods[0].metadata.name.as_ref().unwrap().starts_with("pi-"));
    assert_eq!(
        cluster.wait_for_event("SuccessfulCreate").await,
        format!("Created pod: {}", pods[0].metadata.name.as_ref().unwrap())
    );
    assert_eq!(cluster.wait_for_event("Completed").await, "Job completed");
    assert!(cluster.wait_for_event("Scheduled").await.ends_with("to node-1"));
}

#[tokio::test]
async fn counts_each_completion_once() {
    let cluster = TestCluster::with_node().await;
    cluster.create_job(job("many", Some(0), json!({"completions": 40, "parallelism": 7}))).await;
    let done = cluster.wait_for_job("many", is_finished).await;
    assert_eq!(done.status.unwrap().succeeded, Some(40));
    assert_eq!(cluster.wait_for_pods(|_| true).await.len(), 40);
}

/// Under load the first status is deferred, and without a node no Pod event triggers it.
#[tokio::test]
async fn writes_deferred_first_status_under_load() {
    let mut cluster = TestCluster::start().await;
    cluster.stop_controllers();
    let job_count = 4 * HIGH_LOAD_JOBS;
    for number in 0..job_count {
        cluster.create_job(job(&format!("job-{number}"), Some(0), json!({}))).await;
    }
    cluster.restart_controllers();
    for number in 0..job_count {
        let status = cluster
            .wait_for_job(&format!("job-{number}"), |job| {
                job.status.as_ref().is_some_and(|status| status.active == Some(1))
            })
            .await
            .status;
        assert!(status.unwrap().start_time.is_some());
    }
    assert_eq!(cluster.wait_for_pods(|_| true).await.len(), job_count);
}

#[tokio::test]
async fn fails_at_backoff_limit() {
    let cluster = TestCluster::with_node().await;
    cluster.create_job(job("bad", Some(1), json!({"backoffLimit": 2}))).await;
    let done = cluster.wait_for_job("bad", is_finished).await;
    assert_eq!(list_true_conditions(&done), ["FailureTarget", "Failed"]);
    let status = done.status.unwrap();
    assert_eq!((status.failed, status.completion_time), (Some(3), None));
    assert_eq!(
        cluster.wait_for_event("BackoffLimitExceeded").await,
        "Job has reached the specified backoff limit"
    );
    assert_eq!(cluster.wait_for_pods(|_| true).await.len(), 3);
}

#[tokio::test]
async fn deadline_terminates_running_pods() {
    let cluster = TestCluster::with_node().await;
    cluster
        .create_job(job(
            "slow",
            None,
            json!({"activeDeadlineSeconds": 1, "parallelism": 3, "completions": 6}),
        ))
        .await;
    let done = cluster.wait_for_job("slow", is_finished).await;
    let status = done.status.unwrap();
    assert_eq!((status.failed, status.active, status.terminating), (Some(3), None, Some(0)));
    assert_eq!(status.conditions.unwrap()[1].reason.as_deref(), Some("DeadlineExceeded"));
    cluster.wait_for_pods(|pods| pods.is_empty()).await;
}

/// Pods without labels cannot be created, but the deadline still applies.
#[tokio::test]
async fn deadline_fails_job_without_pods() {
    let cluster = TestCluster::with_node().await;
    cluster
        .create_job(job(
            "bare",
            Some(0),
            json!({"manualSelector": true, "selector": {}, "activeDeadlineSeconds": 1}),
        ))
        .await;
    cluster
        .wait_for_job("bare", |job| {
            job.status.as_ref().is_some_and(|status| status.start_time.is_some())
        })
        .await;
    let done = cluster.wait_for_job("bare", is_finished).await;
    assert_eq!(
        done.status.unwrap().conditions.unwrap()[1].reason.as_deref(),
        Some("DeadlineExceeded")
    );
}

#[tokio::test]
async fn parallelism_changes_while_running() {
    let cluster = TestCluster::with_node().await;
    cluster.create_job(job("wide", None, json!({"parallelism": 4, "completions": 10}))).await;
    let has_active = |expected: i32| {
        move |job: &k8s_openapi::api::batch::v1::Job| {
            job.status
                .as_ref()
                .is_some_and(|s| s.active.unwrap_or(0) == expected && s.terminating == Some(0))
        }
    };
    cluster.wait_for_job("wide", has_active(4)).await;
    for parallelism in [1, 6, 0] {
        let document = Patch::Merge(json!({"spec": {"parallelism": parallelism}}));
        patch::<k8s_openapi::api::batch::v1::Job>(&cluster.jobs(), "wide", "test", &document)
            .await
            .unwrap();
        let job = cluster.wait_for_job("wide", has_active(parallelism)).await;
        assert_eq!(job.status.unwrap().failed, None, "scaling down should not count as a failure");
    }
}

#[tokio::test]
async fn adopts_orphan_and_releases_unmatched_pod() {
    let cluster = TestCluster::with_node().await;
    cluster.create_job(job("keeper", None, json!({}))).await;
    let pods = cluster
        .wait_for_pods(|pods| {
            pods.iter().any(|pod| {
                pod.status.as_ref().is_some_and(|s| s.phase.as_deref() == Some("Running"))
            })
        })
        .await;
    let name = pods[0].metadata.name.clone().unwrap();
    let orphaned = Patch::Merge(json!({"metadata": {"ownerReferences": null, "finalizers": null}}));
    patch::<Pod>(&cluster.pods(), &name, "test", &orphaned).await.unwrap();
    let is_tracked = |pod: &Pod| {
        controller(&pod.metadata).is_some() && has_finalizer(&pod.metadata, TRACKING_FINALIZER)
    };
    wait_for_object(&cluster.pods(), &name, is_tracked).await;
    let unlabeled = Patch::Merge(json!({"metadata": {"labels": null}}));
    patch::<Pod>(&cluster.pods(), &name, "test", &unlabeled).await.unwrap();
    let released =
        wait_for_object(&cluster.pods(), &name, |pod| controller(&pod.metadata).is_none()).await;
    assert!(!has_finalizer(&released.metadata, TRACKING_FINALIZER));
    cluster
        .wait_for_pods(|pods| {
            pods.len() == 2 && pods.iter().filter(|pod| is_tracked(pod)).count() == 1
        })
        .await;
}

/// Restarts the controllers after every few Pod changes. Each Pod must be counted exactly once.
#[tokio::test]
async fn counts_survive_controller_restarts() {
    let mut cluster = TestCluster::with_node().await;
    cluster.create_job(job("tough", Some(0), json!({"completions": 30, "parallelism": 5}))).await;
    let pods = cluster.pods();
    let mut changes = Box::pin(pods.watch(&WatchParams::default(), "0").await.unwrap());
    let mut kills = 0;
    for every in [1, 2, 3, 5, 8, 13].iter().cycle().take(24) {
        // Wait for changes, so that the controllers make progress between restarts.
        for _ in 0..*every {
            tokio::select! {
                biased;
                change = changes.try_next() => drop(change.unwrap()),
                _ = cluster.wait_for_job("tough", is_finished) => {}
            }
        }
        if is_finished(&cluster.jobs().get("tough").await.unwrap()) {
            break;
        }
        cluster.restart_controllers();
        kills += 1;
    }
    let done = cluster.wait_for_job("tough", is_finished).await;
    let status = done.status.unwrap();
    assert!(kills > 5, "only {kills} kills");
    assert_eq!((status.succeeded, status.failed), (Some(30), None));
    let pods = cluster
        .wait_for_pods(|pods| {
            pods.iter().all(|pod| !has_finalizer(&pod.metadata, TRACKING_FINALIZER))
        })
        .await;
    assert_eq!(pods.len(), 30);
}

/// Counts stay exact despite rejected writes and lost responses, and no surplus Pod runs.
#[tokio::test]
async fn counts_survive_write_faults() {
    for every in [4, 7] {
        let cluster = TestCluster::with_faults(every).await;
        cluster
            .create_job(job("faulty", Some(0), json!({"completions": 8, "parallelism": 2})))
            .await;
        cluster.create_job(job("failing", Some(1), json!({"backoffLimit": 2}))).await;
        let done = cluster.wait_for_job("faulty", is_finished).await;
        assert_eq!(list_true_conditions(&done), ["SuccessCriteriaMet", "Complete"]);
        let failed = cluster.wait_for_job("failing", is_finished).await;
        assert_eq!(list_true_conditions(&failed), ["FailureTarget", "Failed"]);
        let pods = cluster
            .wait_for_pods(|pods| {
                pods.iter().all(|pod| !has_finalizer(&pod.metadata, TRACKING_FINALIZER))
            })
            .await;
        let count_pods = |job: &str, phase: &str| {
            let is_owned =
                |pod: &&Pod| controller(&pod.metadata).is_some_and(|owner| owner.name == job);
            pods.iter()
                .filter(is_owned)
                .filter(|pod| pod.status.as_ref().unwrap().phase.as_deref() == Some(phase))
                .count() as i32
        };
        assert_eq!(done.status.unwrap().succeeded, Some(count_pods("faulty", "Succeeded")));
        assert_eq!(failed.status.unwrap().failed, Some(count_pods("failing", "Failed")));
        let counts = [count_pods("faulty", "Succeeded"), count_pods("failing", "Failed")];
        assert_eq!((counts, pods.len()), ([8, 3], 11));
    }
}
