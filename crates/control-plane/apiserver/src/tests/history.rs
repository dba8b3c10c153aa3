//! Tests of recording, and of access to `jobrecords`.

use std::fs;

use piecework_batch_api::items::{INPUTS_ANNOTATION, Inputs};
use piecework_history::{Archive, Retention, Scope};

use super::*;
use crate::{HistoryMode, batch::history::History, codec::body::MAX_BODY_BYTES};

const RECORDS: &str = "/apis/piecework.dev/v1/namespaces/default/jobrecords";

async fn server_with_archive() -> (TestServer, Arc<Archive>) {
    let server = server().await;
    let archive = Arc::new(Archive::open(server._dir.path().join("history"), Retention::default()));
    server.api.set_history(archive.clone(), HistoryMode::Server).await;
    (server, archive)
}

fn get_uid(object: &Value) -> String {
    piecework_api::meta::uid(object).to_owned()
}

fn build_owners(job: &Value) -> Value {
    let name = &job["metadata"]["name"];
    let uid = get_uid(job);
    json!([{"apiVersion": "batch/v1", "kind": "Job", "name": name, "uid": uid, "controller": true}])
}

fn build_pod(name: &str, job: &Value, node: Option<&str>) -> Value {
    let mut pod = pod(name);
    pod["metadata"]["ownerReferences"] = build_owners(job);
    pod["spec"]["nodeName"] = json!(node);
    pod
}

fn build_report(pod: &Value, node: &str) -> String {
    let attempt = json!({
        "pod": pod["metadata"]["name"], "podUid": get_uid(pod), "container": "c", "node": node,
        "exitCode": 3, "reason": "Error", "failed": true, "output": "Unreported",
        "finishedAt": "2026-01-01T00:00:01Z",
    });
    json!({"items": [attempt]}).to_string()
}

fn build_upload(pod: &Value, output: &[u8]) -> Vec<u8> {
    let mut report: serde_json::Value = build_report(pod, "a").parse().unwrap();
    report["items"][0]["output"] = "Complete".into();
    [format!("{}\n", report["items"][0]).as_bytes(), output].concat()
}

impl TestServer {
    async fn send_as(&self, user: &str, method: &str, path: &str, body: impl Into<Body>) -> Reply {
        let router = self.api.in_process_router(Identity::new(user, &["system:nodes"]));
        call(&router, request(method, &format!("{RECORDS}{path}"), &[], body)).await
    }

    /// Binds a ClusterRole to the user with the same name.
    async fn bind_own_role(&self, role: &str) {
        let binding = json!({
            "metadata": {"name": role},
            "subjects": [{"kind": "User", "name": role}],
            "roleRef": {"kind": "ClusterRole", "name": role},
        });
        let path = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings";
        self.post(path, &binding).await.expect(201);
    }

    async fn remove_now(&self, collection: &str, name: &str) {
        let options = json!({"propagationPolicy": "Background", "gracePeriodSeconds": 0});
        self.delete(&format!("{collection}/{name}"), Some(options)).await.expect(200);
    }

    /// Makes every call to the archive fail, by putting a file in the place of its directory.
    fn break_archive(&self) {
        let path = self._dir.path().join("history");
        fs::rename(&path, path.with_extension("saved")).unwrap();
        fs::write(path, "").unwrap();
    }

    fn restore_archive(&self) {
        let path = self._dir.path().join("history");
        fs::remove_file(&path).unwrap();
        fs::rename(path.with_extension("saved"), path).unwrap();
    }

    async fn remove_namespace(&self, name: &str) {
        let path = format!("/api/v1/namespaces/{name}");
        let mut terminating = self.delete(&path, None).await.expect(200);
        terminating["spec"]["finalizers"] = json!([]);
        self.put(&format!("{path}/finalize"), &terminating).await.expect(200);
    }

    /// Makes the next deletions use the stored JSON.
    fn clear_cache(&self) {
        (0..3).for_each(|_| self.api.storage.cache.evict_unused());
    }
}

#[tokio::test]
async fn attaching_an_archive_publishes_it_and_records_existing_jobs() {
    let server = server().await;
    server.post(JOBS, &job("old")).await.expect(201);
    server.get(RECORDS).await.expect(404);
    assert!(!server.get("/apis").await.text.contains("piecework.dev"));
    let archive = Arc::new(Archive::in_memory());
    server.api.set_history(archive.clone(), HistoryMode::Server).await;
    assert!(archive.find_record(&Scope::ALL, "old").unwrap().is_some());
    assert!(server.get("/apis").await.text.contains("piecework.dev"));

    server.post(&format!("{JOBS}?dryRun=All"), &job("dry")).await.expect(201);
    server.merge(&format!("{JOBS}/old"), &json!({"metadata": {"labels": {"a": "b"}}})).await;
    for (query, count) in [
        ("", 1),
        ("labelSelector=a=b", 1),
        ("labelSelector=a=c", 0),
        ("fieldSelector=outcome=Active", 1),
        ("fieldSelector=outcome!=Active", 0),
        ("fieldSelector=metadata.name=dry", 0),
    ] {
        let list = server.get(&format!("{RECORDS}?{query}")).await.expect(200);
        assert_eq!(list["items"].as_array().unwrap().len(), count, "{query}");
    }
    server.get(&format!("{RECORDS}?watch=1")).await.expect(405);
}

