//! Claims and volumes.
//!
//! In: a new claim or volume; a claim that is to grow. Out: the claim with the default class, and both with the finalizer that keeps them
//! while they are in use; 403 for the growth, because no class here provides it. Never: a choice of a volume.

use piecework_api::{
    admission::storage_class::{self, requested},
    status::Status,
};
use piecework_json::Value;

use super::Review;
use crate::{error::Outcome, storage::lookup};

/// Upstream's names.
const CLAIM_PROTECTION: &str = "kubernetes.io/pvc-protection";
const VOLUME_PROTECTION: &str = "kubernetes.io/pv-protection";

pub(super) async fn complete_claim(review: &Review<'_>, object: &mut Value) -> Outcome<()> {
    let classes = lookup::all(&review.admission.storage, "storage.k8s.io/v1", "StorageClass", None).await?;
    let classes: Vec<&Value> = classes.iter().map(|class| &class.object).collect();
    storage_class::complete(&classes, object);
    storage_class::protect(object, CLAIM_PROTECTION);
    Ok(())
}

pub(super) fn protect_volume(object: &mut Value) {
    storage_class::protect(object, VOLUME_PROTECTION);
}

pub(super) fn check(review: &Review<'_>, object: &Value) -> Outcome<()> {
    let grows = review.old.is_some_and(|old| requested(object) > requested(old));
    if !grows {
        return Ok(());
    }
    let why = "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize";
    Err(Status::forbidden(review.kind, review.asked, why).into())
}
