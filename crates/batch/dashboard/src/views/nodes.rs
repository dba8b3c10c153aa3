//! The nodes with their allocated and used resources, and the Pods that wait for one.

use std::{cmp::Reverse, collections::BTreeMap, ops::AddAssign, sync::Arc};

use axum::{Json, extract::State};
use http::StatusCode;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use piecework_api::{
    metrics::Usage,
    owner::GroupKind,
    pod::{condition, container_statuses, node},
    quantity::Quantity,
};
use piecework_explain::queue::DeviceCount;
use piecework_jobs::state::queue::fetch_holdings;
use piecework_reconcile::ownership;
use piecework_scheduler::requests::{Amounts, Demand, POD_SLOTS, parse_amounts};
use serde::Serialize;
use serde_json::Value;

use super::{job_row::JobRow, namespaces::list_permitted, queue::find_rows, warnings::Warnings};
use crate::{ApiError, Gateway, Mode};

const METRICS_PATH: &str = "/apis/metrics.k8s.io/v1beta1/nodes";
const MAX_WAITING_GROUPS: usize = 200;

/// GET /nodes
#[derive(Default, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct NodeList {
    nodes: Vec<NodeRow>,
    waiting: Vec<WaitingGroup>,
    /// The rows of the waiting Jobs, by `NAMESPACE/NAME` of their run.
    jobs: BTreeMap<String, JobRow>,
    warnings: Warnings,
}

/// A node's condition and resources.
#[derive(Clone, Default, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS), ts(optional_fields))]
pub struct NodeRow {
    name: String,
    ready: bool,
    problems: Vec<String>,
    pods: usize,
    allocatable: Resources,
    allocated: Resources,
    #[serde(skip_serializing_if = "Option::is_none")]
    used: Option<Resources>,
    #[serde(skip_serializing_if = "Option::is_none")]
    gpus: Option<GpuUsage>,
}

/// The use of all GPUs of a node, also by other programs.
#[derive(Clone, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(test, derive(ts_rs::TS))]
struct GpuUsage {
    used_bytes: u64,
    total_bytes: u64,
    busy_percent: Option<u64>,
}

#[derive(Default, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
struct WaitingGroup {
    #[serde(flatten)]
    owner: PodOwner,
    pods: usize,
    /// The sum over all Pods.
    requests: Resources,
    message: String,
}

/// A Pod's controller, or else the Pod itself.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
struct PodOwner {
    namespace: String,
    kind: String,
    name: String,
}

/// What an unfinished Pod needs, and where it runs.
pub struct PodDemand {
    owner: PodOwner,
    node: Option<String>,
    requests: Resources,
    /// Why the Pod is not scheduled.
    message: Option<String>,
    /// The UID of the Pod's controller, if a container is running.
    pub running_for: Option<String>,
    /// When the first of its running containers started.
    pub running_since: Option<Timestamp>,
}

#[derive(Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(super) struct Resources {
    #[serde(rename = "cpuCores", serialize_with = "serialize_cores")]
    millicores: i64,
    memory_bytes: i64,
    /// The counts of extended resources, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(test, ts(as = "Option<BTreeMap<String, f64>>", optional))]
    devices: BTreeMap<String, DeviceCount>,
}

pub(super) async fn list_nodes(State(gateway): State<Gateway>) -> Result<Json<NodeList>, ApiError> {
    let client = gateway.api();
    let caches = &gateway.caches;
    let mut warnings = Warnings::default();
    if gateway.mode == Mode::History {
        warnings.add("No server is running, and the history does not keep nodes.");
        return Ok(Json(NodeList { warnings, ..NodeList::default() }));
    }
    let nodes = skip_forbidden("nodes", caches.list_nodes(&client).await, &mut warnings)?;
    let list = |namespace| caches.list_unfinished_pods(&client, namespace);
    let mut scope_warnings = Warnings::default();
    let pods = list_permitted("", &gateway.default_namespace, &mut scope_warnings, list).await;
    let (pods, scope) = skip_forbidden("Pods", pods, &mut warnings)?;
    let holdings = if scope.is_some() { fetch_holdings(&client).await? } else { None };
    if holdings.is_none() {
        warnings.0.extend(scope_warnings.0);
    }
    let mut metrics = Value::Null;
    if !nodes.is_empty() {
        match client.get(METRICS_PATH).await {
            Ok(list) => metrics = list,
            Err(failure) if failure.code() == 403 => warnings.add_failure("usage", &failure.into()),
            // Kubernetes responds in plain text if metrics-server is missing or down.
            Err(_) => warnings.add("Usage is not shown, because metrics.k8s.io is unavailable."),
        }
    }
    let mut waiting = group_waiting(&pods);
    if waiting.len() > MAX_WAITING_GROUPS {
        let total = waiting.len();
        warnings.add(format!("Only {MAX_WAITING_GROUPS} of {total} waiting workloads are shown."));
        waiting.truncate(MAX_WAITING_GROUPS);
    }
    let mut nodes = build_rows(&nodes, &pods, &metrics);
    if let Some(holdings) = holdings {
        for row in &mut nodes {
            let requests = holdings.sum_requests(&row.name);
            row.pods = requests.get(POD_SLOTS).map_or(0, Quantity::value).try_into().unwrap_or(0);
            row.allocated = Resources::from_amounts(&requests);
        }
    }
    let owners = waiting.iter().map(|group| (&group.owner.namespace, &group.owner.name));
    let jobs = find_rows(&gateway, owners.collect()).await;
    Ok(Json(NodeList { nodes, waiting, jobs, warnings }))
}

