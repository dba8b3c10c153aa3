//! Tests for Service endpoints.

use std::collections::BTreeMap;

use k8s_openapi::api::{
    core::v1::{Endpoints, Service},
    discovery::v1::EndpointSlice,
};
use kube::api::{DeleteParams, PostParams};
use piecework_client::{
    Api,
    patch::{Patch, patch_status},
};
use serde_json::json;

use crate::cluster::{TestCluster, job, wait_for_list};

#[tokio::test]
async fn endpoints_follow_the_pods_of_a_job() {
    let cluster = TestCluster::with_node().await;
    let services: Api<Service> = Api::namespaced(cluster.client.clone(), "default");
    let service = json!({
        "metadata": {"name": "work"},
        "spec": {"clusterIP": "None", "selector": {"job-name": "j"}},
    });
    services
        .create(&PostParams::default(), &piecework_codec::from_value(service).unwrap())
        .await
        .unwrap();
    cluster.create_job(job("j", None, json!({"parallelism": 2, "completions": 2}))).await;
    let pods = cluster.wait_for_pods(|pods| pods.len() == 2).await;
    for (number, pod) in pods.iter().enumerate() {
        let ip = format!("10.1.0.{}", number + 1);
        let status = json!({"status": {"podIP": ip, "podIPs": [{"ip": ip}]}});
        patch_status::<k8s_openapi::api::core::v1::Pod>(
            &cluster.pods(),
            pod.metadata.name.as_deref().unwrap(),
            "test",
            &Patch::Strategic(status),
        )
        .await
        .unwrap();
    }
    let slices: Api<EndpointSlice> = Api::namespaced(cluster.client.clone(), "default");
    let count_ready = |slice: &EndpointSlice| {
        slice
            .endpoints
            .iter()
            .flatten()
            .filter(|endpoint| {
                endpoint
                    .conditions
                    .as_ref()
                    .is_some_and(|conditions| conditions.ready == Some(true))
            })
            .count()
    };
    wait_for_list(&slices, |slices: &BTreeMap<String, EndpointSlice>| {
        slices.values().map(count_ready).sum::<usize>() == 2
    })
    .await;
    let endpoints: Api<Endpoints> = Api::namespaced(cluster.client.clone(), "default");
    let addresses = |endpoints: &Endpoints| {
        endpoints
            .subsets
            .iter()
            .flatten()
            .flat_map(|subset| subset.addresses.iter().flatten())
            .map(|address| address.ip.clone())
            .collect::<Vec<_>>()
    };
    wait_for_list(&endpoints, |objects: &BTreeMap<String, Endpoints>| {
        objects.get("work").is_some_and(|work| addresses(work).len() == 2)
    })
    .await;
    cluster.jobs().delete("j", &DeleteParams::background()).await.unwrap();
    wait_for_list(&slices, |slices: &BTreeMap<String, EndpointSlice>| {
        slices.values().map(count_ready).sum::<usize>() == 0
    })
    .await;
    services.delete("work", &DeleteParams::default()).await.unwrap();
    wait_for_list(&slices, |slices: &BTreeMap<String, EndpointSlice>| slices.is_empty()).await;
    wait_for_list(&endpoints, |objects: &BTreeMap<String, Endpoints>| {
        !objects.contains_key("work")
    })
    .await;
}
