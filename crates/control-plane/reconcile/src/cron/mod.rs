//! Reconciles a CronJob (spec/jobs.md part 7).
//!
//! [`reconcile`] is a pure, infallible function that returns a [`Plan`]. It updates the status from
//! the CronJob's Jobs, trims the history, and starts the most recent due run if the deadline and
//! concurrency policy allow it.
//!
//! Where upstream reads from the API server during a sync, the controller does so beforehand,
//! guided by [`has_unlisted_job`] and [`find_uncached_active_jobs`].

pub mod child;
pub mod daylight_saving;
pub mod edit;
pub mod history;
pub mod missed;
pub mod plan;
pub mod schedule;
pub mod trigger;

#[cfg(test)]
mod daylight_saving_tests;
#[cfg(test)]
mod invariant_tests;
#[cfg(test)]
mod scenario_tests;
#[cfg(test)]
mod schedule_tests;

use std::{collections::BTreeSet, sync::Arc};

use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use k8s_openapi::{
    api::{
        batch::v1::{CronJob, CronJobStatus, Job},
        core::v1::ObjectReference,
    },
    apimachinery::pkg::apis::meta::v1::Time,
};
use missed::{DueRun, MISSED_RUNS_WARNING_THRESHOLD};
use piecework_api::cron::{self, Schedule};
pub use plan::{Event, Plan, ScheduledRun, Stage};
use schedule::RunTimes;

use crate::ownership::{self, ObjectRef};

/// Delay added to the scheduled time so that the sync never runs early (spec/jobs.md 7.3).
pub const SCHEDULE_SLACK: SignedDuration = SignedDuration::from_millis(100);

/// The link included in upstream's Events.
const DOCUMENTATION_URL: &str =
    "https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/";

/// Controller-wide settings.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The time zone for CronJobs that do not specify one.
    pub local_zone: TimeZone,
}

/// Returns whether a running Job is missing from `status.active`. If so, the cached CronJob may be
/// stale and should be fetched again before reconciling.
pub fn has_unlisted_job(cron_job: &CronJob, jobs: &[Arc<Job>]) -> bool {
    let listed = collect_active_uids(cron_job.status.as_ref());
    find_children(cron_job, jobs).iter().any(|job| {
        history::has_succeeded(job).is_none() && !listed.contains(ownership::uid(&job.metadata))
    })
}

/// Returns the entries of `status.active` whose Job is not in the cache.
///
/// The caller fetches each one and passes the UIDs of those deleted or recreated to [`reconcile`]
/// as `deleted_uids`.
pub fn find_uncached_active_jobs(cron_job: &CronJob, jobs: &[Arc<Job>]) -> Vec<ObjectReference> {
    let cached_uids: BTreeSet<&str> =
        jobs.iter().map(|job| ownership::uid(&job.metadata)).collect();
    let active = cron_job.status.iter().flat_map(|status| status.active.iter().flatten());
    active
        .filter(|entry| !cached_uids.contains(entry.uid.as_deref().unwrap_or_default()))
        .cloned()
        .collect()
}

/// Computes the plan for `cron_job` at `now`.
///
/// `jobs` must include every Job it controls. `deleted_uids` holds the UIDs in `status.active` that
/// no longer exist.
pub fn reconcile(
    cron_job: &CronJob,
    jobs: &[Arc<Job>],
    deleted_uids: &BTreeSet<String>,
    settings: &Settings,
    now: Timestamp,
) -> Plan {
    let mut plan = Plan::default();
    let spec = &cron_job.spec;
    let children = find_children(cron_job, jobs);
    let stored = cron_job.status.clone().unwrap_or_default();
    let mut status = stored.clone();
    let mut status_events = Vec::new();
    observe_jobs(cron_job, &children, &mut status, &mut plan.events, &mut status_events);
    remove_missing_jobs(deleted_uids, &mut status, &mut status_events);
    let start = resolve_schedule(
        cron_job,
        compute_schedule_anchor(cron_job, &status),
        settings,
        &mut plan.events,
    )
    .and_then(|times| select_run(cron_job, &children, &status, &times, now, &mut plan));
    status.active = status.active.filter(|active| !active.is_empty());
    if status != stored {
        plan.stages.push(Stage::WriteStatus { status: status.clone(), events: status_events });
    }
    let surplus = history::select_jobs_over_limit(spec, &children);
    if !surplus.is_empty() {
        plan.stages.push(Stage::DeleteHistory(surplus));
    }
    if let Some((planned, job)) = start {
        if spec.concurrency_policy.as_deref() == Some("Replace")
            && let Some(active) = status.active.take()
        {
            plan.stages.push(Stage::DeleteJobs(
                active.iter().map(|entry| build_job_ref(cron_job, entry)).collect(),
            ));
        }
        plan.stages.push(Stage::Start(Box::new(ScheduledRun { job, planned, status })));
    }
    plan
}

