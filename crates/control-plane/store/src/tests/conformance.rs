//! The conformance suite that every backend must pass. Revisions are relative to the initial
//! revision of a new store.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    error::Error,
    model::{Change, Expect, Op, Revision, Transaction},
    store::Store,
    watch::{Watch, WatchFilter},
};

/// The location of a store under test.
#[async_trait::async_trait]
pub(crate) trait TestBackend: Send + Sync + Sized {
    /// Opens or creates the store. The previous handle must have been dropped.
    async fn open(&self) -> Arc<dyn Store>;
    /// Returns a new, empty location on the same kind of backend.
    fn create_empty(&self) -> Self;
    /// Returns the difference between the revisions of sequential transactions.
    fn revision_step(&self) -> Revision {
        1
    }
}

/// Returns a function that maps 1 to the store's current revision, 2 to the next, and so on.
async fn number_revisions(
    store: &dyn Store,
    step: Revision,
) -> impl Fn(u64) -> Revision + Copy + use<> {
    let current = store.revision().await.unwrap();
    move |number| current + (number - 1) * step
}

pub(crate) fn put(key: &str, expect: Expect, value: &str) -> Op {
    Op::Put { key: key.into(), expect, value: Bytes::copy_from_slice(value.as_bytes()) }
}

pub(crate) fn delete(key: &str, expect: Expect) -> Op {
    Op::Delete { key: key.into(), expect }
}

pub(crate) fn strict_transaction(ops: Vec<Op>) -> Transaction {
    Transaction { ops, relaxed: false }
}

pub(crate) async fn set(store: &dyn Store, key: &str, value: &str) -> Revision {
    let ops = vec![put(key, Expect::Anything, value)];
    store.commit(strict_transaction(ops)).await.unwrap().revision
}

pub(crate) async fn list_keys(
    store: &dyn Store,
    prefix: &str,
    revision: Option<Revision>,
) -> Result<Vec<String>, Error> {
    let page = store.list(prefix, None, 0, revision).await?;
    Ok(page.entries.iter().map(|e| e.key.to_string()).collect())
}

/// Receives a batch and returns each change's key, revision, and whether the key still exists.
pub(crate) async fn next_batch(watch: &mut Watch) -> Vec<(String, Revision, bool)> {
    let batch = watch.recv().await.unwrap().unwrap();
    let row = |change: &Change| (change.key.to_string(), change.revision, change.entry.is_some());
    batch.iter().map(row).collect()
}

/// Returns the requested and oldest revisions of a `Compacted` error, or panics.
pub(crate) fn expect_compacted<T: std::fmt::Debug>(
    outcome: Result<T, Error>,
) -> (Revision, Revision) {
    match outcome {
        Err(Error::Compacted { requested, oldest }) => (requested, oldest),
        other => panic!("expected Compacted, got {other:?}"),
    }
}

pub(crate) async fn run_all(backend: &impl TestBackend) {
    checks_preconditions(backend).await;
    rejects_duplicate_keys(backend).await;
    check_op_writes_nothing(backend).await;
    paginates_at_one_revision(backend).await;
    watch_replays_then_streams(backend).await;
    filtered_watch_sees_entries_enter_and_leave(backend).await;
    replays_large_history_in_batches(&*backend.create_empty().open().await).await;
    compaction_discards_older_revisions(backend).await;
    reopening_preserves_state(backend).await;
    concurrent_writes_are_all_applied(backend).await;
    usage_tracks_current_entries(backend).await;
}

async fn usage_tracks_current_entries(backend: &impl TestBackend) {
    let backend = backend.create_empty();
    let store = backend.open().await;
    let usage = async |store: &dyn Store| {
        // Usage is only as recent as the last read.
        store.revision().await.unwrap();
        (store.usage("").total, ["a/", "b/"].map(|directory| store.usage(directory).in_directory))
    };
    assert_eq!(usage(&*store).await, (0, [0, 0]));
    set(&*store, "a/1", "x").await;
    let entry_bytes = usage(&*store).await.0;
    assert!(entry_bytes >= 4, "{entry_bytes}");
    for (key, value) in [("a/1", "xxxx"), ("a/2", "x"), ("b/1", "x")] {
        set(&*store, key, value).await;
    }
    assert_eq!(usage(&*store).await, (3 * entry_bytes + 3, [2 * entry_bytes + 3, entry_bytes]));
    assert_eq!(["a/1", "a/2", "a/3"].map(|key| store.size(key)), [4, 1, 0]);
    store
        .commit(strict_transaction(vec![
            delete("a/1", Expect::Anything),
            delete("b/1", Expect::Anything),
        ]))
        .await
        .unwrap();
    assert_eq!(usage(&*store).await, (entry_bytes, [entry_bytes, 0]));
    drop(store);
    let store = backend.open().await;
    assert_eq!(usage(&*store).await, (entry_bytes, [entry_bytes, 0]));
    set(&*store, "a/below/1", "x").await;
    assert_eq!(usage(&*store).await, (2 * entry_bytes + 6, [2 * entry_bytes + 6, 0]));
}

