//! A property test: after any sequence of transactions, compactions and reopens, the store matches
//! a model that keeps every state.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use proptest::prelude::*;

use crate::{
    error::Error,
    model::{Change, Entry, Expect, Op, Revision, Transaction},
    store::Store,
    tests::conformance::TestBackend,
    watch::Watch,
};

const KEYS: [&str; 6] = ["a", "a/1", "a/2", "b/1", "b/2", "c"];
const PREFIXES: [&str; 4] = ["", "a", "a/", "b/"];

#[derive(Debug, Clone)]
pub(crate) enum ModelStep {
    Commit {
        ops: Vec<Op>,
        relaxed: bool,
    },
    /// Compacts at this percentage of the current revision.
    Compact(u64),
    Reopen,
}

fn op() -> impl Strategy<Value = Op> {
    let expect = prop_oneof![
        4 => Just(Expect::Anything),
        2 => Just(Expect::Absent),
        3 => (1u64..12).prop_map(Expect::Revision),
    ];
    (0..KEYS.len(), expect, prop::option::weighted(0.7, 0u8..3)).prop_map(|(key, expect, value)| {
        let key: Arc<str> = KEYS[key].into();
        match value {
            Some(value) => Op::Put { key, expect, value: Bytes::from(vec![value]) },
            None => Op::Delete { key, expect },
        }
    })
}

fn step() -> impl Strategy<Value = ModelStep> {
    let ops = prop::collection::vec(op(), 0..4).prop_map(|mut ops| {
        let mut keys = std::collections::BTreeSet::new();
        ops.retain(|op| keys.insert(op.key().clone()));
        ops
    });
    prop_oneof![
        20 => (ops, any::<bool>()).prop_map(|(ops, relaxed)| ModelStep::Commit { ops, relaxed }),
        1 => (0u64..120).prop_map(ModelStep::Compact),
        1 => Just(ModelStep::Reopen),
    ]
}

type ModelState = BTreeMap<Arc<str>, Entry>;

/// The state at every revision, and every change.
struct Model {
    states: BTreeMap<Revision, ModelState>,
    changes: Vec<Change>,
    compacted: Revision,
    /// The store's initial revision.
    first: Revision,
    /// The difference between consecutive revisions.
    step: Revision,
}

impl Model {
    fn revision(&self) -> Revision {
        *self.states.last_key_value().unwrap().0
    }

    fn current(&self) -> &ModelState {
        self.states.last_key_value().unwrap().1
    }

    fn commit(&mut self, ops: &[Op]) -> Result<Revision, Arc<str>> {
        let revision = self.revision() + self.step;
        let before = self.current().clone();
        let mut after = before.clone();
        let mut changes = Vec::new();
        let mut is_no_op = true;
        for op in ops {
            let previous = before.get(op.key());
            let met = match op.expect() {
                Expect::Anything => true,
                Expect::Absent => previous.is_none(),
                Expect::Revision(expected) => previous.map(|e| e.mod_revision) == Some(*expected),
            };
            if !met {
                return Err(op.key().clone());
            }
            let entry = match op {
                Op::Put { key, value, .. } => Some(Entry {
                    key: key.clone(),
                    value: value.clone(),
                    create_revision: previous.map_or(revision, |e| e.create_revision),
                    mod_revision: revision,
                }),
                Op::Delete { .. } => None,
                Op::Check { .. } => continue,
            };
            is_no_op &= previous.map(|e| &e.value) == entry.as_ref().map(|e| &e.value);
            match &entry {
                Some(entry) => after.insert(op.key().clone(), entry.clone()),
                None => after.remove(op.key()),
            };
            if previous.is_some() || entry.is_some() {
                let key = op.key().clone();
                let previous = previous.cloned();
                changes.push(Change { key, revision, entry, previous });
            }
        }
        if is_no_op {
            let newest = ops.iter().filter_map(|op| before.get(op.key()));
            return Ok(newest.map(|e| e.mod_revision).max().unwrap_or(self.revision()));
        }
        self.states.insert(revision, after);
        self.changes.extend(changes);
        Ok(revision)
    }
}

fn is_compacted<T>(outcome: &Result<T, Error>) -> bool {
    matches!(outcome, Err(Error::Compacted { .. }))
}

