//! One reconciliation of a CronJob (spec/jobs.md part 7).
//!
//! In: the CronJob, its Jobs, which listed Jobs are known to be gone, the time. Out: a `Plan`. Never: I/O, a clock, logging, a `Result`.
//! What upstream reads live in the middle of a sync is asked for beforehand: `forgotten` and `unseen` say what the shell has to look up.

pub mod child;
pub mod daylight_saving;
pub mod edit;
pub mod history;
pub mod missed;
pub mod plan;
pub mod schedule;

#[cfg(test)]
mod daylight_saving_tests;
#[cfg(test)]
mod invariant_tests;
#[cfg(test)]
mod scenario_tests;
#[cfg(test)]
mod schedule_tests;

use crate::ownership::{self, ObjectRef};
use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use k8s_openapi::{
    api::{
        batch::v1::{CronJob, CronJobStatus, Job},
        core::v1::ObjectReference,
    },
    apimachinery::pkg::apis::meta::v1::Time,
};
use missed::{Due, MANY_MISSED};
use piecework_api::cron::{self, Schedule};
pub use plan::{Event, Plan, Stage, Start};
use schedule::Times;
use std::{collections::BTreeSet, sync::Arc};

/// A sync comes this long after the planned time, so that it is not before it (spec/jobs.md 7.3).
pub const AFTER_PLANNED: SignedDuration = SignedDuration::from_millis(100);

/// Upstream's Events send people there.
const DOCUMENTATION: &str = "https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/";

/// What holds for all CronJobs of one controller.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Decides for CronJobs without a zone of their own.
    pub local_zone: TimeZone,
}

/// Whether a running Job is not in the status: the cached CronJob may be old, so it is to be read again before the sync.
pub fn forgotten(cron_job: &CronJob, jobs: &[Arc<Job>]) -> bool {
    let listed = listed(cron_job.status.as_ref());
    children(cron_job, jobs).iter().any(|job| history::succeeded(job).is_none() && !listed.contains(ownership::uid(&job.metadata)))
}

/// Entries of the status without a Job in the cache: each is to be read live. Those that are gone, or of another UID, go into `reconcile`
/// as `gone`.
pub fn unseen(cron_job: &CronJob, jobs: &[Arc<Job>]) -> Vec<ObjectReference> {
    let known: BTreeSet<&str> = jobs.iter().map(|job| ownership::uid(&job.metadata)).collect();
    let active = cron_job.status.iter().flat_map(|status| status.active.iter().flatten());
    active.filter(|entry| !known.contains(entry.uid.as_deref().unwrap_or_default())).cloned().collect()
}

/// What to do about `cron_job` now. `jobs`: at least those it controls. `gone`: UIDs of listed Jobs that do not exist.
pub fn reconcile(cron_job: &CronJob, jobs: &[Arc<Job>], gone: &BTreeSet<String>, settings: &Settings, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let spec = &cron_job.spec;
    let children = children(cron_job, jobs);
    let stored = cron_job.status.clone().unwrap_or_default();
    let mut status = stored.clone();
    let mut told = Vec::new();
    observe(cron_job, &children, &mut status, &mut plan.events, &mut told);
    forget_gone(gone, &mut status, &mut told);
    let start = times(cron_job, since(cron_job, &status), settings, &mut plan.events)
        .and_then(|times| decide(cron_job, &status, &times, now, &mut plan));
    status.active = status.active.filter(|active| !active.is_empty());
    if status != stored {
        plan.stages.push(Stage::WriteStatus { status: status.clone(), events: told });
    }
    let surplus = history::surplus(spec, &children);
    if !surplus.is_empty() {
        plan.stages.push(Stage::DeleteHistory(surplus));
    }
    if let Some((planned, job)) = start {
        if spec.concurrency_policy.as_deref() == Some("Replace")
            && let Some(active) = status.active.take()
        {
            plan.stages.push(Stage::DeleteJobs(active.iter().map(|entry| reference(cron_job, entry)).collect()));
        }
        plan.stages.push(Stage::Start(Box::new(Start { job, planned, status })));
    }
    plan
}

