//! What every backend must do, whatever it is: scenarios that are given a place for new stores.
//!
//! In: a place. Out: panics. Never: knowledge of one backend; revisions are counted from where a new store begins.

use std::sync::Arc;

use bytes::Bytes;

use crate::error::Error;
use crate::model::{Change, Expect, Op, Revision, Transaction};
use crate::store::Store;
use crate::watch::Watch;

/// Where one store lies.
#[async_trait::async_trait]
pub(crate) trait Place: Send + Sync + Sized {
    /// The store that lies here; made if there is none. The one opened before was dropped.
    async fn open(&self) -> Arc<dyn Store>;
    /// A place without a store.
    fn elsewhere(&self) -> Self;
}

pub(crate) fn put(key: &str, expect: Expect, value: &str) -> Op {
    Op::Put { key: key.into(), expect, value: Bytes::copy_from_slice(value.as_bytes()) }
}

pub(crate) fn delete(key: &str, expect: Expect) -> Op {
    Op::Delete { key: key.into(), expect }
}

pub(crate) fn write(ops: Vec<Op>) -> Transaction {
    Transaction { ops, relaxed: false }
}

pub(crate) async fn set(store: &dyn Store, key: &str, value: &str) -> Revision {
    let ops = vec![put(key, Expect::Anything, value)];
    store.commit(write(ops)).await.unwrap().revision
}

pub(crate) async fn keys(store: &dyn Store, prefix: &str, at: Option<Revision>) -> Result<Vec<String>, Error> {
    let page = store.list(prefix, None, 0, at).await?;
    Ok(page.entries.iter().map(|e| e.key.to_string()).collect())
}

pub(crate) async fn next(watch: &mut Watch) -> Vec<(String, Revision, bool)> {
    let batch = watch.recv().await.unwrap().unwrap();
    let row = |change: &Change| (change.key.to_string(), change.revision, change.entry.is_some());
    batch.iter().map(row).collect()
}

pub(crate) fn compacted<T: std::fmt::Debug>(outcome: Result<T, Error>) -> (Revision, Revision) {
    match outcome {
        Err(Error::Compacted { requested, oldest }) => (requested, oldest),
        other => panic!("expected Compacted, got {other:?}"),
    }
}

pub(crate) async fn all(place: &impl Place) {
    expectations(place).await;
    a_key_twice_is_refused(place).await;
    a_check_is_a_condition_only(place).await;
    pages_at_one_revision(place).await;
    a_watch_replays_then_follows(place).await;
    a_large_past_comes_in_portions(&*place.elsewhere().open().await).await;
    compaction_forgets_what_is_before(place).await;
    opening_again_goes_on_where_it_stopped(place).await;
    many_writers_lose_nothing(place).await;
    bytes_are_those_of_the_present(place).await;
}

async fn bytes_are_those_of_the_present(place: &impl Place) {
    let place = place.elsewhere();
    let store = place.open().await;
    let held = async |store: &dyn Store| {
        // Bytes are only as new as the last read.
        store.revision().await.unwrap();
        (store.held("").all, ["a/", "b/"].map(|directory| store.held(directory).in_directory))
    };
    assert_eq!(held(&*store).await, (0, [0, 0]));
    set(&*store, "a/1", "x").await;
    let one = held(&*store).await.0;
    assert!(one >= 4, "{one}");
    for (key, value) in [("a/1", "xxxx"), ("a/2", "x"), ("b/1", "x")] {
        set(&*store, key, value).await;
    }
    assert_eq!(held(&*store).await, (3 * one + 3, [2 * one + 3, one]));
    assert_eq!(["a/1", "a/2", "a/3"].map(|key| store.size(key)), [4, 1, 0]);
    store.commit(write(vec![delete("a/1", Expect::Anything), delete("b/1", Expect::Anything)])).await.unwrap();
    assert_eq!(held(&*store).await, (one, [one, 0]));
    drop(store);
    let store = place.open().await;
    assert_eq!(held(&*store).await, (one, [one, 0]));
    set(&*store, "a/below/1", "x").await;
    assert_eq!(held(&*store).await, (2 * one + 6, [2 * one + 6, 0]));
}

