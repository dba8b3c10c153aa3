//! Applies a namespace's LimitRange defaults and constraints to new Pods and claims. Updates are
//! not checked, except for a Job's time limit.

use std::sync::Arc;

use piecework_api::{
    admission::limit_range, defaults, kinds, meta, owner::GroupKind, status::Status, validation,
};
use piecework_batch_api::{
    run_time::{RunTimes, read_timeout},
    team,
    validation::EXTRA_RULES,
};
use piecework_json::Value;

use super::AdmissionReview;
use crate::{
    error::ApiResult,
    storage::{cache::DecodedObject, lookup},
};

async fn list_ranges(review: &AdmissionReview<'_>) -> ApiResult<Vec<Arc<DecodedObject>>> {
    lookup::list_objects(&review.admission.storage, "v1", "LimitRange", review.namespace).await
}

async fn read_run_times(review: &AdmissionReview<'_>) -> ApiResult<RunTimes> {
    let ranges = list_ranges(review).await?;
    Ok(RunTimes::from_ranges(&ranges.iter().map(|range| &range.object).collect::<Vec<_>>()))
}

pub(super) async fn apply_defaults(review: &AdmissionReview<'_>, pod: &mut Value) -> ApiResult<()> {
    let ranges = list_ranges(review).await?;
    let ranges: Vec<&Value> = ranges.iter().map(|range| &range.object).collect();
    limit_range::apply_defaults(&ranges, pod);
    RunTimes::from_ranges(&ranges).apply_to_pod(pod);
    Ok(())
}

pub(super) async fn apply_run_times(
    review: &AdmissionReview<'_>,
    job: &mut Value,
) -> ApiResult<()> {
    read_run_times(review).await.map(|run_times| run_times.apply_to_job(job))
}

/// Checks the time limit of the Job at the JSON pointer `path`. An update of a Job may always
/// lower it, and an administrator may raise it.
pub(super) async fn check_run_time(
    review: &AdmissionReview<'_>,
    object: &Value,
    path: &str,
) -> ApiResult<()> {
    let read = |object: &Value| read_timeout(object.pointer(path)?);
    let mut new = read(object);
    if review.old.is_none() {
        // A Pod that leaves its Job before it is annotated keeps the limit of the template.
        new = new.max(object["spec"]["template"]["spec"]["activeDeadlineSeconds"].as_i64());
    }
    let is_exempt = match review.old.map(read) {
        // A CronJob's Jobs get the default, and are checked whoever wrote their template.
        old if !path.is_empty() => new.is_none() || old == Some(new),
        None => false,
        Some(old) => {
            let is_lowered = new.zip(old).is_some_and(|(new, old)| new < old);
            new == old || is_lowered || review.is_from_administrator().await?
        }
    };
    if !is_exempt && let Some(violation) = read_run_times(review).await?.find_violation(new) {
        return Err(review.forbid(&violation));
    }
    Ok(())
}

/// Returns why the LimitRanges would reject the Pods of a member's template.
pub(crate) async fn find_template_violations(
    review: &AdmissionReview<'_>,
    mut pod: Value,
) -> ApiResult<Vec<String>> {
    let ranges = list_ranges(review).await?;
    let ranges: Vec<&Value> = ranges.iter().map(|range| &range.object).collect();
    let Some(kind) = kinds::by_kind("v1", "Pod").filter(|_| !ranges.is_empty()) else {
        return Ok(Vec::new());
    };
    defaults::apply(kind, &mut pod);
    team::raise_requests(&mut pod["spec"]);
    limit_range::apply_defaults(&ranges, &mut pod);
    team::default_requests(&mut pod["spec"]);
    defaults::apply(kind, &mut pod);
    let errors = validation::validate_create(kind, &pod, EXTRA_RULES).into_iter();
    let conflicts = errors.filter(|error| error.path.contains(".resources"));
    let conflicts = conflicts.map(|error| format!("with the default limits, {error}"));
    Ok(conflicts.chain(limit_range::find_violations(&ranges, kind, &pod)).collect())
}

pub(super) async fn check(review: &AdmissionReview<'_>, object: &Value) -> ApiResult<()> {
    let ranges = list_ranges(review).await?;
    let ranges: Vec<&Value> = ranges.iter().map(|range| &range.object).collect();
    let mut violations = limit_range::find_violations(&ranges, review.kind, object);
    // A Job's limit has been checked, and an administrator may have raised it since.
    if !meta::controller(object).is_some_and(|owner| GroupKind::JOB.matches_json(owner))
        && let Some(timeout) = read_timeout(object)
    {
        violations.extend(RunTimes::from_ranges(&ranges).find_violation(Some(timeout)));
    }
    let message = match &violations[..] {
        [] => return Ok(()),
        [violation] => violation.clone(),
        violations => format!("[{}]", violations.join(", ")),
    };
    Err(Status::forbidden(review.kind, review.display_name, &message).into())
}
