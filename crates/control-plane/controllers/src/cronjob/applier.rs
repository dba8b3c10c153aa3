//! Applies a CronJob plan through the API.
//!
//! Stages run in order and stop at the first failure, except that `DeleteHistory` is best effort.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use k8s_openapi::api::batch::v1::{CronJob, CronJobStatus, Job};
use kube::{Client, Error, api::PropagationPolicy};
use piecework_client::{
    Api,
    owner::object_reference,
    patch::{is_already_exists, is_transient},
    recorder::{EventNote, EventType, Recorder},
};
use piecework_reconcile::{
    cron::{Event, Plan, ScheduledRun, Stage, child},
    ownership::{self, ObjectRef},
};

use super::write_cache::WriteCache;
use crate::{
    limits::CRON_HISTORY_FAILURES,
    metrics::Metrics,
    writes::{self, WriteOutcome, format_error_message, is_namespace_terminating, post_params},
};

/// Executes CronJob plans and publishes their Events.
pub struct CronJobApplier {
    client: Client,
    recorder: Recorder,
    write_cache: WriteCache,
    metrics: Arc<Metrics>,
    /// The total number of failed history deletions.
    failed_deletions: AtomicUsize,
}

/// The state of one plan being applied.
struct PlanRun<'a> {
    applier: &'a CronJobApplier,
    /// Carries the resource version of the last write.
    cron_job: CronJob,
    jobs: Api<Job>,
}

impl CronJobApplier {
    /// Creates an applier that records its writes in `write_cache`.
    pub fn new(
        client: Client,
        recorder: Recorder,
        write_cache: WriteCache,
        metrics: Arc<Metrics>,
    ) -> Self {
        CronJobApplier {
            client,
            recorder,
            write_cache,
            metrics,
            failed_deletions: AtomicUsize::new(0),
        }
    }

    /// Publishes an Event for `cron_job`.
    pub fn publish_event(&self, cron_job: &CronJob, event: Event) {
        let event_type = if event.warning { EventType::Warning } else { EventType::Normal };
        let object = object_reference(cron_job);
        let reason = event.reason.to_owned();
        self.recorder.publish(EventNote { object, event_type, reason, message: event.message });
    }

    /// Writes the status and annotations of a CronJob, and returns it as stored.
    ///
    /// # Errors
    /// Fails if the request does, for example because the CronJob has changed since it was read.
    pub async fn replace_status(&self, cron_job: &CronJob) -> Result<CronJob, Error> {
        let api: Api<CronJob> = Api::namespaced(
            self.client.clone(),
            cron_job.metadata.namespace.as_deref().unwrap_or_default(),
        );
        let stored = api
            .replace_status(
                cron_job.metadata.name.as_deref().unwrap_or_default(),
                &post_params(),
                cron_job,
            )
            .await?;
        self.write_cache.record(&stored.metadata);
        Ok(stored)
    }

    /// Applies `plan` and returns `true` if history cleanup must be retried. That is not an error,
    /// because backoff would override the next scheduled time.
    pub async fn apply(&self, cron_job: &CronJob, plan: Plan) -> Result<bool, Error> {
        let namespace = cron_job.metadata.namespace.as_deref().unwrap_or_default();
        let mut run = PlanRun {
            applier: self,
            cron_job: cron_job.clone(),
            jobs: Api::namespaced(self.client.clone(), namespace),
        };
        let uid = ownership::uid(&cron_job.metadata);
        let should_publish = |event: &Event| {
            !event.is_about_one_run()
                || self.write_cache.record_event(uid, event.reason, &event.message)
        };
        plan.events.into_iter().filter(should_publish).for_each(|event| run.publish_event(event));
        let mut needs_history_retry = false;
        for stage in plan.stages {
            let name = stage_name(&stage);
            match stage {
                Stage::WriteStatus { status, events } => {
                    run.write_status(status).await?;
                    events.into_iter().for_each(|event| run.publish_event(event));
                }
                Stage::DeleteJobs(jobs) => {
                    for job in jobs {
                        run.delete_job(&job).await?;
                    }
                }
                Stage::DeleteHistory(jobs) => needs_history_retry = !run.delete_history(jobs).await,
                Stage::Start(start) => run.start_job(*start).await?,
            }
            run.trace_stage(name);
        }
        Ok(needs_history_retry)
    }
}

