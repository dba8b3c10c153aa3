//! Rejects NetworkPolicies while a node reports that it cannot enforce them.

use piecework_api::{admission::network_policy, status::Status};
use piecework_json::Value;

use super::AdmissionReview;
use crate::{error::ApiResult, storage::lookup};

pub(super) async fn check(review: &AdmissionReview<'_>, object: &Value) -> ApiResult<()> {
    // Metadata stays writable, so that finalizers can be removed.
    if review.old.is_some_and(|old| old["spec"] == object["spec"]) {
        return Ok(());
    }
    let nodes = lookup::list_objects(&review.admission.storage, "v1", "Node", None).await?;
    match network_policy::find_rejection(nodes.iter().map(|node| &node.object)) {
        Some(reason) => Err(Status::forbidden(review.kind, review.display_name, &reason).into()),
        None => Ok(()),
    }
}
