//! Tests of the storage that is charged to members, and of what waits for it.

use std::time::Duration;

use piecework_api::reserved::BUDGET_RESOURCE;
use piecework_batch_api::{
    files::UPLOAD_ANNOTATION,
    items::batch::BATCH_INDEXES_ANNOTATION,
    team::{ACCOUNT_ANNOTATION, MEMBERS_GROUP},
    usage::storage::{MemberStorage, NODE_ANNOTATION, PATH, StorageKind, StorageReport},
};
use piecework_content::{ApiBlobs, BlobStore, Bucket, Digest, Error};
use piecework_history::{Archive, Retention};

use super::*;
use crate::{ContentOptions, HistoryMode};

const MIB: u64 = 1 << 20;
const BOB: &str = "/api/v1/namespaces/bob";
const BOB_JOBS: &str = "/apis/batch/v1/namespaces/bob/jobs";
const BOB_PODS: &str = "/api/v1/namespaces/bob/pods";
const BOB_RECORDS: &str = "/apis/piecework.dev/v1/namespaces/bob/jobrecords";

/// Starts a server with the members alice and bob. Only bob has a quota.
pub(crate) async fn start(budget: &str) -> TestServer {
    let server = server().await;
    let archive = Archive::open(server._dir.path().join("history"), Retention::default());
    server.api.set_history(Arc::new(archive), HistoryMode::Server).await;
    let options = ContentOptions {
        directory: Bucket::directory(&server._dir.path().join("content")),
        bucket: None,
        has_peers: false,
        node: Some("head".into()),
        mode: HistoryMode::Server,
        quota_bytes: Some(MIB),
    };
    server.api.set_content(options).await.unwrap();
    for (name, account) in [("alice", "alice:1001"), ("bob", "bob:1002")] {
        let metadata = json!({"name": name, "annotations": {(ACCOUNT_ANNOTATION): account}});
        server.post("/api/v1/namespaces", &json!({"metadata": metadata})).await.expect(201);
    }
    let hard = json!({(BUDGET_RESOURCE): budget, "pods": "10"});
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": hard}});
    server.post(&format!("{BOB}/resourcequotas"), &quota).await.expect(201);
    synchronize_clock(&server);
    server
}

/// Gives the server the clock of its files.
fn synchronize_clock(server: &TestServer) {
    let file = tempfile::tempfile_in(&server._dir).unwrap();
    *server.now.lock() = file.metadata().unwrap().modified().unwrap().try_into().unwrap();
}

async fn wait_until(server: &TestServer, condition: impl AsyncFn() -> bool) {
    let poll = async {
        let mut polls = tokio::time::interval(Duration::from_millis(50));
        while !condition().await {
            polls.tick().await;
            synchronize_clock(server);
        }
    };
    tokio::time::timeout(Duration::from_secs(60), poll).await.unwrap();
}

async fn wait_for_bob(server: &TestServer, condition: impl Fn(&MemberStorage) -> bool) {
    wait_until(server, async || read_report(server).await.items.last().is_some_and(&condition))
        .await
}

async fn read_report(server: &TestServer) -> StorageReport {
    serde_json::from_str(&server.get(PATH).await.text).unwrap()
}

async fn add_node(server: &TestServer, kind: StorageKind, bytes: u64) {
    let held = json!({"bob": {(kind.name()): bytes}}).to_string();
    let metadata = json!({"name": "n1", "annotations": {(NODE_ANNOTATION): held}});
    server.post("/api/v1/nodes", &json!({"metadata": metadata})).await.expect(201);
    wait_for_bob(server, |bob| !bob.nodes.is_empty()).await;
}

fn connect(server: &TestServer, namespace: &str) -> ApiBlobs {
    let service = server.api.service(Identity::new("admin", &["system:masters"]));
    ApiBlobs::new(kube::Client::new(service, "default"), namespace)
}

