//! Tests the commands on custom kinds, and on Jobs that operators hold.

use piecework_client::untyped::{ApiClient, Silent, discovery::Resources};
use serde_json::{Value, json};

use super::TestServer;

const JOB: &str = "/apis/batch/v1/namespaces/default/jobs/pi";

/// Defines a kind without a schema, and applies an object of it.
async fn apply_custom(server: &TestServer, group: &str, kind: &str, mut object: Value) -> Value {
    let plural = format!("{}s", kind.to_lowercase());
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let schema = json!({"openAPIV3Schema": schema});
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.{group}")},
        "spec": {
            "group": group,
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        },
    });
    object["apiVersion"] = format!("{group}/v1").into();
    object["kind"] = kind.into();
    object["metadata"]["name"] = "x".into();
    let file = server.write_manifest("custom.json", &format!("{definition}{object}"));
    server.run_ok(&format!("apply -f {file}")).await;
    serde_json::from_str(&server.run_ok(&format!("get {plural}.{group}/x -o json")).await).unwrap()
}

async fn create_suspended_job(server: &TestServer, metadata: Value) -> Value {
    server.run_ok(&format!("apply -f {}", server.write_pi_manifest())).await;
    let patch = json!({"metadata": metadata, "spec": {"suspend": true}});
    server.client.merge_patch(JOB, &patch).await.unwrap()
}

async fn apply_workload(server: &TestServer, queued: &Value, message: &str) {
    let condition = json!({"type": "QuotaReserved", "status": "False", "message": message});
    let workload = json!({
        "metadata": {"labels": {"kueue.x-k8s.io/job-uid": queued["metadata"]["uid"]}},
        "spec": {"queueName": "q"},
        "status": {"conditions": [condition]},
    });
    apply_custom(server, "kueue.x-k8s.io", "Workload", workload).await;
}

async fn expect(server: &TestServer, line: &str, succeeds: bool, phrase: &str) {
    let output = server.run(line).await;
    let has_phrase = output.out.contains(phrase) || output.err.contains(phrase);
    assert!(has_phrase && (output.code == 0) == succeeds, "{line}: {output:?}");
}

#[tokio::test]
async fn commands_find_a_custom_kind_in_every_version() {
    let server = TestServer::new().await;
    let definition = include_str!("../../../../../tests/batch/manifests/cases/definition.yaml");
    let object =
        "apiVersion: example.com/v1\nkind: Palette\nmetadata: {name: p}\nspec: {size: 3}\n";
    let file = server.write_manifest("all.yaml", &[object, definition].concat());
    for (line, phrase) in [
        ("apply -f FILE", "palette.example.com/p created"),
        ("apply -f FILE", "palette.example.com/p unchanged"),
        ("get pal/p -o jsonpath={.apiVersion}", "example.com/v2"),
        ("get palettes.v1.example.com/p -o jsonpath={.apiVersion}", "example.com/v1"),
        ("describe palette p", "Size:"),
        ("wait pal/p --for=jsonpath={.spec.size}=3", "condition met"),
    ] {
        expect(&server, &line.replace("FILE", &file), true, phrase).await;
    }
    assert_eq!(server.run_ok("get art -o name").await, "palette.example.com/p\n");
    expect(&server, "logs pal/p", false, "name one of its Jobs").await;
    let unserved = server.write_manifest("v3.yaml", &object.replace("v1", "v3"));
    expect(&server, &format!("apply -f {unserved}"), false, "use apiVersion example.com/v2").await;
    expect(&server, "delete pal p", true, "deleted").await;
}

#[tokio::test]
async fn a_job_that_kueue_holds_is_explained_and_not_resumed() {
    let server = TestServer::new().await;
    let labels = json!({"labels": {"kueue.x-k8s.io/queue-name": "q"}});
    let job = create_suspended_job(&server, labels).await;
    expect(&server, "why pi", true, "Kueue is not installed").await;
    expect(&server, "resume pi", true, "resumed").await;
    expect(&server, "suspend pi", true, "suspended").await;

    apply_workload(&server, &json!({"metadata": {"uid": "other"}}), "unrelated").await;
    expect(&server, "why pi", true, "has no Workload").await;
    let message = "LocalQueue q doesn't exist";
    apply_workload(&server, &job, message).await;
    for (line, succeeds) in [("why pi", true), ("queue", true), ("resume pi", false)] {
        expect(&server, line, succeeds, message).await;
    }
    assert_eq!(server.client.get(JOB).await.unwrap()["spec"]["suspend"], true);
}

#[tokio::test]
async fn a_job_waits_for_the_workload_of_its_outermost_owner() {
    let refer_to = |owner: &Value| {
        json!({"ownerReferences": [{
            "apiVersion": owner["apiVersion"],
            "kind": owner["kind"],
            "name": "x",
            "uid": owner["metadata"]["uid"],
            "controller": true,
        }]})
    };
    let server = TestServer::new().await;
    let outer = apply_custom(&server, "example.com", "Training", json!({})).await;
    let inner = json!({"metadata": refer_to(&outer)});
    let inner = apply_custom(&server, "example.com", "JobSet", inner).await;
    create_suspended_job(&server, refer_to(&inner)).await;
    expect(&server, "why pi", true, "until JobSet/x resumes").await;
    apply_workload(&server, &outer, "insufficient quota").await;
    expect(&server, "why pi", true, "insufficient quota").await;
}

#[tokio::test]
async fn a_server_without_aggregated_discovery_gives_the_same_resources() {
    let server = TestServer::new().await;
    apply_custom(&server, "example.com", "Widget", json!({})).await;
    let client = server.client.clone();
    let forward_as_plain_json = move |uri: http::Uri| {
        let client = client.clone();
        async move { client.get(uri.path()).await.unwrap().to_string() }
    };
    let router = axum::Router::new().fallback(forward_as_plain_json);
    let older = ApiClient::new(kube::Client::new(router, "default"), Silent);
    let resources = Resources::discover(&server.client).await.unwrap();
    assert!(resources.find("widgets").unwrap().namespaced);
    assert!(!resources.find("no").unwrap().namespaced);
    assert_eq!(resources.0, Resources::discover(&older).await.unwrap().0);
}
