//! Fans out published changes to watchers through bounded buffers.
//!
//! Publishing never blocks. Watchers of a prefix share batches, which contain whole transactions.
//! If a watcher falls behind, its buffer is freed and it receives a final `Compacted` error.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use tokio::sync::mpsc;

use crate::{
    error::Error,
    history::memory_bytes,
    model::{Change, Entry, Revision},
    record::RecordedChange,
    watch::{BacklogHandle, ReplayBatch, Watch, WatchBatch, WatchFilter},
};

/// The number of batches that a watcher may lag before it receives `Compacted` and is dropped. A
/// batch holds the changes of one sync.
pub const WATCH_BUFFER_BATCHES: usize = 4096;
/// The bytes (keys, values and a fixed cost per change) that may be buffered for a watcher before
/// it is dropped.
pub const WATCH_BUFFER_BYTES: usize = 64 << 20;
/// The number of registrations and publications between searches for closed watchers. Those that
/// are offered a change are removed at once.
const SWEEP_INTERVAL: usize = 256;

/// Changes under one prefix that were published together, shared by its watchers.
struct SharedBatch {
    changes: Arc<[Change]>,
    bytes: usize,
    /// The revision from which a watcher that misses this batch can resume.
    resume_revision: Revision,
}

impl SharedBatch {
    /// Returns `None` if there are no changes.
    fn new(changes: Vec<Change>) -> Option<Self> {
        let resume_revision = changes.first()?.revision - 1;
        Some(SharedBatch {
            bytes: changes.iter().map(memory_bytes).sum(),
            changes: changes.into(),
            resume_revision,
        })
    }
}

fn split_replay(changes: Vec<Change>) -> Vec<SharedBatch> {
    let mut batches = Vec::new();
    let mut batch = ReplayBatch::default();
    for change in changes {
        if batch.is_full_before(change.revision) {
            batches.extend(SharedBatch::new(std::mem::take(&mut batch).changes));
        }
        batch.push(change);
    }
    batches.extend(SharedBatch::new(batch.changes));
    batches
}

#[derive(Debug)]
struct Watcher {
    sender: mpsc::Sender<WatchBatch>,
    /// A reserved slot, so that an error can be sent even when the buffer is full.
    error_permit: mpsc::OwnedPermit<WatchBatch>,
    backlog: BacklogHandle,
    /// The sizes of the batches that may still be buffered, oldest first.
    buffered: VecDeque<usize>,
    /// The sum of `buffered`.
    buffered_bytes: usize,
}

impl Watcher {
    /// Sends a batch. Returns `None` if the watcher is closed or too slow.
    fn offer(mut self, batch: &SharedBatch, newest: Revision, max_bytes: usize) -> Option<Watcher> {
        if self.sender.is_closed() {
            return None;
        }
        self.release_received();
        if self.buffered_bytes <= max_bytes
            && self.sender.try_send(Ok(Arc::clone(&batch.changes))).is_ok()
        {
            self.buffered.push_back(batch.bytes);
            self.buffered_bytes += batch.bytes;
            return Some(self);
        }
        tracing::debug!(newest, bytes = self.buffered_bytes, "dropping a slow watcher");
        self.backlog.discard(|before| {
            self.error_permit.send(Err(Error::Compacted {
                requested: before.unwrap_or(batch.resume_revision),
                oldest: newest,
            }));
        });
        None
    }

    fn release_received(&mut self) {
        // `error_permit` occupies one slot.
        let queued = self.sender.max_capacity() - self.sender.capacity() - 1;
        let received = self.buffered.len().saturating_sub(queued);
        self.buffered_bytes -= self.buffered.drain(..received).sum::<usize>();
    }
}

/// The watchers that filter on one field.
#[derive(Debug)]
struct FieldIndex {
    extract: fn(&Entry) -> Option<&str>,
    by_value: BTreeMap<String, Vec<Watcher>>,
}

