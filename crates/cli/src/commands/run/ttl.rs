//! Extends a short `ttlSecondsAfterFinished` until the run has read the Job's outcome and logs.
//!
//! The TTL is extended instead of removed, so the Job is still cleaned up if the run is killed.

use serde_json::{Value, json};

use super::{RunRequest, progress::Progress, submit::CreatedJob};
use crate::{
    Context,
    limits::{CLEANUP_TIMEOUT, MIN_RUN_TTL_SECONDS},
};

const TTL_FIELD: &str = "ttlSecondsAfterFinished";

/// Extends a short TTL and returns the original value. Invalid values are left for the server to
/// reject.
pub fn extend(job: &mut Value) -> Option<u64> {
    let field = job.get_mut("spec")?.get_mut(TTL_FIELD)?;
    let original = field.as_u64().filter(|seconds| *seconds < MIN_RUN_TTL_SECONDS)?;
    *field = json!(MIN_RUN_TTL_SECONDS);
    Some(original)
}

/// Restores the original TTLs. Does nothing on an ephemeral server, whose Jobs are discarded
/// anyway.
pub async fn restore(
    context: &Context,
    request: &RunRequest,
    jobs: &[CreatedJob],
    progress: &Progress,
) {
    for job in jobs.iter().filter(|_| !request.is_ephemeral_server) {
        let Some(original) = job.original_ttl else { continue };
        let (path, patch) = (
            job.object.path(),
            json!({"metadata": {"uid": job.uid}, "spec": {TTL_FIELD: original}}),
        );
        let report = |reason: &str| {
            progress.print_note(&format!(
                "failed to restore the TTL of {}; \
                 it will be kept for {MIN_RUN_TTL_SECONDS}s: {reason}",
                job.object.qualified_name()
            ))
        };
        match tokio::time::timeout(CLEANUP_TIMEOUT, context.client.merge_patch(&path, &patch)).await
        {
            Ok(Err(failure)) if !failure.is_not_found() => report(&failure.to_string()),
            Ok(_) => {}
            Err(_) => return report("the request timed out"),
        }
    }
}