#[tokio::test]
async fn pods_owned_by_a_pod_count_towards_its_job_only_in_its_namespace() {
    let server = server().await;
    let archive = Arc::new(Archive::in_memory());
    // All namespaces of a temporary server share one origin.
    server.api.set_history(archive.clone(), HistoryMode::Temporary).await;
    let job = server.post(JOBS, &job("spark")).await.expect(201);
    let mut owner = server.post(PODS, &build_pod("driver", &job, None)).await.expect(201);
    for name in ["child", "grandchild"] {
        let mut child = build_pod(name, &owner, Some("a"));
        child["metadata"]["ownerReferences"][0]["apiVersion"] = json!("v1");
        child["metadata"]["ownerReferences"][0]["kind"] = json!("Pod");
        owner = server.post(PODS, &child).await.expect(201);
    }
    let mut forged = pod("forged");
    let elsewhere = "/api/v1/namespaces/kube-system/pods";
    for field in ["labels", "ownerReferences"] {
        forged["metadata"][field] = owner["metadata"][field].clone();
    }
    server.post(elsewhere, &forged).await.expect(201);
    server.remove_now(elsewhere, "forged").await;
    server.remove_now(PODS, "child").await;
    server.remove_now(PODS, "grandchild").await;

    let attempts = server.get(&format!("{RECORDS}/spark/attempts")).await.expect(200);
    let attempts = attempts["items"].as_array().unwrap();
    assert_eq!(attempts.len(), 2);
    assert!(attempts.iter().all(|one| one["containerRole"] == "Child" && one["failed"] == false));
}

#[tokio::test]
async fn every_removal_path_records_the_last_state() {
    let (server, archive) = server_with_archive().await;
    let names = ["plain", "finalized", "raw", "collection"];
    for name in names {
        server.post(JOBS, &job(name)).await.expect(201);
        server.merge(&format!("{JOBS}/{name}"), &json!({"spec": {"parallelism": 7}})).await;
    }
    server.remove_now(JOBS, "plain").await;
    server.delete(&format!("{JOBS}/finalized"), None).await.expect(200);
    server.merge(&format!("{JOBS}/finalized"), &json!({"metadata": {"finalizers": null}})).await;
    server.clear_cache();
    server.remove_now(JOBS, "raw").await;
    server.remove_now(JOBS, "").await;
    for name in names {
        let record = archive.find_record(&Scope::ALL, name).unwrap().unwrap();
        assert!(record.deleted_at.is_some(), "{name}");
        let job = record.job.unwrap();
        assert_eq!(job["spec"]["parallelism"], 7, "{name}");
        assert!(job["metadata"]["managedFields"].is_null());
    }
}

#[tokio::test]
async fn a_pod_that_never_ran_is_a_failure_only_if_its_job_counts_it() {
    let (server, _) = server_with_archive().await;
    for (name, suspend) in [("active", false), ("suspended", true), ("surplus", false)] {
        let mut job = job(name);
        job["spec"]["suspend"] = json!(suspend);
        let job = server.post(JOBS, &job).await.expect(201);
        let mut pod = build_pod(name, &job, None);
        if name != "surplus" {
            pod["metadata"]["finalizers"] = json!(["batch.kubernetes.io/job-tracking"]);
        }
        server.post(PODS, &pod).await.expect(201);
        let condition =
            json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable"});
        let status = json!({"status": {"conditions": [condition]}});
        server.merge(&format!("{PODS}/{name}/status"), &status).await.expect(200);
        server.clear_cache();
        server.remove_now(PODS, name).await;
        let page = server.get(&format!("{RECORDS}/{name}/attempts")).await.expect(200);
        assert_eq!(page["items"][0]["reason"], "Unschedulable");
        assert_eq!(page["items"][0]["failed"], name == "active");
    }
}

