//! The Job controller's shell: what wakes a Job, its workers, what is remembered (spec/jobs.md 4.1, 4.2, 4.12).
//!
//! In: changes of Jobs and Pods. Out: syncs: snapshot, `reconcile`, apply. Never: decides anything itself.
//! Difference to upstream: Pod events are not held back for a second; they coalesce in the queue while a sync of the same Job runs. Only
//! creations that a quota refused are, and for a fifth of it the counting of successes that follow each other quickly, and a first status
//! in a crowd. Jobs of very many Pods rest between their syncs (`pacing`).

mod adoption;
mod applier;
#[cfg(test)]
pub(crate) mod applier_tests;
mod instrumentation;
mod new_pods;
mod orphans;
mod pacing;
mod quota_waiters;
mod service_accounts;
mod state;

use crate::{
    Options, Scope, Tasks,
    informers::{BY_JOB, Informers},
    limits,
    metrics::Metrics,
    worker::{Again, RETRY, work},
};
use adoption::{BY_SCOPE, UNCONTROLLED_TRACKED};
use applier::{Applier, ApplyError};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::Client;
use piecework_client::{
    clock::Clock,
    informer::{Cache, Delta, object_key},
    recorder::Recorder,
    workqueue::{Flow, Workqueue},
};
use piecework_fairness::name;
use piecework_reconcile::{
    job::{OWN_MANAGER, Settings, conditions, memory::facts, reconcile},
    label_selector,
    ownership::{self, TRACKING_FINALIZER},
};
use quota_waiters::Refused;
use state::Memory;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// Source component of the Job controller's Events (spec/jobs.md 5.1).
pub const COMPONENT: &str = "job-controller";

pub(crate) fn start(informers: &mut Informers, client: &Client, clock: &Arc<dyn Clock>, options: &Options, tasks: &mut Tasks) {
    let cap = SignedDuration::try_from(options.job_backoff_cap).unwrap_or(SignedDuration::MAX);
    let (managed_by, unmanaged) = match &options.scope {
        Scope::Everything | Scope::Workloads => (OWN_MANAGER.to_owned(), true),
        Scope::ManagedBy(name) => (name.clone(), false),
    };
    let settings = Settings { backoff_cap: cap, managed_by, unmanaged, ..Settings::default() };
    let memory = Memory::new(settings.clone());
    let cached = informers.jobs.cache.clone();
    let queue = Workqueue::fair(RETRY, move |key: &String| cached.get(key).map(|job| flow(&job)).unwrap_or_default());
    let orphan_queue: Workqueue<String> = Workqueue::new(RETRY);
    // In this order: Jobs that are looked at again find that they still wait for their new Pods.
    tasks.after_jumps({
        let (memory, clock) = (memory.clone(), clock.clone());
        move || memory.wait_anew(clock.now())
    });
    tasks.follow_clock(&queue);
    let (jobs, pods) = (informers.jobs.cache.clone(), informers.pods.cache.clone());
    let metrics = options.metrics.clone();
    let refused = Refused::new(&queue);
    adoption::add_indexes(informers);
    watch_jobs(informers, &queue, &orphan_queue, &memory, &refused, &metrics);
    watch_pods(informers, &queue, &orphan_queue, &memory, clock, &metrics);
    service_accounts::watch(informers, &queue);
    refused.watch(informers, &options.scope);
    let recorder = Recorder::new(client.clone(), COMPONENT, clock.clone());
    let controller = Arc::new(Controller {
        jobs: jobs.clone(),
        pods: pods.clone(),
        memory: memory.clone(),
        clock: clock.clone(),
        applier: Applier::new(client.clone(), recorder, pods.clone(), memory, clock.clone(), metrics.clone()),
        metrics,
        refused,
        queue: queue.clone(),
    });
    for _ in 0..options.job_workers.max(1) {
        let (controller, queue) = (controller.clone(), queue.clone());
        tasks.spawn(async move {
            controller.synced().await;
            work(queue, "job", |key| controller.sync(key)).await;
        });
    }
    let orphans = Arc::new(orphans::Orphans { client: client.clone(), jobs, pods, settings });
    for _ in 0..limits::ORPHAN_WORKERS {
        let (orphans, orphan_queue) = (orphans.clone(), orphan_queue.clone());
        tasks.spawn(async move {
            orphans.synced().await;
            work(orphan_queue, "orphan pod", |key| orphans.sync(key)).await;
        });
    }
}

