//! State shared by the tasks of an etcd store.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout},
};

use super::{endpoints::Endpoints, layout::KeyLayout, options::STALL_TIMEOUT, proto::KeyValue};
use crate::{
    cache::SharedCache, embedded::MonotonicClock, error::Error, history::HistoryLimits,
    model::Revision,
};

pub(super) struct EtcdState {
    pub endpoints: Endpoints,
    pub layout: KeyLayout,
    /// The format key as read on open. Its last write is the start of this store's history.
    pub format: KeyValue,
    pub cache: SharedCache,
    pub history_limits: HistoryLimits,
    pub clock: MonotonicClock,
    /// The latest revision in the cache.
    pub cached_revision: watch::Sender<Revision>,
    /// The highest revision that a commit on this server has returned.
    pub acknowledged: AtomicU64,
    /// Notified when readers are waiting and no events arrive, to reopen the watch.
    pub stalled: Notify,
    pub tracker: Arc<TransactionTracker>,
    /// Notified when etcd has grown enough for an early compaction.
    pub compaction_due: Notify,
}

impl EtcdState {
    /// Waits until the cache has reached `revision`.
    pub(super) async fn wait_for_revision(
        &self,
        revision: Revision,
        deadline: Duration,
    ) -> Result<(), Error> {
        let start = Instant::now();
        let mut newest = self.cached_revision.subscribe();
        while *newest.borrow_and_update() < revision {
            match timeout(STALL_TIMEOUT, newest.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(Error::Closed),
                Err(_) => self.stalled.notify_one(),
            }
            if start.elapsed() >= deadline {
                return Err(Error::Unavailable(format!(
                    "timed out waiting for changes from etcd at {}",
                    self.endpoints.names()
                )));
            }
        }
        Ok(())
    }

    /// Returns the error for a store that has disappeared from etcd.
    pub(super) fn store_missing_error(&self) -> Error {
        Error::Unavailable(format!(
            "etcd at {} no longer contains this server's store",
            self.endpoints.names()
        ))
    }

    pub(super) fn now(&self) -> Duration {
        (self.clock)()
    }
}

/// The values that a transaction writes, by key.
pub(super) type WrittenValues = BTreeMap<Arc<str>, Bytes>;

/// Issues transaction IDs and tracks which of them have appeared in the watch.
#[derive(Debug)]
pub(super) struct TransactionTracker {
    instance: String,
    next_sequence: AtomicU64,
    outcomes: Mutex<BTreeMap<Bytes, TransactionOutcome>>,
}

#[derive(Debug)]
enum TransactionOutcome {
    Pending(WrittenValues),
    Applied(Revision),
    /// The transaction may be among changes that a reload skipped.
    Unknown,
}

impl TransactionTracker {
    pub(super) fn new(instance: String) -> Self {
        TransactionTracker {
            instance,
            next_sequence: AtomicU64::new(0),
            outcomes: Mutex::default(),
        }
    }

    /// Tracks a new transaction until the returned guard is dropped.
    pub(super) fn track(self: &Arc<Self>, values: WrittenValues) -> TrackedTransaction {
        let number = self.next_sequence.fetch_add(1, Ordering::Relaxed);
        let id = Bytes::from(format!("{} {number}", self.instance));
        self.outcomes.lock().insert(id.clone(), TransactionOutcome::Pending(values));
        TrackedTransaction { tracker: self.clone(), id }
    }

    /// Records that a transaction was applied at `revision`, and returns the values given to
    /// `track`.
    pub(super) fn mark_applied(&self, id: &[u8], revision: Revision) -> WrittenValues {
        let applied = TransactionOutcome::Applied(revision);
        match self.outcomes.lock().get_mut(id).map(|outcome| std::mem::replace(outcome, applied)) {
            Some(TransactionOutcome::Pending(values)) => values,
            _ => WrittenValues::new(),
        }
    }

    /// Marks the outcome of all pending transactions as unknown, after changes were missed.
    pub(super) fn mark_all_unknown(&self) {
        self.outcomes
            .lock()
            .values_mut()
            .filter(|outcome| matches!(outcome, TransactionOutcome::Pending(_)))
            .for_each(|outcome| *outcome = TransactionOutcome::Unknown);
    }
}

pub(super) struct TrackedTransaction {
    tracker: Arc<TransactionTracker>,
    pub id: Bytes,
}

impl TrackedTransaction {
    /// Returns the transaction's revision if the cache has seen it. Fails with `TimedOut` if the
    /// outcome is unknown, because a retry could apply it twice.
    pub(super) fn revision(&self) -> Result<Option<Revision>, Error> {
        match self.tracker.outcomes.lock().get(&self.id) {
            Some(TransactionOutcome::Applied(revision)) => Ok(Some(*revision)),
            Some(TransactionOutcome::Unknown) => Err(Error::TimedOut(
                "the outcome of the write is unknown: etcd's response and watch events were both \
                 lost"
                    .into(),
            )),
            Some(TransactionOutcome::Pending(_)) | None => Ok(None),
        }
    }
}

impl Drop for TrackedTransaction {
    fn drop(&mut self) {
        self.tracker.outcomes.lock().remove(&self.id);
    }
}