/// Returns the times at which the CronJob runs while it is not suspended.
///
/// # Errors
///
/// Returns the warnings about an invalid schedule, or none if the CronJob is being deleted.
pub fn resolve_run_times(cron_job: &CronJob, settings: &Settings) -> Result<RunTimes, Vec<Event>> {
    let mut resumed = cron_job.clone();
    let mut events = Vec::new();
    resumed.spec.suspend = None;
    let anchor = compute_schedule_anchor(cron_job, &resumed.status.take().unwrap_or_default());
    resolve_schedule(&resumed, anchor, settings, &mut events).ok_or(events)
}

/// Returns the Jobs controlled by the CronJob, in a deterministic order.
fn find_children<'a>(cron_job: &CronJob, jobs: &'a [Arc<Job>]) -> Vec<&'a Arc<Job>> {
    let mut children: Vec<&Arc<Job>> = jobs
        .iter()
        .filter(|job| {
            job.metadata.namespace == cron_job.metadata.namespace
                && child::is_controlled(cron_job, job)
        })
        .collect();
    children.sort_by_key(|job| {
        (job.metadata.name.as_deref().unwrap_or_default(), ownership::uid(&job.metadata))
    });
    children
}

/// Returns the UIDs in `status.active` as a set, since there can be thousands if Jobs never finish.
fn collect_active_uids(status: Option<&CronJobStatus>) -> BTreeSet<String> {
    status
        .iter()
        .flat_map(|status| status.active.iter().flatten())
        .filter_map(|entry| entry.uid.clone())
        .collect()
}

/// Updates `status` from the state of the Jobs (7.3, step 2).
///
/// A Job that was created but not recorded before a crash is recorded now. Otherwise `Forbid` could
/// be violated, and history cleanup could erase the only evidence of the run.
fn observe_jobs(
    cron_job: &CronJob,
    children: &[&Arc<Job>],
    status: &mut CronJobStatus,
    events: &mut Vec<Event>,
    status_events: &mut Vec<Event>,
) {
    let listed = collect_active_uids(Some(status));
    let mut finished_uids = BTreeSet::new();
    for job in children {
        let name = job.metadata.name.as_deref().unwrap_or_default();
        let uid = ownership::uid(&job.metadata);
        let outcome = history::has_succeeded(job);
        let planned = child::parse_scheduled_time(cron_job, job);
        // A replaced Job was removed from `status.active` on purpose, but a finalizer may delay its
        // deletion.
        let replaced = cron_job.spec.concurrency_policy.as_deref() == Some("Replace")
            && job.metadata.deletion_timestamp.is_some();
        if let Some(planned) = planned {
            child::advance_schedule_time(status, planned);
        }
        match (outcome, listed.contains(uid)) {
            (None, false) if replaced => {}
            (None, false) if planned.is_some() || trigger::is_triggered(job) => {
                status.active.get_or_insert_default().push(child::build_active_entry(job))
            }
            (None, false) => {
                let message =
                    format!("Saw a job that the controller did not create or forgot: {name}");
                events.push(Event::warning("UnexpectedJob", message));
            }
            (Some(success), true) => {
                finished_uids.insert(uid);
                let condition = if success { "Complete" } else { "Failed" };
                status_events.push(Event::normal(
                    "SawCompletedJob",
                    format!("Saw completed job: {name}, condition: {condition}"),
                ));
            }
            (None, true) | (Some(_), false) => {}
        }
        if outcome == Some(true)
            && let Some(Time(completed_at)) =
                job.status.as_ref().and_then(|status| status.completion_time.clone())
            && status.last_successful_time.as_ref().is_none_or(|last| completed_at > last.0)
        {
            status.last_successful_time = Some(Time(completed_at));
        }
    }
    status.active.iter_mut().for_each(|active| {
        active.retain(|entry| !finished_uids.contains(entry.uid.as_deref().unwrap_or_default()))
    });
}

