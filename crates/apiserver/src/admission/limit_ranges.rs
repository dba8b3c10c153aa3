//! Applies a namespace's LimitRange defaults and constraints to new Pods and claims. Updates are
//! not checked.

use std::sync::Arc;

use piecework_api::{admission::limit_range, status::Status};
use piecework_json::Value;

use super::AdmissionReview;
use crate::{
    error::ApiResult,
    storage::{cache::DecodedObject, lookup},
};

async fn list_ranges(review: &AdmissionReview<'_>) -> ApiResult<Vec<Arc<DecodedObject>>> {
    lookup::list_objects(&review.admission.storage, "v1", "LimitRange", review.namespace).await
}

pub(super) async fn apply_defaults(
    review: &AdmissionReview<'_>,
    object: &mut Value,
) -> ApiResult<()> {
    let ranges = list_ranges(review).await?;
    limit_range::apply_defaults(
        &ranges.iter().map(|range| &range.object).collect::<Vec<_>>(),
        object,
    );
    Ok(())
}

pub(super) async fn check(review: &AdmissionReview<'_>, object: &Value) -> ApiResult<()> {
    let ranges = list_ranges(review).await?;
    let ranges: Vec<&Value> = ranges.iter().map(|range| &range.object).collect();
    let violations = limit_range::find_violations(&ranges, review.kind, object);
    let message = match &violations[..] {
        [] => return Ok(()),
        [violation] => violation.clone(),
        violations => format!("[{}]", violations.join(", ")),
    };
    Err(Status::forbidden(review.kind, review.display_name, &message).into())
}
