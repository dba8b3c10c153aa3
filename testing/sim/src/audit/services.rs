//! Invariants of Deployments, ReplicaSets, ReplicationControllers and StatefulSets
//! (spec/workloads.md).
//!
//! A workload's ReplicaSets and Pods have its name in the label `app`. A write may arrive
//! long after the read that it is based on, so the bounds use the extremes of each value.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{
    Audit, PODS, Violation, fail_invariant,
    object::{as_i64, as_str, controller_uid, find_true_condition, is_deleting, is_terminal},
};

const REPLICA_SETS: &str = "/apps/replicasets/";
const WORKLOADS: [&str; 4] =
    ["/apps/deployments/", REPLICA_SETS, "/core/replicationcontrollers/", "/apps/statefulsets/"];

/// The audited history of long-running workloads, by object name.
#[derive(Default)]
pub struct ServiceHistory {
    /// Every value of `spec.replicas`.
    sizes: BTreeMap<String, BTreeSet<i64>>,
    /// The highest `status.availableReplicas`.
    most_available: BTreeMap<String, i64>,
    /// The Pods that have been ready.
    ready_pods: BTreeSet<String>,
}

fn name(object: &Value) -> &str {
    as_str(&object["metadata"]["name"])
}

fn label<'a>(object: &'a Value, key: &str) -> &'a str {
    as_str(&object["metadata"]["labels"][key])
}

fn size(workload: &Value) -> i64 {
    as_i64(&workload["spec"]["replicas"])
}

fn rolling_bound(workload: &Value, field: &str) -> i64 {
    as_i64(&workload["spec"]["strategy"]["rollingUpdate"][field])
}

fn require(holds: bool, invariant: &'static str, object: &Value) -> Result<(), Violation> {
    if holds { Ok(()) } else { fail_invariant(invariant, name(object)) }
}

impl Audit {
    pub(super) fn check_service(
        &mut self,
        key: &str,
        before: Option<&Value>,
        after: Option<&Value>,
    ) -> Result<(), Violation> {
        let Some(object) = after else { return Ok(()) };
        if WORKLOADS.iter().any(|prefix| key.starts_with(prefix)) {
            self.write_count += 1;
            self.services.sizes.entry(name(object).into()).or_default().insert(size(object));
            let most = self.services.most_available.entry(name(object).into()).or_default();
            *most = as_i64(&object["status"]["availableReplicas"]).max(*most);
        }
        let Some(workload) = self.list_services().find(|w| name(w) == label(object, "app")) else {
            return Ok(());
        };
        if key.starts_with(REPLICA_SETS) {
            self.check_rollout_step(workload, before.map_or(0, size), object)?;
        } else if key.starts_with(PODS) && before.is_none() {
            self.check_new_replica(workload, object)?;
        } else if key.starts_with(PODS) && find_true_condition(object, "Ready").is_some() {
            self.services.ready_pods.insert(name(object).into());
        }
        Ok(())
    }

    /// Returns the workloads that users created.
    fn list_services(&self) -> impl Iterator<Item = &Value> {
        let all = WORKLOADS.into_iter().flat_map(|prefix| self.list(prefix));
        all.filter(|workload| controller_uid(workload, "Deployment").is_none())
    }

    fn list_running_replicas(&self, workload: &Value) -> Vec<&Value> {
        let selected = self.list(PODS).filter(|pod| label(pod, "app") == name(workload));
        selected.filter(|pod| !is_terminal(pod)).collect()
    }

    fn compute_max_replicas(&self, workload: &Value) -> i64 {
        let largest = self.services.sizes[name(workload)].last().copied().unwrap_or(0);
        largest + rolling_bound(workload, "maxSurge")
    }

    fn check_rollout_step(
        &self,
        deployment: &Value,
        previous: i64,
        set: &Value,
    ) -> Result<(), Violation> {
        let sets: Vec<&Value> = self
            .list(REPLICA_SETS)
            .filter(|other| label(other, "app") == name(deployment) && name(other) != name(set))
            .chain([set])
            .collect();
        let total: i64 = sets.iter().copied().map(size).sum();
        require(total <= self.compute_max_replicas(deployment), "maxSurge is respected", set)?;
        let removes_available =
            size(set) < previous.min(as_i64(&set["status"]["availableReplicas"]));
        let was_resized = self.services.sizes[name(deployment)].len() > 1;
        if !removes_available || was_resized || deployment["spec"]["strategy"]["type"] == "Recreate"
        {
            return Ok(());
        }
        let available: i64 =
            sets.iter().map(|set| size(set).min(self.services.most_available[name(set)])).sum();
        let required = size(deployment) - rolling_bound(deployment, "maxUnavailable");
        require(available >= required, "maxUnavailable is respected", set)
    }

    fn check_new_replica(&self, workload: &Value, pod: &Value) -> Result<(), Violation> {
        let others = self.list_running_replicas(workload);
        let active = others.iter().filter(|other| !is_deleting(other)).count() as i64 + 1;
        let allowed = self.compute_max_replicas(workload) + self.allowed_extra_pods;
        require(active <= allowed, "workloads create no surplus Pods", pod)?;
        if workload["spec"]["strategy"]["type"] == "Recreate" {
            let is_alone =
                others.iter().all(|other| label(other, "version") == label(pod, "version"));
            require(is_alone, "Recreate never runs two versions", pod)?;
        }
        if controller_uid(pod, "StatefulSet").is_none() {
            return Ok(());
        }
        let format_name = |ordinal: i64| format!("{}-{ordinal}", name(workload));
        let ordinal = label(pod, "apps.kubernetes.io/pod-index").parse().unwrap_or(-1);
        let has_identity = (0..self.compute_max_replicas(workload)).contains(&ordinal)
            && name(pod) == format_name(ordinal)
            && pod["spec"]["hostname"] == name(pod)
            && pod["spec"]["subdomain"] == workload["spec"]["serviceName"];
        require(has_identity, "StatefulSet Pods have a stable identity", pod)?;
        let is_in_order = workload["spec"]["podManagementPolicy"] == "Parallel"
            || (0..ordinal).all(|lower| self.services.ready_pods.contains(&format_name(lower)));
        require(is_in_order, "StatefulSet Pods start in order", pod)
    }

    /// Describes a workload whose Pods or status do not match its spec yet.
    pub(super) fn describe_pending_rollout(&self) -> Option<String> {
        let pending = self.list_services().find(|workload| !self.has_converged(workload))?;
        Some(format!("{} wants {} replicas: {}", name(pending), size(pending), pending["status"]))
    }

    fn has_converged(&self, workload: &Value) -> bool {
        let spec = &workload["spec"];
        let status = &workload["status"];
        let pods = self.list_running_replicas(workload);
        let is_current = |pod: &&Value| {
            label(pod, "version") == label(&spec["template"], "version")
                && find_true_condition(pod, "Ready").is_some()
        };
        let sets = self.list(REPLICA_SETS).filter(|set| label(set, "app") == name(workload));
        let is_reported_complete = find_true_condition(workload, "Progressing")
            .is_some_and(|condition| condition["reason"] == "NewReplicaSetAvailable");
        pods.len() as i64 == size(workload)
            && pods.iter().all(is_current)
            && status["observedGeneration"] == workload["metadata"]["generation"]
            && ["replicas", "availableReplicas"]
                .iter()
                .all(|n| as_i64(&status[n]) == size(workload))
            && status["currentRevision"] == status["updateRevision"]
            && (spec["strategy"].is_null() || is_reported_complete)
            && sets.count() as i64 <= as_i64(&spec["revisionHistoryLimit"]) + 1
    }
}
