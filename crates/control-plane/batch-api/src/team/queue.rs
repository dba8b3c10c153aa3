//! Finds the fields with which a Pod would take or keep capacity against the scheduler's decision.

use piecework_json::Value;

use super::{enumerate, iter_containers};

/// The longest grace period of a member's Pod, which bounds how long it can delay its eviction.
pub const MAX_GRACE_SECONDS: i64 = 300;
/// The prefix of the taints that mark a node as cordoned, unhealthy or under pressure.
const NODE_STATE_PREFIX: &str = "node.kubernetes.io/";
/// `kubectl drain` skips Pods with this annotation.
const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";

/// Returns one message for each field of a Pod or template in `namespace` that bypasses the queue.
pub fn check_queueing(pod: &Value, namespace: &str) -> Vec<String> {
    let spec = &pod["spec"];
    let mut violations = check_affinity(spec, namespace);
    if let Some(node) = spec["nodeName"].as_str().filter(|name| !name.is_empty()) {
        violations.push(format!(
            "nodeName bypasses the queue (use nodeSelector: {{kubernetes.io/hostname: {node}}})"
        ));
    }
    if !matches!(spec["schedulerName"].as_str(), None | Some("" | "default-scheduler")) {
        violations.push("schedulerName must be default-scheduler".into());
    }
    for (index, toleration) in enumerate(&spec["tolerations"]) {
        if ignores_node_state(toleration) {
            violations.push(format!(
                "tolerations[{index}] would ignore a cordon or a node's health (name a key \
                 outside {NODE_STATE_PREFIX})"
            ));
        }
    }
    let probes = iter_containers(spec).flat_map(|(path, container)| {
        ["livenessProbe", "startupProbe"].map(|name| (format!("{path}.{name}."), &container[name]))
    });
    for (prefix, owner) in probes.chain([(String::new(), spec)]) {
        if owner["terminationGracePeriodSeconds"].as_i64() > Some(MAX_GRACE_SECONDS) {
            violations.push(format!(
                "{prefix}terminationGracePeriodSeconds must be at most {MAX_GRACE_SECONDS}"
            ));
        }
    }
    if !pod["metadata"]["annotations"][MIRROR_ANNOTATION].is_null() {
        violations.push(format!("the annotation {MIRROR_ANNOTATION} is reserved for nodes"));
    }
    violations
}

fn ignores_node_state(toleration: &Value) -> bool {
    let key = toleration["key"].as_str().unwrap_or_default();
    match key.strip_prefix(NODE_STATE_PREFIX) {
        // Every Pod has these two. They only delay its eviction from a lost node.
        Some("not-ready" | "unreachable") => toleration["effect"] != "NoExecute",
        Some(_) => true,
        None => key.is_empty(),
    }
}

/// Anti-affinity would keep other members off a node, and either kind would reveal their labels.
fn check_affinity(spec: &Value, namespace: &str) -> Vec<String> {
    let mut violations = Vec::new();
    for kind in ["podAffinity", "podAntiAffinity"] {
        for strength in ["required", "preferred"] {
            let list = format!("{strength}DuringSchedulingIgnoredDuringExecution");
            for (index, item) in enumerate(&spec["affinity"][kind][&list]) {
                let term = item.get("podAffinityTerm").unwrap_or(item);
                let mut names = enumerate(&term["namespaces"]).map(|(_, name)| name.as_str());
                if !term["namespaceSelector"].is_null() || names.any(|name| name != Some(namespace))
                {
                    violations.push(format!(
                        "affinity.{kind}.{list}[{index}] selects other members' Pods (remove \
                         namespaces and namespaceSelector)"
                    ));
                }
            }
        }
    }
    violations
}
