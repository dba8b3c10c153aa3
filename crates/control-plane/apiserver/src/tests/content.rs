//! Tests of access to content, and of its lifetime.

use piecework_batch_api::files::UPLOAD_ANNOTATION;
use piecework_content::{ApiBlobs, BlobStore, Bucket, Digest, Error, stream_bytes};
use piecework_history::{Archive, Retention};

use super::*;
use crate::{ContentOptions, HistoryMode, codec::body::MAX_BODY_BYTES};

const RECORD: &str = "/apis/piecework.dev/v1/namespaces/default/jobrecords/a";

fn build_options(directory: &Bucket, mode: HistoryMode) -> ContentOptions {
    ContentOptions {
        directory: directory.clone(),
        bucket: None,
        has_peers: false,
        node: None,
        mode,
        quota_bytes: Some(2 * MAX_BODY_BYTES as u64),
    }
}

async fn start_with(options: ContentOptions) -> TestServer {
    let server = server().await;
    let archive = Archive::open(server._dir.path().join("history"), Retention::default());
    server.api.set_history(Arc::new(archive), options.mode).await;
    server.api.set_content(options).await.unwrap();
    server
}

async fn start() -> TestServer {
    start_with(build_options(&Bucket::in_memory(), HistoryMode::Server)).await
}

fn connect_as(server: &TestServer, user: &str, group: &str, namespace: &str) -> ApiBlobs {
    let service = server.api.service(Identity::new(user, &[group]));
    ApiBlobs::new(kube::Client::new(service, "default"), namespace)
}

fn connect(server: &TestServer, namespace: &str) -> ApiBlobs {
    connect_as(server, "admin", "system:masters", namespace)
}

/// Stores a root that needs the blob `text`, but not that blob.
async fn put_root(blobs: &ApiBlobs, text: &str) -> Digest {
    let root = format!(r#"{{"blobs":["{}"]}}"#, Digest::of(text.as_bytes()));
    blobs.put_bytes(root.into()).await.unwrap()
}

fn build_job(root: Digest) -> Value {
    let mut job = job("a");
    job["metadata"]["annotations"] = json!({(UPLOAD_ANNOTATION): root.to_string()});
    job
}

#[tokio::test]
async fn blobs_may_exceed_the_body_limit_but_not_the_quota() {
    let server = start().await;
    let blobs = connect(&server, "default");
    let large = vec![1_u8; MAX_BODY_BYTES + 1];
    let digest = blobs.put_bytes(large.clone().into()).await.unwrap();
    let forged = blobs.put(&digest, 1, stream_bytes("x".into())).await;
    assert!(matches!(forged, Err(Error::Mismatch(_))), "{forged:?}");
    assert!(blobs.get_bytes(&digest, u64::MAX).await.unwrap() == large);
    assert_eq!(blobs.limits().await.unwrap().used_bytes, large.len() as u64);
    assert!(matches!(blobs.put_bytes(vec![2; large.len()].into()).await, Err(Error::Full(_))));
}

#[tokio::test]
async fn other_and_later_namespaces_see_nothing() {
    let server = start().await;
    let namespace = json!({"metadata": {"name": "n"}});
    let path = "/api/v1/namespaces/n";
    server.post("/api/v1/namespaces", &namespace).await.expect(201);
    let blobs = connect(&server, "n");
    blobs.put_bytes("a".into()).await.unwrap();
    let root = put_root(&blobs, "a").await;
    blobs.set_tag("a/b:1", &root).await.unwrap();
    assert_eq!(blobs.list_tags().await.unwrap()[0].root, root);

    let mut terminating = server.delete(path, None).await.expect(200);
    terminating["spec"] = json!({"finalizers": []});
    server.put(&format!("{path}/finalize"), &terminating).await.expect(200);
    server.post("/api/v1/namespaces", &namespace).await.expect(201);
    for blobs in [connect(&server, "default"), blobs] {
        assert!(matches!(blobs.get(&root).await, Err(Error::NotFound(_))));
        assert_eq!(blobs.find_missing(&[root]).await.unwrap(), [root]);
        assert_eq!(blobs.get_tag("a/b:1").await.unwrap(), None);
    }
}

#[tokio::test]
async fn a_failing_bucket_fails_only_the_lookups_of_its_tags() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("bucket");
    let options = build_options(&Bucket::in_memory(), HistoryMode::Server);
    let server =
        start_with(ContentOptions { bucket: Some(Bucket::directory(&path)), ..options }).await;
    let blobs = connect(&server, "default");
    blobs.put_bytes("a".into()).await.unwrap();
    blobs.set_tag("imported", &put_root(&blobs, "a").await).await.unwrap();
    assert!(blobs.get_tag("imported").await.unwrap().is_some());

    // A link to itself makes every read fail.
    std::fs::remove_dir_all(&path).unwrap();
    std::os::unix::fs::symlink(&path, &path).unwrap();
    assert_eq!(blobs.get_tag("other").await.unwrap(), None);
    assert_eq!(connect(&server, "kube-public").get_tag("imported").await.unwrap(), None);
    let error = blobs.get_tag("imported").await.unwrap_err();
    assert!(error.is_transient() && error.to_string().contains("--content-store"), "{error}");
}

