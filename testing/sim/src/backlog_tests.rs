//! Runs worked case 17 (spec/jobs.md, appendix C) against the whole control plane: 600 Pods finish
//! while the controllers are down.
//!
//! There are no faults and no nodes. The test writes Pod statuses itself and checks every stored
//! version of the Job.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::api::{ListParams, PostParams};
use piecework_client::{
    Api,
    patch::{Patch, patch_status},
};
use piecework_codec::Codec;
use piecework_store::Store;
use serde_json::json;

use crate::{
    clock::SimulatedClock,
    cluster::{Component, SimulatedCluster},
    faults::Faults,
    fixture::Fixture,
    journal::Journal,
    network::Network,
};

#[test]
fn counts_600_finished_pods_in_batches() {
    let fixture = Arc::new(Fixture::new().unwrap());
    crate::build_runtime().block_on(async {
        let clock = SimulatedClock::start();
        let (network, _crash_requests) =
            Network::new(Faults::new(0, Some(Arc::default())), clock.clone(), Journal::default());
        let mut cluster = SimulatedCluster::new(0, fixture, Arc::clone(&network), clock).unwrap();
        let store = cluster.open_store().unwrap().unwrap();
        let mut changes =
            store.watch("/batch/jobs/", store.revision().await.unwrap()).await.unwrap();
        cluster.start_api().await.unwrap();
        cluster.start(Component::Controllers(0));

        let (client, _) = network.client("users", false);
        let jobs: Api<Job> = Api::default_namespaced(client.clone());
        let container = json!({"name": "c", "image": crate::fixture::IMAGE});
        let job = json!({
            "metadata": {"name": "many"},
            "spec": {
                "completions": 600,
                "parallelism": 600,
                "template": {"spec": {"restartPolicy": "Never", "containers": [container]}},
            },
        });
        jobs.create(&PostParams::default(), &piecework_codec::from_value(job).unwrap())
            .await
            .unwrap();
        let mut next_statuses = async || {
            let batch = changes.recv().await.unwrap().unwrap();
            let versions = batch.iter().filter_map(|change| change.entry.as_ref());
            versions
                .map(|entry| {
                    Job::from_json(str::from_utf8(&entry.value).unwrap())
                        .unwrap()
                        .status
                        .unwrap_or_default()
                })
                .collect::<Vec<_>>()
        };
        while !next_statuses().await.iter().any(|status| status.active == Some(600)) {}

        cluster.crash(Component::Controllers(0)).await.unwrap();
        let pods: Api<Pod> = Api::default_namespaced(client);
        for pod in pods.list(&ListParams::default()).await.unwrap().items {
            let patch = Patch::Merge(json!({"status": {"phase": "Succeeded"}}));
            patch_status(&pods, pod.metadata.name.as_deref().unwrap(), "node", &patch)
                .await
                .unwrap();
        }
        cluster.start(Component::Controllers(0));
        let mut history = Vec::new();
        while !history.last().is_some_and(|(_, _, complete)| *complete) {
            history.extend(next_statuses().await.into_iter().map(|status| {
                let uncounted = status
                    .uncounted_terminated_pods
                    .and_then(|lists| lists.succeeded)
                    .map_or(0, |uids| uids.len());
                let complete = status
                    .conditions
                    .iter()
                    .flatten()
                    .any(|condition| condition.type_ == "Complete");
                (status.succeeded.unwrap_or(0), uncounted, complete)
            }));
        }
        assert!(history.iter().all(|(_, uncounted, _)| *uncounted <= 500), "{history:?}");
        assert!(
            history.iter().any(|(succeeded, _, _)| (1..600).contains(succeeded)),
            "all Pods were counted in one sync: {history:?}"
        );
        assert!(history.is_sorted_by_key(|(succeeded, _, _)| *succeeded), "{history:?}");
        assert_eq!(history.last().unwrap().0, 600);
    });
}
