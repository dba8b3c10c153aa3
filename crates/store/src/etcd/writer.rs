//! One transaction: compared with the state it was decided on, tried until its outcome is known.
//!
//! In: operations with expectations. Out: the revision, or the key in conflict. Never: a second application of one transaction: its
//! conditions name the state of every key, and its identifier tells whether an earlier try has happened. The conditions of a
//! creation hold again when what it made is deleted, so a try of it that may still be on its way is fenced off before the next one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::endpoints::{Failed, Pause};
use super::layout::{delete, get, not_after, put, unchanged};
use super::options::{READ_DEADLINE, WRITE_DEADLINE};
use super::proto::{self, Request, RequestOp, ResponseOp, TxnRequest, TxnResponse};
use super::read_index::look;
use super::shared::{Expected, Shared};
use crate::error::Error;
use crate::model::{Committed, Entry, Op, Revision, Transaction, refuse_duplicates};

/// State of the keys of a transaction.
type States = BTreeMap<Arc<str>, Option<Entry>>;

/// What a state means for a transaction.
#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Write,
    /// The newest revision of its keys.
    Nothing(Option<Revision>),
    Conflict(Arc<str>),
}

fn decide(ops: &[Op], states: &States) -> Decision {
    let state = |op: &Op| states.get(op.key()).and_then(Option::as_ref);
    if let Some(op) = ops.iter().find(|op| !op.expect().is_met_by(state(op))) {
        return Decision::Conflict(op.key().clone());
    }
    let changes = |op: &Op| match op {
        Op::Put { value, .. } => state(op).is_none_or(|entry| entry.value != *value),
        Op::Delete { .. } => state(op).is_some(),
        Op::Check { .. } => false,
    };
    if ops.iter().any(changes) {
        return Decision::Write;
    }
    Decision::Nothing(ops.iter().filter_map(state).map(|entry| entry.mod_revision).max())
}

/// States, and the store's newest revision at their moment.
struct Known {
    states: States,
    newest: Revision,
}

pub(super) struct Writer {
    instance: String,
    /// Numbers this process's transactions.
    next: AtomicU64,
}

impl Writer {
    pub(super) fn new(instance: String) -> Self {
        Writer { instance, next: AtomicU64::new(0) }
    }

    /// `caller` is closed when nobody waits for the outcome any more.
    pub(super) async fn commit(
        &self,
        shared: &Shared,
        transaction: &Transaction,
        caller: &oneshot::Sender<()>,
    ) -> Result<Committed, Error> {
        let ops = &transaction.ops;
        refuse_duplicates(ops)?;
        let begun = Instant::now();
        let mut known = {
            let memory = shared.memory.read();
            Known { states: ops.iter().map(|op| (op.key().clone(), memory.entry(op.key()).cloned())).collect(), newest: memory.newest() }
        };
        // What the memory says may be old, so only etcd's own word ends this without a write.
        let mut is_fresh = false;
        loop {
            match (decide(ops, &known.states), is_fresh) {
                (Decision::Write, _) => {
                    let number = self.next.fetch_add(1, Ordering::Relaxed);
                    let expected = shared.outcomes.expect(Bytes::from(format!("{} {number}", self.instance)));
                    match write(shared, ops, &known, &expected, begun, caller).await? {
                        Ok(revision) => return Ok(Committed { revision }),
                        Err(now) => (known, is_fresh) = (now, true),
                    }
                    if begun.elapsed() >= WRITE_DEADLINE {
                        return Err(Error::Unavailable("the keys of a transaction change all the time".into()));
                    }
                }
                (Decision::Conflict(key), true) => {
                    let actual = known.states.remove(&key).flatten();
                    return Err(Error::Conflict { key, actual });
                }
                (Decision::Nothing(of_keys), true) => return Ok(Committed { revision: of_keys.unwrap_or(known.newest) }),
                (_, false) => {
                    let request = TxnRequest { success: reads(shared, ops), ..TxnRequest::default() };
                    let answer: Option<TxnResponse> = shared.endpoints.read(proto::TXN, request, READ_DEADLINE).await?;
                    (known, is_fresh) = (fresh_of(shared, ops, &answer.unwrap_or_default().responses)?, true);
                }
            }
        }
    }
}

/// Reads of every key, then of the newest revision and of the format.
fn reads(shared: &Shared, ops: &[Op]) -> Vec<RequestOp> {
    let keys = ops.iter().map(|op| shared.layout.object(op.key())).chain([shared.layout.newest(), shared.format.key.to_vec()]);
    keys.map(|key| Request::Range(get(key)).into()).collect()
}