async fn expectations(place: &impl Place) {
    use Expect::{Absent, Anything};
    // Before each row, where a new store is at 1: key "a" holds "1" at revision 2, key "gone" was deleted (3 created, 4 deleted), revision
    // is 4. (name, ops with revisions of expectations, Ok(committed revision) or Err(key in conflict), the store's revision afterwards)
    type Row = (&'static str, fn(Expect, Expect) -> Vec<Op>, Result<Revision, &'static str>, Revision);
    let rows: Vec<Row> = vec![
        ("create", |_, _| vec![put("b", Absent, "x")], Ok(5), 5),
        ("create existing", |_, _| vec![put("a", Absent, "x")], Err("a"), 4),
        ("create after delete", |_, _| vec![put("gone", Absent, "x")], Ok(5), 5),
        ("update", |at_2, _| vec![put("a", at_2, "x")], Ok(5), 5),
        ("update stale", |_, at_3| vec![put("a", at_3, "x")], Err("a"), 4),
        ("update absent", |at_2, _| vec![put("b", at_2, "x")], Err("b"), 4),
        ("update deleted", |_, at_3| vec![put("gone", at_3, "x")], Err("gone"), 4),
        ("update of a value", |_, _| vec![put("a", Expect::Value("1".into()), "x")], Ok(5), 5),
        ("update of another value", |_, _| vec![put("a", Expect::Value("2".into()), "x")], Err("a"), 4),
        ("update of no value", |_, _| vec![put("gone", Expect::Value("".into()), "x")], Err("gone"), 4),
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
        ("an equal put beside a change is written", |at_2, _| vec![put("b", Absent, "x"), put("a", at_2, "1")], Ok(5), 5),
    ];
    for (name, ops, expected, revision) in rows {
        for is_relaxed in [false, true] {
            let store = place.elsewhere().open().await;
            let before = store.revision().await.unwrap() - 1;
            set(&*store, "a", "1").await;
            set(&*store, "gone", "1").await;
            store.commit(write(vec![delete("gone", Expect::Revision(before + 3))])).await.unwrap();
            let ops = ops(Expect::Revision(before + 2), Expect::Revision(before + 3));
            let transaction = Transaction { ops: ops.clone(), relaxed: is_relaxed };
            let outcome = match store.commit(transaction).await {
                Ok(committed) => Ok(committed.revision - before),
                Err(Error::Conflict { key, actual }) => {
                    assert_eq!(actual, store.get(&key).await.unwrap().0, "{name}");
                    Err(key.to_string())
                }
                Err(other) => panic!("{name}: {other}"),
            };
            assert_eq!(outcome, expected.map_err(str::to_owned), "{name}");
            assert_eq!(store.revision().await.unwrap() - before, revision, "{name}");
            let b_exists = keys(&*store, "b", None).await.unwrap() == ["b"];
            let b_written = expected.is_ok() && ops.iter().any(|op| matches!(op, Op::Put { key, .. } if &**key == "b"));
            assert_eq!(b_exists, b_written, "{name}");
        }
    }
}

async fn a_check_is_a_condition_only(place: &impl Place) {
    let store = place.elsewhere().open().await;
    let seen = set(&*store, "a", "1").await;
    let guarded = |key| write(vec![put(key, Expect::Absent, "1"), Op::Check { key: "a".into(), expect: Expect::Revision(seen) }]);
    let mut watch = store.watch("", seen).await.unwrap();
    let revision = store.commit(guarded("b")).await.unwrap().revision;
    assert_eq!(next(&mut watch).await, [("b".to_owned(), revision, true)]);
    set(&*store, "a", "2").await;
    assert!(matches!(store.commit(guarded("c")).await, Err(Error::Conflict { key, .. }) if &*key == "a"));
    assert_eq!(keys(&*store, "", None).await.unwrap(), ["a", "b"]);
}

