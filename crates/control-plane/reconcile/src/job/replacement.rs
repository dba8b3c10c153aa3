//! The Pod replacement policy (spec/jobs.md 4.9.5).

use k8s_openapi::api::batch::v1::JobSpec;

/// Returns whether Pods are counted and replaced only in a terminal phase, rather than as soon as
/// they are being deleted.
pub fn requires_terminal_phase(spec: &JobSpec) -> bool {
    spec.pod_replacement_policy.as_deref() == Some("Failed") || spec.pod_failure_policy.is_some()
}
