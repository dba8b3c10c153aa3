//! LimitRanges of the namespace.
//!
//! In: a new Pod or claim. Out: default requests and limits of containers; 403 for amounts outside the ranges. Never: a look at an object
//! that is only updated.

use std::sync::Arc;

use piecework_api::{admission::limit_range, status::Status};
use piecework_json::Value;

use super::Review;
use crate::{
    error::Outcome,
    storage::{cache::Decoded, lookup},
};

async fn ranges(review: &Review<'_>) -> Outcome<Vec<Arc<Decoded>>> {
    lookup::all(&review.admission.storage, "v1", "LimitRange", review.namespace).await
}

pub(super) async fn complete(review: &Review<'_>, object: &mut Value) -> Outcome<()> {
    let ranges = ranges(review).await?;
    limit_range::complete(&ranges.iter().map(|range| &range.object).collect::<Vec<_>>(), object);
    Ok(())
}

pub(super) async fn check(review: &Review<'_>, object: &Value) -> Outcome<()> {
    let ranges = ranges(review).await?;
    let ranges: Vec<&Value> = ranges.iter().map(|range| &range.object).collect();
    let found = limit_range::violations(&ranges, review.kind, object);
    let why = match &found[..] {
        [] => return Ok(()),
        [one] => one.clone(),
        many => format!("[{}]", many.join(", ")),
    };
    Err(Status::forbidden(review.kind, review.asked, &why).into())
}
