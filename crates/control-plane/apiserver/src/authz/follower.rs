//! Maintains an in-memory view of a store prefix, updated on demand.
//!
//! Each read drains a watch first, so no background task is needed. The store delivers changes to
//! watchers before it publishes their revision, so the view includes every write acknowledged
//! before the read. If the watch overflows, the view is rebuilt from a new list.

use piecework_store::{Entry, Error as StoreError, Watch};
use tokio::sync::{MappedMutexGuard, Mutex, MutexGuard, mpsc::error::TryRecvError};

use crate::{error::ApiResult, storage::Storage};

/// State derived from store entries.
pub(crate) trait View {
    /// Removes all state.
    fn clear(&mut self);
    /// Records the current entry for `key`. `None` means that it was deleted.
    fn set(&mut self, storage: &Storage, key: &str, entry: Option<&Entry>);
}

/// A shared view that follows the store.
pub(crate) struct Follower<V> {
    prefix: String,
    state: Mutex<FollowerState<V>>,
}

struct FollowerState<V> {
    watch: Option<Watch>,
    view: V,
}

impl<V: View + Default> Follower<V> {
    pub(crate) fn new(prefix: &str) -> Self {
        Follower {
            prefix: prefix.to_owned(),
            state: Mutex::new(FollowerState { watch: None, view: V::default() }),
        }
    }

    /// Returns the up-to-date view.
    pub(crate) async fn view(&self, storage: &Storage) -> ApiResult<MappedMutexGuard<'_, V>> {
        // With a shared store, this waits for other servers' writes to arrive. It runs before the
        // lock is taken so that callers wait concurrently.
        storage.store.revision().await?;
        let mut state = self.state.lock().await;
        state.catch_up(storage, &self.prefix).await?;
        Ok(MutexGuard::map(state, |state| &mut state.view))
    }

    /// Applies queued changes to release the objects they retain. Errors surface on the next call
    /// to `view`.
    pub(crate) async fn refresh(&self, storage: &Storage) {
        let mut state = self.state.lock().await;
        if state.watch.is_some() {
            let _ = state.catch_up(storage, &self.prefix).await;
        }
    }
}

impl<V: View> FollowerState<V> {
    async fn catch_up(&mut self, storage: &Storage, prefix: &str) -> ApiResult<()> {
        loop {
            let watch = match &mut self.watch {
                Some(watch) => watch,
                None => {
                    let page = storage.store.list(prefix, None, 0, None).await?;
                    let watch = storage.store.watch(prefix, page.revision).await?;
                    self.view.clear();
                    for entry in &page.entries {
                        self.view.set(storage, &entry.key, Some(entry));
                    }
                    self.watch.insert(watch)
                }
            };
            match watch.try_recv() {
                Ok(Ok(changes)) => {
                    for change in changes.iter() {
                        self.view.set(storage, &change.key, change.entry.as_ref());
                    }
                }
                Err(TryRecvError::Empty) => return Ok(()),
                Err(TryRecvError::Disconnected) => {
                    self.watch = None;
                    return Err(StoreError::Closed.into());
                }
                Ok(Err(StoreError::Compacted { .. })) => self.watch = None,
                Ok(Err(error)) => {
                    self.watch = None;
                    return Err(error.into());
                }
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::{
        sync::{Arc, OnceLock},
        time::Duration,
    };

    use piecework_store::{
        Committed, EmbeddedStore, Page, Revision, Store, StoreUsage, Transaction, WatchFilter,
    };
    use tokio::sync::Barrier;

    use super::*;
    use crate::{
        ApiServer, Options,
        authz::rbac::{PREFIX, Rbac},
    };

    /// A store whose `revision` blocks until two callers are waiting, once the barrier is set.
    struct BarrierStore {
        store: Arc<EmbeddedStore>,
        barrier: OnceLock<Barrier>,
    }

    #[async_trait::async_trait]
    impl Store for BarrierStore {
        async fn revision(&self) -> Result<Revision, StoreError> {
            if let Some(barrier) = self.barrier.get() {
                barrier.wait().await;
            }
            self.store.revision().await
        }
        async fn get(&self, key: &str) -> Result<(Option<Entry>, Revision), StoreError> {
            self.store.get(key).await
        }
        async fn list(
            &self,
            prefix: &str,
            start: Option<&str>,
            limit: usize,
            revision: Option<Revision>,
        ) -> Result<Page, StoreError> {
            self.store.list(prefix, start, limit, revision).await
        }
        async fn commit(&self, transaction: Transaction) -> Result<Committed, StoreError> {
            self.store.commit(transaction).await
        }
        async fn watch_filtered(
            &self,
            prefix: &str,
            filter: Option<&WatchFilter>,
            after: Revision,
        ) -> Result<Watch, StoreError> {
            self.store.watch_filtered(prefix, filter, after).await
        }
        async fn compact(&self, revision: Revision) -> Result<(), StoreError> {
            self.store.compact(revision).await
        }
        fn usage(&self, directory: &str) -> StoreUsage {
            self.store.usage(directory)
        }
        fn size(&self, key: &str) -> usize {
            self.store.size(key)
        }
    }

    #[tokio::test]
    async fn readers_wait_for_revision_concurrently() {
        let server = crate::tests::server().await;
        let store =
            Arc::new(BarrierStore { store: server.store.clone(), barrier: OnceLock::new() });
        let options = Options {
            store: store.clone(),
            advertise: String::new(),
            kubelet_client: server.pki.build_client_config("x", &[]).unwrap(),
            token_key: server.pki.load_token_key().unwrap(),
        };
        let api = ApiServer::new(options).await.unwrap();
        assert!(store.barrier.set(Barrier::new(2)).is_ok());
        let rules = Follower::<Rbac>::new(PREFIX);
        let read_view = || async { rules.view(&api.storage).await.is_ok() };
        // Paused time advances only when all tasks are blocked.
        tokio::time::pause();
        let results = tokio::time::timeout(Duration::from_secs(1), async {
            tokio::join!(read_view(), read_view())
        })
        .await;
        assert_eq!(results.ok(), Some((true, true)));
    }
}
