//! A bounded cache of decoded objects and their encodings, shared by watchers and write responses.
//!
//! Entries are keyed by revision. A stored revision never changes, so the cache cannot be stale.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use jiff::Timestamp;
use parking_lot::Mutex;
use piecework_api::{
    events,
    kinds::{Kind, SchemaId},
    meta,
};
use piecework_json::Value;
use piecework_serving::protobuf;
use piecework_store::{Change, Entry, Revision};

use super::{deletion, keys, object_json};
use crate::{error::ApiResult, offload, strategy::KindStrategy};

/// Cache capacity in stored bytes; decoded objects take several times as much. Enough to hold the
/// Pods of a large Job between consecutive writes.
pub const CACHE_CAPACITY_BYTES: usize = 8 << 20;
/// Interval between cache evictions. An object unused for a full interval is dropped.
pub const CACHE_EVICTION_INTERVAL: Duration = Duration::from_secs(5);
/// Objects larger than this many stored bytes are not cached.
pub const MAX_CACHED_OBJECT_BYTES: usize = 256 << 10;

/// Number of replaced or deleted versions that stay cached for lagging watchers.
pub const MAX_SUPERSEDED_VERSIONS: usize = 512;
/// Number of versions of Jobs and unschedulable Pods that stay cached. A growing backlog would
/// otherwise fill the cache with objects that are not written again for a long time.
pub const MAX_BACKLOG_VERSIONS: usize = 1024;

/// Debug builds verify the fast paths against a full decode once per this many revisions.
pub(crate) const DEBUG_CHECK_INTERVAL: Revision = 8;

/// One version of an object.
#[derive(Debug)]
pub(crate) struct DecodedObject {
    pub(crate) object: Value,
    /// The stored bytes and revision, if the object was stored in this form.
    stored: Option<(Bytes, Revision)>,
    /// The lazily encoded JSON, used when `stored` is unavailable.
    json: OnceLock<Bytes>,
    /// The watch event line for the first event type requested. Most watchers get the same type.
    line: OnceLock<(&'static str, Bytes)>,
    /// The lazily encoded protobuf.
    protobuf: OnceLock<Bytes>,
    size: usize,
}

impl DecodedObject {
    fn new(object: Value, size: usize, stored: Option<(Bytes, Revision)>) -> Arc<Self> {
        Arc::new(DecodedObject {
            object,
            stored,
            json: OnceLock::new(),
            line: OnceLock::new(),
            protobuf: OnceLock::new(),
            size,
        })
    }

    /// Wraps an object that is not in the store, such as the result of a dry run.
    pub(crate) fn unstored(object: Value) -> Arc<Self> {
        DecodedObject::new(object, 0, None)
    }

    /// Returns the object as newline-terminated JSON.
    pub(crate) fn to_json(&self) -> Bytes {
        // Rebuilding from the stored bytes is cheaper than caching a copy.
        let cached = self
            .stored
            .as_ref()
            .and_then(|(value, revision)| keys::splice_version(value, *revision));
        cached.unwrap_or_else(|| {
            self.json.get_or_init(|| object_json::encode_line(&self.object)).clone()
        })
    }

    /// Returns the newline-terminated watch event `{"type":…,"object":…}`.
    pub(crate) fn to_event_line(&self, event: &'static str) -> Bytes {
        let (cached_event, line) = self.line.get_or_init(|| (event, self.encode_line(event)));
        if *cached_event == event { line.clone() } else { self.encode_line(event) }
    }

    fn encode_line(&self, event: &str) -> Bytes {
        object_json::encode_event(event, &self.to_json()).into()
    }

