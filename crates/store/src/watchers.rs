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
    embedded::{WATCH_BUFFER_BATCHES, WATCH_BUFFER_BYTES},
    error::Error,
    history::memory_bytes,
    model::{Change, Revision},
    record::RecordedChange,
    store::WatchBatch,
    watch::{BacklogHandle, ReplayBatch, Watch},
};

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
    let (mut batches, mut batch) = (Vec::new(), ReplayBatch::default());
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

#[derive(Debug)]
pub(super) struct Watchers {
    by_prefix: BTreeMap<String, Vec<Watcher>>,
    max_batches: usize,
    max_bytes: usize,
}

impl Default for Watchers {
    fn default() -> Self {
        Watchers {
            by_prefix: BTreeMap::new(),
            max_batches: WATCH_BUFFER_BATCHES,
            max_bytes: WATCH_BUFFER_BYTES,
        }
    }
}

impl Watchers {
    pub(super) fn set_buffer(&mut self, batches: usize, bytes: usize) {
        (self.max_batches, self.max_bytes) = (batches.max(1), bytes);
    }

    pub(super) fn register(&mut self, prefix: &str, replay: Vec<Change>) -> Watch {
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
        self.by_prefix.entry(prefix.to_owned()).or_default().push(watcher);
        watch
    }

    pub(super) fn publish(&mut self, changes: &[RecordedChange], newest: Revision) {
        let max_bytes = self.max_bytes;
        self.by_prefix.retain(|prefix, watchers| {
            let changes = changes.iter().map(|recorded| &recorded.change);
            match SharedBatch::new(
                changes.filter(|change| change.key.starts_with(prefix.as_str())).cloned().collect(),
            ) {
                Some(batch) => {
                    *watchers = std::mem::take(watchers)
                        .into_iter()
                        .filter_map(|watcher| watcher.offer(&batch, newest, max_bytes))
                        .collect();
                }
                None => watchers.retain(|watcher| !watcher.sender.is_closed()),
            }
            !watchers.is_empty()
        });
    }

    /// Ends all watches with `Compacted`.
    pub(super) fn terminate_all(&mut self, newest: Revision) {
        for watcher in std::mem::take(&mut self.by_prefix).into_values().flatten() {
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
    use crate::model::Entry;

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
        let mut idle = watchers.register("/", vec![write(2, 6000).change]);
        let mut reading = watchers.register("/", Vec::new());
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
    fn watchers_of_a_prefix_share_their_batches() {
        let mut watchers = Watchers::default();
        let (mut left, mut right) =
            (watchers.register("/", Vec::new()), watchers.register("/", Vec::new()));
        watchers.publish(&[write(2, 1)], 2);
        assert!(Arc::ptr_eq(
            &left.try_recv().unwrap().unwrap(),
            &right.try_recv().unwrap().unwrap()
        ));
    }
}
