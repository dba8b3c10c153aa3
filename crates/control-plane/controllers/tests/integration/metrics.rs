//! Tests controller metrics over complete Jobs (spec/jobs.md 5.2).

use k8s_openapi::api::batch::v1::CronJob;
use kube::api::PostParams;
use piecework_client::Api;
use piecework_reconcile::ownership::{TRACKING_FINALIZER, has_finalizer};
use serde_json::json;

use crate::cluster::{TIMEOUT, TestCluster, job, wait_for_object};

#[tokio::test]
async fn jobs_and_their_pods_are_counted_once() {
    let cluster = TestCluster::with_node().await;
    cluster.create_job(job("good", Some(0), json!({"completions": 5, "parallelism": 2}))).await;
    cluster.create_job(job("bad", Some(1), json!({"backoffLimit": 2}))).await;
    // These Events are published after the final status write is recorded.
    cluster.wait_for_event("Completed").await;
    cluster.wait_for_event("BackoffLimitExceeded").await;
    cluster
        .wait_for_pods(|pods| {
            pods.iter().all(|pod| !has_finalizer(&pod.metadata, TRACKING_FINALIZER))
        })
        .await;
    let text = cluster.metrics.encode();
    for line in [
        "job_controller_jobs_finished_total{completion_mode=\"NonIndexed\",reason=\"\",result=\"succeeded\"} 1",
        "job_controller_jobs_finished_total{completion_mode=\"NonIndexed\",reason=\"BackoffLimitExceeded\",result=\"failed\"} 1",
        "job_controller_job_pods_finished_total{completion_mode=\"NonIndexed\",result=\"succeeded\"} 5",
        "job_controller_job_pods_finished_total{completion_mode=\"NonIndexed\",result=\"failed\"} \
         3",
        "job_controller_job_pods_creation_total{reason=\"recreate_terminating_or_failed\",status=\"succeeded\"} 2",
        "job_controller_job_pods_creation_total{reason=\"new\",status=\"succeeded\"} 6",
        "job_controller_terminated_pods_tracking_finalizer_total{event=\"add\"} 8",
    ] {
        assert!(text.lines().any(|actual| actual == line), "{line} in\n{text}");
    }
    for name in ["job_controller_job_syncs_total", "job_controller_job_sync_duration_seconds_count"]
    {
        let prefix = format!(
            "{name}{{action=\"pods_created\",completion_mode=\"NonIndexed\",result=\"success\"}} "
        );
        assert!(text.lines().any(|line| line.starts_with(&prefix)), "{prefix} in\n{text}");
    }
}

#[tokio::test]
async fn records_cron_job_start_delay() {
    let cluster = TestCluster::with_node().await;
    let cron_jobs: Api<CronJob> = Api::default_namespaced(cluster.client.clone());
    let template = job("tick", Some(0), json!({}))["spec"].clone();
    let cron_job = json!({
        "metadata": {"name": "tick"},
        "spec": {"schedule": "@every 1s", "jobTemplate": {"spec": template}},
    });
    cron_jobs
        .create(&PostParams::default(), &piecework_codec::from_value(cron_job).unwrap())
        .await
        .unwrap();
    // The status is written after the Job was created and counted.
    wait_for_object(&cron_jobs, "tick", |tick: &CronJob| {
        tick.status.as_ref().is_some_and(|status| status.last_schedule_time.is_some())
    })
    .await;
    let text = cluster.metrics.encode();
    let counted = text.lines().find_map(|line| {
        line.strip_prefix("cronjob_controller_job_creation_skew_duration_seconds_count ")
    });
    assert!(counted.is_some_and(|count| count.parse::<u32>().unwrap() >= 1), "{text}");
}

/// Waits for a metric line with this prefix. Counters lag slightly behind the writes they record.
async fn wait_for_metric(cluster: &TestCluster, prefix: &str) {
    let poll = async {
        while !cluster.metrics.encode().lines().any(|line| line.starts_with(prefix)) {
            tokio::task::yield_now().await;
        }
    };
    let result = tokio::time::timeout(TIMEOUT, poll).await;
    result.unwrap_or_else(|_| panic!("{prefix} in\n{}", cluster.metrics.encode()));
}

/// Covers the metrics for failure policies, indexes, external controllers and TTLs.
#[tokio::test]
async fn records_optional_feature_metrics() {
    let cluster = TestCluster::with_node().await;
    cluster.create_job(job("theirs", Some(0), json!({"managedBy": "example.com/elsewhere"}))).await;
    let rules = json!([{"action": "FailJob", "onExitCodes": {"operator": "In", "values": [42]}}]);
    cluster.create_job(job("fatal", Some(42), json!({"podFailurePolicy": {"rules": rules}}))).await;
    let indexed = json!({"completionMode": "Indexed", "completions": 3, "parallelism": 3});
    cluster.create_job(job("indexed", Some(0), indexed.clone())).await;
    let mut limited = indexed;
    limited["backoffLimitPerIndex"] = json!(0);
    limited["ttlSecondsAfterFinished"] = json!(0);
    cluster.create_job(job("limited", Some(1), limited)).await;
    for prefix in [
        "job_controller_jobs_by_external_controller_total{controller_name=\"example.com/elsewhere\"} 1",
        "job_controller_pod_failures_handled_by_failure_policy_total{action=\"FailJob\"} 1",
        "job_controller_jobs_finished_total{completion_mode=\"NonIndexed\",reason=\"PodFailurePolicy\",result=\"failed\"} 1",
        "job_controller_job_finished_indexes_total{backoffLimit=\"global\",status=\"succeeded\"} 3",
        "job_controller_job_finished_indexes_total{backoffLimit=\"perIndex\",status=\"failed\"} 3",
        "job_controller_terminated_pods_tracking_finalizer_total{event=\"delete\"} 7",
        "ttl_after_finished_controller_job_deletion_duration_seconds_count 1",
    ] {
        wait_for_metric(&cluster, prefix).await;
    }
}
