//! One running watch (spec/api.md 6.4).
//!
//! Events are sent once and in order. The stream ends at its timeout, at server shutdown, or when
//! its custom kind is changed or removed.

use std::{collections::VecDeque, pin::Pin, time::Duration};

use bytes::Bytes;
use piecework_api::status::Status;
use piecework_fairness::Seats;
use piecework_store::{Change, Error as StoreError, Revision, Watch, WatchBatch};
use tokio::time::{Interval, MissedTickBehavior, Sleep};

use super::{events::EventWriter, pacing::PacedWatch};
use crate::{
    codec::chunks::CHUNK_BYTES,
    error::{self, ApiResult},
    flow_control::seats::{Flow, SEAT_TIMEOUT},
    offload::{self, LARGE_BYTES},
    request::shutdown::{ShutdownSignal, wait_for_shutdown},
    storage::served_kinds::DefinitionWatch,
};

/// How often a watch that asked for bookmarks gets one.
pub const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);

/// The lifetime and flow control of one watch.
pub(crate) struct StreamOptions {
    pub(crate) timeout: Duration,
    /// Send a bookmark every [`BOOKMARK_INTERVAL`].
    pub(crate) bookmarks: bool,
    /// The queue for replaying history. `None` for in-process clients.
    pub(crate) catch_up_queue: Option<(Seats, Flow)>,
    /// `None` for in-process clients.
    pub(crate) pacing: Option<PacedWatch>,
    pub(crate) stop: Option<ShutdownSignal>,
}

/// One running watch.
pub(crate) struct EventStream {
    pending: VecDeque<Bytes>,
    /// `None` once the stream has ended.
    changes: Option<Watch>,
    /// Set for a custom kind until `outdated_at` is.
    definition: Option<DefinitionWatch>,
    /// The revision at which the kind's definition changed. Only earlier changes are still sent.
    outdated_at: Option<Revision>,
    /// The key prefix being watched.
    prefix: String,
    /// Set when the store dropped this watch for lagging. Sent to the client if resuming fails.
    lag_error: Option<Status>,
    writer: EventWriter,
    /// The newest revision that was sent or filtered out.
    last_revision: Revision,
    /// Changes up to this revision predate the watch. Other watches are unlikely to need them, so
    /// their decoding is not shared.
    history_end: Revision,
    catch_up_queue: Option<(Seats, Flow)>,
    deadline: Pin<Box<Sleep>>,
    bookmarks: Option<Interval>,
    /// `None` for in-process clients.
    pacing: Option<PacedWatch>,
    stop: Option<ShutdownSignal>,
}

impl EventStream {
    /// Starts a stream of the `initial` events, followed by the changes under `prefix` that are
    /// newer than `after`. If that revision is compacted, the only event is a 410 error.
    pub(crate) async fn subscribe(
        writer: EventWriter,
        prefix: String,
        after: Revision,
        initial: VecDeque<Bytes>,
        options: StreamOptions,
    ) -> ApiResult<Self> {
        // For a future revision, watch from now and skip the changes up to it.
        let current = writer.store().revision().await?;
        let (changes, pending) = match writer.watch(&prefix, after.min(current)).await {
            Ok(changes) => (Some(changes), initial),
            Err(StoreError::Compacted { requested, oldest }) => (
                None,
                VecDeque::from([
                    writer.encode_error(&error::build_too_old_status(requested, oldest))
                ]),
            ),
            Err(error) => return Err(error.into()),
        };
        let definition = writer.watch_definition(current).await?;
        let mut bookmarks = tokio::time::interval(BOOKMARK_INTERVAL);
        bookmarks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        bookmarks.reset();
        Ok(EventStream {
            pending,
            changes,
            definition,
            outdated_at: None,
            prefix,
            lag_error: None,
            writer,
            last_revision: after,
            history_end: current,
            catch_up_queue: options.catch_up_queue,
            deadline: Box::pin(tokio::time::sleep(options.timeout)),
            bookmarks: options.bookmarks.then_some(bookmarks),
            pacing: options.pacing,
            stop: options.stop,
        })
    }

