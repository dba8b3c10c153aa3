//! Tests against a real etcd: conformance, concurrent servers, compaction, member failures and
//! restores.
#![allow(clippy::unwrap_used)]

mod formats;
mod groups;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use piecework_fixture::etcd::Etcd;
use proptest::{
    strategy::{Strategy, ValueTree},
    test_runner::TestRunner,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use super::*;
use crate::{
    model::{Expect, Op},
    tests::{
        conformance::{self, TestBackend, delete, put, set, strict_transaction},
        model,
    },
    watch::CHANGES_PER_READ,
};

const STEP: Revision = layout::REVISION_STEP as Revision;

/// A counter for unique instance names.
static NEXT_INSTANCE: AtomicU32 = AtomicU32::new(0);

fn options(urls: &[String], prefix: &str) -> EtcdOptions {
    let instance = format!("test-{}", NEXT_INSTANCE.fetch_add(1, Ordering::Relaxed));
    EtcdOptions { prefix: prefix.to_owned(), ..EtcdOptions::new(urls.to_vec(), instance) }
}

async fn open(etcd: &Etcd, prefix: &str) -> Arc<EtcdStore> {
    EtcdStore::open(options(&etcd.urls(), prefix)).await.unwrap()
}

struct EtcdBackend {
    urls: Vec<String>,
    prefix: String,
    next_prefix: Arc<AtomicU32>,
}

#[async_trait::async_trait]
impl TestBackend for EtcdBackend {
    async fn open(&self) -> Arc<dyn Store> {
        EtcdStore::open(options(&self.urls, &self.prefix)).await.unwrap()
    }

    fn revision_step(&self) -> Revision {
        STEP
    }

    fn create_empty(&self) -> Self {
        let number = self.next_prefix.fetch_add(1, Ordering::Relaxed);
        EtcdBackend {
            urls: self.urls.clone(),
            prefix: format!("/{number}/"),
            next_prefix: self.next_prefix.clone(),
        }
    }
}

const MODEL_CASES: usize = 25;

#[tokio::test]
#[ignore = "requires etcd"]
async fn passes_conformance_suite() {
    let etcd = Etcd::start(1, None);
    let backend =
        EtcdBackend { urls: etcd.urls(), prefix: "/first/".into(), next_prefix: Arc::default() };
    conformance::run_all(&backend).await;
    let mut runner = TestRunner::deterministic();
    for _ in 0..MODEL_CASES {
        let steps = model::steps().new_tree(&mut runner).unwrap().current();
        model::run(&backend.create_empty(), steps).await;
    }
}

/// A write acknowledged by one store is immediately visible through another on the same etcd.
#[tokio::test]
#[ignore = "requires etcd"]
async fn reads_are_never_stale() {
    let etcd = Etcd::start(1, None);
    let left = open(&etcd, "/p/").await;
    let right = open(&etcd, "/p/").await;
    let mut watch = right.watch("/k", right.revision().await.unwrap()).await.unwrap();
    for number in 0..200u32 {
        let (writer, reader) = if number % 2 == 0 { (&left, &right) } else { (&right, &left) };
        let revision = set(&**writer, "/k", &number.to_string()).await;
        let (entry, read_revision) = reader.get("/k").await.unwrap();
        let entry = entry.unwrap();
        assert_eq!(
            (&entry.value[..], entry.mod_revision),
            (number.to_string().as_bytes(), revision)
        );
        assert!(read_revision >= revision && reader.revision().await.unwrap() >= revision);
        assert_eq!(reader.list("/k", None, 0, None).await.unwrap().entries, [entry]);
    }
    // Preconditions also account for the other store's writes.
    let ops = vec![put("/k", Expect::Absent, "x")];
    assert!(matches!(left.commit(strict_transaction(ops)).await, Err(Error::Conflict { .. })));
    right.revision().await.unwrap();
    let mut seen = Vec::new();
    while let Ok(batch) = watch.try_recv() {
        seen.extend(batch.unwrap().iter().map(|change| {
            String::from_utf8(change.entry.as_ref().unwrap().value.to_vec()).unwrap()
        }));
    }
    assert_eq!(seen, (0..200).map(|number| number.to_string()).collect::<Vec<_>>());
}

/// Every waiting reader signals a stall, but a new watch still gets its full timeout.
#[tokio::test]
#[ignore = "requires etcd"]
async fn stall_signals_do_not_cancel_new_watch() {
    let etcd = Etcd::start(1, None);
    let store = open(&etcd, "/p/").await;
    let shared = store.shared.clone();
    let notifier = tokio::spawn(async move {
        loop {
            shared.stalled.notify_one();
            tokio::task::yield_now().await;
        }
    });
    for number in 0..3 {
        let revision = set(&*store, "/k", &number.to_string()).await;
        assert_eq!(store.get("/k").await.unwrap().0.unwrap().mod_revision, revision);
    }
    notifier.abort();
}

/// Each of many increments by two processes is applied exactly once.
#[tokio::test]
#[ignore = "requires etcd"]
async fn contending_writers_lose_no_update() {
    let etcd = Etcd::start(1, None);
    let stores = [open(&etcd, "/p/").await, open(&etcd, "/p/").await];
    set(&*stores[0], "/count", "0").await;
    let workers: Vec<_> =
        (0..8).map(|worker| tokio::spawn(increment(stores[worker % 2].clone(), 25))).collect();
    for worker in workers {
        worker.await.unwrap();
    }
    assert_eq!(stores[0].get("/count").await.unwrap().0.unwrap().value, "200");
}

/// Increments the counter `times` times, retrying only on conflicts.
async fn increment(store: Arc<EtcdStore>, times: usize) {
    for _ in 0..times {
        loop {
            let entry = store.get("/count").await.unwrap().0.unwrap();
            let number: u64 = std::str::from_utf8(&entry.value).unwrap().parse().unwrap();
            let ops = vec![put(
                "/count",
                Expect::Revision(entry.mod_revision),
                &(number + 1).to_string(),
            )];
            match store.commit(strict_transaction(ops)).await {
                Ok(_) => break,
                Err(Error::Conflict { .. }) => {}
                Err(other) => panic!("{other}"),
            }
        }
    }
}

/// Reads before another server's compaction fail with `Compacted`, and later ones succeed.
#[tokio::test]
#[ignore = "requires etcd"]
async fn handles_compaction_by_another_server() {
    let etcd = Etcd::start(1, None);
    let first = open(&etcd, "/p/").await;
    let start = first.revision().await.unwrap();
    for number in 0..50 {
        set(&*first, "/k", &number.to_string()).await;
    }
    first.compact(start + 40 * STEP).await.unwrap();
    let second = open(&etcd, "/p/").await;
    assert!(matches!(second.watch("/", start + 39 * STEP).await, Err(Error::Compacted { .. })));
    assert!(matches!(
        second.list("/", None, 0, Some(start + 39 * STEP)).await,
        Err(Error::Compacted { .. })
    ));
    let mut watch = second.watch("/", start + 40 * STEP).await.unwrap();
    assert_eq!(watch.recv().await.unwrap().unwrap().len(), 10);
    assert_eq!(
        first.list("/", None, 0, Some(start + 45 * STEP)).await.unwrap().entries[0].value,
        "44"
    );
}

#[tokio::test]
#[ignore = "requires etcd"]
async fn skips_history_that_exceeds_size_limit() {
    let etcd = Etcd::start(1, None);
    let first = open(&etcd, "/p/").await;
    for number in 0..=options::PAGE_BYTES >> 20 {
        set(&*first, "/k", &number.to_string().repeat(1 << 20)).await;
    }
    let last = set(&*first, "/k", "last").await;
    let second = EtcdStore::open(EtcdOptions {
        history_bytes: options::PAGE_BYTES,
        ..options(&etcd.urls(), "/p/")
    })
    .await
    .unwrap();
    assert_eq!(second.get("/k").await.unwrap().0.unwrap().value, "last");
    assert!(matches!(second.watch("/", last - 1).await, Err(Error::Compacted { .. })));
    let mut watch = second.watch("/", last).await.unwrap();
    let next = set(&*first, "/k", "next").await;
    assert_eq!(watch.recv().await.unwrap().unwrap()[0].revision, next);
}

/// A watch from an old revision gets history in batches, or `Compacted` if it is pruned first.
#[tokio::test]
#[ignore = "requires etcd"]
async fn replays_history_in_batches() {
    let etcd = Etcd::start(1, None);
    let store = open(&etcd, "/p/").await;
    let start = store.revision().await.unwrap();
    for number in 0..300 {
        set(&*store, "/k", &number.to_string()).await;
    }
    let mut active = store.watch("/k", start).await.unwrap();
    let mut idle = store.watch("/k", start).await.unwrap();
    let mut seen = start;
    while seen < start + 300 * STEP {
        let batch = active.recv().await.unwrap().unwrap();
        assert!(batch.len() <= CHANGES_PER_READ, "{} at once", batch.len());
        for change in batch.iter() {
            seen += STEP;
            assert_eq!(change.revision, seen);
        }
    }
    store.compact(seen).await.unwrap();
    assert!(matches!(idle.recv().await, Some(Err(Error::Compacted { .. }))));
    assert!(idle.recv().await.is_none());
}

/// Kills two of three members in turn during writes. Every write is applied and watched exactly
/// once.
#[tokio::test]
#[ignore = "requires etcd"]
async fn member_failure_loses_no_writes() {
    let mut etcd = Etcd::start(3, None);
    let stores = [open(&etcd, "/p/").await, open(&etcd, "/p/").await];
    let start = set(&*stores[0], "/count", "0").await;
    let mut watch = stores[1].watch("/count", start).await.unwrap();
    let mut workers: JoinSet<()> =
        (0..4).map(|worker| increment(stores[worker % 2].clone(), 100)).collect();
    let mut seen = 0;
    let mut killed = 0;
    while seen < 400 {
        let batch = tokio::select! {
            biased;
            Some(result) = workers.join_next() => {
                result.unwrap();
                continue;
            }
            batch = watch.recv() => batch.unwrap().unwrap(),
        };
        for change in batch.iter() {
            seen += 1;
            assert_eq!(change.entry.as_ref().unwrap().value, seen.to_string());
        }
        // At least one kill hits the leader or the watched member.
        if killed < 2 && seen >= 100 * (killed + 1) {
            if killed == 1 {
                etcd.restart(0);
            }
            etcd.kill(usize::try_from(killed).unwrap());
            killed += 1;
        }
    }
    while let Some(result) = workers.join_next().await {
        result.unwrap();
    }
    assert_eq!(stores[0].get("/count").await.unwrap().0.unwrap().value, "400");
}

/// A withheld request with its client and upstream connections.
struct InterceptedRequest {
    request: Vec<u8>,
    client: TcpStream,
    member: TcpStream,
}

/// Opens a store through a proxy that withholds the first request containing `/lost`.
async fn open_intercepted(etcd: &Etcd) -> (Arc<EtcdStore>, oneshot::Receiver<InterceptedRequest>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, intercepted) = oneshot::channel();
    tokio::spawn(intercept(
        listener,
        etcd.urls()[0].trim_start_matches("http://").to_owned(),
        Some(sender),
    ));
    (EtcdStore::open(options(&[url], "/p/")).await.unwrap(), intercepted)
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|part| part == text.as_bytes())
}

