//! Looks up the Jobs that a Job depends on, and wakes it when one of them changes.

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use kube::{Client, api::GetParams, core::Request};
use piecework_api::history::{GROUP, JobOutcome, JobRecord, RESOURCE, VERSION};
use piecework_client::{
    Api,
    informer::{Cache, Delta, object_key},
    path,
    workqueue::Workqueue,
};
use piecework_reconcile::job::{
    dependencies::{find_cycle, find_pending},
    observed::{DependencyState, ObservedDependencies},
};

use super::grace_period;
use crate::{informers::Informers, limits, worker::log_sync_error};

/// Index of waiting Jobs by the keys of their pending dependencies.
const BY_DEPENDENCY: &str = "dependency";

/// Reads dependencies from the Job cache, and those that were deleted from the history.
pub struct DependencyResolver {
    client: Client,
    jobs: Cache<Job>,
    queue: Workqueue<String>,
}

impl DependencyResolver {
    /// Creates a resolver that adds waiting Jobs to `queue` when they should be synced again.
    pub fn new(informers: &mut Informers, client: &Client, queue: &Workqueue<String>) -> Self {
        informers.jobs.informer.add_index(BY_DEPENDENCY, |job: &Job| {
            find_pending(job).iter().map(|dependency| format_key(job, &dependency.name)).collect()
        });
        let (jobs, dependents) = (informers.jobs.cache.clone(), queue.clone());
        informers.jobs.informer.add_handler(move |delta: &Delta<Job>| {
            if let Delta::Updated { old, new } = delta
                && DependencyState::from_job(old) == DependencyState::from_job(new)
            {
                return;
            }
            for job in jobs.by_index(BY_DEPENDENCY, &object_key(&delta.object().metadata)) {
                dependents.add(object_key(&job.metadata));
            }
        });
        Self { client: client.clone(), jobs: informers.jobs.cache.clone(), queue: queue.clone() }
    }

    /// Returns the state of the Job's pending dependencies.
    pub async fn observe(&self, job: &Job, now: Timestamp) -> ObservedDependencies {
        let mut observed = ObservedDependencies::default();
        let pending = find_pending(job);
        if pending.is_empty() {
            return observed;
        }
        let key = object_key(&job.metadata);
        let get_cached = |name: &str| self.jobs.get(&format_key(job, name));
        let grace_period = grace_period::compute_remaining(job, now);
        for dependency in pending {
            let state = match (get_cached(&dependency.name), grace_period) {
                (Some(cached), _) => DependencyState::from_job(&cached),
                // The history may hold an earlier Job of the name that is about to be created.
                (None, Some(remaining)) => {
                    self.queue.add_after(key.clone(), remaining);
                    DependencyState::Unfinished
                }
                (None, None) => {
                    // If this does not settle the dependency, no event may follow.
                    self.queue.add_after(key.clone(), limits::REFERENCE_RETRY_PERIOD);
                    self.fetch(job, &dependency.name).await.unwrap_or_else(|error| {
                        log_sync_error("job", &key, &error);
                        DependencyState::Unknown
                    })
                }
            };
            observed.states.insert(dependency.name, state);
        }
        // Finished members of a cycle are not in the index.
        let may_be_in_cycle = self.jobs.any_by_index(BY_DEPENDENCY, &key)
            || observed.states.values().any(|state| *state == DependencyState::Failed);
        if may_be_in_cycle {
            observed.cycle =
                find_cycle(job.metadata.name.as_deref().unwrap_or_default(), get_cached);
        }
        observed
    }

    /// Reads the Job before its record, because a Job is recorded before it is removed.
    async fn fetch(&self, dependent: &Job, name: &str) -> kube::Result<DependencyState> {
        let namespace = dependent.metadata.namespace.as_deref().unwrap_or_default();
        let jobs: Api<Job> = Api::namespaced(self.client.clone(), namespace);
        if let Some(job) = path::find(&jobs, name).await? {
            return Ok(DependencyState::from_job(&job));
        }
        let request =
            Request::new(format!("/apis/{GROUP}/{VERSION}/namespaces/{namespace}/{RESOURCE}"))
                .get(&path::escape(name), &GetParams::default())
                .map_err(kube::Error::BuildRequest)?;
        match self.client.request::<JobRecord>(request).await {
            Ok(record) => Ok(match record.outcome {
                JobOutcome::Complete => DependencyState::Complete,
                JobOutcome::Failed => DependencyState::Failed,
                JobOutcome::Interrupted => DependencyState::Interrupted,
                JobOutcome::Active => DependencyState::Unfinished,
            }),
            Err(kube::Error::Api(status)) if status.code == 404 => {
                Ok(DependencyState::Missing(status.message.trim().into()))
            }
            Err(error) => Err(error),
        }
    }
}

/// Returns the cache key of the Job called `name` in the namespace of `job`.
fn format_key(job: &Job, name: &str) -> String {
    format!("{}/{name}", job.metadata.namespace.as_deref().unwrap_or_default())
}