#[tokio::test]
async fn a_container_stopped_by_suspension_is_not_a_failure() {
    let (server, _) = server_with_archive().await;
    let job = server.post(JOBS, &job("pi")).await.expect(201);
    let attempts = format!("/{}/attempts", get_uid(&job));
    for (name, suspend, reason) in
        [("deleted", false, "Stopped"), ("suspended", true, "Stopped"), ("exited", true, "Error")]
    {
        let pod = server.post(PODS, &build_pod(name, &job, Some("a"))).await.expect(201);
        server.merge(&format!("{JOBS}/pi"), &json!({"spec": {"suspend": suspend}})).await;
        server.delete(&format!("{PODS}/{name}"), None).await.expect(200);
        let report = build_report(&pod, "a").replace("Error", reason);
        server.send_as("system:node:a", "POST", &attempts, report).await;
        let page = server.get(&format!("{RECORDS}{attempts}?pod={name}")).await.expect(200);
        assert_eq!(page["items"][0]["failed"], name != "suspended");
    }
}

#[tokio::test]
async fn a_late_report_of_a_lost_node_keeps_the_outcome() {
    let (server, _) = server_with_archive().await;
    let job = server.post(JOBS, &job("pi")).await.expect(201);
    let attempts = format!("/{}/attempts", get_uid(&job));
    for name in ["failed", "removed"] {
        let mut pod = build_pod(name, &job, Some("a"));
        pod["metadata"]["annotations"] = json!({"piecework.dev/command": "true"});
        let pod = server.post(PODS, &pod).await.expect(201);
        let target = json!({"type": "DisruptionTarget", "status": "True"});
        let status = json!({"status": {"phase": "Failed", "conditions": [target]}});
        server.merge(&format!("{PODS}/{name}/status"), &status).await.expect(200);
        if name == "removed" {
            server.remove_now(PODS, name).await;
        }
        let report = build_report(&pod, "a");
        server.send_as("system:node:a", "POST", &attempts, report).await.expect(200);
        let page = server.get(&format!("{RECORDS}{attempts}?pod={name}")).await.expect(200);
        assert_eq!(page["items"][0]["reason"], "NodeLost");
        assert_eq!(page["items"][0]["exitCode"], 3);
        assert_eq!(page["items"][0]["failed"], false);
    }
}

#[tokio::test]
async fn an_item_has_one_success_and_none_from_a_pod_that_was_given_up() {
    let (server, _) = server_with_archive().await;
    let mut command = job("pi");
    command["metadata"]["annotations"] = json!({"piecework.dev/command": "true"});
    command["spec"]["template"]["spec"]["containers"][0]["name"] = json!("c");
    let job = server.post(JOBS, &command).await.expect(201);
    let uid = get_uid(&job);
    let mut cursor = String::new();
    for (name, outcome) in [("lost", "Pending"), ("first", "Succeeded"), ("again", "Succeeded")] {
        let pod = server.post(PODS, &build_pod(name, &job, Some("a"))).await.expect(201);
        if name == "lost" {
            server.remove_now(PODS, name).await;
        }
        let attempt = json!({
            "pod": name, "podUid": get_uid(&pod), "container": "c", "node": "a", "exitCode": 0,
        });
        let report = json!({"items": [attempt]}).to_string();
        server
            .send_as("system:node:a", "POST", &format!("/{uid}/attempts"), report)
            .await
            .expect(200);
        let changes =
            server.get(&format!("{RECORDS}/{uid}/items?after={cursor}")).await.expect(200);
        assert_eq!(changes["items"][0]["outcome"], outcome, "{name}");
        cursor = changes["cursor"].as_str().unwrap().to_owned();
    }
    let changes = server.get(&format!("{RECORDS}/{uid}/items?after={cursor}")).await.expect(200);
    assert_eq!(changes["items"], json!([]));
    let page = server.get(&format!("{RECORDS}/pi/items?indexes=0")).await.expect(200);
    let attempts = page["items"][0]["attempts"].as_array().unwrap();
    assert_eq!(attempts.len(), 3);
    for attempt in attempts.iter() {
        assert_eq!(attempt["reason"] == "Superseded", attempt["pod"] != "first", "{attempt}");
    }
    // No controller has counted the success.
    server.remove_now(JOBS, "pi").await;
    let record = server.get(&format!("{RECORDS}/{uid}")).await.expect(200);
    assert_eq!(record["totals"]["succeededItems"], 1);
}

