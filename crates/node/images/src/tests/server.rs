//! Images in a server's content store, and layers that belong to someone else.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use piecework_content::{BlobStore, Bucket, Digest};
use serde_json::json;

use super::builder::*;
use crate::{
    Error, Image, ImageStore, PullSource,
    server::{Progress, ServerImage, send_blobs},
};

/// Returns the root and the number of bytes sent.
async fn send(bucket: &Bucket, layers: &[Vec<u8>]) -> (Digest, u64) {
    let directory = tempfile::tempdir().unwrap();
    let store = ImageStore::open(&directory.path().join("store")).unwrap();
    let manifest = import(&store, &directory.path().join("layout"), layers).await;
    let sent = Arc::new(AtomicU64::new(0));
    let counter = sent.clone();
    let progress: Progress = Arc::new(move |_, bytes, _| counter.store(bytes, Relaxed));
    let root = send_blobs(&store.content, &manifest, bucket, "a", &progress).await.unwrap();
    (root, sent.load(Relaxed))
}

async fn import(store: &ImageStore, layout: &Path, layers: &[Vec<u8>]) -> String {
    let manifest = write_layout(layout, None, layers, Compression::Plain);
    store.import(layout, Some("a:1")).await.unwrap();
    manifest
}

async fn pull(store: &ImageStore, bucket: &Bucket, root: Digest) -> Result<Image, Error> {
    let name = ServerImage { namespace: "a".into(), root }.to_string();
    store.pull_from(&name, PullSource::Server(Arc::new(bucket.clone()), root)).await
}

#[tokio::test]
async fn only_missing_blobs_are_sent() {
    let bucket = Bucket::in_memory();
    let directory = tempfile::tempdir().unwrap();
    let layers = [layer(&[file("base", "1")]), layer(&[file("top", "2")])];
    send(&bucket, &layers[..1]).await;
    let (root, sent) = send(&bucket, &layers).await;
    assert_eq!(sent, (layers[1].len() + configuration(&layers).len()) as u64);
    let image = pull(&ImageStore::open(directory.path()).unwrap(), &bucket, root).await.unwrap();
    assert!(image.layers[0].join("base").exists() && image.layers[1].join("top").exists());
}

#[derive(Debug)]
struct FileLimit(AtomicU64);

impl crate::Meter for FileLimit {
    fn charge(&self, _bytes: u64, files: u64) -> Result<(), Error> {
        let left = self.0.try_update(Relaxed, Relaxed, |left| left.checked_sub(files));
        left.map(drop).map_err(|_| Error::Invalid("too many files".into()))
    }
}

#[tokio::test]
async fn a_meter_limits_blobs_and_layers_together() {
    let bucket = Bucket::in_memory();
    let layers = [layer(&[file("base", "1")]), layer(&[file("top", "2")])];
    let (root, _) = send(&bucket, &layers).await;
    // The configuration, two archives and two files.
    for (limit, expected) in [(5, None), (4, Some("too many files")), (2, Some("too many files"))] {
        let directory = tempfile::tempdir().unwrap();
        let store = ImageStore::open(directory.path()).unwrap();
        let store = store.with_meter(Arc::new(FileLimit(limit.into())));
        let error = pull(&store, &bucket, root).await.err().map(|error| error.to_string());
        assert_eq!(error.as_deref(), expected);
        let unpacked = std::fs::read_dir(directory.path().join("layers")).unwrap().count();
        assert_eq!(unpacked, if expected.is_none() { 2 } else { 0 });
    }
}

#[tokio::test]
async fn digests_do_not_give_access_to_a_cached_layer() {
    let owner = Bucket::in_memory();
    let other = Bucket::in_memory();
    let directory = tempfile::tempdir().unwrap();
    let store = ImageStore::open(directory.path()).unwrap();
    let secret = [layer(&[file("secret", "1")])];
    let decoy = layer(&[file("decoy", "2")]);
    pull(&store, &owner, send(&owner, &secret).await.0).await.unwrap();
    let config = configuration(&secret);
    other.put_bytes(config.clone().into()).await.unwrap();
    other.put_bytes(decoy.clone().into()).await.unwrap();
    let describe = |blob: &[u8]| json!({"digest": digest(blob), "size": blob.len()});
    for (claimed, expected) in [(&secret[0], "content is missing"), (&decoy, "digest mismatch")] {
        let manifest = json!({"config": describe(&config), "layers": [describe(claimed)]});
        let root = other.put_bytes(manifest.to_string().into()).await.unwrap();
        let error = pull(&store, &other, root).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn a_replaced_import_stays_usable_by_digest() {
    let directory = tempfile::tempdir().unwrap();
    let store = ImageStore::open(&directory.path().join("store")).unwrap();
    let old = import(&store, &directory.path().join("1"), &[layer(&[file("old", "")])]).await;
    import(&store, &directory.path().join("2"), &[layer(&[file("new", "")])]).await;
    store.collect_garbage().await.unwrap();
    let image = store.get(&format!("a@{old}")).await.unwrap().unwrap();
    assert!(image.pulled && image.layers[0].join("old").exists());
}

#[tokio::test]
async fn a_refused_lookup_means_no_tag_only_on_kubernetes() {
    for (version, code, is_answer) in [
        ("v1.34.3", 403_u16, true),
        ("v1.34.3+piecework", 403, false),
        ("v1.34.3+piecework", 401, false),
    ] {
        let respond = move |request: http::Request<kube::client::Body>| {
            let code = if request.uri().path().starts_with("/version") { 200 } else { code };
            let body = json!({"gitVersion": version}).to_string().into_bytes();
            std::future::ready(
                http::Response::builder().status(code).body(kube::client::Body::from(body)),
            )
        };
        let client = kube::Client::new(tower::service_fn(respond), "a");
        let found = ServerImage::resolve(&client, "a", "sim:1").await;
        assert_eq!(found.ok(), is_answer.then_some(None), "{version} {code}");
    }
}

#[tokio::test]
async fn an_import_cannot_take_the_name_of_a_fetched_image() {
    let directory = tempfile::tempdir().unwrap();
    let store = ImageStore::open(&directory.path().join("store")).unwrap();
    let layout = directory.path().join("layout");
    let manifest = write_layout(&layout, None, &[layer(&[file("a", "")])], Compression::Plain);
    for repository in ["piecework.dev/imported/a", "piecework.dev/podman"] {
        let name = format!("{repository}@{manifest}");
        let error = store.import(&layout, Some(&name)).await.unwrap_err();
        assert!(error.to_string().contains("is reserved"), "{error}");
    }
}
