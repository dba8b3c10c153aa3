//! Tests of the embedded store: conformance, history limits, relaxed writes and crash recovery.
#![allow(clippy::unwrap_used)]

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use proptest::prelude::*;

use super::*;
use crate::{
    model::{Expect, Op},
    tests::{
        conformance::{self, delete, expect_compacted, next_batch, put, strict_transaction},
        model,
    },
};

fn relaxed_transaction(ops: Vec<Op>) -> Transaction {
    Transaction { ops, relaxed: true }
}

fn open(directory: &Path) -> Arc<EmbeddedStore> {
    EmbeddedStore::open(directory, EmbeddedOptions::default()).unwrap()
}

async fn set(store: &EmbeddedStore, key: &str, value: &str) -> Revision {
    conformance::set(store, key, value).await
}

async fn list_keys(
    store: &EmbeddedStore,
    prefix: &str,
    revision: Option<Revision>,
) -> Result<Vec<String>, Error> {
    conformance::list_keys(store, prefix, revision).await
}

/// Creates a directory on tmpfs if available, for write-heavy tests.
fn tmpfs_dir() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

struct DiskBackend(tempfile::TempDir);

#[async_trait::async_trait]
impl conformance::TestBackend for DiskBackend {
    async fn open(&self) -> Arc<dyn Store> {
        open(self.0.path())
    }

    fn create_empty(&self) -> Self {
        DiskBackend(tempfile::tempdir().unwrap())
    }
}

#[tokio::test]
async fn passes_conformance_suite() {
    let backend = DiskBackend(tempfile::tempdir().unwrap());
    assert_eq!(conformance::TestBackend::open(&backend).await.revision().await.unwrap(), 1);
    conformance::run_all(&backend).await;
}

#[tokio::test]
async fn slow_watcher_gets_compacted_error() {
    let directory = tempfile::tempdir().unwrap();
    let options = EmbeddedOptions { watch_buffer_batches: 2, ..EmbeddedOptions::default() };
    let store = EmbeddedStore::open(directory.path(), options).unwrap();
    let mut slow = store.watch("", 1).await.unwrap();
    let mut quick = store.watch("", 1).await.unwrap();
    for number in 2..=9 {
        assert_eq!(set(&store, "a", &number.to_string()).await, number);
        assert_eq!(next_batch(&mut quick).await, [("a".to_owned(), number, true)]);
    }
    // The buffer and the unused replay slot held three batches.
    assert_eq!(expect_compacted(slow.recv().await.unwrap()), (1, 5));
    assert!(slow.recv().await.is_none());
}

#[tokio::test]
async fn compaction_deletes_rows() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    for value in ["1", "2", "3"] {
        set(&store, "a", value).await;
    }
    set(&store, "b", "1").await;
    store.commit(strict_transaction(vec![delete("b", Expect::Anything)])).await.unwrap();
    store.compact(1000).await.unwrap();
    drop(store);
    let connection = rusqlite::Connection::open(directory.path().join(DATABASE_FILE)).unwrap();
    let rows: i64 =
        connection.query_row("SELECT count(*) FROM changes", [], |row| row.get(0)).unwrap();
    assert_eq!(rows, 1);
}

/// Each case sets one limit and gives the oldest watchable revision after eight writes.
#[tokio::test]
async fn history_is_bounded_by_count_bytes_and_age() {
    type Limit = fn(&mut EmbeddedOptions);
    let rows: Vec<(&str, Limit, Revision)> = vec![
        ("count", |options| options.history_changes = 3, 6),
        ("bytes", |options| options.history_bytes = 900, 6),
        ("age", |options| options.history_age = Duration::from_secs(2), 6),
        ("none reached", |_| {}, 1),
    ];
    for (name, limit, oldest) in rows {
        let directory = tempfile::tempdir().unwrap();
        let seconds = Arc::new(AtomicU64::new(0));
        let clock = Arc::clone(&seconds);
        let mut options = EmbeddedOptions {
            clock: Arc::new(move || Duration::from_secs(clock.load(Ordering::Relaxed))),
            ..EmbeddedOptions::default()
        };
        limit(&mut options);
        let store = EmbeddedStore::open(directory.path(), options).unwrap();
        for value in 0..8 {
            seconds.fetch_add(1, Ordering::Relaxed);
            set(&store, "a", &value.to_string()).await;
        }
        for after in 1..=9 {
            let available = store.watch("", after).await.is_ok();
            assert_eq!(available, after >= oldest, "{name}: watch after {after}");
        }
    }
}

