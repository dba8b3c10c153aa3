//! Keeps the in-memory cache in sync with etcd by loading a snapshot and then watching.
//!
//! Transactions are published whole, in order and exactly once. If changes are lost to a compaction
//! or restore, the cache is reloaded and watchers receive `Compacted`.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::time::{Instant, timeout};

use super::{
    endpoints::{Backoff, CallError, classify_stream_error},
    layout::{get, parse_newest},
    options::{
        ATTEMPT_TIMEOUT, COMPACT_BYTES, MAX_PAGE_ENTRIES, MAX_REPLAY_REVISIONS, MAX_STALL_TIMEOUT,
        MIN_PAGE_ENTRIES, OPEN_DEADLINE, PAGE_BYTES, READ_DEADLINE, STALL_TIMEOUT,
    },
    proto::{self, Event, EventType, RangeRequest, RangeResponse, WatchCreateRequest},
    shared::EtcdState,
};
use crate::{
    error::Error,
    model::{Change, Entry},
    record::RecordedChange,
};

/// Why a watch ended.
#[derive(Debug)]
enum WatchEnd {
    /// The member is unreachable or has no leader.
    Disconnected(String),
    /// Readers are waiting, but no events arrive.
    Stalled,
    /// The next changes were compacted, or etcd was rolled back.
    Gap,
    /// A single response exceeds the history size limit.
    TooLarge,
}

/// The cache's position in etcd's history.
#[derive(Debug)]
pub(super) struct FollowerPosition {
    /// The first etcd revision that is not in the cache.
    next_revision: i64,
    /// The value of the key `newest` before `next_revision`. It detects a restored etcd that has
    /// reused the same revisions.
    transaction_id: Bytes,
    /// Value bytes received since the last compaction request.
    bytes_since_compaction: usize,
}

/// Loads a snapshot at the oldest replayable revision, so that clients of a previous server process
/// can resume their watches.
pub(super) async fn load(shared: &EtcdState) -> Result<FollowerPosition, Error> {
    load_from(shared, find_replay_start(shared).await?).await
}

async fn load_from(shared: &EtcdState, mut base: i64) -> Result<FollowerPosition, Error> {
    loop {
        if let Some((entries, transaction_id)) = read_snapshot(shared, base).await? {
            let revision = shared.layout.to_store_revision(base);
            shared.cache.write().reset(entries.into_iter(), revision);
            shared.tracker.mark_all_unknown();
            shared.cached_revision.send_replace(revision);
            return Ok(FollowerPosition {
                next_revision: base + 1,
                transaction_id,
                bytes_since_compaction: 0,
            });
        }
        // Another server compacted `base` during the load. Retry at the current revision, without
        // history.
        base = fetch_current_revision(shared).await?;
    }
}

/// Returns the oldest available revision within the replay limit.
async fn find_replay_start(shared: &EtcdState) -> Result<i64, Error> {
    let request =
        RangeRequest { revision: shared.format.mod_revision, ..get(shared.layout.newest_key()) };
    let response: Option<RangeResponse> =
        shared.endpoints.read(proto::RANGE, request, OPEN_DEADLINE).await?;
    let base = match response {
        Some(_) => shared.format.mod_revision,
        None => fetch_compacted_revision(shared).await?,
    };
    Ok(base
        .max(
            fetch_current_revision(shared).await?
                - i64::try_from(MAX_REPLAY_REVISIONS).unwrap_or(i64::MAX),
        )
        .max(shared.format.mod_revision))
}

async fn fetch_current_revision(shared: &EtcdState) -> Result<i64, Error> {
    let response: Option<RangeResponse> =
        shared.endpoints.read(proto::RANGE, get(shared.layout.newest_key()), OPEN_DEADLINE).await?;
    Ok(proto::revision(response.unwrap_or_default().header.as_ref()))
}

/// Returns etcd's compacted revision, which etcd reports to a watch that starts before it.
async fn fetch_compacted_revision(shared: &EtcdState) -> Result<i64, Error> {
    let create = WatchCreateRequest {
        key: shared.layout.newest_key(),
        start_revision: shared.format.mod_revision,
        ..WatchCreateRequest::default()
    };
    let mut backoff = Backoff::new();
    for _ in 0..shared.endpoints.len() * 2 {
        if let Ok((member, mut responses)) = shared.endpoints.watch(create.clone()).await {
            while let Ok(Ok(Some(response))) = timeout(ATTEMPT_TIMEOUT, responses.message()).await {
                if response.compact_revision > 0 {
                    return Ok(response.compact_revision);
                }
                // The revision was in the future, not compacted: etcd was rolled back.
                if !response.events.is_empty() {
                    break;
                }
            }
            shared.endpoints.fail_over(member);
        }
        backoff.wait().await;
    }
    Err(Error::Unavailable(format!(
        "failed to get the compacted revision from etcd at {}",
        shared.endpoints.names()
    )))
}

