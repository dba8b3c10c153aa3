//! Cancels, suspends and resumes. Each change returns a line that describes its result.

pub mod steering;
pub mod trigger;

use k8s_openapi::{
    api::batch::v1::{CronJob, Job},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use piecework_api::custom_owner::CustomOwner;
use piecework_batch_api::{
    extensions::{
        CANCEL_ANNOTATION, ORIGINAL_DEADLINE_ANNOTATION, PREFIX, intervention::find_holder,
    },
    history::JobOutcome,
    sweep::Continuation,
};
use piecework_client::{
    path::object_path,
    untyped::{ApiClient, Failure},
};
use piecework_explain::{
    kueue::WorkloadLookup,
    text::{format_title, neutralize},
};
use piecework_reconcile::job::{BUILTIN_MANAGER, conditions::is_finished};
use serde_json::json;

use crate::{
    history::HistoryClient,
    names::Resolved,
    object::{access::job_spec, requests},
    state::kueue,
    suggestion::suggest_for,
    sweep::Sweep,
};

/// Returns the newest run of a sweep, for a command that changes it.
///
/// # Errors
///
/// Fails for a schedule, if the Job cannot be read, or if it is gone without having finished.
pub async fn find_job(client: &ApiClient, job: Resolved) -> Result<Job, Failure> {
    let job = job.require_job(client).await?;
    let (sweep, _) = Sweep::open_available(client, &job).await?;
    let newest = sweep.advance().await?.newest;
    let problem = match newest.outcome {
        _ if newest.exists || is_finished(&newest.job) => return Ok(newest.job),
        JobOutcome::Active => {
            "belongs to a `piecework run`; name it on its host, and without --kubeconfig"
        }
        _ => "is not running; `piecework rerun` runs it again",
    };
    Err(Failure::usage(format!("{job} {problem}")))
}

/// Asks the Job controller to cancel `job`, unless it has finished.
///
/// # Errors
///
/// Fails if its controller would ignore the request, if it was recreated, or if the request fails.
pub async fn request_cancellation(
    client: &ApiClient,
    job: &Job,
    history: Option<&HistoryClient>,
) -> Result<String, Failure> {
    let name = Continuation::from_job(job).name;
    if is_finished(job) {
        return Ok(format!("{} has already finished", format_title(job)));
    }
    if !can_cancel(job) {
        let manager = find_manager(job);
        return Err(Failure::usage(format!(
            "cannot cancel job/{name}: its controller, {manager}, would ignore \
             {CANCEL_ANNOTATION}; suspend or delete the Job instead"
        )));
    }
    let mut patch = json!({"metadata": {"annotations": {CANCEL_ANNOTATION: "true"}}});
    if history.is_none() && find_manager(job) == BUILTIN_MANAGER {
        // Kubernetes ignores the annotation, so an expired deadline stops the Job instead. The
        // deadline applies only if the Job is not suspended.
        patch["spec"] = json!({"activeDeadlineSeconds": 0, "suspend": false});
        if let Some(seconds @ 1..) = job_spec(job).active_deadline_seconds {
            patch["metadata"]["annotations"][ORIGINAL_DEADLINE_ANNOTATION] =
                seconds.to_string().into();
        }
    }
    requests::patch_job(client, job, patch).await?;
    Ok(format!("{} cancelled", format_title(job)))
}

/// Returns whether the Job's controller is known to honour a cancellation.
pub fn can_cancel(job: &Job) -> bool {
    let manager = find_manager(job);
    manager.starts_with(PREFIX) || manager == BUILTIN_MANAGER
}

pub(crate) fn find_manager(job: &Job) -> &str {
    job.spec.as_ref().and_then(|spec| spec.managed_by.as_deref()).unwrap_or(BUILTIN_MANAGER)
}

/// Fails if an administrator holds the Job or CronJob that `title` names.
pub(crate) fn ensure_not_held(title: &str, metadata: &ObjectMeta) -> Result<(), Failure> {
    let Some(holder) = find_holder(metadata) else { return Ok(()) };
    Err(Failure::usage(neutralize(&format!("{title} is held by {holder}; ask them to resume it"))))
}

/// Suspends or resumes a Job.
///
/// # Errors
///
/// Fails if the Job has finished, was recreated or is managed by Kueue, or if the request fails.
pub async fn set_job_suspended(
    client: &ApiClient,
    job: &Job,
    suspend: bool,
) -> Result<String, Failure> {
    let name = Continuation::from_job(job).name;
    let has_effect = !is_finished(job) && (suspend || job_spec(job).suspend == Some(true));
    let entry = if has_effect { kueue::find_entry(client, job).await } else { None };
    if let Some(entry) = entry.as_ref().filter(|entry| entry.is_managed()) {
        return Err(Failure::usage(match suspend {
            true => format!(
                "cannot suspend job/{name}: Kueue would resume it; set spec.active of its \
                 Workload to false instead"
            ),
            false => neutralize(&format!(
                "cannot resume job/{name}, which waits for {}; see `{}`",
                entry.describe(),
                suggest_for(client, job, &["why", &name])
            )),
        }));
    }
    requests::patch_job_spec(client, job, json!({"suspend": suspend})).await?;
    if let Some(owner) = CustomOwner::from_metadata(&job.metadata) {
        client.warn(&neutralize(&format!("the operator of {owner} may undo this")));
    }
    if let Some(WorkloadLookup::Unreadable(reason)) = entry.map(|entry| entry.workload) {
        client.warn(&neutralize(&format!(
            "Kueue may undo this; the Workload of job/{name} could not be read ({reason})"
        )));
    }
    Ok(describe_suspension(&format_title(job), suspend))
}

/// Suspends or resumes a CronJob, unless another has taken its name.
pub async fn set_cron_job_suspended(
    client: &ApiClient,
    schedule: &Resolved,
    suspend: bool,
) -> Result<String, Failure> {
    let Resolved { namespace, name, uid, .. } = schedule;
    let mut patch = json!({"spec": {"suspend": suspend}});
    if !uid.is_empty() {
        patch["metadata"]["uid"] = uid.as_str().into();
    }
    client.merge_patch(&object_path::<CronJob>(namespace, name), &patch).await?;
    Ok(describe_suspension(&format!("cronjob.batch/{name}"), suspend))
}

fn describe_suspension(title: &str, suspend: bool) -> String {
    format!("{title} {}", if suspend { "suspended" } else { "resumed" })
}
