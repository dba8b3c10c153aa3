//! The items of a Pod that runs a batch.

use piecework_api::items::batch::{Assignment, Item, PROGRESS_CONDITION, Progress};
use serde_json::Value;

/// A Pod's items and their progress. They run in ascending order, so the finished ones come first.
pub struct PodItems {
    pub assignment: Assignment,
    pub progress: Progress,
    /// The name of the container that runs them.
    pub container: String,
}

impl PodItems {
    /// Returns `None` unless the Pod runs a valid batch.
    pub fn from_pod(pod: &Value) -> Option<Self> {
        let assignment =
            Assignment::parse(&|name| pod["metadata"]["annotations"][name].as_str()).ok()??;
        let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
        let progress = conditions
            .find(|condition| condition["type"] == PROGRESS_CONDITION)
            .and_then(|condition| Progress::parse(condition["message"].as_str()?))
            .unwrap_or_default();
        let container = pod["spec"]["containers"][0]["name"].as_str()?.to_owned();
        Some(Self { assignment, progress, container })
    }

    /// Returns the item that is starting, is running or was interrupted.
    pub fn find_current(&self) -> Option<Item<'_>> {
        let index = self.progress.find_interrupted(&self.assignment.indexes)?;
        self.assignment.items().find(|item| item.index == index)
    }
}
