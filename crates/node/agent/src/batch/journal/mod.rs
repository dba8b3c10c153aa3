//! Reports the items in a runner's journal (ADRs 0050 and 0065). A command's Pod with one item is a
//! batch of one, whose outcome is that of its container.
//!
//! `reader` turns the journal into attempts, whose output `output` compresses. `tracker` reports
//! them to the history and returns the progress for the Pod's status. `live` streams an item.
//! `control` goes the other way, and passes changes on to the runner.

pub mod control;
pub mod live;
pub mod output;
pub mod reader;
#[cfg(test)]
mod tests;
pub mod tracker;

use k8s_openapi::api::core::v1::Pod;
use piecework_batch_api::{attempts::find_main_container, items::batch::is_batch};

/// Returns the name of the container that runs the items, if the Pod has a batch.
pub fn find_container(pod: &Pod) -> Option<&str> {
    let main = find_main_container(pod)?;
    is_batch(pod).then_some(&main.name)
}
