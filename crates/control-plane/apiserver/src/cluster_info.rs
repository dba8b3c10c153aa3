//! The address and CA certificate that clients need to reach this server.

use std::sync::OnceLock;

pub(crate) struct ClusterInfo {
    /// The `host:port` that clients connect to.
    pub(crate) advertise: String,
    /// The CA certificate as PEM. `kube-root-ca.crt` is published only once this is set.
    pub(crate) root_ca: OnceLock<String>,
}