    /// Returns the object in its protobuf envelope. Every built-in kind has a message type.
    pub(crate) fn to_protobuf(&self) -> Bytes {
        self.protobuf
            .get_or_init(|| Bytes::from(protobuf::encode(&self.object).unwrap_or_default()))
            .clone()
    }
}

/// Two generations of recently used objects. When the newer one fills up, it replaces the older
/// one.
#[derive(Default)]
struct CacheState {
    newer: HashMap<CacheKey, Arc<DecodedObject>>,
    older: HashMap<CacheKey, Arc<DecodedObject>>,
    /// Stored bytes of `newer`.
    bytes: usize,
    /// Objects being committed, keyed by the address of their stored bytes. The store passes the
    /// same buffer to watchers, often before it acknowledges the write. Bounded by the number of
    /// in-flight requests.
    pending: HashMap<usize, PendingEntry>,
    /// Superseded versions, oldest first. Watchers need them briefly, to compare with their
    /// successors.
    superseded: VecDeque<CacheKey>,
    /// Versions that count towards [`MAX_BACKLOG_VERSIONS`], oldest first.
    backlog: VecDeque<CacheKey>,
}

/// Revision, key and schema. Objects decoded by an outdated schema are never used again, and
/// so are evicted.
type CacheKey = (Revision, Arc<str>, SchemaId);

enum PendingEntry {
    Uncommitted(Value),
    /// A watcher saw the commit before the writer did.
    Committed(Arc<DecodedObject>),
}

/// A cache of recently used object versions.
#[derive(Default)]
pub(crate) struct DecodeCache(Mutex<CacheState>);

impl DecodeCache {
    /// Returns the object of `entry`, decoding and caching it if necessary.
    pub(crate) fn get(&self, kind: &Kind, entry: &Entry) -> ApiResult<Arc<DecodedObject>> {
        if let Some(cached) = self.get_cached(kind, entry) {
            return Ok(cached);
        }
        // Even a small request can decode a large object: every use of a token reads its Pod.
        let object = offload::compute(entry.value.len(), || keys::decode(kind, entry))?;
        Ok(self.add(kind, entry, object))
    }

    /// Caches `object` as the decoded form of `entry`.
    pub(super) fn add(&self, kind: &Kind, entry: &Entry, object: Value) -> Arc<DecodedObject> {
        let decoded = DecodedObject::new(object, entry.value.len() + entry.key.len(), None);
        self.insert((entry.mod_revision, entry.key.clone(), kind.schema_id()), &decoded);
        decoded
    }

    /// Returns the object of `entry` only if it is cached.
    pub(crate) fn get_cached(&self, kind: &Kind, entry: &Entry) -> Option<Arc<DecodedObject>> {
        let id = (entry.mod_revision, entry.key.clone(), kind.schema_id());
        let size = entry.value.len() + entry.key.len();
        let mut state = self.0.lock();
        if let Some(cached) = state.newer.get(&id) {
            return Some(cached.clone());
        }
        let decoded = match state.older.remove(&id) {
            Some(cached) => cached,
            None => state.pending.get_mut(&buffer_address(&entry.value))?.resolve(
                entry.mod_revision,
                size,
                &entry.value,
            ),
        };
        let evicted = state.insert(id, &decoded);
        drop(state);
        drop(evicted);
        Some(decoded)
    }

    /// Returns the state before `change` with the change's revision, for a DELETED event. `now`
    /// becomes the deletion time of a Pod that was removed immediately.
    pub(crate) fn get_last_state(
        &self,
        kind: &Kind,
        previous: &Entry,
        change: &Change,
        now: Timestamp,
    ) -> ApiResult<Arc<DecodedObject>> {
        let id = (change.revision, previous.key.clone(), kind.schema_id());
        // A real deletion is the common case and looks the same to all watchers, so it is cached.
        // For any other change, this cache key belongs to the new state.
        let is_deletion = change.entry.is_none();
        if let Some(cached) = self.0.lock().newer.get(&id).filter(|_| is_deletion) {
            return Ok(cached.clone());
        }
        let mut object = self.peek(kind, previous)?;
        if is_deletion {
            deletion::mark_removed(kind, &mut object, now);
        }
        let decoded = wrap_at_revision(
            object,
            change.revision,
            previous.value.len() + previous.key.len(),
            None,
        );
        if is_deletion {
            self.insert(id.clone(), &decoded);
            // Otherwise thousands of garbage-collected Pods would evict the running ones.
            let evicted = [(previous.mod_revision, previous.key.clone(), kind.schema_id()), id]
                .map(|deleted| self.0.lock().mark_superseded(deleted));
            drop(evicted);
        }
        Ok(decoded)
    }

