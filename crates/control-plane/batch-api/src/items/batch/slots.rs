//! Pods that run several items at once (ADR 0050).

use std::time::Duration;

use k8s_openapi::{
    api::core::v1::{Pod, PodSpec, ResourceRequirements},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};

use super::{Assignment, Progress};
use crate::{
    attempts::is_command,
    files::{COLLECT_ANNOTATION, UPLOAD_ANNOTATION},
    host_process::is_host_pod,
};

/// On a Pod: how many items of its batch may run at once. The default is 1.
pub const BATCH_SLOTS_ANNOTATION: &str = "piecework.dev/batch-slots";
/// The runner needs two descriptors for each slot, and is often limited to 1,024.
pub const MAX_SLOTS: usize = 256;

/// Returns whether the items of a Job or Pod have nothing of their own that only a Pod can give
/// them: no container, working directory, request or limit.
pub fn can_share_pod(metadata: &ObjectMeta, spec: &PodSpec) -> bool {
    let reserves = |resources: &ResourceRequirements| {
        resources.requests.iter().chain(&resources.limits).any(|amounts| !amounts.is_empty())
    };
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let mut resources = containers.flat_map(|found| &found.resources).chain(&spec.resources);
    let has_files = [UPLOAD_ANNOTATION, COLLECT_ANNOTATION]
        .into_iter()
        .any(|key| metadata.annotations.iter().any(|all| all.contains_key(key)));
    is_command(metadata) && is_host_pod(spec) && !has_files && !resources.any(reserves)
}

/// Returns how many slots the Job controller has given the Pod.
pub fn count_assigned(pod: &Pod) -> usize {
    let text = pod.metadata.annotations.as_ref().and_then(|all| all.get(BATCH_SLOTS_ANNOTATION));
    text.and_then(|text| text.parse::<usize>().ok()).unwrap_or(1).clamp(1, MAX_SLOTS)
}

/// Returns how many of them its node uses. That is one if admission has added requests or limits,
/// which are meant for a single item.
pub fn count_usable(pod: &Pod) -> usize {
    let assigned = count_assigned(pod);
    let can_share = |spec: &PodSpec| can_share_pod(&pod.metadata, spec);
    if assigned > 1 && pod.spec.as_ref().is_some_and(can_share) { assigned } else { 1 }
}

/// Returns how much of its Job's parallelism an unfinished Pod takes. It never grows, and the Pod
/// never runs more items than this.
pub fn count_occupied(pod: &Pod) -> usize {
    let slots = count_usable(pod);
    if slots == 1 {
        return 1;
    }
    let assigned = Assignment::read_indexes(pod).unwrap_or_default().len();
    let progress = Progress::from_pod(pod).unwrap_or_default();
    let left = assigned.saturating_sub(progress.count_finished() + progress.released.len());
    (left as usize).clamp(1, slots)
}

/// Estimates how long after the Pod its running items have started. With several slots, none starts
/// later than a few seconds.
pub fn estimate_start_delay(pod: &Pod) -> Duration {
    let progress = Progress::from_pod(pod).filter(|_| count_usable(pod) == 1);
    progress.unwrap_or_default().elapsed
}