/// Removes Jobs that no longer exist from `status.active` (7.3, step 3).
fn remove_missing_jobs(
    deleted_uids: &BTreeSet<String>,
    status: &mut CronJobStatus,
    status_events: &mut Vec<Event>,
) {
    let Some(active) = status.active.as_mut() else { return };
    active.retain(|entry| {
        let is_gone = deleted_uids.contains(entry.uid.as_deref().unwrap_or_default());
        if is_gone {
            let name = entry.name.as_deref().unwrap_or_default();
            status_events
                .push(Event::normal("MissingJob", format!("Active job went missing: {name}")));
        }
        !is_gone
    });
}

/// Resolves the schedule and time zone (7.3, step 4). Returns `None` if the CronJob is suspended,
/// being deleted or invalid. An invalid one also gets a warning Event.
fn resolve_schedule(
    cron_job: &CronJob,
    since: Timestamp,
    settings: &Settings,
    events: &mut Vec<Event>,
) -> Option<RunTimes> {
    let spec = &cron_job.spec;
    if cron_job.metadata.deletion_timestamp.is_some() {
        return None;
    }
    let spec_zone = match spec.time_zone.as_deref().map(|name| (name, cron::find_zone(name))) {
        None => None,
        Some((_, Ok(zone))) => Some(zone),
        Some((name, Err(error))) => {
            events.push(Event::warning(
                "UnknownTimeZone",
                format!("invalid timeZone: {name:?}: {error}"),
            ));
            return None;
        }
    };
    if spec.suspend == Some(true) {
        return None;
    }
    if cron::mentions_zone(&spec.schedule) {
        let message = format!(
            "CRON_TZ or TZ used in schedule {:?} is not officially supported, see \
             {DOCUMENTATION_URL} for more details",
            spec.schedule
        );
        events.push(Event::warning("UnsupportedSchedule", message));
    }
    let Schedule { zone, pattern } = match cron::parse(&spec.schedule) {
        Ok(schedule) => schedule,
        Err(error) => {
            events.push(Event::warning(
                "UnparseableSchedule",
                format!("unparseable schedule: {:?} : {error}", spec.schedule),
            ));
            return None;
        }
    };
    let inline_zone = zone.and_then(|name| cron::find_zone(&name).ok());
    let zone = inline_zone.or(spec_zone).unwrap_or_else(|| settings.local_zone.clone());
    let daylight_saving = daylight_saving::parse_policy(cron_job)
        .map_err(|warning| events.push(warning))
        .unwrap_or_default();
    Some(RunTimes { pattern, zone, anchor: since, daylight_saving })
}

/// Returns the time from which runs are counted: the last run (or the creation), or a later edit of
/// the schedule.
fn compute_schedule_anchor(cron_job: &CronJob, status: &CronJobStatus) -> Timestamp {
    let last = status
        .last_schedule_time
        .as_ref()
        .or(cron_job.metadata.creation_timestamp.as_ref())
        .map(|time| time.0);
    last.max(edit::changed_at(cron_job)).unwrap_or(Timestamp::UNIX_EPOCH)
}

