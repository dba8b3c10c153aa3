//! Decides whether a command ended by itself or was interrupted (ADR 0055).
//!
//! The Pod's phase and condition, the progress of its batch and the report to the history all take
//! this decision. A deletion that arrives after the exit does not change it.

use k8s_openapi::api::core::v1::Pod;
use piecework_batch_api::{
    attempts::{FAIL_ON_FAULT_ANNOTATION, find_main_container, is_command},
    items::batch::slots,
};

use super::{attempt::AttemptState, fault, observed::ObservedPod, outcome, spec};

/// Returns whether the Pod runs a command that was stopped, or kept from starting, through no
/// fault of its own. Exceeding its timeout or its own limits is its fault.
pub fn is_interrupted(pod: &Pod, observed: &ObservedPod) -> bool {
    let is_exhausted = spec::has_flag(pod, FAIL_ON_FAULT_ANNOTATION) && !spec::is_deleted(pod);
    if !is_command(&pod.metadata) || is_exhausted {
        return false;
    }
    if let Some(rejection) = &observed.rejection {
        // Other rejections would be repeated for every replacement.
        return rejection.reason == "Evicted" || rejection.reason.starts_with("OutOf");
    }
    if let Some(eviction) = fault::find_eviction(pod, observed) {
        // Without its results, a batch would blame an item that may have succeeded.
        let fault = fault::find_in_pod(pod, observed);
        let has_lost_results = fault.is_some_and(|fault| fault.reason == fault::UNRECORDED_REASON);
        // Nobody can tell which of several items is at fault. Each runs alone from now on.
        return eviction.by_pressure || has_lost_results || slots::count_usable(pod) > 1;
    }
    let container = find_main_container(pod);
    let newest = container.and_then(|main| observed.containers.get(&main.name)?.newest_attempt());
    let Some((_, run)) = newest else {
        return spec::is_deleted(pod) && !observed.deadline_exceeded;
    };
    let AttemptState::Exited(exit) = &run.state else { return false };
    let has_timed_out = observed.deadline_exceeded
        || outcome::compute_deadline(pod, observed).is_some_and(|end| exit.finished_at > end);
    // A fault can be noticed late, so its time says nothing about the deadline.
    fault::find_in_pod(pod, observed).is_some()
        || (!has_timed_out && (run.was_stopped() || (run.interrupted && exit.exit_code != 0)))
}