/// Those who create Jobs faster than they are worked on keep only their own waiting: namespaces take turns, and within each
/// the priority classes.
fn flow(job: &Job) -> Flow {
    let class = job.spec.as_ref().and_then(|spec| spec.template.spec.as_ref()?.priority_class_name.as_deref());
    [name(&job.metadata.namespace), name(class)]
}

struct Controller {
    jobs: Cache<Job>,
    pods: Cache<Pod>,
    memory: Memory,
    clock: Arc<dyn Clock>,
    applier: Applier,
    metrics: Arc<Metrics>,
    refused: Refused,
    queue: Workqueue<String>,
}

impl Controller {
    async fn synced(&self) {
        self.jobs.synced().await;
        self.pods.synced().await;
    }

    async fn sync(&self, key: String) -> Result<Again, ApplyError> {
        let Some(job) = self.jobs.get(&key) else {
            self.refused.leave(&key);
            // Its deadline may be months away.
            self.queue.cancel_delay(&key);
            return Ok(Again::No);
        };
        // What is known is read before the Pods: a fact learnt in between only makes this sync wait for the next event.
        let mut known = self.memory.of(ownership::uid(&job.metadata));
        // Whoever forgets a Job does so after the cache shows that it is gone: if that came in between, nobody would do it again.
        if self.jobs.get(&key).is_none_or(|now| now.metadata.uid != job.metadata.uid) {
            self.memory.forget(ownership::uid(&job.metadata));
            return Ok(Again::No);
        }
        let pods = self.pods.by_indexes([(BY_JOB, ownership::uid(&job.metadata)), (BY_SCOPE, &adoption::scope(&job))]);
        let (now, began) = (self.clock.now(), Instant::now());
        let held_back = self.refused.begin(&key);
        known.no_room_until = held_back.map(|rest| now.saturating_add(rest).unwrap_or(Timestamp::MAX));
        known.is_crowded = self.queue.in_progress() >= limits::CROWD_OF_JOBS;
        let plan = reconcile(&job, &pods, &known, now);
        let counts = instrumentation::counts(&job, &known.settings);
        if counts && known.is_behind(&job) {
            self.metrics.stale_sync_skipped();
        }
        let action = instrumentation::action(&plan, known.waits_until(&job, now).is_some());
        let (again, least_duration) = (Again::at(plan.requeue_at, now), pacing::least_duration(pods.len()));
        drop(pods);
        let outcome = self.applier.apply(&job, plan).await;
        if let Err(ApplyError::NoRoom { lacks, got_some }) = &outcome {
            self.refused.join(&key, lacks, *got_some);
        } else if held_back.is_none() {
            self.refused.leave(&key);
        }
        if matches!(outcome, Err(ApplyError::NamespaceTerminating)) {
            return Ok(Again::No);
        }
        if counts {
            self.metrics.job_synced(instrumentation::completion_mode(&job), outcome.is_ok(), action, began.elapsed());
        }
        if let Some(least_duration) = least_duration {
            tokio::time::sleep_until(began + least_duration).await;
        }
        match (outcome, again) {
            (Ok(()), again) => Ok(again),
            // At once, but without new Pods: the status tells of those that there are, and the Job knows how long it waits.
            (Err(ApplyError::NoRoom { .. }), _) => Ok(Again::After(Duration::ZERO)),
            (Err(error), again) => {
                // The next try may come later than the Job's deadline.
                if let Again::After(delay) = again
                    && !delay.is_zero()
                {
                    self.queue.add_after(key, delay);
                }
                Err(error)
            }
        }
    }
}

