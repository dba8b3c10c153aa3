//! The etcd backend, which several servers can share.
//!
//! Reads are linearizable and served from an in-memory cache: each one gets the latest revision
//! from etcd and waits until the cache has reached it. Values have no leases, and background tasks
//! stop when the store is dropped.
//!
//! Every transaction also writes its ID to the key `newest`. That key's revision is the read index,
//! because etcd's own revision also counts writes outside the prefix. The ID lets a writer
//! determine whether an attempt that got no response was applied.

mod endpoints;
mod follower;
mod group_commit;
mod history_reader;
mod layout;
mod options;
mod read_index;
mod read_scope;
mod shared;
mod writer;

pub mod proto;

#[cfg(test)]
mod tests;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use endpoints::Endpoints;
use group_commit::GroupCommitter;
use history_reader::CachedHistoryReader;
use layout::{KeyLayout, LAYOUT_VERSION, StoreFormat};
pub use options::{COMPACT_INTERVAL, DEFAULT_PREFIX, EtcdOptions, EtcdTls};
use options::{MAX_CONCURRENT_WRITES, OPEN_DEADLINE, READ_DEADLINE, REPLAY_DEADLINE};
use proto::{KeyValue, RangeResponse, TxnRequest, TxnResponse};
use read_index::ReadIndex;
pub use read_scope::with_read_scope;
use shared::{EtcdState, TransactionTracker};
use tokio::{
    sync::{Notify, Semaphore, oneshot, watch},
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval},
};

use crate::{
    cache::{Cache, PreviousStates, SharedCache},
    error::Error,
    model::{Committed, Entry, Op, Page, Revision, StoreUsage, Transaction},
    store::{Store, reject_duplicate_keys},
    term_index::TermExtractor,
    watch::{Watch, WatchFilter},
};

/// A store in an etcd cluster. Any number of processes may have it open.
pub struct EtcdStore {
    shared: Arc<EtcdState>,
    read_index: ReadIndex,
    groups: GroupCommitter,
    /// Limits concurrent writes.
    write_permits: Arc<Semaphore>,
    /// Aborted on drop.
    _tasks: JoinSet<()>,
}

