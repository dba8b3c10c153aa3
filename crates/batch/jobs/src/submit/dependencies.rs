//! Checks the dependencies of new Jobs, so that a mistake is reported before anything is created.

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use piecework_batch_api::{
    extensions::{DEPENDENCIES_MET_CONDITION, Dependency, DependencyKind, JobExtensions},
    history::JobOutcome,
    sweep::find_original_uid,
};
use piecework_client::untyped::{ApiClient, Failure, format_warning};
use piecework_reconcile::job::conditions::find_true;
use serde_json::{Value, json};

use crate::{
    names::find_sweep,
    object::{access::job_status, requests},
    suggestion::suggest,
    sweep::Sweep,
};

/// Returns a warning for each dependency that already has the wrong outcome. `jobs` must have
/// their namespaces set, and may depend on each other.
///
/// # Errors
///
/// Fails if a dependency has neither a Job nor a record, or if it is
/// unfinished and the server `is_temporary`.
pub async fn check(
    client: &ApiClient,
    jobs: &[Value],
    is_temporary: bool,
) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    for metadata in jobs.iter().map(|job| &job["metadata"]) {
        let namespace = metadata["namespace"].as_str().unwrap_or_default();
        // The server reports a malformed Job.
        let Ok(job) = requests::decode(&json!({"metadata": metadata})) else { continue };
        for dependency in JobExtensions::from_job(&job).dependencies {
            let is_new = jobs
                .iter()
                .map(|job| &job["metadata"])
                .any(|other| other["name"] == *dependency.name && other["namespace"] == namespace);
            if !is_new {
                warnings
                    .extend(check_dependency(client, namespace, &dependency, is_temporary).await?);
            }
        }
    }
    Ok(warnings)
}

async fn check_dependency(
    client: &ApiClient,
    namespace: &str,
    Dependency { name, kind }: &Dependency,
    is_temporary: bool,
) -> Result<Option<String>, Failure> {
    let sweep = match find_sweep(&client.silence(), namespace, name).await {
        Err(failure) if failure.is_not_found() => {
            return Err(Failure::usage(format!(
                "the dependency job/{name} is neither in namespace {namespace} nor in its \
                 history; check the name, or submit that Job first"
            )));
        }
        // The Job controller may be able to read what this user cannot.
        Err(_) if !is_temporary => return Ok(None),
        sweep => sweep?,
    };
    let name = sweep.name();
    let problem = match (sweep.status().outcome, kind) {
        (JobOutcome::Active, _) if is_temporary => {
            return Err(Failure::usage(format!(
                "the dependency job/{name} has not finished, and a temporary server cannot run it; \
                 start its server, or wait for its `piecework run` to end"
            )));
        }
        (JobOutcome::Failed, DependencyKind::Success) => "has already failed",
        (JobOutcome::Complete, DependencyKind::Failure) => "has already succeeded",
        (JobOutcome::Interrupted, _) => "was interrupted before it finished",
        _ => return Ok(None),
    };
    let mut warning =
        format_warning(format!("job/{name} {problem}, so a Job that waits for it will fail"));
    if *kind != DependencyKind::Failure {
        let rerun = suggest(client, namespace, &["rerun", name, "--failed"]);
        warning += &format!("; first use `{rerun}`");
    }
    Ok(Some(warning))
}

/// Replaces the name of a command's dependency with a UID, if the name means another Job to the user
/// than to the Job controller, which knows nothing of directories and local runs.
pub async fn pin(client: &ApiClient, job: &mut Job) {
    let namespace = job.namespace().unwrap_or_default();
    for Dependency { name, kind } in JobExtensions::from_job(job).dependencies {
        // What cannot be read is left to `check`.
        let Ok(sweep) = find_sweep(&client.silence(), &namespace, &name).await else { continue };
        let meant = find_original_uid(&sweep.newest.job);
        if sweep.reader.get(&name).await.is_ok_and(|last| find_original_uid(&last.job) != meant)
            && let Some(names) = job.annotations_mut().get_mut(kind.annotation())
        {
            let replace = |one| if one == name { meant } else { one };
            *names = Vec::from_iter(names.split(',').map(replace)).join(",");
        }
    }
}

/// Removes the dependencies of a rerun that were met earlier in its sweep and have since expired,
/// and reports them. What cannot be read is left to [`check`].
pub async fn remove_expired(client: &ApiClient, job: &mut Job) {
    let JobExtensions { rerun_of, dependencies, errors, .. } = JobExtensions::from_job(job);
    let Some(original) = rerun_of.filter(|_| !dependencies.is_empty() && errors.is_empty()) else {
        return;
    };
    let namespace = job.namespace().unwrap_or_default();
    let Ok(sweep) = Sweep::find(client, &namespace, &original).await else { return };
    let annotations = job.annotations_mut();
    for kind in DependencyKind::ALL {
        annotations.remove(kind.annotation());
    }
    for dependency in &dependencies {
        let Dependency { name, kind } = dependency;
        let is_gone = sweep.reader.get(name).await.is_err_and(|failure| failure.is_not_found());
        if is_gone && was_met(&sweep, dependency).await {
            client
                .report(&format!("Not waiting for job/{name}, which finished earlier and is gone"));
        } else {
            let names = annotations.entry(kind.annotation().into());
            names.and_modify(|names| *names += &format!(",{name}")).or_insert_with(|| name.clone());
        }
    }
}

async fn was_met(sweep: &Sweep, dependency: &Dependency) -> bool {
    for uid in sweep.uids.values() {
        if let Ok(earlier) = sweep.reader.get(uid).await
            && find_true(job_status(&earlier.job), DEPENDENCIES_MET_CONDITION).is_some()
            && JobExtensions::from_job(&earlier.job).dependencies.contains(dependency)
        {
            return true;
        }
    }
    false
}