async fn intercept(
    listener: TcpListener,
    member: String,
    mut sender: Option<oneshot::Sender<InterceptedRequest>>,
) {
    let mut requests = vec![0; 1 << 16];
    let mut responses = vec![0; 1 << 16];
    while let Ok((mut client, _)) = listener.accept().await {
        let mut member = TcpStream::connect(&member).await.unwrap();
        loop {
            let (request_len, response_len) = tokio::select! {
                biased;
                read = client.read(&mut requests) => (read.unwrap_or(0), 0),
                read = member.read(&mut responses) => (0, read.unwrap_or(0)),
            };
            if request_len + response_len == 0 {
                break;
            }
            // The next read detects a closed connection.
            let _ = client.write_all(&responses[..response_len]).await;
            if let Some(sender) = sender.take_if(|_| contains(&requests[..request_len], "/lost")) {
                let _ = sender.send(InterceptedRequest {
                    request: requests[..request_len].to_vec(),
                    client,
                    member,
                });
                break;
            }
            let _ = member.write_all(&requests[..request_len]).await;
        }
    }
}

/// The response to a create is lost, and the key is deleted before the retry.
#[tokio::test]
#[ignore = "requires etcd"]
async fn retried_create_does_not_resurrect_deleted_key() {
    let etcd = Etcd::start(1, None);
    let other = open(&etcd, "/p/").await;
    let (store, intercepted) = open_intercepted(&etcd).await;
    let mut watch = other.watch("/lost", other.revision().await.unwrap()).await.unwrap();
    let creation = tokio::spawn(async move {
        store.commit(strict_transaction(vec![put("/lost", Expect::Absent, "x")])).await
    });
    let InterceptedRequest { request, client, mut member } = intercepted.await.unwrap();
    member.write_all(&request).await.unwrap();
    let created = watch.recv().await.unwrap().unwrap()[0].revision;
    other
        .commit(strict_transaction(vec![delete("/lost", Expect::Revision(created))]))
        .await
        .unwrap();
    drop(client);
    assert_eq!(creation.await.unwrap().unwrap().revision, created);
    assert_eq!(other.get("/lost").await.unwrap().0, None);
}

