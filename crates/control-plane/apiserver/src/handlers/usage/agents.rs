//! Collects usage from node agents. An agent that fails affects only its own node.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use http_body_util::{BodyExt, Limited};
use piecework_api::{
    meta,
    metrics::{COUNTERS_PATH, NodeCounters},
};
use piecework_json::Value;
use piecework_telemetry::metrics::{encode, register};
use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};
use serde::de::DeserializeOwned;

use crate::{
    handlers::HandlerState,
    storage::{cache::DecodedObject, lookup},
};

/// Timeout for an agent's complete response.
const USAGE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size of an agent's response.
const MAX_REPORT_BYTES: usize = 2 << 20;
/// Maximum number of agents that one request queries at a time.
const CONCURRENT_AGENTS: usize = 64;

/// Requests `path` from the agent of each node. An error is a reason to show to the client.
pub(super) async fn fetch_all<T: DeserializeOwned>(
    state: &HandlerState,
    nodes: Vec<Arc<DecodedObject>>,
    path: &str,
) -> Vec<(Arc<DecodedObject>, Result<T, &'static str>)> {
    let requests = stream::iter(nodes).map(|node| async move {
        let result = tokio::time::timeout(USAGE_TIMEOUT, fetch(state, &node.object, path)).await;
        (node, result.unwrap_or(Err("its agent did not respond in time")))
    });
    requests.buffer_unordered(CONCURRENT_AGENTS).collect().await
}

async fn fetch<T: DeserializeOwned>(
    state: &HandlerState,
    node: &Value,
    path: &str,
) -> Result<T, &'static str> {
    const INVALID: &str = "its agent sent an invalid response";
    if !is_reachable(node) {
        return Err("it is unreachable");
    }
    let response = state.node_agents.fetch(node, path).await.map_err(|error| {
        tracing::debug!(node = meta::name(node), ?error, "failed to fetch resource usage");
        "the request to its agent failed"
    })?;
    let body = Limited::new(response.into_body(), MAX_REPORT_BYTES);
    let bytes = body.collect().await.map_err(|_| INVALID)?.to_bytes();
    serde_json::from_slice(&bytes).map_err(|_| INVALID)
}

fn is_reachable(node: &Value) -> bool {
    let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] != "Unknown")
}

/// Encodes the usage of all nodes for `/metrics`, with the kubelet's names and a `node` label.
pub(crate) async fn encode_node_metrics(state: &HandlerState) -> String {
    let nodes = lookup::list_objects(&state.storage, "v1", "Node", None).await.unwrap_or_default();
    let results = fetch_all::<NodeCounters>(state, nodes, COUNTERS_PATH).await;
    let mut registry = Registry::default();
    let cpu: Family<_, Counter<f64>> = register(
        &mut registry,
        "node_cpu_usage_seconds",
        "Busy time of a node's CPUs since boot",
        Family::default(),
    );
    let mut gauge = |name, help| register(&mut registry, name, help, Family::<_, Gauge>::default());
    let memory = gauge("node_memory_working_set_bytes", "Memory that a node cannot reclaim");
    let errors = gauge("resource_scrape_error", "1 if a node's usage could not be read");
    for (node, result) in results {
        let labels = [("node", meta::name(&node.object).to_owned())];
        errors.get_or_create(&labels).set(result.is_err().into());
        if let Ok(counters) = result {
            cpu.get_or_create(&labels).inc_by(counters.cpu_microseconds as f64 / 1e6);
            memory.get_or_create(&labels).set(counters.memory_bytes.try_into().unwrap_or(i64::MAX));
        }
    }
    encode(&registry)
}
