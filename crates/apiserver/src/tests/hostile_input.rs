//! Requests that once ended the process, filled its memory, or left an object that nobody could read. What multiplies shows in the size of
//! the answer.

use k8s_openapi::api::{
    core::v1::{Pod, Service},
    policy::v1::PodDisruptionBudget,
};

use super::*;
use crate::storage::keys::MAX_OBJECT_BYTES;

const JSON_PATCH: [(&str, &str); 1] = [("content-type", "application/json-patch+json")];
const APPLY: [(&str, &str); 1] = [("content-type", "application/apply-patch+yaml")];

fn many(count: usize, item: Value) -> Value {
    Value::Array(vec![item; count])
}

fn changed(mut object: Value, change: impl FnOnce(&mut Value)) -> Value {
    change(&mut object);
    object
}

#[tokio::test]
async fn nothing_is_nested_deeper_than_can_be_read() {
    let server = server().await;
    server.post(CONFIGMAPS, &configmap("c", json!({}))).await.expect(201);
    let doubling = (0..18).map(|step| json!({"op": "copy", "from": "/x", "path": format!("/x{}", "/0".repeat(1 << step))}));
    let doubling: Vec<Value> = [json!({"op": "add", "path": "/x", "value": []})].into_iter().chain(doubling).collect();
    let deep = (0..90).fold(json!({}), |inner, _| json!({"f:a": inner}));
    let owners = json!([{"op": "replace", "path": "/metadata/managedFields/0/fieldsV1", "value": deep}]);
    for patch in [Value::Array(doubling), owners] {
        let reply = server.send("PATCH", &format!("{CONFIGMAPS}/c"), &JSON_PATCH, patch.to_string()).await;
        assert!(reply.code / 100 == 4 && reply.text.contains(" deep"), "{} {:.300}", reply.code, reply.text);
    }
}

#[tokio::test]
async fn typed_clients_read_whatever_is_stored() {
    let server = server().await;
    let early = changed(job("j"), |job| job["spec"]["template"]["metadata"] = json!({"creationTimestamp": "0000-01-01T00:00:00+01:00"}));
    server.post(JOBS, &early).await.expect(400);

    server.post(PODS, &pod("p")).await.expect(201);
    for (metadata, code) in [(json!({"annotations": {"a": 1}}), 400), (json!({"labels": {"a": "no label"}}), 422), (json!({}), 201)] {
        server.post(&format!("{PODS}/p/binding"), &json!({"metadata": metadata, "target": {"name": "n"}})).await.expect(code);
    }
    serde_json::from_slice::<Pod>(&server.get(&format!("{PODS}/p")).await.bytes).unwrap();

    let timeless = json!([{"type": "A", "status": "True", "reason": "R", "message": ""}]);
    let services = "/api/v1/namespaces/default/services";
    server.post(services, &json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}]}})).await.expect(201);
    let reply = server.merge(&format!("{services}/s/status"), &json!({"status": {"conditions": timeless}})).await;
    assert!(serde_json::from_slice::<Service>(&reply.bytes).unwrap().status.unwrap().conditions.is_some());

    let budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    server.post(budgets, &json!({"metadata": {"name": "b"}})).await.expect(201);
    let status = json!({"status": {"conditions": timeless, "disruptedPods": {"p": "0001-01-01T00:00:00Z"}}});
    let reply = server.merge(&format!("{budgets}/b/status"), &status).await;
    assert!(serde_json::from_slice::<PodDisruptionBudget>(&reply.bytes).unwrap().status.unwrap().conditions.is_some());
}

