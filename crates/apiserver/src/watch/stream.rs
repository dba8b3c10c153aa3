//! One running watch (spec/api.md 6.4).
//!
//! Events are sent once and in order. The stream ends at its timeout or at server shutdown.

use std::{collections::VecDeque, pin::Pin, time::Duration};

use bytes::Bytes;
use piecework_api::status::Status;
use piecework_fairness::Seats;
use piecework_store::{Batch, Change, Error as StoreError, Revision, Watch};
use tokio::time::{Interval, MissedTickBehavior, Sleep};

use super::{events::EventWriter, pacing::PacedWatch};
use crate::{
    codec::chunks::CHUNK_BYTES,
    error::{self, Outcome},
    flow_control::seats::{Flow, SEAT_PATIENCE},
    offload::{self, LARGE_BYTES},
    request::shutdown::{Stop, stopped},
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
    pub(crate) stop: Option<Stop>,
}

/// One running watch.
pub(crate) struct Events {
    pending: VecDeque<Bytes>,
    /// None once the stream is over.
    changes: Option<Watch>,
    /// Of the keys that are watched.
    prefix: String,
    /// What the store said when it would not wait for this watch any longer; only until that is dealt with.
    left_behind: Option<Status>,
    writer: EventWriter,
    /// Newest revision that was sent or looked at.
    seen: Revision,
    /// Changes up to this revision had happened when it began. Nobody else is about to need them, so they are decoded for it alone.
    past_until: Revision,
    turns: Option<(Seats, Flow)>,
    deadline: Pin<Box<Sleep>>,
    bookmarks: Option<Interval>,
    /// None for who reads in this process.
    member: Option<PacedWatch>,
    stop: Option<Stop>,
}

impl Events {
    /// Starts a stream of the `initial` events, followed by the changes under `prefix` that are
    /// newer than `after`. If that revision is compacted, the only event is a 410 error.
    pub(crate) async fn subscribe(
        writer: EventWriter,
        prefix: String,
        after: Revision,
        initial: VecDeque<Bytes>,
        options: StreamOptions,
    ) -> Outcome<Self> {
        // For a future revision, watch from now and skip the changes up to it.
        let current = writer.store().revision().await?;
        let (changes, pending) = match writer.store().watch(&prefix, after.min(current)).await {
            Ok(changes) => (Some(changes), initial),
            Err(StoreError::Compacted { requested, oldest }) => (None, VecDeque::from([writer.error(&error::too_old(requested, oldest))])),
            Err(error) => return Err(error.into()),
        };
        let mut bookmarks = tokio::time::interval(BOOKMARK_INTERVAL);
        bookmarks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        bookmarks.reset();
        Ok(Events {
            pending,
            changes,
            prefix,
            left_behind: None,
            writer,
            seen: after,
            past_until: current,
            turns: options.catch_up_queue,
            deadline: Box::pin(tokio::time::sleep(options.timeout)),
            bookmarks: options.bookmarks.then_some(bookmarks),
            member: options.pacing,
            stop: options.stop,
        })
    }

    /// The next chunk; None ends the response cleanly.
    pub(crate) async fn next(&mut self) -> Option<Bytes> {
        loop {
            if let Some(chunk) = self.pending.pop_front() {
                return Some(chunk);
            }
            if let Some(status) = self.left_behind.take() {
                self.resume(&status).await;
                continue;
            }
            let changes = self.changes.as_mut()?;
            tokio::select! {
                biased;
                () = stopped(&mut self.stop) => return None,
                // Before the changes: who reads more slowly than they come never runs out of them.
                () = &mut self.deadline => {
                    // Who has not read for long gets nothing of that time: his rights were looked at only when the watch began.
                    if self.deadline.deadline().elapsed() < BOOKMARK_INTERVAL {
                        if self.bookmarks.is_some() {
                            self.bookmark().await;
                        }
                        self.catch_up();
                    }
                    (self.changes, self.left_behind) = (None, None);
                }
                batch = next_batch(&self.member, changes) => match batch {
                    None => return None,
                    Some(batch) => self.take_in_turn(batch).await,
                },
                () = tick(&mut self.bookmarks) => self.bookmark().await,
            }
        }
    }

