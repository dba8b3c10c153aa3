//! Checks the dependencies of new Jobs, so that a mistake is reported before anything is created.

use futures::StreamExt;
use piecework_api::{
    extensions::{Dependency, DependencyKind, JobExtensions},
    history::JobOutcome,
};
use piecework_client::untyped::{ApiClient, Failure};
use serde_json::{Value, json};

use crate::{batch, history::HistoryClient, status::determine_outcome};

/// Returns a warning for each dependency that already has the wrong outcome. `jobs` must have
/// their namespaces set, and may depend on each other.
///
/// # Errors
///
/// Fails if a dependency has neither a Job nor a record.
pub async fn check(client: &ApiClient, jobs: &[Value]) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    for metadata in jobs.iter().map(|job| &job["metadata"]) {
        let namespace = metadata["namespace"].as_str().unwrap_or_default();
        // The server reports a malformed Job.
        let Ok(job) = batch::decode(&json!({"metadata": metadata})) else { continue };
        for dependency in JobExtensions::from_job(&job).dependencies {
            let is_new = jobs
                .iter()
                .map(|job| &job["metadata"])
                .any(|other| other["name"] == *dependency.name && other["namespace"] == namespace);
            if !is_new {
                warnings.extend(check_dependency(client, namespace, &dependency).await?);
            }
        }
    }
    Ok(warnings)
}

async fn check_dependency(
    client: &ApiClient,
    namespace: &str,
    Dependency { name, kind }: &Dependency,
) -> Result<Option<String>, Failure> {
    let problem = match (read_outcome(client, namespace, name).await, kind) {
        (Err(failure), _) if failure.is_not_found() => {
            return Err(Failure::usage(format!(
                "the dependency job/{name} is neither in namespace {namespace} nor in its \
                 history; check the name, or submit that Job first"
            )));
        }
        (Ok(JobOutcome::Failed), DependencyKind::Success) => "has already failed",
        (Ok(JobOutcome::Complete), DependencyKind::Failure) => "has already succeeded",
        (Ok(JobOutcome::Interrupted), _) => "was deleted before it finished",
        // The Job controller may be able to read what this user cannot.
        _ => return Ok(None),
    };
    let mut warning =
        format!("Warning: job/{name} {problem}, so a Job that waits for it will fail");
    if *kind != DependencyKind::Failure
        && let Some(rerun) = find_completed_rerun(client, namespace, name).await
    {
        warning += &format!("; its rerun completed, so use --after {rerun}");
    }
    Ok(Some(warning))
}

/// Reads the Job before its record, because a Job is recorded before it is removed.
async fn read_outcome(
    client: &ApiClient,
    namespace: &str,
    name: &str,
) -> Result<JobOutcome, Failure> {
    match batch::get_job(client, namespace, name).await {
        Err(failure) if failure.is_not_found() => {
            let history = HistoryClient::discover(client).await?.ok_or(failure)?;
            Ok(history.get(namespace, name).await?.outcome)
        }
        job => Ok(determine_outcome(&job?).map_or(JobOutcome::Active, |(outcome, _)| outcome)),
    }
}

async fn find_completed_rerun(client: &ApiClient, namespace: &str, name: &str) -> Option<String> {
    let history = HistoryClient::discover(client).await.ok()??;
    let record = history.get(namespace, name).await.ok()?;
    let original = record.rerun_of.unwrap_or(record.metadata.uid);
    let mut reruns =
        history.list(Some(namespace), "", &format!("rerunOf={original},outcome=Complete"));
    Some(reruns.next().await?.ok()?.metadata.name)
}
