//! Fails a Job that was cancelled, or whose annotations or inputs are unusable
//! (spec/extensions.md).

use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::{
    extensions::{
        JobExtensions,
        intervention::{CANCELLED_BY_ANNOTATION, format_by},
        reason,
    },
    items::{
        INDEXES_ANNOTATION, INPUTS_ANNOTATION,
        batch::{self, BATCH_ANNOTATION, Conflict},
    },
};

use crate::job::{observed::LoadedInputs, outcome::JobOutcome, pods};

/// Returns the failure that stops the Job, if any.
pub(crate) fn decide(
    job: &Job,
    extensions: &JobExtensions,
    inputs: &LoadedInputs,
) -> Option<JobOutcome> {
    if extensions.cancel {
        let by = format_by(&job.metadata, CANCELLED_BY_ANNOTATION);
        return Some(JobOutcome::failure(reason::CANCELLED, &format!("Job was cancelled{by}")));
    }
    if let Some(error) = &inputs.error {
        return Some(JobOutcome::failure(reason::INPUTS_UNAVAILABLE, error));
    }
    // Other API servers accept invalid annotations. A mistyped edit stops a running Job only if its
    // Pods would get the wrong items.
    let has_started = job.status.as_ref().is_some_and(|status| status.start_time.is_some());
    if !has_started
        && extensions.batch.is_some()
        && let Some(Conflict { field, detail }) = find_batch_conflict(job)
    {
        return Some(JobOutcome::failure(reason::INVALID_ANNOTATION, &format!("{field} {detail}")));
    }
    let mismatch = extensions.check_items(pods::index_limit(job.spec.as_ref()?).map(i64::from));
    let error = extensions.errors.iter().chain(&mismatch).find(|error| {
        !has_started
            || [INDEXES_ANNOTATION, INPUTS_ANNOTATION, BATCH_ANNOTATION].contains(&error.annotation)
    })?;
    Some(JobOutcome::failure(reason::INVALID_ANNOTATION, &error.to_string()))
}

fn find_batch_conflict(job: &Job) -> Option<Conflict> {
    let job = piecework_codec::to_value(job).ok()?;
    batch::find_conflicts(&job["spec"]).into_iter().next()
}
