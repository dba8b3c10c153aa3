//! Regression tests for requests that could crash the server, exhaust its memory or store
//! unreadable objects. Amplification is detected through the response size.

use k8s_openapi::api::{
    core::v1::{Pod, Service},
    policy::v1::PodDisruptionBudget,
};

use super::*;
use crate::storage::keys::MAX_OBJECT_BYTES;

const JSON_PATCH: [(&str, &str); 1] = [("content-type", "application/json-patch+json")];
const APPLY: [(&str, &str); 1] = [("content-type", "application/apply-patch+yaml")];

fn repeat(count: usize, item: Value) -> Value {
    Value::Array(vec![item; count])
}

fn modify(mut object: Value, change: impl FnOnce(&mut Value)) -> Value {
    change(&mut object);
    object
}

#[tokio::test]
async fn rejects_excessive_nesting() {
    let server = server().await;
    server.post(CONFIGMAPS, &configmap("c", json!({}))).await.expect(201);
    let doubling = (0..18).map(
        |step| json!({"op": "copy", "from": "/x", "path": format!("/x{}", "/0".repeat(1 << step))}),
    );
    let doubling: Vec<Value> =
        [json!({"op": "add", "path": "/x", "value": []})].into_iter().chain(doubling).collect();
    let deep = (0..90).fold(json!({}), |inner, _| json!({"f:a": inner}));
    let owners =
        json!([{"op": "replace", "path": "/metadata/managedFields/0/fieldsV1", "value": deep}]);
    for patch in [Value::Array(doubling), owners] {
        let reply =
            server.send("PATCH", &format!("{CONFIGMAPS}/c"), &JSON_PATCH, patch.to_string()).await;
        assert!(
            reply.code / 100 == 4 && reply.text.contains(" deep"),
            "{} {:.300}",
            reply.code,
            reply.text
        );
    }
}

#[tokio::test]
async fn stored_objects_are_readable_by_typed_clients() {
    let server = server().await;
    let early = modify(job("j"), |job| {
        job["spec"]["template"]["metadata"] =
            json!({"creationTimestamp": "0000-01-01T00:00:00+01:00"})
    });
    server.post(JOBS, &early).await.expect(400);

    server.post(PODS, &pod("p")).await.expect(201);
    for (metadata, code) in [
        (json!({"annotations": {"a": 1}}), 400),
        (json!({"labels": {"a": "no label"}}), 422),
        (json!({}), 201),
    ] {
        server
            .post(
                &format!("{PODS}/p/binding"),
                &json!({"metadata": metadata, "target": {"name": "n"}}),
            )
            .await
            .expect(code);
    }
    serde_json::from_slice::<Pod>(&server.get(&format!("{PODS}/p")).await.bytes).unwrap();

    let undated_conditions = json!([{"type": "A", "status": "True", "reason": "R", "message": ""}]);
    let services = "/api/v1/namespaces/default/services";
    server
        .post(services, &json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}]}}))
        .await
        .expect(201);
    let reply = server
        .merge(
            &format!("{services}/s/status"),
            &json!({"status": {"conditions": undated_conditions}}),
        )
        .await;
    assert!(
        serde_json::from_slice::<Service>(&reply.bytes)
            .unwrap()
            .status
            .unwrap()
            .conditions
            .is_some()
    );

    let budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    server.post(budgets, &json!({"metadata": {"name": "b"}})).await.expect(201);
    let status = json!({
        "status": {
            "conditions": undated_conditions,
            "disruptedPods": {"p": "0001-01-01T00:00:00Z"},
        },
    });
    let reply = server.merge(&format!("{budgets}/b/status"), &status).await;
    assert!(
        serde_json::from_slice::<PodDisruptionBudget>(&reply.bytes)
            .unwrap()
            .status
            .unwrap()
            .conditions
            .is_some()
    );
}

