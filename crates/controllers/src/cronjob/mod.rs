//! The CronJob controller's shell: what wakes a CronJob, its timer, what is looked up before a decision (spec/jobs.md 7.3).
//!
//! In: changes of CronJobs and their Jobs, due times. Out: syncs: look up, `reconcile`, apply. Never: decides anything itself.

mod applier;
#[cfg(test)]
mod tests;
mod write_cache;

use crate::{
    Options, Scope, Tasks,
    informers::{BY_OWNER, Informers},
    limits,
    worker::{Again, RETRY, until, work},
    writes::said,
};
use applier::Applier;
use jiff::tz::TimeZone;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use kube::Client;
use piecework_client::Api;
use piecework_client::{
    clock::Clock,
    informer::{Cache, Delta, object_key},
    path::find,
    recorder::Recorder,
    workqueue::Workqueue,
};
use piecework_reconcile::{
    cron::{self, Settings, edit},
    ownership,
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use write_cache::Written;

/// Source component of the CronJob controller's Events (spec/jobs.md 7.7).
pub const COMPONENT: &str = "cronjob-controller";

/// The machine's zone, for CronJobs that name none; UTC where the machine does not say.
pub fn machine_zone() -> TimeZone {
    TimeZone::try_system().unwrap_or(TimeZone::UTC)
}

pub(crate) fn start(informers: &mut Informers, client: &Client, clock: &Arc<dyn Clock>, options: &Options, tasks: &mut Tasks) {
    let settings = Settings { local_zone: options.local_zone.clone() };
    let queue: Workqueue<String> = Workqueue::new(RETRY);
    tasks.follow_clock(&queue);
    let recorder = Recorder::new(client.clone(), COMPONENT, clock.clone());
    let written = Written::default();
    let controller = Arc::new(Controller {
        client: client.clone(),
        cron_jobs: informers.cron_jobs.cache.clone(),
        jobs: informers.jobs.cache.clone(),
        clock: clock.clone(),
        settings,
        records_edits: matches!(options.scope, Scope::Workloads),
        applier: Applier::new(client.clone(), recorder, written.clone(), options.metrics.clone()),
        written,
    });
    watch_cron_jobs(informers, &queue, &controller);
    watch_jobs(informers, &queue);
    for _ in 0..limits::CRON_JOB_WORKERS {
        let (controller, queue) = (controller.clone(), queue.clone());
        tasks.spawn(async move {
            controller.cron_jobs.synced().await;
            controller.jobs.synced().await;
            work(queue, "cronjob", |key| controller.sync(key)).await;
        });
    }
}

struct Controller {
    client: Client,
    cron_jobs: Cache<CronJob>,
    jobs: Cache<Job>,
    clock: Arc<dyn Clock>,
    settings: Settings,
    /// The API server may be kube-apiserver, which does not record when a schedule is edited.
    records_edits: bool,
    applier: Applier,
    written: Written,
}

impl Controller {
    async fn sync(&self, key: String) -> Result<Again, kube::Error> {
        // Without a schedule: see `unreadable`.
        let Some(cached) = self.cron_jobs.get(&key).filter(|cached| !cached.spec.schedule.is_empty()) else { return Ok(Again::No) };
        let uid = ownership::uid(&cached.metadata);
        let mut jobs = self.jobs.by_index(BY_OWNER, uid);
        self.look_for_doubted(&cached, &mut jobs).await?;
        let is_unrecorded = |cron_job: &CronJob| self.records_edits && !edit::is_recorded(cron_job);
        let fresh = if self.written.is_after(&cached.metadata) || is_unrecorded(&cached) || cron::forgotten(&cached, &jobs) {
            let api: Api<CronJob> = Api::namespaced(self.client.clone(), cached.metadata.namespace.as_deref().unwrap_or_default());
            api.get_opt(cached.metadata.name.as_deref().unwrap_or_default()).await?.map(Arc::new)
        } else {
            Some(cached.clone())
        };
        let Some(mut cron_job) = fresh.filter(|fresh| ownership::uid(&fresh.metadata) == uid) else { return Ok(Again::No) };
        if is_unrecorded(&cron_job) {
            let recorded = edit::record(Arc::unwrap_or_clone(cron_job), self.clock.now());
            cron_job = Arc::new(self.applier.replace_status(&recorded).await?);
        }
        let gone = self.gone(&cron_job, &jobs).await?;
        let now = self.clock.now();
        let plan = cron::reconcile(&cron_job, &jobs, &gone, &self.settings, now);
        let requeue_at = plan.requeue_at;
        if self.applier.apply(&cron_job, plan).await? {
            return Ok(Again::After(requeue_at.map_or(Duration::MAX, |at| until(at, now)).min(limits::CRON_HISTORY_RETRY)));
        }
        Ok(Again::at(requeue_at, now))
    }

    /// A Job whose creation, or whose entry in the status, was not answered may exist although neither the cache nor the status shows it
    /// yet: without it, the next one would begin beside it.
    async fn look_for_doubted(&self, cron_job: &CronJob, jobs: &mut Vec<Arc<Job>>) -> Result<(), kube::Error> {
        let Some(name) = self.written.doubted(ownership::uid(&cron_job.metadata)) else { return Ok(()) };
        if jobs.iter().any(|job| job.metadata.name.as_deref() == Some(&name)) {
            return Ok(());
        }
        let api: Api<Job> = Api::namespaced(self.client.clone(), cron_job.metadata.namespace.as_deref().unwrap_or_default());
        jobs.extend(api.get_opt(&name).await?.map(Arc::new));
        Ok(())
    }

    /// Listed Jobs that are not in the cache, and not at the API server either, or no longer this CronJob's: their end would never be seen.
    async fn gone(&self, cron_job: &CronJob, jobs: &[Arc<Job>]) -> Result<BTreeSet<String>, kube::Error> {
        let api: Api<Job> = Api::namespaced(self.client.clone(), cron_job.metadata.namespace.as_deref().unwrap_or_default());
        let mut gone = BTreeSet::new();
        for entry in cron::unseen(cron_job, jobs) {
            let (name, uid) = (entry.name.unwrap_or_default(), entry.uid.unwrap_or_default());
            let found = find(&api, &name).await;
            let found = found.inspect_err(|error| {
                self.applier.tell(cron_job, cron::Event::warning("FailedGet", format!("Get job: {}", said(error))));
            })?;
            if found.is_none_or(|job| ownership::uid(&job.metadata) != uid || !cron::child::controlled(cron_job, &job)) {
                gone.insert(uid);
            }
        }
        Ok(gone)
    }
}

fn watch_cron_jobs(informers: &mut Informers, queue: &Workqueue<String>, controller: &Arc<Controller>) {
    let (queue, controller) = (queue.clone(), controller.clone());
    informers.cron_jobs.informer.add_handler(move |delta: &Delta<CronJob>| match delta {
        Delta::Added(cron_job) => queue.add(object_key(&cron_job.metadata)),
        Delta::Updated { old, new } => match edit::warn_if_unparseable(old, new) {
            Some(event) => controller.applier.tell(new, event),
            None => queue.add(object_key(&new.metadata)),
        },
        Delta::Deleted(cron_job) => {
            queue.cancel_delay(&object_key(&cron_job.metadata));
            controller.written.forget(ownership::uid(&cron_job.metadata));
        }
    });
}

fn watch_jobs(informers: &mut Informers, queue: &Workqueue<String>) {
    let (queue, cron_jobs) = (queue.clone(), informers.cron_jobs.cache.clone());
    informers.jobs.informer.add_handler(move |delta: &Delta<Job>| {
        let (old, new) = delta.sides();
        for job in [old, new].into_iter().flatten() {
            let Some(owner) = ownership::controller(&job.metadata).filter(|owner| owner.kind == "CronJob") else { continue };
            let key = format!("{}/{}", job.metadata.namespace.as_deref().unwrap_or_default(), owner.name);
            if cron_jobs.get(&key).is_some_and(|cron_job| ownership::uid(&cron_job.metadata) == owner.uid) {
                queue.add(key);
            }
        }
    });
}