#[tokio::test]
async fn prunes_expired_history_in_batches() {
    let directory = tmpfs_dir();
    let seconds = Arc::new(AtomicU64::new(0));
    let clock = Arc::clone(&seconds);
    let clock = Arc::new(move || Duration::from_secs(clock.load(Ordering::Relaxed)));
    let options = EmbeddedOptions {
        clock,
        commit_mode: CommitMode::Caller,
        synced: false,
        ..EmbeddedOptions::default()
    };
    let store = EmbeddedStore::open(directory.path(), options).unwrap();
    let step = super::options::PRUNE_BATCH_REVISIONS as Revision;
    let mut last = 0;
    for value in 0..step + 10 {
        last = set(&store, "a", &value.to_string()).await;
    }
    seconds.store(2 * HISTORY_AGE.as_secs(), Ordering::Relaxed);
    for oldest in [1 + step, last] {
        set(&store, "b", &oldest.to_string()).await;
        assert_eq!(store.cache.read().compacted(), oldest);
    }
}

/// A lagging watcher is served from disk, and gets `Compacted` once that history is pruned.
#[tokio::test]
async fn watch_reads_old_history_from_disk() {
    let directory = tmpfs_dir();
    let options = EmbeddedOptions {
        resident_bytes: 1000,
        history_changes: 600,
        ..EmbeddedOptions::default()
    };
    let store = EmbeddedStore::open(directory.path(), options).unwrap();
    for number in 0..500 {
        set(&store, if number % 2 == 0 { "/even" } else { "/odd" }, &number.to_string()).await;
    }
    assert!(store.cache.read().spilled_through() > 490);
    let mut active = store.watch("/even", 1).await.unwrap();
    let mut idle = store.watch("", 1).await.unwrap();
    let mut seen = Vec::new();
    while seen.len() < 250 {
        seen.extend_from_slice(&active.recv().await.unwrap().unwrap());
    }
    let values: Vec<String> = seen
        .iter()
        .map(|change| String::from_utf8_lossy(&change.entry.as_ref().unwrap().value).into_owned())
        .collect();
    assert_eq!(values, (0..500).step_by(2).map(|number| number.to_string()).collect::<Vec<_>>());
    assert_eq!(seen[7].previous, seen[6].entry);
    set(&store, "/even", "new").await;
    assert_eq!(next_batch(&mut active).await, [("/even".to_owned(), 502, true)]);
    let batch = idle.recv().await.unwrap().unwrap();
    assert_eq!((batch.len(), batch[0].revision), (128, 2));
    for number in 0..500 {
        set(&store, "/odd", &number.to_string()).await;
    }
    assert_eq!(expect_compacted(idle.recv().await.unwrap()), (129, 402));
    assert!(idle.recv().await.is_none());
}

#[tokio::test]
async fn replays_large_disk_history_in_batches() {
    let directory = tmpfs_dir();
    let store = EmbeddedStore::open(
        directory.path(),
        EmbeddedOptions { resident_bytes: 0, ..EmbeddedOptions::default() },
    )
    .unwrap();
    conformance::replays_large_history_in_batches(&*store).await;
}

/// Blocks the committer in the clock callback to simulate a stalled disk.
#[tokio::test]
async fn skips_cancelled_writes() {
    let directory = tmpfs_dir();
    let (disk, (blocked_tx, mut blocked_rx)) =
        (Arc::new(tokio::sync::Mutex::new(())), tokio::sync::mpsc::unbounded_channel());
    let committer_disk = Arc::clone(&disk);
    let clock = Arc::new(move || {
        if committer_disk.try_lock().is_err() {
            blocked_tx.send(()).unwrap();
            drop(committer_disk.blocking_lock());
        }
        Duration::ZERO
    });
    let store = EmbeddedStore::open(
        directory.path(),
        EmbeddedOptions { clock, ..EmbeddedOptions::default() },
    )
    .unwrap();
    let frozen = disk.lock().await;
    tokio::join!(set(&store, "first", "x"), async {
        blocked_rx.recv().await;
        tokio::select! {
            biased;
            _ = set(&store, "abandoned", "x") => panic!("the committer should be blocked"),
            () = std::future::ready(()) => drop(frozen),
        }
    });
    set(&store, "last", "x").await;
    assert_eq!(list_keys(&store, "", None).await.unwrap(), ["first", "last"]);
}

