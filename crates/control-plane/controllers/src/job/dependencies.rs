//! Looks up the sweeps that a Job depends on, and wakes it when one of them changes.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use kube::{
    Client,
    api::{GetParams, ListParams},
    core::Request,
};
use piecework_batch_api::{
    attempts::is_command,
    history::{GROUP, JobRecord, Page, RESOURCE, VERSION},
    sweep::{Continuation, RERUN_OF_LABEL, find_original_uid},
};
use piecework_client::{
    Api,
    informer::{Cache, Delta, object_key},
    path,
    workqueue::Workqueue,
};
use piecework_reconcile::{
    batch::dependencies::{find_cycle, find_pending},
    job::observed::{DependencyState, ObservedDependencies},
};

use super::grace_period;
use crate::{informers::Informers, limits, worker::log_sync_error};

/// Index of waiting Jobs by the keys of their pending dependencies.
const BY_DEPENDENCY: &str = "dependency";
/// Index of reruns by the key of their original.
const BY_SWEEP: &str = "sweep";

/// One Job of a sweep, existing or recorded.
struct Execution {
    original_uid: String,
    number: u32,
    state: DependencyState,
}

impl Execution {
    fn from_job(job: &Job) -> Self {
        let number = Continuation::from_job(job).number;
        let state = DependencyState::from_job(job);
        Self { original_uid: find_original_uid(job).to_owned(), number, state }
    }

    fn from_record(record: JobRecord) -> Self {
        let place = Continuation::from_record(&record);
        let state = DependencyState::from_outcome(record.outcome, &place);
        let original_uid = record.rerun_of.unwrap_or(record.metadata.uid);
        Self { original_uid, number: place.number, state }
    }
}

/// Waits for dependencies with the Job cache, and asks the server before it settles one.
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
        informers.jobs.informer.add_index(BY_SWEEP, |job: &Job| {
            find_sweep_name(job).iter().map(|name| format_key(job, name)).collect()
        });
        let jobs = informers.jobs.cache.clone();
        let dependents = queue.clone();
        informers.jobs.informer.add_handler(move |delta: &Delta<Job>| {
            if let Delta::Updated { old, new } = delta
                && DependencyState::from_job(old) == DependencyState::from_job(new)
            {
                return;
            }
            let changed = delta.object();
            for name in list_names(changed) {
                for key in jobs.keys_by_index(BY_DEPENDENCY, &format_key(changed, &name)) {
                    dependents.add(key);
                }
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
        let get_cached = |name: &str| self.find_newest_cached(job, name);
        // A rerun is not applied together with its dependencies.
        let grace_period =
            grace_period::compute_remaining(job, now).filter(|_| find_sweep_name(job).is_none());
        for dependency in pending {
            let cached = get_cached(&dependency.name).map(|job| DependencyState::from_job(&job));
            let state = match (cached, grace_period) {
                (Some(DependencyState::Unfinished), _) => DependencyState::Unfinished,
                // The history may hold an earlier Job of the name that is about to be created.
                (None, Some(remaining)) => {
                    self.queue.add_after(key.clone(), remaining);
                    DependencyState::Unfinished
                }
                _ => {
                    // If this does not settle the dependency, no event may follow.
                    self.queue.add_after(key.clone(), limits::REFERENCE_RETRY_PERIOD);
                    Box::pin(self.fetch(job, &dependency.name)).await.unwrap_or_else(|error| {
                        log_sync_error("job", &key, &error);
                        DependencyState::Unknown
                    })
                }
            };
            observed.states.insert(dependency.name, state);
        }
        // Finished members of a cycle are not in the index.
        let has_failure = observed.states.values().any(|state| *state == DependencyState::Failed);
        observed.cycle = list_names(job)
            .filter(|name| {
                has_failure || self.jobs.any_by_index(BY_DEPENDENCY, &format_key(job, name))
            })
            .find_map(|name| find_cycle(&name, get_cached));
        observed
    }

    /// Returns the last cached Job of the sweep `name`. If the original is gone, the name may mean
    /// another sweep by now, so only an unfinished rerun counts.
    fn find_newest_cached(&self, dependent: &Job, name: &str) -> Option<Arc<Job>> {
        let key = format_key(dependent, name);
        let named = self.jobs.get(&key);
        let reruns = self.jobs.by_index(BY_SWEEP, &key).into_iter().filter(|rerun| match &named {
            Some(named) => named.metadata.uid.as_deref() == Some(find_original_uid(rerun)),
            None => DependencyState::from_job(rerun) == DependencyState::Unfinished,
        });
        reruns.max_by_key(|rerun| Continuation::from_job(rerun).number).or(named)
    }

    /// Reads Jobs before records, because a Job is recorded before it is removed.
    async fn fetch(&self, dependent: &Job, name: &str) -> kube::Result<DependencyState> {
        let namespace = dependent.metadata.namespace.as_deref().unwrap_or_default();
        let jobs: Api<Job> = Api::namespaced(self.client.clone(), namespace);
        let records =
            Request::new(format!("/apis/{GROUP}/{VERSION}/namespaces/{namespace}/{RESOURCE}"));
        let key = format_key(dependent, name);
        let cached = self.jobs.get(&key);
        let reruns = self.jobs.by_index(BY_SWEEP, &key);
        let existing = match cached {
            None => path::find(&jobs, name).await?.map(Arc::new),
            cached => cached,
        };
        // A failing archive never stops manifests.
        let needs_history = existing.as_ref().is_none_or(|job| is_command(&job.metadata));
        let named = if let Some(job) = existing {
            Execution::from_job(&job)
        } else {
            let request = records.get(name, &GetParams::default());
            match self
                .client
                .request::<JobRecord>(request.map_err(kube::Error::BuildRequest)?)
                .await
            {
                Err(kube::Error::Api(status)) if status.code == 404 => {
                    // Without a history, reruns can outlive every trace of their original.
                    let last =
                        reruns.iter().max_by_key(|job| job.metadata.creation_timestamp.clone());
                    let state = DependencyState::Missing(status.message.trim().into());
                    let Some(last) = last else { return Ok(state) };
                    Execution { original_uid: find_original_uid(last).into(), number: 0, state }
                }
                record => Execution::from_record(record?),
            }
        };
        if named.number > 0 {
            return Ok(named.state);
        }
        // The first page has the newest reruns, including those that the cache still lacks.
        let uid = &named.original_uid;
        let newest = ListParams::default().fields(&format!("rerunOf={uid}"));
        let request = records.list(&newest).map_err(kube::Error::BuildRequest)?;
        let mut known: Vec<_> = reruns.iter().map(|job| Execution::from_job(job)).collect();
        match self.client.request::<Page<JobRecord>>(request).await {
            // Kubernetes has no history.
            Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) || !needs_history => {
                let all = ListParams::default().labels(&format!("{RERUN_OF_LABEL}={uid}"));
                known.extend(jobs.list(&all).await?.items.iter().map(Execution::from_job));
            }
            page => known.extend(page?.items.into_iter().map(Execution::from_record)),
        }
        known.retain(|rerun| rerun.original_uid == *uid && rerun.number > 0);
        // Of two views of one rerun, the finished one is the later.
        let rank = |rerun: &Execution| (rerun.number, rerun.state != DependencyState::Unfinished);
        Ok(known.into_iter().max_by_key(rank).unwrap_or(named).state)
    }
}

