//! Feeds the memory: everything once, then every change, from whatever member answers.
//!
//! In: pages and watch answers. Out: published groups, in etcd's order, with nothing left out and nothing twice. Never: shows half of a
//! transaction; goes on after a hole: if changes are lost to a compaction, everything is read again and watchers are told.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout};

use super::endpoints::{Failed, Pause, ended};
use super::layout::get;
use super::options::{
    ATTEMPT_TIMEOUT, COMPACT_BYTES, FEWEST_PAGE_ENTRIES, LONGEST_STALL, OPEN_DEADLINE, PAGE_BYTES, PAGE_ENTRIES, READ_DEADLINE,
    REPLAYED_REVISIONS, STALL,
};
use super::proto::{self, Event, EventType, RangeRequest, RangeResponse, WatchCreateRequest};
use super::shared::Shared;
use crate::error::Error;
use crate::model::{Change, Entry};
use crate::record::Recorded;

/// Why a watch ended.
#[derive(Debug)]
enum End {
    /// The member went away, or has lost its cluster.
    Lost(String),
    /// Readers wait and nothing comes.
    Stalled,
    /// What follows is not known any more, or etcd was set back.
    Hole,
    /// What follows is more than history has room for, and etcd sends it in one piece.
    TooMuch,
}

/// How far the memory has followed.
#[derive(Debug)]
pub(super) struct Position {
    /// etcd's first revision that is not in the memory.
    next: i64,
    /// Of the last transaction before it. An etcd that was set back and went on gives out the same revisions, but to other transactions.
    identifier: Bytes,
    /// Bytes of values that have come since a compaction was last asked for.
    growth: usize,
}

/// Reads the state of a revision as old as history allows (so that watchers of an earlier process can go on) into the memory.
pub(super) async fn load(shared: &Shared) -> Result<Position, Error> {
    load_from(shared, oldest(shared).await?).await
}

async fn load_from(shared: &Shared, mut base: i64) -> Result<Position, Error> {
    loop {
        if let Some((entries, identifier)) = entries(shared, base).await? {
            let revision = shared.layout.revision(base);
            shared.memory.write().reset(entries.into_iter(), revision);
            shared.outcomes.miss();
            shared.newest.send_replace(revision);
            return Ok(Position { next: base + 1, identifier, growth: 0 });
        }
        // Other servers compact all the time: whoever needs longer than they pause does without history.
        base = present(shared).await?;
    }
}

/// The oldest revision whose state is known and whose changes since are not too many.
async fn oldest(shared: &Shared) -> Result<i64, Error> {
    let at = RangeRequest { revision: shared.format.create_revision, ..get(shared.layout.newest()) };
    let known: Option<RangeResponse> = shared.endpoints.read(proto::RANGE, at, OPEN_DEADLINE).await?;
    let base = match known {
        Some(_) => shared.format.create_revision,
        None => compacted(shared).await?,
    };
    Ok(base.max(present(shared).await? - i64::try_from(REPLAYED_REVISIONS).unwrap_or(i64::MAX)).max(shared.format.create_revision))
}

async fn present(shared: &Shared) -> Result<i64, Error> {
    let answer: Option<RangeResponse> = shared.endpoints.read(proto::RANGE, get(shared.layout.newest()), OPEN_DEADLINE).await?;
    Ok(proto::revision(answer.unwrap_or_default().header.as_ref()))
}

/// The revision up to which etcd was compacted. It is told to a watch that begins before it.
async fn compacted(shared: &Shared) -> Result<i64, Error> {
    let create =
        WatchCreateRequest { key: shared.layout.newest(), start_revision: shared.format.create_revision, ..WatchCreateRequest::default() };
    let mut pause = Pause::new();
    for _ in 0..shared.endpoints.len() * 2 {
        if let Ok((number, mut answers)) = shared.endpoints.watch(create.clone()).await {
            while let Ok(Ok(Some(answer))) = timeout(ATTEMPT_TIMEOUT, answers.message()).await {
                if answer.compact_revision > 0 {
                    return Ok(answer.compact_revision);
                }
                // The revision was not gone but still to come: etcd was set back.
                if !answer.events.is_empty() {
                    break;
                }
            }
            shared.endpoints.leave(number);
        }
        pause.wait().await;
    }
    Err(Error::Unavailable(format!("etcd at {} does not say how far it is compacted", shared.endpoints.names())))
}