#[tokio::test]
async fn nodes_report_only_their_own_pods_and_never_read() {
    let (server, _) = server_with_archive().await;
    let other = get_uid(&server.post(JOBS, &job("other")).await.expect(201));
    let job = server.post(JOBS, &job("pi")).await.expect(201);
    let pod = server.post(PODS, &build_pod("p", &job, Some("a"))).await.expect(201);
    let a = "system:node:a";
    let b = "system:node:b";
    let uid = get_uid(&job);
    let attempts = format!("/{uid}/attempts");
    for is_removed in [false, true] {
        if is_removed {
            server.remove_now(PODS, "p").await;
        }
        for (user, node) in [(b, "a"), (b, "b"), (a, "b")] {
            server.send_as(user, "POST", &attempts, build_report(&pod, node)).await.expect(403);
        }
        let foreign = format!("/{other}/attempts");
        server.send_as(a, "POST", &foreign, build_report(&pod, "a")).await.expect(410);
    }
    server.send_as(a, "POST", &attempts, build_report(&pod, "a")).await.expect(200);
    let log = format!("/{uid}/log?attempt={}.c.0", get_uid(&pod));
    let output = vec![7; MAX_BODY_BYTES + 1];
    server.send_as(b, "PUT", &format!("/{uid}/log"), build_upload(&pod, b"x")).await.expect(403);
    server.get(&format!("{RECORDS}{log}")).await.expect(404);
    server.send_as(a, "PUT", &format!("/{uid}/log"), build_upload(&pod, &output)).await.expect(200);
    assert!(server.get(&format!("{RECORDS}{log}")).await.bytes == output);
    for path in ["", "/pi", &attempts, &log, "/pi/failures", "/pi/inputs", "/pi/statistics"] {
        server.send_as(a, "GET", path, "").await.expect(403);
    }
}

#[tokio::test]
async fn unknown_parameters_are_rejected_by_name() {
    let (server, _) = server_with_archive().await;
    server.post(JOBS, &job("pi")).await.expect(201);
    server.remove_now(JOBS, "pi").await;
    for (method, path, name) in [
        ("GET", "/pi/attempts?index=0&minIndex=3", "minIndex"),
        ("GET", "/pi/log?settled", "settled"),
        ("GET", "/pi/items?index=0", "index"),
        ("GET", "/pi/failures?labelSelector=a", "labelSelector"),
        ("DELETE", "?labelselector=a", "labelselector"),
    ] {
        let status = server.send(method, &format!("{RECORDS}{path}"), &[], "").await.expect(400);
        let message = status["message"].as_str().unwrap();
        assert!(message.starts_with(&format!("unknown query parameter {name:?}")), "{message}");
    }
    server.get("/apis/piecework.dev/v1/usage?from=2026-01-01T00:00:00Z").await.expect(400);
    // The misspelled selector has purged nothing.
    server.get(&format!("{RECORDS}/pi")).await.expect(200);
}

#[tokio::test]
async fn own_parameters_and_those_of_kubernetes_clients_are_accepted() {
    let (server, _) = server_with_archive().await;
    server.post(JOBS, &job("pi")).await.expect(201);
    server.remove_now(JOBS, "pi").await;
    for (method, path) in [
        ("GET", "?&labelSelector=a&fieldSelector=&outcome=Active&cronJob=a&rerunOf=a&limit=500"),
        ("GET", "?resourceVersion=0&resourceVersionMatch=NotOlderThan&timeoutSeconds=5&watch=0"),
        ("GET", "/pi?includeObject=Object"),
        ("GET", "/pi/log?index=0&pod=p&container=c&failed=true&order=newest&synced=true&continue="),
        ("GET", "/pi/items?summary=true&files=true"),
        ("GET", "/pi/items?after=&wait=false"),
        ("DELETE", "/pi?dryRun=All&gracePeriodSeconds=0&propagationPolicy=Background"),
    ] {
        let path = format!("{RECORDS}{path}&timeout=32s&pretty=true&fieldManager=kubectl");
        server.send(method, &path, &[], "").await.expect(200);
    }
}