    /// Returns the object of `entry` without caching it. Lists use this to avoid evicting objects
    /// that watchers need.
    pub(crate) fn peek(&self, kind: &Kind, entry: &Entry) -> ApiResult<Value> {
        let id = (entry.mod_revision, entry.key.clone(), kind.schema_id());
        let cached = {
            let state = self.0.lock();
            state.newer.get(&id).or_else(|| state.older.get(&id)).cloned()
        };
        cached.map_or_else(|| keys::decode(kind, entry), |cached| Ok(cached.object.clone()))
    }

    /// Registers an object that is about to be stored as `value`, so that it need not be decoded
    /// again. Apart from its resourceVersion, `object` must equal the result of `keys::decode`.
    pub(crate) fn begin_write<'a>(
        &'a self,
        kind: &'a Kind,
        value: &Bytes,
        object: Value,
    ) -> PendingObject<'a> {
        let replaces = meta::resource_version(&object).parse().ok();
        // Skip caching for Leases and Events, which are rarely read, and for new objects without a
        // status, which no controller will update. Unfiltered watchers use the stored bytes.
        // A pending entry is found by its buffer, so readers of another version would get it too.
        let uncached = if keys::is_relaxed(kind)
            || KindStrategy::for_kind(kind).converted_on_read
            || (replaces.is_none() && kind.subresource("status").is_none())
        {
            Some(object)
        } else {
            self.0.lock().pending.insert(buffer_address(value), PendingEntry::Uncommitted(object));
            None
        };
        PendingObject { cache: self, kind, value: value.clone(), replaces, uncached }
    }

    /// Evicts objects that have not been used since the previous call.
    pub(crate) fn evict_unused(&self) {
        let mut state = self.0.lock();
        let evicted = state.rotate();
        let CacheState { older, superseded, backlog, .. } = &mut *state;
        superseded.retain(|id| older.contains_key(id));
        backlog.retain(|id| older.contains_key(id));
        drop(state);
        drop(evicted);
    }

    fn insert(&self, id: CacheKey, decoded: &Arc<DecodedObject>) {
        let evicted = self.0.lock().insert(id, decoded);
        // Free thousands of small allocations outside the lock.
        drop(evicted);
    }
}

/// Identifies a shared buffer by its address, which is unique while the buffer is alive.
fn buffer_address(value: &Bytes) -> usize {
    value.as_ptr() as usize
}

/// Returns whether the object is a Job, or a Pod that the scheduler has left without a node.
fn may_be_in_backlog(object: &Value) -> bool {
    match object["kind"].as_str() {
        Some("Job") => object["apiVersion"] == "batch/v1",
        Some("Pod") if object["apiVersion"] == "v1" => {
            object["spec"]["nodeName"].is_null() && object["status"]["conditions"].is_array()
        }
        _ => false,
    }
}

impl CacheState {
    /// Caches an object. Returns the evicted ones, to be dropped after the lock is released.
    #[must_use]
    fn insert(
        &mut self,
        id: CacheKey,
        decoded: &Arc<DecodedObject>,
    ) -> HashMap<CacheKey, Arc<DecodedObject>> {
        if decoded.size > MAX_CACHED_OBJECT_BYTES {
            return HashMap::new();
        }
        if self.newer.insert(id.clone(), decoded.clone()).is_none() {
            self.bytes += decoded.size;
            self.backlog.extend(may_be_in_backlog(&decoded.object).then_some(id));
        }
        let mut evicted =
            if self.bytes > CACHE_CAPACITY_BYTES / 2 { self.rotate() } else { HashMap::new() };
        if self.backlog.len() > MAX_BACKLOG_VERSIONS
            && let Some(oldest) = self.backlog.pop_front()
            && let Some(decoded) = self.remove(&oldest)
        {
            evicted.insert(oldest, decoded);
        }
        evicted
    }