impl FieldIndex {
    /// Groups changes by the watched values that they have before or after.
    fn partition<'a>(&self, changes: &'a [Change]) -> BTreeMap<&'a str, Vec<Change>> {
        let mut parts: BTreeMap<&str, Vec<Change>> = BTreeMap::new();
        for change in changes {
            let new = change.entry.as_ref().and_then(self.extract);
            let old = change.previous.as_ref().and_then(self.extract);
            for value in new.into_iter().chain(old.filter(|_| old != new)) {
                if self.by_value.contains_key(value) {
                    parts.entry(value).or_default().push(change.clone());
                }
            }
        }
        parts
    }
}

/// The watchers of one prefix.
#[derive(Debug, Default)]
struct PrefixWatchers {
    unfiltered: Vec<Watcher>,
    by_field: BTreeMap<&'static str, FieldIndex>,
}

impl PrefixWatchers {
    fn insert(&mut self, filter: Option<&WatchFilter>, watcher: Watcher) {
        let Some(filter) = filter else { return self.unfiltered.push(watcher) };
        let empty = FieldIndex { extract: filter.extract, by_value: BTreeMap::new() };
        let index = self.by_field.entry(filter.field).or_insert(empty);
        index.by_value.entry(filter.value.clone()).or_default().push(watcher);
    }

    fn publish(&mut self, changes: Vec<Change>, newest: Revision, max_bytes: usize) {
        let offer = |watchers: &mut Vec<Watcher>, changes| {
            let Some(batch) = SharedBatch::new(changes) else { return };
            *watchers = std::mem::take(watchers)
                .into_iter()
                .filter_map(|watcher| watcher.offer(&batch, newest, max_bytes))
                .collect();
        };
        for index in self.by_field.values_mut() {
            for (value, part) in index.partition(&changes) {
                if let Some(watchers) = index.by_value.get_mut(value) {
                    offer(watchers, part);
                }
            }
        }
        offer(&mut self.unfiltered, changes);
    }

    /// Removes closed watchers and returns whether any remain.
    fn retain_open(&mut self) -> bool {
        let retain = |watchers: &mut Vec<Watcher>| {
            watchers.retain(|watcher| !watcher.sender.is_closed());
            !watchers.is_empty()
        };
        self.by_field.retain(|_, index| {
            index.by_value.retain(|_, watchers| retain(watchers));
            !index.by_value.is_empty()
        });
        retain(&mut self.unfiltered) || !self.by_field.is_empty()
    }

    fn into_watchers(self) -> impl Iterator<Item = Watcher> {
        let filtered = self.by_field.into_values().flat_map(|index| index.by_value.into_values());
        filtered.flatten().chain(self.unfiltered)
    }
}

#[derive(Debug)]
pub(super) struct Watchers {
    by_prefix: BTreeMap<String, PrefixWatchers>,
    calls_since_sweep: usize,
    max_batches: usize,
    max_bytes: usize,
}

impl Default for Watchers {
    fn default() -> Self {
        Watchers {
            by_prefix: BTreeMap::new(),
            calls_since_sweep: 0,
            max_batches: WATCH_BUFFER_BATCHES,
            max_bytes: WATCH_BUFFER_BYTES,
        }
    }
}

impl Watchers {
    pub(super) fn set_buffer(&mut self, batches: usize, bytes: usize) {
        self.max_batches = batches.max(1);
        self.max_bytes = bytes;
    }

    pub(super) fn register(
        &mut self,
        prefix: &str,
        filter: Option<&WatchFilter>,
        replay: Vec<Change>,
    ) -> Watch {
        self.sweep_if_due();
        let replay = split_replay(replay);
        // Add slots for the replay and the final error.
        let (sender, receiver) = mpsc::channel(self.max_batches + replay.len().max(1) + 1);
        let error_permit = sender.clone().try_reserve_owned().expect("a new channel has capacity");
        let watch = Watch::from(receiver);
        let mut watcher = Watcher {
            sender,
            error_permit,
            backlog: watch.backlog(),
            buffered: VecDeque::new(),
            buffered_bytes: 0,
        };
        for replay in replay {
            watcher.buffered.push_back(replay.bytes);
            watcher.buffered_bytes += replay.bytes;
            watcher
                .sender
                .try_send(Ok(replay.changes))
                .expect("the channel is sized for the replay");
        }
        self.by_prefix.entry(prefix.to_owned()).or_default().insert(filter, watcher);
        watch
    }

