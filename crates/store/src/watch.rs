//! What a watcher holds: first what was before it came, then what happens.
//!
//! In: what was before, read some at a time, and batches of the store's writer. Out: batches in order. Never: a change twice, or a newer
//! one before all older ones; a long past at once.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use tokio::sync::mpsc::{self, error::TryRecvError};

use crate::error::Error;
use crate::history::held_bytes;
use crate::model::{Change, Revision};
use crate::store::Batch;

/// Changes read at a time, and the rest of the last one's transaction.
pub(crate) const CHANGES_PER_READ: usize = 128;

/// Bytes of the past that a watcher gets at a time, and the rest of the last transaction. Its server encodes them for it alone, and keeps
/// that until the client reads.
pub(crate) const BYTES_PER_READ: usize = 256 << 10;

/// Changes of the past that go to a watcher together.
#[derive(Default)]
pub(crate) struct Portion {
    pub(crate) changes: Vec<Change>,
    bytes: usize,
}

impl Portion {
    /// Whether a change of this revision belongs to the next one.
    pub(crate) fn is_full_before(&self, revision: Revision) -> bool {
        self.bytes >= BYTES_PER_READ && self.changes.last().is_some_and(|last| last.revision != revision)
    }

    pub(crate) fn push(&mut self, change: Change) {
        self.bytes += held_bytes(&change);
        self.changes.push(change);
    }
}

/// Reads what was before a watch's live part.
pub(crate) trait Earlier: std::fmt::Debug + Send {
    /// The next changes, whole transactions of them; possibly none although more follow. None: that was all.
    fn read(&mut self) -> Option<Result<Vec<Change>, Error>>;
}

/// Batches of changes in order; changes of one transaction are never split over two batches. Ends after an `Err`, or when the store closes.
#[derive(Debug)]
pub struct Watch {
    past: Option<Box<dyn Earlier>>,
    /// None after an error that the past ended with.
    live: Option<Arc<Mutex<mpsc::Receiver<Batch>>>>,
}

/// The writer's hold on what waits for a watcher.
#[derive(Debug)]
pub(crate) struct Backlog(Weak<Mutex<mpsc::Receiver<Batch>>>);

impl Backlog {
    /// Throws it away. `last_word` gets the revision before its first change, if it had any. Until that has returned the receiver finds
    /// nothing out: it would take the silence for being up to date.
    pub(crate) fn discard(&self, last_word: impl FnOnce(Option<Revision>)) {
        let Some(live) = self.0.upgrade() else { return };
        let mut live = lock(&live);
        let before = live.try_recv().ok().and_then(|first| Some(first.ok()?.first()?.revision - 1));
        while live.try_recv().is_ok() {}
        last_word(before);
    }
}

fn lock(live: &Mutex<mpsc::Receiver<Batch>>) -> MutexGuard<'_, mpsc::Receiver<Batch>> {
    live.lock().unwrap_or_else(PoisonError::into_inner)
}

impl From<mpsc::Receiver<Batch>> for Watch {
    fn from(live: mpsc::Receiver<Batch>) -> Self {
        Watch { past: None, live: Some(Arc::new(Mutex::new(live))) }
    }
}

impl Watch {
    /// `past`: all that is before its first batch.
    pub(crate) fn after(self, past: impl Earlier + 'static) -> Self {
        Watch { past: Some(Box::new(past)), ..self }
    }

    pub(crate) fn backlog(&self) -> Backlog {
        Backlog(self.live.as_ref().map(Arc::downgrade).unwrap_or_default())
    }

    /// The next batch; None when the watch is over. Dropping the future loses nothing.
    pub async fn recv(&mut self) -> Option<Batch> {
        while let Some(past) = &mut self.past {
            // There may be many, and other tasks have work to do.
            tokio::task::yield_now().await;
            match past.read() {
                Some(Ok(batch)) if batch.is_empty() => {}
                Some(batch) => return Some(self.checked(batch)),
                None => self.past = None,
            }
        }
        let live = self.live.as_ref()?;
        poll_fn(|context| lock(live).poll_recv(context)).await
    }

    /// Whether all that is left to come is new. The past may be long.
    pub fn is_live(&self) -> bool {
        self.past.is_none()
    }

    /// The next batch if there is one already.
    ///
    /// # Errors
    /// `Empty` when nothing has happened, `Disconnected` when the watch is over.
    pub fn try_recv(&mut self) -> Result<Batch, TryRecvError> {
        while let Some(past) = &mut self.past {
            match past.read() {
                Some(Ok(batch)) if batch.is_empty() => {}
                Some(batch) => return Ok(self.checked(batch)),
                None => self.past = None,
            }
        }
        lock(self.live.as_ref().ok_or(TryRecvError::Disconnected)?).try_recv()
    }

    /// Nothing follows an error.
    fn checked(&mut self, past: Result<Vec<Change>, Error>) -> Batch {
        if past.is_err() {
            (self.past, self.live) = (None, None);
        }
        past.map(Into::into)
    }
}