    /// Marks a version as superseded. Returns an evicted one, to be dropped after the lock is
    /// released.
    #[must_use]
    fn mark_superseded(&mut self, id: CacheKey) -> Option<Arc<DecodedObject>> {
        self.superseded.push_back(id);
        if self.superseded.len() <= MAX_SUPERSEDED_VERSIONS {
            return None;
        }
        let id = self.superseded.pop_front()?;
        self.remove(&id)
    }

    fn remove(&mut self, id: &CacheKey) -> Option<Arc<DecodedObject>> {
        match self.newer.remove(id) {
            Some(decoded) => {
                self.bytes -= decoded.size;
                Some(decoded)
            }
            None => self.older.remove(id),
        }
    }

    #[must_use]
    fn rotate(&mut self) -> HashMap<CacheKey, Arc<DecodedObject>> {
        self.bytes = 0;
        std::mem::replace(&mut self.older, std::mem::take(&mut self.newer))
    }
}

impl PendingEntry {
    fn resolve(&mut self, revision: Revision, size: usize, value: &Bytes) -> Arc<DecodedObject> {
        let decoded = match self {
            PendingEntry::Committed(decoded) => return decoded.clone(),
            PendingEntry::Uncommitted(object) => {
                wrap_at_revision(std::mem::take(object), revision, size, Some(value))
            }
        };
        *self = PendingEntry::Committed(decoded.clone());
        decoded
    }
}

/// Sets the revision and wraps the object. `value` is its stored encoding.
fn wrap_at_revision(
    mut object: Value,
    revision: Revision,
    size: usize,
    value: Option<&Bytes>,
) -> Arc<DecodedObject> {
    keys::set_revision(&mut object, revision);
    // Events of events.k8s.io are stored in the form of the core group.
    let stored =
        value.filter(|_| !events::is_events_v1(&object)).map(|value| (value.clone(), revision));
    DecodedObject::new(object, size, stored)
}

/// An object whose write is in flight. Dropping it removes it from the cache.
pub(crate) struct PendingObject<'a> {
    cache: &'a DecodeCache,
    kind: &'a Kind,
    /// Keeps the buffer alive, so that its address is not reused.
    value: Bytes,
    /// The revision that this write replaces.
    replaces: Option<Revision>,
    /// Holds the object if it will not be cached.
    uncached: Option<Value>,
}

impl PendingObject<'_> {
    /// Records that the write was committed and returns the stored object.
    pub(crate) fn confirm(mut self, key: &str, revision: Revision) -> Arc<DecodedObject> {
        let size = self.value.len() + key.len();
        let decoded = match self.uncached.take() {
            // The stored bytes may be in another version.
            Some(object) if self.kind.custom().is_some() => {
                return wrap_at_revision(object, revision, size, None);
            }
            Some(object) => wrap_at_revision(object, revision, size, Some(&self.value)),
            None => self.insert(key, revision, size),
        };
        // Decoding costs as much as the write, so debug builds check only a sample.
        debug_assert!(
            !revision.is_multiple_of(DEBUG_CHECK_INTERVAL)
                || keys::is_relaxed(self.kind)
                || self.decode(key, revision) == decoded.object,
            "cached object {key} differs from the stored one"
        );
        decoded
    }

    fn insert(&self, key: &str, revision: Revision, size: usize) -> Arc<DecodedObject> {
        let mut state = self.cache.0.lock();
        let pending = state.pending.remove(&buffer_address(&self.value));
        let decoded = match pending {
            Some(mut pending) => pending.resolve(revision, size, &self.value),
            // Should be unreachable: only this guard removes the entry.
            None => wrap_at_revision(self.decode(key, revision), revision, size, None),
        };
        let shared_key: Arc<str> = key.into();
        let evicted =
            state.insert((revision, Arc::clone(&shared_key), self.kind.schema_id()), &decoded);
        let replaced = self.replaces.and_then(|revision| {
            state.mark_superseded((revision, shared_key, self.kind.schema_id()))
        });
        drop(state);
        drop((evicted, replaced));
        decoded
    }

    fn decode(&self, key: &str, revision: Revision) -> Value {
        let entry = Entry {
            key: key.into(),
            value: self.value.clone(),
            create_revision: 0,
            mod_revision: revision,
        };
        keys::decode(self.kind, &entry).unwrap_or_default()
    }

    /// Takes the object back after a failed write.
    pub(crate) fn into_object(mut self) -> Value {
        if let Some(object) = self.uncached.take() {
            return object;
        }
        match self.cache.0.lock().pending.remove(&buffer_address(&self.value)) {
            Some(PendingEntry::Uncommitted(object)) => object,
            // Should be unreachable: watchers cannot observe a failed write.
            Some(PendingEntry::Committed(decoded)) => decoded.object.clone(),
            None => Value::Null,
        }
    }
}