/// The CronJob's Jobs in a fixed order.
fn children<'a>(cron_job: &CronJob, jobs: &'a [Arc<Job>]) -> Vec<&'a Arc<Job>> {
    let mut children: Vec<&Arc<Job>> =
        jobs.iter().filter(|job| job.metadata.namespace == cron_job.metadata.namespace && child::controlled(cron_job, job)).collect();
    children.sort_by_key(|job| (job.metadata.name.as_deref().unwrap_or_default(), ownership::uid(&job.metadata)));
    children
}

/// UIDs. A CronJob whose Jobs never end has thousands.
fn listed(status: Option<&CronJobStatus>) -> BTreeSet<String> {
    status.iter().flat_map(|status| status.active.iter().flatten()).filter_map(|entry| entry.uid.clone()).collect()
}

/// What has become of the Jobs (7.3, step 2). One that this controller made and had no time to write down counts as if it had: or else,
/// after a crash, `Forbid` would not hold, and a short history could forget that it ran.
fn observe(cron_job: &CronJob, children: &[&Arc<Job>], status: &mut CronJobStatus, now: &mut Vec<Event>, once_written: &mut Vec<Event>) {
    let listed = listed(Some(status));
    let mut over = BTreeSet::new();
    for job in children {
        let (name, uid) = (job.metadata.name.as_deref().unwrap_or_default(), ownership::uid(&job.metadata));
        let (ended, planned) = (history::succeeded(job), child::planned_for(cron_job, job));
        // One that was replaced and is held up by somebody's finalizer is on its way out, and was taken from the list for that.
        let replaced = cron_job.spec.concurrency_policy.as_deref() == Some("Replace") && job.metadata.deletion_timestamp.is_some();
        if let Some(planned) = planned {
            child::note_time(status, planned);
        }
        match (ended, listed.contains(uid)) {
            (None, false) if replaced => {}
            (None, false) if planned.is_some() => status.active.get_or_insert_default().push(child::entry(job)),
            (None, false) => {
                let message = format!("Saw a job that the controller did not create or forgot: {name}");
                now.push(Event::warning("UnexpectedJob", message));
            }
            (Some(well), true) => {
                over.insert(uid);
                let condition = if well { "Complete" } else { "Failed" };
                once_written.push(Event::normal("SawCompletedJob", format!("Saw completed job: {name}, condition: {condition}")));
            }
            (None, true) | (Some(_), false) => {}
        }
        if ended == Some(true)
            && let Some(Time(at)) = job.status.as_ref().and_then(|status| status.completion_time.clone())
            && status.last_successful_time.as_ref().is_none_or(|last| at > last.0)
        {
            status.last_successful_time = Some(Time(at));
        }
    }
    status.active.iter_mut().for_each(|active| active.retain(|entry| !over.contains(entry.uid.as_deref().unwrap_or_default())));
}

/// Listed Jobs that do not exist any more (7.3, step 3).
fn forget_gone(gone: &BTreeSet<String>, status: &mut CronJobStatus, told: &mut Vec<Event>) {
    let Some(active) = status.active.as_mut() else { return };
    active.retain(|entry| {
        let is_gone = gone.contains(entry.uid.as_deref().unwrap_or_default());
        if is_gone {
            let name = entry.name.as_deref().unwrap_or_default();
            told.push(Event::normal("MissingJob", format!("Active job went missing: {name}")));
        }
        !is_gone
    });
}

