//! State and Pod lookups shared by the request handlers.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use piecework_client::informer::{Cache, object_key};
use tokio::sync::watch;

use crate::context::Context;
use crate::limits::LOG_END_PATIENCE;
use crate::logs::Room;
use crate::pod::spec;

/// What the handlers need.
#[derive(Clone)]
pub struct Logs {
    pub context: Arc<Context>,
    pub pods: Cache<Pod>,
    /// Told after every change of `pods`.
    pub changes: watch::Receiver<()>,
    pub kept_files: Arc<Room>,
}

impl Logs {
    /// A Pod of this node. An agent that has just started knows its Pods a moment later than it can be asked.
    pub async fn pod(&self, namespace: &str, name: &str) -> Option<Arc<Pod>> {
        self.pods.synced().await;
        self.pods.get(&format!("{namespace}/{name}"))
    }

    /// Waits a little until the Pod's status says what the end of a run's log says: whoever has read that asks for the status next.
    pub(super) async fn told(&self, pod: &Pod, id: &str) {
        let mut changes = self.changes.clone();
        let key = object_key(&pod.metadata);
        let told = async {
            loop {
                changes.mark_unchanged();
                if self.pods.get(&key).is_none_or(|now| now.metadata.uid != pod.metadata.uid || says_ended(&now, id)) {
                    return;
                }
                if changes.changed().await.is_err() {
                    return;
                }
            }
        };
        let _ = tokio::time::timeout(LOG_END_PATIENCE, told).await;
    }
}

/// Whether the Pod's status says so of this very run. One of which it says nothing yet may run.
pub(crate) fn says_ended(pod: &Pod, id: &str) -> bool {
    let statuses = pod.status.iter().flat_map(spec::container_statuses);
    let states = statuses.flat_map(|status| [&status.state, &status.last_state]).flatten();
    let mut ended = states.filter_map(|state| state.terminated.as_ref()?.container_id.as_deref());
    ended.any(|ended| ended.split_once("://").is_some_and(|(_, ended)| ended == id))
}

/// Attempts with a log file, ascending.
pub(crate) async fn attempts(directory: &Path) -> Vec<u32> {
    let mut found = BTreeSet::new();
    if let Ok(mut entries) = tokio::fs::read_dir(directory).await {
        while let Ok(Some(entry)) = entries.next_entry().await {
            let name = entry.file_name();
            let number: Option<u32> = name.to_str().and_then(|name| name.strip_suffix(".log")).and_then(|number| number.parse().ok());
            found.extend(number);
        }
    }
    found.into_iter().collect()
}
