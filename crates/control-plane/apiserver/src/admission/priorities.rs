//! Resolves the priority of new Pods and validates PriorityClasses.
//!
//! An unknown class or a second default class is rejected with 403. Priority is resolved only on
//! creation, so later changes to a class do not affect existing Pods.

use piecework_api::{
    admission::{
        pod_security::{self, Level, Mode},
        priority,
    },
    meta,
    status::Status,
};
use piecework_batch_api::team;
use piecework_json::{Value, json};

use super::AdmissionReview;
use crate::{
    error::ApiResult,
    storage::lookup,
    strategy::{KindStrategy, PodSecurity},
};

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

/// Returns the class of a Pod or template if its priority is above the default.
pub(crate) async fn find_raised_class<'a>(
    review: &AdmissionReview<'_>,
    pod: &'a Value,
) -> ApiResult<Option<&'a str>> {
    let mut resolved = pod.clone();
    let mut default = json!({"spec": {}});
    mutate(review, &mut resolved).await?;
    let Some(class) = pod["spec"]["priorityClassName"].as_str() else { return Ok(None) };
    mutate(review, &mut default).await?;
    let is_raised = resolved["spec"]["priority"].as_i64() > default["spec"]["priority"].as_i64();
    Ok(is_raised.then_some(class))
}

/// Keeps the built-in classes, which no administrator chose to offer, from the tenants of a
/// namespace that enforces Pod Security. Without that, a tenant is root on the nodes anyway.
pub(super) async fn check_system_class(
    review: &AdmissionReview<'_>,
    object: &Value,
) -> ApiResult<()> {
    let pointer = match KindStrategy::for_kind(review.kind).pod_security {
        Some(PodSecurity::Pod) if review.old.is_none() => "",
        Some(PodSecurity::Template(pointer)) => pointer,
        _ => return Ok(()),
    };
    let class = object.pointer(pointer).and_then(|pod| pod["spec"]["priorityClassName"].as_str());
    if let Some(class) = class
        && class.starts_with(priority::SYSTEM_PREFIX)
        && review.changes(object, pointer)
        && let Some(namespace) = review.find_namespace().await?
        && team::read_annotation(&namespace).is_none()
        && pod_security::resolve_policy(&namespace, Mode::Enforce).level != Level::Privileged
        && !review.is_from_administrator().await?
        && !review.may_use(review.requester, "scheduling.k8s.io", "priorityclasses", class).await?
    {
        return Err(review.forbid(&format!(
            "priorityClassName {class} has not been granted; ask an administrator for the verb \
             \"use\" on priorityclasses/{class}"
        )));
    }
    Ok(())
}

/// Rejects a create or update that would result in a second default class.
pub(super) async fn check_single_default(
    review: &AdmissionReview<'_>,
    object: &Value,
) -> ApiResult<()> {
    let kind = review.kind;
    let admission = review.admission;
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