/// All entries as of `revision`, and the identifier of the last transaction; None: it is gone.
async fn entries(shared: &Shared, revision: i64) -> Result<Option<(Vec<Entry>, Bytes)>, Error> {
    let (mut key, range_end) = shared.layout.range();
    let (mut found, mut identifier, mut limit) = (Vec::new(), Bytes::new(), PAGE_ENTRIES);
    loop {
        let request = RangeRequest { key: key.clone(), range_end: range_end.clone(), limit, revision };
        // etcd counts entries only. A page that does not come in time may be one of large objects.
        let page: Option<RangeResponse> = if limit > FEWEST_PAGE_ENTRIES {
            let Ok(page) = shared.endpoints.call(proto::RANGE, request).await else {
                limit = FEWEST_PAGE_ENTRIES;
                continue;
            };
            Some(page)
        } else {
            shared.endpoints.read(proto::RANGE, request, OPEN_DEADLINE).await?
        };
        let Some(page) = page else { return Ok(None) };
        found.extend(page.kvs.iter().filter_map(|pair| shared.layout.entry(pair)));
        if let Some(pair) = page.kvs.iter().find(|pair| shared.layout.is_newest(&pair.key)) {
            identifier = Bytes::copy_from_slice(&pair.value);
        }
        limit = next_page_entries(page.kvs.len(), page.kvs.iter().map(|pair| pair.value.len()).sum());
        match page.kvs.last() {
            Some(last) if page.more => key = [&last.key[..], &[0]].concat(),
            _ => return Ok(Some((found, identifier))),
        }
    }
}

/// How many entries are asked for after a page with so many entries and bytes.
fn next_page_entries(entries: usize, bytes: usize) -> i64 {
    i64::try_from(PAGE_BYTES * entries / bytes.max(1)).unwrap_or(i64::MAX).clamp(FEWEST_PAGE_ENTRIES, PAGE_ENTRIES)
}

/// Follows until dropped, or until the store is another one.
pub(super) async fn follow(shared: Arc<Shared>, mut position: Position) {
    let (mut pause, mut patience) = (Pause::new(), STALL);
    loop {
        let before = position.next;
        let end = watch(&shared, &mut position, patience).await;
        patience = patience_after(&end, position.next != before, patience);
        match end {
            End::Stalled => tracing::info!("no changes come from etcd, watching another member"),
            End::Lost(why) => {
                tracing::debug!(why, "the watch of etcd ended, opening it again");
                if position.next != before {
                    pause = Pause::new();
                }
                pause.wait().await;
            }
            End::Hole | End::TooMuch => match load_again(&shared, &end).await {
                Ok(None) => return give_up(&shared),
                Ok(Some(loaded)) => {
                    tracing::warn!(revision = loaded.next - 1, "changes in etcd were missed, everything was read again");
                    position = loaded;
                    if position.next == before {
                        pause.wait().await;
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "etcd cannot be read");
                    pause.wait().await;
                }
            },
        }
    }
}

/// None: what etcd holds now is another store.
async fn load_again(shared: &Shared, end: &End) -> Result<Option<Position>, Error> {
    let answer: Option<RangeResponse> = shared.endpoints.read(proto::RANGE, get(shared.format.key.to_vec()), READ_DEADLINE).await?;
    match answer.unwrap_or_default().kvs.first() {
        None => Err(shared.lost()),
        Some(format) if *format != shared.format => Ok(None),
        Some(_) if matches!(end, End::TooMuch) => load_from(shared, present(shared).await?).await.map(Some),
        Some(_) => load(shared).await.map(Some),
    }
}

/// Its revisions and its authority are not those that this process knows, and it may be half a copy.
fn give_up(shared: &Shared) {
    let why = format!("etcd at {} holds another piecework store than before: restart this server", shared.endpoints.names());
    tracing::error!("{why}");
    shared.endpoints.give_up(why);
    shared.memory.write().close();
}

/// How long the next watch may be silent. From far back the first answer takes long, whoever is asked: etcd looks through all that is
/// missing before it sends some of it.
fn patience_after(end: &End, brought: bool, patience: Duration) -> Duration {
    match end {
        _ if brought => STALL,
        End::Stalled => (patience * 2).min(LONGEST_STALL),
        End::Lost(_) | End::Hole | End::TooMuch => patience,
    }
}

async fn watch(shared: &Shared, position: &mut Position, patience: Duration) -> End {
    match goes_on(shared, position).await {
        Ok(true) => {}
        Ok(false) => return End::Hole,
        Err(error) => return End::Lost(error.to_string()),
    }
    let (key, range_end) = shared.layout.range();
    let create = WatchCreateRequest { key, range_end, start_revision: position.next, progress_notify: true };
    let (number, mut answers) = match shared.endpoints.watch(create).await {
        Ok(opened) => opened,
        Err(Failed::Compacted) => return End::Hole,
        Err(Failed::NotSent(why) | Failed::Unknown(why)) => return End::Lost(why),
        Err(Failed::Refused(error)) => return End::Lost(error.to_string()),
    };
    let mut heard = Instant::now();
    loop {
        let answer = tokio::select! {
            biased;
            answer = answers.message() => answer,
            () = shared.stalled.notified() => {
                // Each reader complains for itself, also of the watch before this one.
                if heard.elapsed() < patience {
                    continue;
                }
                shared.endpoints.leave(number);
                return End::Stalled;
            }
        };
        heard = Instant::now();
        let answer = match answer {
            Ok(Some(answer)) => answer,
            Ok(None) => {
                shared.endpoints.leave(number);
                return End::Lost("the stream ended".into());
            }
            Err(status) => {
                shared.endpoints.leave(number);
                return match ended(&status) {
                    Failed::Compacted => End::Hole,
                    Failed::Refused(Error::TooLarge(_)) => End::TooMuch,
                    _ => End::Lost(status.to_string()),
                };
            }
        };
        let present = proto::revision(answer.header.as_ref());
        if answer.compact_revision > 0 {
            return End::Hole;
        }
        if answer.created && present + 1 < position.next {
            shared.endpoints.leave(number);
            return End::Lost("this member lags behind the others".into());
        }
        if answer.canceled {
            shared.endpoints.leave(number);
            return End::Lost(answer.cancel_reason);
        }
        // Nobody but who deletes the store touches this key.
        if answer.events.iter().filter_map(|event| event.kv.as_ref()).any(|pair| pair.key == shared.format.key) {
            return End::Hole;
        }
        if !answer.events.is_empty() {
            publish(shared, &answer.events, position);
        } else if !answer.created {
            // Told when nothing is on its way: changes up to here are of no interest.
            position.next = position.next.max(present + 1);
        }
    }
}

