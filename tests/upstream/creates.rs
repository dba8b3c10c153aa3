//! Thousands of objects, valid and not, are created as dry runs on both servers.
//!
//! In: `objects.json`; `create_differences.txt`, where they are known to differ. Out: a failure for any other difference of code, object, warnings
//! or fields at fault, and for a known one that is gone. Never: compares the words of errors, where upstream prints its types in Go.

use std::collections::BTreeSet;

use futures::{StreamExt, stream};
use http::{Method, Request, header};
use kube::Client;
use serde_json::{Value, json};

use crate::{
    client, difference,
    fixture::Server,
    kubernetes::Kubernetes,
    variants::{Variant, Variants},
};

pub const REQUESTS_AT_ONCE: usize = 4;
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
        let mut object = row["object"].clone();
        object["metadata"] = json!({"name": "n"});
        let mut variants = variants(&clients[0], &objects, kind, &object, &row["skipped"]).await;
        // What only the server writes.
        variants.retain(|variant| !variant.path.starts_with(".status"));
        requests += variants.len();
        let (clients, path) = (&clients, &format!("/{group}/{collection}?dryRun=All&fieldManager=test"));
        let compared = stream::iter(variants).map(async |variant| {
            let create = |client| send(client, Method::POST, path, &variant.object);
            let (upstream, ours) = tokio::join!(create(&clients[0]), create(&clients[1]));
            lines_of(kind, &variant, &upstream, &ours)
        });
        lines.extend(compared.buffered(REQUESTS_AT_ONCE).concat().await);
    }
    judge(requests, lines, include_str!("create_differences.txt"));
}

/// Fails for a difference that is not `known`, and for a known one that is gone.
pub fn judge(requests: usize, mut lines: Vec<String>, known: &str) {
    let known: Vec<&str> = known.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let gone: Vec<_> = known.iter().filter(|pattern| !lines.iter().any(|line| matches(pattern, line))).collect();
    println!("{requests} objects were sent to both servers; {} differences", lines.len());
    lines.retain(|line| !known.iter().any(|pattern| matches(pattern, line)));
    assert!(lines.is_empty(), "{} differences are not known:\n{}", lines.len(), lines[..lines.len().min(TOLD)].join("\n"));
    assert!(gone.is_empty(), "take out of the known differences what differs no more: {gone:#?}");
}

/// `object` with one field changed, in every way. `skipped`: ends of paths that are left as they are.
pub async fn variants(upstream: &Client, objects: &Value, kind: &str, object: &Value, skipped: &Value) -> Vec<Variant> {
    let request = Request::get(format!("/openapi/v3/{}", objects["kinds"][kind]["group"].as_str().unwrap())).body(Vec::new()).unwrap();
    let document: Value = upstream.request(request).await.unwrap();
    let schemas = document["components"]["schemas"].as_object().unwrap();
    let schema = schemas.values().find(|schema| schema["x-kubernetes-group-version-kind"][0]["kind"] == kind).unwrap();
    let skipped = [&objects["skipped"], skipped].into_iter().filter_map(Value::as_array).flatten().filter_map(Value::as_str);
    let mut variants = Variants { schemas, valid: &objects["valid"], skipped: skipped.collect(), found: Vec::new() };
    variants.visit(schema, object, "", &|object| object);
    // That would be another kind.
    variants.found.retain(|variant| ![".kind", ".apiVersion"].contains(&variant.path.as_str()));
    assert!(variants.found.len() > 10, "{kind} has no fields");
    variants.found
}

pub struct Answer {
    pub code: u16,
    pub body: Value,
    warnings: BTreeSet<String>,
}

pub async fn send(client: &Client, method: Method, path: &str, object: &Value) -> Answer {
    let request = Request::builder().method(method).uri(path).header(header::CONTENT_TYPE, "application/json");
    let (head, body) = client.send(request.body(object.to_string().into_bytes().into()).unwrap()).await.unwrap().into_parts();
    let warnings = head.headers.get_all(header::WARNING).iter().map(|warning| warning.to_str().unwrap().to_owned());
    // Warnings about fields that have no effect here (docs/compat.md) have no upstream counterpart.
    let warnings = warnings.filter(|warning| !warning.contains("piecework ")).collect();
    let mut body: Value = serde_json::from_slice(&body.collect_bytes().await.unwrap()).unwrap();
    // Who owns which field is not compared: upstream counts zeros that nobody wrote.
    body["metadata"].as_object_mut().unwrap().remove("managedFields");
    Answer { code: head.status.as_u16(), body, warnings }
}

/// A line for each difference between the answers to a variant of `what`.
pub fn lines_of(what: &str, variant: &Variant, upstream: &Answer, ours: &Answer) -> Vec<String> {
    let value: String = variant.value.to_string().chars().take(40).collect();
    differences(upstream, ours).iter().map(|line| format!("{what}{} = {value} -> {line}", variant.path)).collect()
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
        if answer.code < 300 { json!({"object": answer.body, "warnings": answer.warnings}) } else { json!({"faults": faults}) }
    };
    difference::between(&compared(upstream), &compared(ours))
}

/// Whether the line has the parts of the pattern, which ` * ` separates, in their order.
fn matches(pattern: &str, line: &str) -> bool {
    pattern.split(" * ").try_fold(line, |rest, part| rest.split_once(part).map(|(_, rest)| rest)).is_some()
}