async fn checks_preconditions(backend: &impl TestBackend) {
    use Expect::{Absent, Anything};
    // Each case starts at revision 4: "a" was set to "1" at 2, and "gone" was created at 3 and
    // deleted at 4.
    //
    // (name, operations, committed revision or conflicting key, store revision afterwards)
    type Row =
        (&'static str, fn(Expect, Expect) -> Vec<Op>, Result<Revision, &'static str>, Revision);
    let rows: Vec<Row> = vec![
        ("create", |_, _| vec![put("b", Absent, "x")], Ok(5), 5),
        ("create existing", |_, _| vec![put("a", Absent, "x")], Err("a"), 4),
        ("create after delete", |_, _| vec![put("gone", Absent, "x")], Ok(5), 5),
        ("update", |at_2, _| vec![put("a", at_2, "x")], Ok(5), 5),
        ("update stale", |_, at_3| vec![put("a", at_3, "x")], Err("a"), 4),
        ("update absent", |at_2, _| vec![put("b", at_2, "x")], Err("b"), 4),
        ("update deleted", |_, at_3| vec![put("gone", at_3, "x")], Err("gone"), 4),
        ("overwrite", |_, _| vec![put("a", Anything, "x")], Ok(5), 5),
        ("same bytes", |at_2, _| vec![put("a", at_2, "1")], Ok(2), 4),
        ("same bytes, stale", |_, at_3| vec![put("a", at_3, "1")], Err("a"), 4),
        ("delete", |at_2, _| vec![delete("a", at_2)], Ok(5), 5),
        ("delete stale", |_, at_3| vec![delete("a", at_3)], Err("a"), 4),
        ("delete absent", |_, _| vec![delete("b", Anything)], Ok(4), 4),
        ("delete absent, expected", |at_2, _| vec![delete("b", at_2)], Err("b"), 4),
        ("nothing", |_, _| vec![], Ok(4), 4),
        ("all or nothing", |_, _| vec![put("b", Absent, "x"), put("a", Absent, "x")], Err("a"), 4),
        ("two at one revision", |at_2, _| vec![put("b", Absent, "x"), delete("a", at_2)], Ok(5), 5),
        (
            "unchanged put together with a change",
            |at_2, _| vec![put("b", Absent, "x"), put("a", at_2, "1")],
            Ok(5),
            5,
        ),
    ];
    for (name, ops, expected, revision) in rows {
        for is_relaxed in [false, true] {
            let store = backend.create_empty().open().await;
            let at = number_revisions(&*store, backend.revision_step()).await;
            set(&*store, "a", "1").await;
            set(&*store, "gone", "1").await;
            store
                .commit(strict_transaction(vec![delete("gone", Expect::Revision(at(3)))]))
                .await
                .unwrap();
            let ops = ops(Expect::Revision(at(2)), Expect::Revision(at(3)));
            let transaction = Transaction { ops: ops.clone(), relaxed: is_relaxed };
            let outcome = match store.commit(transaction).await {
                Ok(committed) => Ok(committed.revision),
                Err(Error::Conflict { key, actual }) => {
                    assert_eq!(actual, store.get(&key).await.unwrap().0, "{name}");
                    Err(key.to_string())
                }
                Err(other) => panic!("{name}: {other}"),
            };
            assert_eq!(outcome, expected.map(at).map_err(str::to_owned), "{name}");
            assert_eq!(store.revision().await.unwrap(), at(revision), "{name}");
            let b_exists = list_keys(&*store, "b", None).await.unwrap() == ["b"];
            let b_written = expected.is_ok()
                && ops.iter().any(|op| matches!(op, Op::Put { key, .. } if &**key == "b"));
            assert_eq!(b_exists, b_written, "{name}");
        }
    }
}

async fn check_op_writes_nothing(backend: &impl TestBackend) {
    let store = backend.create_empty().open().await;
    let seen = set(&*store, "a", "1").await;
    let guarded = |key| {
        strict_transaction(vec![
            put(key, Expect::Absent, "1"),
            Op::Check { key: "a".into(), expect: Expect::Revision(seen) },
        ])
    };
    let mut watch = store.watch("", seen).await.unwrap();
    let revision = store.commit(guarded("b")).await.unwrap().revision;
    assert_eq!(next_batch(&mut watch).await, [("b".to_owned(), revision, true)]);
    set(&*store, "a", "2").await;
    assert!(
        matches!(store.commit(guarded("c")).await, Err(Error::Conflict { key, .. }) if &*key == "a")
    );
    assert_eq!(list_keys(&*store, "", None).await.unwrap(), ["a", "b"]);
}