#[tokio::test]
async fn relaxed_writes_sync_after_delay() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    // The first one waits for the reservation's sync, the second one does not.
    for key in ["a", "b"] {
        store.commit(relaxed_transaction(vec![put(key, Expect::Absent, "x")])).await.unwrap();
        assert!(store.get(key).await.unwrap().0.is_some());
    }
    let connection = rusqlite::Connection::open(directory.path().join(DATABASE_FILE)).unwrap();
    let count_synced_rows = || -> i64 {
        connection.query_row("SELECT count(*) FROM changes", [], |row| row.get(0)).unwrap()
    };
    let mut ticks = tokio::time::interval(Duration::from_millis(5));
    tokio::time::timeout(Duration::from_secs(30), async {
        while count_synced_rows() < 2 {
            ticks.tick().await;
        }
    })
    .await
    .unwrap();
}

#[tokio::test]
async fn strict_write_syncs_earlier_relaxed_writes() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    for number in 0..50 {
        let ops = vec![put(&format!("event/{number}"), Expect::Absent, "x")];
        store.commit(relaxed_transaction(ops)).await.unwrap();
    }
    set(&store, "strict", "x").await;
    let connection = rusqlite::Connection::open(directory.path().join(DATABASE_FILE)).unwrap();
    let rows: i64 =
        connection.query_row("SELECT count(*) FROM changes", [], |row| row.get(0)).unwrap();
    assert_eq!(rows, 51);
}

#[tokio::test]
async fn closed_store_rejects_operations() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    set(&store, "a", "1").await;
    let mut watch = store.watch("", 2).await.unwrap();
    store.close().await.unwrap();
    store.close().await.unwrap();
    assert!(watch.recv().await.is_none());
    assert!(matches!(store.get("a").await, Err(Error::Closed)));
    assert!(matches!(store.watch("", 2).await, Err(Error::Closed)));
    let ops = vec![put("b", Expect::Absent, "x")];
    assert!(matches!(store.commit(strict_transaction(ops)).await, Err(Error::Closed)));
}

#[test]
fn one_owner_per_directory() {
    use std::os::unix::fs::PermissionsExt;
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("new/store");
    let store = open(&directory);
    let mode = std::fs::metadata(&directory).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
    match EmbeddedStore::open(&directory, EmbeddedOptions::default()).map(|_| ()) {
        Err(Error::InUse(path)) => assert_eq!(path, directory),
        other => panic!("expected InUse, got {other:?}"),
    }
    drop(store);
    open(&directory);
}

#[test]
fn rejects_foreign_and_newer_files() {
    // (SQL statement, expected error, whether the file starts as a store)
    let rows = [
        ("PRAGMA user_version = 2", "written by a newer piecework", true),
        ("CREATE TABLE other (x)", "is not a piecework store", false),
    ];
    for (statement, expected, is_store) in rows {
        let directory = tempfile::tempdir().unwrap();
        if is_store {
            drop(open(directory.path()));
        }
        let connection = rusqlite::Connection::open(directory.path().join(DATABASE_FILE)).unwrap();
        connection.execute_batch(statement).unwrap();
        drop(connection);
        let error = EmbeddedStore::open(directory.path(), EmbeddedOptions::default())
            .map(|_| ())
            .unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join(DATABASE_FILE), vec![b'x'; 8192]).unwrap();
    let error =
        EmbeddedStore::open(directory.path(), EmbeddedOptions::default()).map(|_| ()).unwrap_err();
    assert!(error.to_string().contains("not a database"), "{error}");
}

/// Simulates a crash with outstanding reserved revisions by moving the counter past the newest row.
fn simulate_crash(directory: &Path, reserved: Revision) {
    let connection = rusqlite::Connection::open(directory.join(DATABASE_FILE)).unwrap();
    connection
        .execute("UPDATE counters SET value = ?1 WHERE name = 'reserved'", [reserved.cast_signed()])
        .unwrap();
}

