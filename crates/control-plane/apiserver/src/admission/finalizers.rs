//! Rejects members' finalizers, which would block a drain or their removal (spec/team.md).

use piecework_api::meta;
use piecework_json::Value;

use super::{AdmissionReview, persistent_volumes::CLAIM_PROTECTION};
use crate::{
    authn::team,
    batch::admission::accounts::find_account,
    error::ApiResult,
    identity::is_control_plane,
    strategy::{KindStrategy, Plugin, PodSecurity},
};

/// Checks `object` as its client has sent it, because an operator's webhook may add finalizers.
///
/// # Errors
///
/// Fails with 403 if a member or one of their ServiceAccounts adds a finalizer.
pub(crate) async fn check(review: &AdmissionReview<'_>, object: &Value) -> ApiResult<()> {
    if is_control_plane(review.requester) {
        return Ok(());
    }
    let existing = review.old.map(|old| list_finalizers(review, old)).unwrap_or_default();
    let is_claim = review.plugins().contains(&Plugin::VolumeClaim);
    let mut added = list_finalizers(review, object);
    let is_allowed = |name| existing.contains(&name) || (is_claim && name == CLAIM_PROTECTION);
    added.retain(|name| !is_allowed(*name));
    if let Some(name) = added.first()
        && team::find_account(&review.admission.storage, review.requester).await?.is_some()
        && find_account(review).await?.is_some()
        && !review.is_from_administrator().await?
    {
        return Err(review.forbid(&format!(
            "members cannot add finalizers, which could block a drain or a deletion; remove {name}"
        )));
    }
    Ok(())
}

/// Lists the finalizers of an object, and those that controllers would copy from its templates.
fn list_finalizers<'a>(review: &AdmissionReview<'_>, object: &'a Value) -> Vec<&'a str> {
    let mut owners = vec![object];
    if let Some(PodSecurity::Template(pointer)) = KindStrategy::for_kind(review.kind).pod_security {
        owners.extend(object.pointer(pointer));
        owners.extend(object["spec"]["volumeClaimTemplates"].as_array().into_iter().flatten());
    }
    owners.into_iter().flat_map(meta::finalizers).collect()
}