fn stage_name(stage: &Stage) -> &'static str {
    match stage {
        Stage::WriteStatus { .. } => "WriteStatus",
        Stage::DeleteJobs(_) => "DeleteJobs",
        Stage::DeleteHistory(_) => "DeleteHistory",
        Stage::Start(_) => "Start",
    }
}

impl PlanRun<'_> {
    /// Logs a completed stage. Crash tests use these events as crash points.
    fn trace_stage(&self, stage: &str) {
        tracing::trace!(cron_job = self.cron_job.metadata.name, stage, "applied");
    }

    fn publish_event(&self, event: Event) {
        self.applier.publish_event(&self.cron_job, event);
    }

    async fn write_status(&mut self, status: CronJobStatus) -> Result<(), Error> {
        let cron_job = CronJob { status: Some(status), ..self.cron_job.clone() };
        self.cron_job = self.applier.replace_status(&cron_job).await?;
        Ok(())
    }

    async fn delete_job(&self, job: &ObjectRef) -> Result<(), Error> {
        match writes::delete(&self.jobs, job, PropagationPolicy::Background).await {
            Ok(WriteOutcome::Applied) => self.publish_event(Event::normal(
                "SuccessfulDelete",
                format!("Deleted job {}", job.name),
            )),
            Ok(WriteOutcome::AlreadyDeleted) => {}
            Err(error) => {
                self.publish_event(Event::warning(
                    "FailedDelete",
                    format!("Deleted job: {}", format_error_message(&error)),
                ));
                return Err(error);
            }
        }
        Ok(())
    }

    /// Deletes old Jobs and returns `true` if all deletions succeeded.
    async fn delete_history(&self, mut jobs: Vec<ObjectRef>) -> bool {
        // Rotate after failures, so that undeletable Jobs do not block the others.
        let first = self
            .applier
            .failed_deletions
            .load(Ordering::Relaxed)
            .checked_rem(jobs.len())
            .unwrap_or(0);
        jobs.rotate_left(first);
        let mut failures = 0;
        for job in jobs {
            let Err(error) = self.delete_job(&job).await else { continue };
            failures += 1;
            // An unresponsive webhook would time out once per Job and delay the next run.
            if is_transient(&error) || failures == CRON_HISTORY_FAILURES {
                break;
            }
        }
        self.applier.failed_deletions.fetch_add(failures, Ordering::Relaxed);
        failures == 0
    }

    async fn start_job(&mut self, start: ScheduledRun) -> Result<(), Error> {
        let name = start.job.metadata.name.clone().unwrap_or_default();
        let uid = ownership::uid(&self.cron_job.metadata).to_owned();
        // Until the status lists the Job, this is the only record that it may exist.
        self.applier.write_cache.set_unconfirmed_job(&uid, Some(name.clone()));
        let job = match self.jobs.create(&post_params(), &start.job).await {
            Ok(job) => {
                self.publish_event(Event::normal(
                    "SuccessfulCreate",
                    format!("Created job {name}"),
                ));
                if let Some(created) = &job.metadata.creation_timestamp {
                    let delay = created.0.duration_since(start.planned);
                    self.applier
                        .metrics
                        .record_cron_job_start(Duration::try_from(delay).unwrap_or(Duration::ZERO));
                }
                job
            }
            Err(error) if is_already_exists(&error) => {
                // Either an earlier sync created it and failed to write the status, or an unrelated
                // Job has the name.
                let existing = self.jobs.get(&name).await?;
                if !child::is_controlled(&self.cron_job, &existing) {
                    self.publish_event(Event::warning(
                        "FailedCreate",
                        format!("Error creating job: an unrelated Job is named {name}"),
                    ));
                    self.applier.write_cache.set_unconfirmed_job(&uid, None);
                    return Ok(());
                }
                existing
            }
            Err(error) if is_namespace_terminating(&error) => return Ok(()),
            Err(error) => {
                self.publish_event(Event::warning(
                    "FailedCreate",
                    format!("Error creating job: {}", format_error_message(&error)),
                ));
                return Err(error);
            }
        };
        self.trace_stage("CreateJob");
        self.write_status(child::with_started_job(&start.status, &job, start.planned)).await?;
        self.applier.write_cache.set_unconfirmed_job(&uid, None);
        Ok(())
    }
}
