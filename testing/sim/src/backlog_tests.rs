//! Worked case 17 (spec/jobs.md, appendix C) in the whole control plane: 600 Pods end while no controller looks.
//!
//! In: the house without faults and without nodes. Out: assertions on every version of the Job that is stored. Never: a container; ends are
//! written as a node would.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::api::{ListParams, PostParams};
use piecework_client::Api;
use piecework_client::patch::{Patch, patch_status};
use piecework_codec::Codec;
use piecework_store::Store;
use serde_json::json;

use crate::{
    clock::SimulatedClock,
    cluster::{Component, House},
    faults::Faults,
    fixture::Fixture,
    journal::Journal,
    network::Wire,
};

#[test]
fn six_hundred_ends_are_counted_in_parts() {
    let fixture = Arc::new(Fixture::new().unwrap());
    crate::runtime().block_on(async {
        let clock = SimulatedClock::start();
        let (wire, _wanted) = Wire::new(Faults::new(0, Some(Arc::default())), clock.clone(), Journal::default());
        let mut house = House::new(0, fixture, Arc::clone(&wire), clock).unwrap();
        let store = house.open_store().unwrap().unwrap();
        let mut changes = store.watch("/batch/jobs/", store.revision().await.unwrap()).await.unwrap();
        house.start_api().await.unwrap();
        house.start(Component::Controllers(0));

        let (client, _) = wire.client("users", false);
        let jobs: Api<Job> = Api::default_namespaced(client.clone());
        let container = json!({"name": "c", "image": crate::fixture::IMAGE});
        let job = json!({"metadata": {"name": "many"}, "spec": {"completions": 600, "parallelism": 600,
            "template": {"spec": {"restartPolicy": "Never", "containers": [container]}}}});
        jobs.create(&PostParams::default(), &piecework_codec::from_value(job).unwrap()).await.unwrap();
        let mut stored = async || {
            let batch = changes.recv().await.unwrap().unwrap();
            let versions = batch.iter().filter_map(|change| change.entry.as_ref());
            versions
                .map(|entry| Job::from_json(str::from_utf8(&entry.value).unwrap()).unwrap().status.unwrap_or_default())
                .collect::<Vec<_>>()
        };
        while !stored().await.iter().any(|status| status.active == Some(600)) {}

        house.crash(Component::Controllers(0)).await.unwrap();
        let pods: Api<Pod> = Api::default_namespaced(client);
        for pod in pods.list(&ListParams::default()).await.unwrap().items {
            let ended = Patch::Merge(json!({"status": {"phase": "Succeeded"}}));
            patch_status(&pods, pod.metadata.name.as_deref().unwrap(), "node", &ended).await.unwrap();
        }
        house.start(Component::Controllers(0));
        let mut told = Vec::new();
        while !told.last().is_some_and(|(_, _, complete)| *complete) {
            told.extend(stored().await.into_iter().map(|status| {
                let waiting = status.uncounted_terminated_pods.and_then(|lists| lists.succeeded).map_or(0, |uids| uids.len());
                let complete = status.conditions.iter().flatten().any(|condition| condition.type_ == "Complete");
                (status.succeeded.unwrap_or(0), waiting, complete)
            }));
        }
        assert!(told.iter().all(|(_, waiting, _)| *waiting <= 500), "{told:?}");
        assert!(told.iter().any(|(succeeded, _, _)| (1..600).contains(succeeded)), "in one sync: {told:?}");
        assert!(told.is_sorted_by_key(|(succeeded, _, _)| *succeeded), "{told:?}");
        assert_eq!(told.last().unwrap().0, 600);
    });
}