/// When it is planned to run; None, with the reason told, when it is not to run (7.3, step 4).
fn times(cron_job: &CronJob, since: Timestamp, settings: &Settings, events: &mut Vec<Event>) -> Option<Times> {
    let spec = &cron_job.spec;
    if cron_job.metadata.deletion_timestamp.is_some() {
        return None;
    }
    let named = match spec.time_zone.as_deref().map(|name| (name, cron::find_zone(name))) {
        None => None,
        Some((_, Ok(zone))) => Some(zone),
        Some((name, Err(error))) => {
            events.push(Event::warning("UnknownTimeZone", format!("invalid timeZone: {name:?}: {error}")));
            return None;
        }
    };
    if spec.suspend == Some(true) {
        return None;
    }
    if cron::mentions_zone(&spec.schedule) {
        let message =
            format!("CRON_TZ or TZ used in schedule {:?} is not officially supported, see {DOCUMENTATION} for more details", spec.schedule);
        events.push(Event::warning("UnsupportedSchedule", message));
    }
    let Schedule { zone, pattern } = match cron::parse(&spec.schedule) {
        Ok(schedule) => schedule,
        Err(error) => {
            events.push(Event::warning("UnparseableSchedule", format!("unparseable schedule: {:?} : {error}", spec.schedule)));
            return None;
        }
    };
    let inside = zone.and_then(|name| cron::find_zone(&name).ok());
    let zone = inside.or(named).unwrap_or_else(|| settings.local_zone.clone());
    let daylight_saving = daylight_saving::policy(cron_job).map_err(|warning| events.push(warning)).unwrap_or_default();
    Some(Times { pattern, zone, anchor: since, daylight_saving })
}

/// Runs count from the last one started (or the creation), or from a later edit of the schedule.
fn since(cron_job: &CronJob, status: &CronJobStatus) -> Timestamp {
    let last = status.last_schedule_time.as_ref().or(cron_job.metadata.creation_timestamp.as_ref()).map(|time| time.0);
    last.max(edit::changed_at(cron_job)).unwrap_or(Timestamp::UNIX_EPOCH)
}

fn annotation<'a>(cron_job: &'a CronJob, name: &str) -> Option<&'a str> {
    cron_job.metadata.annotations.as_ref()?.get(name).map(String::as_str)
}

/// Which planned time to start, if any, and its Job (7.3, steps 5 to 8).
fn decide(cron_job: &CronJob, status: &CronJobStatus, times: &Times, now: Timestamp, plan: &mut Plan) -> Option<(Timestamp, Job)> {
    let spec = &cron_job.spec;
    // A run that a clock change omits is reported when it would have been due.
    let next = times.next(now).map(|next| times.affected(now, next).next().map_or(next, |affected| affected.at));
    plan.requeue_at = next.and_then(|next| next.checked_add(AFTER_PLANNED).ok());
    plan.events.extend(daylight_saving::report_omitted(times, now));
    let planned = match missed::due(times, times.anchor, spec.starting_deadline_seconds, now) {
        Due::Nothing => return None,
        Due::Never => {
            // Upstream's search answers twice with the same time when it finds none.
            let why = "time difference between two schedules is less than 1 second";
            plan.events.push(Event::warning("InvalidSchedule", format!("invalid schedule: {} : {why}", spec.schedule)));
            return None;
        }
        Due::TooLate { planned } => {
            let time = planned.strftime("%a, %d %b %Y %H:%M:%S +0000");
            plan.events.push(Event::warning("MissSchedule", format!("Missed scheduled time to start a job: {time}")));
            return None;
        }
        Due::Run { planned, missed } => {
            if missed > MANY_MISSED {
                let message = "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
                plan.events.push(Event::warning("TooManyMissedTimes", message));
            }
            planned
        }
    };
    let name = child::name(cron_job, times, planned);
    let active = || status.active.iter().flatten();
    if active().any(|entry| entry.name.as_deref() == Some(&name)) {
        return None;
    }
    if spec.concurrency_policy.as_deref() == Some("Forbid") && active().next().is_some() {
        let message = "Not starting job because prior execution is running and concurrency policy is Forbid";
        plan.events.push(Event::normal("JobAlreadyActive", message));
        return None;
    }
    plan.events.extend(daylight_saving::report_started(times, planned));
    Some((planned, child::job(cron_job, times, planned)))
}

fn reference(cron_job: &CronJob, entry: &ObjectReference) -> ObjectRef {
    ObjectRef {
        namespace: cron_job.metadata.namespace.clone().unwrap_or_default(),
        name: entry.name.clone().unwrap_or_default(),
        uid: entry.uid.clone().unwrap_or_default(),
        resource_version: entry.resource_version.clone().unwrap_or_default(),
    }
}
