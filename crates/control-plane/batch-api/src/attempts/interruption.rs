//! Tells an attempt that was interrupted from one that failed (ADR 0055).
//!
//! The Job controller and the history both use [`is_interrupted`], so they cannot disagree.

use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use piecework_api::pod::{condition, phase};

use crate::{extensions::COMMAND_ANNOTATION, items::batch::is_batch};

/// The condition that a node writes together with the phase `Failed` of a command's Pod. It is
/// `False` if the failure is the program's own.
pub const INTERRUPTED_CONDITION: &str = "piecework.dev/Interrupted";
/// On the Pod of an item that has met too many node faults: the next one is its own failure.
pub const FAIL_ON_FAULT_ANNOTATION: &str = "piecework.dev/fail-on-node-fault";

/// Returns whether the metadata is that of a Job or Pod that runs a command.
pub fn is_command(metadata: &ObjectMeta) -> bool {
    let value = metadata.annotations.as_ref().and_then(|all| all.get(COMMAND_ANNOTATION));
    value.is_some_and(|value| value == "true")
}

/// Returns whether the items of a Job's Pod are done only once the history has them (ADR 0065).
pub fn needs_record(pod: &Pod) -> bool {
    let policy = pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref());
    (is_command(&pod.metadata) || is_batch(pod)) && policy == Some("Never")
}

/// Returns whether the Pod's current item runs again without using a retry. The answer is final
/// once the Pod has terminated, and always `false` unless it runs a command or a batch.
pub fn is_interrupted(pod: &Pod) -> bool {
    let is_deleted = pod.metadata.deletion_timestamp.is_some();
    let disruption = condition(pod, "DisruptionTarget").filter(|target| target.status == "True");
    if !is_command(&pod.metadata) {
        // The Pod garbage collector fails the Pods of a lost node just before deleting them.
        let reason = disruption.and_then(|target| target.reason.as_deref());
        return is_batch(pod) && (is_deleted || reason == Some("DeletionByPodGC"));
    }
    match condition(pod, INTERRUPTED_CONDITION) {
        Some(decision) => decision.status == "True",
        // No node has written the condition, because the Pod was never scheduled or its node is
        // lost.
        None => phase(pod) != "Succeeded" && (is_deleted || disruption.is_some()),
    }
}
