//! Chooses an API server and builds clients for it.

pub(crate) mod interactive;
pub mod kubeconfig;
pub(crate) mod offline;
pub(crate) mod reconnect;
pub(crate) mod retry;
pub(crate) mod selection;