impl Drop for PendingObject<'_> {
    fn drop(&mut self) {
        self.cache.0.lock().pending.remove(&buffer_address(&self.value));
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use piecework_api::kinds;
    use piecework_json::json;

    use super::*;

    fn entry(revision: Revision, padding: usize) -> Entry {
        let value =
            json!({"metadata": {"name": "a"}, "data": {"x": "y".repeat(padding)}}).to_string();
        Entry {
            key: "/core/configmaps/n/a".into(),
            value: value.into(),
            create_revision: 1,
            mod_revision: revision,
        }
    }

    #[test]
    fn shares_objects_within_size_limit() {
        let kind = kinds::by_resource("", "v1", "configmaps").unwrap();
        let cache = DecodeCache::default();
        let first = cache.get(kind, &entry(1, 10)).unwrap();
        assert!(Arc::ptr_eq(&first, &cache.get(kind, &entry(1, 10)).unwrap()));
        assert_eq!(first.object["metadata"]["resourceVersion"], "1");
        assert_eq!(serde_json::from_slice::<Value>(&first.to_json()).unwrap(), first.object);
        cache.get(kind, &entry(2, MAX_CACHED_OBJECT_BYTES)).unwrap();
        assert_eq!(cache.0.lock().newer.len(), 1, "oversized objects are not cached");
        for revision in 3..100 {
            cache.get(kind, &entry(revision, MAX_CACHED_OBJECT_BYTES - 100)).unwrap();
            cache.get(kind, &entry(3, MAX_CACHED_OBJECT_BYTES - 100)).unwrap();
        }
        let sizes = |generation: &HashMap<CacheKey, Arc<DecodedObject>>| {
            generation.values().map(|decoded| decoded.size).sum::<usize>()
        };
        {
            let state = cache.0.lock();
            assert!(
                sizes(&state.newer) + sizes(&state.older)
                    <= CACHE_CAPACITY_BYTES + MAX_CACHED_OBJECT_BYTES
            );
            assert_eq!(state.bytes, sizes(&state.newer));
            let has = |target| {
                state
                    .newer
                    .keys()
                    .chain(state.older.keys())
                    .any(|(revision, _, _)| *revision == target)
            };
            assert!(has(3) && has(99) && !has(1) && !has(4), "recently used objects stay cached");
        }
        cache.evict_unused();
        cache.evict_unused();
        let state = cache.0.lock();
        assert_eq!((state.newer.len(), state.older.len(), state.bytes), (0, 0, 0));
    }

    #[test]
    fn backlog_does_not_evict_running_pods() {
        let cache = DecodeCache::default();
        let schema = piecework_api::kinds::by_kind("v1", "Pod").unwrap().schema_id();
        let insert = |revision: usize, object: Value| {
            let decoded = DecodedObject::new(object, 2048, None);
            cache.insert((revision as Revision, "key".into(), schema.clone()), &decoded);
            Arc::downgrade(&decoded)
        };
        let pod = |spec: Value| json!({"apiVersion": "v1", "kind": "Pod", "spec": spec, "status": {"conditions": []}});
        let running = insert(0, pod(json!({"nodeName": "n"})));
        for number in 1..CACHE_CAPACITY_BYTES / 2048 {
            insert(2 * number, json!({"apiVersion": "batch/v1", "kind": "Job"}));
            insert(2 * number + 1, pod(json!({})));
        }
        assert_eq!(running.strong_count(), 1);
        assert_eq!(cache.0.lock().newer.len(), MAX_BACKLOG_VERSIONS + 1);
    }

    #[test]
    fn caches_last_state_only_for_deletions() {
        let kind = kinds::by_resource("", "v1", "configmaps").unwrap();
        let cache = DecodeCache::default();
        let before = entry(1, 10);
        let after = entry(2, 20);
        let mut change = Change {
            revision: 2,
            key: before.key.clone(),
            entry: Some(after.clone()),
            previous: Some(before.clone()),
        };
        let new = cache.get(kind, &after).unwrap();
        // The view of a watcher whose selector matches only the old state.
        let old = cache.get_last_state(kind, &before, &change, Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!(
            (old.object["data"]["x"].as_str(), &old.object["metadata"]["resourceVersion"]),
            (Some("y".repeat(10).as_str()), &json!("2"))
        );
        assert!(
            Arc::ptr_eq(&new, &cache.get(kind, &after).unwrap()),
            "the new state is still cached"
        );
        change = Change {
            revision: 3,
            key: before.key.clone(),
            entry: None,
            previous: Some(after.clone()),
        };
        let deleted = cache.get_last_state(kind, &after, &change, Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!(
            (&deleted.object["data"], &deleted.object["metadata"]["resourceVersion"]),
            (&new.object["data"], &json!("3"))
        );
        assert!(Arc::ptr_eq(
            &deleted,
            &cache.get_last_state(kind, &after, &change, Timestamp::UNIX_EPOCH).unwrap()
        ));
    }

    #[test]
    fn caches_new_objects_only_if_they_have_a_status() {
        for (plural, is_cached) in [("configmaps", false), ("events", false), ("pods", true)] {
            let kind = kinds::by_resource("", "v1", plural).unwrap();
            let cache = DecodeCache::default();
            let new_entry = entry(7, 10);
            let decoded = cache
                .begin_write(kind, &new_entry.value, json!({"metadata": {"name": "a"}}))
                .confirm(&new_entry.key, 7);
            assert_eq!(
                (
                    meta::resource_version(&decoded.object),
                    cache.get_cached(kind, &new_entry).is_some()
                ),
                ("7", is_cached),
                "{plural}"
            );
        }
    }

    #[test]
    fn written_objects_are_not_decoded_again() {
        let kind = kinds::by_resource("", "v1", "configmaps").unwrap();
        let cache = DecodeCache::default();
        let new_entry = entry(7, 10);
        let object =
            || keys::decode(kind, &Entry { mod_revision: 0, ..new_entry.clone() }).unwrap();
        // The watcher may read the object before or after the writer is acknowledged.
        let pending = cache.begin_write(kind, &new_entry.value, object());
        let seen = cache.get(kind, &new_entry).unwrap();
        assert!(Arc::ptr_eq(&seen, &pending.confirm(&new_entry.key, 7)));
        assert_eq!(seen.object["metadata"]["resourceVersion"], "7");
        let next = entry(8, 10);
        let stored = cache.begin_write(kind, &next.value, object()).confirm(&next.key, 8);
        assert!(Arc::ptr_eq(&stored, &cache.get(kind, &next).unwrap()));
        // Failed and abandoned writes leave nothing behind.
        let failed = entry(9, 10);
        assert_eq!(cache.begin_write(kind, &failed.value, object()).into_object(), object());
        drop(cache.begin_write(kind, &failed.value, object()));
        let state = cache.0.lock();
        assert_eq!(state.pending.len(), 0);
        assert_eq!(state.bytes, state.newer.values().map(|decoded| decoded.size).sum::<usize>());
    }
}
