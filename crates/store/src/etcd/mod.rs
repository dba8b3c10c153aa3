//! The etcd backend: etcd for durability and agreement, memory for reads.
//!
//! In: the contract's calls, from any number of processes on one etcd. Out: answers from a memory that follows etcd; a read first asks the
//! cluster for the newest revision and waits until the memory has it. Never: a stale answer; a lease on a value; a task that outlives the
//! store.
//!
//! Every transaction also writes the key `newest`. Its revision is the read index (etcd's own revision also counts what others write
//! outside of the prefix), and its value, the transaction's identifier, tells the writer whether a try without an answer has happened.

mod endpoints;
mod follower;
mod history_reader;
mod layout;
mod options;
mod read_index;
mod shared;
mod writer;

pub mod proto;

#[cfg(test)]
#[path = "../../../../tests/fixture/etcd.rs"]
mod cluster_fixture;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{Notify, Semaphore, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

pub use options::{COMPACT_INTERVAL, DEFAULT_PREFIX, EtcdOptions, EtcdTls};
use options::{OPEN_DEADLINE, READ_DEADLINE, REPLAY_DEADLINE, WRITES_UNDER_WAY};

use crate::error::Error;
use crate::memory::{Memory, Past, SharedMemory};
use crate::model::{Committed, Entry, Held, Page, Revision, Transaction};
use crate::store::Store;
use crate::watch::Watch;
use endpoints::Endpoints;
use history_reader::RecentChanges;
use layout::Layout;
use proto::{KeyValue, RangeResponse, TxnRequest, TxnResponse};
use read_index::ReadIndex;
use shared::{Outcomes, Shared};
use writer::Writer;

/// A store in an etcd cluster. Any number of processes may have it open.
pub struct EtcdStore {
    shared: Arc<Shared>,
    read_index: ReadIndex,
    writer: Arc<Writer>,
    /// Bounds the writes under way.
    places: Arc<Semaphore>,
    /// Aborted on drop.
    _tasks: JoinSet<()>,
}

impl EtcdStore {
    /// Opens the store below the prefix, or makes it. Waits until the memory is current.
    ///
    /// Errors: `Unavailable` when no member answers in time; `InvalidOptions` for a bad endpoint or prefix; `InvalidFormat` for
    /// foreign or newer data under the prefix; `Backend` when etcd rejects a request.
    pub async fn open(options: EtcdOptions) -> Result<Arc<Self>, Error> {
        if !options.prefix.ends_with('/') {
            return Err(Error::InvalidOptions(format!("the prefix {:?} in etcd must end with a slash", options.prefix)));
        }
        let endpoints = Endpoints::new(&options)?;
        let format = found_or_made(&endpoints, &options).await?;
        let layout = Layout::parse(&options.prefix, &format.value)?;
        let memory = SharedMemory::new(Memory::new(0, 0, Vec::new()));
        let shared = Arc::new(Shared {
            endpoints,
            layout,
            format,
            memory,
            history: options.history(),
            clock: options.clock,
            newest: watch::Sender::new(0),
            stalled: Notify::new(),
            outcomes: Outcomes::default(),
            grown: Notify::new(),
        });
        let position = follower::load(&shared).await?;
        let (read_index, serve) = ReadIndex::new(shared.clone());
        let mut tasks = JoinSet::new();
        tasks.spawn(follower::follow(shared.clone(), position));
        tasks.spawn(serve);
        tasks.spawn(compact_regularly(shared.clone()));
        let store = EtcdStore {
            shared,
            read_index,
            writer: Arc::new(Writer::new(options.instance)),
            places: Arc::new(Semaphore::new(WRITES_UNDER_WAY)),
            _tasks: tasks,
        };
        let newest = store.read_index.newest().await?;
        store.shared.reached(newest, REPLAY_DEADLINE).await?;
        Ok(Arc::new(store))
    }

    /// Makes reads current: what was acknowledged to anybody before this call is in the memory, and was handed to watchers, when it
    /// returns.
    async fn catch_up(&self) -> Result<(), Error> {
        let newest = self.read_index.newest().await?;
        self.shared.reached(newest, READ_DEADLINE).await
    }

