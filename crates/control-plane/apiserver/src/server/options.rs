//! Options for constructing an API server.

use std::sync::Arc;

use piecework_store::Store;

use crate::pki::TokenKey;

/// The dependencies and settings of an API server.
pub struct Options {
    /// The store that holds all objects.
    pub store: Arc<dyn Store>,
    /// The `host:port` that clients connect to, as reported by `/api`.
    pub advertise: String,
    /// The TLS configuration for connections to node agents.
    pub kubelet_client: rustls::ClientConfig,
    /// Signs ServiceAccount tokens.
    pub token_key: TokenKey,
}
