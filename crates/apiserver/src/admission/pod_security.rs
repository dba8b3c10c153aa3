//! Pod security levels by namespace label.
//!
//! In: a Pod that is new or gets other images, a Job or CronJob with its template, a namespace. Out: 403 for a Pod that the enforced level
//! forbids, 422 for labels that say no level; warnings, also of Pods that a stricter level finds. Never: a refusal of a template: only its
//! Pods are refused, as upstream does it.

use piecework_api::{
    admission::pod_security::{self, Mode},
    kinds, meta,
    status::Status,
};
use piecework_json::Value;

use super::Review;
use crate::{
    error::Outcome,
    storage::lookup,
    strategy::{KindStrategy, PodSecurity},
};

/// Pods that a stricter namespace is compared with, at most (upstream's number).
const JUDGED_PODS: usize = 3000;

pub(super) async fn check(review: &Review<'_>, object: &Value) -> Outcome<Vec<String>> {
    let Some(scope) = KindStrategy::for_kind(review.kind).pod_security else { return Ok(Vec::new()) };
    if scope == PodSecurity::NamespaceLabels {
        return labels(review, object).await;
    }
    let Some((template, is_pod)) = template(review, scope, object) else { return Ok(Vec::new()) };
    let Some(namespace) = namespace(review).await? else { return Ok(Vec::new()) };
    let violations = |policy: &pod_security::Policy| {
        pod_security::told(&pod_security::violations(policy.level, &template["metadata"], &template["spec"]))
    };
    let enforced = pod_security::policy(&namespace, Mode::Enforce);
    if is_pod && let Some(why) = violations(&enforced) {
        let why = format!("violates PodSecurity {:?}: {why}", enforced.to_string());
        return Err(Status::forbidden(review.kind, review.asked, &why).into());
    }
    let warned = pod_security::policy(&namespace, Mode::Warn);
    // It has just passed that.
    if is_pod && warned == enforced {
        return Ok(Vec::new());
    }
    Ok(violations(&warned).map(|why| format!("would violate PodSecurity {:?}: {why}", warned.to_string())).into_iter().collect())
}

/// Labels that were wrong before may stay. A stricter level says which Pods it would not let in now.
async fn labels(review: &Review<'_>, namespace: &Value) -> Outcome<Vec<String>> {
    let errors = pod_security::label_errors(namespace);
    if !errors.is_empty() && review.old.is_none_or(|old| pod_security::label_errors(old) != errors) {
        return Err(Status::invalid(review.kind, review.asked, errors).into());
    }
    let Some(old) = review.old.map(|old| pod_security::policy(old, Mode::Enforce)) else { return Ok(Vec::new()) };
    let new = pod_security::policy(namespace, Mode::Enforce);
    if new.level == pod_security::Level::Privileged || new == old || (new.version == old.version && new.level < old.level) {
        return Ok(Vec::new());
    }
    let pods = lookup::all(&review.admission.storage, "v1", "Pod", Some(meta::name(namespace))).await?;
    let found = |pod: &Value| pod_security::violations(new.level, &pod["metadata"], &pod["spec"]);
    let judged: Vec<_> = pods.iter().take(JUDGED_PODS).map(|pod| (meta::name(&pod.object), found(&pod.object))).collect();
    let mut warnings = pod_security::existing(meta::name(namespace), &new, &judged);
    if pods.len() > JUDGED_PODS {
        let text = format!("new PodSecurity enforce level only checked against the first {JUDGED_PODS} of {} existing pods", pods.len());
        warnings.insert(0, text);
    }
    Ok(warnings)
}

/// What has `metadata` and `spec` of a Pod, and whether it is one. Of a Pod that is there only its images can change what a level says; a
/// write of a Job's status is nobody's who could heed a warning.
fn template<'v>(review: &Review<'_>, scope: PodSecurity, object: &'v Value) -> Option<(&'v Value, bool)> {
    match scope {
        PodSecurity::Pod if review.old.is_none_or(|old| old["spec"] != object["spec"] && images(old) != images(object)) => {
            Some((object, true))
        }
        PodSecurity::Template(pointer) if review.old.is_none_or(|old| old["status"] == object["status"]) => {
            Some((object.pointer(pointer)?, false))
        }
        _ => None,
    }
    .filter(|(template, _)| template["spec"].is_object())
}

fn images(pod: &Value) -> Vec<&Value> {
    let containers = ["initContainers", "containers", "ephemeralContainers"].into_iter();
    containers.flat_map(|field| pod["spec"][field].as_array().into_iter().flatten()).map(|container| &container["image"]).collect()
}

/// The namespace, if it says anything about security.
async fn namespace(review: &Review<'_>) -> Outcome<Option<Value>> {
    let Some(kind) = kinds::by_kind("v1", "Namespace") else { return Ok(None) };
    let Some(name) = review.namespace else { return Ok(None) };
    let Some(decoded) = lookup::find(&review.admission.storage, kind, None, name).await? else { return Ok(None) };
    let labels = decoded.object["metadata"]["labels"].as_object();
    let speaks = labels.is_some_and(|labels| labels.keys().any(|key| key.starts_with("pod-security.kubernetes.io/")));
    Ok(speaks.then(|| decoded.object.clone()))
}
