//! Where and for whom Jobs are created.

use std::{
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use piecework_images::engine::Engine;

use crate::command::caller::Caller;

/// How messages name a server.
#[derive(Clone)]
pub struct ServerName {
    pub url: String,
    /// How it was chosen, such as `context prod` or `team server`.
    pub label: String,
}

impl ServerName {
    /// Returns `on URL (LABEL, namespace NAMESPACE)`.
    pub fn describe(&self, namespace: &str) -> String {
        format!("on {} ({}, namespace {namespace})", self.url, self.label)
    }
}

/// The parameters of a submission.
#[derive(Clone, Default)]
pub struct SubmitRequest {
    /// The namespace for objects that do not specify one.
    pub namespace: String,
    /// Set if the server exists only for this run. Namespaces used by the manifest are then created
    /// automatically.
    pub is_ephemeral_server: bool,
    /// The running server, for messages.
    pub server: Option<ServerName>,
    /// A file that holds the last warning about unenforced limits, which is then not repeated.
    pub warning_file: Option<PathBuf>,
    /// The image store of the server's node, if that is on this machine.
    pub image_dir: Option<PathBuf>,
    /// The `--images-from` of a temporary server that has not started.
    pub images_from: Option<Engine>,
    /// Set if nothing follows the Jobs after their creation.
    pub detach: bool,
    /// Unset for a manifest in the dashboard and for another user's Job, which this environment must not reach.
    pub caller: Option<Caller>,
    /// Receives the UID of each created Job, or of its original if it is a rerun.
    pub original_uids: Arc<OnceLock<Vec<String>>>,
}