    /// Returns the next chunk, or `None` to end the response cleanly.
    pub(crate) async fn next(&mut self) -> Option<Bytes> {
        loop {
            if let Some(chunk) = self.pending.pop_front() {
                return Some(chunk);
            }
            if let Some(status) = self.lag_error.take() {
                self.resume(&status).await;
                continue;
            }
            let changes = self.changes.as_mut()?;
            let is_ending = self.outdated_at.is_some();
            tokio::select! {
                biased;
                () = wait_for_shutdown(&mut self.stop) => return None,
                // Poll the deadline first, or a slow reader with a permanent backlog would never
                // time out.
                () = &mut self.deadline => {
                    // Send nothing to a client that reads long after the deadline: it was
                    // authorized only when the watch started.
                    if self.deadline.deadline().elapsed() < BOOKMARK_INTERVAL {
                        if self.bookmarks.is_some() {
                            self.enqueue_bookmark().await;
                        }
                        self.catch_up().await;
                    }
                    self.changes = None;
                    self.lag_error = None;
                }
                revision = wait_until_outdated(&mut self.definition) => {
                    self.definition = None;
                    self.outdated_at = Some(revision);
                    // Wait until the store has delivered all earlier changes.
                    self.writer.store().revision().await.ok()?;
                }
                batch = next_batch(&self.pacing, changes, is_ending) => match batch {
                    None => return None,
                    Some(batch) => self.enqueue_with_seat(batch).await,
                },
                () = tick(&mut self.bookmarks) => self.enqueue_bookmark().await,
            }
        }
    }

    /// Resumes from the store's history unless it was compacted, so that a briefly stalled client
    /// does not have to relist.
    async fn resume(&mut self, fallback_error: &Status) {
        self.history_end = self.writer.store().revision().await.unwrap_or(self.history_end);
        match self.writer.watch(&self.prefix, self.last_revision).await {
            Ok(changes) => self.changes = Some(changes),
            Err(_) => self.pending.push_back(self.writer.encode_error(fallback_error)),
        }
    }

    /// Queues all available changes, then a bookmark for the current revision.
    ///
    /// The store delivers a change to watchers before readers can see its revision, so no change up
    /// to `now` is still in flight.
    async fn enqueue_bookmark(&mut self) {
        let now = self.writer.store().revision().await.unwrap_or(self.last_revision);
        self.catch_up().await;
        let Some(changes) = &self.changes else { return };
        // A watch that is still replaying history has not reached `now`.
        if changes.is_live() {
            self.last_revision = self.last_revision.max(now);
        }
        self.pending.push_back(self.writer.encode_bookmark(self.last_revision, false).into());
    }

    /// Queues all available live changes. History can be long, so it is only read on demand.
    async fn catch_up(&mut self) {
        // Changes may arrive faster than a webhook converts them.
        let end = if self.writer.uses_webhook() {
            self.writer.store().revision().await.ok()
        } else {
            None
        };
        while let Some(Ok(batch)) =
            self.changes.as_mut().filter(|changes| changes.is_live()).map(Watch::try_recv)
        {
            if self.convert(&batch).await {
                self.enqueue(batch);
            }
            if end.is_some_and(|end| self.last_revision >= end) {
                break;
            }
        }
    }

    /// Calls the conversion webhook, if any. On failure, ends the stream and returns false.
    async fn convert(&mut self, batch: &WatchBatch) -> bool {
        let flow = self.catch_up_queue.as_ref().map(|(_, flow)| *flow).unwrap_or_default();
        if self.writer.uses_webhook()
            && let Ok(changes) = batch
            && let Err(status) = Box::pin(self.writer.convert(changes, flow)).await
        {
            self.changes = None;
            self.pending.push_back(self.writer.encode_error(&status));
            return false;
        }
        true
    }

