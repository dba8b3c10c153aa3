//! What a caller gives to build an API server.
//!
//! In: a store and addresses. Out: plain values read by the other modules. Never: I/O.

use std::sync::Arc;

use piecework_store::Store;

use crate::pki::TokenKey;

/// Parts that the API server is built from.
pub struct Options {
    /// Where objects live.
    pub store: Arc<dyn Store>,
    /// `host:port` that clients use, for `/api`.
    pub advertise: String,
    /// With which the API server calls the servers of node agents.
    pub kubelet_client: rustls::ClientConfig,
    /// Signs ServiceAccount tokens.
    pub token_key: TokenKey,
}