    pub(super) fn publish(&mut self, changes: &[RecordedChange], newest: Revision) {
        self.sweep_if_due();
        for (prefix, watchers) in &mut self.by_prefix {
            let changes = changes.iter().map(|recorded| &recorded.change);
            let matching = changes.filter(|change| change.key.starts_with(prefix.as_str()));
            watchers.publish(matching.cloned().collect(), newest, self.max_bytes);
        }
    }

    fn sweep_if_due(&mut self) {
        self.calls_since_sweep = (self.calls_since_sweep + 1) % SWEEP_INTERVAL;
        if self.calls_since_sweep == 0 {
            self.by_prefix.retain(|_, watchers| watchers.retain_open());
        }
    }

    /// Ends all watches with `Compacted`.
    pub(super) fn terminate_all(&mut self, newest: Revision) {
        let prefixes = std::mem::take(&mut self.by_prefix).into_values();
        for watcher in prefixes.flat_map(PrefixWatchers::into_watchers) {
            watcher.error_permit.send(Err(Error::Compacted { requested: newest, oldest: newest }));
        }
    }

    pub(super) fn clear(&mut self) {
        self.by_prefix.clear();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tokio::sync::mpsc::error::TryRecvError;

    use super::*;

    fn write(revision: Revision, bytes: usize) -> RecordedChange {
        let key: Arc<str> = "/k".into();
        let entry = Entry {
            key: key.clone(),
            value: vec![b'x'; bytes].into(),
            create_revision: 1,
            mod_revision: revision,
        };
        RecordedChange {
            change: Change { key, revision, entry: Some(entry), previous: None },
            row: 0,
            previous_row: None,
        }
    }

    #[test]
    fn stalled_watcher_is_bounded_by_bytes_then_freed() {
        let mut watchers = Watchers::default();
        watchers.set_buffer(1000, 10_000);
        let mut idle = watchers.register("/", None, vec![write(2, 6000).change]);
        let mut reading = watchers.register("/", None, Vec::new());
        let mut weak_batches = Vec::new();
        for (revision, batches_held) in [(3, 1), (4, 2), (5, 0), (6, 0)] {
            watchers.publish(&[write(revision, 3000)], revision);
            weak_batches.push(Arc::downgrade(&reading.try_recv().unwrap().unwrap()));
            assert_eq!(
                weak_batches.iter().filter_map(std::sync::Weak::upgrade).count(),
                batches_held,
                "{revision}"
            );
        }
        assert!(matches!(idle.try_recv(), Ok(Err(Error::Compacted { requested: 1, oldest: 5 }))));
        assert!(matches!(idle.try_recv(), Err(TryRecvError::Disconnected)));
    }

    #[test]
    fn filtered_watchers_are_swept_and_terminated() {
        let mut watchers = Watchers::default();
        let filter = WatchFilter { field: "none", extract: |_| None, value: "x".into() };
        let mut open = watchers.register("/open", Some(&filter), Vec::new());
        drop(watchers.register("/closed", Some(&filter), Vec::new()));
        (0..SWEEP_INTERVAL).for_each(|_| watchers.publish(&[], 1));
        assert_eq!(Vec::from_iter(watchers.by_prefix.keys()), ["/open"]);
        watchers.terminate_all(1);
        assert!(matches!(open.try_recv(), Ok(Err(Error::Compacted { .. }))));
    }

    #[test]
    fn watchers_of_a_prefix_share_their_batches() {
        let mut watchers = Watchers::default();
        let mut left = watchers.register("/", None, Vec::new());
        let mut right = watchers.register("/", None, Vec::new());
        watchers.publish(&[write(2, 1)], 2);
        assert!(Arc::ptr_eq(
            &left.try_recv().unwrap().unwrap(),
            &right.try_recv().unwrap().unwrap()
        ));
    }
}