/// Stores a root with one blob of 2 MiB, and returns both digests.
async fn upload(blobs: &ApiBlobs, byte: u8) -> Result<[Digest; 2], Error> {
    let blob = blobs.put_bytes(vec![byte; 2 << 20].into()).await?;
    Ok([blobs.put_bytes(format!(r#"{{"blobs":["{blob}"]}}"#).into()).await?, blob])
}

fn count_blobs(server: &TestServer) -> usize {
    let list = |path: std::path::PathBuf| {
        std::fs::read_dir(path).into_iter().flatten().map(|entry| entry.unwrap().path())
    };
    let repositories = list(server._dir.path().join("content")).flat_map(list);
    repositories.flat_map(|repository| list(repository.join("blobs"))).count()
}

async fn delete_job(server: &TestServer, name: &str) {
    let options = json!({"propagationPolicy": "Background"});
    server.delete(&format!("{BOB_JOBS}/{name}"), Some(options)).await.expect(200);
}

#[tokio::test]
async fn only_the_member_over_the_budget_waits_until_the_storage_is_gone() {
    let server = start("10Mi").await;
    server.post(BOB_PODS, &pod("early")).await.expect(201);
    add_node(&server, StorageKind::Claims, 11 * MIB).await;

    let refusal = server.post(BOB_PODS, &pod("late")).await.expect(403);
    let expected = "pods \"late\" is forbidden: exceeded quota: piecework.dev/storage; namespace bob \
        uses 11Mi of its storage budget of 10Mi (claims 11Mi); to delete claims, run `kubectl \
        delete job/JOB pvc/CLAIM` with the Jobs that mount it; an administrator can raise the \
        budget";
    assert_eq!(refusal["message"], expected);
    let error = upload(&connect(&server, "bob"), 1).await.unwrap_err();
    assert!(matches!(&error, Error::Full(text) if text.contains("pvc/CLAIM")), "{error}");
    server.post(BOB_JOBS, &job("waits")).await.expect(201);
    server.post("/api/v1/namespaces/alice/pods", &pod("p")).await.expect(201);
    upload(&connect(&server, "alice"), 1).await.unwrap();
    let error = upload(&connect(&server, "default"), 1).await.unwrap_err();
    assert!(error.to_string().contains("--content-quota"), "{error}");

    server.delete("/api/v1/nodes/n1", None).await.expect(200);
    wait_until(&server, async || server.post(BOB_PODS, &pod("late")).await.code == 201).await;
}

#[tokio::test]
async fn members_and_nodes_read_the_report() {
    let server = start("10Mi").await;
    for (user, group, code) in
        [("alice", MEMBERS_GROUP, 200), ("system:node:n1", "system:nodes", 200), ("eve", "x", 403)]
    {
        let router = server.api.in_process_router(Identity::new(user, &[group]));
        call(&router, request("GET", PATH, &[], Body::empty())).await.expect(code);
    }
    server.delete(PATH, None).await.expect(405);
    wait_for_bob(&server, |bob| bob.budget_bytes == 10 * MIB && !bob.is_default_budget).await;
    let disk = Bucket::directory(server._dir.path()).measure_disk().unwrap();
    let [alice, _] = &read_report(&server).await.items[..] else { panic!("two members") };
    assert!(alice.is_default_budget);
    assert_eq!(alice.budget_bytes, disk.capacity / 4);
}

#[tokio::test]
async fn a_default_budget_limits_only_what_its_disk_holds() {
    let server = start("10Mi").await;
    let pods = "/api/v1/namespaces/alice/pods";
    let add_node = async |name: &str, capacity: &str, claims: u64| {
        let held = json!({"alice": {"claims": claims}}).to_string();
        let metadata = json!({"name": name, "annotations": {(NODE_ANNOTATION): held}});
        let status = json!({"capacity": {"ephemeral-storage": capacity}});
        let node = json!({"metadata": metadata, "status": status});
        server.post("/api/v1/nodes", &node).await.expect(201);
        let is_known = |alice: &MemberStorage| alice.nodes.contains_key(name);
        wait_until(&server, async || {
            read_report(&server).await.items.first().is_some_and(is_known)
        })
        .await;
    };
    add_node("large", "8Pi", 1 << 50).await;
    add_node("head", "4Mi", 2 * MIB).await;
    server.post(pods, &pod("early")).await.expect(201);
    upload(&connect(&server, "alice"), 1).await.unwrap();

    add_node("small", "4Mi", 2 * MIB).await;
    let refusal = server.post(pods, &pod("late")).await;
    let expected = "uses 2Mi of its storage budget of 1Mi on node small";
    assert!(refusal.code == 403 && refusal.text.contains(expected), "{}", refusal.text);
}

#[tokio::test]
async fn deleting_frees_content_within_seconds_and_spares_what_is_in_use() {
    let server = start("7Mi").await;
    let blobs = connect(&server, "bob");
    let image = upload(&blobs, 0).await.unwrap();
    blobs.set_tag("image", &image[0]).await.unwrap();
    for (byte, name) in [(1, "purged"), (2, "kept")] {
        let mut job = job(name);
        let root = upload(&blobs, byte).await.unwrap()[0];
        job["metadata"]["annotations"] = json!({(UPLOAD_ANNOTATION): root.to_string()});
        server.post(BOB_JOBS, &job).await.expect(201);
    }
    let has_sizes = |bob: &MemberStorage, images, files| {
        [StorageKind::Images, StorageKind::Files].map(|kind| bob.server[&kind] / MIB)
            == [images, files]
    };
    wait_for_bob(&server, |bob| has_sizes(bob, 2, 4)).await;
    assert!(matches!(upload(&blobs, 3).await, Err(Error::Full(_))));

    delete_job(&server, "purged").await;
    synchronize_clock(&server);
    server.delete(&format!("{BOB_RECORDS}/purged"), None).await.expect(200);
    wait_for_bob(&server, |bob| has_sizes(bob, 2, 2)).await;
    blobs.delete_tag("image").await.unwrap();
    wait_for_bob(&server, |bob| has_sizes(bob, 0, 2)).await;
    wait_until(&server, async || count_blobs(&server) == 2).await;

    let mut terminating = server.delete(BOB, None).await.expect(200);
    terminating["spec"] = json!({"finalizers": []});
    server.put(&format!("{BOB}/finalize"), &terminating).await.expect(200);
    wait_until(&server, async || count_blobs(&server) == 0).await;
}

#[tokio::test]
async fn records_of_jobs_that_never_run_are_limited() {
    let server = start("100Ki").await;
    let text: String = (0..3500_u32).map(|seed| Digest::of(&seed.to_le_bytes()).hex()).collect();
    let mut large = job("large");
    large["metadata"]["annotations"] = json!({"padding": text});
    large["spec"]["suspend"] = json!(true);
    server.post(BOB_JOBS, &large).await.expect(201);
    wait_for_bob(&server, |bob| bob.used_bytes() > bob.budget_bytes).await;
    let refusal = server.post(BOB_JOBS, &job("next")).await;
    assert!(refusal.code == 403 && refusal.text.contains("history --purge"), "{}", refusal.text);

    server.delete(BOB_JOBS, Some(json!({"propagationPolicy": "Background"}))).await.expect(200);
    server.delete(BOB_RECORDS, None).await.expect(200);
    wait_until(&server, async || server.post(BOB_JOBS, &job("next")).await.code == 201).await;
}

#[tokio::test]
async fn only_pods_that_can_add_more_results_wait_for_room() {
    let server = start("10Mi").await;
    let job = server.post(BOB_JOBS, &job("j")).await.expect(201);
    let mut pods = Vec::new();
    for (name, annotations) in
        [("single", json!({})), ("batch", json!({(BATCH_INDEXES_ANNOTATION): "0-9"}))]
    {
        let mut pod = pod(name);
        pod["metadata"]["annotations"] = annotations;
        pod["spec"]["restartPolicy"] = json!("Never");
        pods.push(server.post(BOB_PODS, &pod).await.expect(201));
        let binding = json!({"metadata": {"name": name}, "target": {"name": "n1"}});
        server.post(&format!("{BOB_PODS}/{name}/binding"), &binding).await.expect(201);
    }
    let path = format!("{BOB_RECORDS}/{}/attempts", job["metadata"]["uid"].as_str().unwrap());
    let report = async |pod: &Value| {
        let attempt = json!({"pod": pod["metadata"]["name"], "podUid": pod["metadata"]["uid"]});
        server.post(&path, &json!({"items": [attempt]})).await
    };
    add_node(&server, StorageKind::Pods, 11 * MIB).await;
    report(&pods[1]).await.expect(200);
    server.delete("/api/v1/nodes/n1", None).await.expect(200);
    wait_for_bob(&server, |bob| bob.nodes.is_empty()).await;

    add_node(&server, StorageKind::Claims, 11 * MIB).await;
    report(&pods[0]).await.expect(200);
    let refusal = report(&pods[1]).await;
    assert!(refusal.code == 507 && refusal.text.contains("storage budget"), "{}", refusal.text);
    server.delete(&format!("{BOB_PODS}/batch"), None).await.expect(200);
    report(&pods[1]).await.expect(200);
}
