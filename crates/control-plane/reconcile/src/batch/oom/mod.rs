//! Retries with more memory after an OOM kill (spec/extensions.md).
//!
//! Each Pod is annotated at creation with the limits that its replacement would get. Whether its
//! failure counts therefore depends only on the Pod, and every sync decides alike. The raised
//! limits are stored in the Job's status before the Pod loses its finalizer.

mod raised_limits;
mod sizing;

use piecework_api::quantity::format_bytes;
pub use raised_limits::MEMORY_RAISED;
use raised_limits::RaisedLimits;
pub(crate) use sizing::resize_pods;

use super::oom_kill::iter_raises;
use crate::job::{snapshot::JobSnapshot, sync::JobSync};

/// The reason of the Event that reports a raised limit.
pub const EVENT_REASON: &str = "MemoryRaised";

/// Adds the limits that newly failed Pods call for to the desired status. Returns one Event message
/// for each.
pub(crate) fn record_kills(sync: &mut JobSync<'_>, snapshot: &JobSnapshot<'_>) -> Vec<String> {
    let is_needed = |index: Option<i32>| match &snapshot.progress {
        Some(progress) => index.is_some_and(|index| progress.is_unfinished(index)),
        None => true,
    };
    let mut raised = RaisedLimits::read(sync.spec, &sync.status);
    raised.retain(is_needed);
    let mut messages = Vec::new();
    for summary in snapshot.uncounted.iter().filter(|summary| is_needed(summary.index)) {
        for (container, bytes) in iter_raises(sync.spec, summary.pod) {
            if raised.raise(summary.index, container, bytes) {
                messages.push(format!(
                    "Container {container} of Pod {} was OOMKilled; raised its memory limit from \
                     {} to {}{}",
                    summary.pod.metadata.name.as_deref().unwrap_or_default(),
                    format_bytes(sizing::find_limit(summary.pod, container).unwrap_or(0)),
                    format_bytes(bytes),
                    summary.index.map(|index| format!(" for index {index}")).unwrap_or_default(),
                ));
            }
        }
    }
    raised.write(&mut sync.status, sync.now);
    messages
}

fn format_limit(container: &str, bytes: i64) -> String {
    format!("{container}={}", format_bytes(bytes))
}