async fn rejects_duplicate_keys(backend: &impl TestBackend) {
    let store = backend.create_empty().open().await;
    let before = store.revision().await.unwrap();
    let ops = vec![put("a", Expect::Anything, "1"), delete("a", Expect::Anything)];
    let error = store.commit(strict_transaction(ops)).await.unwrap_err();
    assert!(error.to_string().contains("duplicate key a"), "{error}");
    assert_eq!(store.revision().await.unwrap(), before);
}

async fn paginates_at_one_revision(backend: &impl TestBackend) {
    let store = backend.create_empty().open().await;
    let initial = store.revision().await.unwrap();
    let step = backend.revision_step();
    for key in ["p/1", "p/2", "p/3", "p/4", "q/1", "o/9"] {
        set(&*store, key, "x").await;
    }
    let first = store.list("p/", None, 2, None).await.unwrap();
    assert_eq!((first.revision, first.remaining), (initial + 6 * step, 2));
    assert_eq!(first.next.as_deref(), Some("p/3"));
    // Between the pages, delete the next key, add one and update one.
    store
        .commit(strict_transaction(vec![
            delete("p/3", Expect::Anything),
            put("p/35", Expect::Absent, "new"),
            put("p/4", Expect::Anything, "changed"),
        ]))
        .await
        .unwrap();
    let second = store.list("p/", first.next.as_deref(), 2, Some(first.revision)).await.unwrap();
    let names: Vec<&str> = second.entries.iter().map(|entry| &*entry.key).collect();
    assert_eq!(names, ["p/3", "p/4"]);
    assert_eq!(second.entries[1].value, "x");
    assert_eq!((second.remaining, second.next), (0, None));
    assert_eq!(list_keys(&*store, "p/", None).await.unwrap(), ["p/1", "p/2", "p/35", "p/4"]);
    // A start key before the prefix returns everything, and one after it returns nothing.
    let count_from =
        async |start| store.list("p/", Some(start), 0, None).await.unwrap().entries.len();
    assert_eq!((count_from("a").await, count_from("z").await), (4, 0));
    assert_eq!(
        expect_compacted(list_keys(&*store, "", Some(initial - 1)).await),
        (initial - 1, initial)
    );
    assert_eq!(
        expect_compacted(list_keys(&*store, "", Some(initial + 8 * step)).await),
        (initial + 8 * step, initial)
    );
}

async fn watch_replays_then_streams(backend: &impl TestBackend) {
    let store = backend.create_empty().open().await;
    let at = number_revisions(&*store, backend.revision_step()).await;
    set(&*store, "a/1", "x").await;
    set(&*store, "b/1", "x").await;
    set(&*store, "a/1", "y").await;
    let mut watch = store.watch("a/", at(2)).await.unwrap();
    assert_eq!(next_batch(&mut watch).await, [("a/1".to_owned(), at(4), true)]);
    set(&*store, "b/1", "y").await;
    store
        .commit(strict_transaction(vec![
            delete("a/1", Expect::Anything),
            put("a/2", Expect::Absent, "x"),
        ]))
        .await
        .unwrap();
    let batch = watch.recv().await.unwrap().unwrap();
    assert_eq!(batch.len(), 2);
    assert_eq!((&*batch[0].key, batch[0].revision), ("a/1", at(6)));
    assert_eq!(batch[0].entry, None);
    assert_eq!(batch[0].previous.as_ref().unwrap().value, "y");
    assert_eq!(batch[1].previous, None);
    drop(store);
    assert!(watch.recv().await.is_none());
}

async fn filtered_watch_sees_entries_enter_and_leave(backend: &impl TestBackend) {
    let store = backend.create_empty().open().await;
    let at = number_revisions(&*store, backend.revision_step()).await;
    let filter = WatchFilter {
        field: "initial",
        extract: |entry| str::from_utf8(entry.value.get(..1)?).ok(),
        value: "x".into(),
    };
    let mut watch = store.watch_filtered("a", Some(&filter), at(1)).await.unwrap();
    for value in ["", "x1", "x2", "y1", "y2", "x3"] {
        set(&*store, "a", value).await;
    }
    set(&*store, "b", "x").await;
    store.commit(strict_transaction(vec![delete("a", Expect::Anything)])).await.unwrap();
    store.revision().await.unwrap();
    let mut seen = Vec::new();
    while let Ok(batch) = watch.try_recv() {
        seen.extend(batch.unwrap().iter().map(|change| change.revision));
    }
    assert_eq!(seen, [3, 4, 5, 7, 9].map(at));
}