#[tokio::test]
async fn viewers_read_and_editors_purge() {
    let (server, _) = server_with_archive().await;
    let resources = ["jobrecords", "jobrecords/failures"];
    let rule = json!({"apiGroups": ["piecework.dev"], "resources": resources, "verbs": ["get"]});
    let role = json!({"metadata": {"name": "no-log"}, "rules": [rule]});
    server.post("/apis/rbac.authorization.k8s.io/v1/clusterroles", &role).await.expect(201);
    for role in ["view", "edit", "no-log"] {
        server.bind_own_role(role).await;
    }
    let job = server.post(JOBS, &job("pi")).await.expect(201);
    let pod = server.post(PODS, &build_pod("p", &job, Some("a"))).await.expect(201);
    let attempts = format!("/{}/attempts", get_uid(&job));
    let report = build_report(&pod, "a");
    server.send_as("edit", "POST", &attempts, report.clone()).await.expect(403);
    server.send_as("system:node:a", "POST", &attempts, report.clone()).await.expect(200);
    let log = format!("{RECORDS}/{}/log?attempt={}.c.0", get_uid(&job), get_uid(&pod));
    let output = zstd::encode_all(&b"2026-01-01T00:00:00Z stderr F private\n"[..], 1).unwrap();
    server
        .send("PUT", log.split('?').next().unwrap(), &[], build_upload(&pod, &output))
        .await
        .expect(200);
    assert_eq!(server.get(&format!("{log}&format=text")).await.text, "private\n");

    for path in ["", "/pi", "/pi/attempts", "/pi/log", "/pi/failures", "/pi/statistics"] {
        server.send_as("view", "GET", path, "").await.expect(200);
        server.send_as("nobody", "GET", path, "").await.expect(403);
    }
    server.send_as("no-log", "GET", "/pi/log", "").await.expect(403);
    for user in ["view", "no-log"] {
        let failures = server.send_as(user, "GET", "/pi/failures", "").await.expect(200);
        assert_eq!(failures.to_string().contains("private"), user == "view");
    }

    let path = format!("/{}/lease", get_uid(&job));
    let lease = r#"{"reader": "a", "seconds": 60}"#;
    server.send_as("view", "PUT", &path, lease).await.expect(403);
    server.send_as("edit", "PUT", &path, lease).await.expect(200);
    let elsewhere = RECORDS.replace("default", "kube-system") + &path;
    server.send("PUT", &elsewhere, &[], lease).await.expect(404);

    server.send_as("edit", "DELETE", "/pi", "").await.expect(409);
    assert!(server.send_as("edit", "DELETE", "", "").await.warnings()[0].contains("still active"));
    server.remove_now(JOBS, "pi").await;
    server.send_as("view", "DELETE", "/pi", "").await.expect(403);
    server.send_as("edit", "DELETE", "/pi?dryRun=All", "").await.expect(200);
    server.send_as("edit", "DELETE", "/pi", "").await.expect(200);
    server.send_as("system:node:a", "POST", &attempts, report).await.expect(410);
    server.get(&format!("{RECORDS}/pi")).await.expect(404);
}

#[tokio::test]
async fn failure_after_deletion_began_is_an_interruption() {
    let (server, _) = server_with_archive().await;
    for (name, outcome) in [("deleted-first", "Interrupted"), ("failed-first", "Failed")] {
        let path = format!("{JOBS}/{name}");
        let mut job = job(name);
        job["metadata"]["finalizers"] = json!(["example.com/hold"]);
        let now =
            server.post(JOBS, &job).await.expect(201)["metadata"]["creationTimestamp"].clone();
        if name == "deleted-first" {
            server.remove_now(JOBS, name).await;
        }
        let condition =
            |type_: &str| json!({"type": type_, "status": "True", "lastTransitionTime": now});
        let conditions = json!([condition("FailureTarget"), condition("Failed")]);
        let patch = json!({"status": {"startTime": now, "conditions": conditions}});
        server.merge(&format!("{path}/status"), &patch).await.expect(200);
        server.remove_now(JOBS, name).await;
        server.merge(&path, &json!({"metadata": {"finalizers": null}})).await.expect(200);
        assert_eq!(server.get(&format!("{RECORDS}/{name}")).await.expect(200)["outcome"], outcome);
    }
}

#[tokio::test]
async fn records_belong_to_one_namespace_uid() {
    let (server, archive) = server_with_archive().await;
    let namespaces = "/api/v1/namespaces";
    let team = json!({"metadata": {"name": "team"}});
    let jobs = JOBS.replace("default", "team");
    let records = RECORDS.replace("default", "team");
    server.post(namespaces, &team).await.expect(201);
    let job = server.post(&jobs, &job("pi")).await.expect(201);
    server.get(&format!("{RECORDS}/{}", get_uid(&job))).await.expect(404);
    server.post(PODS, &build_pod("forged", &job, None)).await.expect(201);
    server.remove_now(PODS, "forged").await;
    assert_eq!(server.get(&format!("{records}/pi")).await.expect(200)["totals"]["attempts"], 0);

    let other = super::server().await;
    other.api.set_history(archive.clone(), HistoryMode::Server).await;
    other.post(namespaces, &team).await.expect(201);
    assert_eq!(other.get(&records).await.expect(200)["items"], json!([]));

    server.remove_now(&jobs, "pi").await;
    server.remove_namespace("team").await;
    server.post(namespaces, &team).await.expect(201);
    server.get(&format!("{records}/pi")).await.expect(404);
    assert_eq!(archive.find_record(&Scope::ALL, "pi").unwrap(), None);
}