    /// Goes on from the store's history, if that reaches back so far: a client that was busy for a while need not list again.
    async fn resume(&mut self, otherwise: &Status) {
        self.past_until = self.writer.store().revision().await.unwrap_or(self.past_until);
        match self.writer.store().watch(&self.prefix, self.seen).await {
            Ok(changes) => self.changes = Some(changes),
            Err(_) => self.pending.push_back(self.writer.error(otherwise)),
        }
    }

    /// Sends what has happened up to now, then a bookmark for that revision: the store hands a change to its watchers before it shows the
    /// revision to readers, so nothing up to `now` is still on its way.
    async fn bookmark(&mut self) {
        let now = self.writer.store().revision().await.unwrap_or(self.seen);
        self.catch_up();
        let Some(changes) = &self.changes else { return };
        // Who still reads the past is not that far.
        if changes.is_live() {
            self.seen = self.seen.max(now);
        }
        self.pending.push_back(self.writer.bookmark(self.seen, false).into());
    }

    /// All that has come by now. The past may be long: it is read as fast as the client takes it.
    fn catch_up(&mut self) {
        while let Some(Ok(batch)) = self.changes.as_mut().filter(|changes| changes.is_live()).map(Watch::try_recv) {
            self.take_all(batch);
        }
    }

    /// Much of the past is worked on with a seat, which is not kept while the client reads.
    async fn take_in_turn(&mut self, batch: Batch) {
        // An informer of this process has more work with these bytes than we, and renews its watch every few minutes. Each time a worker
        // would change its thread, and the old one keep its pages.
        let Some((seats, flow)) = &self.turns else { return self.take_all(batch) };
        let past = batch.iter().flat_map(|changes| changes.iter()).take_while(|change| change.revision <= self.past_until);
        let bytes = past.filter_map(|change| change.entry.as_ref().or(change.previous.as_ref())).map(|entry| entry.value.len()).sum();
        // Rather without one than never: a seat that is handed to a watch which its connection does not poll stays taken.
        let _seat = if bytes >= LARGE_BYTES { tokio::time::timeout(SEAT_PATIENCE, seats.take(flow)).await.ok() } else { None };
        offload::compute(bytes, || self.take_all(batch));
    }

    /// A batch, and on a socket what else has come by now: few large chunks cost less than many small ones. Who reads in this process gets
    /// the bytes that all share.
    fn take_all(&mut self, first: Batch) {
        let mut lines = self.take(first);
        if self.member.is_none() {
            return self.pending.extend(lines);
        }
        let mut drained = false;
        while !drained && lines.iter().map(Bytes::len).sum::<usize>() < CHUNK_BYTES {
            match self.changes.as_mut().filter(|changes| changes.is_live()).map(Watch::try_recv) {
                Some(Ok(batch)) => lines.extend(self.take(batch)),
                _ => drained = true,
            }
        }
        if let Some(member) = self.member.as_mut().filter(|_| drained && !lines.is_empty()) {
            // Who has more waiting goes on at once.
            member.write();
        }
        match lines.len() {
            0 => {}
            1 => self.pending.extend(lines),
            _ => self.pending.push_back(lines.concat().into()),
        }
    }

    /// Changes, or the store's last word: after that nothing may be bookmarked, because nobody knows what is missing.
    fn take(&mut self, batch: Batch) -> Vec<Bytes> {
        let status = match batch {
            Ok(changes) => return self.lines(&changes),
            Err(StoreError::Compacted { requested, oldest }) => error::too_old(requested, oldest),
            Err(other) => Status::internal(other.to_string()),
        };
        // An informer of this process that is so far behind does better to list. History itself has the last word.
        let was_live = self.changes.take().is_some_and(|changes| changes.is_live());
        if status.code == 410 && was_live && self.member.is_some() {
            self.left_behind = Some(status);
            return Vec::new();
        }
        vec![self.writer.error(&status)]
    }

