//! The Leases by which nodes say that they live.
//!
//! In: nothing. Out: where they are. Never: how long one is good (its node says that).

/// Each has the name of its node.
pub const NAMESPACE: &str = "kube-node-lease";