#[tokio::test]
async fn only_administrators_see_local_records() {
    let (server, archive) = server_with_archive().await;
    server.bind_own_role("admin").await;
    let run = super::server().await;
    run.api.set_history(archive, HistoryMode::Temporary).await;
    run.post(JOBS, &job("pi")).await.expect(201);
    assert_eq!(server.get(&format!("{RECORDS}/pi")).await.expect(200)["outcome"], "Active");
    run.api.close_history().await;
    assert_eq!(server.get(&format!("{RECORDS}/pi")).await.expect(200)["outcome"], "Interrupted");
    server.send_as("admin", "GET", "/pi", "").await.expect(404);
}

#[tokio::test]
async fn copies_labelled_inputs_and_no_secrets() {
    let (server, archive) = server_with_archive().await;
    let inputs = Inputs::parse("in:1,1,1,1").unwrap();
    let chunk =
        |number| piecework_json::to_value(inputs.build_chunk(number, "a\n".into())).unwrap();
    server.post(CONFIGMAPS, &chunk(0)).await.expect(201);
    server.post(CONFIGMAPS, &configmap(&inputs.chunk_name(2), json!({}))).await.expect(201);
    let mut job = job("pi");
    job["metadata"]["annotations"] = json!({INPUTS_ANNOTATION: inputs.to_string()});
    job["spec"]["completionMode"] = json!("Indexed");
    job["spec"]["completions"] = json!(4);
    let job = server.post(JOBS, &job).await.expect(201);
    let secret = json!({"metadata": chunk(3)["metadata"], "stringData": {"lines": "a"}});
    let secrets = "/api/v1/namespaces/default/secrets";
    for (path, mut object) in [(CONFIGMAPS, chunk(1)), (secrets, secret)] {
        object["metadata"]["ownerReferences"] = build_owners(&job);
        server.post(path, &object).await.expect(201);
    }
    server.remove_now(CONFIGMAPS, "").await;
    server.remove_now(JOBS, "pi").await;
    assert_eq!(archive.list_input_chunks(&get_uid(&job)).unwrap(), [0, 1]);
    let archived = server.get(&format!("{RECORDS}/pi/inputs?chunk=1")).await.expect(200);
    assert_eq!(archived["data"], chunk(1)["data"]);
}

#[tokio::test]
async fn removals_are_recorded_once_the_archive_recovers() {
    let (server, archive) = server_with_archive().await;
    server.break_archive();
    let job = server.post(JOBS, &job("pi")).await.expect(201);
    let pod = server.post(PODS, &build_pod("early", &job, Some("a"))).await.expect(201);
    server.post(PODS, &build_pod("late", &job, Some("a"))).await.expect(201);
    server.remove_now(PODS, "early").await;
    server.remove_now(JOBS, "pi").await;
    server.restore_archive();
    server.remove_now(PODS, "late").await;

    let attempts = format!("/{}/attempts", get_uid(&job));
    let report = || server.send_as("system:node:a", "POST", &attempts, build_report(&pod, "a"));
    // The maintenance task may already have retried the backlog. A list always does.
    assert!(matches!(report().await.code, 200 | 503));
    assert!(matches!(server.get(&format!("{RECORDS}/pi")).await.code, 200 | 503));
    let list = server.get(RECORDS).await.expect(200);
    assert_eq!(list["items"][0]["outcome"], "Interrupted");
    assert_eq!(list["items"][0]["totals"]["attempts"], 2);
    report().await.expect(200);
    server.api.close_history().await;
    assert_eq!(archive.loss_notice(Timestamp::MIN), None);
}

#[tokio::test]
async fn a_loss_is_saved_once_the_archive_recovers() {
    let (server, archive) = server_with_archive().await;
    server.break_archive();
    server.post(JOBS, &job("pi")).await.expect(201);
    server.remove_now(JOBS, "pi").await;
    server.api.close_history().await;
    server.restore_archive();
    server.api.close_history().await;
    let next = super::server().await;
    next.api.set_history(archive, HistoryMode::Server).await;
    assert!(next.get(RECORDS).await.warnings()[0].contains("was lost"));
}

#[tokio::test]
async fn the_backlog_does_not_reach_a_new_namespace_of_the_same_name() {
    let (server, _) = server_with_archive().await;
    let (team, jobs) = (json!({"metadata": {"name": "team"}}), JOBS.replace("default", "team"));
    server.break_archive();
    server.post("/api/v1/namespaces", &team).await.expect(201);
    server.post(&jobs, &job("pi")).await.expect(201);
    server.remove_now(&jobs, "pi").await;
    server.remove_namespace("team").await;
    server.post("/api/v1/namespaces", &team).await.expect(201);
    server.restore_archive();
    let list = server.get(&RECORDS.replace("default", "team")).await.expect(200);
    assert_eq!(list["items"], json!([]));
}

