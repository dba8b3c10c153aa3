//! Keeps a summary of the waiting work, so that the queue is served without decoding it (ADR 0053).

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::core::v1::Pod;
use memchr::memmem;
use piecework_codec::Codec;
use piecework_explain::queue::{Backlog, Update};
use piecework_json::iter_raw_fields;
use piecework_store::{Change, Entry, Store, Watch};
use tokio::sync::MutexGuard;

use crate::{
    error::ApiResult,
    offload,
    storage::{
        Storage, changes,
        keys::{EVENTS, JOBS, PODS},
        prefilter::extract_node_name,
    },
};

const PREFIXES: &[&str] = &[JOBS, PODS, EVENTS];
/// Changes up to this size take about 30 ms and are applied in place. Offloading every refresh of a
/// busy server would keep moving a worker to other threads, each of which retains its own heap.
const INLINE_BYTES: usize = 3 << 20;

#[derive(Default)]
pub(crate) struct QueueIndex {
    /// One for each of [`PREFIXES`], or none if the index has to be rebuilt.
    watches: Vec<Watch>,
    pub(crate) backlog: Backlog,
    /// The unfinished Pods on nodes. They change often, so they are decoded only on request.
    placed: BTreeMap<Arc<str>, Entry>,
}

/// Keeps the index close to the store until `storage` is dropped.
pub(crate) fn spawn(storage: &Arc<Storage>) {
    changes::spawn_refresher(storage, PREFIXES, Arc::downgrade(storage), refresh);
}

async fn refresh(storage: Arc<Storage>) {
    // The next reader tries again, and reports the error.
    let _ = storage.queue.lock().await.catch_up(&*storage.store).await;
}

/// Returns the index, with every write that any server has acknowledged.
pub(crate) async fn read(storage: &Storage) -> ApiResult<MutexGuard<'_, QueueIndex>> {
    storage.store.revision().await?;
    let mut index = storage.queue.lock().await;
    index.catch_up(&*storage.store).await?;
    Ok(index)
}

/// Returns the bytes of the Pods that a reader decodes, as an estimate of its cost for flow
/// control. While the index is locked it is `usize::MAX`, so that readers queue as expensive
/// requests and do not crowd out cheap ones.
pub(crate) fn estimate_bytes(storage: &Storage) -> usize {
    storage.queue.try_lock().map_or(usize::MAX, |index| count_bytes(index.placed.values()))
}

impl QueueIndex {
    pub(crate) fn decode_placed(&self) -> Vec<Pod> {
        let bytes = count_bytes(self.placed.values());
        offload::compute(bytes, || self.placed.values().filter_map(decode).collect())
    }

    async fn catch_up(&mut self, store: &dyn Store) -> ApiResult<()> {
        if let Some(changes) = self.take_changes() {
            self.apply(&changes);
            return Ok(());
        }
        *self = QueueIndex::default();
        let mut entries = Vec::new();
        let mut watches = Vec::new();
        for prefix in PREFIXES {
            let page = store.list(prefix, None, 0, None).await?;
            watches.push(store.watch(prefix, page.revision).await?);
            entries.extend(page.entries);
        }
        offload::compute(count_bytes(&entries), || {
            entries.iter().for_each(|entry| self.update(entry, Update::Add));
        });
        self.watches = watches;
        Ok(())
    }

    /// Returns one change for each changed key, or `None` if some are unknown.
    fn take_changes(&mut self) -> Option<Vec<Change>> {
        let mut by_key: BTreeMap<Arc<str>, Change> = BTreeMap::new();
        for watch in &mut self.watches {
            for mut change in changes::drain(watch)? {
                let latest = change.entry.take();
                by_key.entry(change.key.clone()).or_insert(change).entry = latest;
            }
        }
        (!self.watches.is_empty()).then(|| by_key.into_values().collect())
    }

    fn apply(&mut self, changes: &[Change]) {
        let entries = changes.iter().flat_map(|change| change.previous.iter().chain(&change.entry));
        offload::compute(count_bytes(entries).saturating_sub(INLINE_BYTES), || {
            for Change { key, entry, previous, .. } in changes {
                let created = entry.as_ref().map(|entry| entry.create_revision);
                // A new version of a Job replaces the old one, which then need not be decoded.
                if let Some(previous) = previous
                    && !(key.starts_with(JOBS) && created == Some(previous.create_revision))
                {
                    self.update(previous, Update::Remove);
                }
                if let Some(entry) = entry {
                    self.update(entry, Update::Add);
                }
            }
        });
    }

    fn update(&mut self, entry: &Entry, update: Update) {
        if entry.key.starts_with(PODS) {
            self.update_pod(entry, update);
        } else if entry.key.starts_with(JOBS) {
            if let Some(job) = decode(entry) {
                self.backlog.update_job(&job, update);
            }
        } else if memmem::find(&entry.value, b"FailedCreate").is_some()
            && let Some(event) = decode(entry)
        {
            self.backlog.update_event(&event, update);
        }
    }

    fn update_pod(&mut self, entry: &Entry, update: Update) {
        if update == Update::Remove && self.placed.remove(&entry.key).is_some() {
            return;
        }
        if matches!(extract_phase(entry), Some("Succeeded" | "Failed")) {
            return;
        }
        if extract_node_name(entry).is_some_and(|node| !node.is_empty()) {
            self.placed.insert(entry.key.clone(), entry.clone());
        } else if let Some(pod) = decode(entry) {
            self.backlog.update_pod(&pod, update);
        }
    }
}

fn extract_phase(pod: &Entry) -> Option<&str> {
    let object = str::from_utf8(&pod.value).ok()?;
    let (_, status) = iter_raw_fields(object).find(|(name, _)| *name == "status")?;
    let (_, phase) = iter_raw_fields(status).find(|(name, _)| *name == "phase")?;
    Some(phase.trim_matches('"'))
}

fn count_bytes<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> usize {
    entries.into_iter().map(|entry| entry.value.len()).sum()
}

fn decode<T: Codec>(entry: &Entry) -> Option<T> {
    let object = str::from_utf8(&entry.value).ok().and_then(|text| T::from_json(text).ok());
    if object.is_none() {
        tracing::warn!(key = &*entry.key, "the queue omits an object that cannot be decoded");
    }
    object
}