#[tokio::test]
async fn a_node_reaches_only_the_namespaces_of_its_pods() {
    let server = start().await;
    let mut pod = pod("p");
    pod["spec"]["nodeName"] = json!("one");
    server.post(PODS, &pod).await.expect(201);
    let node = connect_as(&server, "system:node:one", "system:nodes", "default");
    let digest = node.put_bytes("a".into()).await.unwrap();
    let root = put_root(&node, "a").await;
    assert!(matches!(node.set_tag("a", &root).await, Err(Error::Refused(_))));
    for (user, namespace) in [("system:node:one", "kube-system"), ("system:node:two", "default")] {
        let other = connect_as(&server, user, "system:nodes", namespace);
        assert!(matches!(other.get(&digest).await, Err(Error::Refused(_))));
    }
}

#[tokio::test]
async fn a_job_needs_its_whole_upload_and_keeps_it_until_it_is_purged() {
    let server = start().await;
    // Later than the bucket's clock, so that no blob is fresh.
    *server.now.lock() = "2200-01-01T00:00:00Z".parse().unwrap();
    let blobs = connect(&server, "default");
    let root = put_root(&blobs, "a").await;
    server.post(JOBS, &build_job(root)).await.expect(403);
    let all = [root, blobs.put_bytes("a".into()).await.unwrap()];
    server.post(JOBS, &build_job(root)).await.expect(201);

    let content = get_content(&server);
    delete_job(&server).await;
    content.collect_garbage().await;
    let archive = server._dir.path().join("history");
    std::fs::rename(&archive, archive.with_extension("saved")).unwrap();
    std::fs::write(&archive, "").unwrap();
    content.collect_garbage().await;
    assert!(blobs.find_missing(&all).await.unwrap().is_empty());

    std::fs::remove_file(&archive).unwrap();
    std::fs::rename(archive.with_extension("saved"), &archive).unwrap();
    server.delete(RECORD, None).await.expect(200);
    content.collect_garbage().await;
    assert_eq!(blobs.find_missing(&all).await.unwrap(), all);
}

#[tokio::test]
async fn a_run_adopts_the_upload_of_a_stopped_server() {
    let directory = Bucket::in_memory();
    let server = start_with(build_options(&directory, HistoryMode::Server)).await;
    let blob = connect(&server, "default").put_bytes("a".into()).await.unwrap();
    let root = put_root(&connect(&server, "default"), "a").await;
    let run = start_with(build_options(&directory, HistoryMode::Temporary)).await;
    run.post(JOBS, &build_job(root)).await.expect(201);
    assert_eq!(directory.child("local/default").get_bytes(&blob, 1).await.unwrap(), "a");
}

#[tokio::test]
async fn servers_with_peers_store_nothing_without_a_bucket() {
    let options = build_options(&Bucket::in_memory(), HistoryMode::Server);
    let server = start_with(ContentOptions { has_peers: true, ..options }).await;
    let error = connect(&server, "default").put_bytes("a".into()).await.unwrap_err();
    assert!(error.to_string().contains("--content-store"), "{error}");
    assert!(server.post(JOBS, &build_job(Digest::of(b""))).await.text.contains("--content-store"));
}

/// Stores a root and its blob, and makes them old by the server's clock.
async fn put_old_root(server: &TestServer, blobs: &ApiBlobs, text: &'static str) -> [Digest; 2] {
    *server.now.lock() = "2200-01-01T00:00:00Z".parse().unwrap();
    [put_root(blobs, text).await, blobs.put_bytes(text.into()).await.unwrap()]
}

fn get_content(server: &TestServer) -> &crate::batch::content::Content {
    server.api.registry.admission.content.get().unwrap()
}

async fn delete_job(server: &TestServer) {
    let options = json!({"propagationPolicy": "Background"});
    server.delete(&format!("{JOBS}/a"), Some(options)).await.expect(200);
}

