//! Carries out a CronJob's plan, stage by stage, through the API.
//!
//! In: the CronJob the plan was made for, the plan. Out: writes, Events after success. Never: another order, a stage after a failed one,
//! unless that was `DeleteHistory`.

use super::write_cache::Written;
use crate::{
    limits::CRON_HISTORY_FAILURES,
    metrics::Metrics,
    writes::{self, Done, namespace_terminating, parameters, said},
};
use k8s_openapi::api::batch::v1::{CronJob, CronJobStatus, Job};
use kube::{Client, Error, api::PropagationPolicy};
use piecework_client::Api;
use piecework_client::{
    owner::object_reference,
    patch::{is_already_exists, is_transient},
    recorder::{EventNote, EventType, Recorder},
};
use piecework_reconcile::{
    cron::{Event, Plan, Stage, Start, child},
    ownership::{self, ObjectRef},
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

pub struct Applier {
    client: Client,
    recorder: Recorder,
    written: Written,
    metrics: Arc<Metrics>,
    /// Of old Jobs, so far.
    failed_deletions: AtomicUsize,
}

/// One plan on its way.
struct Run<'a> {
    applier: &'a Applier,
    /// With the resourceVersion of the last write.
    cron_job: CronJob,
    jobs: Api<Job>,
}

impl Applier {
    pub fn new(client: Client, recorder: Recorder, written: Written, metrics: Arc<Metrics>) -> Self {
        Applier { client, recorder, written, metrics, failed_deletions: AtomicUsize::new(0) }
    }

    pub fn tell(&self, cron_job: &CronJob, event: Event) {
        let event_type = if event.warning { EventType::Warning } else { EventType::Normal };
        let (object, reason) = (object_reference(cron_job), event.reason.to_owned());
        self.recorder.publish(EventNote { object, event_type, reason, message: event.message });
    }

    /// Writes the status and annotations of a CronJob, and returns it as stored.
    ///
    /// # Errors
    /// Fails if the request does, for example because the CronJob has changed since it was read.
    pub async fn replace_status(&self, cron_job: &CronJob) -> Result<CronJob, Error> {
        let api: Api<CronJob> = Api::namespaced(self.client.clone(), cron_job.metadata.namespace.as_deref().unwrap_or_default());
        let stored = api.replace_status(cron_job.metadata.name.as_deref().unwrap_or_default(), &parameters(), cron_job).await?;
        self.written.note(&stored.metadata);
        Ok(stored)
    }

    /// Out: whether old Jobs are left that should go. That is no error, whose delay would take the place of the next scheduled time.
    pub async fn apply(&self, cron_job: &CronJob, plan: Plan) -> Result<bool, Error> {
        let namespace = cron_job.metadata.namespace.as_deref().unwrap_or_default();
        let mut run = Run { applier: self, cron_job: cron_job.clone(), jobs: Api::namespaced(self.client.clone(), namespace) };
        let uid = ownership::uid(&cron_job.metadata);
        let news = |event: &Event| !event.is_about_one_run() || self.written.is_news(uid, event.reason, &event.message);
        plan.events.into_iter().filter(news).for_each(|event| run.tell(event));
        let mut is_history_left = false;
        for stage in plan.stages {
            let name = name_of(&stage);
            match stage {
                Stage::WriteStatus { status, events } => {
                    run.write_status(status).await?;
                    events.into_iter().for_each(|event| run.tell(event));
                }
                Stage::DeleteJobs(jobs) => {
                    for job in jobs {
                        run.delete(&job).await?;
                    }
                }
                Stage::DeleteHistory(jobs) => is_history_left = !run.delete_history(jobs).await,
                Stage::Start(start) => run.start(*start).await?,
            }
            run.passed(name);
        }
        Ok(is_history_left)
    }
}

fn name_of(stage: &Stage) -> &'static str {
    match stage {
        Stage::WriteStatus { .. } => "WriteStatus",
        Stage::DeleteJobs(_) => "DeleteJobs",
        Stage::DeleteHistory(_) => "DeleteHistory",
        Stage::Start(_) => "Start",
    }
}

impl Run<'_> {
    /// The crash driver lets servers die at these lines.
    fn passed(&self, stage: &str) {
        tracing::trace!(cron_job = self.cron_job.metadata.name, stage, "applied");
    }

    fn tell(&self, event: Event) {
        self.applier.tell(&self.cron_job, event);
    }

    async fn write_status(&mut self, status: CronJobStatus) -> Result<(), Error> {
        let cron_job = CronJob { status: Some(status), ..self.cron_job.clone() };
        self.cron_job = self.applier.replace_status(&cron_job).await?;
        Ok(())
    }

    async fn delete(&self, job: &ObjectRef) -> Result<(), Error> {
        match writes::delete(&self.jobs, job, PropagationPolicy::Background).await {
            Ok(Done::Now) => self.tell(Event::normal("SuccessfulDelete", format!("Deleted job {}", job.name))),
            Ok(Done::WasGone) => {}
            Err(error) => {
                self.tell(Event::warning("FailedDelete", format!("Deleted job: {}", said(&error))));
                return Err(error);
            }
        }
        Ok(())
    }

    /// Out: whether all are gone.
    async fn delete_history(&self, mut jobs: Vec<ObjectRef>) -> bool {
        // Elsewhere after each failure: those that must stay are not to shield the others.
        let first = self.applier.failed_deletions.load(Ordering::Relaxed).checked_rem(jobs.len()).unwrap_or(0);
        jobs.rotate_left(first);
        let mut failures = 0;
        for job in jobs {
            let Err(error) = self.delete(&job).await else { continue };
            failures += 1;
            // A webhook that does not answer would take its time for each of them, before the run.
            if is_transient(&error) || failures == CRON_HISTORY_FAILURES {
                break;
            }
        }
        self.applier.failed_deletions.fetch_add(failures, Ordering::Relaxed);
        failures == 0
    }

    async fn start(&mut self, start: Start) -> Result<(), Error> {
        let name = start.job.metadata.name.clone().unwrap_or_default();
        let uid = ownership::uid(&self.cron_job.metadata).to_owned();
        // From here until the status lists it, only this says that the Job may exist.
        self.applier.written.doubt(&uid, Some(name.clone()));
        let job = match self.jobs.create(&parameters(), &start.job).await {
            Ok(job) => {
                self.tell(Event::normal("SuccessfulCreate", format!("Created job {name}")));
                if let Some(created) = &job.metadata.creation_timestamp {
                    let late = created.0.duration_since(start.planned);
                    self.applier.metrics.cron_job_started_after(Duration::try_from(late).unwrap_or(Duration::ZERO));
                }
                job
            }
            Err(error) if is_already_exists(&error) => {
                // Made before its status could be written, or somebody else has the name, which then is theirs.
                let found = self.jobs.get(&name).await?;
                if !child::controlled(&self.cron_job, &found) {
                    self.applier.written.doubt(&uid, None);
                    return Ok(());
                }
                found
            }
            Err(error) if namespace_terminating(&error) => return Ok(()),
            Err(error) => {
                self.tell(Event::warning("FailedCreate", format!("Error creating job: {}", said(&error))));
                return Err(error);
            }
        };
        self.passed("CreateJob");
        self.write_status(child::started(&start.status, &job, start.planned)).await?;
        self.applier.written.doubt(&uid, None);
        Ok(())
    }
}
