//! The newest revision that any server has written, as the cluster agrees on: what makes reads from memory current.
//!
//! In: readers. Out: a revision that was the newest one at some moment after each of them asked. Never: an answer to a reader from a look
//! that began before it asked.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};

use super::layout::get;
use super::options::{READ_DEADLINE, WAITING_READERS};
use super::proto::{self, RangeResponse};
use super::shared::Shared;
use crate::error::Error;
use crate::model::Revision;

type Reader = oneshot::Sender<Result<Revision, Error>>;

pub(super) struct ReadIndex(mpsc::Sender<Reader>);

impl ReadIndex {
    /// Out: the handle, and the task that does the work until the handle is dropped.
    pub(super) fn new(shared: Arc<Shared>) -> (Self, impl Future<Output = ()> + Send) {
        let (sender, readers) = mpsc::channel(WAITING_READERS);
        (ReadIndex(sender), serve(shared, readers))
    }

    pub(super) async fn newest(&self) -> Result<Revision, Error> {
        let (reader, answer) = oneshot::channel();
        self.0.send(reader).await.map_err(|_| Error::Closed)?;
        answer.await.map_err(|_| Error::Closed)?
    }
}

/// One look for all that wait; who comes during it waits for the next one.
async fn serve(shared: Arc<Shared>, mut readers: mpsc::Receiver<Reader>) {
    while let Some(first) = readers.recv().await {
        let mut waiting = vec![first];
        while let Ok(reader) = readers.try_recv() {
            waiting.push(reader);
        }
        let outcome = look(&shared).await;
        // Who came during a look that failed would only wait as long again.
        while outcome.is_err()
            && let Ok(reader) = readers.try_recv()
        {
            waiting.push(reader);
        }
        for reader in waiting {
            // A reader that went away needs no answer.
            let _ = reader.send(outcome.as_ref().map(|revision| *revision).map_err(Error::clone));
        }
    }
}

pub(super) async fn look(shared: &Shared) -> Result<Revision, Error> {
    // Before the question: the memory goes on meanwhile.
    let known = shared.layout.etcd_revision(shared.memory.read().newest());
    let answer: Option<RangeResponse> = shared.endpoints.read(proto::RANGE, get(shared.layout.newest()), READ_DEADLINE).await?;
    let answer = answer.unwrap_or_default();
    if proto::revision(answer.header.as_ref()) < known {
        shared.stalled.notify_one();
        return Err(Error::Unavailable("etcd was set back to an earlier state; reading everything again".into()));
    }
    match answer.kvs.first() {
        Some(pair) => Ok(shared.layout.revision(pair.mod_revision)),
        None => Err(shared.lost()),
    }
}
