//! The in-memory cache of current entries and recent history, which serves reads for both backends.
//!
//! A single writer per backend publishes changes. The cache performs no I/O, so readers never wait
//! for the disk while holding its lock.

use std::{collections::BTreeMap, ops::Bound, sync::Arc, time::Duration};

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::{
    error::Error,
    history::{History, HistoryLimits},
    model::{Change, Entry, Page, Revision, StoreUsage},
    record::{ChangeLocation, RecordedChange, RevisionGap, StoredEntry},
    term_index::{TermExtractor, TermIndex},
    usage::UsageTracker,
    watch::{ReplayBatch, Watch, WatchFilter},
    watchers::Watchers,
};

/// The state at an earlier revision of keys that have changed since. `None` means that the key did
/// not exist.
pub(super) type PreviousStates = BTreeMap<Arc<str>, Option<Entry>>;

/// The cache behind a lock. Readers hold it briefly, and only the backend's writer publishes.
#[derive(Debug, Clone)]
pub(super) struct SharedCache(Arc<RwLock<Cache>>);

impl SharedCache {
    pub(super) fn new(cache: Cache) -> Self {
        SharedCache(Arc::new(RwLock::new(cache)))
    }

    pub(super) fn read(&self) -> RwLockReadGuard<'_, Cache> {
        self.0.read()
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Cache> {
        self.0.write()
    }
}

#[derive(Debug)]
pub(super) struct Cache {
    current: BTreeMap<Arc<str>, StoredEntry>,
    /// The memory usage of `current`.
    usage_tracker: UsageTracker,
    /// Indexes of `current`, by prefix.
    indexes: BTreeMap<String, TermIndex>,
    revision: Revision,
    /// The oldest revision that can still be read.
    compacted: Revision,
    gaps: Vec<RevisionGap>,
    /// Changes after `compacted`.
    history: History,
    watchers: Watchers,
    closed: bool,
}

impl Cache {
    pub(super) fn new(revision: Revision, compacted: Revision, gaps: Vec<RevisionGap>) -> Self {
        Cache {
            current: BTreeMap::new(),
            usage_tracker: UsageTracker::default(),
            indexes: BTreeMap::new(),
            revision,
            compacted,
            gaps,
            history: History::default(),
            watchers: Watchers::default(),
            closed: false,
        }
    }

    /// Loads the current entries and the history locations from the database at startup.
    pub(super) fn load(
        &mut self,
        entries: BTreeMap<Arc<str>, StoredEntry>,
        locations: impl Iterator<Item = ChangeLocation>,
    ) {
        self.set_all(entries);
        locations.for_each(|location| self.history.push_location(location));
    }

    /// Replaces the contents with a snapshot at `revision`. Discards the history and ends all
    /// watches with `Compacted`.
    pub(super) fn reset(&mut self, entries: impl Iterator<Item = Entry>, revision: Revision) {
        self.set_all(
            entries.map(|entry| (entry.key.clone(), StoredEntry { entry, row: 0 })).collect(),
        );
        self.history.clear();
        self.gaps.clear();
        self.revision = revision;
        self.compacted = revision;
        self.watchers.terminate_all(revision);
    }

    fn set_all(&mut self, entries: BTreeMap<Arc<str>, StoredEntry>) {
        self.current = entries;
        self.usage_tracker = UsageTracker::default();
        self.current
            .iter()
            .for_each(|(key, stored)| self.usage_tracker.update(key, None, Some(&stored.entry)));
        for (prefix, index) in std::mem::take(&mut self.indexes) {
            self.add_index(&prefix, index.extract);
        }
    }

    pub(super) fn add_index(&mut self, prefix: &str, extract: TermExtractor) {
        let mut index = TermIndex::new(extract);
        for (key, stored) in self.current.iter().filter(|(key, _)| key.starts_with(prefix)) {
            index.update(key, None, Some(&stored.entry));
        }
        self.indexes.insert(prefix.to_owned(), index);
    }

    pub(super) fn list_by_term(&self, prefix: &str, term: &[u8]) -> Result<Option<Page>, Error> {
        let revision = self.revision()?;
        let index = self.indexes.iter().find(|(indexed, _)| prefix.starts_with(indexed.as_str()));
        let Some(keys) = index.and_then(|(_, index)| index.find(prefix, term)) else {
            return Ok(None);
        };
        Ok(Some(build_page(keys.into_iter().filter_map(|key| self.entry(key)), 0, revision)))
    }

