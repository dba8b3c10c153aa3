//! Lists the LimitRanges, ResourceQuotas and Nodes that bound a Job's OOM retries.
//!
//! They are listed on demand, so Jobs without the policy need neither watches nor permissions.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{LimitRange, Node, ResourceQuota},
};
use kube::{
    Client,
    api::{ApiResource, DynamicObject, ListParams},
};
use piecework_batch_api::extensions::OOM_MEMORY_CAP_ANNOTATION;
use piecework_client::Api;
use piecework_json::Value;
use piecework_reconcile::job::{
    TrackedState, conditions, is_managed, observed::SizeLimits, placement,
};
use piecework_scheduler::{
    filter::{self, NodeInfo},
    requests::Demand,
};

use crate::{limits::SIZE_LIMITS_MAX_AGE, worker::log_sync_error};

/// Taints with this prefix reflect a node's current condition.
const CONDITION_TAINT_PREFIX: &str = "node.kubernetes.io/";

/// Returns whether the Job needs the limits and `state` has no recent copy.
pub fn needs_refresh(job: &Job, state: &TrackedState, now: Timestamp) -> bool {
    let is_outdated = |limits: &Arc<SizeLimits>| {
        // A suitable node can join, and run a Pod, at any moment.
        limits.node_memory.is_none()
            || now.duration_since(limits.read_at).unsigned_abs() >= SIZE_LIMITS_MAX_AGE
    };
    state.size_limits.as_ref().is_none_or(is_outdated)
        && !conditions::is_finished(job)
        && is_managed(job, &state.settings)
        && job.metadata.annotations.iter().any(|all| all.contains_key(OOM_MEMORY_CAP_ANNOTATION))
}

/// Lists the limits of the Job's namespace and nodes.
///
/// # Errors
///
/// Fails if a request fails. A missing permission is only logged, so that the Job still runs.
pub async fn read(client: &Client, job: &Job, now: Timestamp) -> kube::Result<SizeLimits> {
    let namespace = job.metadata.namespace.as_deref().unwrap_or_default();
    Ok(SizeLimits {
        limit_ranges: list(client, namespace, ApiResource::erase::<LimitRange>(&())).await?,
        quotas: list(client, namespace, ApiResource::erase::<ResourceQuota>(&())).await?,
        node_memory: read_node_memory(client, job).await?,
        read_at: now,
    })
}

async fn list(client: &Client, namespace: &str, resource: ApiResource) -> kube::Result<Vec<Value>> {
    let api: Api<DynamicObject> = Api::namespaced_with(client.clone(), namespace, &resource);
    match api.list(&ListParams::default()).await {
        Err(kube::Error::Api(status)) if status.code == 403 => {
            log_sync_error("job", &namespace, &status.message);
            Ok(Vec::new())
        }
        result => result?
            .items
            .iter()
            .map(|object| piecework_codec::to_value(object).map_err(kube::Error::SerdeError))
            .collect(),
    }
}

async fn read_node_memory(client: &Client, job: &Job) -> kube::Result<Option<i64>> {
    match Api::<Node>::all(client.clone()).list(&ListParams::default().match_any()).await {
        Err(kube::Error::Api(status)) if status.code == 403 => {
            log_sync_error("job", &"nodes", &status.message);
            Ok(Some(i64::MAX))
        }
        result => Ok(find_node_memory(job, result?.items)),
    }
}

/// Returns the allocatable bytes of the largest node that could run the Job's Pods once it is
/// empty, ready and not cordoned.
fn find_node_memory(job: &Job, nodes: Vec<Node>) -> Option<i64> {
    let pod = placement::build_example_pod(job);
    let demand = Demand::from_pod(&pod);
    let sizes = nodes.into_iter().filter_map(|mut node| {
        node.spec.get_or_insert_default().unschedulable = None;
        let mut info = NodeInfo::new(node);
        info.taints.retain(|taint| !taint.key.starts_with(CONDITION_TAINT_PREFIX));
        let is_suitable = filter::check_node_constraints(&pod, &info).is_none()
            && filter::check_resources(&demand, &info).is_empty();
        info.allocatable.get("memory").filter(|_| is_suitable).map(|memory| memory.value())
    });
    sizes.max()
}

#[cfg(test)]
mod tests {
    use piecework_codec::from_value;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_suitable_nodes_bound_the_memory() {
        let container = json!({"resources": {"limits": {"cpu": "2"}}});
        let pod = json!({"nodeSelector": {"pool": "a"}, "containers": [container]});
        let job: Job = from_value(json!({"spec": {"template": {"spec": pod}}})).unwrap();
        let nodes = [
            ("1Gi", "2", "a", json!({})),
            ("2Gi", "2", "a", json!({"unschedulable": true})),
            ("3Gi", "1", "a", json!({})),
            ("4Gi", "2", "b", json!({})),
            ("5Gi", "2", "a", json!({"taints": [{"key": "k", "effect": "NoSchedule"}]})),
        ];
        let nodes = nodes.map(|(memory, cpu, pool, spec)| {
            let metadata = json!({"labels": {"pool": pool}});
            let status = json!({"allocatable": {"memory": memory, "cpu": cpu, "pods": "9"}});
            from_value::<Node>(json!({"metadata": metadata, "spec": spec, "status": status}))
                .unwrap()
        });
        assert_eq!(find_node_memory(&job, nodes.into()), Some(2 << 30));
    }
}
