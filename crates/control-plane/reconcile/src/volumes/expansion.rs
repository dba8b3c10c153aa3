//! Grows the volume of a bound claim whose request has increased.
//!
//! The size of a host directory is not enforced, so only the recorded capacity changes.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use piecework_api::{quantity::Quantity, volume_binding};
use serde_json::json;

use super::{PROVISIONED_BY, PROVISIONER, VolumeStep};
use crate::ownership::ObjectRef;

/// Returns the step for a claim that requests more than its volume has. Admission has already
/// checked that the class allows expansion.
pub(super) fn plan(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Option<VolumeStep> {
    let capacity = volume.spec.as_ref()?.capacity.as_ref()?.get("storage")?;
    if volume_binding::requested_storage(claim) <= Quantity::parse(&capacity.0).ok()? {
        return None;
    }
    let provisioner = volume.metadata.annotations.as_ref().and_then(|all| all.get(PROVISIONED_BY));
    if provisioner.is_none_or(|name| name != PROVISIONER) {
        return Some(VolumeStep::EmitEvent {
            claim: ObjectRef::from_meta(&claim.metadata),
            warning: true,
            reason: "ExternalExpanding",
            message: format!(
                "only volumes created by {PROVISIONER} grow automatically; raise spec.capacity of \
                 the PersistentVolume"
            ),
        });
    }
    let request = claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage")?;
    let patch = json!({
        "metadata": {"resourceVersion": volume.metadata.resource_version},
        "spec": {"capacity": {"storage": request.0}},
    });
    Some(VolumeStep::PatchVolume { volume: ObjectRef::from_meta(&volume.metadata), patch })
}
