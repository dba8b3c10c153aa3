//! Generates Deployments, ReplicaSets, ReplicationControllers and StatefulSets.

use serde_json::{Value, json};

use super::{PodChange, TimelineAction, Workload, generators};
use crate::{host::SERVICE_CONTAINER, random::Random};

/// Returns whether the seed has long-running workloads beside its Jobs.
pub fn uses_services(seed: u64) -> bool {
    seed % 20 == 3
}

/// A user's action on a long-running workload.
#[derive(Debug, Clone, PartialEq)]
pub enum ServiceAction {
    Create {
        collection: String,
        manifest: Value,
    },
    /// A merge patch of the spec.
    Patch {
        path: String,
        spec: Value,
    },
    /// Changes the workload's Pod that `choice` selects.
    Pod {
        name: &'static str,
        choice: u64,
        change: PodChange,
    },
}

impl Workload {
    /// Adds one workload of each kind and strategy if the seed [`uses_services`].
    pub fn with_services(mut self, seed: u64) -> Self {
        if !uses_services(seed) {
            return self;
        }
        let mut random = Random::new(seed, "services", 0);
        let (surge, unavailable) = random.pick(&[(1, 0), (0, 1), (1, 1), (2, 0)]);
        let bounds = json!({"maxSurge": surge, "maxUnavailable": unavailable});
        let policy = random.pick(&["OrderedReady", "OrderedReady", "Parallel"]);
        for (kind, name, spec) in [
            ("Deployment", "rolling", json!({"strategy": {"rollingUpdate": bounds}})),
            ("Deployment", "recreate", json!({"strategy": {"type": "Recreate"}})),
            ("ReplicaSet", "replicas", json!({})),
            ("ReplicationController", "legacy", json!({})),
            (
                "StatefulSet",
                "stateful",
                json!({"serviceName": "peers", "podManagementPolicy": policy}),
            ),
        ] {
            let manifest = generate_manifest(&mut random, kind, name, spec);
            self.plan_service_actions(&mut random, kind, name, manifest);
        }
        self.timeline.sort_by_key(|(time, _)| *time);
        self
    }

    fn plan_service_actions(
        &mut self,
        random: &mut Random,
        kind: &str,
        name: &'static str,
        manifest: Value,
    ) {
        let prefix = if manifest["apiVersion"] == "v1" { "/api/v1" } else { "/apis/apps/v1" };
        let collection = format!("{prefix}/namespaces/default/{}s", kind.to_lowercase());
        let path = format!("{collection}/{name}");
        let created = random.between(0, self.chaos_ms / 4);
        let create = ServiceAction::Create { collection, manifest };
        self.timeline.push((created, TimelineAction::Service(create)));
        let patch = |spec| ServiceAction::Patch { path: path.clone(), spec };
        for _ in 0..random.between(1, 4) {
            let choice = random.next();
            let change_pod = |change| ServiceAction::Pod { name, choice, change };
            let action = match random.between(0, 4) {
                0 => patch(json!({"replicas": random.between(0, 4)})),
                1 => change_pod(random.pick(&[PodChange::Disrupt, PodChange::Delete(Some(0))])),
                _ if has_rollouts(kind) => {
                    let labels = json!({"version": random.pick(&["a", "b", "c", "d"])});
                    patch(json!({"template": {"metadata": {"labels": labels}}}))
                }
                _ => change_pod(random.pick(&[PodChange::RemoveOwner, PodChange::Relabel])),
            };
            let time = random.between(created, self.chaos_ms);
            self.timeline.push((time, TimelineAction::Service(action)));
        }
    }
}

fn has_rollouts(kind: &str) -> bool {
    matches!(kind, "Deployment" | "StatefulSet")
}

fn generate_manifest(random: &mut Random, kind: &str, name: &str, mut spec: Value) -> Value {
    let mut template = generators::generate_pod_template(random, SERVICE_CONTAINER);
    template["metadata"] = json!({"labels": {"app": name, "version": "a"}});
    template["spec"]["restartPolicy"] = json!("Always");
    template["spec"]["activeDeadlineSeconds"] = Value::Null;
    spec["template"] = template;
    spec["replicas"] = json!(random.between(1, 3));
    spec["minReadySeconds"] = json!(random.pick(&[0, 0, 3]));
    if has_rollouts(kind) {
        spec["revisionHistoryLimit"] = json!(random.pick(&[0, 1, 10]));
    }
    let (api_version, selector) = match kind {
        "ReplicationController" => ("v1", json!({"app": name})),
        _ => ("apps/v1", json!({"matchLabels": {"app": name}})),
    };
    spec["selector"] = selector;
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec})
}