#[tokio::test]
async fn lost_revisions_are_not_reused_or_served() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    set(&store, "a", "1").await;
    set(&store, "a", "2").await;
    drop(store);
    simulate_crash(directory.path(), 100);
    for reopened in [false, true] {
        let store = open(directory.path());
        let newest = if reopened { 102 } else { 101 };
        assert_eq!(store.revision().await.unwrap(), newest);
        // (revision, whether it is available)
        for (revision, available) in
            [(2, true), (3, true), (4, false), (50, false), (100, false), (101, true)]
        {
            let listed = list_keys(&store, "", Some(revision)).await;
            let watched = store.watch("", revision).await;
            if available {
                assert_eq!(listed.unwrap(), ["a"], "{revision}");
                assert!(watched.is_ok(), "{revision}");
            } else {
                assert_eq!(expect_compacted(listed), (revision, 101));
                assert_eq!(expect_compacted(watched), (revision, 101));
            }
        }
        if !reopened {
            assert_eq!(set(&store, "a", "3").await, 102);
            let mut watch = store.watch("", 3).await.unwrap();
            assert_eq!(next_batch(&mut watch).await, [("a".to_owned(), 102, true)]);
        } else {
            store.compact(101).await.unwrap();
            assert_eq!(expect_compacted(store.watch("", 50).await), (50, 101));
        }
    }
}

/// A failed group is not published, and relaxed writes published earlier are persisted later.
#[tokio::test]
async fn failed_write_publishes_nothing_and_loses_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    set(&store, "a", "1").await;
    // Reserve revisions, so that the next relaxed write is published before its sync.
    let relaxed_put = |key: &str| relaxed_transaction(vec![put(key, Expect::Absent, "x")]);
    store.commit(relaxed_put("event/1")).await.unwrap();
    let external = rusqlite::Connection::open(directory.path().join(DATABASE_FILE)).unwrap();
    external.execute_batch("ALTER TABLE changes RENAME TO hidden").unwrap();
    let mut watch = store.watch("", 3).await.unwrap();
    assert_eq!(store.commit(relaxed_put("event/2")).await.unwrap().revision, 4);
    for _ in 0..2 {
        let failed =
            store.commit(strict_transaction(vec![put("a", Expect::Revision(2), "2")])).await;
        assert!(matches!(failed, Err(Error::Backend(_))), "{failed:?}");
    }
    assert_eq!(store.revision().await.unwrap(), 4);
    assert_eq!(store.get("a").await.unwrap().0.unwrap().value, "1");
    external.execute_batch("ALTER TABLE hidden RENAME TO changes").unwrap();
    let ops = vec![put("a", Expect::Revision(2), "3")];
    assert_eq!(store.commit(strict_transaction(ops)).await.unwrap().revision, 5);
    assert_eq!(next_batch(&mut watch).await, [("event/2".to_owned(), 4, true)]);
    assert_eq!(next_batch(&mut watch).await, [("a".to_owned(), 5, true)]);
    drop(store);
    let store = open(directory.path());
    assert_eq!(list_keys(&store, "", None).await.unwrap(), ["a", "event/1", "event/2"]);
    assert_eq!(store.get("a").await.unwrap().0.unwrap().value, "3");
}

/// A power loss can truncate the last write or corrupt one of its sectors.
#[tokio::test]
async fn discards_torn_last_write() {
    const SECTOR: usize = 512;
    let log_name = format!("{DATABASE_FILE}-wal");
    let directory = tmpfs_dir();
    let read = |name: &str| std::fs::read(directory.path().join(name)).unwrap();
    let store = open(directory.path());
    let acknowledged = set(&store, "acknowledged", "1").await;
    let committed_len = read(&log_name).len();
    let large = "x".repeat(20_000);
    store
        .commit(strict_transaction(vec![
            put("left", Expect::Absent, &large),
            put("right", Expect::Absent, &large),
        ]))
        .await
        .unwrap();
    let file = read(DATABASE_FILE);
    let log = read(&log_name);
    for offset in
        (committed_len..log.len() - SECTOR).step_by(9 * SECTOR).chain([log.len() - SECTOR])
    {
        let mut garbled = log.clone();
        garbled[offset..offset + SECTOR].fill(0xa5);
        for torn in [&log[..offset], &garbled] {
            let after = tmpfs_dir();
            std::fs::write(after.path().join(DATABASE_FILE), &file).unwrap();
            std::fs::write(after.path().join(&log_name), torn).unwrap();
            assert_eq!(
                set(&open(after.path()), "next", "2").await,
                acknowledged + 1,
                "torn at {offset}"
            );
            assert_eq!(
                list_keys(&open(after.path()), "", None).await.unwrap(),
                ["acknowledged", "next"],
                "torn at {offset}"
            );
        }
    }
}