fn annotation<'a>(cron_job: &'a CronJob, name: &str) -> Option<&'a str> {
    cron_job.metadata.annotations.as_ref()?.get(name).map(String::as_str)
}

/// Returns the scheduled time and Job to start, if any (7.3, steps 5 to 8).
fn select_run(
    cron_job: &CronJob,
    children: &[&Arc<Job>],
    status: &CronJobStatus,
    times: &RunTimes,
    now: Timestamp,
    plan: &mut Plan,
) -> Option<(Timestamp, Job)> {
    let spec = &cron_job.spec;
    // A run that a clock change omits is reported when it would have been due.
    let next = times
        .next(now)
        .map(|next| times.find_affected(now, next).next().map_or(next, |affected| affected.at));
    plan.requeue_at = next.and_then(|next| next.checked_add(SCHEDULE_SLACK).ok());
    plan.events.extend(daylight_saving::report_omitted(times, now));
    let planned =
        match missed::find_due_run(times, times.anchor, spec.starting_deadline_seconds, now) {
            DueRun::Nothing => return None,
            DueRun::Never => {
                // When nothing matches, upstream's search returns the same time twice, hence this
                // message.
                let reason = "time difference between two schedules is less than 1 second";
                plan.events.push(Event::warning(
                    "InvalidSchedule",
                    format!("invalid schedule: {} : {reason}", spec.schedule),
                ));
                return None;
            }
            DueRun::TooLate { planned } => {
                let time = planned.strftime("%a, %d %b %Y %H:%M:%S +0000");
                plan.events.push(Event::warning(
                    "MissSchedule",
                    format!("Missed scheduled time to start a job: {time}"),
                ));
                return None;
            }
            DueRun::Run { planned, missed } => {
                if missed > MISSED_RUNS_WARNING_THRESHOLD {
                    let message = "too many missed start times. Set or decrease \
                     .spec.startingDeadlineSeconds or check clock skew";
                    plan.events.push(Event::warning("TooManyMissedTimes", message));
                }
                planned
            }
        };
    let name = child::build_name(cron_job, times, planned);
    let active = || status.active.iter().flatten();
    if active().any(|entry| entry.name.as_deref() == Some(&name)) {
        return None;
    }
    if spec.concurrency_policy.as_deref() == Some("Forbid") && active().next().is_some() {
        let message =
            "Not starting job because prior execution is running and concurrency policy is Forbid";
        plan.events.push(Event::normal("JobAlreadyActive", message));
        let listed = collect_active_uids(Some(status));
        let holders = children.iter().filter(|job| listed.contains(ownership::uid(&job.metadata)));
        plan.events.extend(holders.filter_map(|job| warn_if_stalled(job)).take(1));
        return None;
    }
    plan.events.extend(daylight_saving::report_started(times, planned));
    Some((planned, child::build_job(cron_job, times, planned)))
}

/// Warns about a Job that holds up the next run although none of its Pods is ready or has
/// succeeded.
fn warn_if_stalled(job: &Job) -> Option<Event> {
    let status = job.status.as_ref()?;
    let name = job.metadata.name.as_deref()?;
    let mut uncounted = status.uncounted_terminated_pods.iter().flat_map(|pods| &pods.succeeded);
    let has_success = status.succeeded > Some(0) || uncounted.any(|uids| !uids.is_empty());
    (status.ready == Some(0) && !has_success).then(|| {
        let message = format!(
            "Job {name} has no ready Pod, and concurrency policy Forbid skips every run until it \
             ends. If it is stuck, delete it"
        );
        Event::warning("BlockedByUnreadyJob", message)
    })
}

fn build_job_ref(cron_job: &CronJob, entry: &ObjectReference) -> ObjectRef {
    ObjectRef {
        namespace: cron_job.metadata.namespace.clone().unwrap_or_default(),
        name: entry.name.clone().unwrap_or_default(),
        uid: entry.uid.clone().unwrap_or_default(),
        resource_version: entry.resource_version.clone().unwrap_or_default(),
    }
}
