//! Tests a Job that is created before its ServiceAccount.

use k8s_openapi::api::core::v1::ServiceAccount;
use kube::api::PostParams;
use piecework_client::Api;
use serde_json::json;

use crate::cluster::{TestCluster, is_finished, job};

#[tokio::test]
async fn reports_missing_account_and_resumes_when_created() {
    let cluster = TestCluster::with_node().await;
    let mut late = job("late", Some(0), json!({}));
    late["spec"]["template"]["spec"]["serviceAccountName"] = json!("builder");
    cluster.create_job(late).await;
    let message = cluster.wait_for_event("FailedCreate").await;
    assert_eq!(
        message,
        "Error creating: pods \"late-\" is forbidden: error looking up service account \
         default/builder: serviceaccount \"builder\" not found"
    );
    assert!(cluster.wait_for_pods(|_| true).await.is_empty());
    let account: ServiceAccount =
        piecework_codec::from_value(json!({"metadata": {"name": "builder"}})).unwrap();
    Api::default_namespaced(cluster.client.clone())
        .create(&PostParams::default(), &account)
        .await
        .unwrap();
    let done = cluster.wait_for_job("late", is_finished).await;
    assert_eq!(done.status.unwrap().succeeded, Some(1));
    let failures = "job_controller_job_pods_creation_total{reason=\"new\",status=\"failed\"}";
    let text = cluster.metrics.encode();
    assert!(
        text.contains(failures) && text.contains("{reason=\"new\",status=\"succeeded\"} 1\n"),
        "{text}"
    );
}
