//! The CronJob controller (spec/jobs.md 7.3).
//!
//! A sync is triggered by a timer or by changes to a CronJob or its Jobs. It gathers the current
//! state, calls `piecework_reconcile::cron` and applies the plan.

mod applier;
#[cfg(test)]
mod tests;
mod write_cache;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use applier::CronJobApplier;
use jiff::tz::TimeZone;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use kube::Client;
use piecework_api::owner::GroupKind;
use piecework_client::{
    Api,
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
use write_cache::WriteCache;

use crate::{
    Options, Scope, Tasks,
    informers::{BY_OWNER, Informers},
    limits,
    worker::{RETRY, Requeue, duration_until, run_workers},
    writes::format_error_message,
};

/// Source component of the CronJob controller's Events (spec/jobs.md 7.7).
pub const COMPONENT: &str = "cronjob-controller";

/// Returns the host's time zone, or UTC if it is unknown. Used for CronJobs without `timeZone`.
pub fn system_time_zone() -> TimeZone {
    static ZONE: std::sync::OnceLock<TimeZone> = std::sync::OnceLock::new();
    ZONE.get_or_init(|| TimeZone::try_system().unwrap_or(TimeZone::UTC)).clone()
}

pub(crate) fn start(
    informers: &mut Informers,
    client: &Client,
    clock: &Arc<dyn Clock>,
    options: &Options,
    tasks: &mut Tasks,
) {
    let queue: Workqueue<String> = Workqueue::new(RETRY);
    tasks.requeue_on_clock_jump(&queue);
    let recorder = Recorder::new(client.clone(), COMPONENT, clock.clone());
    let write_cache = WriteCache::default();
    let controller = Arc::new(CronJobController {
        client: client.clone(),
        cron_jobs: informers.cron_jobs.cache.clone(),
        jobs: informers.jobs.cache.clone(),
        clock: clock.clone(),
        local_zone: options.local_zone,
        records_edits: matches!(options.scope, Scope::Workloads),
        applier: CronJobApplier::new(
            client.clone(),
            recorder,
            write_cache.clone(),
            options.metrics.clone(),
        ),
        write_cache,
    });
    watch_cron_jobs(informers, &queue, &controller);
    watch_jobs(informers, &queue);
    tasks.spawn(async move {
        controller.cron_jobs.synced().await;
        controller.jobs.synced().await;
        let sync = move |key: String| {
            let controller = controller.clone();
            async move { controller.sync(key).await }
        };
        run_workers(queue, "cronjob", limits::CRON_JOB_WORKERS, sync).await;
    });
}

struct CronJobController {
    client: Client,
    cron_jobs: Cache<CronJob>,
    jobs: Cache<Job>,
    clock: Arc<dyn Clock>,
    local_zone: fn() -> TimeZone,
    /// Set if the controller must record schedule edits itself, because the API server may be
    /// kube-apiserver, which does not.
    records_edits: bool,
    applier: CronJobApplier,
    write_cache: WriteCache,
}

impl CronJobController {
    async fn sync(&self, key: String) -> Result<Requeue, kube::Error> {
        // An empty schedule marks a CronJob that could not be decoded.
        let Some(cached) =
            self.cron_jobs.get(&key).filter(|cached| !cached.spec.schedule.is_empty())
        else {
            return Ok(Requeue::No);
        };
        let uid = ownership::uid(&cached.metadata);
        let mut jobs = self.jobs.by_index(BY_OWNER, uid);
        self.fetch_unconfirmed_job(&cached, &mut jobs).await?;
        let is_unrecorded = |cron_job: &CronJob| self.records_edits && !edit::is_recorded(cron_job);
        let fresh = if self.write_cache.is_stale(&cached.metadata)
            || is_unrecorded(&cached)
            || cron::has_unlisted_job(&cached, &jobs)
        {
            let api: Api<CronJob> = Api::namespaced(
                self.client.clone(),
                cached.metadata.namespace.as_deref().unwrap_or_default(),
            );
            api.get_opt(cached.metadata.name.as_deref().unwrap_or_default()).await?.map(Arc::new)
        } else {
            Some(cached.clone())
        };
        let Some(mut cron_job) = fresh.filter(|fresh| ownership::uid(&fresh.metadata) == uid)
        else {
            return Ok(Requeue::No);
        };
        if is_unrecorded(&cron_job) {
            let recorded = edit::record(Arc::unwrap_or_clone(cron_job), self.clock.now());
            cron_job = Arc::new(self.applier.replace_status(&recorded).await?);
        }
        let missing = self.find_missing_jobs(&cron_job, &jobs).await?;
        let now = self.clock.now();
        let settings = Settings { local_zone: (self.local_zone)() };
        let plan = cron::reconcile(&cron_job, &jobs, &missing, &settings, now);
        let requeue_at = plan.requeue_at;
        if self.applier.apply(&cron_job, plan).await? {
            return Ok(Requeue::After(
                requeue_at
                    .map_or(Duration::MAX, |time| duration_until(time, now))
                    .min(limits::CRON_HISTORY_RETRY),
            ));
        }
        Ok(Requeue::deadline(requeue_at, now))
    }

    /// Fetches a Job that may exist after a failed create or status write, but is not in the cache
    /// yet. Otherwise the next run could violate the concurrency policy.
    async fn fetch_unconfirmed_job(
        &self,
        cron_job: &CronJob,
        jobs: &mut Vec<Arc<Job>>,
    ) -> Result<(), kube::Error> {
        let Some(name) = self.write_cache.unconfirmed_job(ownership::uid(&cron_job.metadata))
        else {
            return Ok(());
        };
        if jobs.iter().any(|job| job.metadata.name.as_deref() == Some(&name)) {
            return Ok(());
        }
        let api: Api<Job> = Api::namespaced(
            self.client.clone(),
            cron_job.metadata.namespace.as_deref().unwrap_or_default(),
        );
        jobs.extend(api.get_opt(&name).await?.map(Arc::new));
        Ok(())
    }

    /// Returns the UIDs in `status.active` whose Jobs were deleted or orphaned, so that their
    /// completion would never be observed.
    async fn find_missing_jobs(
        &self,
        cron_job: &CronJob,
        jobs: &[Arc<Job>],
    ) -> Result<BTreeSet<String>, kube::Error> {
        let api: Api<Job> = Api::namespaced(
            self.client.clone(),
            cron_job.metadata.namespace.as_deref().unwrap_or_default(),
        );
        let mut missing = BTreeSet::new();
        for entry in cron::find_uncached_active_jobs(cron_job, jobs) {
            let name = entry.name.unwrap_or_default();
            let uid = entry.uid.unwrap_or_default();
            let found = find(&api, &name).await;
            let found = found.inspect_err(|error| {
                self.applier.publish_event(
                    cron_job,
                    cron::Event::warning(
                        "FailedGet",
                        format!("Get job: {}", format_error_message(error)),
                    ),
                );
            })?;
            if found.is_none_or(|job| {
                ownership::uid(&job.metadata) != uid || !cron::child::is_controlled(cron_job, &job)
            }) {
                missing.insert(uid);
            }
        }
        Ok(missing)
    }
}

fn watch_cron_jobs(
    informers: &mut Informers,
    queue: &Workqueue<String>,
    controller: &Arc<CronJobController>,
) {
    let queue = queue.clone();
    let controller = controller.clone();
    informers.cron_jobs.informer.add_handler(move |delta: &Delta<CronJob>| match delta {
        Delta::Added(cron_job) => queue.add(object_key(&cron_job.metadata)),
        Delta::Updated { old, new } => match edit::warn_if_unparseable(old, new) {
            Some(event) => controller.applier.publish_event(new, event),
            None => queue.add(object_key(&new.metadata)),
        },
        Delta::Deleted(cron_job) => {
            queue.cancel_delay(&object_key(&cron_job.metadata));
            controller.write_cache.forget(ownership::uid(&cron_job.metadata));
        }
    });
}

fn watch_jobs(informers: &mut Informers, queue: &Workqueue<String>) {
    let queue = queue.clone();
    let cron_jobs = informers.cron_jobs.cache.clone();
    informers.jobs.informer.add_handler(move |delta: &Delta<Job>| {
        let (old, new) = delta.old_and_new();
        for job in [old, new].into_iter().flatten() {
            let Some(owner) = ownership::controller(&job.metadata)
                .filter(|owner| GroupKind::CRON_JOB.matches(owner))
            else {
                continue;
            };
            let key =
                format!("{}/{}", job.metadata.namespace.as_deref().unwrap_or_default(), owner.name);
            if cron_jobs
                .get(&key)
                .is_some_and(|cron_job| ownership::uid(&cron_job.metadata) == owner.uid)
            {
                queue.add(key);
            }
        }
    });
}