fn skip_forbidden<T: Default>(
    what: &str,
    result: Result<T, ApiError>,
    warnings: &mut Warnings,
) -> Result<T, ApiError> {
    match result {
        Err(error) if error.status == StatusCode::FORBIDDEN => {
            warnings.add_failure(what, &error);
            Ok(T::default())
        }
        result => result,
    }
}

fn build_rows(nodes: &[Arc<NodeRow>], pods: &[Arc<PodDemand>], metrics: &Value) -> Vec<NodeRow> {
    let mut rows: BTreeMap<&str, NodeRow> =
        nodes.iter().map(|node| (&*node.name, NodeRow::clone(node))).collect();
    for pod in pods {
        if let Some(row) = pod.node.as_deref().and_then(|name| rows.get_mut(name)) {
            row.pods += 1;
            row.allocated += &pod.requests;
        }
    }
    for item in metrics["items"].as_array().into_iter().flatten() {
        if let Some(row) = item["metadata"]["name"].as_str().and_then(|name| rows.get_mut(name)) {
            row.used = Resources::from_usage(&item["usage"]);
            let usage =
                Usage::from_object(&serde_json::from_value(item.clone()).unwrap_or_default());
            let sizes = usage.gpu_memory_bytes.zip(usage.gpu_memory_total_bytes);
            row.gpus = sizes.map(|(used_bytes, total_bytes)| GpuUsage {
                used_bytes,
                total_bytes,
                busy_percent: usage.gpu_percent,
            });
        }
    }
    rows.into_values().collect()
}

