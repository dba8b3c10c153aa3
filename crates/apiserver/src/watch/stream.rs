//! Watches (spec/api.md 6.4).
//!
//! In: checked options, the store's changes. Out: newline-delimited events, frames of protobuf, or messages of a WebSocket, as they happen.
//! Never: an event twice or out of order; an open stream after its timeout or the server's shutdown.

use std::{collections::VecDeque, pin::Pin, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{HeaderValue, Response, header};
use piecework_api::status::Status;
use piecework_fairness::Seats;
use piecework_store::{Batch, Change, Error as StoreError, Revision, Watch};
use piecework_streaming::{negotiation::messages, send_lines};
use tokio::time::{Interval, MissedTickBehavior, Sleep};

use crate::{
    aside::{self, LARGE_BYTES},
    chunks::{CHUNK_BYTES, ChunkWriter, in_turn},
    failure::{self, Outcome},
    fairness::{Flow, SEAT_PATIENCE},
    keys, list,
    list_options::{self, ListOptions, Purpose, VersionMatch},
    messages,
    negotiation::{self, Encoding, Shape},
    path::ResourcePath,
    render,
    state::{Exchange, Stop, stopped},
    streams,
    watch_events::EventWriter,
    watch_pacing::PacedWatch,
};

/// Shortest and longest life of a watch without `timeoutSeconds`, in seconds; spread so that clients do not come back all at once.
pub const DEFAULT_WATCH_SECONDS: (u64, u64) = (1800, 3600);
/// Longest `timeoutSeconds` that is honoured, in seconds.
pub const MAX_WATCH_SECONDS: u64 = 24 * 3600;
/// How often a watch that asked for bookmarks gets one.
pub const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);

/// Where a watch starts.
struct Start {
    /// Changes up to this revision are not sent.
    after: Revision,
    /// Events of what exists already.
    initial: VecDeque<Bytes>,
}

pub(crate) async fn watch(exchange: &Exchange, path: &ResourcePath) -> Outcome<Response<Body>> {
    let kind = path.kind;
    let representation = negotiation::representation(&exchange.headers, Shape::Watch)?;
    let include = render::include(representation, &exchange.query)?;
    let mut options = list_options::read(&exchange.query, kind, Purpose::Watch)?;
    if let Some(name) = &path.name {
        options.fields.require_name(name);
    }
    let encoding = negotiation::encoding_of(&exchange.headers, representation.kind().unwrap_or(kind.kind));
    let mut writer = EventWriter::new(exchange.state.clone(), kind, (representation, encoding), include, options.clone());
    let prefix = keys::collection(kind, path.namespace.as_deref());
    let member = exchange.open_watch()?.map(PacedWatch::new);
    let start = start(exchange, path, &options, &mut writer).await?;
    // A revision of the future is waited for in silence: watch from now, and send nothing up to that revision.
    let current = exchange.state.store.revision().await?;
    let (changes, pending) = match exchange.state.store.watch(&prefix, start.after.min(current)).await {
        Ok(changes) => (Some(changes), start.initial),
        Err(StoreError::Compacted { requested, oldest }) => (None, VecDeque::from([writer.error(&failure::too_old(requested, oldest))])),
        Err(error) => return Err(error.into()),
    };
    let seconds =
        options.timeout_seconds.unwrap_or_else(|| exchange.state.identifiers.between(DEFAULT_WATCH_SECONDS.0, DEFAULT_WATCH_SECONDS.1));
    let mut bookmarks = tokio::time::interval(BOOKMARK_INTERVAL);
    bookmarks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    bookmarks.reset();
    let events = Events {
        pending,
        changes,
        prefix,
        left_behind: None,
        writer,
        seen: start.after,
        past_until: current,
        turns: exchange.turns_to_catch_up(),
        deadline: Box::pin(tokio::time::sleep(Duration::from_secs(seconds.min(MAX_WATCH_SECONDS)))),
        bookmarks: options.bookmarks.then_some(bookmarks),
        member,
        stop: exchange.stop.clone(),
    };
    let chunks = stream::unfold(events, |mut events| async move { Some((in_turn(events.next().await?).await, events)) });
    match (messages(&exchange.headers), exchange.upgrade.clone()) {
        (Err(refusal), _) => return Ok(streams::refused(refusal)),
        (Ok(Some(head)), Some(upgrade)) if encoding != Encoding::Protobuf => {
            // Its socket no longer counts among the connections.
            let stream = exchange.open_stream()?;
            let chunks = chunks.inspect(move |_| {
                let _kept = &stream;
            });
            return Ok(messages::switch(exchange, head, upgrade, |socket| send_lines(socket, chunks)));
        }
        // Where a connection cannot be upgraded, plain HTTP is what is left.
        _ => {}
    }
    let mut response = Response::new(Body::from_stream(chunks.map(Ok::<Bytes, std::convert::Infallible>)));
    let content_type = match encoding {
        Encoding::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch",
        Encoding::Json | Encoding::Yaml => "application/json",
    };
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    Ok(response)
}

