//! Servers that keep their content in one S3 bucket.

use std::{path::Path, process::Command};

use libtest_mimic::Trial;
use piecework_content::{ApiBlobs, BlobStore, Digest, Error, stream_bytes};
use piecework_fixture::{Bucket, Server, binary_path, etcd::Etcd};
use piecework_harness::guard;

use super::build_client;

pub fn trial() -> Trial {
    let trial = Trial::test("upstream::content in a bucket outlives its server", || {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(check());
        Ok(())
    });
    guard(trial, &[Bucket::REQUIREMENT])
}

async fn start_server(data: &Path, etcd: &Etcd, bucket: &Bucket) -> (Server, ApiBlobs) {
    let mut command = Command::new(binary_path());
    command.arg("server").envs(bucket.variables());
    let (store, url) = (format!("--store=etcd={}", etcd.urls().join(",")), bucket.url());
    let flags = ["--no-agent", &store, "--content-store", &url];
    let server = Server::launch(command, data, "127.0.0.1:0", &flags);
    let blobs = ApiBlobs::new(build_client(&server.kubeconfig()).await, "default");
    (server, blobs)
}

async fn check() {
    let (etcd, bucket, data) =
        (Etcd::start(1, None), Bucket::start(), tempfile::tempdir().unwrap());
    let (mut server, first) = start_server(&data.path().join("first"), &etcd, &bucket).await;
    let (_server, second) = start_server(&data.path().join("second"), &etcd, &bucket).await;

    // Large enough for a multipart upload.
    let bytes = b"eleven byte".repeat(1 << 20);
    let (digest, wrong) = (Digest::of(&bytes), stream_bytes(vec![0; bytes.len()].into()));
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