/// Returns all entries at `revision` and the last transaction ID, or `None` if the revision is not
/// available.
async fn read_snapshot(
    shared: &EtcdState,
    revision: i64,
) -> Result<Option<(Vec<Entry>, Bytes)>, Error> {
    let (mut key, range_end) = shared.layout.key_range();
    let mut entries = Vec::new();
    let mut transaction_id = Bytes::new();
    let mut limit = MAX_PAGE_ENTRIES;
    loop {
        let request =
            RangeRequest { key: key.clone(), range_end: range_end.clone(), limit, revision };
        // etcd limits pages only by entry count, so a failed page may have been too large.
        let page: Option<RangeResponse> = if limit > MIN_PAGE_ENTRIES {
            let Ok(page) = shared.endpoints.call(proto::RANGE, request).await else {
                limit = MIN_PAGE_ENTRIES;
                continue;
            };
            Some(page)
        } else {
            shared.endpoints.read(proto::RANGE, request, OPEN_DEADLINE).await?
        };
        let Some(page) = page else { return Ok(None) };
        entries.extend(page.kvs.iter().filter_map(|pair| shared.layout.to_entry(pair)));
        if let Some(pair) = page.kvs.iter().find(|pair| shared.layout.is_newest_key(&pair.key)) {
            transaction_id = Bytes::copy_from_slice(&pair.value);
        }
        limit =
            next_page_entries(page.kvs.len(), page.kvs.iter().map(|pair| pair.value.len()).sum());
        match page.kvs.last() {
            Some(last) if page.more => key = [&last.key[..], &[0]].concat(),
            _ => return Ok(Some((entries, transaction_id))),
        }
    }
}

/// Returns the next page's entry limit, based on the size of the previous page.
fn next_page_entries(entries: usize, bytes: usize) -> i64 {
    i64::try_from(PAGE_BYTES * entries / bytes.max(1))
        .unwrap_or(i64::MAX)
        .clamp(MIN_PAGE_ENTRIES, MAX_PAGE_ENTRIES)
}

