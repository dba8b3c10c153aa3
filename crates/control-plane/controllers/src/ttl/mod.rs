//! The TTL controller, which deletes finished Jobs after `ttlSecondsAfterFinished`
//! (spec/jobs.md 6).
//!
//! Expiry is confirmed with a fresh read, and the deletion is conditional on that version.

pub(crate) mod retirement;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use kube::{Client, api::PropagationPolicy};
use parking_lot::Mutex;
use piecework_client::{
    Api,
    clock::Clock,
    informer::{Cache, Delta, object_key},
    patch::is_conflict,
    workqueue::Workqueue,
};
use piecework_reconcile::{
    batch::retirement::RecentCommands,
    ownership::{self, ObjectRef},
    ttl::{TtlDecision, decide},
};

use self::retirement::RetirementCheck;
use crate::{
    Options, Tasks,
    informers::Informers,
    limits,
    metrics::Metrics,
    worker::{RETRY, Requeue, duration_until, run_workers},
    writes::{self, WriteOutcome},
};

#[derive(Debug, thiserror::Error)]
enum TtlError {
    #[error(transparent)]
    Request(#[from] Box<kube::Error>),
    #[error("the Job is finished, but its condition has no lastTransitionTime")]
    MissingFinishTime,
}

impl From<kube::Error> for TtlError {
    fn from(error: kube::Error) -> Self {
        TtlError::Request(Box::new(error))
    }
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
    watch(informers, &queue);
    let controller = Arc::new(TtlController {
        client: client.clone(),
        jobs: informers.jobs.cache.clone(),
        clock: clock.clone(),
        metrics: options.metrics.clone(),
        recent: Arc::default(),
        retirement_check: options.retirement_check,
    });
    if options.retirement_check.is_some() {
        retirement::watch(informers, queue.clone(), controller.recent.clone());
    }
    tasks.spawn(async move {
        controller.jobs.synced().await;
        let sync = move |key: String| {
            let controller = controller.clone();
            async move { controller.sync(key).await }
        };
        run_workers(queue, "ttl after finished", limits::TTL_WORKERS, sync).await;
    });
}

/// Enqueues finished Jobs with a TTL on every change. An outdated timer only causes an extra check.
fn watch(informers: &mut Informers, queue: &Workqueue<String>) {
    let queue = queue.clone();
    informers.jobs.informer.add_handler(move |delta: &Delta<Job>| {
        if matches!(delta, Delta::Deleted(_)) {
            // Drop the timer, which may be a year away.
            queue.cancel_delay(&object_key(&delta.object().metadata));
        } else if decide(delta.object(), None, Timestamp::MAX) != TtlDecision::Keep {
            queue.add(object_key(&delta.object().metadata));
        }
    });
}

struct TtlController {
    client: Client,
    jobs: Cache<Job>,
    clock: Arc<dyn Clock>,
    metrics: Arc<Metrics>,
    /// Stays empty unless commands are retired.
    recent: Arc<Mutex<RecentCommands>>,
    retirement_check: Option<RetirementCheck>,
}

impl TtlController {
    async fn sync(&self, key: String) -> Result<Requeue, TtlError> {
        let Some(cached) = self.jobs.get(&key) else { return Ok(Requeue::No) };
        let now = self.clock.now();
        let retirement_ttl = self.recent.lock().find_ttl(&cached);
        match decide(&cached, retirement_ttl, now) {
            TtlDecision::Keep => return Ok(Requeue::No),
            TtlDecision::RequeueAt(expiry) => return Ok(Requeue::deadline(Some(expiry), now)),
            TtlDecision::MissingFinishTime => return Err(TtlError::MissingFinishTime),
            TtlDecision::Delete { .. } => {}
        }
        // The TTL may have been raised or removed since the Job was cached.
        let api: Api<Job> = Api::namespaced(
            self.client.clone(),
            cached.metadata.namespace.as_deref().unwrap_or_default(),
        );
        let fresh = api.get_opt(cached.metadata.name.as_deref().unwrap_or_default()).await?;
        let Some(fresh) = fresh
            .filter(|fresh| ownership::uid(&fresh.metadata) == ownership::uid(&cached.metadata))
        else {
            return Ok(Requeue::No);
        };
        let now = self.clock.now();
        let retirement_ttl = self.recent.lock().find_ttl(&fresh);
        match decide(&fresh, retirement_ttl, now) {
            TtlDecision::Keep => Ok(Requeue::No),
            TtlDecision::RequeueAt(expiry) => Ok(Requeue::deadline(Some(expiry), now)),
            TtlDecision::MissingFinishTime => Err(TtlError::MissingFinishTime),
            TtlDecision::Delete { since } => {
                let mut propagation = PropagationPolicy::Foreground;
                if let Some(check) = retirement_ttl.and(self.retirement_check) {
                    let delay = retirement::find_delay(&self.client, &fresh, check).await?;
                    if let Some(requeue) = delay {
                        return Ok(requeue);
                    }
                    // This takes fewer writes, and frees the name at once.
                    propagation = PropagationPolicy::Background;
                }
                // Upstream checks only the UID, so it can delete a Job whose TTL is removed
                // concurrently.
                match writes::delete_if_unchanged(
                    &api,
                    &ObjectRef::from_meta(&fresh.metadata),
                    propagation,
                )
                .await
                {
                    Ok(WriteOutcome::Applied) => {
                        tracing::info!(job = key, "deleted a finished Job after its TTL expired");
                        self.metrics.record_ttl_deletion(duration_until(self.clock.now(), since));
                    }
                    Ok(WriteOutcome::AlreadyDeleted) => {}
                    // The conflicting change triggers another sync.
                    Err(error) if is_conflict(&error) => {}
                    Err(error) => return Err(error.into()),
                }
                Ok(Requeue::No)
            }
        }
    }
}