    /// Queues a batch, holding a seat if it contains a lot of history. The seat is released before
    /// the client reads.
    async fn enqueue_with_seat(&mut self, batch: WatchBatch) {
        if !self.convert(&batch).await {
            return;
        }
        // Do not offload for in-process informers. They spend more time on these bytes than the
        // server does, and each watch renewal would move a worker to a new thread while the old one
        // keeps its pages.
        let Some((seats, flow)) = &self.catch_up_queue else { return self.enqueue(batch) };
        let history = batch
            .iter()
            .flat_map(|changes| changes.iter())
            .take_while(|change| change.revision <= self.history_end);
        let bytes = history
            .filter_map(|change| change.entry.as_ref().or(change.previous.as_ref()))
            .map(|entry| entry.value.len())
            .sum();
        // Proceed without a seat after the timeout: a seat granted to a watch whose connection has
        // stopped polling is never released.
        let _seat = if bytes >= LARGE_BYTES {
            tokio::time::timeout(SEAT_TIMEOUT, seats.acquire(flow)).await.ok()
        } else {
            None
        };
        offload::compute(bytes, || self.enqueue(batch));
    }

    /// Queues a batch. For network clients, coalesces it with other available batches, because
    /// large chunks are cheaper. In-process clients get the shared buffers without a copy.
    fn enqueue(&mut self, first: WatchBatch) {
        let mut lines = self.encode_batch(first);
        self.writer.release_converted();
        if self.pacing.is_none() || self.writer.uses_webhook() {
            return self.pending.extend(lines);
        }
        let mut drained = false;
        while !drained && lines.iter().map(Bytes::len).sum::<usize>() < CHUNK_BYTES {
            match self.changes.as_mut().filter(|changes| changes.is_live()).map(Watch::try_recv) {
                Some(Ok(batch)) => lines.extend(self.encode_batch(batch)),
                _ => drained = true,
            }
        }
        if let Some(pacing) = self.pacing.as_mut().filter(|_| drained && !lines.is_empty()) {
            // Pace only watches that have no backlog.
            pacing.record_write();
        }
        match lines.len() {
            0 => {}
            1 => self.pending.extend(lines),
            _ => self.pending.push_back(lines.concat().into()),
        }
    }

    /// Encodes a batch. A store error closes the subscription, so that no bookmark can skip over
    /// lost changes.
    fn encode_batch(&mut self, batch: WatchBatch) -> Vec<Bytes> {
        let status = match batch {
            Ok(changes) => return self.encode_changes(&changes),
            Err(StoreError::Compacted { requested, oldest }) => {
                error::build_too_old_status(requested, oldest)
            }
            Err(other) => Status::internal(other.to_string()),
        };
        // Resume only live network watches. A lagging in-process informer is better off relisting,
        // and an error during history replay is final.
        let was_live = self.changes.take().is_some_and(|changes| changes.is_live());
        if status.code == 410 && was_live && self.pacing.is_some() {
            self.lag_error = Some(status);
            return Vec::new();
        }
        vec![self.writer.encode_error(&status)]
    }

    fn encode_changes(&mut self, batch: &[Change]) -> Vec<Bytes> {
        let mut lines = Vec::new();
        // Several changes may share a revision; a batch never splits a transaction.
        let before = self.last_revision;
        for change in batch {
            if change.revision <= before {
                continue;
            }
            if self.outdated_at.is_some_and(|revision| change.revision > revision) {
                self.changes = None;
                break;
            }
            self.last_revision = change.revision;
            match self.writer.encode_change(change) {
                Ok(line) if line.is_empty() => {}
                Ok(line) => lines.push(line),
                Err(status) => {
                    self.changes = None;
                    lines.push(self.writer.encode_error(&status));
                    break;
                }
            }
        }
        lines
    }
}

/// Returns the next batch, or `None` when the watch has ended. Cancel-safe.
async fn next_batch(
    pacing: &Option<PacedWatch>,
    changes: &mut Watch,
    is_ending: bool,
) -> Option<WatchBatch> {
    if is_ending {
        return changes.try_recv().ok();
    }
    if let Some(pacing) = pacing {
        pacing.ready().await;
    }
    changes.recv().await
}

async fn wait_until_outdated(definition: &mut Option<DefinitionWatch>) -> Revision {
    match definition {
        Some(definition) => definition.wait_until_outdated().await,
        None => std::future::pending().await,
    }
}

