//! Node heartbeat Leases.

/// Namespace of node Leases. Each Lease is named after its node.
pub const NAMESPACE: &str = "kube-node-lease";