    /// For revisions that another server may have given out.
    async fn catch_up_to(&self, revision: Revision) -> Result<(), Error> {
        if self.shared.memory.read().newest() >= revision { Ok(()) } else { self.catch_up().await }
    }
}

impl Drop for EtcdStore {
    fn drop(&mut self) {
        self.shared.memory.write().close();
    }
}

/// The format key below the prefix.
async fn found_or_made(endpoints: &Endpoints, options: &EtcdOptions) -> Result<KeyValue, Error> {
    let key = layout::format_key(&options.prefix);
    loop {
        let answer: Option<RangeResponse> = endpoints.read(proto::RANGE, layout::get(key.clone()), OPEN_DEADLINE).await?;
        let answer = answer.unwrap_or_default();
        if let Some(pair) = answer.kvs.first() {
            return Ok(pair.clone());
        }
        if !options.make {
            return Err(Error::InvalidOptions(format!("there is no store below {}: see --etcd-prefix", options.prefix)));
        }
        let present = u64::try_from(proto::revision(answer.header.as_ref())).unwrap_or(0);
        let offset = options.first_revision.saturating_sub(present);
        let newest = Layout::new(&options.prefix, offset).newest();
        let request = TxnRequest {
            compare: vec![layout::unchanged(key.clone(), 0)],
            success: vec![
                layout::put(key.clone(), layout::format_text(offset, &options.instance).into()),
                layout::put(newest, Bytes::new()),
            ],
            failure: Vec::new(),
        };
        // Whoever made it, the next look finds it.
        let _: Option<TxnResponse> = endpoints.read(proto::TXN, request, OPEN_DEADLINE).await?;
    }
}

async fn compact_regularly(shared: Arc<Shared>) {
    let mut ticks = interval(COMPACT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Not at once: a new store has no history, and would take that of its neighbours on the same etcd.
    ticks.reset();
    loop {
        tokio::select! {
            biased;
            _ = ticks.tick() => {}
            () = shared.grown.notified() => {}
        }
        let oldest = {
            let mut memory = shared.memory.write();
            memory.evict(&shared.history, shared.now(), 0);
            memory.compacted()
        };
        match follower::compact(&shared, shared.layout.etcd_revision(oldest)).await {
            Ok(()) => {}
            Err(error @ Error::Unavailable(_)) => tracing::debug!(%error, "etcd was not compacted"),
            Err(error) => tracing::warn!(%error, "etcd refuses to be compacted, and grows until it is full"),
        }
    }
}

#[async_trait::async_trait]
impl Store for EtcdStore {
    async fn revision(&self) -> Result<Revision, Error> {
        self.catch_up().await?;
        self.shared.memory.read().revision()
    }

    async fn get(&self, key: &str) -> Result<(Option<Entry>, Revision), Error> {
        self.catch_up().await?;
        let memory = self.shared.memory.read();
        let revision = memory.revision()?;
        Ok((memory.entry(key).cloned(), revision))
    }

    async fn list(&self, prefix: &str, start: Option<&str>, limit: usize, at: Option<Revision>) -> Result<Page, Error> {
        match at {
            Some(revision) => self.catch_up_to(revision).await?,
            None => self.catch_up().await?,
        }
        self.shared.memory.read().list(prefix, start, limit, at, &Past::new())
    }

    async fn commit(&self, transaction: Transaction) -> Result<Committed, Error> {
        let place = self.places.clone().acquire_owned().await.map_err(|_| Error::Closed)?;
        let (shared, writer) = (self.shared.clone(), self.writer.clone());
        // In a task of its own, so that a caller that goes away does not leave a write in between.
        let (caller, _waits) = oneshot::channel();
        let write = tokio::spawn(async move {
            let outcome = writer.commit(&shared, &transaction, &caller).await;
            drop(place);
            outcome
        });
        write.await.unwrap_or(Err(Error::Closed))
    }

    async fn watch(&self, prefix: &str, after: Revision) -> Result<Watch, Error> {
        self.catch_up_to(after).await?;
        let mut memory = self.shared.memory.write();
        memory.check_known(after)?;
        let through = memory.newest();
        let live = memory.watch(prefix, through)?;
        Ok(if after < through { live.after(RecentChanges::new(&self.shared.memory, prefix, after, through)) } else { live })
    }

    async fn compact(&self, revision: Revision) -> Result<(), Error> {
        self.catch_up().await?;
        let oldest = {
            let mut memory = self.shared.memory.write();
            memory.compact(revision);
            memory.compacted()
        };
        follower::compact(&self.shared, self.shared.layout.etcd_revision(oldest)).await
    }

    fn held(&self, directory: &str) -> Held {
        self.shared.memory.read().held(directory)
    }

    fn size(&self, key: &str) -> usize {
        self.shared.memory.read().size(key)
    }
}