fn watch_jobs(
    informers: &mut Informers,
    queue: &Workqueue<String>,
    orphan_queue: &Workqueue<String>,
    memory: &Memory,
    refused: &Refused,
    metrics: &Arc<Metrics>,
) {
    let (queue, orphan_queue, memory, metrics) = (queue.clone(), orphan_queue.clone(), memory.clone(), metrics.clone());
    let refused = refused.clone();
    let pods = informers.pods.cache.clone();
    informers.jobs.informer.add_handler(move |delta: &Delta<Job>| {
        let job = delta.object();
        let uid = ownership::uid(&job.metadata);
        let gone = matches!(delta, Delta::Deleted(_));
        if let Delta::Added(job) = delta
            && let Some(manager) = job.spec.as_ref().and_then(|spec| spec.managed_by.as_deref()).filter(|manager| *manager != OWN_MANAGER)
        {
            metrics.external_job_seen(manager);
        }
        if gone {
            memory.forget(uid);
            // Another one of its name may be there before anybody looks.
            refused.leave(&object_key(&job.metadata));
        }
        if let Delta::Updated { old, new } = delta
            && old.metadata.generation != new.metadata.generation
        {
            refused.retry(&object_key(&new.metadata));
        }
        if gone || conditions::finished(job) {
            // Also those without a controller reference, which it might have adopted.
            let uncontrolled = pods.by_index(UNCONTROLLED_TRACKED, job.metadata.namespace.as_deref().unwrap_or_default());
            for pod in pods.by_index(BY_JOB, uid).into_iter().chain(uncontrolled) {
                if ownership::has_finalizer(&pod.metadata, TRACKING_FINALIZER) {
                    orphan_queue.add(object_key(&pod.metadata));
                }
            }
        }
        queue.add(object_key(&job.metadata));
    });
}

fn watch_pods(
    informers: &mut Informers,
    queue: &Workqueue<String>,
    orphan_queue: &Workqueue<String>,
    memory: &Memory,
    clock: &Arc<dyn Clock>,
    metrics: &Arc<Metrics>,
) {
    let (queue, orphan_queue, memory, clock) = (queue.clone(), orphan_queue.clone(), memory.clone(), clock.clone());
    let metrics = metrics.clone();
    let jobs = informers.jobs.cache.clone();
    informers.pods.informer.add_handler(move |delta: &Delta<Pod>| {
        let (old, new) = delta.sides();
        let now = clock.now();
        let mut owners: Vec<_> = [old, new].into_iter().flatten().filter_map(|pod| ownership::controller(&pod.metadata)).collect();
        owners.dedup();
        if owners.iter().any(|owner| owner.kind == "Job") {
            instrumentation::pod_changed(&metrics, old.map(Arc::as_ref), new.map(Arc::as_ref));
        }
        for owner in owners.into_iter().filter(|owner| owner.kind == "Job") {
            memory.learn_all(&owner.uid, facts(old.map(Arc::as_ref), new.map(Arc::as_ref), now));
            let namespace = delta.object().metadata.namespace.as_deref().unwrap_or_default();
            let key = format!("{namespace}/{}", owner.name);
            if let Some(job) = jobs.get(&key).filter(|job| ownership::uid(&job.metadata) == owner.uid) {
                instrumentation::policy_applied(&metrics, &job, old.map(Arc::as_ref), new.map(Arc::as_ref));
                queue.add(key);
            }
        }
        let Some(pod) = new else { return };
        for job in adoption::candidates(&jobs, pod) {
            let selector = job.spec.as_ref().and_then(|spec| spec.selector.as_ref());
            if label_selector::matches(selector, pod.metadata.labels.as_ref()) {
                queue.add(object_key(&job.metadata));
            }
        }
        if ownership::has_finalizer(&pod.metadata, TRACKING_FINALIZER) && !has_live_job(&jobs, pod) {
            orphan_queue.add(object_key(&pod.metadata));
        }
    });
}

/// Whether the cache shows the Job that is to count this Pod; if not, the orphan worker takes a closer look.
fn has_live_job(jobs: &Cache<Job>, pod: &Pod) -> bool {
    let Some(owner) = ownership::controller(&pod.metadata) else { return false };
    let key = format!("{}/{}", pod.metadata.namespace.as_deref().unwrap_or_default(), owner.name);
    jobs.get(&key).is_some_and(|job| ownership::uid(&job.metadata) == owner.uid && !conditions::finished(&job))
}
