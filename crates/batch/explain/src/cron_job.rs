//! Explains why a CronJob does not start Jobs, from what its reconciler would do now.

use std::{collections::BTreeSet, fmt, sync::Arc};

use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use k8s_openapi::api::{
    batch::v1::{CronJob, Job},
    core::v1::Event,
};
use piecework_api::cron::{Pattern, mentions_zone};
use piecework_batch_api::extensions::intervention::find_holder;
use piecework_reconcile::cron::{
    self, Settings, Stage, child::is_controlled, daylight_saving, history::has_succeeded,
    schedule::SEARCH_YEARS,
};
use serde::Serialize;

use crate::{
    Explanation, JobState, StateReason, WebhookSource,
    explanation::write_lines,
    scheduling::QUEUED,
    text::{count, format_command, format_interval},
    webhook,
};

/// The time within which a working controller starts a run that is due.
const START_ALLOWANCE: SignedDuration = SignedDuration::from_secs(5);
/// From UTC-12 to UTC+14.
const MAX_ZONE_DIFFERENCE: SignedDuration = SignedDuration::from_hours(26);

/// What is known about a CronJob.
#[derive(Debug, Clone, Default)]
pub struct CronJobSnapshot {
    pub cron_job: CronJob,
    /// At least the Jobs that it controls.
    pub jobs: Vec<Arc<Job>>,
    /// The name of its last Job, which may have been deleted, if that is known.
    pub last_run: Option<String>,
    /// Its Events.
    pub events: Vec<Event>,
    /// The admission webhooks, if an Event names one.
    pub webhooks: Vec<WebhookSource>,
    /// What could not be read, such as `Events (Forbidden)`.
    pub unreadable: Vec<String>,
    /// Appended to suggested commands, such as `["-n", "team"]`.
    pub command_arguments: Vec<String>,
    pub now: Timestamp,
}

/// When a CronJob runs, and what keeps it from doing so. `Display` is as for [`Explanation`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct CronJobExplanation {
    pub name: String,
    pub namespace: String,
    /// The schedule, the last run and the number of active Jobs.
    pub summary: String,
    /// Empty if nothing is in the way.
    pub causes: Vec<StateReason>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_run: Option<Timestamp>,
    pub notes: Vec<String>,
    /// Shell commands that help.
    pub commands: Vec<String>,
    /// Explains the Job of [`CronJobSnapshot::select_job`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<Explanation>,
}

impl CronJobSnapshot {
    /// Returns the name of the oldest active Job, or else of the newest Job.
    pub fn select_job(&self) -> Option<&str> {
        let children = self.jobs.iter().filter(|job| is_controlled(&self.cron_job, job));
        let newest = children.max_by_key(|job| job.metadata.creation_timestamp.clone());
        let known = self.list_active().next().or(self.last_run.as_deref());
        known.or_else(|| newest?.metadata.name.as_deref())
    }

    /// Explains the CronJob, supposing that its controller's time zone is `local_zone`.
    pub fn explain(&self, local_zone: TimeZone, job: Option<Explanation>) -> CronJobExplanation {
        let CronJob { metadata, spec, status } = &self.cron_job;
        let last_run = match status.as_ref().and_then(|status| status.last_schedule_time.as_ref()) {
            Some(time) if time.0.duration_since(self.now) > START_ALLOWANCE => {
                format!("last scheduled {} in the future", format_interval(self.now, time.0))
            }
            Some(time) => format!("last scheduled {} ago", format_interval(time.0, self.now)),
            None => "never scheduled".into(),
        };
        let active = count(self.list_active().count() as u64, "active Job");
        let mut explanation = CronJobExplanation {
            name: metadata.name.clone().unwrap_or_default(),
            namespace: metadata.namespace.clone().unwrap_or_default(),
            summary: format!("schedule {:?}, {last_run}, {active}", spec.schedule),
            job,
            ..CronJobExplanation::default()
        };
        let settings = Settings { local_zone };
        self.explain_holds(&mut explanation);
        self.explain_schedule(&settings, &mut explanation);
        if let Some((note, commands)) =
            webhook::advise(&explanation.causes, &self.webhooks, &self.command_arguments)
        {
            explanation.notes.push(note);
            explanation.commands.extend(commands);
        }
        if !self.unreadable.is_empty() {
            explanation.notes.push(format!("Could not read {}.", self.unreadable.join(", ")));
        }
        explanation
    }

    /// Returns the names in `status.active` whose Jobs are unfinished.
    fn list_active(&self) -> impl Iterator<Item = &str> {
        let unfinished = self.jobs.iter().filter(|job| has_succeeded(job).is_none());
        let uids: BTreeSet<_> = unfinished.map(|job| &job.metadata.uid).collect();
        (self.cron_job.status.iter().flat_map(|status| &status.active).flatten())
            .filter(move |entry| uids.contains(&entry.uid))
            .filter_map(|entry| entry.name.as_deref())
    }

    fn explain_holds(&self, explanation: &mut CronJobExplanation) {
        let CronJob { metadata, spec, .. } = &self.cron_job;
        let command = |words: &[&str]| format_command(words, &self.command_arguments);
        if metadata.deletion_timestamp.is_some() {
            explanation.add_cause("Terminating", "the CronJob is being deleted");
        }
        if let Some(holder) = find_holder(metadata) {
            let message =
                format!("held by {holder}; no run starts until an administrator resumes it");
            explanation.add_cause("Suspended", message);
        } else if spec.suspend == Some(true) {
            explanation.add_cause("Suspended", "no run starts until the CronJob is resumed");
            let target = format!("cronjob/{}", explanation.name);
            explanation.commands.push(command(&["resume", &target]));
        }
        match (spec.concurrency_policy.as_deref(), self.list_active().next()) {
            (Some("Forbid"), Some(name)) => explanation.notes.push(format!(
                "concurrencyPolicy is Forbid, so no run starts until job/{name} ends. Changes to \
                 the jobTemplate do not reach that Job."
            )),
            (Some("Replace"), Some(name)) => explanation.notes.push(format!(
                "concurrencyPolicy is Replace, so the next run deletes job/{name} if it is active."
            )),
            _ => {}
        }
    }

