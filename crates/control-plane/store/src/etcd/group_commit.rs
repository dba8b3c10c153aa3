//! Combines concurrent transactions into one etcd transaction.
//!
//! One group is in flight at a time, and the next is formed from whatever has queued up by then. A
//! group is attempted once and applied completely or not at all. Conflicts, no-ops and retries are
//! left to `writer`, which handles each transaction separately.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
};

use super::{
    endpoints::CallError,
    layout::{
        REVISION_STEP, delete, encode_newest, put, require_mod_revision, require_unchanged_since,
    },
    options::{MAX_CONCURRENT_WRITES, MAX_GROUP_BYTES, MAX_GROUP_KEYS, STALL_TIMEOUT},
    proto::{self, TxnRequest, TxnResponse},
    shared::{EtcdState, TrackedTransaction},
    writer::{self, KeyStates, WriteDecision},
};
use crate::{
    error::Error,
    model::{Op, Revision},
};

/// The revision of a write, or `None` if it was not applied and never will be.
type GroupOutcome = Result<Option<Revision>, Error>;

struct QueuedWrite {
    ops: Vec<Op>,
    /// The size of the keys and values.
    bytes: usize,
    reply: oneshot::Sender<GroupOutcome>,
}

pub(super) struct GroupCommitter(mpsc::Sender<QueuedWrite>);

impl GroupCommitter {
    /// Returns the handle and a future that serves it until the handle is dropped.
    pub(super) fn new(shared: Arc<EtcdState>) -> (Self, impl Future<Output = ()> + Send) {
        let (sender, writes) = mpsc::channel(MAX_CONCURRENT_WRITES);
        (GroupCommitter(sender), serve(shared, writes))
    }

    /// Commits `ops` as part of a group. Returns `None` if they must be committed separately.
    pub(super) async fn try_commit(&self, ops: &[Op]) -> GroupOutcome {
        let size = |op: &Op| match op {
            Op::Put { key, value, .. } => key.len() + value.len(),
            Op::Delete { key, .. } | Op::Check { key, .. } => key.len(),
        };
        let bytes = ops.iter().map(size).sum();
        if bytes > MAX_GROUP_BYTES || ops.len() > MAX_GROUP_KEYS {
            return Ok(None);
        }
        let (reply, outcome) = oneshot::channel();
        let write = QueuedWrite { ops: ops.to_vec(), bytes, reply };
        self.0.send(write).await.map_err(|_| Error::Closed)?;
        outcome.await.map_err(|_| Error::Closed)?
    }
}

async fn serve(shared: Arc<EtcdState>, mut writes: mpsc::Receiver<QueuedWrite>) {
    let mut queue = VecDeque::new();
    let mut recoveries = JoinSet::new();
    loop {
        if queue.is_empty() {
            let Some(first) = writes.recv().await else { return };
            queue.push_back(first);
        }
        queue.extend(std::iter::from_fn(|| writes.try_recv().ok()));
        while recoveries.try_join_next().is_some() {}
        let group = Group::take(&shared, &mut queue);
        if group.writes.is_empty() {
            continue;
        }
        let (request, tracked) = group.build_request(&shared);
        let error = match shared.endpoints.call(proto::TXN, request).await {
            Ok(response) => {
                group.reply(&settle(&shared, &response).await);
                continue;
            }
            Err(error) => error,
        };
        match error {
            CallError::NotSent(_)
            | CallError::Compacted
            | CallError::Rejected(Error::TooLarge(_)) => group.reply(&Ok(None)),
            CallError::Rejected(error) => group.reply(&Err(error)),
            CallError::Unknown(_) => {
                let shared = shared.clone();
                recoveries.spawn(async move { group.reply(&recover(&shared, &tracked).await) });
            }
        }
        // In an outage, the other writes would otherwise wait for one timeout per group.
        for write in queue.drain(..).chain(std::iter::from_fn(|| writes.try_recv().ok())) {
            let _ = write.reply.send(Ok(None));
        }
    }
}

