//! The items of a Pod that runs a batch.

use k8s_openapi::api::core::v1::Pod;

use super::find_main_container;
use crate::{
    history::Attempt,
    items::batch::{Assignment, Progress},
};

/// The state of an item that its batch has reached.
pub enum ItemState {
    Succeeded,
    Failed,
    /// It is starting, is running or was interrupted, as the container's status shows.
    Current,
}

/// A Pod's items and their progress.
pub struct PodItems {
    pub assignment: Assignment,
    pub progress: Progress,
    /// The name of the container that runs them.
    pub container: String,
}

impl PodItems {
    /// Returns `None` unless the Pod runs a valid batch.
    pub fn from_pod(pod: &Pod) -> Option<Self> {
        Some(Self {
            assignment: Assignment::from_pod(pod).ok()??,
            progress: Progress::from_pod(pod).unwrap_or_default(),
            container: find_main_container(pod)?.name.clone(),
        })
    }

    /// Returns a copy of the `container`'s attempt for each item that is [`ItemState::Current`].
    pub fn build_current(&self, container: &Attempt) -> Vec<Attempt> {
        self.build_attempts(|state| matches!(state, ItemState::Current).then(|| container.clone()))
    }

    /// Calls `build` for each item that the batch has reached, and adds the item's index and input.
    pub fn build_attempts(&self, build: impl Fn(ItemState) -> Option<Attempt>) -> Vec<Attempt> {
        let current = self.progress.find_interrupted(&self.assignment.indexes);
        let attempts = self.assignment.items().filter_map(|item| {
            let attempt = build(match item.index {
                index if self.progress.succeeded.contains(index) => ItemState::Succeeded,
                index if self.progress.failed.contains(index) => ItemState::Failed,
                index if current.contains(index) => ItemState::Current,
                _ => return None,
            })?;
            let input = item.input.map(str::to_owned);
            Some(Attempt { index: Some(item.index), input, ..attempt })
        });
        attempts.collect()
    }
}