/// The first attempt of a create reaches etcd after the retry succeeded and the key was deleted.
#[tokio::test]
#[ignore = "requires etcd"]
async fn delayed_create_does_not_resurrect_deleted_key() {
    let etcd = Etcd::start(1, None);
    let other = open(&etcd, "/p/").await;
    let (store, intercepted) = open_intercepted(&etcd).await;
    let hang_up = async {
        intercepted
            .await
            .map(|InterceptedRequest { request, member, .. }| (request, member))
            .unwrap()
    };
    let (created, (request, mut member)) = tokio::join!(
        store.commit(strict_transaction(vec![put("/lost", Expect::Absent, "x")])),
        hang_up
    );
    let deleted = other
        .commit(strict_transaction(vec![delete(
            "/lost",
            Expect::Revision(created.unwrap().revision),
        )]))
        .await
        .unwrap();
    let mut watch = other.watch("/", deleted.revision).await.unwrap();
    member.write_all(&request).await.unwrap();
    let rejected = async {
        // Only a transaction whose conditions fail reads the format.
        let mut response = Vec::new();
        while !contains(&response, "piecework store") {
            assert_ne!(member.read_buf(&mut response).await.unwrap(), 0);
        }
    };
    tokio::select! {
        biased;
        batch = watch.recv() => panic!("the deleted key was recreated: {batch:?}"),
        () = rejected => {}
    }
}