impl EtcdStore {
    /// Opens or creates the store under the prefix, and waits until the cache is up to date.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Unavailable`] if no member responds in time, [`Error::InvalidOptions`] for
    /// a bad endpoint or prefix, [`Error::InvalidFormat`] for foreign or newer data under the
    /// prefix, and [`Error::Backend`] if etcd rejects a request.
    pub async fn open(options: EtcdOptions) -> Result<Arc<Self>, Error> {
        if !options.prefix.ends_with('/') {
            return Err(Error::InvalidOptions(format!(
                "the prefix {:?} in etcd must end with a slash",
                options.prefix
            )));
        }
        let endpoints = Endpoints::new(&options)?;
        let (format, layout) = prepare_store(&endpoints, &options).await?;
        let cache = SharedCache::new(Cache::new(0, 0, Vec::new()));
        let shared = Arc::new(EtcdState {
            endpoints,
            layout,
            format,
            cache,
            history_limits: options.history_limits(),
            clock: options.clock,
            cached_revision: watch::Sender::new(0),
            stalled: Notify::new(),
            tracker: Arc::new(TransactionTracker::new(options.instance)),
            acknowledged: AtomicU64::new(0),
            compaction_due: Notify::new(),
        });
        let position = follower::load(&shared).await?;
        let (read_index, serve) = ReadIndex::new(shared.clone());
        let mut tasks = JoinSet::new();
        tasks.spawn(follower::follow(shared.clone(), position));
        tasks.spawn(serve);
        let (groups, commit_groups) = GroupCommitter::new(shared.clone());
        tasks.spawn(commit_groups);
        tasks.spawn(compact_periodically(shared.clone()));
        let store = EtcdStore {
            shared,
            read_index,
            groups,
            write_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_WRITES)),
            _tasks: tasks,
        };
        let newest = store.read_index.fetch().await?;
        store.shared.wait_for_revision(newest, REPLAY_DEADLINE).await?;
        Ok(Arc::new(store))
    }

    /// Waits until every write acknowledged before this call, by any server, is in the cache and
    /// published to watchers.
    async fn catch_up(&self) -> Result<(), Error> {
        let newest = self.read_index.fetch().await?;
        self.shared.wait_for_revision(newest, READ_DEADLINE).await
    }

    /// Catches up, unless the current request already has (see [`with_read_scope`]).
    async fn prepare_read(&self) -> Result<(), Error> {
        if read_scope::has_caught_up() {
            return self.catch_up_to(self.shared.acknowledged.load(Ordering::SeqCst)).await;
        }
        self.catch_up().await?;
        read_scope::record_catch_up();
        Ok(())
    }

    async fn write(&self, ops: Vec<Op>) -> Result<Committed, Error> {
        let permit = self.write_permits.clone().acquire_owned().await.map_err(|_| Error::Closed)?;
        let start = Instant::now();
        if let Some(revision) = self.groups.try_commit(&ops).await? {
            return Ok(Committed { revision });
        }
        let shared = self.shared.clone();
        // Spawn a task so that cancelling the caller does not interrupt an attempt.
        let (caller, _cancel_guard) = oneshot::channel();
        let write = tokio::spawn(async move {
            let outcome = writer::commit(&shared, &ops, start, &caller).await;
            drop(permit);
            outcome
        });
        write.await.unwrap_or(Err(Error::Closed))
    }

    /// Catches up if the cache is behind `revision`, which another server may have issued.
    async fn catch_up_to(&self, revision: Revision) -> Result<(), Error> {
        if self.shared.cache.read().latest_revision() >= revision {
            Ok(())
        } else {
            self.catch_up().await
        }
    }
}

impl Drop for EtcdStore {
    fn drop(&mut self) {
        self.shared.cache.write().close();
    }
}

/// Returns the format key and the layout, creating the store if the options allow it.
///
/// A store with layout version 1 is converted by rewriting only its format key: its values are text
/// without distances, which is still valid. All revisions increase, and servers that have the store
/// open stop, because their writes are conditional on that key.
async fn prepare_store(
    endpoints: &Endpoints,
    options: &EtcdOptions,
) -> Result<(KeyValue, KeyLayout), Error> {
    let key = layout::format_key(&options.prefix);
    loop {
        let response: Option<RangeResponse> =
            endpoints.read(proto::RANGE, layout::get(key.clone()), OPEN_DEADLINE).await?;
        let response = response.unwrap_or_default();
        let (offset, expected) = if let Some(pair) = response.kvs.first() {
            let StoreFormat { version, offset } = StoreFormat::parse(&options.prefix, &pair.value)?;
            if version == LAYOUT_VERSION {
                return Ok((pair.clone(), KeyLayout::new(&options.prefix, offset)));
            }
            if !options.convert_layout {
                return Err(Error::InvalidFormat(format!(
                    "the store under {} has the older layout {version}; upgrade its servers first, \
                     or use the release that they run",
                    options.prefix
                )));
            }
            tracing::warn!(version, "converting the store in etcd; upgrade all other servers");
            (offset, pair.mod_revision)
        } else if options.create_if_missing {
            let current = u64::try_from(proto::revision(response.header.as_ref())).unwrap_or(0);
            (options.first_revision.saturating_sub(current), 0)
        } else {
            return Err(Error::InvalidOptions(format!(
                "no store found under {}; check --etcd-prefix",
                options.prefix
            )));
        };
        let newest = KeyLayout::new(&options.prefix, offset).newest_key();
        let request = TxnRequest {
            compare: vec![layout::require_mod_revision(key.clone(), expected)],
            success: vec![
                layout::put(key.clone(), layout::format_value(offset, &options.instance).into()),
                layout::put(newest, Bytes::new()),
            ],
            failure: Vec::new(),
        };
        // The next iteration finds the key, whichever server wrote it.
        let _: Option<TxnResponse> = endpoints.read(proto::TXN, request, OPEN_DEADLINE).await?;
    }
}