#[tokio::test]
async fn unreported_files_stay_until_their_job_is_purged() {
    let server = start().await;
    let blobs = connect(&server, "default");
    let files = put_old_root(&server, &blobs, "a").await;
    let job = server.post(JOBS, &job("a")).await.expect(201);
    let uid = job["metadata"]["uid"].as_str().unwrap();
    blobs.hold(uid, &files[0]).await.unwrap();
    let gone = Digest::of(b"gone");
    let incomplete = blobs.put_bytes(format!(r#"{{"blobs":["{gone}"]}}"#).into()).await.unwrap();
    for root in [gone, incomplete] {
        assert!(blobs.hold(uid, &root).await.unwrap_err().is_transient());
    }
    delete_job(&server).await;
    get_content(&server).collect_garbage().await;
    assert!(blobs.find_missing(&files).await.unwrap().is_empty());

    server.delete(RECORD, None).await.expect(200);
    get_content(&server).collect_garbage().await;
    assert_eq!(blobs.find_missing(&files).await.unwrap(), files);
}

#[tokio::test]
async fn a_shared_image_stays_while_it_has_a_tag_or_a_user_in_any_namespace() {
    let server = start().await;
    let blobs = connect(&server, "kube-public");
    let mut images = Vec::new();
    for text in ["tagged", "of a Pod", "of a record", "unused"] {
        images.push(put_old_root(&server, &blobs, text).await);
    }
    blobs.set_tag("sim:1", &images[0][0]).await.unwrap();
    let name = |index: usize| format!("piecework.dev/imported/kube-public@{}", images[index][0]);
    let mut pod = pod("p");
    let mut job = job("a");
    pod["spec"]["containers"][0]["image"] = json!(name(1));
    job["spec"]["template"]["spec"]["containers"][0]["image"] = json!(name(2));
    server.post(PODS, &pod).await.expect(201);
    server.post(JOBS, &job).await.expect(201);
    delete_job(&server).await;
    get_content(&server).collect_garbage().await;
    assert_eq!(blobs.find_missing(&images.concat()).await.unwrap(), images[3]);
}

#[tokio::test]
async fn the_upload_of_a_bare_pod_survives_other_runs_until_its_own_ends() {
    let directory = Bucket::in_memory();
    let run = start_with(build_options(&directory, HistoryMode::Temporary)).await;
    let other = start_with(build_options(&directory, HistoryMode::Temporary)).await;
    let blobs = connect(&run, "default");
    let mut pod = pod("p");
    let root = put_root(&blobs, "a").await;
    pod["metadata"]["annotations"] = json!({(UPLOAD_ANNOTATION): root.to_string()});
    run.post(PODS, &pod).await.expect(403);
    let upload = [root, blobs.put_bytes("a".into()).await.unwrap()];
    run.post(PODS, &pod).await.expect(201);

    get_content(&run).publish_references().await.unwrap();
    let written = directory.list("local/default/blobs").await.unwrap()[0].modified;
    *other.now.lock() = written + jiff::SignedDuration::from_hours(48);
    get_content(&other).collect_garbage().await;
    assert!(blobs.find_missing(&upload).await.unwrap().is_empty());
    get_content(&run).close().await;
    get_content(&other).collect_garbage().await;
    assert_eq!(blobs.find_missing(&upload).await.unwrap(), upload);
}

#[tokio::test]
async fn an_upload_stays_while_an_object_of_any_kind_waits_with_it() {
    use piecework_store::{Expect, Op, Store, Transaction};

    let server = start().await;
    let blobs = connect(&server, "default");
    let mut uploads = Vec::new();
    // The custom kinds have no definition, like those that the server cannot compile.
    for (key, is_kept) in [
        ("/custom/example.com/plans/default/a", true),
        ("/custom/example.com/clusterplans/a", true),
        ("/core/podtemplates/default/a", true),
        ("/apps/controllerrevisions/default/a", true),
        ("/custom/example.com/plans/other/a", false),
    ] {
        let upload = put_old_root(&server, &blobs, key).await;
        let value = build_job(upload[0]).to_string().into();
        let ops = vec![Op::Put { key: key.into(), expect: Expect::Absent, value }];
        server.store.commit(Transaction { ops, relaxed: false }).await.unwrap();
        uploads.push((key, upload, is_kept));
    }
    get_content(&server).collect_garbage().await;
    for (key, upload, is_kept) in uploads {
        assert_eq!(blobs.find_missing(&upload).await.unwrap().is_empty(), is_kept, "{key}");
    }
}
