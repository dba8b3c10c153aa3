//! Commits single transactions to etcd at most once, retrying until the outcome is known.
//!
//! Each request compares the revision of every key, and carries an ID that reveals whether an
//! earlier attempt was applied. The conditions of a create hold again once the key is deleted, so
//! an attempt that may still be in flight is fenced off before the retry.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use tokio::{sync::oneshot, time::Instant};

use super::{
    endpoints::{Backoff, CallError},
    layout::{delete, get, put, require_mod_revision, require_unchanged_since},
    options::{READ_DEADLINE, WRITE_DEADLINE},
    proto::{self, Request, RequestOp, ResponseOp, TxnRequest, TxnResponse},
    read_index::fetch_latest_revision,
    shared::{EtcdState, TrackedTransaction, WrittenValues},
};
use crate::{
    cache::Cache,
    error::Error,
    model::{Committed, Entry, Op, Revision},
};

/// State of the keys of a transaction.
pub(super) type KeyStates = BTreeMap<Arc<str>, Option<Entry>>;

/// The result of evaluating a transaction against the state of its keys.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum WriteDecision {
    Write,
    /// Nothing changes. Holds the latest revision of the keys.
    NoOp(Option<Revision>),
    Conflict(Arc<str>),
}

pub(super) fn evaluate_ops(ops: &[Op], states: &KeyStates) -> WriteDecision {
    let state = |op: &Op| states.get(op.key()).and_then(Option::as_ref);
    if let Some(op) = ops.iter().find(|op| !op.expect().is_met_by(state(op))) {
        return WriteDecision::Conflict(op.key().clone());
    }
    let has_effect = |op: &Op| match op {
        Op::Put { value, .. } => state(op).is_none_or(|entry| entry.value != *value),
        Op::Delete { .. } => state(op).is_some(),
        Op::Check { .. } => false,
    };
    if ops.iter().any(has_effect) {
        return WriteDecision::Write;
    }
    WriteDecision::NoOp(ops.iter().filter_map(state).map(|entry| entry.mod_revision).max())
}

/// Key states with the store revision at which they were read.
pub(super) struct KeySnapshot {
    states: KeyStates,
    pub newest: Revision,
}

pub(super) fn read_cached_states(cache: &Cache, ops: &[Op]) -> KeyStates {
    ops.iter().map(|op| (op.key().clone(), cache.entry(op.key()).cloned())).collect()
}

/// Commits a transaction that was submitted at `start`. Retries stop once `caller` is closed.
pub(super) async fn commit(
    shared: &EtcdState,
    ops: &[Op],
    start: Instant,
    caller: &oneshot::Sender<()>,
) -> Result<Committed, Error> {
    let mut snapshot = {
        let cache = shared.cache.read();
        KeySnapshot { states: read_cached_states(&cache, ops), newest: cache.latest_revision() }
    };
    // The cache may be stale, so confirm a conflict or no-op with etcd.
    let mut is_fresh = false;
    loop {
        match (evaluate_ops(ops, &snapshot.states), is_fresh) {
            (WriteDecision::Write, _) => {
                let tracked = shared.tracker.track(WrittenValues::new());
                match write(shared, ops, &snapshot, &tracked, start, caller).await? {
                    Ok(revision) => return Ok(Committed { revision }),
                    Err(fresh) => (snapshot, is_fresh) = (fresh, true),
                }
                if start.elapsed() >= WRITE_DEADLINE {
                    return Err(Error::Unavailable(
                        "timed out retrying a transaction because of concurrent writes to \
                             its keys"
                            .into(),
                    ));
                }
            }
            (WriteDecision::Conflict(key), true) => {
                let actual = snapshot.states.remove(&key).flatten();
                return Err(Error::Conflict { key, actual });
            }
            (WriteDecision::NoOp(key_revision), true) => {
                return Ok(Committed { revision: key_revision.unwrap_or(snapshot.newest) });
            }
            (_, false) => {
                let request = TxnRequest {
                    success: build_snapshot_reads(shared, ops),
                    ..TxnRequest::default()
                };
                let response: Option<TxnResponse> =
                    shared.endpoints.read(proto::TXN, request, READ_DEADLINE).await?;
                (snapshot, is_fresh) =
                    (parse_snapshot(shared, ops, &response.unwrap_or_default().responses)?, true);
            }
        }
    }
}

/// Builds reads for every key, followed by the `newest` and format keys.
pub(super) fn build_snapshot_reads(shared: &EtcdState, ops: &[Op]) -> Vec<RequestOp> {
    let keys = ops
        .iter()
        .map(|op| shared.layout.object_key(op.key()))
        .chain([shared.layout.newest_key(), shared.format.key.to_vec()]);
    keys.map(|key| Request::Range(get(key)).into()).collect()
}

pub(super) fn parse_snapshot(
    shared: &EtcdState,
    ops: &[Op],
    responses: &[ResponseOp],
) -> Result<KeySnapshot, Error> {
    let pair = |response: &ResponseOp| {
        response.range.as_ref().and_then(|range| range.kvs.first().cloned())
    };
    let Some((values, [newest, format])) = responses.split_at_checked(ops.len()) else {
        return Err(Error::Backend(
            "etcd returned an unexpected number of results for a transaction".into(),
        ));
    };
    let newest = pair(newest)
        .filter(|_| pair(format).as_ref() == Some(&shared.format))
        .ok_or_else(|| shared.store_missing_error())?;
    let states = ops
        .iter()
        .zip(values)
        .map(|(op, response)| {
            (
                op.key().clone(),
                pair(response).map(|pair| shared.layout.to_entry_with_key(op.key().clone(), &pair)),
            )
        })
        .collect();
    Ok(KeySnapshot { states, newest: shared.layout.to_store_revision(newest.mod_revision) })
}