#[tokio::test]
async fn the_next_server_finishes_the_erasure_of_a_namespace() {
    let (server, _) = server_with_archive().await;
    let jobs = JOBS.replace("default", "team");
    server.post("/api/v1/namespaces", &json!({"metadata": {"name": "team"}})).await.expect(201);
    server.post(&jobs, &job("pi")).await.expect(201);
    server.remove_now(&jobs, "pi").await;
    server.break_archive();
    server.remove_namespace("team").await;

    let archive = Archive::open(server._dir.path().join("history.saved"), Retention::default());
    let is_recorded = || archive.find_record(&Scope::ALL, "pi").unwrap().is_some();
    assert!(is_recorded());
    let storage = server.api.storage.clone();
    let next = History::new(Arc::new(archive.clone()), HistoryMode::Server, storage, String::new());
    next.erase_removed_namespaces().await.unwrap();
    assert!(!is_recorded());
}

#[tokio::test]
async fn only_a_purge_of_everything_erases_the_damaged_copy() {
    let (server, _) = server_with_archive().await;
    let damaged = server._dir.path().join("history/damaged");
    fs::create_dir_all(damaged.join("outputs")).unwrap();
    let all = "/apis/piecework.dev/v1/jobrecords";
    for path in [RECORDS, &format!("{all}?dryRun=All"), &format!("{all}?labelSelector=a")] {
        assert!(server.delete(path, None).await.warnings()[0].contains("history/damaged"));
    }
    server.delete(all, None).await.expect(200);
    assert!(!damaged.exists());
}

#[tokio::test]
async fn the_submitter_follows_controllers_and_cannot_be_forged() {
    use piecework_batch_api::{extensions::SUBMITTER_ANNOTATION, usage::find_submitter};

    let (server, _) = server_with_archive().await;
    server.bind_own_role("edit").await;
    let editor = server.api.in_process_router(Identity::new("edit", &[]));
    let forge = |path: &str, mut object: Value| {
        object["metadata"]["annotations"] = json!({SUBMITTER_ANNOTATION: "victim"});
        request("POST", path, &[("content-type", "application/json")], object.to_string())
    };
    let own = call(&editor, forge(JOBS, job("own"))).await.expect(201);
    let other = server.post(JOBS, &job("other")).await.expect(201);
    let patch = json!({"metadata": {"annotations": {SUBMITTER_ANNOTATION: "victim"}}});
    for object in [
        server.post(PODS, &build_pod("inherits", &own, None)).await.expect(201),
        call(&editor, forge(PODS, build_pod("pretends", &other, None))).await.expect(201),
        server.merge(&format!("{JOBS}/own"), &patch).await.expect(200),
        server.merge(&format!("{PODS}/inherits/status"), &patch).await.expect(200),
    ] {
        assert_eq!(find_submitter(&object), Some("edit"), "{object}");
    }
    assert_eq!(server.get(&format!("{RECORDS}/own")).await.expect(200)["submitter"], "edit");
}

