//! Cluster IPs and node ports of Services.

pub mod cluster_ip;
pub mod node_port;
