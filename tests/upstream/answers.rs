//! Thousands of objects, valid and not, are created as dry runs on both servers.
//!
//! In: `objects.json`; `differences.txt`, where they are known to differ. Out: a failure for any other difference of code, object, warnings
//! or fields at fault, and for a known one that is gone. Never: compares the words of errors, where upstream prints its types in Go.

use std::collections::BTreeSet;

use futures::{StreamExt, stream};
use http::{Request, header};
use kube::Client;
use serde_json::{Value, json};

use crate::{
    client, difference,
    fixture::Server,
    kubernetes::Kubernetes,
    variants::{Variant, Variants},
};

const REQUESTS_AT_ONCE: usize = 4;
/// Lines of a failure.
const TOLD: usize = 100;

pub async fn compare(upstream: &Kubernetes) {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start_in(&directory.path().join("data"), &["--no-agent"]);
    let clients = [client(&upstream.kubeconfig()).await, client(&server.kubeconfig()).await];
    let objects: Value = serde_json::from_str(include_str!("objects.json")).unwrap();
    let (mut lines, mut requests) = (Vec::new(), 0);
    for (kind, row) in objects["kinds"].as_object().unwrap() {
        let (group, collection) = (row["group"].as_str().unwrap(), row["collection"].as_str().unwrap());
        let variants = variants(&clients[0], &objects, kind).await;
        assert!(variants.len() > 10, "{kind} has no fields");
        requests += variants.len();
        let (clients, path) = (&clients, &format!("/{group}/{collection}?dryRun=All&fieldManager=test"));
        let compared = stream::iter(variants).map(async |variant| {
            let (upstream, ours) = tokio::join!(create(&clients[0], path, &variant.object), create(&clients[1], path, &variant.object));
            let value: String = variant.value.to_string().chars().take(40).collect();
            differences(&upstream, &ours).iter().map(|line| format!("{kind}{} = {value} -> {line}", variant.path)).collect::<Vec<_>>()
        });
        lines.extend(compared.buffered(REQUESTS_AT_ONCE).concat().await);
    }
    let known: Vec<&str> = include_str!("differences.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let gone: Vec<_> = known.iter().filter(|pattern| !lines.iter().any(|line| matches(pattern, line))).collect();
    println!("{requests} objects were sent to both servers; {} differences", lines.len());
    lines.retain(|line| !known.iter().any(|pattern| matches(pattern, line)));
    assert!(lines.is_empty(), "{} differences are not in differences.txt:\n{}", lines.len(), lines[..lines.len().min(TOLD)].join("\n"));
    assert!(gone.is_empty(), "take out of differences.txt what differs no more: {gone:#?}");
}

async fn variants(upstream: &Client, objects: &Value, kind: &str) -> Vec<Variant> {
    let row = &objects["kinds"][kind];
    let request = Request::get(format!("/openapi/v3/{}", row["group"].as_str().unwrap())).body(Vec::new()).unwrap();
    let document: Value = upstream.request(request).await.unwrap();
    let schemas = document["components"]["schemas"].as_object().unwrap();
    let schema = schemas.values().find(|schema| schema["x-kubernetes-group-version-kind"][0]["kind"] == kind).unwrap();
    let skipped = [&objects["skipped"], &row["skipped"]].into_iter().filter_map(Value::as_array).flatten().filter_map(Value::as_str);
    let mut variants = Variants { schemas, valid: &objects["valid"], skipped: skipped.collect(), found: Vec::new() };
    let mut object = row["object"].clone();
    object["metadata"] = json!({"name": "n"});
    variants.visit(schema, &object, "", &|object| object);
    // What only the server writes, and what would make it another kind.
    variants.found.retain(|variant| ![".status", ".kind", ".apiVersion"].iter().any(|field| variant.path.starts_with(field)));
    variants.found
}

struct Answer {
    code: u16,
    body: Value,
    warnings: BTreeSet<String>,
}

async fn create(client: &Client, path: &str, object: &Value) -> Answer {
    let request = Request::post(path).header(header::CONTENT_TYPE, "application/json").body(object.to_string().into_bytes().into());
    let (head, body) = client.send(request.unwrap()).await.unwrap().into_parts();
    let warnings = head.headers.get_all(header::WARNING).iter().map(|warning| warning.to_str().unwrap().to_owned()).collect();
    let mut body: Value = serde_json::from_slice(&body.collect_bytes().await.unwrap()).unwrap();
    // Who owns which field is not compared: upstream counts zeros that nobody wrote.
    body["metadata"].as_object_mut().unwrap().remove("managedFields");
    Answer { code: head.status.as_u16(), body, warnings }
}

fn differences(upstream: &Answer, ours: &Answer) -> Vec<String> {
    let message = |answer: &Answer| difference::shown(answer.body.get("message"));
    // Refused by name (docs/compat.md).
    if ours.code == 422 && ours.body["message"].as_str().unwrap().contains("piecework ") {
        return Vec::new();
    }
    if upstream.code != ours.code {
        return vec![format!("{} upstream, {} here: {}; {}", upstream.code, ours.code, message(upstream), message(ours))];
    }
    let compared = |answer: &Answer| {
        let causes = answer.body["details"]["causes"].as_array().into_iter().flatten();
        let faults: BTreeSet<String> = causes.map(|cause| format!("{} {}", cause["field"], cause["reason"]).replace('"', "")).collect();
        if answer.code == 201 { json!({"object": answer.body, "warnings": answer.warnings}) } else { json!({"faults": faults}) }
    };
    difference::between(&compared(upstream), &compared(ours))
}

/// Whether the line has the parts of the pattern, which ` * ` separates, in their order.
fn matches(pattern: &str, line: &str) -> bool {
    pattern.split(" * ").try_fold(line, |rest, part| rest.split_once(part).map(|(_, rest)| rest)).is_some()
}