/// Returns a group's outcome once the cache reflects it, because the next group's conditions come
/// from the cache.
async fn settle(shared: &EtcdState, response: &TxnResponse) -> GroupOutcome {
    let revision = if response.succeeded {
        shared.layout.to_store_revision(proto::revision(response.header.as_ref()))
    } else {
        writer::parse_snapshot(shared, &[], &response.responses)?.newest
    };
    // At worst, a stale cache makes the next group fail.
    let _ = shared.wait_for_revision(revision, STALL_TIMEOUT).await;
    Ok(response.succeeded.then_some(revision))
}

/// Determines the outcome of a group that got no response.
async fn recover(shared: &EtcdState, tracked: &TrackedTransaction) -> GroupOutcome {
    writer::raise_fence(shared, tracked).await?;
    writer::find_applied_revision(shared, tracked).await
}

/// Transactions of which none uses a key that an earlier one writes.
#[derive(Default)]
struct Group {
    writes: Vec<QueuedWrite>,
    /// The cached state of all their keys.
    states: KeyStates,
    /// The revision of the cache.
    revision: Revision,
}

impl Group {
    /// Takes as many writes from `queue` as fit. Those that depend on the group stay queued.
    fn take(shared: &EtcdState, queue: &mut VecDeque<QueuedWrite>) -> Self {
        let cache = shared.cache.read();
        let mut group = Group { revision: cache.latest_revision(), ..Group::default() };
        let mut written = BTreeSet::new();
        let mut bytes = 0;
        for write in std::mem::take(queue).into_iter().filter(|write| !write.reply.is_closed()) {
            let fits = group.writes.len() < usize::from(REVISION_STEP)
                && group.states.len() + write.ops.len() <= MAX_GROUP_KEYS
                && bytes + write.bytes <= MAX_GROUP_BYTES;
            if !fits || write.ops.iter().any(|op| written.contains(op.key())) {
                queue.push_back(write);
                continue;
            }
            let states = writer::read_cached_states(&cache, &write.ops);
            if writer::evaluate_ops(&write.ops, &states) != WriteDecision::Write {
                let _ = write.reply.send(Ok(None));
                continue;
            }
            let changes = write.ops.iter().filter(|op| !matches!(op, Op::Check { .. }));
            written.extend(changes.map(|op| op.key().clone()));
            bytes += write.bytes;
            group.states.extend(states);
            group.writes.push(write);
        }
        group
    }

    fn build_request(&self, shared: &EtcdState) -> (TxnRequest, TrackedTransaction) {
        let layout = &shared.layout;
        let mut success = Vec::new();
        let mut distances = Vec::new();
        let mut values = BTreeMap::new();
        let mut distance = u8::try_from(self.writes.len()).expect("the layout limits a group");
        for write in &self.writes {
            distance -= 1;
            for op in &write.ops {
                let previous = self.states[op.key()].as_ref();
                success.push(match op {
                    Op::Put { key, value, .. } => {
                        values.insert(key.clone(), value.clone());
                        put(layout.object_key(key), layout.encode_value(value, distance, previous))
                    }
                    Op::Delete { key, .. } if previous.is_some() => delete(layout.object_key(key)),
                    Op::Delete { .. } | Op::Check { .. } => continue,
                });
                distances.push(distance);
            }
        }
        let tracked = shared.tracker.track(values);
        success.push(put(layout.newest_key(), encode_newest(&tracked.id, &distances)));
        let unchanged = self.states.iter().map(|(key, entry)| {
            let revision = entry.as_ref().map(|entry| layout.to_etcd_revision(entry.mod_revision));
            require_mod_revision(layout.object_key(key), revision.unwrap_or(0))
        });
        let unfenced =
            require_unchanged_since(layout.fence_key(), layout.to_etcd_revision(self.revision));
        let compare = unchanged.chain([writer::require_store_exists(shared), unfenced]).collect();
        let failure = writer::build_snapshot_reads(shared, &[]);
        (TxnRequest { compare, success, failure }, tracked)
    }

    /// Replies to all callers, given the outcome of the last write.
    fn reply(self, outcome: &GroupOutcome) {
        let distances = (0..self.writes.len() as Revision).rev();
        for (write, distance) in self.writes.into_iter().zip(distances) {
            let outcome = outcome.clone().map(|last| last.map(|last| last - distance));
            // The caller may have been cancelled.
            let _ = write.reply.send(outcome);
        }
    }
}
