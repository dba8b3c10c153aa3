//! `apply --force`: replaces a Job whose immutable fields changed.

use piecework_api::messages::rejection::requires_recreation;
use piecework_client::untyped::{
    ApiClient, Failure, append_query,
    object::{SelectedObject, wait_for_deletion},
};
use serde_json::{Value, json};

/// Returns whether a Job update was rejected for a change that only a new Job can have.
pub fn is_immutable_job_change(failure: &Failure) -> bool {
    matches!(failure, Failure::Status(status)
        if status["details"]["kind"] == "Job" && status["details"]["group"] == "batch")
        && failure.causes().iter().any(|cause| requires_recreation(cause))
}

/// Deletes the Job with this UID and its Pods, and then creates `desired` at `create_path`.
///
/// # Errors
///
/// Fails if a request fails. Nothing is deleted unless a dry run accepts `desired`.
pub async fn recreate(
    client: &ApiClient,
    object: &SelectedObject,
    uid: &str,
    desired: &Value,
    create_path: &str,
    is_dry_run: bool,
) -> Result<Value, Failure> {
    let dry_run_path = append_query(create_path, &[("dryRun", "All")]);
    // Servers detect the name conflict last, after admission and validation.
    if let Err(failure) = client.post(&dry_run_path, desired).await
        && !failure.has_reason("AlreadyExists")
    {
        return Err(failure);
    }
    if is_dry_run {
        return Ok(desired.clone());
    }
    // Foreground, so that old and new Pods never write to the same files at once.
    let options = json!({"propagationPolicy": "Foreground", "preconditions": {"uid": uid}});
    match client.delete(&object.path(), &options).await {
        Err(failure) if !failure.is_not_found() => return Err(failure),
        _ => wait_for_deletion(client, object, uid).await?,
    }
    client.post(create_path, desired).await.map_err(|failure| {
        let note = format!("job/{} was deleted but not recreated; apply it again", object.name);
        Failure::Multiple(vec![failure, Failure::usage(note)])
    })
}
