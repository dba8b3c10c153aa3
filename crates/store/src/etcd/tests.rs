//! The etcd store against real members: what every backend does, several processes' view, compaction, lost members, set-back data.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::cluster_fixture::Etcd;
use super::*;
use crate::model::{Expect, Op};
use crate::tests::conformance::{self, Place, delete, put, set, write};
use crate::tests::model;
use crate::watch::CHANGES_PER_READ;

/// Stores that were opened, so that each has a name of its own.
static OPENED: AtomicU32 = AtomicU32::new(0);

fn options(urls: &[String], prefix: &str) -> EtcdOptions {
    let instance = format!("test-{}", OPENED.fetch_add(1, Ordering::Relaxed));
    EtcdOptions { prefix: prefix.to_owned(), ..EtcdOptions::new(urls.to_vec(), instance) }
}

async fn open(etcd: &Etcd, prefix: &str) -> Arc<EtcdStore> {
    EtcdStore::open(options(&etcd.urls(), prefix)).await.unwrap()
}

struct Below {
    urls: Vec<String>,
    prefix: String,
    used: Arc<AtomicU32>,
}

#[async_trait::async_trait]
impl Place for Below {
    async fn open(&self) -> Arc<dyn Store> {
        EtcdStore::open(options(&self.urls, &self.prefix)).await.unwrap()
    }

    fn elsewhere(&self) -> Self {
        let number = self.used.fetch_add(1, Ordering::Relaxed);
        Below { urls: self.urls.clone(), prefix: format!("/{number}/"), used: self.used.clone() }
    }
}

const MODEL_CASES: usize = 25;

#[tokio::test]
#[ignore = "requires etcd"]
async fn does_what_every_backend_does() {
    let etcd = Etcd::start(1, None);
    let place = Below { urls: etcd.urls(), prefix: "/first/".into(), used: Arc::default() };
    conformance::all(&place).await;
    let mut runner = TestRunner::deterministic();
    for _ in 0..MODEL_CASES {
        let steps = model::steps().new_tree(&mut runner).unwrap().current();
        model::run(&place.elsewhere(), steps).await;
    }
}

/// Two stores on one etcd: what one acknowledges, the other reads; what one reads, it may base a write on.
#[tokio::test]
#[ignore = "requires etcd"]
async fn reads_are_never_stale() {
    let etcd = Etcd::start(1, None);
    let (left, right) = (open(&etcd, "/p/").await, open(&etcd, "/p/").await);
    let mut watch = right.watch("/k", right.revision().await.unwrap()).await.unwrap();
    for number in 0..200u32 {
        let (writer, reader) = if number % 2 == 0 { (&left, &right) } else { (&right, &left) };
        let revision = set(&**writer, "/k", &number.to_string()).await;
        let (entry, at) = reader.get("/k").await.unwrap();
        let entry = entry.unwrap();
        assert_eq!((&entry.value[..], entry.mod_revision), (number.to_string().as_bytes(), revision));
        assert!(at >= revision && reader.revision().await.unwrap() >= revision);
        assert_eq!(reader.list("/k", None, 0, None).await.unwrap().entries, [entry]);
    }
    // An expectation that only the other store's memory would have met.
    let ops = vec![put("/k", Expect::Absent, "x")];
    assert!(matches!(left.commit(write(ops)).await, Err(Error::Conflict { .. })));
    right.revision().await.unwrap();
    let mut seen = Vec::new();
    while let Ok(batch) = watch.try_recv() {
        seen.extend(batch.unwrap().iter().map(|change| String::from_utf8(change.entry.as_ref().unwrap().value.to_vec()).unwrap()));
    }
    assert_eq!(seen, (0..200).map(|number| number.to_string()).collect::<Vec<_>>());
}

/// While readers wait, each complains for itself. A watch that was just opened gets time for its first answer all the same.
#[tokio::test]
#[ignore = "requires etcd"]
async fn complaints_do_not_end_a_new_watch() {
    let etcd = Etcd::start(1, None);
    let store = open(&etcd, "/p/").await;
    let shared = store.shared.clone();
    let complaints = tokio::spawn(async move {
        loop {
            shared.stalled.notify_one();
            tokio::task::yield_now().await;
        }
    });
    for number in 0..3 {
        let revision = set(&*store, "/k", &number.to_string()).await;
        assert_eq!(store.get("/k").await.unwrap().0.unwrap().mod_revision, revision);
    }
    complaints.abort();
}

