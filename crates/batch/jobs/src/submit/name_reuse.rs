//! Lets a new command take the name of a finished one on a server, as it can in `piecework run`.

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use piecework_batch_api::{attempts::is_command, history::JobOutcome};
use piecework_client::{
    path::namespace_path,
    untyped::{ApiClient, Failure},
};
use piecework_reconcile::batch::dependencies::find_pending;

use super::request::SubmitRequest;
use crate::{
    history::HistoryClient,
    object::{
        authorship::find_other_user,
        requests::{delete_job, get_job, list_typed},
    },
    suggestion::suggest_for,
    sweep::Sweep,
};

/// Returns the Job that has the name of `job`, if deleting it loses nothing. Otherwise the name stays
/// in use, and the server will reject `job`.
///
/// # Errors
///
/// Fails if a rerun of that Job has not finished, or if a request fails.
pub async fn find_predecessor(
    client: &ApiClient,
    request: &SubmitRequest,
    job: &Job,
) -> Result<Option<Job>, Failure> {
    let Some(name) = &job.metadata.name else { return Ok(None) };
    let namespace = job.metadata.namespace.as_deref().unwrap_or(&request.namespace);
    let Ok(earlier) = get_job(client, namespace, name).await else {
        // A finished command that was retired or deleted can have a rerun too.
        if let Some(history) = HistoryClient::discover_on_server(client).await?
            && let Ok(Some(record)) = history.find(namespace, name).await
            && !matches!(record.outcome, JobOutcome::Active | JobOutcome::Interrupted)
        {
            ensure_finished(client, namespace, &record.metadata.uid).await?;
        }
        return Ok(None);
    };
    if !is_replaceable(client, request, &earlier).await? {
        return Ok(None);
    }
    ensure_finished(client, namespace, &earlier.uid().unwrap_or_default()).await?;
    // Dependencies are names, so these Jobs would wait for the new one instead.
    let others = list_typed::<Job>(client, &namespace_path::<Job>(namespace)).await?;
    let mut pending = others.iter().map(|other| &**other).chain([job]).flat_map(find_pending);
    Ok(pending.all(|dependency| dependency.name != *name).then_some(earlier))
}

async fn ensure_finished(client: &ApiClient, namespace: &str, uid: &str) -> Result<(), Failure> {
    Sweep::find(&client.silence(), namespace, uid).await?.advance().await?.ensure_finished().await
}

/// Deletes the result of [`find_predecessor`], and says how to read it from now on.
pub async fn release(client: &ApiClient, earlier: &Job) -> Result<(), Failure> {
    match delete_job(client, earlier).await {
        // Another submission has deleted or replaced it.
        Err(failure) if matches!(failure.code(), 404 | 409) => return Ok(()),
        deleted => deleted?,
    }
    let name = earlier.name_any();
    let history = suggest_for(client, earlier, &["history", "-o", "wide"]);
    client.report(&format!("The earlier job/{name} is now only in the history; see `{history}`"));
    Ok(())
}

/// Returns whether `job` is a finished command of the caller, whose results outlast it.
async fn is_replaceable(
    client: &ApiClient,
    request: &SubmitRequest,
    job: &Job,
) -> Result<bool, Failure> {
    // A finalizer means that a notice or a webhook is still to be delivered.
    if !is_command(&job.metadata)
        || !job.finalizers().is_empty()
        || !job.owner_references().is_empty()
    {
        return Ok(false);
    }
    let Some(caller) = &request.caller else { return Ok(false) };
    let Some(history) = HistoryClient::discover_on_server(client).await? else { return Ok(false) };
    let uid = job.uid().unwrap_or_default();
    let record = history.find(&job.namespace().unwrap_or_default(), &uid).await.ok().flatten();
    Ok(record.is_some_and(|record| record.outcome != JobOutcome::Active && !record.ends_with_job)
        && find_other_user(client, job, caller).await?.is_none())
}