/// Returns the revision at which an attempt with an unknown outcome was applied, if it was.
pub(super) async fn find_applied_revision(
    shared: &EtcdState,
    tracked: &TrackedTransaction,
) -> Result<Option<Revision>, Error> {
    let catch_up = async {
        shared.wait_for_revision(fetch_latest_revision(shared).await?, WRITE_DEADLINE).await
    };
    catch_up.await.map_err(|error| Error::TimedOut(error.to_string()))?;
    tracked.revision()
}

/// Writes the fence key, which invalidates earlier creates and groups. Returns its etcd revision.
pub(super) async fn raise_fence(
    shared: &EtcdState,
    tracked: &TrackedTransaction,
) -> Result<i64, Error> {
    let layout = &shared.layout;
    let success = vec![
        put(layout.fence_key(), Bytes::new()),
        put(layout.newest_key(), [&tracked.id[..], b" fence"].concat().into()),
    ];
    let request =
        TxnRequest { compare: vec![require_store_exists(shared)], success, failure: Vec::new() };
    let response: Result<Option<TxnResponse>, Error> =
        shared.endpoints.read(proto::TXN, request, WRITE_DEADLINE).await;
    let raised = response.and_then(|response| {
        response.filter(|response| response.succeeded).ok_or_else(|| shared.store_missing_error())
    });
    raised
        .map(|response| proto::revision(response.header.as_ref()))
        .map_err(|error| Error::TimedOut(error.to_string()))
}

/// Builds the condition that the store still exists. Without it, a create would succeed in a wiped
/// etcd and leave a partial store.
pub(super) fn require_store_exists(shared: &EtcdState) -> proto::Compare {
    require_mod_revision(shared.format.key.to_vec(), shared.format.mod_revision)
}

/// Sends the transaction. Returns its revision, or a fresh snapshot if the keys have changed and
/// nothing was written.
async fn write(
    shared: &EtcdState,
    ops: &[Op],
    KeySnapshot { states, newest }: &KeySnapshot,
    tracked: &TrackedTransaction,
    start: Instant,
    caller: &oneshot::Sender<()>,
) -> Result<Result<Revision, KeySnapshot>, Error> {
    let layout = &shared.layout;
    let expected_revision = |op: &Op| {
        states
            .get(op.key())
            .and_then(Option::as_ref)
            .map_or(0, |entry| layout.to_etcd_revision(entry.mod_revision))
    };
    let mut success: Vec<RequestOp> = ops
        .iter()
        .filter_map(|op| match op {
            Op::Put { key, value, .. } => {
                let previous = states.get(key).and_then(Option::as_ref);
                Some(put(layout.object_key(key), layout.encode_value(value, 0, previous)))
            }
            Op::Delete { key, .. } => Some(delete(layout.object_key(key))),
            Op::Check { .. } => None,
        })
        .collect();
    success.push(put(layout.newest_key(), tracked.id.clone()));
    let compare = ops
        .iter()
        .map(|op| require_mod_revision(layout.object_key(op.key()), expected_revision(op)))
        .chain([require_store_exists(shared)])
        .collect();
    let request = TxnRequest { compare, success, failure: build_snapshot_reads(shared, ops) };
    let only_creates =
        ops.iter().all(|op| expected_revision(op) == 0 || matches!(op, Op::Check { .. }));
    let mut sent_after = layout.to_etcd_revision(*newest);
    let mut backoff = Backoff::new();
    let mut attempts = 0;
    let mut maybe_applied = false;
    loop {
        // The caller may be a controller of a former leader, whose successor has already done the
        // same work.
        if caller.is_closed() {
            return Err(Error::Closed);
        }
        let mut request = request.clone();
        request
            .compare
            .extend(only_creates.then(|| require_unchanged_since(layout.fence_key(), sent_after)));
        let reason = match shared.endpoints.call::<_, TxnResponse>(proto::TXN, request).await {
            Ok(response) if response.succeeded => {
                return Ok(Ok(layout.to_store_revision(proto::revision(response.header.as_ref()))));
            }
            Ok(response) => {
                let fresh = parse_snapshot(shared, ops, &response.responses)?;
                // An earlier attempt of this transaction may have changed the keys.
                if maybe_applied
                    && let Some(revision) = find_applied_revision(shared, tracked).await?
                {
                    return Ok(Ok(revision));
                }
                return Ok(Err(fresh));
            }
            Err(CallError::Rejected(error)) => return Err(error),
            Err(CallError::Compacted) => {
                return Err(Error::Backend(
                    "etcd rejected a transaction with a compacted revision error".into(),
                ));
            }
            Err(CallError::NotSent(reason)) => reason,
            Err(CallError::Unknown(reason)) => {
                maybe_applied = true;
                reason
            }
        };
        if start.elapsed() >= WRITE_DEADLINE {
            let reason = format!("etcd at {}: {reason}", shared.endpoints.names());
            return Err(if maybe_applied {
                Error::TimedOut(reason)
            } else {
                Error::Unavailable(reason)
            });
        }
        attempts += 1;
        if attempts % shared.endpoints.len() == 0 {
            backoff.wait().await;
        }
        if maybe_applied && only_creates {
            sent_after = raise_fence(shared, tracked).await?;
            if let Some(revision) = find_applied_revision(shared, tracked).await? {
                return Ok(Ok(revision));
            }
            maybe_applied = false;
        }
    }
}