fn fresh_of(shared: &Shared, ops: &[Op], responses: &[ResponseOp]) -> Result<Known, Error> {
    let pair = |response: &ResponseOp| response.range.as_ref().and_then(|range| range.kvs.first().cloned());
    let Some((values, [newest, format])) = responses.split_at_checked(ops.len()) else {
        return Err(Error::Backend("etcd answered a transaction with another number of reads".into()));
    };
    let newest = pair(newest).filter(|_| pair(format).as_ref() == Some(&shared.format)).ok_or_else(|| shared.lost())?;
    let states = ops
        .iter()
        .zip(values)
        .map(|(op, response)| (op.key().clone(), pair(response).map(|pair| shared.layout.entry_of(op.key().clone(), &pair))))
        .collect();
    Ok(Known { states, newest: shared.layout.revision(newest.mod_revision) })
}

/// Where a try without an answer has happened, if it has.
async fn happened(shared: &Shared, expected: &Expected<'_>) -> Result<Option<Revision>, Error> {
    let current = async { shared.reached(look(shared).await?, WRITE_DEADLINE).await };
    current.await.map_err(|error| Error::TimedOut(error.to_string()))?;
    expected.revision()
}

/// Out: etcd's revision of it. No creation that was sent before can happen after it.
async fn raise_fence(shared: &Shared, expected: &Expected<'_>) -> Result<i64, Error> {
    let layout = &shared.layout;
    let success = vec![put(layout.fence(), Bytes::new()), put(layout.newest(), [&expected.identifier[..], b" fence"].concat().into())];
    let request = TxnRequest { compare: vec![is_there(shared)], success, failure: Vec::new() };
    let answer: Result<Option<TxnResponse>, Error> = shared.endpoints.read(proto::TXN, request, WRITE_DEADLINE).await;
    let raised = answer.and_then(|answer| answer.filter(|answer| answer.succeeded).ok_or_else(|| shared.lost()));
    raised.map(|answer| proto::revision(answer.header.as_ref())).map_err(|error| Error::TimedOut(error.to_string()))
}

/// Or a creation would succeed in an etcd that has lost the store, and make it look like one.
fn is_there(shared: &Shared) -> proto::Compare {
    unchanged(shared.format.key.to_vec(), shared.format.mod_revision)
}

/// Out: the revision, or what the keys are now, if they are not as they were thought to be and nothing was written.
async fn write(
    shared: &Shared,
    ops: &[Op],
    Known { states, newest }: &Known,
    expected: &Expected<'_>,
    begun: Instant,
    caller: &oneshot::Sender<()>,
) -> Result<Result<Revision, Known>, Error> {
    let layout = &shared.layout;
    let known = |op: &Op| states.get(op.key()).and_then(Option::as_ref).map_or(0, |entry| layout.etcd_revision(entry.mod_revision));
    let mut success: Vec<RequestOp> = ops
        .iter()
        .filter_map(|op| match op {
            Op::Put { key, value, .. } => Some(put(layout.object(key), value.clone())),
            Op::Delete { key, .. } => Some(delete(layout.object(key))),
            Op::Check { .. } => None,
        })
        .collect();
    success.push(put(layout.newest(), expected.identifier.clone()));
    let compare = ops.iter().map(|op| unchanged(layout.object(op.key()), known(op))).chain([is_there(shared)]).collect();
    let request = TxnRequest { compare, success, failure: reads(shared, ops) };
    let only_creates = ops.iter().all(|op| known(op) == 0 || matches!(op, Op::Check { .. }));
    let mut sent_after = layout.etcd_revision(*newest);
    let mut pause = Pause::new();
    let (mut tries, mut unknown) = (0, false);
    loop {
        // Such as the controllers of a leader that has lost etcd: by now another one may have done the same.
        if caller.is_closed() {
            return Err(Error::Closed);
        }
        let mut request = request.clone();
        request.compare.extend(only_creates.then(|| not_after(layout.fence(), sent_after)));
        let why = match shared.endpoints.call::<_, TxnResponse>(proto::TXN, request).await {
            Ok(answer) if answer.succeeded => return Ok(Ok(layout.revision(proto::revision(answer.header.as_ref())))),
            Ok(answer) => {
                let fresh = fresh_of(shared, ops, &answer.responses)?;
                // Perhaps it was an earlier try of this very transaction that changed the keys.
                if unknown && let Some(revision) = happened(shared, expected).await? {
                    return Ok(Ok(revision));
                }
                return Ok(Err(fresh));
            }
            Err(Failed::Refused(error)) => return Err(error),
            Err(Failed::Compacted) => return Err(Error::Backend("etcd refused a transaction as compacted".into())),
            Err(Failed::NotSent(why)) => why,
            Err(Failed::Unknown(why)) => {
                unknown = true;
                why
            }
        };
        if begun.elapsed() >= WRITE_DEADLINE {
            let why = format!("etcd at {}: {why}", shared.endpoints.names());
            return Err(if unknown { Error::TimedOut(why) } else { Error::Unavailable(why) });
        }
        tries += 1;
        if tries % shared.endpoints.len() == 0 {
            pause.wait().await;
        }
        if unknown && only_creates {
            sent_after = raise_fence(shared, expected).await?;
            if let Some(revision) = happened(shared, expected).await? {
                return Ok(Ok(revision));
            }
            unknown = false;
        }
    }
}
