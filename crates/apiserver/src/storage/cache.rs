//! Objects decoded once and serialized once, shared by all watchers and by the answer to the write that made them.
//!
//! In: store entries, and objects that are about to be stored. Out: the defaulted object with its resourceVersion, and its JSON bytes.
//! Never: more than the named limits in memory; a state other than the entry's: an entry never changes, so a cached one cannot be stale.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use jiff::Timestamp;
use piecework_api::{events, kinds::Kind, meta, protobuf};
use piecework_json::Value;
use piecework_store::{Change, Entry, Revision};

use super::{deletion, keys, object_json};
use crate::{error::Outcome, offload};

/// Most stored bytes whose decoded objects are kept; decoded they take several times as much. Room for the Pods of a large Job between
/// two of their writes.
pub const DECODED_BYTES: usize = 8 << 20;
/// A decoded object that nobody has asked for between two of these moments is dropped.
pub const DECODED_INTERVAL: Duration = Duration::from_secs(5);
/// Larger stored objects are decoded each time, in bytes.
pub const DECODED_OBJECT_BYTES: usize = 256 << 10;

/// Versions that were replaced or deleted and are kept for watchers which are not that far yet.
pub const DECODED_REPLACED: usize = 512;

/// A development build compares what it remembers with what is stored at every so many revisions.
pub(crate) const CHECKED_REVISIONS: Revision = 8;

/// One version of an object.
#[derive(Debug)]
pub(crate) struct Decoded {
    pub(crate) object: Value,
    /// Of an object that was stored as it is: its bytes, and its revision.
    stored: Option<(Bytes, Revision)>,
    /// Of any other; made when the first one needs it.
    json: OnceLock<Bytes>,
    /// The line that watchers get, under the first event that this version was told as: mostly all are told the same.
    line: OnceLock<(&'static str, Bytes)>,
    /// The same for those who read protobuf.
    protobuf: OnceLock<Bytes>,
    size: usize,
}

impl Decoded {
    fn new(object: Value, size: usize, stored: Option<(Bytes, Revision)>) -> Arc<Self> {
        Arc::new(Decoded { object, stored, json: OnceLock::new(), line: OnceLock::new(), protobuf: OnceLock::new(), size })
    }

    /// What nobody stored: the answer to a dry run.
    pub(crate) fn unstored(object: Value) -> Arc<Self> {
        Decoded::new(object, 0, None)
    }

    /// With the end of the line.
    pub(crate) fn json(&self) -> Bytes {
        // To keep a copy of stored bytes would cost more than to make it again.
        let known = self.stored.as_ref().and_then(|(value, revision)| keys::versioned(value, *revision));
        known.unwrap_or_else(|| self.json.get_or_init(|| object_json::line(&self.object)).clone())
    }

    /// `{"type":…,"object":…}` and the end of the line.
    pub(crate) fn line(&self, event: &'static str) -> Bytes {
        let (told, line) = self.line.get_or_init(|| (event, self.written_line(event)));
        if *told == event { line.clone() } else { self.written_line(event) }
    }

    fn written_line(&self, event: &str) -> Bytes {
        object_json::event(event, &self.json()).into()
    }

