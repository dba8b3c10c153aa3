//! Live resource usage: the reports of node agents, and their form in `metrics.k8s.io`.

use std::{collections::BTreeMap, iter::Sum};

use jiff::Timestamp;
use piecework_json::{Value, json};
use serde::{Deserialize, Serialize};

use crate::quantity::Quantity;

/// The API group of `NodeMetrics` and `PodMetrics`.
pub const GROUP: &str = "metrics.k8s.io";
/// The path at which an agent serves its [`UsageReport`].
pub const REPORT_PATH: &str = "/usage";
/// The path at which an agent serves its [`NodeCounters`].
pub const COUNTERS_PATH: &str = "/usage/counters";

/// The CPU and memory that a node, Pod or container is using.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Usage {
    /// Nanoseconds of CPU time per second.
    pub cpu_nanocores: u64,
    /// The working set.
    pub memory_bytes: u64,
}

impl Usage {
    /// Returns the total of a `NodeMetrics` or `PodMetrics` object. Missing values count as zero.
    pub fn from_object(object: &Value) -> Self {
        let parse = |quantity: &Value| {
            Quantity::parse(quantity.as_str().unwrap_or_default()).unwrap_or_default()
        };
        let parts = object["containers"].as_array().into_iter().flatten().chain([object]);
        parts
            .map(|part| Usage {
                cpu_nanocores: parse(&part["usage"]["cpu"]).nano.try_into().unwrap_or(0),
                memory_bytes: parse(&part["usage"]["memory"]).value().try_into().unwrap_or(0),
            })
            .sum()
    }

    /// Returns a resource list in the units of metrics-server, which some clients assume.
    pub fn to_resource_list(self) -> Value {
        json!({
            "cpu": format!("{}n", self.cpu_nanocores),
            "memory": format!("{}Ki", self.memory_bytes.div_ceil(1024)),
        })
    }
}

impl Sum for Usage {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Usage::default(), |total, part| Usage {
            cpu_nanocores: total.cpu_nanocores.saturating_add(part.cpu_nanocores),
            memory_bytes: total.memory_bytes.saturating_add(part.memory_bytes),
        })
    }
}

/// One measurement of a node and its running containers.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UsageReport {
    /// The end of the window.
    pub timestamp: Timestamp,
    /// The length of the interval over which CPU usage is averaged.
    pub window_milliseconds: u32,
    /// The whole host, including processes outside Pods.
    pub node: Usage,
    pub pods: Vec<PodUsage>,
}

/// The usage of a Pod's running containers.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct PodUsage {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// By container name.
    pub containers: BTreeMap<String, Usage>,
}

/// The raw counters of a host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeCounters {
    /// Busy time of all CPUs since boot.
    pub cpu_microseconds: u64,
    /// Memory that the kernel cannot reclaim.
    pub memory_bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_containers_in_any_unit() {
        let usage = Usage { cpu_nanocores: 7, memory_bytes: 2048 };
        let node = json!({"usage": usage.to_resource_list()});
        assert_eq!(Usage::from_object(&node), usage);
        let pod = json!({"containers": [node, {"usage": {"cpu": "2m", "memory": "1k"}}]});
        assert_eq!(
            Usage::from_object(&pod),
            Usage { cpu_nanocores: 2_000_007, memory_bytes: 3048 }
        );
    }
}
