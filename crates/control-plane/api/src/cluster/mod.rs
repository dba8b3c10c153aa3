//! Cluster-wide conventions: bootstrap tokens, node identity, role aggregation and the version.

pub mod bootstrap_token;
pub mod node_labels;
pub mod node_lease;
pub mod rbac;
pub mod version;