    fn set_current(&mut self, recorded: &RecordedChange) {
        let change = &recorded.change;
        let replaced = match &change.entry {
            Some(entry) => self.current.insert(
                change.key.clone(),
                StoredEntry { entry: entry.clone(), row: recorded.row },
            ),
            None => self.current.remove(&change.key),
        };
        let before = replaced.as_ref().map(|replaced| &replaced.entry);
        self.usage_tracker.update(&change.key, before, change.entry.as_ref());
        for (prefix, index) in &mut self.indexes {
            if change.key.starts_with(prefix.as_str()) {
                index.update(&change.key, before, change.entry.as_ref());
            }
        }
    }

    pub(super) fn usage(&self, directory: &str) -> StoreUsage {
        self.usage_tracker.usage(directory)
    }

    pub(super) fn size(&self, key: &str) -> usize {
        self.current.get(key).map_or(0, |stored| stored.entry.value.len())
    }

    /// Returns the latest revision. Unlike `revision`, this also works after closing, which the
    /// committer needs.
    pub(super) fn latest_revision(&self) -> Revision {
        self.revision
    }

    pub(super) fn stored_entry(&self, key: &str) -> Option<&StoredEntry> {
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

    /// Makes a group of changes visible to readers and watchers atomically.
    pub(super) fn publish(
        &mut self,
        changes: Vec<RecordedChange>,
        revision: Revision,
        now: Duration,
    ) {
        self.watchers.publish(&changes, revision);
        for recorded in changes {
            self.set_current(&recorded);
            self.history.push(recorded, now);
        }
        self.revision = revision;
    }

    /// Estimates the size of the entries and history once the current history has expired.
    pub(super) fn projected_bytes(&self, limits: &HistoryLimits) -> usize {
        self.usage("").total + self.history.projected_bytes(limits)
    }

    /// Returns whether `evict` would prune anything.
    pub(super) fn needs_pruning(&self, limits: &HistoryLimits, now: Duration) -> bool {
        self.history.oldest_prunable(limits, now).is_some()
    }

    /// Prunes up to `limits.prune_batch` revisions that exceed the limits, and returns the obsolete
    /// rows. Rows below `synced` are in the database and may be spilled.
    pub(super) fn evict(&mut self, limits: &HistoryLimits, now: Duration, synced: i64) -> Vec<i64> {
        let mut rows = Vec::new();
        for _ in 0..limits.prune_batch {
            let Some(revision) = self.history.oldest_prunable(limits, now) else { break };
            self.prune_through(revision, &mut rows);
        }
        if let Some(resident) = &limits.resident {
            self.history.spill(resident, now, synced);
        }
        rows
    }

    /// Discards the history before `revision` and returns the obsolete rows.
    pub(super) fn compact(&mut self, revision: Revision) -> Vec<i64> {
        let mut rows = Vec::new();
        self.prune_through(revision.min(self.revision), &mut rows);
        rows
    }

    fn prune_through(&mut self, revision: Revision, rows: &mut Vec<i64>) {
        self.history.prune_through(revision, rows);
        self.compacted = self.compacted.max(revision);
        self.gaps.retain(|gap| gap.resumed > self.compacted);
    }

    pub(super) fn compacted(&self) -> Revision {
        self.compacted
    }

    /// Fails with `Compacted` if the revision was pruned, lost or not yet issued.
    pub(super) fn check_available(&self, requested: Revision) -> Result<(), Error> {
        self.revision()?;
        let compacted_error = |oldest| Err(Error::Compacted { requested, oldest });
        if requested < self.compacted || requested > self.revision {
            return compacted_error(self.compacted);
        }
        let contains_requested =
            |gap: &&RevisionGap| gap.last_known < requested && requested < gap.resumed;
        match self.gaps.iter().find(contains_requested) {
            Some(gap) => compacted_error(gap.resumed),
            None => Ok(()),
        }
    }

    /// Returns the latest revision whose changes are only on disk.
    pub(super) fn spilled_through(&self) -> Revision {
        self.history.spilled_through()
    }

    /// Returns the locations of about `count` spilled changes after `after`.
    pub(super) fn locations_after(
        &self,
        after: Revision,
        count: usize,
    ) -> Result<Vec<ChangeLocation>, Error> {
        self.check_available(after)?;
        Ok(self.history.locations_after(after, count))
    }

    /// Scans about `count` in-memory changes in `(after, through]`, stopping at a transaction
    /// boundary. Returns those under `prefix` and the last revision covered.
    pub(super) fn changes_after(
        &self,
        prefix: &str,
        after: Revision,
        through: Revision,
        count: usize,
    ) -> Result<(Vec<Change>, Revision), Error> {
        self.check_available(after)?;
        let mut batch = ReplayBatch::default();
        let mut last = after;
        for (index, change) in self
            .history
            .changes_after(after)
            .take_while(|change| change.revision <= through)
            .enumerate()
        {
            if change.revision != last && (index >= count || batch.is_full_before(change.revision))
            {
                return Ok((batch.changes, last));
            }
            last = change.revision;
            if change.key.starts_with(prefix) {
                batch.push(change.clone());
            }
        }
        Ok((batch.changes, through))
    }

    /// Lists one page. `previous` must cover all spilled changes after `at_revision`.
    pub(super) fn list(
        &self,
        prefix: &str,
        start: Option<&str>,
        limit: usize,
        at_revision: Option<Revision>,
        previous: &PreviousStates,
    ) -> Result<Page, Error> {
        let revision = at_revision.unwrap_or(self.revision);
        self.check_available(revision)?;
        // Fast path for empty directories, such as the quotas that every write lists. There are far
        // fewer directories than keys.
        if revision == self.revision && prefix.ends_with('/') && self.usage_tracker.is_empty(prefix)
        {
            return Ok(build_page(std::iter::empty(), limit, revision));
        }
        let from = start.map_or(prefix, |start| start.max(prefix));
        // A key's first change after `revision` holds its state at that revision.
        let earlier = previous.iter().filter(|(key, _)| &***key >= from);
        let mut previous: BTreeMap<&str, Option<&Entry>> =
            earlier.map(|(key, entry)| (&**key, entry.as_ref())).collect();
        for change in self.history.changes_after(revision) {
            if change.key.starts_with(prefix) && &*change.key >= from {
                previous.entry(&change.key).or_insert(change.previous.as_ref());
            }
        }
        let unchanged = self
            .current
            .range::<str, _>((Bound::Included(from), Bound::Unbounded))
            .take_while(|(key, _)| key.starts_with(prefix))
            .filter(|(key, _)| !previous.contains_key(&***key))
            .map(|(_, stored)| &stored.entry);
        let entries = merge(unchanged, previous.values().copied().flatten());
        Ok(build_page(entries, limit, revision))
    }

    /// Atomically registers a watcher and queues the in-memory history after `after` for it.
    pub(super) fn watch(
        &mut self,
        prefix: &str,
        filter: Option<&WatchFilter>,
        after: Revision,
    ) -> Result<Watch, Error> {
        self.check_available(after)?;
        let replay: Vec<Change> = self
            .history
            .changes_after(after)
            .filter(|change| change.key.starts_with(prefix))
            .cloned()
            .collect();
        Ok(self.watchers.register(prefix, filter, replay))
    }

    pub(super) fn set_watch_buffer(&mut self, batches: usize, bytes: usize) {
        self.watchers.set_buffer(batches, bytes);
    }

    /// Ends all watches and rejects further reads.
    pub(super) fn close(&mut self) {
        self.closed = true;
        self.watchers.clear();
    }
}

/// Merges two sorted sequences with disjoint keys.
fn merge<'a>(
    left: impl Iterator<Item = &'a Entry>,
    right: impl Iterator<Item = &'a Entry>,
) -> impl Iterator<Item = &'a Entry> {
    let mut left = left.peekable();
    let mut right = right.peekable();
    std::iter::from_fn(move || match (left.peek(), right.peek()) {
        (Some(from_left), Some(from_right)) if from_right.key < from_left.key => right.next(),
        (Some(_), _) => left.next(),
        (None, _) => right.next(),
    })
}

fn build_page<'a>(
    mut entries: impl Iterator<Item = &'a Entry>,
    limit: usize,
    revision: Revision,
) -> Page {
    let size = if limit == 0 { usize::MAX } else { limit };
    let page_entries: Vec<Entry> = entries.by_ref().take(size).cloned().collect();
    let following = entries.next();
    let next = following.map(|entry| entry.key.clone());
    let remaining = following.map_or(0, |_| 1 + entries.count());
    Page { entries: page_entries, revision, next, remaining }
}
