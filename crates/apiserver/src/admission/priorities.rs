//! PriorityClasses.
//!
//! In: a new Pod or PriorityClass. Out: the Pod's priority; 403 for an unknown class, and for a second default class. Never: a look at a
//! Pod that is only updated: what a class says later changes no Pod.

use piecework_api::{admission::priority, meta, status::Status};
use piecework_json::Value;

use super::Review;
use crate::{error::Outcome, storage::lookup};

pub(super) async fn complete(review: &Review<'_>, object: &mut Value) -> Outcome<()> {
    let classes = lookup::all(&review.admission.storage, "scheduling.k8s.io/v1", "PriorityClass", None).await?;
    let classes: Vec<&Value> = classes.iter().map(|class| &class.object).collect();
    priority::complete(&classes, object).map_err(|why| Status::forbidden(review.kind, review.asked, &why.to_string()).into())
}

/// Only one class can be the default; on update too.
pub(super) async fn one_default(review: &Review<'_>, object: &Value) -> Outcome<()> {
    let (kind, admission) = (review.kind, review.admission);
    if object["globalDefault"] != true {
        return Ok(());
    }
    let classes = lookup::all(&admission.storage, "scheduling.k8s.io/v1", "PriorityClass", None).await?;
    let other =
        classes.iter().map(|class| &class.object).find(|class| class["globalDefault"] == true && meta::name(class) != meta::name(object));
    let Some(other) = other else { return Ok(()) };
    let why = format!("PriorityClass {} is already marked as default. Only one default can exist", meta::name(other));
    Err(Status::forbidden(kind, meta::name(object), &why).into())
}