/// Watches etcd until cancelled, or until the store in etcd is replaced.
pub(super) async fn follow(shared: Arc<EtcdState>, mut position: FollowerPosition) {
    let mut backoff = Backoff::new();
    let mut stall_timeout = STALL_TIMEOUT;
    loop {
        let before = position.next_revision;
        let end = watch(&shared, &mut position, stall_timeout).await;
        stall_timeout = next_stall_timeout(&end, position.next_revision != before, stall_timeout);
        match end {
            WatchEnd::Stalled => tracing::info!("etcd watch stalled; switching to another member"),
            WatchEnd::Disconnected(reason) => {
                tracing::debug!(reason, "etcd watch ended; reconnecting");
                if position.next_revision != before {
                    backoff = Backoff::new();
                }
                backoff.wait().await;
            }
            WatchEnd::Gap | WatchEnd::TooLarge => match reload(&shared, &end).await {
                Ok(None) => return disable_store(&shared),
                Ok(Some(loaded)) => {
                    tracing::warn!(
                        revision = loaded.next_revision - 1,
                        "missed changes in etcd; reloaded the store"
                    );
                    position = loaded;
                    if position.next_revision == before {
                        backoff.wait().await;
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to reload the store from etcd");
                    backoff.wait().await;
                }
            },
        }
    }
}

/// Reloads the cache. Returns `None` if etcd now contains a different store.
async fn reload(shared: &EtcdState, end: &WatchEnd) -> Result<Option<FollowerPosition>, Error> {
    let response: Option<RangeResponse> =
        shared.endpoints.read(proto::RANGE, get(shared.format.key.to_vec()), READ_DEADLINE).await?;
    match response.unwrap_or_default().kvs.first() {
        None => Err(shared.store_missing_error()),
        Some(format) if *format != shared.format => Ok(None),
        Some(_) if matches!(end, WatchEnd::TooLarge) => {
            load_from(shared, fetch_current_revision(shared).await?).await.map(Some)
        }
        Some(_) => load(shared).await.map(Some),
    }
}

/// Stops serving. The new store has different revisions and a different CA, and may be an
/// incomplete copy.
fn disable_store(shared: &EtcdState) {
    let reason = format!(
        "the piecework store in etcd at {} was replaced; restart this server",
        shared.endpoints.names()
    );
    tracing::error!("{reason}");
    shared.endpoints.disable(reason);
    shared.cache.write().close();
}

/// Returns the stall timeout for the next watch. It backs off because a watch from an old revision
/// is slow to start on any member: etcd scans all missed changes before sending any.
fn next_stall_timeout(end: &WatchEnd, made_progress: bool, stall_timeout: Duration) -> Duration {
    match end {
        _ if made_progress => STALL_TIMEOUT,
        WatchEnd::Stalled => (stall_timeout * 2).min(MAX_STALL_TIMEOUT),
        WatchEnd::Disconnected(_) | WatchEnd::Gap | WatchEnd::TooLarge => stall_timeout,
    }
}

async fn watch(
    shared: &EtcdState,
    position: &mut FollowerPosition,
    stall_timeout: Duration,
) -> WatchEnd {
    match can_resume(shared, position).await {
        Ok(true) => {}
        Ok(false) => return WatchEnd::Gap,
        Err(error) => return WatchEnd::Disconnected(error.to_string()),
    }
    let (key, range_end) = shared.layout.key_range();
    let create = WatchCreateRequest {
        key,
        range_end,
        start_revision: position.next_revision,
        progress_notify: true,
    };
    let (member, mut responses) = match shared.endpoints.watch(create).await {
        Ok(opened) => opened,
        Err(CallError::Compacted) => return WatchEnd::Gap,
        Err(CallError::NotSent(reason) | CallError::Unknown(reason)) => {
            return WatchEnd::Disconnected(reason);
        }
        Err(CallError::Rejected(error)) => return WatchEnd::Disconnected(error.to_string()),
    };
    let mut last_response = Instant::now();
    loop {
        let response = tokio::select! {
            biased;
            response = responses.message() => response,
            () = shared.stalled.notified() => {
                // Every waiting reader signals a stall, possibly about the previous watch.
                if last_response.elapsed() < stall_timeout {
                    continue;
                }
                shared.endpoints.fail_over(member);
                return WatchEnd::Stalled;
            }
        };
        last_response = Instant::now();
        let response = match response {
            Ok(Some(response)) => response,
            Ok(None) => {
                shared.endpoints.fail_over(member);
                return WatchEnd::Disconnected("the stream ended".into());
            }
            Err(status) => {
                shared.endpoints.fail_over(member);
                return match classify_stream_error(&status) {
                    CallError::Compacted => WatchEnd::Gap,
                    CallError::Rejected(Error::TooLarge(_)) => WatchEnd::TooLarge,
                    _ => WatchEnd::Disconnected(status.to_string()),
                };
            }
        };
        let current = proto::revision(response.header.as_ref());
        if response.compact_revision > 0 {
            return WatchEnd::Gap;
        }
        if response.created && current + 1 < position.next_revision {
            shared.endpoints.fail_over(member);
            return WatchEnd::Disconnected("this member lags behind the others".into());
        }
        if response.canceled {
            shared.endpoints.fail_over(member);
            return WatchEnd::Disconnected(response.cancel_reason);
        }
        // The format key changes only when the store is deleted or converted.
        if response
            .events
            .iter()
            .filter_map(|event| event.kv.as_ref())
            .any(|pair| pair.key == shared.format.key)
        {
            return WatchEnd::Gap;
        }
        if !response.events.is_empty() {
            publish(shared, &response.events, position);
        } else if !response.created {
            // A progress notification: there are no relevant changes up to this revision.
            position.next_revision = position.next_revision.max(current + 1);
        }
    }
}

/// Returns whether etcd still has the cached state. It does not after a restore from backup, or
/// after a compaction up to the next revision, at which older etcd versions would skip a deletion
/// (etcd issue 18089).
async fn can_resume(shared: &EtcdState, position: &FollowerPosition) -> Result<bool, Error> {
    // This is a quorum read.
    let request =
        RangeRequest { revision: position.next_revision - 1, ..get(shared.layout.newest_key()) };
    let response: Option<RangeResponse> =
        shared.endpoints.read(proto::RANGE, request, READ_DEADLINE).await?;
    Ok(response.is_some_and(|response| {
        response.kvs.first().map(|pair| pair.value.clone()).unwrap_or_default()
            == position.transaction_id
    }))
}

/// Publishes the events of one watch response.
fn publish(shared: &EtcdState, events: &[Event], position: &mut FollowerPosition) {
    let layout = &shared.layout;
    let mut last = 0;
    let mut cache = shared.cache.write();
    let mut staged = Vec::new();
    // A key may change more than once in a response.
    let mut touched: BTreeMap<Arc<str>, Option<Entry>> = BTreeMap::new();
    let pairs: Vec<_> =
        events.iter().filter_map(|event| Some((event.kv.as_ref()?, event.r#type))).collect();
    for transaction in pairs.chunk_by(|left, right| left.0.mod_revision == right.0.mod_revision) {
        last = transaction[0].0.mod_revision;
        let group_end = layout.to_store_revision(last);
        let newest = transaction.iter().rfind(|(pair, _)| layout.is_newest_key(&pair.key));
        if let Some((pair, _)) = newest {
            position.transaction_id = Bytes::copy_from_slice(&pair.value);
        }
        let (id, distances) = newest.map(|(pair, _)| parse_newest(&pair.value)).unwrap_or_default();
        let mut own_values = shared.tracker.mark_applied(id, group_end);
        // etcd reports the changes of a transaction in the order of its operations.
        for (index, (pair, event_type)) in transaction.iter().enumerate() {
            position.bytes_since_compaction += pair.value.len();
            let Some(name) = layout.to_store_key(&pair.key) else { continue };
            let revision = group_end - distances.get(index).copied().map_or(0, u64::from);
            let previous = match touched.get(name) {
                Some(entry) => entry.clone(),
                None => cache.entry(name).cloned(),
            };
            let key = previous.as_ref().map_or_else(|| Arc::from(name), |entry| entry.key.clone());
            let entry = (*event_type == EventType::Put as i32).then(|| {
                let entry = layout.to_entry_with_key(key.clone(), pair);
                // Keep the writer's buffer, by which it recognizes a value that it need not decode.
                let value = own_values.remove(name).unwrap_or(entry.value);
                Entry { value, mod_revision: revision, ..entry }
            });
            if entry.is_none() && previous.is_none() {
                continue;
            }
            touched.insert(key.clone(), entry.clone());
            staged.push(RecordedChange {
                change: Change { key, revision, entry, previous },
                row: 0,
                previous_row: None,
            });
        }
    }
    let now = shared.now();
    let newest = layout.to_store_revision(last);
    cache.publish(staged, newest, now);
    cache.evict(&shared.history_limits, now, 0);
    drop(cache);
    shared.cached_revision.send_replace(newest);
    if position.bytes_since_compaction >= COMPACT_BYTES {
        position.bytes_since_compaction = 0;
        shared.compaction_due.notify_one();
    }
    position.next_revision = last + 1;
}

/// Compacts etcd up to its revision `oldest`.
pub(super) async fn compact(shared: &EtcdState, oldest: i64) -> Result<(), Error> {
    let request = proto::CompactionRequest { revision: oldest };
    // An already compacted revision counts as success.
    let _: Option<proto::CompactionResponse> =
        shared.endpoints.read(proto::COMPACT, request, READ_DEADLINE).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_limit_shrinks_for_large_objects() {
        for (entries, bytes, next) in [
            (500, 1 << 20, 500),
            (500, 500 << 20, 8),
            (4, 6 << 20, 5),
            (4, 32 << 20, 4),
            (4, 0, 500),
        ] {
            assert_eq!(next_page_entries(entries, bytes), next, "{entries} {bytes}");
        }
    }

    #[test]
    fn stall_timeout_backs_off_without_progress() {
        let disconnected = WatchEnd::Disconnected("gone".into());
        // (end of the watch, made progress, previous timeout, next timeout), in seconds
        let rows = [
            (&WatchEnd::Stalled, false, 1, 2),
            (&WatchEnd::Stalled, false, 8, 16),
            (&WatchEnd::Stalled, false, 16, 30),
            (&WatchEnd::Stalled, true, 16, 1),
            (&disconnected, false, 8, 8),
            (&disconnected, true, 8, 1),
            (&WatchEnd::Gap, false, 4, 4),
        ];
        for (end, made_progress, previous, next) in rows {
            assert_eq!(
                next_stall_timeout(end, made_progress, Duration::from_secs(previous)),
                Duration::from_secs(next),
                "{end:?} {made_progress} {previous}"
            );
        }
    }
}
