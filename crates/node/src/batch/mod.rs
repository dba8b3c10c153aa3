//! Pods that run several items in one container (ADR 0050).
//!
//! `reader` turns the runner's journal into attempts, whose logs `output` compresses. `tracker`
//! reports them to the history and returns the progress for the Pod's status.

pub mod output;
pub mod reader;
#[cfg(test)]
mod tests;
pub mod tracker;

use k8s_openapi::api::core::v1::Pod;
use piecework_api::items::batch::is_batch;

/// Returns the name of the container that runs the items, if the Pod has a batch.
pub fn find_container(pod: &Pod) -> Option<&str> {
    let main = pod.spec.as_ref()?.containers.first()?;
    is_batch(pod).then_some(&main.name)
}
