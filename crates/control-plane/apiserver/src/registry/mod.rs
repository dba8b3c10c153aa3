//! The write path: runs admission and validation, then commits to storage.
//!
//! It is independent of HTTP, so the objects that the server creates for itself (`bootstrap`)
//! take the same path as those of clients.

pub(crate) mod bootstrap;
pub(crate) mod create;
pub(crate) mod delete;
pub(crate) mod update;

use std::sync::{Arc, OnceLock};

use crate::{
    admission::Admission, batch::history::History, cluster_info::ClusterInfo, random::Identifiers,
    storage::Storage,
};

/// The state that writes need.
pub(crate) struct Registry {
    pub(crate) storage: Arc<Storage>,
    pub(crate) admission: Admission,
    pub(crate) history: OnceLock<Arc<History>>,
    pub(crate) identifiers: Arc<Identifiers>,
    pub(crate) cluster: Arc<ClusterInfo>,
    /// Keeps an earlier version of the team's policy from overwriting a later one.
    pub(crate) policy_lock: tokio::sync::Mutex<()>,
}