    fn explain_schedule(&self, settings: &Settings, explanation: &mut CronJobExplanation) {
        let spec = &self.cron_job.spec;
        let now = self.now;
        let times = match cron::resolve_run_times(&self.cron_job, settings) {
            Ok(times) => times,
            Err(events) => {
                for event in events {
                    explanation.add_cause(event.reason, event.message);
                }
                return;
            }
        };
        let Some(next) = times.list_upcoming(now).next() else {
            let message = format!("no date in the next {SEARCH_YEARS} years matches the schedule");
            return explanation.add_cause("InvalidSchedule", message);
        };
        if spec.suspend == Some(true) {
            return;
        }
        let format_time =
            |time: Timestamp| time.to_zoned(times.zone.clone()).strftime("%F %T %Z").to_string();
        explanation.next_run = Some(next);
        if times.anchor.duration_since(now) > START_ALLOWANCE && times.next(now) != Some(next) {
            let message = format!(
                "no run starts until the clock passes {}, the time of the last run or edit; \
                 correct the clock, or delete the CronJob and create it again",
                format_time(times.anchor)
            );
            explanation.add_cause("ClockSetBack", message);
        }
        let wait = format_interval(now, next);
        explanation.notes.push(format!("The next run is due in {wait}, at {}.", format_time(next)));
        let is_zone_assumed = spec.time_zone.is_none()
            && !mentions_zone(&spec.schedule)
            && matches!(times.pattern, Pattern::Fields(fields) if fields.has_fixed_hours());
        if is_zone_assumed {
            let note = "Without a timeZone, the server's applies. This assumes that it is yours.";
            explanation.notes.push(note.into());
        }

        let missing = cron::find_uncached_active_jobs(&self.cron_job, &self.jobs);
        let deleted = missing.into_iter().filter_map(|entry| entry.uid).collect();
        let plan = cron::reconcile(&self.cron_job, &self.jobs, &deleted, settings, now);
        let due = times.next(times.anchor).filter(|due| *due <= now);
        let is_certain = !is_zone_assumed
            || due.is_some_and(|due| now.duration_since(due) > MAX_ZONE_DIFFERENCE);
        let report = |explanation: &mut CronJobExplanation, reason: &str, message: String| {
            let mut published = self.events.iter().filter_map(|event| event.message.as_deref());
            if is_certain || published.any(|text| message.starts_with(text)) {
                explanation.add_cause(reason, message);
            } else {
                explanation.notes.push(format!("In that time zone: {message}."));
            }
        };
        for cron::Event { reason, message, .. } in plan.events {
            match (reason, spec.starting_deadline_seconds) {
                ("MissSchedule", Some(seconds)) => {
                    let message = format!("{message} (startingDeadlineSeconds is {seconds})");
                    report(explanation, reason, message);
                }
                ("JobAlreadyActive" | daylight_saving::SKIPPED, _) => {
                    report(explanation, reason, message)
                }
                (daylight_saving::ADJUSTED, _) => explanation.notes.push(format!("{message}.")),
                _ => {}
            }
        }
        let Some(due) = due else { return };
        if spec.concurrency_policy.as_deref() == Some("Forbid")
            && !explanation.causes.is_empty()
            && let Some(job) = explanation.job.as_ref().filter(|job| job.state == JobState::Waiting)
            // The next run would wait in the same way.
            && job.causes.iter().all(|cause| cause.reason != QUEUED)
        {
            let target = format!("job/{}", job.name);
            explanation
                .commands
                .push(format_command(&["delete", &target], &self.command_arguments));
        }
        let seen_at = |event: &&Event| event.last_timestamp.as_ref().map(|time| time.0);
        let failure = (self.events.iter())
            .filter(|event| {
                matches!(event.reason.as_deref(), Some("FailedCreate" | "FailedDelete"))
            })
            .filter(|event| seen_at(event) >= Some(due))
            .max_by_key(seen_at);
        if let Some(Event { reason: Some(reason), message: Some(message), .. }) = failure {
            explanation.add_cause(reason, message);
        } else if matches!(plan.stages.last(), Some(Stage::Start(_)))
            && now.duration_since(due) > START_ALLOWANCE
        {
            let message = format!(
                "a run has been due since {}; check that the controllers are running, and the \
                 server's clock and time zone",
                format_time(due)
            );
            report(explanation, "Overdue", message);
        }
    }
}

impl CronJobExplanation {
    fn add_cause(&mut self, reason: &str, message: impl Into<String>) {
        self.causes.push(StateReason::new(reason, message));
    }
}

impl fmt::Display for CronJobExplanation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = if self.causes.is_empty() { "is enabled" } else { "is held up" };
        let mut lines = vec![format!("cronjob.batch/{} {state}: {}", self.name, self.summary)];
        for StateReason { reason, message, .. } in &self.causes {
            lines.push(format!("  {reason}: {message}"));
        }
        write_lines(formatter, lines, &self.notes, &self.commands)?;
        self.job.iter().try_for_each(|job| write!(formatter, "\n{job}"))
    }
}
