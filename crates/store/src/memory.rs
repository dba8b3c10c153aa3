//! The present and the recent past, in memory: what every read is served from.
//!
//! In: groups of recorded changes, from the one writer of a backend alone. Out: entries, pages at a revision, watch registrations, rows
//! that became needless.
//! Never: I/O; a reader that waits for the disk.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use bytes::Bytes;

use crate::error::Error;
use crate::history::{History, HistoryLimits};
use crate::model::{Change, Entry, Held, Page, Revision};
use crate::record::{Gap, Place, Recorded, Stored};
use crate::usage::Sizes;
use crate::watch::{Portion, Watch};
use crate::watchers::Watchers;

/// Changes that were made since the objects in memory last moved together, from which on they do so again.
const REPACK_AFTER_CHANGES: u64 = 1000;
/// Objects move together only while no more changes than these are recent (`RESIDENT_AGE`): the work is over.
const REPACK_RECENT_CHANGES: usize = 100;
/// More bytes of objects than these stay where they are: readers wait while they move.
const REPACK_BYTES: usize = 32 << 20;
/// Bytes up to which objects that move together share one allocation: alone they would fill the gaps between the old ones.
const REPACK_SMALL_BYTES: usize = 1 << 10;
/// Bytes of all objects beyond which none share one: a single one that a slow watcher holds keeps all of it.
const REPACK_SHARED_BYTES: usize = 4 << 20;

/// States of keys at some revision, where they were others than now; None: no such key.
pub(super) type Past = BTreeMap<Arc<str>, Option<Entry>>;

/// The memory behind its lock. Readers hold it briefly; only the backend's one writer publishes.
#[derive(Debug, Clone)]
pub(super) struct SharedMemory(Arc<RwLock<Memory>>);

impl SharedMemory {
    pub(super) fn new(memory: Memory) -> Self {
        SharedMemory(Arc::new(RwLock::new(memory)))
    }

    pub(super) fn read(&self) -> RwLockReadGuard<'_, Memory> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Memory> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
pub(super) struct Memory {
    current: BTreeMap<Arc<str>, Stored>,
    /// Of `current`.
    sizes: Sizes,
    revision: Revision,
    /// The oldest revision whose state can still be told.
    compacted: Revision,
    gaps: Vec<Gap>,
    /// Changes after `compacted`.
    history: History,
    watchers: Watchers,
    /// The revision at which `repack` last found that its time had come.
    repacked: Revision,
    closed: bool,
}

impl Memory {
    pub(super) fn new(revision: Revision, compacted: Revision, gaps: Vec<Gap>) -> Self {
        Memory {
            current: BTreeMap::new(),
            sizes: Sizes::default(),
            revision,
            compacted,
            gaps,
            history: History::default(),
            watchers: Watchers::default(),
            repacked: revision,
            closed: false,
        }
    }

    /// Takes what was durable before this memory existed: the present, and where the database has the changes that led to it.
    pub(super) fn load(&mut self, present: BTreeMap<Arc<str>, Stored>, past: impl Iterator<Item = Place>) {
        self.set_all(present);
        past.for_each(|place| self.history.push_place(place));
    }

    /// Begins anew with the state of one revision; what was before is not known any more, and watchers are told so.
    pub(super) fn reset(&mut self, entries: impl Iterator<Item = Entry>, revision: Revision) {
        self.set_all(entries.map(|entry| (entry.key.clone(), Stored { entry, row: 0 })).collect());
        self.history.clear();
        self.gaps.clear();
        self.revision = revision;
        self.compacted = revision;
        self.watchers.expel(revision);
    }

    fn set_all(&mut self, present: BTreeMap<Arc<str>, Stored>) {
        self.current = present;
        self.sizes = Sizes::default();
        self.current.iter().for_each(|(key, stored)| self.sizes.change(key, None, Some(&stored.entry)));
    }

    fn set_current(&mut self, recorded: &Recorded) {
        let change = &recorded.change;
        let replaced = match &change.entry {
            Some(entry) => self.current.insert(change.key.clone(), Stored { entry: entry.clone(), row: recorded.row }),
            None => self.current.remove(&change.key),
        };
        self.sizes.change(&change.key, replaced.as_ref().map(|replaced| &replaced.entry), change.entry.as_ref());
    }

    pub(super) fn held(&self, directory: &str) -> Held {
        self.sizes.held(directory)
    }

    pub(super) fn size(&self, key: &str) -> usize {
        self.current.get(key).map_or(0, |stored| stored.entry.value.len())
    }