/// Returns the name of the original if `job` is a rerun.
fn find_sweep_name(job: &Job) -> Option<String> {
    let place = Continuation::from_job(job);
    (place.number > 0).then_some(place.name)
}

/// Returns the names by which other Jobs can wait for `job`.
fn list_names(job: &Job) -> impl Iterator<Item = String> {
    job.metadata.name.clone().into_iter().chain(find_sweep_name(job))
}

/// Returns the cache key of the Job called `name` in the namespace of `job`.
fn format_key(job: &Job, name: &str) -> String {
    format!("{}/{name}", job.metadata.namespace.as_deref().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use kube::client::Body;
    use serde_json::{Value, json};

    use super::{DependencyState::*, *};

    fn build_job(number: u32, condition: &str) -> Value {
        let mut metadata = json!({"name": "a", "namespace": "n", "uid": "u"});
        metadata["annotations"] = json!({"piecework.dev/command": "true"});
        if number > 0 {
            let name = format!("a-rerun-{number}");
            metadata = json!({"name": name, "uid": name, "annotations": {RERUN_OF_LABEL: "u"}});
        }
        let status = json!({"conditions": [{"type": condition, "status": "True"}]});
        json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "status": status})
    }

    /// Resolves `name` with an empty cache. Job `a` has failed, and its first rerun is complete.
    /// `records` is the list of recorded reruns, or the status code of that request.
    async fn resolve(name: &str, records: Result<Value, u16>) -> Option<DependencyState> {
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let rerun = build_job(1, "Complete");
            let (code, body) = match (request.uri().path().rsplit('/').next().unwrap(), &records) {
                ("a", _) => (200, build_job(0, "Failed")),
                ("manifest", _) => {
                    let mut job = build_job(0, "Failed");
                    job["metadata"]["annotations"] = json!({});
                    (200, job)
                }
                ("a-rerun-1", _) => (200, rerun),
                ("jobs", _) => {
                    let list = json!({
                        "apiVersion": "batch/v1",
                        "kind": "JobList",
                        "metadata": {},
                        "items": [rerun],
                    });
                    (200, list)
                }
                (_, Ok(items)) => (200, json!({"items": items})),
                (_, Err(code)) => (*code, json!({"status": "Failure", "code": code})),
            };
            let body = Body::from(body.to_string().into_bytes());
            std::future::ready(http::Response::builder().status(code).body(body))
        });
        let client = Client::new(service, "n");
        let queue = Workqueue::new(crate::worker::RETRY);
        let resolver = DependencyResolver::new(&mut Informers::new(&client), &client, &queue);
        let dependent: Job = piecework_codec::from_value(build_job(0, "Suspended")).unwrap();
        resolver.fetch(&dependent, name).await.ok()
    }

    #[tokio::test]
    async fn a_name_means_its_newest_rerun_even_if_that_is_only_recorded() {
        for (outcome, others, expected) in [
            ("Active", "failed", Unfinished),
            ("Complete", "succeeded", Complete),
            ("Complete", "failed", Failed),
            ("Interrupted", "succeeded", Interrupted),
        ] {
            let records = json!([
                {"rerunOf": "u", "outcome": outcome, "sweep": {"number": 2, others: 1}},
                {"rerunOf": "u", "outcome": "Complete", "sweep": {"number": 1}},
            ]);
            assert_eq!(resolve("a", Ok(records.clone())).await, Some(expected));
            assert_eq!(resolve("a-rerun-1", Ok(records)).await, Some(Complete));
        }
    }

    #[tokio::test]
    async fn jobs_decide_if_there_is_no_history_but_not_if_it_fails() {
        assert_eq!(resolve("a", Err(404)).await, Some(Complete));
        assert_eq!(resolve("a", Err(403)).await, Some(Complete));
        assert_eq!(resolve("a", Err(500)).await, None);
        assert_eq!(resolve("manifest", Err(500)).await, Some(Complete));
    }
}
