//! Reads the input chunks of Jobs on demand, and caches the most recent ones.
//!
//! Chunks are immutable and are cached by Job UID, so an entry never becomes stale.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::Job, core::v1::ConfigMap};
use kube::Client;
use parking_lot::Mutex;
use piecework_batch_api::{
    extensions::JobExtensions,
    items::{INPUTS_ANNOTATION, InputChunk, InputsError},
};
use piecework_client::{Api, informer::Delta, path};
use piecework_reconcile::{
    job::{Event, Plan, TrackedState, conditions, observed::LoadedInputs},
    ownership,
};

use super::grace_period;
use crate::{informers::Informers, limits, writes::format_error_message};

/// Supplies the Job reconciler with the chunks that it asks for.
pub struct InputLoader {
    client: Client,
    cache: ChunkCache,
}

#[derive(Debug, thiserror::Error)]
enum LoadError {
    #[error("Input ConfigMap {0:?} does not exist")]
    Missing(String),
    #[error(transparent)]
    Malformed(#[from] InputsError),
    #[error("Error reading input ConfigMap {0:?}: {1}")]
    Request(String, String),
}

impl InputLoader {
    /// Creates a loader that forgets the chunks of finished and deleted Jobs.
    pub fn new(informers: &mut Informers, client: &Client) -> Self {
        let loader = Self { client: client.clone(), cache: ChunkCache::default() };
        let cache = loader.cache.clone();
        informers.jobs.informer.add_handler(move |delta: &Delta<Job>| {
            let job = delta.object();
            if matches!(delta, Delta::Deleted(_)) || conditions::is_finished(job) {
                cache.0.lock().retain(|entry| entry.job_uid != ownership::uid(&job.metadata));
            }
        });
        loader
    }

    /// Calls `reconcile` with the cached chunks in `state`. If the plan needs another chunk, reads
    /// it and calls `reconcile` again.
    pub async fn plan_with_inputs(
        &self,
        job: &Job,
        state: &mut TrackedState,
        now: Timestamp,
        reconcile: impl Fn(&TrackedState) -> Plan,
    ) -> Plan {
        let uid = ownership::uid(&job.metadata);
        if job.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(INPUTS_ANNOTATION))
        {
            state.inputs = self.cache.get(uid);
        }
        let number = match reconcile(state) {
            Plan { needed_chunk: Some(number), .. } => number,
            plan => return plan,
        };
        let mut delay = limits::REFERENCE_RETRY_PERIOD;
        let mut warning = None;
        match self.fetch(job, number).await {
            Ok(chunk) => {
                self.cache.insert(uid, number, chunk.clone());
                state.inputs.chunks.insert(number, chunk);
                delay = Duration::ZERO;
            }
            Err(error @ LoadError::Request(..)) => warning = Some(error.to_string()),
            Err(_) if grace_period::compute_remaining(job, now).is_some() => {}
            Err(error) => state.inputs.error = Some(error.to_string()),
        }
        let mut plan = reconcile(state);
        if plan.needed_chunk.is_some() {
            plan.requeue(now.saturating_add(delay).unwrap_or(Timestamp::MAX));
        }
        if let Some(message) = warning {
            let reason = "FailedCreate".into();
            plan.events.insert(0, Event { after_stage: None, warning: true, reason, message });
        }
        plan
    }

    async fn fetch(&self, job: &Job, number: usize) -> Result<Arc<InputChunk>, LoadError> {
        let inputs = JobExtensions::from_job(job).inputs.ok_or(InputsError::MalformedAnnotation)?;
        let namespace = job.metadata.namespace.as_deref().unwrap_or_default();
        let config_maps: Api<ConfigMap> = Api::namespaced(self.client.clone(), namespace);
        let name = inputs.chunk_name(number);
        match path::find(&config_maps, &name).await {
            Ok(Some(object)) => Ok(Arc::new(inputs.decode_chunk(number, &object)?)),
            Ok(None) => Err(LoadError::Missing(name)),
            Err(error) => Err(LoadError::Request(name, format_error_message(&error))),
        }
    }
}

/// Chunks, newest first. Clones share them.
#[derive(Clone, Default)]
struct ChunkCache(Arc<Mutex<VecDeque<CachedChunk>>>);

struct CachedChunk {
    job_uid: String,
    number: usize,
    chunk: Arc<InputChunk>,
}

impl ChunkCache {
    fn get(&self, job_uid: &str) -> LoadedInputs {
        let entries = self.0.lock();
        let of_job = entries.iter().filter(|entry| entry.job_uid == job_uid);
        let chunks = of_job.map(|entry| (entry.number, entry.chunk.clone())).collect();
        LoadedInputs { chunks, error: None }
    }

    fn insert(&self, job_uid: &str, number: usize, chunk: Arc<InputChunk>) {
        let mut entries = self.0.lock();
        entries.push_front(CachedChunk { job_uid: job_uid.into(), number, chunk });
        entries.truncate(limits::INPUT_CACHE_CHUNKS);
        let mut of_job = 0;
        let mut bytes = 0;
        entries.retain(|entry| {
            if entry.job_uid == job_uid {
                of_job += 1;
                if of_job > limits::INPUT_CACHE_CHUNKS_PER_JOB {
                    return false;
                }
            }
            bytes += entry.chunk.size();
            bytes <= limits::INPUT_CACHE_BYTES
        });
    }
}

#[cfg(test)]
mod tests {
    use piecework_batch_api::items::{Inputs, MAX_LINE_BYTES};

    use super::*;

    #[test]
    fn cache_is_bounded_per_job_and_in_total() {
        let (inputs, objects) = Inputs::split("in", vec!["x".repeat(MAX_LINE_BYTES); 7]).unwrap();
        let chunk = Arc::new(inputs.decode_chunk(0, &objects[0]).unwrap());
        let cache = ChunkCache::default();
        cache.insert("small", 0, chunk.clone());
        (0..1000).for_each(|number| cache.insert("large", number, chunk.clone()));
        assert!(cache.get("large").chunks.into_keys().eq(996..1000));
        assert_eq!(cache.get("small").chunks.len(), 1);
        (0..1000).for_each(|job| cache.insert(&job.to_string(), 0, chunk.clone()));
        assert_eq!(cache.0.lock().len(), limits::INPUT_CACHE_BYTES / chunk.size());
    }
}
