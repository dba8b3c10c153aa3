//! Resolves the priority of new Pods and validates PriorityClasses.
//!
//! An unknown class or a second default class is rejected with 403. Priority is resolved only on
//! creation, so later changes to a class do not affect existing Pods.

use piecework_api::{admission::priority, meta, status::Status};
use piecework_json::Value;

use super::AdmissionReview;
use crate::{error::ApiResult, storage::lookup};

pub(super) async fn mutate(review: &AdmissionReview<'_>, object: &mut Value) -> ApiResult<()> {
    let classes = lookup::list_objects(
        &review.admission.storage,
        "scheduling.k8s.io/v1",
        "PriorityClass",
        None,
    )
    .await?;
    let classes: Vec<&Value> = classes.iter().map(|class| &class.object).collect();
    priority::resolve(&classes, object).map_err(|reason| {
        Status::forbidden(review.kind, review.display_name, &reason.to_string()).into()
    })
}

/// Rejects a create or update that would result in a second default class.
pub(super) async fn check_single_default(
    review: &AdmissionReview<'_>,
    object: &Value,
) -> ApiResult<()> {
    let (kind, admission) = (review.kind, review.admission);
    if object["globalDefault"] != true {
        return Ok(());
    }
    let classes =
        lookup::list_objects(&admission.storage, "scheduling.k8s.io/v1", "PriorityClass", None)
            .await?;
    let other = classes
        .iter()
        .map(|class| &class.object)
        .find(|class| class["globalDefault"] == true && meta::name(class) != meta::name(object));
    let Some(other) = other else { return Ok(()) };
    let reason = format!(
        "PriorityClass {} is already marked as default. Only one default can exist",
        meta::name(other)
    );
    Err(Status::forbidden(kind, meta::name(object), &reason).into())
}
