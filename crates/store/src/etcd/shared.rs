//! What the parts of one etcd store share: the members, the layout, the memory and who waits for it.
//!
//! In: published revisions. Out: readers that go on. Never: a request to etcd by itself.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use super::endpoints::Endpoints;
use super::layout::Layout;
use super::options::STALL;
use super::proto::KeyValue;
use crate::embedded::MonotonicClock;
use crate::error::Error;
use crate::history::HistoryLimits;
use crate::memory::SharedMemory;
use crate::model::Revision;

pub(super) struct Shared {
    pub endpoints: Endpoints,
    pub layout: Layout,
    /// The format key as it was found. Nothing before the revision that made it is of this store.
    pub format: KeyValue,
    pub memory: SharedMemory,
    pub history: HistoryLimits,
    pub clock: MonotonicClock,
    /// The newest revision in the memory.
    pub newest: watch::Sender<Revision>,
    /// Raised when readers wait and nothing comes: the watch is to be opened again.
    pub stalled: Notify,
    pub outcomes: Outcomes,
    /// Raised when etcd has grown so much that its compaction should not wait for its time.
    pub grown: Notify,
}

impl Shared {
    /// Returns when the memory holds `revision`.
    pub(super) async fn reached(&self, revision: Revision, deadline: Duration) -> Result<(), Error> {
        let begun = Instant::now();
        let mut newest = self.newest.subscribe();
        while *newest.borrow_and_update() < revision {
            match timeout(STALL, newest.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(Error::Closed),
                Err(_) => self.stalled.notify_one(),
            }
            if begun.elapsed() >= deadline {
                return Err(Error::Unavailable(format!("etcd at {} sends no changes", self.endpoints.names())));
            }
        }
        Ok(())
    }

    /// For whoever finds that this store is not in etcd.
    pub(super) fn lost(&self) -> Error {
        Error::Unavailable(format!("etcd at {} does not hold this server's store any more", self.endpoints.names()))
    }

    pub(super) fn now(&self) -> Duration {
        (self.clock)()
    }
}

/// Transactions under way, and which of them were seen to have happened.
#[derive(Debug, Default)]
pub(super) struct Outcomes(Mutex<BTreeMap<Bytes, Outcome>>);

#[derive(Debug, Clone, Copy)]
enum Outcome {
    NotSeen,
    Seen(Revision),
    /// Perhaps among changes that the memory has jumped over.
    Missed,
}

impl Outcomes {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Bytes, Outcome>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Remembers the transaction until the answer is dropped.
    pub(super) fn expect(&self, identifier: Bytes) -> Expected<'_> {
        self.lock().insert(identifier.clone(), Outcome::NotSeen);
        Expected { outcomes: self, identifier }
    }

    /// A transaction has happened.
    pub(super) fn seen(&self, identifier: &Bytes, revision: Revision) {
        if let Some(outcome) = self.lock().get_mut(identifier) {
            *outcome = Outcome::Seen(revision);
        }
    }

    /// Transactions may have happened that will never be seen.
    pub(super) fn miss(&self) {
        self.lock().values_mut().filter(|outcome| matches!(outcome, Outcome::NotSeen)).for_each(|outcome| *outcome = Outcome::Missed);
    }
}

pub(super) struct Expected<'a> {
    outcomes: &'a Outcomes,
    pub identifier: Bytes,
}

impl Expected<'_> {
    /// Where it happened, as far as the memory has followed. `TimedOut`: nobody can tell; who took that for "not" would write it twice.
    pub(super) fn revision(&self) -> Result<Option<Revision>, Error> {
        match self.outcomes.lock().get(&self.identifier) {
            Some(Outcome::Seen(revision)) => Ok(Some(*revision)),
            Some(Outcome::Missed) => Err(Error::TimedOut("etcd's answer was lost, and so were the changes of that time".into())),
            Some(Outcome::NotSeen) | None => Ok(None),
        }
    }
}

impl Drop for Expected<'_> {
    fn drop(&mut self) {
        self.outcomes.lock().remove(&self.identifier);
    }
}