#[tokio::test]
async fn faults_do_not_multiply_what_was_sent() {
    let server = server().await;
    let long = "a".repeat(100_000);
    let same_paths = json!({"name": long, "items": many(1000, json!({"key": "k", "path": "p"}))});
    let term = json!({"topologyKey": "t", "labelSelector": {}, "matchLabelKeys": many(1000, json!("a"))});
    let expression = json!({"key": long, "operator": "In", "values": many(1000, json!("!"))});
    let request = json!({"request": "", "usages": ["any"], "signerName": format!("a.b/{}", ".".repeat(10_000))});
    let with_spec = |object: Value, field: &str, value: Value| changed(object, |object| object["spec"][field] = value);
    let near = with_spec(pod("p"), "affinity", json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}));
    let mut replies = Vec::new();
    for (path, object) in [
        (PODS, with_spec(pod("p"), "volumes", json!([{"name": "v", "projected": {"sources": [{"configMap": same_paths}]}}]))),
        (PODS, changed(near, |pod| pod["metadata"]["labels"] = json!({"a": long}))),
        (PODS, with_spec(pod("p"), "tolerations", many(90_000, json!({"key": "!"})))),
        (PODS, with_spec(pod("p"), "containers", many(200_000, json!({})))),
        (JOBS, with_spec(job("j"), "selector", json!({"matchExpressions": [expression]}))),
        ("/apis/certificates.k8s.io/v1/certificatesigningrequests", json!({"metadata": {"name": "r"}, "spec": request})),
        (&format!("{CONFIGMAPS}?fieldManager={}", "%01".repeat(3000)), configmap("c", json!({}))),
    ] {
        replies.push(server.post(path, &object).await);
    }
    let keyless = with_spec(pod("p"), "containers", json!([{"name": long, "env": many(1000, json!({}))}]));
    replies.push(server.send("PATCH", &format!("{PODS}/p?fieldManager=m"), &APPLY, keyless.to_string()).await);
    for (row, reply) in replies.iter().enumerate() {
        assert!(reply.code >= 400 && reply.bytes.len() < 8 << 20, "row {row}: {}, {} bytes", reply.code, reply.bytes.len());
    }
}

#[tokio::test]
async fn neither_aliases_nor_patches_make_an_object_of_any_size() {
    let server = server().await;
    let megabyte = "a".repeat(1 << 20);
    let aliased = format!("metadata: {{name: p}}\nspec: {{containers: [{{name: c, image: i, args: [&a {megabyte}, *a, *a, *a]}}]}}");
    server.send("POST", PODS, &[("content-type", "application/yaml")], aliased).await.expect(400);

    let templates = "/api/v1/namespaces/default/podtemplates";
    let template = json!({"metadata": {"name": "t"}, "template": {"spec": {"containers": [{"name": "c", "image": "i", "args": ["a"]}]}}});
    server.post(templates, &template).await.expect(201);
    let more = json!([{"op": "add", "path": "/template/spec/containers/0/args/-", "value": megabyte}]).to_string();
    for megabytes in 1..=MAX_OBJECT_BYTES >> 20 {
        let code = server.send("PATCH", &format!("{templates}/t"), &JSON_PATCH, more.clone()).await.code;
        assert_eq!(code, if megabytes << 20 < MAX_OBJECT_BYTES { 200 } else { 413 });
    }
    let again = json!({"template": {"spec": {"containers": many(100, json!({"name": "c"}))}}}).to_string();
    server.send("PATCH", &format!("{templates}/t"), &[("content-type", "application/strategic-merge-patch+json")], again).await.expect(400);
}

/// It is allowed while there is no such Pod, and sends its body when there is one.
#[tokio::test]
async fn a_node_that_sends_slowly_gets_no_other_nodes_pod() {
    let server = server().await;
    let node = server.api.in_process(Identity::new("system:node:a", &["system:nodes"]));
    let rows = [("PATCH", "/status", r#"{"status": {"phase": "Succeeded"}}"#), ("DELETE", "", "{}"), ("POST", "/eviction", "{}")];
    for (number, (method, part, body)) in rows.into_iter().enumerate() {
        let name = format!("p{number}");
        let (admin, victim) = (server.admin.clone(), changed(pod(&name), |pod| pod["spec"]["nodeName"] = json!("b")));
        let late = futures::stream::once(async move {
            call(&admin, request("POST", PODS, &[("content-type", "application/json")], victim.to_string())).await.expect(201);
            Ok::<_, std::io::Error>(body)
        });
        let media = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        let reply =
            call(&node, request(method, &format!("{PODS}/{name}{part}"), &[("content-type", media)], Body::from_stream(late))).await;
        assert!(reply.code == 403 && reply.text.contains("set to itself"), "{method}: {}", reply.text);
    }
}
