//! Admission for PersistentVolumeClaims and PersistentVolumes.
//!
//! Assigns the default storage class and adds the protection finalizers. A claim can grow only if
//! its class allows it.

use piecework_api::{
    admission::storage_class::{self, requested_storage},
    kinds,
    status::Status,
};
use piecework_json::Value;

use super::AdmissionReview;
use crate::{error::ApiResult, storage::lookup};

/// Upstream's finalizer that protects a claim while it is in use.
pub(super) const CLAIM_PROTECTION: &str = "kubernetes.io/pvc-protection";
const VOLUME_PROTECTION: &str = "kubernetes.io/pv-protection";

pub(super) async fn mutate_claim(
    review: &AdmissionReview<'_>,
    object: &mut Value,
) -> ApiResult<()> {
    let classes =
        lookup::list_objects(&review.admission.storage, "storage.k8s.io/v1", "StorageClass", None)
            .await?;
    let classes: Vec<&Value> = classes.iter().map(|class| &class.object).collect();
    storage_class::apply_default(&classes, object);
    storage_class::add_finalizer(object, CLAIM_PROTECTION);
    Ok(())
}

pub(super) fn protect_volume(object: &mut Value) {
    storage_class::add_finalizer(object, VOLUME_PROTECTION);
}

pub(super) async fn check(review: &AdmissionReview<'_>, object: &Value) -> ApiResult<()> {
    let grows = review.old.is_some_and(|old| requested_storage(object) > requested_storage(old));
    if !grows {
        return Ok(());
    }
    if let Some(name) = review.old.and_then(storage_class::class_name)
        && let Some(kind) = kinds::by_kind("storage.k8s.io/v1", "StorageClass")
        && let Some(class) = lookup::find(&review.admission.storage, kind, None, name).await?
        && class.object["allowVolumeExpansion"] == true
    {
        return Ok(());
    }
    let message = "only dynamically provisioned pvc can be resized and the storageclass that \
         provisions the pvc must support resize";
    Err(Status::forbidden(review.kind, review.display_name, message).into())
}
