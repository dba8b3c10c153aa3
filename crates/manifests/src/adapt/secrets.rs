//! `--secret NAME=ENVFILE`: adds a Secret to the manifest.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::Read,
    path::Path,
};

use serde_json::{Value, json};

use super::objects::add_object;
use crate::{
    document::Document,
    fields::{get_name, get_namespace},
};

/// The size limit of a Secret in Kubernetes.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Adds the Secret to each namespace in which an object mentions it, or else to `namespace`. It
/// replaces the manifest's Secret of that name.
pub(super) fn add(
    documents: &mut Vec<Document>,
    name: &str,
    path: &Path,
    namespace: &str,
) -> Result<Vec<String>, String> {
    let data = parse_env_file(&read_file(path)?)?;
    let is_replaced = |object: &Value| object["kind"] == "Secret" && get_name(object) == name;
    let mut namespaces: BTreeSet<String> = documents
        .iter()
        .filter(|each| is_replaced(&each.object) || refers_to_secret(&each.object, name, false))
        .map(|each| get_namespace(&each.object, namespace).to_owned())
        .collect();
    let keys = Vec::from_iter(data.keys().map(String::as_str)).join(", ");
    let mut change = format!("Secret {name}: read {keys} from {}", path.display());
    if namespaces.is_empty() {
        namespaces.insert(namespace.to_owned());
        change += "; no object in the manifest refers to it";
    }
    if documents.extract_if(.., |each| is_replaced(&each.object)).count() > 0 {
        change += ", replacing the one in the manifest";
    }
    let is_pull_secret = data.contains_key(".dockerconfigjson");
    for namespace in namespaces {
        let secret = json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {"name": name, "namespace": namespace},
            "type": if is_pull_secret { "kubernetes.io/dockerconfigjson" } else { "Opaque" },
            "stringData": data,
        });
        add_object(documents, secret);
    }
    Ok(vec![change])
}

/// Looks for `name` below any field that is named after Secrets, such as `secretKeyRef`.
fn refers_to_secret(value: &Value, name: &str, is_in_reference: bool) -> bool {
    match value {
        Value::Object(fields) => fields.iter().any(|(key, field)| {
            let is_reference = key.to_ascii_lowercase().contains("secret");
            refers_to_secret(field, name, is_reference || (is_in_reference && key == "name"))
        }),
        Value::Array(items) => {
            items.iter().any(|item| refers_to_secret(item, name, is_in_reference))
        }
        _ => is_in_reference && value == name,
    }
}

fn read_file(path: &Path) -> Result<String, String> {
    let text = File::open(path)
        .and_then(|file| std::io::read_to_string(file.take(MAX_FILE_BYTES + 1)))
        .map_err(|error| format!("failed to read the file: {error}"))?;
    if text.len() as u64 > MAX_FILE_BYTES {
        return Err("the file exceeds the 1 MiB that a Secret can hold".into());
    }
    Ok(text)
}

/// Parses `KEY=VALUE` lines. As with `kubectl create secret --from-env-file`, values are literal.
/// Errors never quote an invalid line, since it may be part of a secret.
pub(super) fn parse_env_file(text: &str) -> Result<BTreeMap<String, String>, String> {
    let is_key = |key: &str| {
        !key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
    };
    let mut data = BTreeMap::new();
    for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
        let line = line.trim_start();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let Some((key, value)) = line.split_once('=').filter(|(key, _)| is_key(key)) else {
            return Err(format!(
                "line {number}: expected KEY=VALUE, with a key of letters, digits, '-', '_' or '.'"
            ));
        };
        if data.insert(key.to_owned(), value.to_owned()).is_some() {
            return Err(format!("line {number}: {key} is set twice; remove one"));
        }
    }
    if data.is_empty() {
        return Err("the file has no KEY=VALUE lines".into());
    }
    Ok(data)
}
