//! Rejects new Pods in the namespace of an account that has left the team.

use piecework_api::status::Status;

use crate::{admission::AdmissionReview, authn::team::find_owner, error::ApiResult};

pub(crate) async fn check(review: &AdmissionReview<'_>) -> ApiResult<()> {
    if let (Some(team), Some(namespace)) =
        (review.admission.authenticator.team.get(), review.namespace)
        && let Some(owner) = find_owner(&review.admission.storage, namespace).await?
        && let Err(reason) = team.check_member(&owner).await?
    {
        return Err(Status::forbidden(review.kind, review.display_name, &reason).into());
    }
    Ok(())
}