async fn a_key_twice_is_refused(place: &impl Place) {
    let store = place.elsewhere().open().await;
    let before = store.revision().await.unwrap();
    let ops = vec![put("a", Expect::Anything, "1"), delete("a", Expect::Anything)];
    let error = store.commit(write(ops)).await.unwrap_err();
    assert!(error.to_string().contains("names key a twice"), "{error}");
    assert_eq!(store.revision().await.unwrap(), before);
}

async fn pages_at_one_revision(place: &impl Place) {
    let store = place.elsewhere().open().await;
    let begin = store.revision().await.unwrap();
    for key in ["p/1", "p/2", "p/3", "p/4", "q/1", "o/9"] {
        set(&*store, key, "x").await;
    }
    let first = store.list("p/", None, 2, None).await.unwrap();
    assert_eq!((first.revision, first.remaining), (begin + 6, 2));
    assert_eq!(first.next.as_deref(), Some("p/3"));
    // Between the pages: the next key goes, a new one comes, one changes.
    store
        .commit(write(vec![delete("p/3", Expect::Anything), put("p/35", Expect::Absent, "new"), put("p/4", Expect::Anything, "changed")]))
        .await
        .unwrap();
    let second = store.list("p/", first.next.as_deref(), 2, Some(first.revision)).await.unwrap();
    let names: Vec<&str> = second.entries.iter().map(|entry| &*entry.key).collect();
    assert_eq!(names, ["p/3", "p/4"]);
    assert_eq!(second.entries[1].value, "x");
    assert_eq!((second.remaining, second.next), (0, None));
    assert_eq!(keys(&*store, "p/", None).await.unwrap(), ["p/1", "p/2", "p/35", "p/4"]);
    // A start outside the prefix: before it means all, after it means none.
    let from = async |start| store.list("p/", Some(start), 0, None).await.unwrap().entries.len();
    assert_eq!((from("a").await, from("z").await), (4, 0));
    assert_eq!(compacted(keys(&*store, "", Some(begin - 1)).await), (begin - 1, begin));
    assert_eq!(compacted(keys(&*store, "", Some(begin + 8)).await), (begin + 8, begin));
}

async fn a_watch_replays_then_follows(place: &impl Place) {
    let store = place.elsewhere().open().await;
    let before = store.revision().await.unwrap() - 1;
    set(&*store, "a/1", "x").await;
    set(&*store, "b/1", "x").await;
    set(&*store, "a/1", "y").await;
    let mut watch = store.watch("a/", before + 2).await.unwrap();
    assert_eq!(next(&mut watch).await, [("a/1".to_owned(), before + 4, true)]);
    set(&*store, "b/1", "y").await;
    store.commit(write(vec![delete("a/1", Expect::Anything), put("a/2", Expect::Absent, "x")])).await.unwrap();
    let batch = watch.recv().await.unwrap().unwrap();
    assert_eq!(batch.len(), 2);
    assert_eq!((&*batch[0].key, batch[0].revision), ("a/1", before + 6));
    assert_eq!(batch[0].entry, None);
    assert_eq!(batch[0].previous.as_ref().unwrap().value, "y");
    assert_eq!(batch[1].previous, None);
    drop(store);
    assert!(watch.recv().await.is_none());
}

