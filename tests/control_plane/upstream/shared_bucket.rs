//! Servers that keep their content in one S3 bucket.

use std::{path::Path, process::Command};

use libtest_mimic::Trial;
use piecework_content::{ApiBlobs, BlobStore, Digest, Error, Repository, Tag, stream_bytes};
use piecework_fixture::{Bucket, Server, SharedHistory, binary_path, etcd::Etcd, text};
use piecework_harness::guard;

use super::build_client;

pub fn list_trials() -> [Trial; 3] {
    [
        trial("content in a bucket outlives its server", check_sharing),
        trial("a backup restores a bucket's content and spares the original", check_backup),
        trial("garbage is collected from a bucket", check_collection),
    ]
}

fn trial<F: Future<Output = ()> + 'static>(name: &str, check: fn() -> F) -> Trial {
    let trial = Trial::test(format!("control_plane::upstream::{name}"), move || {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(check());
        Ok(())
    });
    guard(trial, &SharedHistory::REQUIREMENTS)
}

async fn start_server(data: &Path, bucket: &Bucket, flags: &[&str]) -> (Server, ApiBlobs) {
    let mut command = Command::new(binary_path());
    command.args(["server", "--no-agent"]).envs(bucket.variables());
    let server = Server::launch(command, data, "127.0.0.1:0", flags);
    let blobs = ApiBlobs::new(build_client(&server.kubeconfig()).await, "default");
    (server, blobs)
}

async fn check_sharing() {
    let etcd = Etcd::start(1, None);
    let shared = SharedHistory::start();
    let data = tempfile::tempdir().unwrap();
    let store = format!("--store=etcd={}", etcd.urls().join(","));
    let start = |name: &str| shared.start_server(&data.path().join(name), &["--no-agent", &store]);
    let mut server = start("first");
    let other = start("second");
    let first = ApiBlobs::new(build_client(&server.kubeconfig()).await, "default");
    let second = ApiBlobs::new(build_client(&other.kubeconfig()).await, "default");

    // Large enough for a multipart upload.
    let bytes = b"eleven byte".repeat(1 << 20);
    let digest = Digest::of(&bytes);
    let wrong = stream_bytes(vec![0; bytes.len()].into());
    let forged = first.put(&digest, bytes.len() as u64, wrong).await;
    assert!(matches!(forged, Err(Error::Mismatch(_))), "{forged:?}");
    assert_eq!(second.find_missing(&[digest]).await.unwrap(), [digest]);
    first.put_bytes(bytes.clone().into()).await.unwrap();
    let root = first.put_bytes(format!(r#"{{"blobs":["{digest}"]}}"#).into()).await.unwrap();
    first.set_tag("sim:1", &root).await.unwrap();
    server.kill();

    assert_eq!(second.list_tags().await.unwrap()[0].root, root);
    assert!(second.get_bytes(&digest, u64::MAX).await.unwrap() == bytes);
    assert!(second.delete_tag("sim:1").await.unwrap());
    assert_eq!(second.get_tag("sim:1").await.unwrap(), None);
}

/// Stores a root that needs one blob, and returns both digests.
async fn put_root(store: &dyn BlobStore, text: &'static str) -> [Digest; 2] {
    let blob = store.put_bytes(text.into()).await.unwrap();
    [store.put_bytes(format!(r#"{{"blobs":["{blob}"]}}"#).into()).await.unwrap(), blob]
}

async fn check_backup() {
    let bucket = Bucket::start();
    let data = tempfile::tempdir().unwrap();
    let run = |secret: Option<&str>, arguments: &str, code: i32| {
        let mut command = Command::new("timeout");
        command.arg("60").arg(binary_path()).args(arguments.split(' ')).current_dir(data.path());
        command.envs(bucket.variables()).envs(secret.map(|key| ("AWS_SECRET_ACCESS_KEY", key)));
        let output = command.output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{}", text(&output));
        text(&output)
    };
    let old_flag = format!("--content-store={}", bucket.url());
    let (_server, old) = start_server(&data.path().join("old"), &bucket, &[&old_flag]).await;
    let [root, blob] = put_root(&old, "saved").await;
    old.set_tag("sim:1", &root).await.unwrap();
    let denied = run(Some("wrong"), "store backup denied.db --data-dir old", 2);
    assert!(denied.contains("without the files"), "{denied}");
    run(None, "store backup backup.db --data-dir old", 0);
    run(None, "store restore backup.db --data-dir new", 0);

    let start = format!("server --no-agent --listen 127.0.0.1:0 --data-dir new {old_flag}");
    let refusal = run(None, &start, 1);
    assert!(refusal.contains("choose a new prefix"), "{refusal}");
    // From the data directory, then moved to a new prefix, and after a restart there.
    let new_flag = format!("{old_flag}-new");
    for flag in [None, Some(new_flag.as_str()), Some(new_flag.as_str())] {
        let (mut server, new) =
            start_server(&data.path().join("new"), &bucket, flag.as_slice()).await;
        assert_eq!(new.list_tags().await.unwrap()[0].root, root);
        assert_eq!(new.get_bytes(&blob, u64::MAX).await.unwrap(), "saved");
        server.kill();
    }
}

async fn check_collection() {
    let service = Bucket::start();
    let bucket = piecework_content::Bucket::open_with(&service.url(), service.variables()).unwrap();
    let store = Repository::new(bucket.clone(), None);
    let mut roots = Vec::new();
    for text in ["marked", "tagged", "held", "unused"] {
        roots.push(put_root(&store, text).await);
    }
    let now = bucket.list("blobs").await.unwrap()[0].modified;
    store.set_tag(&Tag { name: "sim:1".into(), root: roots[1][0], created: now }).await.unwrap();
    assert!(store.start_collection(now).await.unwrap().is_none());
    store.hold("job", &roots[2][0]).await.unwrap();

    let later = now + jiff::SignedDuration::from_hours(2);
    let mut collection = store.start_collection(later).await.unwrap().unwrap();
    collection.mark_record("job", roots[0][0].to_string().as_bytes());
    collection.sweep().await.unwrap();
    assert_eq!(bucket.find_missing(&roots.concat()).await.unwrap(), roots[3]);
    for directory in ["leases", "sweeps"] {
        assert!(bucket.list(directory).await.unwrap().is_empty(), "{directory}");
    }
}
