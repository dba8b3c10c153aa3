//! Writers that charge the same quotas take turns, or they would only make each other's transactions fail. Where the store keeps their
//! order, a turn ends when its transaction is handed over, and the next one builds on it: so they share syncs.
//!
//! In: namespaces, quotas as a write leaves them. Out: a turn; what is under way; commits. Never: a charge that is stored on top of one
//! that failed: each names the bytes that it builds on, and the store compares them.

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

/// Sets of namespaces whose writers share their turns.
pub const QUOTA_TURNS: usize = 64;

/// One quota as a write leaves it.
pub(super) struct Charged {
    pub(super) key: Arc<str>,
    pub(super) expect: Expect,
    pub(super) quota: Value,
    /// The same, as it is stored.
    pub(super) value: Bytes,
}

pub(crate) struct Turns([Line; QUOTA_TURNS]);

/// The writers of some namespaces.
#[derive(Default)]
struct Line {
    /// Held for a turn. The last charge of each quota, which lives until its commit is over.
    last: Mutex<BTreeMap<Arc<str>, Weak<Charged>>>,
    /// Each charge holds it for reading, so whoever gets it for writing knows that none is under way.
    under_way: RwLock<()>,
    /// A commit has failed, and so will all that build on it.
    broken: AtomicBool,
}

impl Default for Turns {
    fn default() -> Self {
        Turns(std::array::from_fn(|_| Line::default()))
    }
}

impl Turns {
    pub(super) async fn take(&self, namespace: &str) -> Turn<'_> {
        let sum = namespace.bytes().fold(0usize, |sum, byte| sum.wrapping_mul(31).wrapping_add(usize::from(byte)));
        let line = &self.0[sum % QUOTA_TURNS];
        let mut turn = Turn { line, last: line.last.lock().await };
        if line.broken.load(Ordering::Relaxed) {
            turn.settle().await;
        }
        turn
    }
}

pub(super) struct Turn<'a> {
    line: &'a Line,
    last: MutexGuard<'a, BTreeMap<Arc<str>, Weak<Charged>>>,
}

impl<'a> Turn<'a> {
    pub(super) fn follows_another(&self) -> bool {
        self.last.values().any(|charged| charged.strong_count() > 0)
    }

    /// The last charge of the quota under this key, unless its commit is over.
    pub(super) fn under_way(&self, key: &str) -> Option<Arc<Charged>> {
        self.last.get(key)?.upgrade()
    }

    /// Waits until the store shows all that was charged.
    pub(super) async fn settle(&mut self) {
        drop(self.line.under_way.write().await);
        self.line.broken.store(false, Ordering::Relaxed);
        self.last.clear();
    }

    pub(super) async fn charge(self, charged: Vec<Charged>) -> Charge<'a> {
        Charge(Some(Held { _under_way: self.line.under_way.read().await, turn: self, charged }))
    }
}

/// What has to be committed together with an object. Dropped, it is as if nobody had asked.
#[derive(Default)]
pub(crate) struct Charge<'a>(Option<Held<'a>>);

struct Held<'a> {
    turn: Turn<'a>,
    charged: Vec<Charged>,
    _under_way: RwLockReadGuard<'a, ()>,
}

impl Charge<'_> {
    /// Commits the object's transaction with the charges in it. A conflict about a quota means: charge again.
    pub(crate) async fn commit(self, store: &dyn Store, mut transaction: Transaction) -> Result<Committed, Error> {
        let Some(Held { mut turn, charged, _under_way }) = self.0 else { return store.commit(transaction).await };
        let put = |one: &Charged| Op::Put { key: one.key.clone(), expect: one.expect.clone(), value: one.value.clone() };
        transaction.ops.extend(charged.iter().map(put));
        let mut commit = store.commit(transaction);
        if !store.keeps_order() {
            return commit.await;
        }
        if let Poll::Ready(outcome) = futures::poll!(&mut commit) {
            return outcome;
        }
        let charged: Vec<Arc<Charged>> = charged.into_iter().map(Arc::new).collect();
        turn.last.extend(charged.iter().map(|one| (one.key.clone(), Arc::downgrade(one))));
        let line = turn.line;
        drop(turn);
        commit.await.inspect_err(|_| line.broken.store(true, Ordering::Relaxed))
    }
}
