//! Puts host items into batches if all options still hold for each item (ADR 0050).

use k8s_openapi::api::{batch::v1::Job, core::v1::LimitRange};
use kube::ResourceExt;
use piecework_api::{
    items::batch::{BATCH_ANNOTATION, BatchSize, MAY_BATCH_ANNOTATION, find_conflicts},
    validation::{MANY_COMPLETIONS, MANY_COMPLETIONS_LIMIT},
};
use piecework_client::{path::escape, untyped::ApiClient};

use super::request::SubmitRequest;
use crate::{
    access::{find_annotation, job_spec, main_container, set_annotation},
    batch::list_typed,
    fields::{encode, uses_batches, uses_host, uses_work_directory},
};

/// Up to this many items for each parallel Pod, batches would save hardly any Pods.
const FEW_ITEMS_PER_POD: i64 = 4;

/// Returns whether `job` leaves the choice to its submission, and batches would keep its meaning.
pub fn is_eligible(job: &Job) -> bool {
    if find_annotation(job, MAY_BATCH_ANNOTATION) != Some("true") || !uses_host(job) {
        return false;
    }
    let spec = job_spec(job);
    let [items, pods] = [spec.completions, spec.parallelism].map(|n| i64::from(n.unwrap_or(1)));
    // Each batch counts only its own failures. A very large Job must have this field.
    let fails_fast = spec.max_failed_indexes.is_some_and(|limit| {
        items <= MANY_COMPLETIONS || i64::from(limit) < MANY_COMPLETIONS_LIMIT
    });
    // What one item leaves in tmpfs would count against the next, and device hooks run once.
    let limits = main_container(job).resources.as_ref().and_then(|all| all.limits.as_ref());
    let needs_own_pod = limits.is_some_and(|limits| limits.keys().any(|name| name != "cpu"));
    items > pods * FEW_ITEMS_PER_POD
        && !fails_fast
        && !needs_own_pod
        && !uses_work_directory(job)
        && encode(job)
            .is_ok_and(|job| find_conflicts(&piecework_json::Value::from(job)["spec"]).is_empty())
}

/// Gives an eligible Job automatic batches, unless the output of its items would suffer.
pub async fn apply(client: &ApiClient, job: &mut Job, request: &SubmitRequest) {
    if !uses_batches(job)
        && is_eligible(job)
        && !request.has_live_output
        && !has_default_limit(client, job, "memory").await
    {
        set_annotation(job, BATCH_ANNOTATION, BatchSize::Auto.to_string());
    }
}

/// Returns whether a LimitRange has the effect of `--cpus` or `--memory` on the Job's Pods.
pub(super) async fn has_default_limit(client: &ApiClient, job: &Job, resource: &str) -> bool {
    let namespace = job.namespace().unwrap_or_default();
    let path = format!("/api/v1/namespaces/{}/limitranges", escape(&namespace));
    let ranges = list_typed::<LimitRange>(client, &path).await.unwrap_or_default();
    let limits = ranges.iter().flat_map(|range| &range.spec).flat_map(|spec| &spec.limits);
    limits.flat_map(|limit| &limit.default).any(|default| default.contains_key(resource))
}
