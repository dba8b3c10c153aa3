//! Serializes writers that charge the same quotas, so that their transactions do not conflict.
//!
//! If the store preserves submission order, a writer releases the lock as soon as its transaction
//! is submitted and the next writer builds on the pending value, which lets them share an fsync.
//! Each charge is conditional on the exact bytes it builds on, so it fails if its predecessor does.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    task::Poll,
};

use bytes::Bytes;
use piecework_json::Value;
use piecework_store::{Committed, Error, Expect, Op, Store, Transaction};
use tokio::sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard};

/// Number of lock shards that namespaces are hashed into.
pub const QUOTA_LOCK_SHARDS: usize = 64;

/// The state of one quota after a write.
pub(super) struct QuotaUpdate {
    pub(super) key: Arc<str>,
    pub(super) expect: Expect,
    pub(super) quota: Value,
    /// The storage encoding of `quota`.
    pub(super) value: Bytes,
}

/// Per-namespace write locks, hashed into a fixed number of shards.
pub(crate) struct QuotaLocks([Shard; QUOTA_LOCK_SHARDS]);

/// The write queue shared by all namespaces that hash to this shard.
#[derive(Default)]
struct Shard {
    /// The latest charge to each quota, alive until its commit finishes. The mutex serializes
    /// writers.
    last: Mutex<BTreeMap<Arc<str>, Weak<QuotaUpdate>>>,
    /// Read-locked by every in-flight charge, so acquiring the write lock waits for all of them.
    in_flight: RwLock<()>,
    /// Set when a commit fails, because every charge built on it will fail too.
    commit_failed: AtomicBool,
}

impl Default for QuotaLocks {
    fn default() -> Self {
        QuotaLocks(std::array::from_fn(|_| Shard::default()))
    }
}

impl QuotaLocks {
    pub(super) async fn lock(&self, namespace: &str) -> QuotaGuard<'_> {
        let hash = namespace
            .bytes()
            .fold(0usize, |hash, byte| hash.wrapping_mul(31).wrapping_add(usize::from(byte)));
        let shard = &self.0[hash % QUOTA_LOCK_SHARDS];
        let mut guard = QuotaGuard { shard, last: shard.last.lock().await };
        if shard.commit_failed.load(Ordering::Relaxed) {
            guard.drain().await;
        }
        guard
    }
}

/// Holds a shard's write lock while a charge is computed.
pub(super) struct QuotaGuard<'a> {
    shard: &'a Shard,
    last: MutexGuard<'a, BTreeMap<Arc<str>, Weak<QuotaUpdate>>>,
}

impl<'a> QuotaGuard<'a> {
    pub(super) fn has_in_flight(&self) -> bool {
        self.last.values().any(|update| update.strong_count() > 0)
    }

    /// Returns the latest charge to the quota at `key` if it is still being committed.
    pub(super) fn in_flight(&self, key: &str) -> Option<Arc<QuotaUpdate>> {
        self.last.get(key)?.upgrade()
    }

    /// Waits until all in-flight charges have finished committing.
    pub(super) async fn drain(&mut self) {
        drop(self.shard.in_flight.write().await);
        self.shard.commit_failed.store(false, Ordering::Relaxed);
        self.last.clear();
    }

    /// Wraps `updates` in a charge that keeps the lock until its transaction is submitted.
    pub(super) async fn charge(self, updates: Vec<QuotaUpdate>) -> Charge<'a> {
        Charge(Some(PendingCharge {
            _in_flight: self.shard.in_flight.read().await,
            guard: self,
            updates,
        }))
    }
}

/// Quota updates to commit together with an object. Dropping it discards them.
#[derive(Default)]
pub(crate) struct Charge<'a>(Option<PendingCharge<'a>>);

struct PendingCharge<'a> {
    guard: QuotaGuard<'a>,
    updates: Vec<QuotaUpdate>,
    _in_flight: RwLockReadGuard<'a, ()>,
}

impl Charge<'_> {
    /// Commits `transaction` together with the quota updates. On a quota conflict the caller must
    /// charge again.
    pub(crate) async fn commit(
        self,
        store: &dyn Store,
        mut transaction: Transaction,
    ) -> Result<Committed, Error> {
        let Some(PendingCharge { mut guard, updates, _in_flight }) = self.0 else {
            return store.commit(transaction).await;
        };
        let put = |update: &QuotaUpdate| Op::Put {
            key: update.key.clone(),
            expect: update.expect.clone(),
            value: update.value.clone(),
        };
        transaction.ops.extend(updates.iter().map(put));
        let mut commit = store.commit(transaction);
        if !store.preserves_order() {
            return commit.await;
        }
        if let Poll::Ready(outcome) = futures::poll!(&mut commit) {
            return outcome;
        }
        let updates: Vec<Arc<QuotaUpdate>> = updates.into_iter().map(Arc::new).collect();
        guard
            .last
            .extend(updates.iter().map(|update| (update.key.clone(), Arc::downgrade(update))));
        let shard = guard.shard;
        drop(guard);
        commit.await.inspect_err(|_| shard.commit_failed.store(true, Ordering::Relaxed))
    }
}