/// Each of many increments by two processes is applied exactly once.
#[tokio::test]
#[ignore = "requires etcd"]
async fn contending_writers_lose_no_update() {
    let etcd = Etcd::start(1, None);
    let stores = [open(&etcd, "/p/").await, open(&etcd, "/p/").await];
    set(&*stores[0], "/count", "0").await;
    let workers: Vec<_> = (0..8).map(|worker| tokio::spawn(increment(stores[worker % 2].clone(), 25))).collect();
    for worker in workers {
        worker.await.unwrap();
    }
    assert_eq!(stores[0].get("/count").await.unwrap().0.unwrap().value, "200");
}

/// Adds one, `times` times; failures without an outcome are not expected here.
async fn increment(store: Arc<EtcdStore>, times: usize) {
    for _ in 0..times {
        loop {
            let entry = store.get("/count").await.unwrap().0.unwrap();
            let number: u64 = std::str::from_utf8(&entry.value).unwrap().parse().unwrap();
            let ops = vec![put("/count", Expect::Revision(entry.mod_revision), &(number + 1).to_string())];
            match store.commit(write(ops)).await {
                Ok(_) => break,
                Err(Error::Conflict { .. }) => {}
                Err(other) => panic!("{other}"),
            }
        }
    }
}

/// A watcher whose etcd was compacted beyond what it had seen is told; others go on.
#[tokio::test]
#[ignore = "requires etcd"]
async fn compaction_by_others_is_survived() {
    let etcd = Etcd::start(1, None);
    let first = open(&etcd, "/p/").await;
    let begin = first.revision().await.unwrap();
    for number in 0..50 {
        set(&*first, "/k", &number.to_string()).await;
    }
    first.compact(begin + 40).await.unwrap();
    let second = open(&etcd, "/p/").await;
    assert!(matches!(second.watch("/", begin + 39).await, Err(Error::Compacted { .. })));
    assert!(matches!(second.list("/", None, 0, Some(begin + 39)).await, Err(Error::Compacted { .. })));
    let mut watch = second.watch("/", begin + 40).await.unwrap();
    assert_eq!(watch.recv().await.unwrap().unwrap().len(), 10);
    assert_eq!(first.list("/", None, 0, Some(begin + 45)).await.unwrap().entries[0].value, "44");
}

#[tokio::test]
#[ignore = "requires etcd"]
async fn a_past_that_has_no_room_is_left_out() {
    let etcd = Etcd::start(1, None);
    let first = open(&etcd, "/p/").await;
    for number in 0..=options::PAGE_BYTES >> 20 {
        set(&*first, "/k", &number.to_string().repeat(1 << 20)).await;
    }
    let last = set(&*first, "/k", "last").await;
    let second = EtcdStore::open(EtcdOptions { history_bytes: options::PAGE_BYTES, ..options(&etcd.urls(), "/p/") }).await.unwrap();
    assert_eq!(second.get("/k").await.unwrap().0.unwrap().value, "last");
    assert!(matches!(second.watch("/", last - 1).await, Err(Error::Compacted { .. })));
    let mut watch = second.watch("/", last).await.unwrap();
    let next = set(&*first, "/k", "next").await;
    assert_eq!(watch.recv().await.unwrap().unwrap()[0].revision, next);
}

/// Who watches from far back gets the past in parts, and is told if it was forgotten before it was read.
#[tokio::test]
#[ignore = "requires etcd"]
async fn an_old_watch_reads_the_past_in_parts() {
    let etcd = Etcd::start(1, None);
    let store = open(&etcd, "/p/").await;
    let begin = store.revision().await.unwrap();
    for number in 0..300 {
        set(&*store, "/k", &number.to_string()).await;
    }
    let (mut follows, mut sleeps) = (store.watch("/k", begin).await.unwrap(), store.watch("/k", begin).await.unwrap());
    let mut seen = begin;
    while seen < begin + 300 {
        let batch = follows.recv().await.unwrap().unwrap();
        assert!(batch.len() <= CHANGES_PER_READ, "{} at once", batch.len());
        for change in batch.iter() {
            seen += 1;
            assert_eq!(change.revision, seen);
        }
    }
    store.compact(seen).await.unwrap();
    assert!(matches!(sleeps.recv().await, Some(Err(Error::Compacted { .. }))));
    assert!(sleeps.recv().await.is_none());
}

