//! Serving and conversion of custom objects (spec/custom-resources.md 4).

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use axum::body::Body;
use base64::{Engine, prelude::BASE64_STANDARD};
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use piecework_json::{Value, json};
use piecework_store::{Expect, Op, Store, Transaction};
use tokio::{net::TcpListener, time::Instant};
use tokio_rustls::TlsAcceptor;

use super::{JOBS, Reply, TestServer, protobuf::PROTOBUF, server};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const DEFINITION: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/jobs.example.com";
const V1: &str = "/apis/example.com/v1/namespaces/default/jobs";
const V2: &str = "/apis/example.com/v2/namespaces/default/jobs";

/// Builds a version whose spec has one integer field. `v1` is the storage version.
fn build_version(name: &str, field: &str) -> Value {
    let mut spec = json!({"type": "object", "properties": {}});
    spec["properties"][field] = json!({"type": "integer"});
    let status = json!({"type": "object", "properties": {"ready": {"type": "integer"}}});
    let schema = json!({"type": "object", "properties": {"spec": spec, "status": status}});
    let path = format!(".spec.{field}");
    json!({
        "name": name,
        "served": true,
        "storage": (name == "v1"),
        "schema": {"openAPIV3Schema": schema},
        "selectableFields": [{"jsonPath": path}],
        "subresources": {
            "status": {},
            "scale": {"specReplicasPath": path, "statusReplicasPath": ".status.ready"},
        },
    })
}

/// Starts a server with a custom kind that is also called Job.
async fn start_server() -> TestServer {
    let server = server().await;
    let definition = json!({
        "metadata": {"name": "jobs.example.com"},
        "spec": {
            "group": "example.com",
            "scope": "Namespaced",
            "names": {"plural": "jobs", "kind": "Job", "listKind": "Jobs"},
            "versions": [build_version("v1", "size"), build_version("v2", "count")],
        },
    });
    server.post(DEFINITIONS, &definition).await.expect(201);
    server
}

fn build_object(version: &str, name: &str, spec: Value) -> Value {
    let api_version = format!("example.com/{version}");
    json!({"apiVersion": api_version, "kind": "Job", "metadata": {"name": name}, "spec": spec})
}

async fn set_versions(server: &TestServer, versions: Vec<Value>) {
    server.merge(DEFINITION, &json!({"spec": {"versions": versions}})).await.expect(200);
}

async fn count_items(server: &TestServer, path: &str) -> usize {
    server.get(path).await.expect(200)["items"].as_array().unwrap().len()
}

async fn apply(server: &TestServer, path: &str, object: &Value) -> Reply {
    let headers = [("content-type", "application/apply-patch+yaml")];
    server.send("PATCH", path, &headers, object.to_string()).await
}

/// Installs a webhook that renames `size` in v1 to `count` in v2. Returns its number of calls.
async fn install_webhook(server: &TestServer) -> Arc<AtomicUsize> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}/", listener.local_addr().unwrap());
    let tls = server.pki.build_server_config(&["127.0.0.1".into()]).unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let calls = Arc::new(AtomicUsize::new(0));
    let counter = calls.clone();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let socket = TokioIo::new(acceptor.accept(socket).await.unwrap());
            let counter = counter.clone();
            let service = service_fn(move |request| {
                counter.fetch_add(1, Ordering::Relaxed);
                answer_review(request)
            });
            tokio::spawn(http1::Builder::new().serve_connection(socket, service));
        }
    });
    let config = json!({"url": url, "caBundle": BASE64_STANDARD.encode(&server.pki.ca_pem)});
    let webhook = json!({"clientConfig": config, "conversionReviewVersions": ["v1"]});
    let patch = json!({"spec": {"conversion": {"strategy": "Webhook", "webhook": webhook}}});
    server.merge(DEFINITION, &patch).await.expect(200);
    calls
}