async fn tick(interval: &mut Option<Interval>) {
    match interval {
        Some(interval) => {
            interval.tick().await;
        }
        None => std::future::pending().await,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use piecework_api::kinds;
    use piecework_store::{EmbeddedOptions, EmbeddedStore, Expect, Op, Store, Transaction};

    use super::*;
    use crate::{
        codec::{
            negotiation::{Encoding, Representation},
            render::IncludeObject,
        },
        storage::{Storage, keys, list_options::ListOptions},
    };

    /// Builds a ConfigMap watch that has seen revision 1.
    fn events(storage: &Arc<Storage>, changes: Watch) -> EventStream {
        let kind = kinds::by_kind("v1", "ConfigMap").unwrap();
        let shape = (Representation::Object, Encoding::Json);
        EventStream {
            pending: VecDeque::new(),
            changes: Some(changes),
            definition: None,
            outdated_at: None,
            prefix: keys::build_prefix(kind, None),
            lag_error: None,
            writer: EventWriter::new(
                storage.clone(),
                kind.into(),
                shape,
                IncludeObject::Metadata,
                ListOptions::default(),
            ),
            last_revision: 1,
            history_end: 1,
            catch_up_queue: None,
            deadline: Box::pin(tokio::time::sleep(BOOKMARK_INTERVAL)),
            bookmarks: None,
            pacing: None,
            stop: None,
        }
    }

    async fn next_text(events: &mut EventStream) -> Option<String> {
        events.next().await.map(|chunk| String::from_utf8(chunk.to_vec()).unwrap())
    }

    #[tokio::test]
    async fn bookmark_does_not_hide_lost_changes() {
        let server = crate::tests::server().await;
        let (sender, changes) = tokio::sync::mpsc::channel(1);
        sender.send(Err(StoreError::Compacted { requested: 1, oldest: 9 })).await.unwrap();
        let mut events = events(&server.api.storage, changes.into());
        events.enqueue_bookmark().await;
        let event = next_text(&mut events).await.unwrap();
        assert!(event.contains(r#""code":410"#), "{event}");
        assert!(events.next().await.is_none());
    }

    #[tokio::test]
    async fn sends_nothing_long_after_deadline() {
        let server = crate::tests::server().await;
        let mut events = events(
            &server.api.storage,
            server.api.storage.store.watch("/core/configmaps/", 1).await.unwrap(),
        );
        tokio::time::pause();
        tokio::time::advance(3 * BOOKMARK_INTERVAL).await;
        tokio::time::resume();
        server
            .post(crate::tests::CONFIGMAPS, &piecework_json::json!({"metadata": {"name": "later"}}))
            .await
            .expect(201);
        assert_eq!(next_text(&mut events).await, None);
    }

    #[tokio::test]
    async fn bookmark_does_not_drain_history() {
        let server = crate::tests::server().await;
        let directory = tempfile::tempdir().unwrap();
        let options = EmbeddedOptions { resident_bytes: 0, ..EmbeddedOptions::default() };
        let store = EmbeddedStore::open(directory.path(), options).unwrap();
        for value in ["a", "b", "c"] {
            let value = format!(r#"{{"metadata":{{"name":"m"}},"data":{{"x":"{value}"}}}}"#).into();
            let put =
                Op::Put { key: "/core/configmaps/n/m".into(), expect: Expect::Anything, value };
            store.commit(Transaction { ops: vec![put], relaxed: false }).await.unwrap();
        }
        let mut events =
            events(&server.api.storage, store.watch("/core/configmaps/", 1).await.unwrap());
        assert!(!events.changes.as_ref().unwrap().is_live());
        events.enqueue_bookmark().await;
        assert_eq!(events.pending.len(), 1, "only the bookmark should be queued");
        let bookmark = next_text(&mut events).await.unwrap();
        assert!(
            bookmark.contains("BOOKMARK") && bookmark.contains(r#""resourceVersion":"1""#),
            "{bookmark}"
        );
        let first = next_text(&mut events).await.unwrap();
        assert!(first.contains("ADDED") && first.contains(r#""x":"a""#), "{first}");
    }
}
