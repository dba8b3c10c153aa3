//! Fetches the store's latest revision from etcd, which makes cached reads linearizable.
//!
//! Concurrent readers share one request. A reader only gets a revision from a request that started
//! after its call.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};

use super::{
    layout::get,
    options::{MAX_QUEUED_READERS, READ_DEADLINE},
    proto::{self, RangeResponse},
    shared::EtcdState,
};
use crate::{error::Error, model::Revision};

type RevisionSender = oneshot::Sender<Result<Revision, Error>>;

pub(super) struct ReadIndex(mpsc::Sender<RevisionSender>);

impl ReadIndex {
    /// Returns the handle and a future that serves it until the handle is dropped.
    pub(super) fn new(shared: Arc<EtcdState>) -> (Self, impl Future<Output = ()> + Send) {
        let (sender, readers) = mpsc::channel(MAX_QUEUED_READERS);
        (ReadIndex(sender), serve(shared, readers))
    }

    pub(super) async fn fetch(&self) -> Result<Revision, Error> {
        let (reader, response) = oneshot::channel();
        self.0.send(reader).await.map_err(|_| Error::Closed)?;
        response.await.map_err(|_| Error::Closed)?
    }
}

/// Serves all queued readers with one request. Later arrivals wait for the next one.
async fn serve(shared: Arc<EtcdState>, mut readers: mpsc::Receiver<RevisionSender>) {
    while let Some(first) = readers.recv().await {
        let mut waiting = vec![first];
        while let Ok(reader) = readers.try_recv() {
            waiting.push(reader);
        }
        let outcome = fetch_latest_revision(&shared).await;
        // On failure, also fail the later arrivals instead of making them wait for another timeout.
        while outcome.is_err()
            && let Ok(reader) = readers.try_recv()
        {
            waiting.push(reader);
        }
        for reader in waiting {
            // The reader may have been cancelled.
            let _ = reader.send(outcome.as_ref().map(|revision| *revision).map_err(Error::clone));
        }
    }
}

pub(super) async fn fetch_latest_revision(shared: &EtcdState) -> Result<Revision, Error> {
    // Read this first, because the cache may advance during the request.
    let cached = shared.layout.to_etcd_revision(shared.cache.read().latest_revision());
    let response: Option<RangeResponse> =
        shared.endpoints.read(proto::RANGE, get(shared.layout.newest_key()), READ_DEADLINE).await?;
    let response = response.unwrap_or_default();
    if proto::revision(response.header.as_ref()) < cached {
        shared.stalled.notify_one();
        return Err(Error::Unavailable(
            "etcd was rolled back to an earlier revision; reloading the store".into(),
        ));
    }
    match response.kvs.first() {
        Some(pair) => Ok(shared.layout.to_store_revision(pair.mod_revision)),
        None => Err(shared.store_missing_error()),
    }
}
