//! Tests of group commits and shared read indexes.

use std::{collections::BTreeSet, future::poll_fn, task::Poll};

use super::*;

/// Queues all transactions before the store's tasks can run, then returns their revisions.
pub(super) async fn commit_together(
    store: &EtcdStore,
    transactions: impl IntoIterator<Item = Vec<Op>>,
) -> Vec<Result<Revision, Error>> {
    let mut commits: Vec<_> =
        transactions.into_iter().map(|ops| store.commit(strict_transaction(ops))).collect();
    tokio::task::unconstrained(poll_fn(|context| {
        assert!(commits.iter_mut().all(|commit| commit.as_mut().poll(context).is_pending()));
        Poll::Ready(())
    }))
    .await;
    let mut outcomes = Vec::new();
    for commit in commits {
        outcomes.push(commit.await.map(|committed| committed.revision));
    }
    outcomes
}

pub(super) fn create(key: &str) -> Vec<Op> {
    vec![put(key, Expect::Absent, "x")]
}

#[tokio::test]
#[ignore = "requires etcd"]
async fn members_have_their_own_revisions_on_every_server() {
    let etcd = Etcd::start(1, None);
    let store = open(&etcd, "/p/").await;
    let other = open(&etcd, "/p/").await;
    commit_together(&store, ["/updated", "/deleted", "/guard"].map(create)).await;
    let start = store.revision().await.unwrap();
    let guard = || Op::Check { key: "/guard".into(), expect: Expect::Revision(start) };
    let transactions = [
        vec![put("/updated", Expect::Anything, "y"), delete("/absent", Expect::Anything), guard()],
        vec![delete("/deleted", Expect::Anything), put("/new", Expect::Absent, "x"), guard()],
        create("/new"),
        vec![delete("/guard", Expect::Anything)],
        vec![put("/late", Expect::Absent, "x"), guard()],
    ];
    let outcomes = commit_together(&store, transactions).await.into_iter().map(|outcome| {
        outcome.inspect_err(|error| assert!(matches!(error, Error::Conflict { .. }))).ok()
    });
    let end = start + STEP;
    assert_eq!(Vec::from_iter(outcomes), [Some(end - 2), Some(end - 1), None, Some(end), None]);
    let page = store.list("/", None, 0, None).await.unwrap();
    let revisions = page.entries.iter().map(|entry| (entry.create_revision, entry.mod_revision));
    assert_eq!(Vec::from_iter(revisions), [(end - 1, end - 1), (start - 2, end - 2)]);
    for server in [&store, &other, &open(&etcd, "/p/").await] {
        assert_eq!(server.list("/", None, 0, None).await.unwrap(), page);
        // A watch can resume in the middle of a group.
        let mut watch = server.watch("/", end - 2).await.unwrap();
        let rest = [("/deleted", end - 1, false), ("/new", end - 1, true), ("/guard", end, false)];
        assert_eq!(
            conformance::next_batch(&mut watch).await,
            rest.map(|(key, revision, exists)| (key.to_owned(), revision, exists))
        );
    }
    store.compact(end).await.unwrap();
    assert_eq!(open(&etcd, "/p/").await.list("/", None, 0, None).await.unwrap(), page);
}

#[tokio::test]
#[ignore = "requires etcd"]
async fn groups_stay_within_the_limits_of_etcd() {
    let etcd = Etcd::start(1, None);
    let store = open(&etcd, "/p/").await;
    // (transactions, keys in each, bytes per value, etcd transactions)
    for (count, keys, bytes, expected) in [(130, 1, 1, 3), (84, 3, 2, 2), (6, 1, 100 << 10, 3)] {
        let start = store.revision().await.unwrap();
        let value = "x".repeat(bytes);
        let write = |number, key| put(&format!("/{bytes}/{number}/{key}"), Expect::Absent, &value);
        let transactions =
            (0..count).map(|number| (0..keys).map(|key| write(number, key)).collect());
        let outcomes = commit_together(&store, transactions).await;
        assert_eq!(BTreeSet::from_iter(outcomes.into_iter().map(Result::unwrap)).len(), count);
        assert_eq!(store.revision().await.unwrap(), start + expected * STEP);
    }
}

#[tokio::test]
#[ignore = "requires etcd"]
async fn group_without_response_is_applied_once() {
    for is_delivered in [true, false] {
        let etcd = Etcd::start(1, None);
        let other = open(&etcd, "/p/").await;
        let (store, intercepted) = open_intercepted(&etcd).await;
        let mut watch = other.watch("/", other.revision().await.unwrap()).await.unwrap();
        let hang_up = async {
            let mut intercepted = intercepted.await.unwrap();
            if is_delivered {
                intercepted.member.write_all(&intercepted.request).await.unwrap();
                watch.recv().await.unwrap().unwrap();
            }
        };
        let keys = ["/a", "/lost"];
        let (outcomes, ()) = tokio::join!(commit_together(&store, keys.map(create)), hang_up);
        for (key, outcome) in keys.into_iter().zip(outcomes) {
            let entry = other.get(key).await.unwrap().0.unwrap();
            let revision = outcome.unwrap();
            assert_eq!((entry.create_revision, entry.mod_revision), (revision, revision));
        }
    }
}

#[tokio::test]
#[ignore = "requires etcd"]
async fn conflict_with_another_server_fails_only_one_member() {
    let etcd = Etcd::start(1, None);
    let other = open(&etcd, "/p/").await;
    let (store, intercepted) = open_intercepted(&etcd).await;
    tokio::spawn(async move {
        let InterceptedRequest { request, mut client, mut member } = intercepted.await.unwrap();
        set(&*other, "/lost", "first").await;
        member.write_all(&request).await.unwrap();
        let _ = tokio::io::copy_bidirectional(&mut client, &mut member).await;
    });
    let outcomes = commit_together(&store, ["/a", "/lost", "/b"].map(create)).await;
    assert!(matches!(outcomes[..], [Ok(_), Err(Error::Conflict { .. }), Ok(_)]), "{outcomes:?}");
}

#[tokio::test]
#[ignore = "requires etcd"]
async fn read_scope_sees_earlier_and_local_writes() {
    let etcd = Etcd::start(1, None);
    let store = open(&etcd, "/p/").await;
    let other = open(&etcd, "/p/").await;
    for _ in 0..5 {
        let earlier = set(&*other, "/k", "remote").await;
        with_read_scope(async {
            assert_eq!(store.revision().await.unwrap(), earlier);
            // This is too large for a group, so its commit does not wait for the cache.
            let writer = store.clone();
            let large = "x".repeat(options::MAX_GROUP_BYTES);
            let local = tokio::spawn(async move { set(&*writer, "/k", &large).await }).await;
            assert_eq!(store.revision().await.unwrap(), local.unwrap());
        })
        .await;
    }
}