#[tokio::test]
#[ignore = "requires etcd"]
async fn reload_makes_pending_outcomes_unknown() {
    let etcd = Etcd::start(1, None);
    let store = open(&etcd, "/p/").await;
    let tracked = store.shared.tracker.track(shared::WrittenValues::new());
    assert!(matches!(tracked.revision(), Ok(None)));
    follower::load(&store.shared).await.unwrap();
    assert!(matches!(tracked.revision(), Err(Error::TimedOut(_))));
}

#[tokio::test]
#[ignore = "requires etcd"]
async fn large_updates_and_deletions_trigger_early_compaction() {
    let etcd = Etcd::start(1, None);
    let store =
        EtcdStore::open(EtcdOptions { history_bytes: 4 << 20, ..options(&etcd.urls(), "/p/") })
            .await
            .unwrap();
    let start = store.revision().await.unwrap();
    let keys = Vec::from_iter((0..=options::COMPACT_BYTES >> 20).map(|key| format!("/{key}")));
    for key in &keys {
        set(&*store, key, &"x".repeat(1 << 20)).await;
    }
    let old_read = proto::RangeRequest {
        revision: store.shared.layout.to_etcd_revision(start),
        ..layout::get(vec![0])
    };
    while store
        .shared
        .endpoints
        .call::<_, RangeResponse>(proto::RANGE, old_read.clone())
        .await
        .is_ok()
    {}
    let full = store.revision().await.unwrap();
    for key in &keys {
        store.commit(strict_transaction(vec![delete(key, Expect::Anything)])).await.unwrap();
    }
    store.revision().await.unwrap();
    assert!(
        matches!(store.watch("/", full).await, Err(Error::Compacted { .. })),
        "deleted values must count towards the history limit"
    );
}