/// Whether etcd still knows the state that the memory has: not after its restoration from a backup, nor after a compaction up to the next
/// revision (older members would then leave out a deletion at that very revision: etcd's issue 18089).
async fn goes_on(shared: &Shared, position: &Position) -> Result<bool, Error> {
    // Not one member's word: this read waits for the agreement of a majority.
    let request = RangeRequest { revision: position.next - 1, ..get(shared.layout.newest()) };
    let then: Option<RangeResponse> = shared.endpoints.read(proto::RANGE, request, READ_DEADLINE).await?;
    Ok(then.is_some_and(|answer| answer.kvs.first().map(|pair| pair.value.clone()).unwrap_or_default() == position.identifier))
}

/// Shows the changes of one answer.
fn publish(shared: &Shared, events: &[Event], position: &mut Position) {
    let layout = &shared.layout;
    let mut last = 0;
    let mut memory = shared.memory.write();
    let mut staged = Vec::new();
    // A key may change more than once in one answer.
    let mut touched: std::collections::BTreeMap<Arc<str>, Option<Entry>> = std::collections::BTreeMap::new();
    let mut identifiers = Vec::new();
    for event in events {
        let Some(pair) = &event.kv else { continue };
        last = pair.mod_revision;
        position.growth += pair.value.len();
        let revision = layout.revision(pair.mod_revision);
        if layout.is_newest(&pair.key) {
            identifiers.push((pair.value.clone(), revision));
            continue;
        }
        let Some(name) = layout.key(&pair.key) else { continue };
        let previous = match touched.get(name) {
            Some(entry) => entry.clone(),
            None => memory.stored(name).map(|stored| stored.entry.clone()),
        };
        let key = previous.as_ref().map_or_else(|| Arc::from(name), |entry| entry.key.clone());
        let entry = (event.r#type == EventType::Put as i32).then(|| layout.entry_of(key.clone(), pair));
        if entry.is_none() && previous.is_none() {
            continue;
        }
        touched.insert(key.clone(), entry.clone());
        staged.push(Recorded { change: Change { key, revision, entry, previous }, row: 0, previous_row: None });
    }
    let (now, newest) = (shared.now(), layout.revision(last));
    memory.publish(staged, newest, now);
    memory.evict(&shared.history, now, 0);
    drop(memory);
    for (identifier, revision) in &identifiers {
        shared.outcomes.seen(identifier, *revision);
    }
    shared.newest.send_replace(newest);
    if position.growth >= COMPACT_BYTES {
        position.growth = 0;
        shared.grown.notify_one();
    }
    position.next = last + 1;
    if let Some((identifier, _)) = identifiers.last() {
        position.identifier = Bytes::copy_from_slice(identifier);
    }
}

/// Lets etcd forget what the memory has forgotten. Out: etcd's revision that is the oldest now.
pub(super) async fn compact(shared: &Shared, oldest: i64) -> Result<(), Error> {
    let request = proto::CompactionRequest { revision: oldest };
    // Gone already, or asked for by another server: what is wanted.
    let _: Option<proto::CompactionResponse> = shared.endpoints.read(proto::COMPACT, request, READ_DEADLINE).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_of_large_objects_are_short() {
        for (entries, bytes, next) in [(500, 1 << 20, 500), (500, 500 << 20, 8), (4, 6 << 20, 5), (4, 32 << 20, 4), (4, 0, 500)] {
            assert_eq!(next_page_entries(entries, bytes), next, "{entries} {bytes}");
        }
    }

    #[test]
    fn a_watch_gets_more_time_than_one_that_brought_nothing() {
        let lost = End::Lost("gone".into());
        // (how the watch ended, whether it brought something, seconds that it had, seconds of the next one)
        let rows = [
            (&End::Stalled, false, 1, 2),
            (&End::Stalled, false, 8, 16),
            (&End::Stalled, false, 16, 30),
            (&End::Stalled, true, 16, 1),
            (&lost, false, 8, 8),
            (&lost, true, 8, 1),
            (&End::Hole, false, 4, 4),
        ];
        for (end, brought, had, next) in rows {
            assert_eq!(patience_after(end, brought, Duration::from_secs(had)), Duration::from_secs(next), "{end:?} {brought} {had}");
        }
    }
}
