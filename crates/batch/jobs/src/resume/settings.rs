//! Compares the ConfigMaps and Secrets that a rerun is about to apply with those of its server.

use base64::{Engine, prelude::BASE64_STANDARD};
use piecework_client::{path::escape, untyped::Failure};
use serde_json::{Map, Value};

use crate::{sweep::Sweep, verdict::manifests::name_settings};

/// Returns the description and the evidence of each change that `objects` would make.
pub(super) async fn compare(
    sweep: &Sweep,
    objects: &[Value],
) -> Result<Vec<(String, String)>, Failure> {
    let mut changes = Vec::new();
    for object in objects {
        let Some(title) = name_settings(object) else { continue };
        let (kind, name) = title.split_once('/').unwrap_or_default();
        let namespace = object["metadata"]["namespace"].as_str().unwrap_or(&sweep.reader.namespace);
        let path = format!("/api/v1/namespaces/{}/{kind}s/{}", escape(namespace), escape(name));
        let stored = match sweep.reader.client.get(&path).await {
            Err(failure) if matches!(failure.code(), 403 | 404) => continue,
            stored => stored?,
        };
        if read_contents(object) != read_contents(&stored) {
            // The evidence ends up in the Job as a digest, so it must not come from the values.
            let evidence = stored["metadata"]["resourceVersion"].to_string();
            changes.push((format!("{title} has changed"), evidence));
        }
    }
    Ok(changes)
}

/// Returns the entries as a server stores them.
fn read_contents(object: &Value) -> Map<String, Value> {
    let entries = |field: &str| object[field].as_object().cloned().unwrap_or_default();
    let encode = |text: Value| BASE64_STANDARD.encode(text.as_str().unwrap_or_default()).into();
    let encoded = entries("stringData").into_iter().map(|(key, text)| (key, encode(text)));
    entries("data").into_iter().chain(entries("binaryData")).chain(encoded).collect()
}