#[tokio::test]
#[ignore = "requires etcd"]
async fn reports_outage_and_recovers() {
    let mut etcd = Etcd::start(1, None);
    let store = open(&etcd, "/p/").await;
    let revision = set(&*store, "/k", "1").await;
    let mut watch = store.watch("/k", revision).await.unwrap();
    etcd.kill(0);
    let (read, write) = tokio::join!(
        store.get("/k"),
        store.commit(strict_transaction(vec![put("/k", Expect::Anything, "2")]))
    );
    assert!(matches!(read, Err(Error::Unavailable(_))), "{read:?}");
    assert!(matches!(write, Err(Error::Unavailable(_) | Error::TimedOut(_))), "{write:?}");
    etcd.restart(0);
    // Requests may fail until etcd has started.
    tokio::time::timeout(Duration::from_secs(60), async {
        while store.revision().await.is_err() {}
    })
    .await
    .unwrap();
    let revision = set(&*store, "/k", "3").await;
    loop {
        let batch = watch.recv().await.unwrap().unwrap();
        if batch.iter().any(|change| change.revision == revision) {
            break;
        }
    }
}

/// Kills the member, runs a shell script in its data directory, and restarts it.
fn restart_with_script(etcd: &mut Etcd, script: &str) {
    etcd.kill(0);
    assert!(
        std::process::Command::new("sh")
            .args(["-ec", script])
            .current_dir(etcd.directory())
            .status()
            .unwrap()
            .success()
    );
    etcd.restart(0);
}

/// While one server is paused, etcd is restored and another server reuses the same revisions.
#[tokio::test]
#[ignore = "requires etcd"]
async fn reloads_after_restore_with_reused_revisions() {
    let mut etcd = Etcd::start(1, None);
    let store = open(&etcd, "/p/").await;
    restart_with_script(&mut etcd, "cp -a m0 backup");
    // Reconnect first. A create on the dead connection would use up a revision for its fence.
    store.revision().await.unwrap();
    let lost = set(&*store, "/lost", "x").await;
    let mut watch = store.watch("/", lost).await.unwrap();
    restart_with_script(&mut etcd, "rm -r m0; mv backup m0");
    let other = options(&etcd.urls(), "/p/");
    let reuse_revisions = async move {
        let other = EtcdStore::open(other).await.unwrap();
        assert_eq!(set(&*other, "/a", "x").await, lost);
        set(&*other, "/b", "x").await;
    };
    // Joining blocks this thread, which pauses `store`.
    std::thread::spawn(|| {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap()
            .block_on(reuse_revisions)
    })
    .join()
    .unwrap();
    assert!(matches!(watch.recv().await, Some(Err(Error::Compacted { .. }))));
    assert_eq!(conformance::list_keys(&*store, "/", None).await.unwrap(), ["/a", "/b"]);
}