    /// The newest revision, for the committer (which works also while the store closes).
    pub(super) fn newest(&self) -> Revision {
        self.revision
    }

    pub(super) fn stored(&self, key: &str) -> Option<&Stored> {
        self.current.get(key)
    }

    pub(super) fn revision(&self) -> Result<Revision, Error> {
        if self.closed {
            return Err(Error::Closed);
        }
        Ok(self.revision)
    }

    pub(super) fn entry(&self, key: &str) -> Option<&Entry> {
        self.current.get(key).map(|stored| &stored.entry)
    }

    /// Makes a group visible: to readers and to watchers, in one step.
    pub(super) fn publish(&mut self, changes: Vec<Recorded>, revision: Revision, now: Duration) {
        self.watchers.publish(&changes, revision);
        for recorded in changes {
            self.set_current(&recorded);
            self.history.push(recorded, now);
        }
        self.revision = revision;
    }

    /// Bytes of the present and of history, once all history of now has grown old.
    pub(super) fn lasting_bytes(&self, limits: &HistoryLimits) -> usize {
        self.held("").all + self.history.lasting_bytes(limits)
    }

    /// Whether `evict` would forget anything.
    pub(super) fn has_surplus(&self, limits: &HistoryLimits, now: Duration) -> bool {
        self.history.surplus(limits, now).is_some()
    }

    /// Forgets what exceeds the limits, at most `limits.at_once` revisions; answers with the rows that nothing needs any more. `synced`:
    /// rows below it are in the database.
    pub(super) fn evict(&mut self, limits: &HistoryLimits, now: Duration, synced: i64) -> Vec<i64> {
        let mut rows = Vec::new();
        for _ in 0..limits.at_once {
            let Some(revision) = self.history.surplus(limits, now) else { break };
            self.forget_through(revision, &mut rows);
        }
        if let Some(resident) = &limits.resident {
            self.history.spill(resident, now, synced);
            self.repack();
        }
        rows
    }

    /// After much work, allocates what is left anew, all at once and so side by side. A few thousand Events that came one by one among the
    /// Pods would keep nearly every page of that time from going back to the kernel.
    fn repack(&mut self) {
        if self.revision < self.repacked + REPACK_AFTER_CHANGES || self.history.resident_changes() > REPACK_RECENT_CHANGES {
            return;
        }
        self.repacked = self.revision;
        let bytes = self.held("").all;
        if bytes > REPACK_BYTES {
            return;
        }
        let is_small = |value: &Bytes| bytes <= REPACK_SHARED_BYTES && value.len() <= REPACK_SMALL_BYTES;
        let small: Vec<&[u8]> =
            self.current.values().map(|stored| &stored.entry.value).filter(|value| is_small(value)).map(|value| &value[..]).collect();
        let mut shared = Bytes::from(small.concat());
        let anew = |Stored { entry, row }: &Stored| {
            let value = if is_small(&entry.value) { shared.split_to(entry.value.len()) } else { Bytes::copy_from_slice(&entry.value) };
            let entry = Entry { key: Arc::from(&*entry.key), value, ..*entry };
            (entry.key.clone(), Stored { entry, row: *row })
        };
        self.current = self.current.values().map(anew).collect();
    }

    /// Forgets history before `revision`; answers with the rows that nothing needs any more.
    pub(super) fn compact(&mut self, revision: Revision) -> Vec<i64> {
        let mut rows = Vec::new();
        self.forget_through(revision.min(self.revision), &mut rows);
        rows
    }

    fn forget_through(&mut self, revision: Revision, rows: &mut Vec<i64>) {
        self.history.forget_through(revision, rows);
        self.compacted = self.compacted.max(revision);
        self.gaps.retain(|gap| gap.resumed > self.compacted);
    }

    pub(super) fn compacted(&self) -> Revision {
        self.compacted
    }

    /// Refuses revisions whose state or whose following changes are not known.
    pub(super) fn check_known(&self, requested: Revision) -> Result<(), Error> {
        self.revision()?;
        let unknown = |oldest| Err(Error::Compacted { requested, oldest });
        if requested < self.compacted || requested > self.revision {
            return unknown(self.compacted);
        }
        let lost = |gap: &&Gap| gap.last_known < requested && requested < gap.resumed;
        match self.gaps.iter().find(lost) {
            Some(gap) => unknown(gap.resumed),
            None => Ok(()),
        }
    }