    /// In its envelope; every stored kind has a message.
    pub(crate) fn protobuf(&self) -> Bytes {
        self.protobuf.get_or_init(|| Bytes::from(protobuf::encode(&self.object).unwrap_or_default())).clone()
    }
}

/// What was asked for lately, in two halves: when the newer one is full it becomes the older one, and what was in that is dropped.
#[derive(Default)]
struct Kept {
    newer: HashMap<Id, Arc<Decoded>>,
    older: HashMap<Id, Arc<Decoded>>,
    /// Stored bytes of `newer`.
    bytes: usize,
    /// Objects that are being committed, by where their stored bytes lie: the store hands the same bytes to its watchers, often before it
    /// tells the writer of its success. Bounded by the requests that are under way.
    coming: HashMap<usize, Coming>,
    /// Versions that have a successor, the oldest first: watchers may still compare the two, later nobody will ask.
    replaced: VecDeque<Id>,
}

/// Events are shown in two forms, so the group belongs to it.
type Id = (Revision, Arc<str>, &'static str);

enum Coming {
    Waiting(Value),
    /// A watcher was faster than the writer.
    Arrived(Arc<Decoded>),
}

/// The most recent versions of objects.
#[derive(Default)]
pub(crate) struct DecodedObjects(Mutex<Kept>);

impl DecodedObjects {
    /// The object of an entry.
    pub(crate) fn get(&self, kind: &Kind, entry: &Entry) -> Outcome<Arc<Decoded>> {
        if let Some(known) = self.known(kind, entry) {
            return Ok(known);
        }
        // Requests that are small themselves come here too: a token, and each use of it, needs its Pod.
        let object = offload::compute(entry.value.len(), || keys::decode(kind, entry))?;
        let decoded = Decoded::new(object, entry.value.len() + entry.key.len(), None);
        self.keep((entry.mod_revision, entry.key.clone(), kind.group), &decoded);
        Ok(decoded)
    }

    /// The same, if it need not be decoded.
    pub(crate) fn known(&self, kind: &Kind, entry: &Entry) -> Option<Arc<Decoded>> {
        let id = (entry.mod_revision, entry.key.clone(), kind.group);
        let size = entry.value.len() + entry.key.len();
        let mut kept = self.lock();
        if let Some(known) = kept.newer.get(&id) {
            return Some(known.clone());
        }
        let decoded = match kept.older.remove(&id) {
            Some(known) => known,
            None => kept.coming.get_mut(&place(&entry.value))?.arrive(entry.mod_revision, size, &entry.value),
        };
        let dropped = kept.insert(id, &decoded);
        drop(kept);
        drop(dropped);
        Some(decoded)
    }

    /// The state before a change, with the revision of the change: for watchers to whom the object is gone. `now` is when a Pod was deleted
    /// that went at once.
    pub(crate) fn last(&self, kind: &Kind, previous: &Entry, change: &Change, now: Timestamp) -> Outcome<Arc<Decoded>> {
        let id = (change.revision, previous.key.clone(), kind.group);
        // Nearly all changes that watchers see so are deletions, and all watchers do. Otherwise the name belongs to the state after the
        // change.
        let shared = change.entry.is_none();
        if let Some(known) = self.lock().newer.get(&id).filter(|_| shared) {
            return Ok(known.clone());
        }
        let mut object = self.peek(kind, previous)?;
        if shared {
            deletion::mark_removed(kind, &mut object, now);
        }
        let decoded = finished(object, change.revision, previous.value.len() + previous.key.len(), None);
        if shared {
            self.keep(id.clone(), &decoded);
            // Or thousands that are collected would drive out those that run.
            let dropped = [(previous.mod_revision, previous.key.clone(), kind.group), id].map(|gone| self.lock().replace(gone));
            drop(dropped);
        }
        Ok(decoded)
    }

    /// The object of an entry, without a place among the kept ones if it has none: for lists, which would drive out what watchers are about
    /// to need.
    pub(crate) fn peek(&self, kind: &Kind, entry: &Entry) -> Outcome<Value> {
        let id = (entry.mod_revision, entry.key.clone(), kind.group);
        let known = {
            let kept = self.lock();
            kept.newer.get(&id).or_else(|| kept.older.get(&id)).cloned()
        };
        known.map_or_else(|| keys::decode(kind, entry), |known| Ok(known.object.clone()))
    }

    /// An object that is about to be stored as `value`, so that nobody has to decode it again. `object`: as `keys::decode` would read it,
    /// but for its resourceVersion.
    pub(crate) fn announce<'a>(&'a self, kind: &'a Kind, value: &Bytes, object: Value) -> Announced<'a> {
        let replaces = meta::resource_version(&object).parse().ok();
        // Leases and Events are written far more often than anybody looks at them. And nobody has to answer a new object that has no
        // status: who watches all gets its stored bytes.
        let aside = if keys::relaxed(kind) || (replaces.is_none() && kind.subresource("status").is_none()) {
            Some(object)
        } else {
            self.lock().coming.insert(place(value), Coming::Waiting(object));
            None
        };
        Announced { objects: self, kind, value: value.clone(), replaces, aside }
    }

    /// Drops what nobody has asked for since the call before the last one.
    pub(crate) fn age(&self) {
        let mut kept = self.lock();
        let dropped = kept.turn();
        let Kept { older, replaced, .. } = &mut *kept;
        replaced.retain(|id| older.contains_key(id));
        drop(kept);
        drop(dropped);
    }

    fn keep(&self, id: Id, decoded: &Arc<Decoded>) {
        let dropped = self.lock().insert(id, decoded);
        // Thousands of small allocations: not while others wait for the lock.
        drop(dropped);
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Kept> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Bytes that two holders share lie at one place, and nothing else lies there while one of them holds them.
fn place(value: &Bytes) -> usize {
    value.as_ptr() as usize
}

impl Kept {
    /// Out: what is to be dropped, once the lock is released.
    #[must_use]
    fn insert(&mut self, id: Id, decoded: &Arc<Decoded>) -> HashMap<Id, Arc<Decoded>> {
        if decoded.size > DECODED_OBJECT_BYTES {
            return HashMap::new();
        }
        if self.newer.insert(id, decoded.clone()).is_none() {
            self.bytes += decoded.size;
        }
        if self.bytes > DECODED_BYTES / 2 { self.turn() } else { HashMap::new() }
    }

    /// Out: what is to be dropped, once the lock is released.
    #[must_use]
    fn replace(&mut self, id: Id) -> Option<Arc<Decoded>> {
        self.replaced.push_back(id);
        if self.replaced.len() <= DECODED_REPLACED {
            return None;
        }
        let id = self.replaced.pop_front()?;
        match self.newer.remove(&id) {
            Some(decoded) => {
                self.bytes -= decoded.size;
                Some(decoded)
            }
            None => self.older.remove(&id),
        }
    }

    #[must_use]
    fn turn(&mut self) -> HashMap<Id, Arc<Decoded>> {
        self.bytes = 0;
        std::mem::replace(&mut self.older, std::mem::take(&mut self.newer))
    }
}

impl Coming {
    fn arrive(&mut self, revision: Revision, size: usize, value: &Bytes) -> Arc<Decoded> {
        let decoded = match self {
            Coming::Arrived(decoded) => return decoded.clone(),
            Coming::Waiting(object) => finished(std::mem::take(object), revision, size, Some(value)),
        };
        *self = Coming::Arrived(decoded.clone());
        decoded
    }
}

/// `value`: the bytes that it was stored as.
fn finished(mut object: Value, revision: Revision, size: usize, value: Option<&Bytes>) -> Arc<Decoded> {
    keys::set_revision(&mut object, revision);
    // Events of events.k8s.io are stored in the form of the core group.
    let stored = value.filter(|_| !events::is_events(&object)).map(|value| (value.clone(), revision));
    Decoded::new(object, size, stored)
}

/// A write under way. One that is given up, or whose request is, leaves nothing behind.
pub(crate) struct Announced<'a> {
    objects: &'a DecodedObjects,
    kind: &'a Kind,
    /// Held so that no other bytes come to lie at the same place.
    value: Bytes,
    /// The version that the object had.
    replaces: Option<Revision>,
    /// The object, where it is not kept.
    aside: Option<Value>,
}

impl Announced<'_> {
    /// The write has been committed.
    pub(crate) fn stored(mut self, key: &str, revision: Revision) -> Arc<Decoded> {
        let size = self.value.len() + key.len();
        let decoded = match self.aside.take() {
            Some(object) => finished(object, revision, size, Some(&self.value)),
            None => self.keep(key, revision, size),
        };
        // Decoding costs as much as the write, so that development builds do it for some.
        debug_assert!(
            !revision.is_multiple_of(CHECKED_REVISIONS) || keys::relaxed(self.kind) || self.decode(key, revision) == decoded.object,
            "what is remembered of {key} is not what is stored"
        );
        decoded
    }

    fn keep(&self, key: &str, revision: Revision, size: usize) -> Arc<Decoded> {
        let mut kept = self.objects.lock();
        let coming = kept.coming.remove(&place(&self.value));
        let decoded = match coming {
            Some(mut coming) => coming.arrive(revision, size, &self.value),
            // Not to be expected: only this value takes it out.
            None => finished(self.decode(key, revision), revision, size, None),
        };
        let key_of_all: Arc<str> = key.into();
        let dropped = kept.insert((revision, Arc::clone(&key_of_all), self.kind.group), &decoded);
        let replaced = self.replaces.and_then(|revision| kept.replace((revision, key_of_all, self.kind.group)));
        drop(kept);
        drop((dropped, replaced));
        decoded
    }

    fn decode(&self, key: &str, revision: Revision) -> Value {
        let entry = Entry { key: key.into(), value: self.value.clone(), create_revision: 0, mod_revision: revision };
        keys::decode(self.kind, &entry).unwrap_or_default()
    }

    /// The write was refused: the object as it was announced.
    pub(crate) fn refused(mut self) -> Value {
        if let Some(object) = self.aside.take() {
            return object;
        }
        match self.objects.lock().coming.remove(&place(&self.value)) {
            Some(Coming::Waiting(object)) => object,
            // Nobody can have seen what was not stored.
            Some(Coming::Arrived(decoded)) => decoded.object.clone(),
            None => Value::Null,
        }
    }
}

impl Drop for Announced<'_> {
    fn drop(&mut self) {
        self.objects.lock().coming.remove(&place(&self.value));
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use piecework_api::kinds;
    use piecework_json::json;

    fn entry(revision: Revision, padding: usize) -> Entry {
        let value = json!({"metadata": {"name": "a"}, "data": {"x": "y".repeat(padding)}}).to_string();
        Entry { key: "/core/configmaps/n/a".into(), value: value.into(), create_revision: 1, mod_revision: revision }
    }

    #[test]
    fn shared_and_bounded() {
        let kind = kinds::by_resource("", "v1", "configmaps").unwrap();
        let objects = DecodedObjects::default();
        let first = objects.get(kind, &entry(1, 10)).unwrap();
        assert!(Arc::ptr_eq(&first, &objects.get(kind, &entry(1, 10)).unwrap()));
        assert_eq!(first.object["metadata"]["resourceVersion"], "1");
        assert_eq!(serde_json::from_slice::<Value>(&first.json()).unwrap(), first.object);
        objects.get(kind, &entry(2, DECODED_OBJECT_BYTES)).unwrap();
        assert_eq!(objects.lock().newer.len(), 1, "too large to keep");
        for revision in 3..100 {
            objects.get(kind, &entry(revision, DECODED_OBJECT_BYTES - 100)).unwrap();
            objects.get(kind, &entry(3, DECODED_OBJECT_BYTES - 100)).unwrap();
        }
        let sizes = |half: &HashMap<Id, Arc<Decoded>>| half.values().map(|decoded| decoded.size).sum::<usize>();
        {
            let kept = objects.lock();
            assert!(sizes(&kept.newer) + sizes(&kept.older) <= DECODED_BYTES + DECODED_OBJECT_BYTES);
            assert_eq!(kept.bytes, sizes(&kept.newer));
            let has = |wanted| kept.newer.keys().chain(kept.older.keys()).any(|(revision, _, _)| *revision == wanted);
            assert!(has(3) && has(99) && !has(1) && !has(4), "what is asked for again stays");
        }
        objects.age();
        objects.age();
        let kept = objects.lock();
        assert_eq!((kept.newer.len(), kept.older.len(), kept.bytes), (0, 0, 0));
    }

    #[test]
    fn a_deletion_is_the_same_for_all_and_another_change_is_not() {
        let kind = kinds::by_resource("", "v1", "configmaps").unwrap();
        let objects = DecodedObjects::default();
        let (before, after) = (entry(1, 10), entry(2, 20));
        let mut change = Change { revision: 2, key: before.key.clone(), entry: Some(after.clone()), previous: Some(before.clone()) };
        let new = objects.get(kind, &after).unwrap();
        // Whoever selects the old state only.
        let old = objects.last(kind, &before, &change, Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!(
            (old.object["data"]["x"].as_str(), &old.object["metadata"]["resourceVersion"]),
            (Some("y".repeat(10).as_str()), &json!("2"))
        );
        assert!(Arc::ptr_eq(&new, &objects.get(kind, &after).unwrap()), "the new state is still known as itself");
        change = Change { revision: 3, key: before.key.clone(), entry: None, previous: Some(after.clone()) };
        let gone = objects.last(kind, &after, &change, Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!((&gone.object["data"], &gone.object["metadata"]["resourceVersion"]), (&new.object["data"], &json!("3")));
        assert!(Arc::ptr_eq(&gone, &objects.last(kind, &after, &change, Timestamp::UNIX_EPOCH).unwrap()));
    }

    #[test]
    fn a_new_object_is_kept_if_somebody_will_write_its_status() {
        for (plural, is_kept) in [("configmaps", false), ("events", false), ("pods", true)] {
            let (kind, objects, written) = (kinds::by_resource("", "v1", plural).unwrap(), DecodedObjects::default(), entry(7, 10));
            let answer = objects.announce(kind, &written.value, json!({"metadata": {"name": "a"}})).stored(&written.key, 7);
            assert_eq!((meta::resource_version(&answer.object), objects.known(kind, &written).is_some()), ("7", is_kept), "{plural}");
        }
    }

    #[test]
    fn what_is_written_is_not_decoded_again() {
        let kind = kinds::by_resource("", "v1", "configmaps").unwrap();
        let objects = DecodedObjects::default();
        let written = entry(7, 10);
        let object = || keys::decode(kind, &Entry { mod_revision: 0, ..written.clone() }).unwrap();
        // A watcher before the writer, and after it.
        let announced = objects.announce(kind, &written.value, object());
        let seen = objects.get(kind, &written).unwrap();
        assert!(Arc::ptr_eq(&seen, &announced.stored(&written.key, 7)));
        assert_eq!(seen.object["metadata"]["resourceVersion"], "7");
        let next = entry(8, 10);
        let stored = objects.announce(kind, &next.value, object()).stored(&next.key, 8);
        assert!(Arc::ptr_eq(&stored, &objects.get(kind, &next).unwrap()));
        // Refused, and forgotten.
        let lost = entry(9, 10);
        assert_eq!(objects.announce(kind, &lost.value, object()).refused(), object());
        drop(objects.announce(kind, &lost.value, object()));
        let kept = objects.lock();
        assert_eq!(kept.coming.len(), 0);
        assert_eq!(kept.bytes, kept.newer.values().map(|decoded| decoded.size).sum::<usize>());
    }
}
