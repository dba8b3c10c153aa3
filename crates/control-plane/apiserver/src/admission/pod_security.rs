//! Enforces the Pod Security level selected by a namespace's labels.
//!
//! Pods that violate the enforced level are rejected with 403, and invalid labels with 422. As
//! upstream, workload Pod templates only produce warnings. Tightening a namespace's level warns
//! about existing Pods that violate it.

use piecework_api::{
    admission::pod_security::{self, Mode},
    messages::rejection::POD_SECURITY_VIOLATION,
    meta,
    status::Status,
};
use piecework_json::Value;

use super::AdmissionReview;
use crate::{
    error::ApiResult,
    storage::lookup,
    strategy::{KindStrategy, PodSecurity},
};

/// Maximum number of existing Pods checked when a namespace's level is tightened, as upstream.
const MAX_CHECKED_PODS: usize = 3000;

pub(super) async fn check(review: &AdmissionReview<'_>, object: &Value) -> ApiResult<Vec<String>> {
    let Some(scope) = KindStrategy::for_kind(review.kind).pod_security else {
        return Ok(Vec::new());
    };
    if scope == PodSecurity::NamespaceLabels {
        return check_namespace_labels(review, object).await;
    }
    let Some((template, is_pod)) = select_template(review, scope, object) else {
        return Ok(Vec::new());
    };
    let Some(namespace) = find_labeled_namespace(review).await? else { return Ok(Vec::new()) };
    let describe_violations = |policy: &pod_security::Policy| {
        pod_security::format_violations(&pod_security::find_violations(
            policy.level,
            &template["metadata"],
            &template["spec"],
        ))
    };
    let enforce_policy = pod_security::resolve_policy(&namespace, Mode::Enforce);
    if is_pod && let Some(reason) = describe_violations(&enforce_policy) {
        let reason = format!("{POD_SECURITY_VIOLATION} {:?}: {reason}", enforce_policy.to_string());
        return Err(Status::forbidden(review.kind, review.display_name, &reason).into());
    }
    let warn_policy = pod_security::resolve_policy(&namespace, Mode::Warn);
    // The Pod has just passed this policy.
    if is_pod && warn_policy == enforce_policy {
        return Ok(Vec::new());
    }
    Ok(describe_violations(&warn_policy)
        .map(|reason| format!("would violate PodSecurity {:?}: {reason}", warn_policy.to_string()))
        .into_iter()
        .collect())
}

/// Validates a namespace's labels, tolerating existing errors. Returns warnings for Pods that
/// violate a newly tightened level.
async fn check_namespace_labels(
    review: &AdmissionReview<'_>,
    namespace: &Value,
) -> ApiResult<Vec<String>> {
    let errors = pod_security::validate_labels(namespace);
    if !errors.is_empty()
        && review.old.is_none_or(|old| pod_security::validate_labels(old) != errors)
    {
        return Err(Status::invalid(review.kind, review.display_name, errors).into());
    }
    let Some(old) = review.old.map(|old| pod_security::resolve_policy(old, Mode::Enforce)) else {
        return Ok(Vec::new());
    };
    let new = pod_security::resolve_policy(namespace, Mode::Enforce);
    if new.level == pod_security::Level::Privileged
        || new == old
        || (new.version == old.version && new.level < old.level)
    {
        return Ok(Vec::new());
    }
    let pods =
        lookup::list_objects(&review.admission.storage, "v1", "Pod", Some(meta::name(namespace)))
            .await?;
    let find_violations =
        |pod: &Value| pod_security::find_violations(new.level, &pod["metadata"], &pod["spec"]);
    let results: Vec<_> = pods
        .iter()
        .take(MAX_CHECKED_PODS)
        .map(|pod| (meta::name(&pod.object), find_violations(&pod.object)))
        .collect();
    let mut warnings =
        pod_security::build_existing_pod_warnings(meta::name(namespace), &new, &results);
    if pods.len() > MAX_CHECKED_PODS {
        let warning = format!(
            "new PodSecurity enforce level only checked against the first {MAX_CHECKED_PODS} of \
             {} existing pods",
            pods.len()
        );
        warnings.insert(0, warning);
    }
    Ok(warnings)
}

/// Returns the Pod or Pod template to check, and whether it is a Pod.
///
/// An existing Pod is rechecked only when its images change. Status writes to a Job are skipped,
/// because controllers cannot act on warnings.
fn select_template<'v>(
    review: &AdmissionReview<'_>,
    scope: PodSecurity,
    object: &'v Value,
) -> Option<(&'v Value, bool)> {
    match scope {
        PodSecurity::Pod
            if review.old.is_none_or(|old| {
                old["spec"] != object["spec"] && list_images(old) != list_images(object)
            }) =>
        {
            Some((object, true))
        }
        PodSecurity::Template(pointer)
            if review.old.is_none_or(|old| old["status"] == object["status"]) =>
        {
            Some((object.pointer(pointer)?, false))
        }
        _ => None,
    }
    .filter(|(template, _)| template["spec"].is_object())
}

fn list_images(pod: &Value) -> Vec<&Value> {
    let containers = ["initContainers", "containers", "ephemeralContainers"].into_iter();
    containers
        .flat_map(|field| pod["spec"][field].as_array().into_iter().flatten())
        .map(|container| &container["image"])
        .collect()
}

/// Returns the request's namespace if it has any Pod Security label.
async fn find_labeled_namespace(review: &AdmissionReview<'_>) -> ApiResult<Option<Value>> {
    let Some(namespace) = review.find_namespace().await? else { return Ok(None) };
    let labels = namespace["metadata"]["labels"].as_object();
    let has_policy = labels.is_some_and(|labels| {
        labels.keys().any(|key| key.starts_with("pod-security.kubernetes.io/"))
    });
    Ok(has_policy.then_some(namespace))
}
