//! The receiving end of a watch.
//!
//! A watch replays history in bounded batches and then delivers live changes, each exactly once and
//! in order.

use std::{
    future::poll_fn,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use tokio::sync::mpsc::{self, error::TryRecvError};

use crate::{
    error::Error,
    history::memory_bytes,
    model::{Change, Entry, Revision},
};

/// The number of changes per history read, extended to the end of a transaction.
pub(crate) const CHANGES_PER_READ: usize = 128;

/// The size of a replay batch, extended to the end of a transaction. The server encodes each batch
/// for a single watcher and buffers it until the client reads.
pub(crate) const BYTES_PER_READ: usize = 256 << 10;

/// One item of a watch: changes shared by all watchers of a prefix, or the error that ends the
/// watch.
pub type WatchBatch = Result<Arc<[Change]>, Error>;

/// Selects the entries in which a field has one value. Watchers are indexed by it, so a change
/// costs nothing for those that it does not concern.
#[derive(Debug, Clone)]
pub struct WatchFilter {
    /// The name of the field. Filters on the same field must have the same `extract`.
    pub field: &'static str,
    /// Returns the field's value. It must be fast, because it runs while readers are blocked.
    pub extract: fn(&Entry) -> Option<&str>,
    /// The value to select.
    pub value: String,
}

/// A batch of historical changes for one watcher.
#[derive(Default)]
pub(crate) struct ReplayBatch {
    pub(crate) changes: Vec<Change>,
    bytes: usize,
}

impl ReplayBatch {
    /// Returns whether a change at `revision` must start a new batch.
    pub(crate) fn is_full_before(&self, revision: Revision) -> bool {
        self.bytes >= BYTES_PER_READ
            && self.changes.last().is_some_and(|last| last.revision != revision)
    }

    pub(crate) fn push(&mut self, change: Change) {
        self.bytes += memory_bytes(&change);
        self.changes.push(change);
    }
}

/// Reads the history that precedes a watch's live changes.
pub(crate) trait HistorySource: std::fmt::Debug + Send {
    /// Returns the next whole transactions, or `None` at the end. A batch may be empty even though
    /// more follow.
    fn read(&mut self) -> Option<Result<Vec<Change>, Error>>;
}

/// Batches of changes in order; changes of one transaction are never split over two batches. Ends
/// after an `Err`, or when the store closes.
#[derive(Debug)]
pub struct Watch {
    history: Option<Box<dyn HistorySource>>,
    /// `None` after the history replay has failed.
    live: Option<Arc<Mutex<mpsc::Receiver<WatchBatch>>>>,
}

/// The writer's weak handle to a watcher's buffered batches.
#[derive(Debug)]
pub(crate) struct BacklogHandle(Weak<Mutex<mpsc::Receiver<WatchBatch>>>);

impl BacklogHandle {
    /// Discards the buffered batches and calls `send_error` with the revision before the first one,
    /// if any. The receiver is locked throughout, so it cannot mistake the empty buffer for being
    /// up to date.
    pub(crate) fn discard(&self, send_error: impl FnOnce(Option<Revision>)) {
        let Some(live) = self.0.upgrade() else { return };
        let mut live = live.lock();
        let before = live.try_recv().ok().and_then(|first| Some(first.ok()?.first()?.revision - 1));
        while live.try_recv().is_ok() {}
        send_error(before);
    }
}

impl From<mpsc::Receiver<WatchBatch>> for Watch {
    fn from(live: mpsc::Receiver<WatchBatch>) -> Self {
        Watch { history: None, live: Some(Arc::new(Mutex::new(live))) }
    }
}

impl Watch {
    /// Replays `history` before the live changes.
    pub(crate) fn with_history(self, history: impl HistorySource + 'static) -> Self {
        Watch { history: Some(Box::new(history)), ..self }
    }

    pub(crate) fn backlog(&self) -> BacklogHandle {
        BacklogHandle(self.live.as_ref().map(Arc::downgrade).unwrap_or_default())
    }

    /// Returns the next batch, or `None` when the watch has ended. This method is cancel safe.
    pub async fn recv(&mut self) -> Option<WatchBatch> {
        while let Some(history) = &mut self.history {
            // Yield so that a long replay does not starve other tasks.
            tokio::task::yield_now().await;
            match history.read() {
                Some(Ok(batch)) if batch.is_empty() => {}
                Some(batch) => return Some(self.close_on_error(batch)),
                None => self.history = None,
            }
        }
        let live = self.live.as_ref()?;
        poll_fn(|context| live.lock().poll_recv(context)).await
    }

    /// Returns whether the history replay has finished.
    pub fn is_live(&self) -> bool {
        self.history.is_none()
    }

    /// Returns the next batch without waiting.
    ///
    /// # Errors
    ///
    /// Returns `Empty` if no batch is ready, and `Disconnected` if the watch has ended.
    pub fn try_recv(&mut self) -> Result<WatchBatch, TryRecvError> {
        while let Some(history) = &mut self.history {
            match history.read() {
                Some(Ok(batch)) if batch.is_empty() => {}
                Some(batch) => return Ok(self.close_on_error(batch)),
                None => self.history = None,
            }
        }
        self.live.as_ref().ok_or(TryRecvError::Disconnected)?.lock().try_recv()
    }

    /// Ends the watch if the history read failed.
    fn close_on_error(&mut self, history: Result<Vec<Change>, Error>) -> WatchBatch {
        if history.is_err() {
            self.history = None;
            self.live = None;
        }
        history.map(Into::into)
    }
}
