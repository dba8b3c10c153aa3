//! Builds clients for an API server in another process.

pub mod kubeconfig;
pub(crate) mod retry;