/// Three members, one killed in the middle of writes, then another after the first is back: no write is lost, none is applied twice,
/// watchers see all.
#[tokio::test]
#[ignore = "requires etcd"]
async fn a_member_is_killed_and_nothing_is_lost() {
    let mut etcd = Etcd::start(3, None);
    let stores = [open(&etcd, "/p/").await, open(&etcd, "/p/").await];
    let begin = set(&*stores[0], "/count", "0").await;
    let mut watch = stores[1].watch("/count", begin).await.unwrap();
    let mut workers: JoinSet<()> = (0..4).map(|worker| increment(stores[worker % 2].clone(), 100)).collect();
    let mut seen = 0;
    let mut killed = 0;
    while seen < 400 {
        let batch = tokio::select! {
            biased;
            Some(ended) = workers.join_next() => {
                ended.unwrap();
                continue;
            }
            batch = watch.recv() => batch.unwrap().unwrap(),
        };
        for change in batch.iter() {
            seen += 1;
            assert_eq!(change.entry.as_ref().unwrap().value, seen.to_string());
        }
        // Whichever member leads, one of the two rounds hits it or the one that is watched.
        if killed < 2 && seen >= 100 * (killed + 1) {
            if killed == 1 {
                etcd.restart(0);
            }
            etcd.kill(usize::try_from(killed).unwrap());
            killed += 1;
        }
    }
    while let Some(ended) = workers.join_next().await {
        ended.unwrap();
    }
    assert_eq!(stores[0].get("/count").await.unwrap().0.unwrap().value, "400");
}

/// A request that was not passed on, with the connections that it came by and was to go on by.
struct Intercepted {
    request: Vec<u8>,
    client: TcpStream,
    member: TcpStream,
}

/// A store from which everything is passed to the member and back, but for the first request that contains `/lost`.
async fn intercepted(etcd: &Etcd) -> (Arc<EtcdStore>, oneshot::Receiver<Intercepted>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (found, intercepted) = oneshot::channel();
    tokio::spawn(intercept(listener, etcd.urls()[0].trim_start_matches("http://").to_owned(), Some(found)));
    (EtcdStore::open(options(&[url], "/p/")).await.unwrap(), intercepted)
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|part| part == text.as_bytes())
}

async fn intercept(listener: TcpListener, member: String, mut found: Option<oneshot::Sender<Intercepted>>) {
    let (mut requests, mut answers) = (vec![0; 1 << 16], vec![0; 1 << 16]);
    while let Ok((mut client, _)) = listener.accept().await {
        let mut member = TcpStream::connect(&member).await.unwrap();
        loop {
            let (requested, answered) = tokio::select! {
                biased;
                read = client.read(&mut requests) => (read.unwrap_or(0), 0),
                read = member.read(&mut answers) => (0, read.unwrap_or(0)),
            };
            if requested + answered == 0 {
                break;
            }
            // Who does not take it any more is found out by the next read.
            let _ = client.write_all(&answers[..answered]).await;
            if let Some(found) = found.take_if(|_| contains(&requests[..requested], "/lost")) {
                let _ = found.send(Intercepted { request: requests[..requested].to_vec(), client, member });
                break;
            }
            let _ = member.write_all(&requests[..requested]).await;
        }
    }
}

/// The answer to a creation is lost, and the key is deleted before the next try. It stays deleted.
#[tokio::test]
#[ignore = "requires etcd"]
async fn what_was_made_and_deleted_does_not_come_back() {
    let etcd = Etcd::start(1, None);
    let other = open(&etcd, "/p/").await;
    let (store, intercepted) = intercepted(&etcd).await;
    let mut watch = other.watch("/lost", other.revision().await.unwrap()).await.unwrap();
    let creation = tokio::spawn(async move { store.commit(write(vec![put("/lost", Expect::Absent, "x")])).await });
    let Intercepted { request, client, mut member } = intercepted.await.unwrap();
    member.write_all(&request).await.unwrap();
    let made = watch.recv().await.unwrap().unwrap()[0].revision;
    other.commit(write(vec![delete("/lost", Expect::Revision(made))])).await.unwrap();
    drop(client);
    assert_eq!(creation.await.unwrap().unwrap().revision, made);
    assert_eq!(other.get("/lost").await.unwrap().0, None);
}

/// The first try of a creation comes to etcd after the second has succeeded and the key was deleted.
#[tokio::test]
#[ignore = "requires etcd"]
async fn a_late_try_brings_nothing_back() {
    let etcd = Etcd::start(1, None);
    let other = open(&etcd, "/p/").await;
    let (store, intercepted) = intercepted(&etcd).await;
    let hang_up = async { intercepted.await.map(|Intercepted { request, member, .. }| (request, member)).unwrap() };
    let (made, (request, mut member)) = tokio::join!(store.commit(write(vec![put("/lost", Expect::Absent, "x")])), hang_up);
    let deleted = other.commit(write(vec![delete("/lost", Expect::Revision(made.unwrap().revision))])).await.unwrap();
    let mut watch = other.watch("/", deleted.revision).await.unwrap();
    member.write_all(&request).await.unwrap();
    let refused = async {
        // Only a transaction whose conditions fail reads the format.
        let mut answer = Vec::new();
        while !contains(&answer, "piecework store") {
            assert_ne!(member.read_buf(&mut answer).await.unwrap(), 0);
        }
    };
    tokio::select! {
        biased;
        batch = watch.recv() => panic!("it is back: {batch:?}"),
        () = refused => {}
    }
}

