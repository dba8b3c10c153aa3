//! Connections from the API server to node agents, Pods and webhooks.

mod ca_bundle;
pub(crate) mod endpoints;
pub(crate) mod node_client;
pub(crate) mod webhook_client;