/// Fails for an object named `broken`.
async fn answer_review(request: Request<Incoming>) -> Result<Response<Body>, !> {
    let body = request.into_body().collect().await.unwrap().to_bytes();
    let mut review: Value = serde_json::from_slice(&body).unwrap();
    let request = review["request"].take();
    let desired = &request["desiredAPIVersion"];
    let (from, to) =
        if *desired == "example.com/v2" { ("size", "count") } else { ("count", "size") };
    let mut objects = request["objects"].as_array().unwrap().clone();
    let mut result = json!({"status": "Success"});
    for object in &mut objects {
        object["apiVersion"] = desired.clone();
        object["spec"][to] = object["spec"][from].clone();
        if object["metadata"]["name"] == "broken" {
            result = json!({"status": "Failure", "message": "out of order"});
        }
    }
    review["response"] =
        json!({"uid": request["uid"], "result": result, "convertedObjects": objects});
    Ok(Response::new(review.to_string().into()))
}

#[tokio::test]
async fn custom_job_gets_no_built_in_behaviour() {
    let server = start_server().await;
    let path = format!("{V1}/a");
    let object = build_object("v1", "a", json!({"size": 1, "x": 2}));
    server.post(&format!("{V1}?fieldValidation=Strict"), &object).await.expect(400);
    let created = server.post(V1, &object).await;
    assert_eq!(created.expect(201)["spec"], json!({"size": 1}));
    assert_eq!(created.warnings(), [r#"299 - "unknown field \"spec.x\"""#]);
    assert_eq!(count_items(&server, JOBS).await, 0);

    let list = server.get_as(V1, &format!("{PROTOBUF},application/json")).await.expect(200);
    assert_eq!(list["kind"], "Jobs");
    assert_eq!(list["items"][0], created.json());
    server.get_as(V1, PROTOBUF).await.expect(406);
    let metadata = format!("{PROTOBUF};as=PartialObjectMetadata;g=meta.k8s.io;v=v1");
    assert_eq!(server.get_as(&path, &metadata).await.headers["content-type"], PROTOBUF);

    let unversioned = server.put(&path, &object).await;
    unversioned.expect(422);
    assert_eq!(unversioned.warnings(), created.warnings());
    let strategic = [("content-type", "application/strategic-merge-patch+json")];
    server.send("PATCH", &path, &strategic, "{}").await.expect(415);
    apply(&server, &format!("{path}?fieldManager=m"), &object).await.expect(500);
    assert_eq!(server.merge(&path, &json!({})).await.expect(200), created.json());
    assert_eq!(server.delete(&path, None).await.expect(200)["status"], "Success");
}

#[tokio::test]
async fn subresources_change_only_their_fields() {
    let server = start_server().await;
    server.post(V1, &build_object("v1", "a", json!({"size": 1}))).await.expect(201);
    let scale = format!("{V1}/a/scale");
    server
        .put(&scale, &json!({"metadata": {"name": "a"}, "spec": {"replicas": 3}}))
        .await
        .expect(200);
    let patch = json!({"metadata": {"labels": {"a": "b"}}, "spec": null, "status": {"ready": 2}});
    let object = server.merge(&format!("{V1}/a/status"), &patch).await.expect(200);
    assert_eq!(object["spec"], json!({"size": 3}));
    assert_eq!(object["metadata"]["generation"], json!(2));
    assert!(object["metadata"]["labels"].is_null());
    assert_eq!(server.get(&scale).await.expect(200)["status"]["replicas"], json!(2));
}

#[tokio::test]
async fn rejected_update_keeps_its_ratcheting_warning() {
    let server = start_server().await;
    server.post(V1, &build_object("v1", "a", json!({"size": 1}))).await.expect(201);
    let mut version = build_version("v1", "size");
    let root = &mut version["schema"]["openAPIV3Schema"];
    root["x-kubernetes-validations"] = json!([{"rule": "false"}]);
    root["properties"]["spec"]["x-kubernetes-validations"] = json!([{"rule": "self.size > 1"}]);
    set_versions(&server, vec![version]).await;
    let reply = server.merge(&format!("{V1}/a"), &json!({})).await;
    reply.expect(422);
    assert!(reply.warnings().concat().contains("self.size > 1"));
}

#[tokio::test]
async fn reads_follow_the_current_schema() {
    let server = start_server().await;
    let path = format!("{V1}/a");
    let created = server.post(V1, &build_object("v1", "a", json!({"size": 1}))).await.expect(201);
    let mut version = build_version("v1", "other");
    set_versions(&server, vec![version.clone()]).await;
    assert_eq!(server.get(&path).await.expect(200)["spec"], json!({}));
    assert_eq!(count_items(&server, &format!("{V1}?fieldSelector=spec.other=")).await, 1);
    assert_eq!(count_items(&server, &format!("{V1}?fieldSelector=spec.other=0")).await, 0);

    version["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"] =
        json!({"size": {"type": "integer"}, "other": {"type": "integer", "default": 7}});
    set_versions(&server, vec![version]).await;
    let read = server.get(&path).await.expect(200);
    assert_eq!(read["spec"], json!({"size": 1, "other": 7}));
    assert_eq!(read["metadata"], created["metadata"]);
    assert_eq!(count_items(&server, &format!("{V1}?fieldSelector=spec.other=7")).await, 1);
    let labelled = server.merge(&path, &json!({"metadata": {"labels": {"a": "b"}}})).await;
    assert_eq!(labelled.expect(200)["metadata"]["generation"], json!(1));
}

#[tokio::test]
async fn empty_patch_migrates_to_the_storage_version() {
    let server = start_server().await;
    server.post(V1, &build_object("v1", "a", json!({"size": 1}))).await.expect(201);
    let mut old = build_version("v1", "size");
    let mut new = build_version("v2", "size");
    old["storage"] = json!(false);
    old["deprecated"] = json!(true);
    new["storage"] = json!(true);
    set_versions(&server, vec![old, new]).await;
    let patched = server.merge(&format!("{V1}/a"), &json!({})).await;
    assert_eq!(patched.expect(200)["apiVersion"], "example.com/v1");
    assert!(patched.warnings()[0].contains("is deprecated"));
    let (entry, _) = server.store.get("/custom/example.com/jobs/default/a").await.unwrap();
    let stored: Value = serde_json::from_slice(&entry.unwrap().value).unwrap();
    assert_eq!(stored["apiVersion"], "example.com/v2");
}

#[tokio::test]
async fn watch_ends_after_the_last_event_of_its_definition() {
    let server = start_server().await;
    let watch = format!("{V1}?watch=true&timeoutSeconds=30");
    let start = Instant::now();
    let mut before_change = server.watch(&watch).await;
    set_versions(&server, vec![build_version("v1", "size")]).await;
    let mut before_removal = server.watch(&watch).await;
    server.post(V1, &build_object("v1", "a", json!({}))).await.expect(201);
    assert_eq!(before_change.next_summary().await, "end");

    server.delete(DEFINITION, None).await.expect(200);
    server.post(V1, &build_object("v1", "b", json!({}))).await.expect(403);
    server.delete(V1, None).await.expect(200);
    server.merge(DEFINITION, &json!({"metadata": {"finalizers": null}})).await.expect(200);
    for expected in ["ADDED a", "DELETED a", "end"] {
        assert_eq!(before_removal.next_summary().await, expected);
    }
    assert!(start.elapsed().as_secs() < 30, "a watch lasted until its timeout");
    assert_eq!(server.get(V1).await.code, 404);
}

#[tokio::test]
async fn slow_write_does_not_prune_by_an_outdated_schema() {
    let server = Arc::new(start_server().await);
    let other = server.clone();
    // The body is read after the kind has been resolved.
    let body = Body::from_stream(futures::stream::once(async move {
        set_versions(&other, vec![build_version("v1", "added")]).await;
        other.post(V1, &build_object("v1", "a", json!({"added": 1}))).await.expect(201);
        Ok::<_, !>("{}")
    }));
    let path = format!("{V1}/a");
    let headers = [("content-type", "application/merge-patch+json")];
    server.send("PATCH", &path, &headers, body).await.expect(429);
    assert_eq!(server.get(&path).await.expect(200)["spec"], json!({"added": 1}));
}

#[tokio::test]
async fn damaged_definition_affects_only_itself() {
    let server = start_server().await;
    let key = "/apiextensions.k8s.io/customresourcedefinitions/bad.example.com".into();
    let ops = vec![Op::Put { key, expect: Expect::Absent, value: "{".into() }];
    server.store.commit(Transaction { ops, relaxed: false }).await.unwrap();
    assert_eq!(server.get("/apis/example.com/v1/bad").await.code, 404);
    server.get(V1).await.expect(200);
}

#[tokio::test]
async fn webhook_converts_lists_writes_and_watches() {
    let server = start_server().await;
    let calls = install_webhook(&server).await;
    for (name, size) in [("a", 1), ("b", 2), ("c", 2)] {
        server.post(V1, &build_object("v1", name, json!({"size": size}))).await.expect(201);
    }
    let page = server.get(&format!("{V2}?fieldSelector=spec.count=2&limit=1")).await.expect(200);
    assert_eq!(page["items"][0]["spec"], json!({"count": 2}));
    assert_ne!(page["metadata"]["continue"], "");
    assert_eq!(calls.load(Ordering::Relaxed), 1);

    let query = "watch=true&timeoutSeconds=30&fieldSelector=spec.count=1";
    let mut events = server.watch(&format!("{V2}?{query}")).await;
    server.merge(&format!("{V2}/a"), &json!({"spec": {"count": 5}})).await.expect(200);
    assert_eq!(server.get(&format!("{V1}/a")).await.expect(200)["spec"], json!({"size": 5}));
    assert_eq!(events.next_summary().await, "ADDED a");
    assert_eq!(events.next_summary().await, "DELETED a");

    server.post(V1, &build_object("v1", "broken", json!({}))).await.expect(201);
    assert_eq!(events.next_summary().await, "ERROR -");
    assert_eq!(
        server.get(V2).await.expect(500)["message"],
        "conversion webhook for example.com/v1, Kind=Job failed: out of order"
    );
    server.delete(&format!("{V1}/broken"), None).await.expect(200);
}

#[tokio::test]
async fn ownership_follows_a_renamed_field() {
    let server = start_server().await;
    install_webhook(&server).await;
    let first = build_object("v1", "a", json!({"size": 1}));
    apply(&server, &format!("{V1}/a?fieldManager=first"), &first).await.expect(201);
    let second = build_object("v2", "a", json!({"count": 2}));
    let path = format!("{V2}/a?fieldManager=second");
    apply(&server, &path, &second).await.expect(409);
    let forced = apply(&server, &format!("{path}&force=true"), &second).await.expect(200);
    assert_eq!(forced["metadata"]["managedFields"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn subresources_do_not_default_the_spec_of_another_version() {
    let server = start_server().await;
    let fields =
        [("v1", json!({"type": "integer"})), ("v2", json!({"type": "integer", "default": 7}))];
    let versions = fields.map(|(name, field)| {
        let mut version = build_version(name, "size");
        version["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["extra"] = field;
        version
    });
    set_versions(&server, versions.into()).await;
    server.post(V1, &build_object("v1", "a", json!({"size": 1}))).await.expect(201);
    server.merge(&format!("{V2}/a/status"), &json!({"status": {"ready": 1}})).await.expect(200);
    server.merge(&format!("{V2}/a/scale"), &json!({"spec": {"replicas": 2}})).await.expect(200);
    assert_eq!(server.get(&format!("{V1}/a")).await.expect(200)["spec"], json!({"size": 2}));
}

#[tokio::test]
async fn writes_without_a_namespace_are_not_found() {
    let server = start_server().await;
    let path = "/apis/example.com/v1/jobs";
    assert_eq!(server.post(path, &build_object("v1", "a", json!({}))).await.code, 404);
    assert_eq!(server.delete(path, None).await.code, 404);
    server.get(path).await.expect(200);
}

#[tokio::test]
async fn strict_apply_names_the_line_of_a_duplicate_key() {
    let server = start_server().await;
    let body = "apiVersion: example.com/v1\nkind: Job\nspec:\n  size: 1 # One\n  size: 2\n";
    let path = format!("{V1}/a?fieldManager=a&fieldValidation=Strict");
    let headers = [("content-type", "application/apply-patch+yaml")];
    let status = server.send("PATCH", &path, &headers, body.to_owned()).await.expect(400);
    let message = status["message"].as_str().unwrap();
    assert!(message.ends_with("errors:\n  line 5: key \"size\" already set in map"), "{message}");
}