#[tokio::test]
#[ignore = "requires etcd"]
async fn after_missed_changes_nobody_knows_what_has_not_happened() {
    let etcd = Etcd::start(1, None);
    let store = open(&etcd, "/p/").await;
    let expected = store.shared.outcomes.expect("under way".into());
    assert!(matches!(expected.revision(), Ok(None)));
    follower::load(&store.shared).await.unwrap();
    assert!(matches!(expected.revision(), Err(Error::TimedOut(_))));
}

#[tokio::test]
#[ignore = "requires etcd"]
async fn large_updates_and_deletions_are_forgotten_before_their_time() {
    let etcd = Etcd::start(1, None);
    let store = EtcdStore::open(EtcdOptions { history_bytes: 4 << 20, ..options(&etcd.urls(), "/p/") }).await.unwrap();
    let (begin, keys) = (store.revision().await.unwrap(), Vec::from_iter((0..=options::COMPACT_BYTES >> 20).map(|key| format!("/{key}"))));
    for key in &keys {
        set(&*store, key, &"x".repeat(1 << 20)).await;
    }
    let then = proto::RangeRequest { revision: store.shared.layout.etcd_revision(begin), ..layout::get(vec![0]) };
    while store.shared.endpoints.call::<_, RangeResponse>(proto::RANGE, then.clone()).await.is_ok() {}
    let full = store.revision().await.unwrap();
    for key in &keys {
        store.commit(write(vec![delete(key, Expect::Anything)])).await.unwrap();
    }
    store.revision().await.unwrap();
    assert!(matches!(store.watch("/", full).await, Err(Error::Compacted { .. })), "history holds what was deleted");
}

#[tokio::test]
#[ignore = "requires etcd"]
async fn an_etcd_that_is_away_is_told_and_waited_for() {
    let mut etcd = Etcd::start(1, None);
    let store = open(&etcd, "/p/").await;
    let revision = set(&*store, "/k", "1").await;
    let mut watch = store.watch("/k", revision).await.unwrap();
    etcd.kill(0);
    let (read, write) = tokio::join!(store.get("/k"), store.commit(write(vec![put("/k", Expect::Anything, "2")])));
    assert!(matches!(read, Err(Error::Unavailable(_))), "{read:?}");
    assert!(matches!(write, Err(Error::Unavailable(_) | Error::TimedOut(_))), "{write:?}");
    etcd.restart(0);
    // The first answer may still be a refusal: etcd needs a moment to start.
    tokio::time::timeout(Duration::from_secs(60), async { while store.revision().await.is_err() {} }).await.unwrap();
    let revision = set(&*store, "/k", "3").await;
    loop {
        let batch = watch.recv().await.unwrap().unwrap();
        if batch.iter().any(|change| change.revision == revision) {
            break;
        }
    }
}

/// Kills the member, does something to its files, and starts it again.
fn with_files(etcd: &mut Etcd, script: &str) {
    etcd.kill(0);
    assert!(std::process::Command::new("sh").args(["-ec", script]).current_dir(etcd.directory()).status().unwrap().success());
    etcd.restart(0);
}

/// A server does not see etcd set back: when it looks again, another one has used the same revisions for other things.
#[tokio::test]
#[ignore = "requires etcd"]
async fn an_etcd_that_was_set_back_and_went_on_is_read_again() {
    let mut etcd = Etcd::start(1, None);
    let store = open(&etcd, "/p/").await;
    with_files(&mut etcd, "cp -a m0 backup");
    // A creation on the old connection would take a revision for its fence.
    store.revision().await.unwrap();
    let lost = set(&*store, "/lost", "x").await;
    let mut watch = store.watch("/", lost).await.unwrap();
    with_files(&mut etcd, "rm -r m0; mv backup m0");
    let other = options(&etcd.urls(), "/p/");
    let go_on = async move {
        let other = EtcdStore::open(other).await.unwrap();
        assert_eq!(set(&*other, "/a", "x").await, lost);
        set(&*other, "/b", "x").await;
    };
    // Meanwhile this thread, and so `store`, stands still.
    std::thread::spawn(|| tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(go_on)).join().unwrap();
    assert!(matches!(watch.recv().await, Some(Err(Error::Compacted { .. }))));
    assert_eq!(conformance::keys(&*store, "/", None).await.unwrap(), ["/a", "/b"]);
}

