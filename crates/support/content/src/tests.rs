//! Tests of a repository in a directory.
#![allow(clippy::unwrap_used)]

use std::{fs, time::Duration};

use bytes::Bytes;
use futures::{StreamExt, stream};
use jiff::{SignedDuration, Timestamp};
use tempfile::TempDir;

use super::*;

fn open(quota_bytes: Option<u64>) -> (TempDir, Repository) {
    let directory = tempfile::tempdir().unwrap();
    let repository = Repository::new(Bucket::directory(directory.path()), quota_bytes);
    (directory, repository)
}

/// Stores a root that needs one blob, and returns both digests.
async fn put_root(store: &Repository, text: &'static str) -> [Digest; 2] {
    let blob = store.put_bytes(text.into()).await.unwrap();
    [store.put_bytes(format!(r#"{{"blobs":["{blob}"]}}"#).into()).await.unwrap(), blob]
}

/// Makes all files two hours old, and returns the present.
fn backdate(directory: &TempDir) -> Timestamp {
    let now = directory.path().metadata().unwrap().modified().unwrap();
    for child in fs::read_dir(directory).unwrap() {
        for file in fs::read_dir(child.unwrap().path()).unwrap() {
            let file = fs::File::open(file.unwrap().path()).unwrap();
            file.set_modified(now - Duration::from_secs(7200)).unwrap();
        }
    }
    now.try_into().unwrap()
}

#[tokio::test]
async fn only_whole_blobs_become_visible() {
    let (_directory, store) = open(None);
    for size in [1, 2 << 20, (2 << 20) + 1] {
        let bytes = Bytes::from(vec![7; size]);
        let digest = Digest::of(&bytes);
        for wrong in [vec![7_u8; size - 1], vec![7; size + 1], vec![8; size]] {
            let chunks: Vec<std::io::Result<Bytes>> =
                wrong.chunks(1 << 16).map(|chunk| Ok(Bytes::copy_from_slice(chunk))).collect();
            let result = store.put(&digest, size as u64, stream::iter(chunks).boxed()).await;
            assert!(matches!(result, Err(Error::Mismatch(_))), "{result:?}");
        }
        assert_eq!(store.find_missing(&[digest, digest]).await.unwrap(), [digest]);
        store.put_bytes(bytes.clone()).await.unwrap();
        assert!(store.get_bytes(&digest, u64::MAX).await.unwrap() == bytes);
    }
}

#[tokio::test]
async fn a_damaged_blob_fails_its_reader_and_is_then_missing() {
    let (directory, store) = open(None);
    let digest = store.put_bytes("good".into()).await.unwrap();
    fs::write(directory.path().join("blobs").join(digest.hex()), "evil").unwrap();
    assert!(matches!(store.get_bytes(&digest, 4).await, Err(Error::Mismatch(_))));
    assert_eq!(store.find_missing(&[digest]).await.unwrap(), [digest]);
}

#[tokio::test(start_paused = true)]
async fn an_upload_holds_quota_until_it_stalls() {
    let store = Repository::new(Bucket::in_memory(), Some(10_000));
    let digest = Digest::of(b"");
    let (stalled, second) = futures::join!(
        store.put(&digest, 8000, stream::pending().boxed()),
        store.put_bytes("a".into())
    );
    assert!(stalled.unwrap_err().is_transient());
    assert!(matches!(second, Err(Error::Full(_))));
    let [root, _] = put_root(&store, "a").await;
    assert!(matches!(store.put_bytes("b".into()).await, Err(Error::Full(_))));
    store.check_root(&root).await.unwrap();
}

#[tokio::test]
async fn collection_keeps_what_is_marked_tagged_or_claimed_meanwhile() {
    let (directory, store) = open(None);
    let mut roots = Vec::new();
    for text in ["marked", "tagged", "checked", "rewritten", "unused"] {
        roots.push(put_root(&store, text).await);
    }
    let tag = Tag { name: "a/b:1".into(), root: roots[1][0], created: Timestamp::UNIX_EPOCH };
    store.set_tag(&tag).await.unwrap();
    let [stale, active] = ["blobs/a#1", "blobs/b#1"].map(|name| directory.path().join(name));
    fs::write(&stale, "").unwrap();
    let now = backdate(&directory);
    fs::write(&active, "").unwrap();

    let mut collection = store.start_collection(now).await.unwrap().unwrap();
    collection.mark(format!("\"image@{}\" sha256:", roots[0][0]).as_bytes());
    let other_server = Repository::new(Bucket::directory(directory.path()), None);
    other_server.check_root(&roots[2][0]).await.unwrap();
    put_root(&other_server, "rewritten").await;
    collection.sweep().await.unwrap();
    assert_eq!(store.find_missing(&roots.concat()).await.unwrap(), roots[4]);
    assert!(!stale.exists() && active.exists());
}

#[tokio::test]
async fn a_slow_upload_keeps_its_first_blobs_unless_the_quota_is_full() {
    let (directory, store) = open(Some(5 << 20));
    let put = |byte: u8| store.put_bytes(vec![byte; 2 << 20].into());
    put(1).await.unwrap();
    let now = backdate(&directory);
    put(2).await.unwrap();
    assert!(store.start_collection(now).await.unwrap().is_none());
    assert!(store.start_collection(now + SignedDuration::from_hours(2)).await.unwrap().is_some());
    put(3).await.unwrap_err();
    assert!(store.start_collection(now).await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_check_waits_for_a_sweep_even_if_its_collector_dies() {
    let bucket = Bucket::in_memory();
    let store = Repository::new(bucket.clone(), None);
    let digests = [store.put_bytes("a".into()).await.unwrap()];
    bucket.write("sweeps/other", Bytes::new()).await.unwrap();
    let mut check = store.find_missing(&digests);
    tokio::time::timeout(Duration::from_secs(4), &mut check).await.unwrap_err();
    bucket.delete(&format!("blobs/{}", digests[0].hex())).await.unwrap();
    assert_eq!(check.await.unwrap(), digests);
}

#[tokio::test]
async fn only_a_blob_that_is_not_fresh_gets_a_lease() {
    let (directory, store) = open(None);
    let old = store.put_bytes("old".into()).await.unwrap();
    let store = store.start_request(backdate(&directory));
    let fresh = store.put_bytes("fresh".into()).await.unwrap();
    for (digest, is_leased) in [(fresh, false), (old, true)] {
        assert!(store.find_missing(&[digest]).await.unwrap().is_empty());
        assert_eq!(directory.path().join("leases").exists(), is_leased);
    }
}

#[tokio::test]
async fn a_hold_ends_when_its_own_job_reports_the_root() {
    let (directory, store) = open(None);
    let [root, _] = put_root(&store, "a").await;
    assert!(matches!(store.hold("../a", &root).await, Err(Error::Invalid(_))));
    store.hold("own", &root).await.unwrap();
    let now = backdate(&directory);
    for (reporter, holds) in [("other", 1), ("own", 0)] {
        let mut collection = store.start_collection(now).await.unwrap().unwrap();
        collection.mark_record("own", b"");
        collection.mark_record(reporter, root.to_string().as_bytes());
        collection.sweep().await.unwrap();
        assert_eq!(store.bucket.list("holds").await.unwrap().len(), holds);
    }
}

#[tokio::test]
async fn concurrent_tags_respect_the_limit_and_a_damaged_one_can_be_replaced() {
    let (directory, store) = open(None);
    let ([root, _], tags) = (put_root(&store, "a").await, directory.path().join("tags"));
    fs::create_dir(&tags).unwrap();
    for number in 1..1000 {
        fs::write(tags.join(Tag::compute_id(&number.to_string()).hex()), "damaged").unwrap();
    }
    let [first, second, damaged] =
        ["a", "b", "1"].map(|name| Tag { name: name.into(), root, created: Timestamp::UNIX_EPOCH });
    let (first, second) = futures::join!(store.set_tag(&first), store.set_tag(&second));
    assert_ne!(first.is_ok(), second.is_ok());
    store.set_tag(&damaged).await.unwrap();
}

#[tokio::test]
async fn a_marked_blob_in_an_unknown_format_keeps_the_digests_in_it() {
    let (directory, store) = open(None);
    let file = store.put_bytes("file".into()).await.unwrap();
    let unused = store.put_bytes("unused".into()).await.unwrap();
    // The digest spans two chunks.
    let padding = " ".repeat((256 << 10) - 30);
    let root = store.put_bytes(format!("{padding}{file}").into()).await.unwrap();
    let mut collection = store.start_collection(backdate(&directory)).await.unwrap().unwrap();
    collection.mark(root.to_string().as_bytes());
    collection.sweep().await.unwrap();
    assert_eq!(store.find_missing(&[root, file, unused]).await.unwrap(), [unused]);
}

#[tokio::test]
async fn a_damaged_or_unknown_root_stops_every_collection() {
    for content in ["a later format", "damaged"] {
        let (directory, store) = open(None);
        let file = store.put_bytes("file".into()).await.unwrap();
        let root = store.put_bytes("a later format".into()).await.unwrap();
        fs::write(directory.path().join("blobs").join(root.hex()), content).unwrap();
        let tag = Tag { name: "a".into(), root, created: Timestamp::UNIX_EPOCH };
        store.write_tag(&tag).await.unwrap();
        let now = backdate(&directory);
        for _ in 0..2 {
            store.start_collection(now).await.unwrap().unwrap().sweep().await.unwrap_err();
        }
        assert_eq!(store.find_missing(&[root, file]).await.unwrap(), []);
    }
}

/// Returns the present by the clock of the directory's filesystem.
fn read_clock(directory: &TempDir) -> Timestamp {
    let file = tempfile::tempfile_in(directory).unwrap();
    file.metadata().unwrap().modified().unwrap().try_into().unwrap()
}

async fn release(store: &Repository, deleted_at: Timestamp, now: Timestamp) {
    if let Some(collection) = store.start_release(deleted_at, now).await.unwrap() {
        collection.sweep().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_release_spares_an_upload_until_it_pauses() {
    let (directory, store) = open(None);
    let unused = put_root(&store, "unused").await;
    let reused = put_root(&store, "reused").await;
    let started = backdate(&directory);
    let request = store.clone().start_request(started);
    request.check_root(&reused[0]).await.unwrap();
    let sent = put_root(&request, "sent").await;
    let all = [unused, reused, sent].concat();
    let later = read_clock(&directory) + SignedDuration::from_mins(1);

    tokio::time::advance(Duration::from_secs(60)).await;
    release(&store, later, later).await;
    assert_eq!(store.bucket.find_missing(&all).await.unwrap(), unused);
    drop(request);
    release(&store, later, later).await;
    assert_eq!(store.bucket.find_missing(&all).await.unwrap(), unused);

    tokio::time::advance(Duration::from_secs(5)).await;
    release(&store, started - SignedDuration::from_secs(1), later).await;
    assert_eq!(store.bucket.find_missing(&all).await.unwrap(), unused, "they are newer");
    release(&store, later, later).await;
    assert_eq!(store.bucket.find_missing(&all).await.unwrap(), all);
}

#[tokio::test]
async fn a_release_spares_a_recent_blob_that_is_claimed_meanwhile() {
    let (directory, store) = open(None);
    let claimed = put_root(&store, "claimed").await;
    let now = backdate(&directory);
    for digest in claimed {
        let file = fs::File::open(directory.path().join("blobs").join(digest.hex())).unwrap();
        file.set_modified((now - SignedDuration::from_secs(10)).into()).unwrap();
    }
    let collection = store.start_release(now, now).await.unwrap().unwrap();
    store.clone().start_request(now).check_root(&claimed[0]).await.unwrap();
    collection.sweep().await.unwrap();
    assert_eq!(store.find_missing(&claimed).await.unwrap(), []);
}

#[tokio::test]
async fn blobs_leave_the_reserve_of_their_disk_free() {
    let directory = tempfile::tempdir().unwrap();
    let bucket = Bucket::directory(directory.path()).with_reserve(|capacity| capacity).child("n");
    assert!(matches!(bucket.put_bytes("a".into()).await, Err(Error::Full(_))));
}