async fn start(exchange: &Exchange, path: &ResourcePath, options: &ListOptions, writer: &mut EventWriter) -> Outcome<Start> {
    let wanted = options.revision.unwrap_or(0);
    let replay = match options.send_initial_events {
        Some(true) => true,
        Some(false) => false,
        None => wanted == 0,
    };
    if !replay {
        let after = if wanted == 0 { exchange.state.store.revision().await? } else { wanted };
        return Ok(Start { after, initial: VecDeque::new() });
    }
    let unpaged = ListOptions { limit: 0, version_match: Some(VersionMatch::NotOlderThan), ..options.clone() };
    let mut initial = ChunkWriter::default();
    let listed = list::visit_in_turn(exchange, path, &unpaged, &mut |found| initial.write(|out| writer.added(found, out))).await?;
    if options.send_initial_events == Some(true) && options.bookmarks {
        initial.write(|out| out.extend(writer.bookmark(listed.revision, true)));
    }
    Ok(Start { after: listed.revision, initial: exchange.unsent(initial.finish()).collect() })
}

/// One running watch.
struct Events {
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
    /// The next chunk; None ends the response cleanly.
    async fn next(&mut self) -> Option<Bytes> {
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
        aside::compute(bytes, || self.take_all(batch));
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
            Err(StoreError::Compacted { requested, oldest }) => failure::too_old(requested, oldest),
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
    use crate::{negotiation::Representation, render::Include, state::State};

    /// A watch of ConfigMaps that has seen revision 1.
    fn events(state: &Arc<State>, changes: Watch) -> Events {
        let kind = kinds::by_kind("v1", "ConfigMap").unwrap();
        let shape = (Representation::Object, Encoding::Json);
        Events {
            pending: VecDeque::new(),
            changes: Some(changes),
            prefix: keys::collection(kind, None),
            left_behind: None,
            writer: EventWriter::new(state.clone(), kind, shape, Include::Metadata, ListOptions::default()),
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
        let mut events = events(&server.api.state, changes.into());
        events.bookmark().await;
        let told = told(&mut events).await.unwrap();
        assert!(told.contains(r#""code":410"#), "{told}");
        assert!(events.next().await.is_none());
    }

    #[tokio::test]
    async fn who_reads_long_after_the_end_gets_nothing() {
        let server = crate::tests::server().await;
        let mut events = events(&server.api.state, server.api.state.store.watch("/core/configmaps/", 1).await.unwrap());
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
        let mut events = events(&server.api.state, store.watch("/core/configmaps/", 1).await.unwrap());
        assert!(!events.changes.as_ref().unwrap().is_live());
        events.bookmark().await;
        assert_eq!(events.pending.len(), 1, "nothing but the bookmark");
        let bookmark = told(&mut events).await.unwrap();
        assert!(bookmark.contains("BOOKMARK") && bookmark.contains(r#""resourceVersion":"1""#), "{bookmark}");
        let first = told(&mut events).await.unwrap();
        assert!(first.contains("ADDED") && first.contains(r#""x":"a""#), "{first}");
    }
}