/// Returns the keys in the database file, ignoring the WAL.
async fn read_checkpointed_keys(directory: &Path) -> Vec<String> {
    let copy = tmpfs_dir();
    std::fs::copy(directory.join(DATABASE_FILE), copy.path().join(DATABASE_FILE)).unwrap();
    list_keys(&open(copy.path()), "", None).await.unwrap()
}

#[tokio::test]
async fn restarts_wal_after_crash_and_failed_write() {
    let directory = tmpfs_dir();
    let crashed = tmpfs_dir();
    let store = open(directory.path());
    set(&store, "a", "1").await;
    let external = rusqlite::Connection::open(directory.path().join(DATABASE_FILE)).unwrap();
    for name in [DATABASE_FILE.to_owned(), format!("{DATABASE_FILE}-wal")] {
        std::fs::copy(directory.path().join(&name), crashed.path().join(&name)).unwrap();
    }
    let _reopened = open(crashed.path());
    assert_eq!(read_checkpointed_keys(crashed.path()).await, ["a"]);

    external
        .execute_batch(
            "CREATE TRIGGER full BEFORE INSERT ON changes BEGIN SELECT raise(ABORT, 'full'); END",
        )
        .unwrap();
    assert!(read_checkpointed_keys(directory.path()).await.is_empty());
    store.commit(strict_transaction(vec![put("b", Expect::Absent, "1")])).await.unwrap_err();
    assert_eq!(read_checkpointed_keys(directory.path()).await, ["a"]);
}

/// With a paused clock, no timer may fire during a commit, however long its sync takes.
#[tokio::test(start_paused = true)]
async fn caller_mode_does_not_advance_paused_clock() {
    let directory = tempfile::tempdir().unwrap();
    let options = EmbeddedOptions { commit_mode: CommitMode::Caller, ..EmbeddedOptions::default() };
    let store = EmbeddedStore::open(directory.path(), options).unwrap();
    let start = tokio::time::Instant::now();
    for number in 0..20 {
        let result =
            tokio::time::timeout(Duration::from_secs(1), set(&store, "a", &number.to_string()))
                .await;
        assert_eq!(result.unwrap(), number + 2);
    }
    assert_eq!(start.elapsed(), Duration::ZERO);
    store.compact(21).await.unwrap();
    store.close().await.unwrap();
    let ops = vec![put("a", Expect::Anything, "x")];
    assert!(matches!(store.commit(strict_transaction(ops)).await, Err(Error::Closed)));
    assert!(matches!(store.compact(1).await, Err(Error::Closed)));
    drop(store);
    assert_eq!(open(directory.path()).revision().await.unwrap(), 21);
}

/// A store with the given commit mode and `resident_bytes`.
struct TmpfsBackend(CommitMode, usize, tempfile::TempDir);

#[async_trait::async_trait]
impl conformance::TestBackend for TmpfsBackend {
    async fn open(&self) -> Arc<dyn Store> {
        let options = EmbeddedOptions {
            commit_mode: self.0,
            resident_bytes: self.1,
            ..EmbeddedOptions::default()
        };
        EmbeddedStore::open(self.2.path(), options).unwrap()
    }

    fn create_empty(&self) -> Self {
        TmpfsBackend(self.0, self.1, tmpfs_dir())
    }
}

proptest! {
    #![
        proptest_config(
            ProptestConfig { cases: 60, failure_persistence: None, ..ProptestConfig::default() }
        )
    ]
    #[test]
    fn matches_reference_model(
        in_caller in any::<bool>(),
        resident in 0..2000usize,
        steps in model::steps()
    ) {
        let mode = if in_caller { CommitMode::Caller } else { CommitMode::Thread };
        let backend = conformance::TestBackend::create_empty(&TmpfsBackend(
            mode,
            resident,
            tempfile::tempdir().unwrap(),
        ));
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap()
            .block_on(model::run(&backend, steps));
    }
}