pub(crate) async fn replays_large_history_in_batches(store: &dyn Store) {
    let initial = store.revision().await.unwrap();
    let large = "x".repeat(crate::watch::BYTES_PER_READ);
    let mut revisions = Vec::new();
    for name in ["a", "b", "c"] {
        let ops =
            (0..2).map(|half| put(&format!("{name}{half}"), Expect::Absent, &large)).collect();
        revisions.push(store.commit(strict_transaction(ops)).await.unwrap().revision);
    }
    // With etcd, a read ensures that the writes have reached the cached history.
    store.revision().await.unwrap();
    let mut watch = store.watch("", initial).await.unwrap();
    for (name, revision) in ["a", "b", "c"].into_iter().zip(revisions) {
        assert_eq!(
            next_batch(&mut watch).await,
            [0, 1].map(|half| (format!("{name}{half}"), revision, true))
        );
    }
}

async fn compaction_discards_older_revisions(backend: &impl TestBackend) {
    let backend = backend.create_empty();
    let mut store = backend.open().await;
    let at = number_revisions(&*store, backend.revision_step()).await;
    for value in ["1", "2", "3"] {
        set(&*store, "a", value).await;
    }
    set(&*store, "b", "1").await;
    store.commit(strict_transaction(vec![delete("b", Expect::Anything)])).await.unwrap();
    store.compact(at(4)).await.unwrap();
    for reopened in [false, true] {
        if reopened {
            drop(store);
            store = backend.open().await;
        }
        assert_eq!(store.revision().await.unwrap(), at(6));
        assert_eq!(expect_compacted(list_keys(&*store, "", Some(at(3))).await), (at(3), at(4)));
        assert_eq!(expect_compacted(store.watch("", at(3)).await), (at(3), at(4)));
        assert_eq!(list_keys(&*store, "", Some(at(5))).await.unwrap(), ["a", "b"]);
        let mut watch = store.watch("", at(4)).await.unwrap();
        assert_eq!(
            next_batch(&mut watch).await,
            [("b".to_owned(), at(5), true), ("b".to_owned(), at(6), false)]
        );
    }
    // A future revision compacts the entire history.
    store.compact(at(1000)).await.unwrap();
    assert_eq!(expect_compacted(store.watch("", at(5)).await), (at(5), at(6)));
    drop(store);
    let store = backend.open().await;
    assert_eq!(store.revision().await.unwrap(), at(6));
    assert_eq!(store.get("a").await.unwrap().0.unwrap().mod_revision, at(4));
}

async fn reopening_preserves_state(backend: &impl TestBackend) {
    let backend = backend.create_empty();
    let store = backend.open().await;
    let created = set(&*store, "a", "1").await;
    set(&*store, "a", "2").await;
    let ops = vec![put("b", Expect::Absent, "relaxed")];
    let last = store.commit(Transaction { ops, relaxed: true }).await.unwrap();
    drop(store);
    let store = backend.open().await;
    assert_eq!(store.revision().await.unwrap(), last.revision);
    let entry = store.get("a").await.unwrap().0.unwrap();
    assert_eq!(
        (entry.create_revision, entry.mod_revision),
        (created, created + backend.revision_step())
    );
    assert_eq!(store.get("b").await.unwrap().0.unwrap().value, "relaxed");
    let mut watch = store.watch("", created - 1).await.unwrap();
    assert_eq!(watch.recv().await.unwrap().unwrap().len(), 3);
    assert_eq!(store.list("", None, 0, Some(created)).await.unwrap().entries[0].value, "1");
}

async fn concurrent_writes_are_all_applied(backend: &impl TestBackend) {
    let store = backend.create_empty().open().await;
    let initial = store.revision().await.unwrap();
    let mut watch = store.watch("", initial).await.unwrap();
    let writers: Vec<_> = (0..64)
        .map(|writer| {
            let store = Arc::clone(&store);
            tokio::spawn(async move {
                let mut writes = Vec::new();
                for number in 0..20 {
                    let key = format!("{writer:02}/{number:02}");
                    writes.push((key.clone(), set(&*store, &key, "x").await, true));
                }
                assert!(writes.is_sorted_by_key(|write| write.1));
                writes
            })
        })
        .collect();
    let mut writes = Vec::new();
    for writer in writers {
        writes.extend(writer.await.unwrap());
    }
    writes.sort_by_key(|write| write.1);
    let steps = 1..=backend.revision_step();
    assert!(writes.windows(2).all(|pair| steps.contains(&(pair[1].1 - pair[0].1))));
    assert_eq!(store.revision().await.unwrap(), writes.last().unwrap().1);
    let mut seen = Vec::new();
    while seen.len() < writes.len() {
        seen.extend(next_batch(&mut watch).await);
    }
    assert_eq!(seen, writes);
}
