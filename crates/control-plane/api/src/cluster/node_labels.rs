//! Labels that a node may set on itself, as in upstream's `NodeRestriction` plugin.
//!
//! Other labels in the reserved domains could let a node attract Pods meant for other nodes.

use k8s_openapi::api::core::v1::Node;

/// Set by `agent --temporary`. The Node is removed when its agent leaves or falls silent.
pub const TEMPORARY_LABEL: &str = "piecework.dev/temporary";
/// Set on a temporary Node once its agent has reported all that it will.
pub const DEPARTED_ANNOTATION: &str = "piecework.dev/departed";
/// Set by the agent: `true` if Pods may use the host image, otherwise `false`.
pub const HOST_IMAGE_LABEL: &str = "piecework.dev/host-image";
/// Set by the agent: `true` if Pods may run host processes, otherwise `false`.
pub const HOST_PROCESSES_LABEL: &str = "piecework.dev/host-processes";
/// Set by the agent: which of `cpu`, `memory` and `devices` it cannot limit, separated by dots.
pub const UNENFORCED_LIMITS_LABEL: &str = "piecework.dev/unenforced-limits";
/// Set by the agent: the host user that root in a container acts as. 0 unless it is rootless.
pub const ROOT_UID_LABEL: &str = "piecework.dev/root-uid";

/// Label domains reserved for administrators, with the exceptions below.
const RESERVED_DOMAINS: [&str; 2] = ["kubernetes.io", "k8s.io"];
/// Domains in which nodes may set any label.
const ALLOWED_DOMAINS: [&str; 2] = ["kubelet.kubernetes.io", "node.kubernetes.io"];
/// Well-known labels that nodes may set.
const ALLOWED_LABELS: [&str; 11] = [
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "kubernetes.io/arch",
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
    "node.kubernetes.io/instance-type",
    "beta.kubernetes.io/instance-type",
    "beta.kubernetes.io/os",
    "beta.kubernetes.io/arch",
];

/// Returns whether the Node belongs to `agent --temporary`.
pub fn is_temporary(node: &Node) -> bool {
    node.metadata.labels.as_ref().is_some_and(|all| all.contains_key(TEMPORARY_LABEL))
}

/// Returns whether the agent of a temporary Node has left.
pub fn has_departed(node: &Node) -> bool {
    let annotations = node.metadata.annotations.as_ref();
    is_temporary(node) && annotations.is_some_and(|all| all.contains_key(DEPARTED_ANNOTATION))
}

/// Returns true if a node may set the label key on itself.
pub fn may_set(label: &str) -> bool {
    let Some((domain, _)) = label.split_once('/') else { return true };
    let is_within = |domains: &[&str]| {
        domains.iter().any(|suffix| {
            domain.strip_suffix(suffix).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        })
    };
    !is_within(&RESERVED_DOMAINS) || is_within(&ALLOWED_DOMAINS) || ALLOWED_LABELS.contains(&label)
}
