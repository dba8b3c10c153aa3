//! Decides whether a name means a Job or a schedule, and finds the last run of a schedule.
//!
//! Each run is a sweep of its own (ADR 0066). The runs of a schedule share only its name.

use futures::TryStreamExt;
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use piecework_api::{InvalidValue, owner::GroupKind};
use piecework_batch_api::history::JobRecord;
use piecework_client::{
    path::namespace_path,
    untyped::{ApiClient, Failure},
};
use piecework_reconcile::ownership;

use crate::{
    command::schedule::find_command_line,
    history::{HistoryClient, parse_job},
    object::requests::{get_cron_job, get_job, list_typed, parse_cron_job},
    suggestion::suggest,
};

/// What a command-line argument means.
#[derive(Debug, Clone)]
pub enum Named {
    /// A name or UID, which need not exist.
    Job(String),
    /// The name of a CronJob, which may have been deleted.
    Schedule(String),
}

/// Checks an argument for [`resolve`], and returns it unchanged. Suits clap's `value_parser`.
///
/// # Errors
///
/// Returns a message if the argument names another type or is malformed.
pub fn check_argument(argument: &str) -> Result<String, InvalidValue> {
    let parsed = parse_job(argument).or_else(|_| parse_cron_job(argument));
    parsed.map(|_| argument.to_owned()).map_err(|_| {
        InvalidValue::new("expected NAME, job/NAME or cronjob/NAME; `piecework history` lists Jobs and their owners")
    })
}

/// Looks up `NAME`, `job/NAME`, `cronjob/NAME` or a Job's UID. A scheduled command takes over the
/// name of an earlier Job, but a CronJob from a manifest does not.
///
/// # Errors
///
/// Fails if the argument is malformed, or if a Job has reused the name of a scheduled command.
pub async fn resolve(
    client: &ApiClient,
    namespace: &str,
    argument: &str,
) -> Result<Named, Failure> {
    if argument.contains('/') {
        let schedule = parse_cron_job(argument).map(Named::Schedule);
        return schedule.or_else(|_| Ok(Named::Job(parse_job(argument)?)));
    }
    let name = parse_job(argument)?;
    // Failures are ignored here, because the command reports them when it reads the Job.
    let client = &client.silence();
    let cron_job = get_cron_job(client, namespace, &name).await.ok();
    let job = get_job(client, namespace, &name).await.ok();
    let job_created = match &job {
        Some(job) => job.creation_timestamp().map(|created| created.0),
        None => (HistoryClient::find_anywhere(client, namespace, &name).await.ok().flatten())
            .map(|record| record.metadata.creation_timestamp),
    };
    let is_schedule = match cron_job {
        Some(_) if job_created.is_none() => true,
        Some(cron_job) if find_command_line(&cron_job).is_none() => false,
        Some(cron_job) if cron_job.creation_timestamp().map(|time| time.0) > job_created => true,
        Some(_) => {
            return Err(Failure::usage(format!(
                "{name} is both a Job and a schedule; write job/{name} or cronjob/{name}"
            )));
        }
        None if job.is_some() => false,
        // The schedule may be deleted, or its server stopped.
        None => {
            find_last_record(client, namespace, &name).await.ok().flatten().is_some_and(|run| {
                let is_later = Some(run.metadata.creation_timestamp) > job_created;
                job_created.is_none() || (is_later && run.command.is_some())
            })
        }
    };
    Ok(if is_schedule { Named::Schedule(name) } else { Named::Job(name) })
}

/// Like [`resolve`], but returns the name of a schedule's last run, and reports that.
///
/// # Errors
///
/// Also fails if the schedule has no run.
pub async fn resolve_to_job(
    client: &ApiClient,
    namespace: &str,
    argument: &str,
) -> Result<String, Failure> {
    let name = match resolve(client, namespace, argument).await? {
        Named::Job(name) => return Ok(name),
        Named::Schedule(name) => name,
    };
    let Some(run) = find_last_run(client, namespace, &name).await? else {
        get_cron_job(client, namespace, &name).await?;
        let trigger = suggest(client, namespace, &["trigger", &name]);
        return Err(Failure::usage(format!(
            "cronjob/{name} has no run yet; `{trigger}` starts one"
        )));
    };
    client.report(&format!("Using job/{run}, the last run of cronjob/{name}."));
    Ok(run)
}

/// Like [`resolve`], for a command that changes a Job. With a schedule, it is unclear whether the
/// user means one run or all.
///
/// # Errors
///
/// Also fails if the argument means a schedule, and says what to do instead.
pub async fn require_job(
    client: &ApiClient,
    namespace: &str,
    argument: &str,
) -> Result<String, Failure> {
    let name = match resolve(client, namespace, argument).await? {
        Named::Job(name) => return Ok(name),
        Named::Schedule(name) => name,
    };
    let run = match find_last_run(client, namespace, &name).await? {
        Some(run) => format!("; to act on its last run, write job/{run}"),
        None => {
            get_cron_job(client, namespace, &name).await?;
            " that has no run yet".into()
        }
    };
    Err(Failure::usage(format!(
        "{name} is a schedule{run}. Submit it again to change it, or remove it with `piecework \
         delete cronjob/{name}`"
    )))
}

/// Returns the name of the last Job that a CronJob has started, even if either is deleted.
///
/// # Errors
///
/// Fails if a request fails, because an older run could pass for the last.
pub async fn find_last_run(
    client: &ApiClient,
    namespace: &str,
    schedule: &str,
) -> Result<Option<String>, Failure> {
    // Jobs are listed before records. A Job is recorded before it is removed, so this order cannot
    // miss one.
    let jobs = list_typed::<Job>(client, &namespace_path::<Job>(namespace)).await?;
    let existing = jobs.iter().filter_map(|job| {
        let owner = ownership::controller(&job.metadata)?;
        let is_run = GroupKind::CRON_JOB.matches(owner) && owner.name == schedule;
        is_run.then_some((job.creation_timestamp()?.0, job.name_any()))
    });
    let recorded = find_last_record(client, namespace, schedule).await?;
    let recorded = recorded.map(|run| (run.metadata.creation_timestamp, run.metadata.name));
    // Only the history knows the order within a second, so it wins a tie.
    Ok(existing.chain(recorded).max_by_key(|(created, _)| *created).map(|(_, name)| name))
}

/// Returns the field selector for the records of a schedule's runs.
pub fn format_record_selector(schedule: &str) -> String {
    format!("cronJob={schedule}")
}

async fn find_last_record(
    client: &ApiClient,
    namespace: &str,
    schedule: &str,
) -> Result<Option<JobRecord>, Failure> {
    let Some(history) = HistoryClient::discover(client).await? else { return Ok(None) };
    history.list(Some(namespace), "", &format_record_selector(schedule)).try_next().await
}