    /// The newest revision of which only the database knows the changes.
    pub(super) fn spilled_through(&self) -> Revision {
        self.history.spilled_through()
    }

    /// Where the database has the first changes after `after` that are not in memory any more: some `count` of them.
    pub(super) fn places_after(&self, after: Revision, count: usize) -> Result<Vec<Place>, Error> {
        self.check_known(after)?;
        Ok(self.history.places_after(after, count))
    }

    /// Of the changes in memory after `after`, up to `through`: some `count`, and the rest of the last one's transaction. Out: those below
    /// `prefix`, and how far they go.
    pub(super) fn changes_after(
        &self,
        prefix: &str,
        after: Revision,
        through: Revision,
        count: usize,
    ) -> Result<(Vec<Change>, Revision), Error> {
        self.check_known(after)?;
        let (mut portion, mut last) = (Portion::default(), after);
        for (number, change) in self.history.changes_after(after).take_while(|change| change.revision <= through).enumerate() {
            if change.revision != last && (number >= count || portion.is_full_before(change.revision)) {
                return Ok((portion.changes, last));
            }
            last = change.revision;
            if change.key.starts_with(prefix) {
                portion.push(change.clone());
            }
        }
        Ok((portion.changes, through))
    }

    /// `past`: what keys were before changes that are not in memory any more; of all such changes after `at`.
    pub(super) fn list(&self, prefix: &str, start: Option<&str>, limit: usize, at: Option<Revision>, past: &Past) -> Result<Page, Error> {
        let revision = at.unwrap_or(self.revision);
        self.check_known(revision)?;
        // As those of quotas mostly are, which every write asks for. There are far fewer directories to search than keys.
        if revision == self.revision && prefix.ends_with('/') && self.sizes.is_empty(prefix) {
            return Ok(page(std::iter::empty(), limit, revision));
        }
        let from = start.map_or(prefix, |start| start.max(prefix));
        // The first change after `revision` tells a key's state at it.
        let earlier = past.iter().filter(|(key, _)| &***key >= from);
        let mut past: BTreeMap<&str, Option<&Entry>> = earlier.map(|(key, entry)| (&**key, entry.as_ref())).collect();
        for change in self.history.changes_after(revision) {
            if change.key.starts_with(prefix) && &*change.key >= from {
                past.entry(&change.key).or_insert(change.previous.as_ref());
            }
        }
        let unchanged = self
            .current
            .range::<str, _>((Bound::Included(from), Bound::Unbounded))
            .take_while(|(key, _)| key.starts_with(prefix))
            .filter(|(key, _)| !past.contains_key(&***key))
            .map(|(_, stored)| &stored.entry);
        let entries = merge(unchanged, past.values().copied().flatten());
        Ok(page(entries, limit, revision))
    }

    /// Registers a watcher whose first batches are all of history after `after` that is in memory; nothing can come between the two.
    pub(super) fn watch(&mut self, prefix: &str, after: Revision) -> Result<Watch, Error> {
        self.check_known(after)?;
        let replay: Vec<Change> = self.history.changes_after(after).filter(|change| change.key.starts_with(prefix)).cloned().collect();
        Ok(self.watchers.register(prefix, replay))
    }

    pub(super) fn set_watch_buffer(&mut self, batches: usize, bytes: usize) {
        self.watchers.set_buffer(batches, bytes);
    }

    /// Ends all watches and refuses reads from now on.
    pub(super) fn close(&mut self) {
        self.closed = true;
        self.watchers.clear();
    }
}

/// Two ascending runs without a common key, as one.
fn merge<'a>(left: impl Iterator<Item = &'a Entry>, right: impl Iterator<Item = &'a Entry>) -> impl Iterator<Item = &'a Entry> {
    let (mut left, mut right) = (left.peekable(), right.peekable());
    std::iter::from_fn(move || match (left.peek(), right.peek()) {
        (Some(from_left), Some(from_right)) if from_right.key < from_left.key => right.next(),
        (Some(_), _) => left.next(),
        (None, _) => right.next(),
    })
}

fn page<'a>(mut entries: impl Iterator<Item = &'a Entry>, limit: usize, revision: Revision) -> Page {
    let size = if limit == 0 { usize::MAX } else { limit };
    let taken: Vec<Entry> = entries.by_ref().take(size).cloned().collect();
    let following = entries.next();
    let next = following.map(|entry| entry.key.clone());
    let remaining = following.map_or(0, |_| 1 + entries.count());
    Page { entries: taken, revision, next, remaining }
}