#[tokio::test]
#[ignore = "requires etcd"]
async fn stops_serving_when_store_is_replaced() {
    for is_wiped in [true, false] {
        let mut etcd = Etcd::start(1, None);
        let store = open(&etcd, "/p/").await;
        let mut watch = store.watch("/", set(&*store, "/lost", "x").await).await.unwrap();
        let create = async || {
            store
                .commit(strict_transaction(vec![put("/a", Expect::Absent, "x")]))
                .await
                .unwrap_err()
        };
        if is_wiped {
            restart_with_script(&mut etcd, "rm -r m0");
        } else {
            let keys = [
                store.shared.format.key.to_vec(),
                store.shared.layout.newest_key(),
                store.shared.layout.object_key("/lost"),
            ];
            let request =
                TxnRequest { success: keys.map(layout::delete).into(), ..TxnRequest::default() };
            let _: TxnResponse = store.shared.endpoints.call(proto::TXN, request).await.unwrap();
        }
        create().await;
        let new = open(&etcd, "/p/").await;
        assert!(watch.recv().await.is_none_or(|batch| batch.is_err()));
        let errors = [store.get("/lost").await.unwrap_err(), create().await];
        assert!(
            errors.iter().all(|error| error.to_string().contains("restart this server")),
            "{errors:?}"
        );
        assert_eq!(conformance::list_keys(&*new, "/", None).await.unwrap(), [""; 0]);
    }
}

#[tokio::test]
#[ignore = "requires etcd"]
async fn does_not_retry_cancelled_write() {
    let mut etcd = Etcd::start(1, None);
    let store = open(&etcd, "/p/").await;
    etcd.kill(0);
    // The second write is too large for a group.
    for value in ["x", &"x".repeat(options::MAX_GROUP_BYTES)] {
        let transaction = strict_transaction(vec![put("/late", Expect::Absent, value)]);
        tokio::select! {
            biased;
            outcome = store.commit(transaction) => panic!("{outcome:?}"),
            () = std::future::ready(()) => {}
        }
    }
    // By the end of this read the write has failed once.
    assert!(
        store
            .shared
            .endpoints
            .call::<_, RangeResponse>(proto::RANGE, layout::get(vec![0]))
            .await
            .is_err()
    );
    tokio::task::yield_now().await;
    etcd.restart(0);
    let _all_permits = store
        .write_permits
        .acquire_many(u32::try_from(MAX_CONCURRENT_WRITES).unwrap())
        .await
        .unwrap();
    assert_eq!(store.get("/late").await.unwrap().0, None);
}

#[tokio::test]
#[ignore = "requires etcd"]
async fn reports_open_and_size_errors() {
    let unreachable = EtcdOptions::new(vec!["http://127.0.0.1:1".into()], "test".into());
    match EtcdStore::open(unreachable).await.map(drop) {
        Err(Error::Unavailable(message)) => assert!(
            message.contains("127.0.0.1:1")
                && message.contains("refused")
                && !message.contains('\n'),
            "{message}"
        ),
        other => panic!("{other:?}"),
    }
    let etcd = Etcd::start(1, None);
    let error = EtcdStore::open(options(&etcd.urls(), "/p")).await.map(drop).unwrap_err();
    assert!(error.to_string().contains("must end with a slash"), "{error}");
    let error =
        EtcdStore::open(EtcdOptions { create_if_missing: false, ..options(&etcd.urls(), "/p/") })
            .await
            .map(drop)
            .unwrap_err();
    assert!(error.to_string().contains("no store found under /p/"), "{error}");
    let store = open(&etcd, "/p/").await;
    // etcd limits requests to 1.5 MiB.
    let ops = vec![Op::Put {
        key: "/large".into(),
        expect: Expect::Absent,
        value: Bytes::from(vec![b'x'; 2 << 20]),
    }];
    assert!(matches!(store.commit(strict_transaction(ops)).await, Err(Error::TooLarge(_))));
}

/// The revision offset also applies after reopening.
#[tokio::test]
#[ignore = "requires etcd"]
async fn starts_above_first_revision() {
    let etcd = Etcd::start(1, None);
    let first = EtcdOptions { first_revision: 1_000_000, ..options(&etcd.urls(), "/p/") };
    let store = EtcdStore::open(first).await.unwrap();
    let start = store.revision().await.unwrap();
    assert!(start > 1_000_000);
    let revision = set(&*store, "/k", "1").await;
    assert_eq!(revision, start + STEP);
    let reopened = open(&etcd, "/p/").await;
    assert_eq!(reopened.get("/k").await.unwrap().0.unwrap().mod_revision, revision);
    assert_eq!(
        reopened.watch("/", start).await.unwrap().recv().await.unwrap().unwrap()[0].revision,
        revision
    );
}
