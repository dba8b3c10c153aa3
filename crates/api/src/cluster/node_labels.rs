//! Labels that a node may set on itself (upstream's NodeRestriction): with any other it could attract Pods that are meant for others.
//!
//! In: a label's key. Out: whether the node's agent may write it. Never: a rule about labels without a reserved domain.

/// Domains whose labels only administrators set, but for those below.
const RESERVED_DOMAINS: [&str; 2] = ["kubernetes.io", "k8s.io"];
/// Where nodes may set what they like.
const OWN_DOMAINS: [&str; 2] = ["kubelet.kubernetes.io", "node.kubernetes.io"];
/// What a node says of itself.
const OWN_LABELS: [&str; 11] = [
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

pub fn may_set(label: &str) -> bool {
    let Some((domain, _)) = label.split_once('/') else { return true };
    let within = |domains: &[&str]| {
        domains.iter().any(|known| domain.strip_suffix(known).is_some_and(|rest| rest.is_empty() || rest.ends_with('.')))
    };
    !within(&RESERVED_DOMAINS) || within(&OWN_DOMAINS) || OWN_LABELS.contains(&label)
}