async fn compact_periodically(shared: Arc<EtcdState>) {
    let mut ticks = interval(COMPACT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Skip the immediate tick. A new store has no history and would compact that of other stores in
    // the same etcd.
    ticks.reset();
    loop {
        tokio::select! {
            biased;
            _ = ticks.tick() => {}
            () = shared.compaction_due.notified() => {}
        }
        let oldest = {
            let mut cache = shared.cache.write();
            cache.evict(&shared.history_limits, shared.now(), 0);
            cache.compacted()
        };
        match follower::compact(&shared, shared.layout.to_etcd_revision(oldest)).await {
            Ok(()) => {}
            Err(error @ Error::Unavailable(_)) => tracing::debug!(%error, "failed to compact etcd"),
            Err(error) => {
                tracing::warn!(
                    %error,
                    "etcd rejected a compaction; its database will grow until it is full"
                )
            }
        }
    }
}

#[async_trait::async_trait]
impl Store for EtcdStore {
    async fn revision(&self) -> Result<Revision, Error> {
        self.prepare_read().await?;
        self.shared.cache.read().revision()
    }

    async fn get(&self, key: &str) -> Result<(Option<Entry>, Revision), Error> {
        self.prepare_read().await?;
        let cache = self.shared.cache.read();
        let revision = cache.revision()?;
        Ok((cache.entry(key).cloned(), revision))
    }

    async fn list(
        &self,
        prefix: &str,
        start: Option<&str>,
        limit: usize,
        at_revision: Option<Revision>,
    ) -> Result<Page, Error> {
        match at_revision {
            Some(revision) => self.catch_up_to(revision).await?,
            None => self.prepare_read().await?,
        }
        self.shared.cache.read().list(prefix, start, limit, at_revision, &PreviousStates::new())
    }

    fn add_index(&self, prefix: &str, extract: TermExtractor) {
        self.shared.cache.write().add_index(prefix, extract);
    }

    async fn list_by_term(&self, prefix: &str, term: &[u8]) -> Result<Option<Page>, Error> {
        self.prepare_read().await?;
        self.shared.cache.read().list_by_term(prefix, term)
    }

    async fn commit(&self, transaction: Transaction) -> Result<Committed, Error> {
        reject_duplicate_keys(&transaction.ops)?;
        read_scope::record_commit();
        let committed = self.write(transaction.ops).await?;
        self.shared.acknowledged.fetch_max(committed.revision, Ordering::SeqCst);
        Ok(committed)
    }

    async fn watch_filtered(
        &self,
        prefix: &str,
        filter: Option<&WatchFilter>,
        after: Revision,
    ) -> Result<Watch, Error> {
        self.catch_up_to(after).await?;
        let mut cache = self.shared.cache.write();
        cache.check_available(after)?;
        let through = cache.latest_revision();
        let live = cache.watch(prefix, filter, through)?;
        Ok(if after < through {
            live.with_history(CachedHistoryReader::new(&self.shared.cache, prefix, after, through))
        } else {
            live
        })
    }

    async fn compact(&self, revision: Revision) -> Result<(), Error> {
        self.catch_up().await?;
        let oldest = {
            let mut cache = self.shared.cache.write();
            cache.compact(revision);
            cache.compacted()
        };
        follower::compact(&self.shared, self.shared.layout.to_etcd_revision(oldest)).await
    }

    fn usage(&self, directory: &str) -> StoreUsage {
        self.shared.cache.read().usage(directory)
    }

    fn size(&self, key: &str) -> usize {
        self.shared.cache.read().size(key)
    }
}
