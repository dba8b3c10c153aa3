//! Keeps the scheduler's [`ClusterState`] up to date.
//!
//! Informers only note what has changed, so a long round never blocks them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use piecework_client::informer::{Cache, Delta, object_key};
use piecework_scheduler::{ClusterState, pods::PlacedPod};
use serde_json::{Value, json};
use tokio::sync::Notify;

use crate::informers::Informers;

/// The nodes with their bound and assumed Pods.
pub(super) struct ClusterTracker {
    pub state: ClusterState,
    /// The Pods in `state`, by UID.
    pods: BTreeMap<String, Arc<PlacedPod>>,
    nodes: Cache<Node>,
    changed_nodes: Arc<Mutex<BTreeSet<String>>>,
}

impl ClusterTracker {
    /// Watches nodes, and notifies `changed` of changes that affect scheduling.
    pub fn new(informers: &mut Informers, changed: Arc<Notify>) -> Self {
        let changed_nodes = Arc::new(Mutex::new(BTreeSet::new()));
        let names = changed_nodes.clone();
        informers.nodes.informer.add_handler(move |delta: &Delta<Node>| {
            let is_relevant = match delta {
                Delta::Updated { old, new } => relevant_fields(old) != relevant_fields(new),
                Delta::Added(_) | Delta::Deleted(_) => true,
            };
            if is_relevant {
                let name = object_key(&delta.object().metadata);
                names.lock().insert(name);
                changed.notify_one();
            }
        });
        let nodes = informers.nodes.cache.clone();
        ClusterTracker {
            state: ClusterState::default(),
            pods: BTreeMap::new(),
            nodes,
            changed_nodes,
        }
    }

    /// Applies the changes to nodes since the last call.
    pub fn update_nodes(&mut self) {
        let names = std::mem::take(&mut *self.changed_nodes.lock());
        for name in names {
            match self.nodes.get(&name) {
                Some(node) => self.state.set_node(&node),
                None => self.state.remove_node(&name),
            }
        }
    }

    /// Records where a Pod is, or that it uses no node. Returns where it was.
    pub fn set_pod(
        &mut self,
        uid: &str,
        placed: Option<&Arc<PlacedPod>>,
    ) -> Option<Arc<PlacedPod>> {
        let old = self.pods.remove(uid).inspect(|old| self.state.remove_pod(old));
        if let Some(new) = placed {
            self.state.add_pod(new);
            self.pods.insert(uid.to_owned(), new.clone());
        }
        old
    }
}

/// Returns the node fields that affect scheduling, which excludes heartbeats.
fn relevant_fields(node: &Node) -> Value {
    let status = node.status.as_ref();
    let ready = status.and_then(|status| {
        status
            .conditions
            .as_ref()?
            .iter()
            .find(|condition| condition.type_ == "Ready")
            .map(|ready| ready.status.clone())
    });
    let pressures: Vec<&str> = piecework_api::toleration::pressure_taints(node).collect();
    json!([
        node.metadata.labels,
        node.spec,
        status.and_then(|status| status.allocatable.clone()),
        ready,
        pressures
    ])
}
