//! Passes requests to the committer, through a bounded queue or inline for simulations.
//!
//! Dropping the commit path syncs and closes the committer.

use std::{
    sync::{Arc, mpsc},
    thread::JoinHandle,
};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::committer::{Committer, CommitterRequest, Reply, transaction_bytes};
use crate::{
    embedded::options::{CommitMode, MAX_QUEUED_REQUESTS, SLOT_BYTES},
    error::Error,
    model::{Committed, Revision, Transaction},
};

/// The route to the committer, as selected by `CommitMode`.
pub(crate) enum CommitPath {
    Thread(CommitterThread),
    /// `None` after closing.
    Caller(Mutex<Option<Box<Committer>>>),
}

pub(crate) struct CommitterThread {
    requests: mpsc::Sender<CommitterRequest>,
    /// Bounds the queue: a request holds a slot until the committer takes it.
    slots: Arc<Semaphore>,
    thread: Option<JoinHandle<()>>,
}

impl CommitterThread {
    fn start(committer: Committer) -> Result<Self, Error> {
        let (requests, queue) = mpsc::channel();
        let slots = Arc::new(Semaphore::new(MAX_QUEUED_REQUESTS));
        let thread = std::thread::Builder::new()
            .name("store-committer".into())
            .spawn(move || committer.run(&queue))
            .map_err(|cause| Error::backend("start the committer", cause))?;
        Ok(CommitterThread { requests, slots, thread: Some(thread) })
    }

    async fn submit<T>(
        &self,
        bytes: usize,
        request: impl FnOnce(Reply<T>, OwnedSemaphorePermit) -> CommitterRequest,
    ) -> Result<T, Error> {
        let slots = (1 + bytes / SLOT_BYTES).min(MAX_QUEUED_REQUESTS) as u32;
        let slot =
            Arc::clone(&self.slots).acquire_many_owned(slots).await.map_err(|_| Error::Closed)?;
        let (reply, response) = oneshot::channel();
        self.requests.send(request(reply, slot)).map_err(|_| Error::Closed)?;
        response.await.map_err(|_| Error::Closed)?
    }

    async fn close(&self) -> Result<(), Error> {
        let (reply, response) = oneshot::channel();
        if self.requests.send(CommitterRequest::Close { reply }).is_err() {
            return Ok(());
        }
        // If the committer exited without replying, it was already closed.
        response.await.unwrap_or(Ok(()))
    }
}

impl Drop for CommitterThread {
    fn drop(&mut self) {
        let (reply, _response) = oneshot::channel();
        // If the send fails, the committer has exited and there is nothing to sync.
        let _ = self.requests.send(CommitterRequest::Close { reply });
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the store's committer panicked");
        }
    }
}

impl CommitPath {
    pub(crate) fn start(committer: Committer, mode: CommitMode) -> Result<Self, Error> {
        Ok(match mode {
            CommitMode::Thread => CommitPath::Thread(CommitterThread::start(committer)?),
            CommitMode::Caller => CommitPath::Caller(Mutex::new(Some(Box::new(committer)))),
        })
    }

    pub(crate) async fn commit(&self, transaction: Transaction) -> Result<Committed, Error> {
        match self {
            CommitPath::Thread(thread) => {
                thread
                    .submit(transaction_bytes(&transaction), |reply, slot| {
                        CommitterRequest::Commit { transaction, reply, _slot: slot }
                    })
                    .await
            }
            CommitPath::Caller(committer) => {
                committer.lock().as_mut().ok_or(Error::Closed)?.commit_now(transaction)
            }
        }
    }

    pub(crate) async fn compact(&self, revision: Revision) -> Result<(), Error> {
        match self {
            CommitPath::Thread(thread) => {
                thread
                    .submit(0, |reply, slot| CommitterRequest::Compact {
                        revision,
                        reply,
                        _slot: slot,
                    })
                    .await
            }
            CommitPath::Caller(committer) => {
                committer.lock().as_mut().ok_or(Error::Closed)?.compact(revision)
            }
        }
    }

    pub(crate) async fn close(&self) -> Result<(), Error> {
        match self {
            CommitPath::Thread(thread) => thread.close().await,
            CommitPath::Caller(_) => self.close_caller(),
        }
    }

    fn close_caller(&self) -> Result<(), Error> {
        let CommitPath::Caller(committer) = self else {
            return Ok(());
        };
        committer.lock().take().map_or(Ok(()), |mut committer| committer.close())
    }
}

impl Drop for CommitPath {
    fn drop(&mut self) {
        if let Err(error) = self.close_caller() {
            tracing::error!(%error, "failed to close the store cleanly");
        }
    }
}
