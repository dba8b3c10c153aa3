//! Hands published changes to watchers, each behind a bounded buffer.
//!
//! In: registrations with their replay, and groups of changes. Out: batches per watcher, or `Compacted` as the last word to one that is too
//! slow.
//! Never: waits for a receiver; splits a transaction over two batches; copies a change for each of many watchers; keeps changes for one
//! that it has dropped, who may never read again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use tokio::sync::mpsc;

use crate::embedded::{WATCH_BUFFER_BATCHES, WATCH_BUFFER_BYTES};
use crate::error::Error;
use crate::history::held_bytes;
use crate::model::{Change, Revision};
use crate::record::Recorded;
use crate::store::Batch;
use crate::watch::{Backlog, Portion, Watch};

/// Changes below one prefix that became visible together, for all its watchers.
struct SharedBatch {
    changes: Arc<[Change]>,
    bytes: usize,
    /// Who misses them can go on from here.
    before: Revision,
}

impl SharedBatch {
    /// None: nothing for these watchers.
    fn new(changes: Vec<Change>) -> Option<Self> {
        let before = changes.first()?.revision - 1;
        Some(SharedBatch { bytes: changes.iter().map(held_bytes).sum(), changes: changes.into(), before })
    }
}

fn portions(changes: Vec<Change>) -> Vec<SharedBatch> {
    let (mut all, mut portion) = (Vec::new(), Portion::default());
    for change in changes {
        if portion.is_full_before(change.revision) {
            all.extend(SharedBatch::new(std::mem::take(&mut portion).changes));
        }
        portion.push(change);
    }
    all.extend(SharedBatch::new(portion.changes));
    all
}

#[derive(Debug)]
struct Watcher {
    sender: mpsc::Sender<Batch>,
    /// Room kept free so that a full buffer can still be followed by an error.
    last_word: mpsc::OwnedPermit<Batch>,
    backlog: Backlog,
    /// Bytes of each batch that may still wait for the receiver, the oldest first.
    waiting: VecDeque<usize>,
    /// Their sum.
    waiting_bytes: usize,
}

impl Watcher {
    /// Gives the watcher back if it goes on.
    fn offer(mut self, batch: &SharedBatch, newest: Revision, most_bytes: usize) -> Option<Watcher> {
        if self.sender.is_closed() {
            return None;
        }
        self.forget_received();
        if self.waiting_bytes <= most_bytes && self.sender.try_send(Ok(Arc::clone(&batch.changes))).is_ok() {
            self.waiting.push_back(batch.bytes);
            self.waiting_bytes += batch.bytes;
            return Some(self);
        }
        tracing::debug!(newest, bytes = self.waiting_bytes, "a watcher is too slow and is dropped");
        self.backlog.discard(|before| {
            self.last_word.send(Err(Error::Compacted { requested: before.unwrap_or(batch.before), oldest: newest }));
        });
        None
    }

    fn forget_received(&mut self) {
        // One place is taken by the permit for the last word.
        let still_there = self.sender.max_capacity() - self.sender.capacity() - 1;
        let received = self.waiting.len().saturating_sub(still_there);
        self.waiting_bytes -= self.waiting.drain(..received).sum::<usize>();
    }
}

#[derive(Debug)]
pub(super) struct Watchers {
    by_prefix: BTreeMap<String, Vec<Watcher>>,
    most_batches: usize,
    most_bytes: usize,
}

impl Default for Watchers {
    fn default() -> Self {
        Watchers { by_prefix: BTreeMap::new(), most_batches: WATCH_BUFFER_BATCHES, most_bytes: WATCH_BUFFER_BYTES }
    }
}

impl Watchers {
    pub(super) fn set_buffer(&mut self, batches: usize, bytes: usize) {
        (self.most_batches, self.most_bytes) = (batches.max(1), bytes);
    }

    pub(super) fn register(&mut self, prefix: &str, replay: Vec<Change>) -> Watch {
        let replay = portions(replay);
        // The replay and the last word have places of their own.
        let (sender, receiver) = mpsc::channel(self.most_batches + replay.len().max(1) + 1);
        let last_word = sender.clone().try_reserve_owned().expect("a new channel has room");
        let watch = Watch::from(receiver);
        let mut watcher = Watcher { sender, last_word, backlog: watch.backlog(), waiting: VecDeque::new(), waiting_bytes: 0 };
        for replay in replay {
            watcher.waiting.push_back(replay.bytes);
            watcher.waiting_bytes += replay.bytes;
            watcher.sender.try_send(Ok(replay.changes)).expect("a new channel has room for the replay");
        }
        self.by_prefix.entry(prefix.to_owned()).or_default().push(watcher);
        watch
    }

    pub(super) fn publish(&mut self, changes: &[Recorded], newest: Revision) {
        let most_bytes = self.most_bytes;
        self.by_prefix.retain(|prefix, watchers| {
            let changes = changes.iter().map(|recorded| &recorded.change);
            match SharedBatch::new(changes.filter(|change| change.key.starts_with(prefix.as_str())).cloned().collect()) {
                Some(batch) => {
                    *watchers =
                        std::mem::take(watchers).into_iter().filter_map(|watcher| watcher.offer(&batch, newest, most_bytes)).collect();
                }
                None => watchers.retain(|watcher| !watcher.sender.is_closed()),
            }
            !watchers.is_empty()
        });
    }

    /// The last word to all: what follows is not known.
    pub(super) fn expel(&mut self, newest: Revision) {
        for watcher in std::mem::take(&mut self.by_prefix).into_values().flatten() {
            watcher.last_word.send(Err(Error::Compacted { requested: newest, oldest: newest }));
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
    use crate::model::Entry;

    fn write(revision: Revision, bytes: usize) -> Recorded {
        let key: Arc<str> = "/k".into();
        let entry = Entry { key: key.clone(), value: vec![b'x'; bytes].into(), create_revision: 1, mod_revision: revision };
        Recorded { change: Change { key, revision, entry: Some(entry), previous: None }, row: 0, previous_row: None }
    }

    #[test]
    fn who_never_reads_holds_no_more_than_so_many_bytes_and_then_none() {
        let mut watchers = Watchers::default();
        watchers.set_buffer(1000, 10_000);
        let mut idle = watchers.register("/", vec![write(2, 6000).change]);
        let mut reading = watchers.register("/", Vec::new());
        let mut held = Vec::new();
        for (revision, batches_held) in [(3, 1), (4, 2), (5, 0), (6, 0)] {
            watchers.publish(&[write(revision, 3000)], revision);
            held.push(Arc::downgrade(&reading.try_recv().unwrap().unwrap()));
            assert_eq!(held.iter().filter_map(std::sync::Weak::upgrade).count(), batches_held, "{revision}");
        }
        assert!(matches!(idle.try_recv(), Ok(Err(Error::Compacted { requested: 1, oldest: 5 }))));
        assert!(matches!(idle.try_recv(), Err(TryRecvError::Disconnected)));
    }

    #[test]
    fn watchers_of_a_prefix_share_their_batches() {
        let mut watchers = Watchers::default();
        let (mut left, mut right) = (watchers.register("/", Vec::new()), watchers.register("/", Vec::new()));
        watchers.publish(&[write(2, 1)], 2);
        assert!(Arc::ptr_eq(&left.try_recv().unwrap().unwrap(), &right.try_recv().unwrap().unwrap()));
    }
}