async fn assert_matches_model(store: &dyn Store, model: &Model) {
    assert_eq!(store.revision().await.unwrap(), model.revision());
    for key in KEYS {
        let (entry, revision) = store.get(key).await.unwrap();
        assert_eq!(entry.as_ref(), model.current().get(key));
        assert_eq!(revision, model.revision());
    }
    for read_revision in model.states.keys().copied().chain([model.first - 1, model.revision() + 1])
    {
        let available = (model.compacted..=model.revision()).contains(&read_revision);
        for prefix in PREFIXES {
            let listed = store.list(prefix, None, 0, Some(read_revision)).await;
            let watched = store.watch(prefix, read_revision).await;
            if !available {
                assert!(is_compacted(&listed) && is_compacted(&watched), "at {read_revision}");
                continue;
            }
            let state = model.states[&read_revision].iter();
            let expected: Vec<Entry> = state
                .filter(|(key, _)| key.starts_with(prefix))
                .map(|(_, entry)| entry.clone())
                .collect();
            assert_eq!(listed.unwrap().entries, expected, "list {prefix} at {read_revision}");
            assert_eq!(
                list_paged(store, prefix, read_revision).await,
                expected,
                "pages {prefix} at {read_revision}"
            );
            let expected: Vec<Change> = model
                .changes
                .iter()
                .filter(|change| change.revision > read_revision && change.key.starts_with(prefix))
                .cloned()
                .collect();
            let mut replay = Vec::new();
            drain(&mut watched.unwrap(), &mut replay);
            assert_eq!(replay, expected, "watch {prefix} after {read_revision}");
        }
    }
}

async fn list_paged(store: &dyn Store, prefix: &str, read_revision: Revision) -> Vec<Entry> {
    let mut entries = Vec::new();
    let mut start: Option<Arc<str>> = None;
    loop {
        let page = store.list(prefix, start.as_deref(), 2, Some(read_revision)).await.unwrap();
        assert_eq!(page.revision, read_revision);
        assert_eq!(page.next.is_some(), page.remaining > 0);
        entries.extend(page.entries);
        start = page.next;
        if start.is_none() {
            return entries;
        }
    }
}

/// Appends all changes that the watch has ready to `seen`.
fn drain(watch: &mut Watch, seen: &mut Vec<Change>) {
    while let Ok(batch) = watch.try_recv() {
        seen.extend_from_slice(&batch.unwrap());
    }
}

/// Rebases an operation's expected revision, which assumes that the store starts at 1.
fn shift_revisions(model: &Model, op: Op) -> Op {
    let shift = |expect| match expect {
        Expect::Revision(revision) => Expect::Revision(model.first + (revision - 1) * model.step),
        other => other,
    };
    match op {
        Op::Put { key, expect, value } => Op::Put { key, expect: shift(expect), value },
        Op::Delete { key, expect } => Op::Delete { key, expect: shift(expect) },
        Op::Check { key, expect } => Op::Check { key, expect: shift(expect) },
    }
}

pub(crate) async fn run(backend: &impl TestBackend, steps: Vec<ModelStep>) {
    let mut store = backend.open().await;
    let first = store.revision().await.unwrap();
    let mut model = Model {
        states: BTreeMap::from([(first, ModelState::new())]),
        changes: Vec::new(),
        compacted: first,
        first,
        step: backend.revision_step(),
    };
    let mut watch = store.watch("", first).await.unwrap();
    let mut seen = Vec::new();
    for step in steps {
        match step {
            ModelStep::Commit { ops, relaxed } => {
                let ops: Vec<Op> = ops.into_iter().map(|op| shift_revisions(&model, op)).collect();
                let outcome = store.commit(Transaction { ops: ops.clone(), relaxed }).await;
                let outcome = match outcome {
                    Ok(committed) => Ok(committed.revision),
                    Err(Error::Conflict { key, actual }) => {
                        assert_eq!(actual.as_ref(), model.current().get(&key));
                        Err(key)
                    }
                    Err(other) => panic!("{other}"),
                };
                assert_eq!(outcome, model.commit(&ops), "{ops:?}");
            }
            ModelStep::Compact(percent) => {
                let count = model.states.len() as u64 * percent / 100;
                let revision = first + count * model.step - model.step;
                store.compact(revision).await.unwrap();
                model.compacted = model.compacted.max(revision.min(model.revision()));
            }
            ModelStep::Reopen => {
                assert_eq!(store.revision().await.unwrap(), model.revision());
                drain(&mut watch, &mut seen);
                drop(store);
                store = backend.open().await;
                watch = store.watch("", model.revision()).await.unwrap();
            }
        }
        drain(&mut watch, &mut seen);
    }
    assert_matches_model(&*store, &model).await;
    drain(&mut watch, &mut seen);
    assert_eq!(seen, model.changes);
}

pub(crate) fn steps() -> impl Strategy<Value = Vec<ModelStep>> {
    prop::collection::vec(step(), 1..40)
}