pub(crate) async fn a_large_past_comes_in_portions(store: &dyn Store) {
    let (begin, large) = (store.revision().await.unwrap(), "x".repeat(crate::watch::BYTES_PER_READ));
    for name in ["a", "b", "c"] {
        let ops = (0..2).map(|half| put(&format!("{name}{half}"), Expect::Absent, &large)).collect();
        store.commit(write(ops)).await.unwrap();
    }
    // In etcd what was written is the past only once it was read.
    store.revision().await.unwrap();
    let mut watch = store.watch("", begin).await.unwrap();
    for (name, revision) in ["a", "b", "c"].into_iter().zip(begin + 1..) {
        assert_eq!(next(&mut watch).await, [0, 1].map(|half| (format!("{name}{half}"), revision, true)));
    }
}

async fn compaction_forgets_what_is_before(place: &impl Place) {
    let place = place.elsewhere();
    let mut store = place.open().await;
    let before = store.revision().await.unwrap() - 1;
    for value in ["1", "2", "3"] {
        set(&*store, "a", value).await;
    }
    set(&*store, "b", "1").await;
    store.commit(write(vec![delete("b", Expect::Anything)])).await.unwrap();
    store.compact(before + 4).await.unwrap();
    for reopened in [false, true] {
        if reopened {
            drop(store);
            store = place.open().await;
        }
        assert_eq!(store.revision().await.unwrap(), before + 6);
        assert_eq!(compacted(keys(&*store, "", Some(before + 3)).await), (before + 3, before + 4));
        assert_eq!(compacted(store.watch("", before + 3).await), (before + 3, before + 4));
        assert_eq!(keys(&*store, "", Some(before + 5)).await.unwrap(), ["a", "b"]);
        let mut watch = store.watch("", before + 4).await.unwrap();
        assert_eq!(next(&mut watch).await, [("b".to_owned(), before + 5, true), ("b".to_owned(), before + 6, false)]);
    }
    // Beyond the present means: all of it.
    store.compact(before + 1000).await.unwrap();
    assert_eq!(compacted(store.watch("", before + 5).await), (before + 5, before + 6));
    drop(store);
    let store = place.open().await;
    assert_eq!(store.revision().await.unwrap(), before + 6);
    assert_eq!(store.get("a").await.unwrap().0.unwrap().mod_revision, before + 4);
}

async fn opening_again_goes_on_where_it_stopped(place: &impl Place) {
    let place = place.elsewhere();
    let store = place.open().await;
    let created = set(&*store, "a", "1").await;
    set(&*store, "a", "2").await;
    let ops = vec![put("b", Expect::Absent, "relaxed")];
    let last = store.commit(Transaction { ops, relaxed: true }).await.unwrap();
    drop(store);
    let store = place.open().await;
    assert_eq!(store.revision().await.unwrap(), last.revision);
    let entry = store.get("a").await.unwrap().0.unwrap();
    assert_eq!((entry.create_revision, entry.mod_revision), (created, created + 1));
    assert_eq!(store.get("b").await.unwrap().0.unwrap().value, "relaxed");
    let mut watch = store.watch("", created - 1).await.unwrap();
    assert_eq!(watch.recv().await.unwrap().unwrap().len(), 3);
    assert_eq!(store.list("", None, 0, Some(created)).await.unwrap().entries[0].value, "1");
}

async fn many_writers_lose_nothing(place: &impl Place) {
    let store = place.elsewhere().open().await;
    let begin = store.revision().await.unwrap();
    let mut watch = store.watch("", begin).await.unwrap();
    let writers: Vec<_> = (0..64)
        .map(|writer| {
            let store = Arc::clone(&store);
            tokio::spawn(async move {
                let mut last = 0;
                for number in 0..20 {
                    let revision = set(&*store, &format!("{writer:02}/{number:02}"), "x").await;
                    assert!(revision > last);
                    last = revision;
                }
            })
        })
        .collect();
    for writer in writers {
        writer.await.unwrap();
    }
    assert_eq!(store.revision().await.unwrap(), begin + 64 * 20);
    let mut seen = begin;
    while seen < begin + 64 * 20 {
        for (_, revision, _) in next(&mut watch).await {
            assert_eq!(revision, seen + 1);
            seen = revision;
        }
    }
}
