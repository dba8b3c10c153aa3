//! Deletes a CustomResourceDefinition while requests fail and components crash.
#![allow(clippy::unwrap_used)]

use std::{sync::Arc, time::Duration};

use http::Method;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::Simulation;
use crate::{cluster::Component, faults::Faults, fixture::Fixture, journal::Journal};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

async fn send(simulation: &Simulation, method: Method, path: &str, body: Value) -> Value {
    simulation.users.send(method, path, "application/json", &body).await.unwrap()
}

/// Defines a kind called `Job` in `group`, with one object that owns a ConfigMap.
async fn install(simulation: &Simulation, group: &str) {
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let definition = json!({
        "metadata": {"name": format!("jobs.{group}")},
        "spec": {
            "group": group,
            "scope": "Namespaced",
            "names": {"kind": "Job", "plural": "jobs"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        },
    });
    send(simulation, Method::POST, DEFINITIONS, definition).await;
    let version = format!("{group}/v1");
    let owner = json!({"apiVersion": version, "kind": "Job", "metadata": {"name": "owner"}});
    let path = format!("/apis/{version}/namespaces/default/jobs");
    let uid = send(simulation, Method::POST, &path, owner).await["metadata"]["uid"].take();
    let owners = json!([{"apiVersion": version, "kind": "Job", "name": "owner", "uid": uid}]);
    let metadata = json!({"name": group, "labels": {"owned": "yes"}, "ownerReferences": owners});
    send(simulation, Method::POST, CONFIG_MAPS, json!({"metadata": metadata})).await;
}

#[test]
fn deleted_definition_takes_only_its_own_dependents() {
    let fixture = Arc::new(Fixture::new().unwrap());
    for seed in 0..8 {
        crate::build_runtime().block_on(async {
            let faults = Faults::new(seed, None);
            let mut simulation =
                Simulation::new(seed, fixture.clone(), faults, Journal::default()).unwrap();
            simulation.restart(Component::Server).await.unwrap();
            install(&simulation, "kept.example").await;
            install(&simulation, "deleted.example").await;
            let path = format!("{DEFINITIONS}/jobs.deleted.example");
            send(&simulation, Method::DELETE, &path, Value::Null).await;
            simulation.start_all().await.unwrap();
            simulation.audit_until(Instant::now() + Duration::from_secs(20)).await.unwrap();
            simulation.heal().await.unwrap();
            simulation.audit_until(Instant::now() + Duration::from_secs(600)).await.unwrap();
            let owned = format!("{CONFIG_MAPS}?labelSelector=owned");
            for (path, kept) in
                [(DEFINITIONS, "jobs.kept.example"), (owned.as_str(), "kept.example")]
            {
                let list = send(&simulation, Method::GET, path, Value::Null).await;
                let items = list["items"].as_array().unwrap().iter();
                let names: Vec<_> = items.map(|item| item["metadata"]["name"].as_str()).collect();
                assert_eq!(names, [Some(kept)], "seed {seed}");
            }
        });
    }
}
