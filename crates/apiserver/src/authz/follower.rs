//! A view of a part of the store that is brought up to date when somebody asks.
//!
//! In: a prefix, the store. Out: every entry of the first look, then every change, in order. Never: a task of its own, a view that lacks a
//! change which was acknowledged before the question: the store hands changes to watchers before it shows their revision. When the watch
//! overflows, the next question looks at everything again.

use piecework_store::{Entry, Error as StoreError, Watch};
use tokio::sync::{MappedMutexGuard, Mutex, MutexGuard, mpsc::error::TryRecvError};

use crate::{error::Outcome, storage::Storage};

/// What is built from the entries.
pub(crate) trait View {
    /// Forgets everything.
    fn clear(&mut self);
    /// The present state of a key; None: it is gone.
    fn set(&mut self, storage: &Storage, key: &str, entry: Option<&Entry>);
}

/// One view for all who ask.
pub(crate) struct Follower<V> {
    prefix: String,
    followed: Mutex<Followed<V>>,
}

struct Followed<V> {
    watch: Option<Watch>,
    view: V,
}

impl<V: View + Default> Follower<V> {
    pub(crate) fn new(prefix: &str) -> Self {
        Follower { prefix: prefix.to_owned(), followed: Mutex::new(Followed { watch: None, view: V::default() }) }
    }

    /// The view as it is now.
    pub(crate) async fn view(&self, storage: &Storage) -> Outcome<MappedMutexGuard<'_, V>> {
        // Where other servers write to the same store, this waits until their changes are here: many at once, so before the lock.
        storage.store.revision().await?;
        let mut followed = self.followed.lock().await;
        followed.catch_up(storage, &self.prefix).await?;
        Ok(MutexGuard::map(followed, |followed| &mut followed.view))
    }

    /// Takes in the changes that wait for the next question, and hold their objects meanwhile. An error shows at that question.
    pub(crate) async fn keep_up(&self, storage: &Storage) {
        let mut followed = self.followed.lock().await;
        if followed.watch.is_some() {
            let _ = followed.catch_up(storage, &self.prefix).await;
        }
    }
}

impl<V: View> Followed<V> {
    async fn catch_up(&mut self, storage: &Storage, prefix: &str) -> Outcome<()> {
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

    use piecework_store::{Committed, EmbeddedStore, Held, Page, Revision, Store, Transaction};
    use tokio::sync::Barrier;

    use super::*;
    use crate::{
        ApiServer, Options,
        authz::rbac::{PREFIX, Rbac},
    };

    /// Tells its revision only when two ask at the same time, once there is a barrier.
    struct InPairs {
        store: Arc<EmbeddedStore>,
        two: OnceLock<Barrier>,
    }

    #[async_trait::async_trait]
    impl Store for InPairs {
        async fn revision(&self) -> Result<Revision, StoreError> {
            if let Some(two) = self.two.get() {
                two.wait().await;
            }
            self.store.revision().await
        }
        async fn get(&self, key: &str) -> Result<(Option<Entry>, Revision), StoreError> {
            self.store.get(key).await
        }
        async fn list(&self, prefix: &str, start: Option<&str>, limit: usize, at: Option<Revision>) -> Result<Page, StoreError> {
            self.store.list(prefix, start, limit, at).await
        }
        async fn commit(&self, transaction: Transaction) -> Result<Committed, StoreError> {
            self.store.commit(transaction).await
        }
        async fn watch(&self, prefix: &str, after: Revision) -> Result<Watch, StoreError> {
            self.store.watch(prefix, after).await
        }
        async fn compact(&self, revision: Revision) -> Result<(), StoreError> {
            self.store.compact(revision).await
        }
        fn held(&self, directory: &str) -> Held {
            self.store.held(directory)
        }
        fn size(&self, key: &str) -> usize {
            self.store.size(key)
        }
    }

    #[tokio::test]
    async fn nobody_waits_for_another_ones_round_trip() {
        let server = crate::tests::server().await;
        let store = Arc::new(InPairs { store: server.store.clone(), two: OnceLock::new() });
        let options = Options {
            store: store.clone(),
            advertise: String::new(),
            kubelet_client: server.pki.client_config("x", &[]).unwrap(),
            token_key: server.pki.token_key().unwrap(),
        };
        let api = ApiServer::new(options).await.unwrap();
        assert!(store.two.set(Barrier::new(2)).is_ok());
        let rules = Follower::<Rbac>::new(PREFIX);
        let ask = || async { rules.view(&api.storage).await.is_ok() };
        // Time passes only when everybody waits.
        tokio::time::pause();
        let both = tokio::time::timeout(Duration::from_secs(1), async { tokio::join!(ask(), ask()) }).await;
        assert_eq!(both.ok(), Some((true, true)));
    }
}