    fn lines(&mut self, batch: &[Change]) -> Vec<Bytes> {
        let mut lines = Vec::new();
        // Several changes may share a revision; a batch never splits a transaction.
        let before = self.seen;
        for change in batch {
            if change.revision <= before {
                continue;
            }
            self.seen = change.revision;
            match self.writer.change(change) {
                Ok(line) if line.is_empty() => {}
                Ok(line) => lines.push(line),
                Err(status) => {
                    self.changes = None;
                    lines.push(self.writer.error(&status));
                    break;
                }
            }
        }
        lines
    }
}

/// None when the watch is over. Dropping the future loses nothing.
async fn next_batch(member: &Option<PacedWatch>, changes: &mut Watch) -> Option<Batch> {
    if let Some(member) = member {
        member.turn().await;
    }
    changes.recv().await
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
    use crate::codec::{negotiation::Representation, render::Include};
    use crate::{
        codec::negotiation::Encoding,
        storage::{Storage, keys, list_options::ListOptions},
    };

    /// A watch of ConfigMaps that has seen revision 1.
    fn events(storage: &Arc<Storage>, changes: Watch) -> Events {
        let kind = kinds::by_kind("v1", "ConfigMap").unwrap();
        let shape = (Representation::Object, Encoding::Json);
        Events {
            pending: VecDeque::new(),
            changes: Some(changes),
            prefix: keys::collection(kind, None),
            left_behind: None,
            writer: EventWriter::new(storage.clone(), kind, shape, Include::Metadata, ListOptions::default()),
            seen: 1,
            past_until: 1,
            turns: None,
            deadline: Box::pin(tokio::time::sleep(BOOKMARK_INTERVAL)),
            bookmarks: None,
            member: None,
            stop: None,
        }
    }

    async fn told(events: &mut Events) -> Option<String> {
        events.next().await.map(|told| String::from_utf8(told.to_vec()).unwrap())
    }

    #[tokio::test]
    async fn a_bookmark_does_not_hide_that_changes_are_lost() {
        let server = crate::tests::server().await;
        let (sender, changes) = tokio::sync::mpsc::channel(1);
        sender.send(Err(StoreError::Compacted { requested: 1, oldest: 9 })).await.unwrap();
        let mut events = events(&server.api.storage, changes.into());
        events.bookmark().await;
        let told = told(&mut events).await.unwrap();
        assert!(told.contains(r#""code":410"#), "{told}");
        assert!(events.next().await.is_none());
    }

    #[tokio::test]
    async fn who_reads_long_after_the_end_gets_nothing() {
        let server = crate::tests::server().await;
        let mut events = events(&server.api.storage, server.api.storage.store.watch("/core/configmaps/", 1).await.unwrap());
        tokio::time::pause();
        tokio::time::advance(3 * BOOKMARK_INTERVAL).await;
        tokio::time::resume();
        server.post(crate::tests::CONFIGMAPS, &piecework_json::json!({"metadata": {"name": "later"}})).await.expect(201);
        assert_eq!(told(&mut events).await, None);
    }

    #[tokio::test]
    async fn a_bookmark_does_not_read_the_past_for_the_client() {
        let server = crate::tests::server().await;
        let directory = tempfile::tempdir().unwrap();
        let options = EmbeddedOptions { resident_bytes: 0, ..EmbeddedOptions::default() };
        let store = EmbeddedStore::open(directory.path(), options).unwrap();
        for value in ["a", "b", "c"] {
            let value = format!(r#"{{"metadata":{{"name":"m"}},"data":{{"x":"{value}"}}}}"#).into();
            let put = Op::Put { key: "/core/configmaps/n/m".into(), expect: Expect::Anything, value };
            store.commit(Transaction { ops: vec![put], relaxed: false }).await.unwrap();
        }
        let mut events = events(&server.api.storage, store.watch("/core/configmaps/", 1).await.unwrap());
        assert!(!events.changes.as_ref().unwrap().is_live());
        events.bookmark().await;
        assert_eq!(events.pending.len(), 1, "nothing but the bookmark");
        let bookmark = told(&mut events).await.unwrap();
        assert!(bookmark.contains("BOOKMARK") && bookmark.contains(r#""resourceVersion":"1""#), "{bookmark}");
        let first = told(&mut events).await.unwrap();
        assert!(first.contains("ADDED") && first.contains(r#""x":"a""#), "{first}");
    }
}
