//! Sends thousands of valid and invalid dry-run creates, derived from `objects.json`, to both
//! servers.
//!
//! Status codes, objects, warnings and error causes must match, except for the entries of
//! `create_differences.txt`. Error messages are not compared, because upstream's contain Go type
//! names.

use std::collections::BTreeSet;

use futures::{StreamExt, stream};
use http::{Method, Request, header};
use kube::Client;
use piecework_fixture::{Server, kubernetes::Kubernetes};
use serde_json::{Value, json};

use super::{
    build_client, difference,
    variants::{Variant, VariantCollector},
};

/// The number of requests in flight to each server.
pub const CONCURRENT_REQUESTS: usize = 4;
/// The maximum number of differences in a failure message.
const MAX_REPORTED: usize = 100;

/// Sends every create to `upstream` and to a new piecework server, and compares the responses.
pub async fn compare(upstream: &Kubernetes) {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start_in(&directory.path().join("data"), &["--no-agent"]);
    let clients =
        [build_client(&upstream.kubeconfig()).await, build_client(&server.kubeconfig()).await];
    let objects: Value = serde_json::from_str(include_str!("objects.json")).unwrap();
    let mut lines = Vec::new();
    let mut requests = 0;
    for (kind, row) in objects["kinds"].as_object().unwrap() {
        let group = row["group"].as_str().unwrap();
        let collection = row["collection"].as_str().unwrap();
        let mut object = row["object"].clone();
        object["metadata"] = json!({"name": "n"});
        let mut variants =
            generate_variants(&clients[0], &objects, kind, &object, &row["skipped"]).await;
        // Only the server writes the status.
        variants.retain(|variant| !variant.path.starts_with(".status"));
        requests += variants.len();
        let clients = &clients;
        let path = &format!("/{group}/{collection}?dryRun=All&fieldManager=test");
        let compared = stream::iter(variants).map(async |variant| {
            let create = |client| send(client, Method::POST, path, &variant.object);
            let (upstream, ours) = tokio::join!(create(&clients[0]), create(&clients[1]));
            describe_differences(kind, &variant, &upstream, &ours)
        });
        lines.extend(compared.buffered(CONCURRENT_REQUESTS).concat().await);
    }
    assert_known_differences(requests, lines, include_str!("create_differences.txt"));
}

/// Asserts that every difference is listed in `known`, and that no entry of `known` is stale.
pub fn assert_known_differences(requests: usize, mut lines: Vec<String>, known: &str) {
    let known: Vec<&str> =
        known.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let stale: Vec<_> = known
        .iter()
        .filter(|pattern| !lines.iter().any(|line| matches_pattern(pattern, line)))
        .collect();
    println!("{requests} objects were sent to both servers; {} differences", lines.len());
    lines.retain(|line| !known.iter().any(|pattern| matches_pattern(pattern, line)));
    assert!(
        lines.is_empty(),
        "{} unexpected differences:\n{}",
        lines.len(),
        lines[..lines.len().min(MAX_REPORTED)].join("\n")
    );
    assert!(stale.is_empty(), "remove these stale entries from the known differences: {stale:#?}");
}

/// Returns all single-field variants of `object`, except for paths that end with an entry of
/// `skipped`.
pub async fn generate_variants(
    upstream: &Client,
    objects: &Value,
    kind: &str,
    object: &Value,
    skipped: &Value,
) -> Vec<Variant> {
    let request =
        Request::get(format!("/openapi/v3/{}", objects["kinds"][kind]["group"].as_str().unwrap()))
            .body(Vec::new())
            .unwrap();
    let document: Value = upstream.request(request).await.unwrap();
    let schemas = document["components"]["schemas"].as_object().unwrap();
    let schema = schemas
        .values()
        .find(|schema| schema["x-kubernetes-group-version-kind"][0]["kind"] == kind)
        .unwrap();
    let skipped = [&objects["skipped"], skipped]
        .into_iter()
        .filter_map(Value::as_array)
        .flatten()
        .filter_map(Value::as_str);
    let mut variants = VariantCollector {
        schemas,
        valid: &objects["valid"],
        skipped: skipped.collect(),
        collected: Vec::new(),
    };
    variants.visit(schema, object, "", &|object| object);
    // Changing these would select another kind.
    variants.collected.retain(|variant| ![".kind", ".apiVersion"].contains(&variant.path.as_str()));
    assert!(variants.collected.len() > 10, "{kind} has no fields");
    variants.collected
}

/// The parts of a response that are compared.
pub struct ApiResponse {
    pub code: u16,
    pub body: Value,
    warnings: BTreeSet<String>,
}

/// Sends `object` as JSON. The response is stripped of managed fields and piecework-specific
/// warnings.
pub async fn send(client: &Client, method: Method, path: &str, object: &Value) -> ApiResponse {
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(header::CONTENT_TYPE, "application/json");
    let (head, body) = client
        .send(request.body(object.to_string().into_bytes().into()).unwrap())
        .await
        .unwrap()
        .into_parts();
    let warnings = head
        .headers
        .get_all(header::WARNING)
        .iter()
        .map(|warning| warning.to_str().unwrap().to_owned());
    // Warnings about fields that have no effect here (docs/reference/compat.md) have no upstream
    // counterpart.
    let warnings = warnings.filter(|warning| !warning.contains("piecework ")).collect();
    let mut body: Value = serde_json::from_slice(&body.collect_bytes().await.unwrap()).unwrap();
    // Field ownership is not compared, because upstream also records zero values that the client
    // never sent.
    body["metadata"].as_object_mut().unwrap().remove("managedFields");
    remove_submitter(&mut body["metadata"]);
    ApiResponse { code: head.status.as_u16(), body, warnings }
}

/// Removes the one annotation that piecework adds to ordinary objects (docs/spec/usage.md).
pub fn remove_submitter(metadata: &mut Value) {
    if let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut)
        && annotations.remove("piecework.dev/submitter").is_some()
        && annotations.is_empty()
    {
        metadata.as_object_mut().unwrap().remove("annotations");
    }
}

/// Returns one line per difference between the two responses to a variant.
pub fn describe_differences(
    label: &str,
    variant: &Variant,
    upstream: &ApiResponse,
    ours: &ApiResponse,
) -> Vec<String> {
    let value: String = variant.value.to_string().chars().take(40).collect();
    diff_responses(upstream, ours)
        .iter()
        .map(|line| format!("{label}{} = {value} -> {line}", variant.path))
        .collect()
}

fn diff_responses(upstream: &ApiResponse, ours: &ApiResponse) -> Vec<String> {
    let message = |response: &ApiResponse| difference::format_value(response.body.get("message"));
    if upstream.code != ours.code {
        return vec![format!(
            "{} upstream, {} here: {}; {}",
            upstream.code,
            ours.code,
            message(upstream),
            message(ours)
        )];
    }
    let to_comparable = |response: &ApiResponse| {
        let causes = response.body["details"]["causes"].as_array().into_iter().flatten();
        let field_errors: BTreeSet<String> = causes
            .map(|cause| format!("{} {}", cause["field"], cause["reason"]).replace('"', ""))
            .collect();
        if response.code < 300 {
            json!({"object": response.body, "warnings": response.warnings})
        } else {
            json!({"fieldErrors": field_errors})
        }
    };
    difference::compare(&to_comparable(upstream), &to_comparable(ours))
}

/// Returns whether `line` contains the parts of `pattern`, separated by ` * `, in order.
fn matches_pattern(pattern: &str, line: &str) -> bool {
    pattern
        .split(" * ")
        .try_fold(line, |rest, part| rest.split_once(part).map(|(_, rest)| rest))
        .is_some()
}