#[tokio::test]
async fn validation_errors_do_not_amplify_input() {
    let server = server().await;
    let long = "a".repeat(100_000);
    let same_paths = json!({"name": long, "items": repeat(1000, json!({"key": "k", "path": "p"}))});
    let term = json!({
        "topologyKey": "t",
        "labelSelector": {},
        "matchLabelKeys": repeat(1000, json!("a")),
    });
    let expression = json!({"key": long, "operator": "In", "values": repeat(1000, json!("!"))});
    let request = json!({
        "request": "",
        "usages": ["any"],
        "signerName": format!("a.b/{}", ".".repeat(10_000)),
    });
    let with_spec = |object: Value, field: &str, value: Value| {
        modify(object, |object| object["spec"][field] = value)
    };
    let with_affinity = with_spec(
        pod("p"),
        "affinity",
        json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}),
    );
    let mut replies = Vec::new();
    for (path, object) in [
        (
            PODS,
            with_spec(
                pod("p"),
                "volumes",
                json!([{"name": "v", "projected": {"sources": [{"configMap": same_paths}]}}]),
            ),
        ),
        (PODS, modify(with_affinity, |pod| pod["metadata"]["labels"] = json!({"a": long}))),
        (PODS, with_spec(pod("p"), "tolerations", repeat(90_000, json!({"key": "!"})))),
        (PODS, with_spec(pod("p"), "containers", repeat(200_000, json!({})))),
        (JOBS, with_spec(job("j"), "selector", json!({"matchExpressions": [expression]}))),
        (
            "/apis/certificates.k8s.io/v1/certificatesigningrequests",
            json!({"metadata": {"name": "r"}, "spec": request}),
        ),
        (&format!("{CONFIGMAPS}?fieldManager={}", "%01".repeat(3000)), configmap("c", json!({}))),
    ] {
        replies.push(server.post(path, &object).await);
    }
    let keyless =
        with_spec(pod("p"), "containers", json!([{"name": long, "env": repeat(1000, json!({}))}]));
    replies.push(
        server
            .send("PATCH", &format!("{PODS}/p?fieldManager=m"), &APPLY, keyless.to_string())
            .await,
    );
    for (row, reply) in replies.iter().enumerate() {
        assert!(
            reply.code >= 400 && reply.bytes.len() < 8 << 20,
            "row {row}: {}, {} bytes",
            reply.code,
            reply.bytes.len()
        );
    }
}

#[tokio::test]
async fn aliases_and_patches_respect_size_limits() {
    let server = server().await;
    let megabyte = "a".repeat(1 << 20);
    let aliased = format!(
        "metadata: {{name: p}}\n\
         spec: {{containers: [{{name: c, image: i, args: [&a {megabyte}, *a, *a, *a]}}]}}"
    );
    server.send("POST", PODS, &[("content-type", "application/yaml")], aliased).await.expect(400);

    let templates = "/api/v1/namespaces/default/podtemplates";
    let template = json!({
        "metadata": {"name": "t"},
        "template": {"spec": {"containers": [{"name": "c", "image": "i", "args": ["a"]}]}},
    });
    server.post(templates, &template).await.expect(201);
    let append =
        json!([{"op": "add", "path": "/template/spec/containers/0/args/-", "value": megabyte}])
            .to_string();
    for megabytes in 1..=MAX_OBJECT_BYTES >> 20 {
        let code =
            server.send("PATCH", &format!("{templates}/t"), &JSON_PATCH, append.clone()).await.code;
        assert_eq!(code, if megabytes << 20 < MAX_OBJECT_BYTES { 200 } else { 413 });
    }
    let duplicates =
        json!({"template": {"spec": {"containers": repeat(100, json!({"name": "c"}))}}})
            .to_string();
    server
        .send(
            "PATCH",
            &format!("{templates}/t"),
            &[("content-type", "application/strategic-merge-patch+json")],
            duplicates,
        )
        .await
        .expect(400);
}

/// The request is authorized while the Pod does not exist, and its body arrives after the Pod is
/// created.
#[tokio::test]
async fn slow_node_request_cannot_modify_another_nodes_pod() {
    let server = server().await;
    let node = server.api.in_process_router(Identity::new("system:node:a", &["system:nodes"]));
    let rows = [
        ("PATCH", "/status", r#"{"status": {"phase": "Succeeded"}}"#),
        ("DELETE", "", "{}"),
        ("POST", "/eviction", "{}"),
    ];
    for (number, (method, subresource, body)) in rows.into_iter().enumerate() {
        let name = format!("p{number}");
        let admin = server.admin.clone();
        let victim = modify(pod(&name), |pod| pod["spec"]["nodeName"] = json!("b"));
        let delayed_body = futures::stream::once(async move {
            call(
                &admin,
                request("POST", PODS, &[("content-type", "application/json")], victim.to_string()),
            )
            .await
            .expect(201);
            Ok::<_, std::io::Error>(body)
        });
        let media =
            if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        let reply = call(
            &node,
            request(
                method,
                &format!("{PODS}/{name}{subresource}"),
                &[("content-type", media)],
                Body::from_stream(delayed_body),
            ),
        )
        .await;
        assert!(
            reply.code == 403 && reply.text.contains("set to itself"),
            "{method}: {}",
            reply.text
        );
    }
}