#[tokio::test]
#[ignore = "requires etcd"]
async fn a_new_store_in_the_place_of_the_old_one_is_not_served() {
    for is_wiped in [true, false] {
        let mut etcd = Etcd::start(1, None);
        let store = open(&etcd, "/p/").await;
        let mut watch = store.watch("/", set(&*store, "/lost", "x").await).await.unwrap();
        let create = async || store.commit(write(vec![put("/a", Expect::Absent, "x")])).await.unwrap_err();
        if is_wiped {
            with_files(&mut etcd, "rm -r m0");
        } else {
            let keys = [store.shared.format.key.to_vec(), store.shared.layout.newest(), store.shared.layout.object("/lost")];
            let request = TxnRequest { success: keys.map(layout::delete).into(), ..TxnRequest::default() };
            let _: TxnResponse = store.shared.endpoints.call(proto::TXN, request).await.unwrap();
        }
        create().await;
        let new = open(&etcd, "/p/").await;
        assert!(watch.recv().await.is_none_or(|told| told.is_err()));
        let errors = [store.get("/lost").await.unwrap_err(), create().await];
        assert!(errors.iter().all(|error| error.to_string().contains("restart this server")), "{errors:?}");
        assert_eq!(conformance::keys(&*new, "/", None).await.unwrap(), [""; 0]);
    }
}

#[tokio::test]
#[ignore = "requires etcd"]
async fn a_write_that_nobody_waits_for_is_not_tried_again() {
    let mut etcd = Etcd::start(1, None);
    let store = open(&etcd, "/p/").await;
    etcd.kill(0);
    tokio::select! {
        biased;
        outcome = store.commit(write(vec![put("/late", Expect::Absent, "x")])) => panic!("{outcome:?}"),
        () = std::future::ready(()) => {}
    }
    // By the end of this read the write has failed once.
    assert!(store.shared.endpoints.call::<_, RangeResponse>(proto::RANGE, layout::get(vec![0])).await.is_err());
    tokio::task::yield_now().await;
    etcd.restart(0);
    let _all = store.places.acquire_many(u32::try_from(WRITES_UNDER_WAY).unwrap()).await.unwrap();
    assert_eq!(store.get("/late").await.unwrap().0, None);
}

#[tokio::test]
#[ignore = "requires etcd"]
async fn refusals() {
    let nobody = EtcdOptions::new(vec!["http://127.0.0.1:1".into()], "test".into());
    match EtcdStore::open(nobody).await.map(drop) {
        Err(Error::Unavailable(why)) => assert!(why.contains("127.0.0.1:1") && why.contains("refused") && !why.contains('\n'), "{why}"),
        other => panic!("{other:?}"),
    }
    let etcd = Etcd::start(1, None);
    let error = EtcdStore::open(options(&etcd.urls(), "/p")).await.map(drop).unwrap_err();
    assert!(error.to_string().contains("must end with a slash"), "{error}");
    let error = EtcdStore::open(EtcdOptions { make: false, ..options(&etcd.urls(), "/p/") }).await.map(drop).unwrap_err();
    assert!(error.to_string().contains("no store below /p/"), "{error}");
    let store = open(&etcd, "/p/").await;
    // etcd takes 1.5 MiB in one request.
    let ops = vec![Op::Put { key: "/large".into(), expect: Expect::Absent, value: Bytes::from(vec![b'x'; 2 << 20]) }];
    assert!(matches!(store.commit(write(ops)).await, Err(Error::TooLarge(_))));
}

/// A store that begins above its source, and is found so again.
#[tokio::test]
#[ignore = "requires etcd"]
async fn revisions_go_on_above_those_of_a_source() {
    let etcd = Etcd::start(1, None);
    let first = EtcdOptions { first_revision: 1_000_000, ..options(&etcd.urls(), "/p/") };
    let store = EtcdStore::open(first).await.unwrap();
    let begin = store.revision().await.unwrap();
    assert!(begin > 1_000_000);
    let revision = set(&*store, "/k", "1").await;
    assert_eq!(revision, begin + 1);
    let again = open(&etcd, "/p/").await;
    assert_eq!(again.get("/k").await.unwrap().0.unwrap().mod_revision, revision);
    assert_eq!(again.watch("/", begin).await.unwrap().recv().await.unwrap().unwrap()[0].revision, revision);
}
