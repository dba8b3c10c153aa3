//! Extends short TTLs until the run has read the Job's outcome and logs.
//!
//! The TTL is extended instead of removed, so the Job is still cleaned up if the run is killed.

use std::mem::replace;

use piecework_api::duration;
use piecework_batch_api::extensions::{
    ORIGINAL_TTL_ANNOTATION, TTL_AFTER_FAILURE_ANNOTATION, TTL_AFTER_SUCCESS_ANNOTATION,
};
use piecework_client::untyped::{ApiClient, Reporter};
use serde_json::{Value, json};

use super::{created::CreatedJob, request::SubmitRequest};
use crate::limits::{CLEANUP_TIMEOUT, MIN_RUN_TTL_SECONDS};

const TTL_FIELD: &str = "ttlSecondsAfterFinished";

/// Extends short TTLs and returns a merge patch that restores them. Invalid values are left for the
/// server to reject.
pub fn extend(job: &mut Value) -> Option<Value> {
    let mut original = Value::Null;
    if job["spec"][TTL_FIELD].as_u64().is_some_and(|seconds| seconds < MIN_RUN_TTL_SECONDS) {
        original["spec"][TTL_FIELD] =
            replace(&mut job["spec"][TTL_FIELD], json!(MIN_RUN_TTL_SECONDS));
    }
    for name in [TTL_AFTER_SUCCESS_ANNOTATION, TTL_AFTER_FAILURE_ANNOTATION] {
        let ttl = job["metadata"]["annotations"][name].as_str().and_then(duration::parse);
        if ttl.is_some_and(|ttl| {
            !ttl.is_negative() && ttl.unsigned_abs().as_secs() < MIN_RUN_TTL_SECONDS
        }) {
            let extended = json!(format!("{MIN_RUN_TTL_SECONDS}s"));
            original["metadata"]["annotations"][name] =
                replace(&mut job["metadata"]["annotations"][name], extended);
        }
    }
    if original.is_null() {
        return None;
    }
    // Lets the history and reruns use the original values, even if this run is killed.
    if job["metadata"].is_object()
        && let annotations @ (Value::Null | Value::Object(_)) = &mut job["metadata"]["annotations"]
    {
        annotations[ORIGINAL_TTL_ANNOTATION] = original.to_string().into();
    }
    original["metadata"]["annotations"][ORIGINAL_TTL_ANNOTATION] = Value::Null;
    Some(original)
}

/// Restores the original TTLs. Does nothing on an ephemeral server, whose Jobs are discarded
/// anyway.
pub async fn restore(
    client: &ApiClient,
    request: &SubmitRequest,
    jobs: &[CreatedJob],
    reporter: &dyn Reporter,
) {
    for job in jobs.iter().filter(|_| !request.is_ephemeral_server) {
        let Some(mut patch) = job.original_ttl.clone() else { continue };
        patch["metadata"]["uid"] = json!(job.uid);
        let path = job.object.path();
        let report = |reason: &str| {
            reporter.warn(&format!(
                "failed to restore the TTL of {}; \
                 it will be kept for {MIN_RUN_TTL_SECONDS}s: {reason}",
                job.format_title()
            ))
        };
        match tokio::time::timeout(CLEANUP_TIMEOUT, client.merge_patch(&path, &patch)).await {
            Ok(Err(failure)) if !failure.is_not_found() => report(&failure.to_string()),
            Ok(_) => {}
            Err(_) => return report("the request timed out"),
        }
    }
}