#[tokio::test]
async fn usage_counts_each_bound_pod_once_despite_a_failing_archive() {
    use piecework_batch_api::usage::{PATH, UsageReport};

    let (server, _) = server_with_archive().await;
    for name in ["finished", "deleted", "running", "pending"] {
        let mut pod = pod(name);
        pod["spec"]["nodeName"] = json!((name != "pending").then_some("node"));
        pod["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "500m"}});
        server.post(PODS, &pod).await.expect(201);
    }
    *server.now.lock() = "2026-01-01T02:00:00Z".parse().unwrap();
    server.break_archive();
    let finish = json!({"status": {"phase": "Succeeded"}});
    server.merge(&format!("{PODS}/finished/status"), &finish).await.expect(200);
    server.remove_now(PODS, "deleted").await;
    server.get(PATH).await.expect(503);
    server.restore_archive();
    *server.now.lock() = "2026-01-05T04:00:00Z".parse().unwrap();
    server.remove_now(PODS, "finished").await;
    for (query, pod_hours) in [("", 104.0), ("?since=2026-01-01T01:30:00Z", 99.5), ("", 104.0)] {
        let reply = server.get(&format!("{PATH}{query}")).await;
        let report: UsageReport = serde_json::from_str(&reply.text).unwrap();
        let seconds: f64 = report.items.iter().map(|row| row.requested["cpu"]).sum();
        assert_eq!(seconds, pod_hours * 1800.0, "{}", reply.text);
    }
    assert_eq!(server.store.usage("/usage-charges/").in_directory, 0);
    server.delete(PATH, None).await.expect(405);
}

#[tokio::test]
async fn usage_never_falls_when_a_pod_ends_after_its_containers() {
    use piecework_batch_api::usage::{PATH, UsageReport};

    let (server, _) = server_with_archive().await;
    let mut pod = pod("p");
    pod["spec"]["nodeName"] = json!("node");
    pod["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "1"}});
    server.post(PODS, &pod).await.expect(201);
    let sum_seconds = async |query: &str| {
        let reply = server.get(&format!("{PATH}{query}")).await;
        let report: UsageReport = serde_json::from_str(&reply.text).unwrap();
        report.items.iter().map(|row| row.requested["cpu"]).sum::<f64>()
    };
    *server.now.lock() = "2026-01-01T02:00:00Z".parse().unwrap();
    assert_eq!(sum_seconds("").await, 7200.0);
    let state = json!({"terminated": {"exitCode": 0, "finishedAt": "2026-01-01T00:00:03Z"}});
    let status =
        json!({"phase": "Succeeded", "containerStatuses": [{"name": "c", "state": state}]});
    server.merge(&format!("{PODS}/p/status"), &json!({"status": status})).await.expect(200);
    assert_eq!(sum_seconds("").await, 7200.0);

    *server.now.lock() = "2026-02-01T00:00:00Z".parse().unwrap();
    assert_eq!(sum_seconds("?until=2026-01-01T00:30:00Z").await, 1800.0);
    assert_eq!(sum_seconds("?since=2026-01-01T00:30:00Z&until=2026-01-02T00:00:00Z").await, 5400.0);
    server.get(&format!("{PATH}?until=soon")).await.expect(400);
}

#[tokio::test]
async fn forged_times_are_charged_only_within_the_life_of_the_job() {
    let (server, archive) = server_with_archive().await;
    let uid = get_uid(&server.post(JOBS, &job("forger")).await.expect(201));
    for (start, end) in [(1990, 1992), (2025, 2027), (2100, 2102)] {
        let [start, end] = [start, end].map(|year| format!("{year}-01-01T00:00:00Z"));
        let attempt =
            json!({"podUid": end, "startedAt": start, "finishedAt": end, "cpuMicroseconds": 1});
        let path = format!("{RECORDS}/{uid}/attempts");
        server.post(&path, &json!({"items": [attempt]})).await.expect(200);
    }
    let end = "2200-01-01T00:00:00Z".parse().unwrap();
    let rows = archive.report_usage(Timestamp::UNIX_EPOCH, end, &[], true).unwrap().items;
    let periods = Vec::from_iter(rows.iter().map(|row| format!("{:.0} {:.0}", row.start, row.end)));
    assert_eq!(periods, ["2026-01-01T00:00:00Z 2026-01-01T01:00:00Z"]);
}

#[tokio::test]
async fn a_list_records_only_the_changes_that_it_shows() {
    let (server, archive) = server_with_archive().await;
    let created = server.post(JOBS, &job("j")).await.expect(201);
    let path = format!("{JOBS}/j/status");
    server.merge(&path, &json!({"status": {"active": 1}})).await.expect(200);
    server.get(RECORDS).await.expect(200);
    let recorded = archive.get_summary(&get_uid(&created)).unwrap();
    assert_eq!(recorded.revision, parse_resource_version(&created));

    server.merge(&path, &json!({"status": {"succeeded": 1}})).await.expect(200);
    let list = server.get(RECORDS).await.expect(200);
    assert_eq!(list["items"][0]["totals"]["succeededItems"], json!(1));

    // Another server removes the Job, and stops before it has recorded that.
    let key = "/batch/jobs/default/j".into();
    let expect = piecework_store::Expect::Anything;
    let ops = vec![piecework_store::Op::Delete { key, expect }];
    server.store.commit(piecework_store::Transaction { ops, relaxed: false }).await.unwrap();
    assert_eq!(server.get(RECORDS).await.expect(200)["items"][0]["outcome"], "Interrupted");
}

#[tokio::test]
async fn an_undecodable_record_does_not_pass_for_a_purged_one() {
    let (server, _archive) = server_with_archive().await;
    let job = server.post(JOBS, &job("pi")).await.expect(201);
    let pod = server.post(PODS, &build_pod("p", &job, Some("a"))).await.expect(201);
    let database = rusqlite::Connection::open(server._dir.path().join("history/1/archive.db"));
    let sql = "UPDATE jobs SET snapshot = json_set(snapshot, '$.record.outcome', 'Newer')";
    assert_eq!(database.unwrap().execute(sql, []).unwrap(), 1);

    let node = "system:node:a";
    let uid = get_uid(&job);
    let report = build_report(&pod, "a");
    let upload = build_upload(&pod, b"");
    server.send_as(node, "POST", &format!("/{uid}/attempts"), report).await.expect(422);
    server.send_as(node, "PUT", &format!("/{uid}/log"), upload).await.expect(422);
    server.get(RECORDS).await.expect(200);
}
