//! Retries with more memory after an OOM kill (spec/extensions.md).
//!
//! Each Pod is annotated at creation with the limits that its replacement would get. Whether its
//! failure counts therefore depends only on the Pod, and every sync decides alike. The raised
//! limits are stored in the Job's status before the Pod loses its finalizer.

mod raised_limits;
mod sizing;

use k8s_openapi::api::{batch::v1::JobSpec, core::v1::Pod};
use piecework_api::quantity::{self, Quantity};
pub use raised_limits::MEMORY_RAISED;
use raised_limits::RaisedLimits;
pub use sizing::SizeLimits;
pub(super) use sizing::resize_pods;

use super::{pods, snapshot::JobSnapshot, sync::JobSync};

/// Pod annotation: the limit after an OOM kill for each container that can still grow, such as
/// `main=128Mi,setup=1Gi`.
pub const NEXT_LIMITS: &str = "piecework.dev/oom-next-memory";
/// The reason of the Event that reports a raised limit.
pub const EVENT_REASON: &str = "MemoryRaised";

/// Returns whether the Pod failed with an OOM kill and its replacement gets more memory.
pub fn is_retried(spec: &JobSpec, pod: &Pod) -> bool {
    iter_raises(spec, pod).next().is_some()
}

/// Returns the name and next limit, in bytes, of each OOM-killed container that can grow.
fn iter_raises<'a>(spec: &JobSpec, pod: &'a Pod) -> impl Iterator<Item = (&'a str, i64)> + use<'a> {
    // An annotation from the template would never run out, and cause retries in a tight loop.
    let mut template = spec.template.metadata.iter().flat_map(|meta| &meta.annotations);
    let next =
        pod.metadata.annotations.as_ref().and_then(|all| all.get(NEXT_LIMITS)).filter(|_| {
            pods::phase(pod) == "Failed" && !template.any(|all| all.contains_key(NEXT_LIMITS))
        });
    let limits = next.into_iter().flat_map(|text| text.split(',')).filter_map(parse_limit);
    limits.filter(|(container, _)| was_oom_killed(pod, container))
}

fn was_oom_killed(pod: &Pod, container: &str) -> bool {
    pods::iter_container_statuses(pod)
        .filter(|status| status.name == container)
        .filter_map(|status| status.state.as_ref()?.terminated.as_ref()?.reason.as_deref())
        .any(|reason| reason == "OOMKilled")
}

/// Adds the limits that newly failed Pods call for to the desired status. Returns one Event message
/// for each.
pub(super) fn record_kills(sync: &mut JobSync<'_>, snapshot: &JobSnapshot<'_>) -> Vec<String> {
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

/// Parses `CONTAINER=QUANTITY`.
fn parse_limit(text: &str) -> Option<(&str, i64)> {
    let (container, amount) = text.split_once('=')?;
    Some((container, Quantity::parse(amount).ok()?.value()))
}

fn format_limit(container: &str, bytes: i64) -> String {
    format!("{container}={}", format_bytes(bytes))
}

fn format_bytes(bytes: i64) -> String {
    let text = if bytes % 1024 == 0 { format!("{}Ki", bytes / 1024) } else { bytes.to_string() };
    quantity::canonicalize(&text).unwrap_or(text)
}
