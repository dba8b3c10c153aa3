//! Helps derived state to follow the store.
//!
//! Readers [`drain`] a watch after asking for the store's revision, so they see every acknowledged
//! write. A background task does the same after changes, so that little is left for them.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use futures::future::select_all;
use piecework_store::{Change, Error as StoreError, Watch};
use tokio::{sync::mpsc::error::TryRecvError, time::sleep};

use super::Storage;

/// How long changes are collected. Versions that are replaced within it are never decoded.
const REFRESH_DELAY: Duration = Duration::from_millis(250);

/// Returns the changes that have arrived, or `None` if the watch has ended and some may be lost.
pub(crate) fn drain(watch: &mut Watch) -> Option<Vec<Change>> {
    let mut changes = Vec::new();
    loop {
        match watch.try_recv() {
            Ok(batch) => changes.extend_from_slice(&batch.ok()?),
            Err(error) => return (error == TryRecvError::Empty).then_some(changes),
        }
    }
}

/// Calls `refresh` soon, and again after changes under `prefixes`, until `state` is dropped.
pub(crate) fn spawn_refresher<T, F>(
    storage: &Arc<Storage>,
    prefixes: &'static [&'static str],
    state: Weak<T>,
    refresh: fn(Arc<T>) -> F,
) where
    T: Send + Sync + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    let storage = Arc::downgrade(storage);
    tokio::spawn(async move {
        let mut watches = Vec::new();
        loop {
            sleep(REFRESH_DELAY).await;
            watches.retain_mut(|watch| drain(watch).is_some());
            if watches.len() < prefixes.len() {
                watches = match open_watches(&storage, prefixes).await {
                    Ok(watches) => watches,
                    Err(StoreError::Closed) => return,
                    Err(_) => continue,
                };
            }
            let Some(state) = state.upgrade() else { return };
            refresh(state).await;
            let mut arrivals = Vec::new();
            for watch in &mut watches {
                arrivals.push(Box::pin(watch.recv()));
            }
            let _ = select_all(arrivals).await;
        }
    });
}

async fn open_watches(
    storage: &Weak<Storage>,
    prefixes: &'static [&'static str],
) -> Result<Vec<Watch>, StoreError> {
    let storage = storage.upgrade().ok_or(StoreError::Closed)?;
    let revision = storage.store.revision().await?;
    let mut watches = Vec::new();
    for prefix in prefixes {
        watches.push(storage.store.watch(prefix, revision).await?);
    }
    Ok(watches)
}