/// Groups unscheduled Pods by owner, largest group first.
fn group_waiting(pods: &[Arc<PodDemand>]) -> Vec<WaitingGroup> {
    let mut groups = BTreeMap::new();
    for pod in pods.iter().filter(|pod| pod.node.is_none()) {
        let group = groups.entry(&pod.owner).or_insert_with(|| WaitingGroup {
            owner: pod.owner.clone(),
            message: "Not scheduled yet".into(),
            ..WaitingGroup::default()
        });
        group.pods += 1;
        group.requests += &pod.requests;
        if let Some(message) = &pod.message {
            group.message.clone_from(message);
        }
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_by_key(|group| Reverse(group.pods));
    groups
}

impl NodeRow {
    /// Summarizes a node without its Pods and usage.
    pub fn new(node: Node) -> Self {
        let status = node.status.unwrap_or_default();
        let conditions = status.conditions.into_iter().flatten();
        let mut problems: Vec<_> =
            conditions.filter(|held| held.status == "True").map(|held| held.type_).collect();
        let ready = problems.iter().any(|type_| type_ == "Ready");
        // Add-ons define further conditions, for some of which true is healthy.
        problems.retain(|type_| type_.ends_with("Pressure") || type_ == "NetworkUnavailable");
        if node.spec.is_some_and(|spec| spec.unschedulable == Some(true)) {
            problems.push("Cordoned".into());
        }
        let name = node.metadata.name.unwrap_or_default();
        let allocatable = Resources::from_amounts(&parse_amounts(status.allocatable.as_ref()));
        Self { name, ready, problems, allocatable, ..Self::default() }
    }
}

/// Returns when the first of the running containers started.
pub(super) fn find_running_since(pod: &Pod) -> Option<Timestamp> {
    let running =
        container_statuses(pod).filter_map(|status| status.state.as_ref()?.running.as_ref());
    running.filter_map(|state| Some(state.started_at.as_ref()?.0)).min()
}

impl PodDemand {
    /// Summarizes a Pod, with its requests as the scheduler counts them.
    pub fn new(pod: &Pod) -> Self {
        let (kind, name) = match ownership::controller(&pod.metadata) {
            Some(owner) => (GroupKind::from_owner(owner).format_unambiguous(), owner.name.clone()),
            None => ("Pod".into(), pod.metadata.name.clone().unwrap_or_default()),
        };
        let namespace = pod.metadata.namespace.clone().unwrap_or_default();
        let is_running = container_statuses(pod)
            .any(|container| container.state.as_ref().is_some_and(|state| state.running.is_some()));
        let running_for = ownership::controller(&pod.metadata).filter(|_| is_running);
        Self {
            running_since: find_running_since(pod),
            running_for: running_for.map(|owner| owner.uid.clone()),
            owner: PodOwner { namespace, kind, name },
            node: node(pod).map(str::to_owned),
            requests: Resources::from_amounts(&Demand::from_pod(pod).requests),
            message: condition(pod, "PodScheduled").and_then(|condition| condition.message.clone()),
        }
    }
}

impl Resources {
    pub(super) fn from_amounts(amounts: &Amounts) -> Self {
        Self {
            millicores: amounts.get("cpu").map_or(0, Quantity::milli),
            memory_bytes: amounts.get("memory").map_or(0, Quantity::value),
            devices: (amounts.iter())
                .filter(|(name, amount)| name.contains('/') && amount.value() > 0)
                .map(|(name, amount)| (name.to_string(), DeviceCount::from(*amount)))
                .collect(),
        }
    }

    fn from_usage(usage: &Value) -> Option<Self> {
        let parse = |name: &str| Quantity::parse(usage[name].as_str()?).ok();
        Some(Self {
            millicores: parse("cpu")?.milli(),
            memory_bytes: parse("memory")?.value(),
            ..Self::default()
        })
    }
}

impl AddAssign<&Self> for Resources {
    fn add_assign(&mut self, other: &Self) {
        self.millicores = self.millicores.saturating_add(other.millicores);
        self.memory_bytes = self.memory_bytes.saturating_add(other.memory_bytes);
        for (name, count) in &other.devices {
            *self.devices.entry(name.clone()).or_default() += *count;
        }
    }
}

fn serialize_cores<S: serde::Serializer>(millicores: &i64, output: S) -> Result<S::Ok, S::Error> {
    output.serialize_f64(*millicores as f64 / 1000.0)
}

#[cfg(test)]
mod tests {
    use piecework_jobs::object::requests::decode;
    use serde_json::json;

    use super::*;

    #[test]
    fn sums_requests_by_node_and_waiting_owner() {
        let pods = [Some("a"), Some("a"), Some("a"), Some("removed"), None, None].map(|node| {
            let resources = json!({"requests": {"cpu": "100m", "memory": "1Ki", "a.io/b": "2"}});
            let pod = json!({
                "metadata": {"ownerReferences": [{"kind": "Job", "name": "j", "controller": true}]},
                "spec": {"nodeName": node, "containers": [{"name": "c", "resources": resources}]},
            });
            Arc::new(PodDemand::new(&decode(&pod).unwrap()))
        });
        let node = json!({"metadata": {"name": "a"}, "spec": {"unschedulable": true}});
        let nodes = [Arc::new(NodeRow::new(decode(&node).unwrap()))];
        let usage = json!({"cpu": "250000000n", "memory": "2Ki"});
        let metrics = json!({"items": [{"metadata": {"name": "a"}, "usage": usage}]});

        let row = json!(build_rows(&nodes, &pods, &metrics)[0]);
        assert_eq!(
            row["allocated"],
            json!({"cpuCores": 0.3, "memoryBytes": 3072, "devices": {"a.io/b": 6}})
        );
        assert_eq!(row["used"], json!({"cpuCores": 0.25, "memoryBytes": 2048}));
        assert_eq!(row["problems"], json!(["Cordoned"]));
        assert!(build_rows(&nodes, &pods, &Value::Null)[0].used.is_none());
        let waiting = group_waiting(&pods);
        assert_eq!((waiting.len(), waiting[0].pods, waiting[0].requests.millicores), (1, 2, 200));
    }
}
