//! Detects unsupported Job fields, so that the Job is skipped and reported instead of silently
//! misbehaving.

use k8s_openapi::api::batch::v1::JobSpec;
use piecework_api::gang;

use super::{Settings, plan::UnsupportedField};

/// Returns one problem for each unsupported field that is set.
pub fn find_unsupported_fields(spec: &JobSpec, settings: &Settings) -> Vec<UnsupportedField> {
    const UNIMPLEMENTED: &str = "this version of the Job controller does not implement it";
    const NO_SCHEDULER: &str = "this Job controller runs without piecework's scheduler, so the \
        Pods would be placed individually; use the cluster's own Job controller";
    let Some(scheduling) = &spec.scheduling else { return Vec::new() };
    let has_claims = scheduling.resource_claims.iter().flatten().next().is_some();
    let constraints = scheduling.scheduling_constraints.as_ref();
    let has_topology = constraints.is_some_and(|constraints| constraints.topology.is_some());
    let lacks_scheduler = gang::min_count(spec).is_some() && !settings.has_gang_scheduler;
    [
        (has_claims, "spec.scheduling.resourceClaims", UNIMPLEMENTED),
        (has_topology, "spec.scheduling.schedulingConstraints", UNIMPLEMENTED),
        (lacks_scheduler, "spec.scheduling.schedulingPolicy.gang", NO_SCHEDULER),
    ]
    .into_iter()
    .filter(|(applies, ..)| *applies)
    .map(|(_, field, reason)| UnsupportedField {
        field: field.into(),
        message: format!("{field}: {reason}"),
    })
    .collect()
}
