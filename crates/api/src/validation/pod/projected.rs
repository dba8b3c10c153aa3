//! Rules of projected and downwardAPI volumes (spec/jobs.md 9.10).
//!
//! In: the source. Out: field errors. Never: rules of sources that `supported` refuses.

use super::{
    environment,
    volume::{file_path, key_to_path, mode},
};
use crate::{
    status::FieldError,
    validation::meta::fields::{list, present, text},
};
use piecework_json::Value;
use std::collections::BTreeSet;

/// Shortest and longest validity of a token in a volume, in seconds.
const TOKEN_SECONDS: (i64, i64) = (600, 1 << 32);
const SOURCES: &[&str] = &["secret", "configMap", "downwardAPI", "serviceAccountToken", "clusterTrustBundle", "podCertificate"];
/// Pod fields that may become files; labels and annotations with a key in brackets come on top.
const POD_FIELDS: &[&str] = &["metadata.annotations", "metadata.labels", "metadata.name", "metadata.namespace", "metadata.uid"];

/// A downwardAPI volume. Upstream names the volume in errors about its items.
pub fn downward_api(source: &Value, path: &str, errors: &mut Vec<FieldError>) {
    mode(source, path, "defaultMode", errors);
    for item in list(source, "items") {
        downward_file(item, path, errors);
    }
}

/// A projected volume: every source, and that no two write one file.
pub fn all(projected: &Value, path: &str, errors: &mut Vec<FieldError>) {
    mode(projected, path, "defaultMode", errors);
    let mut paths = BTreeSet::new();
    // A path that was written already is shown by the object that it comes from.
    let mut written = |item: &Value, shown: &str, errors: &mut Vec<FieldError>| {
        let target = text(item, "path");
        if !target.is_empty() && !paths.insert(target.to_owned()) {
            errors.push(FieldError::invalid(path, &*crate::status::shortened(shown), "conflicting duplicate paths"));
        }
    };
    for (index, source) in list(projected, "sources").iter().enumerate() {
        let at = format!("{path}.sources[{index}]");
        let given: Vec<&str> = SOURCES.iter().copied().filter(|field| present(source, field)).collect();
        for field in &given {
            let (part, at) = (&source[*field], format!("{at}.{field}"));
            match *field {
                "secret" | "configMap" => {
                    let name = text(part, "name");
                    if name.is_empty() {
                        errors.push(FieldError::required(format!("{at}.name"), ""));
                    }
                    for (index, item) in list(part, "items").iter().enumerate() {
                        key_to_path(item, &format!("{at}.items[{index}]"), errors);
                        written(item, name, errors);
                    }
                }
                "downwardAPI" => {
                    for item in list(part, "items") {
                        downward_file(item, &at, errors);
                        written(item, text(item, "path"), errors);
                    }
                }
                "serviceAccountToken" => token(part, &at, path, errors),
                _ => {}
            }
        }
        if given.len() > 1 {
            errors.push(FieldError::forbidden(at, "may not specify more than 1 volume type per source"));
        }
    }
}

/// Upstream names the volume, not the source, in errors about the token's path.
fn token(token: &Value, path: &str, volume: &str, errors: &mut Vec<FieldError>) {
    let seconds = token["expirationSeconds"].as_i64();
    let field = format!("{path}.expirationSeconds");
    if let Some(seconds) = seconds.filter(|seconds| *seconds < TOKEN_SECONDS.0) {
        errors.push(FieldError::invalid(field, seconds, "may not specify a duration less than 10 minutes"));
    } else if let Some(seconds) = seconds.filter(|seconds| *seconds > TOKEN_SECONDS.1) {
        errors.push(FieldError::invalid(field, seconds, "may not specify a duration larger than 2^32 seconds"));
    }
    file_path(token, volume, errors);
}

fn downward_file(item: &Value, path: &str, errors: &mut Vec<FieldError>) {
    file_path(item, path, errors);
    if present(item, "fieldRef") {
        environment::pod_field(&item["fieldRef"], POD_FIELDS, &format!("{path}.fieldRef"), errors);
        if present(item, "resourceFieldRef") {
            errors.push(FieldError::invalid(path, "resource", "fieldRef and resourceFieldRef can not be specified simultaneously"));
        }
    } else if present(item, "resourceFieldRef") {
        environment::resource(&item["resourceFieldRef"], true, &format!("{path}.resourceFieldRef"), errors);
    } else {
        errors.push(FieldError::required(path, "one of fieldRef and resourceFieldRef is required"));
    }
    mode(item, path, "mode", errors);
}

#[cfg(test)]
mod tests {
    use super::*;
    use piecework_json::json;

    fn check(volume: Value) -> String {
        let mut errors = vec![];
        match volume.get("projected") {
            Some(source) => all(source, "p", &mut errors),
            None => downward_api(&volume["downwardAPI"], "d", &mut errors),
        }
        errors.iter().map(|error| error.path.as_str()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn table_of_volumes() {
        let field = |path: &str, field: &str| json!({"path": path, "fieldRef": {"fieldPath": field}});
        let sources = |sources: Value| json!({"projected": {"sources": sources}});
        let cases = [
            (sources(json!([{"serviceAccountToken": {"path": "token", "expirationSeconds": 3607}}, {"configMap": {"name": "c"}}])), ""),
            (
                sources(json!([{"serviceAccountToken": {"path": "token", "expirationSeconds": 599}}])),
                "p.sources[0].serviceAccountToken.expirationSeconds",
            ),
            (sources(json!([{"serviceAccountToken": {"path": "../token"}}])), "p.path"),
            (sources(json!([{"serviceAccountToken": {}}])), "p.path"),
            (sources(json!([{}])), ""),
            (sources(json!([{"secret": {"name": "s"}, "configMap": {"name": "c"}}])), "p.sources[0]"),
            (sources(json!([{"secret": {}}])), "p.sources[0].secret.name"),
            (
                sources(
                    json!([{"secret": {"name": "s", "items": [{"key": "k", "path": "f"}]}}, {"configMap": {"name": "c", "items": [{"key": "k", "path": "f"}]}}]),
                ),
                "p",
            ),
            (sources(json!([{"downwardAPI": {"items": [field("n", "metadata.namespace")]}}])), ""),
            (json!({"projected": {"defaultMode": 1000, "sources": []}}), "p.defaultMode"),
            (json!({"downwardAPI": {"items": [field("l", "metadata.labels"), field("k", "metadata.labels['a']")]}}), ""),
            (json!({"downwardAPI": {"items": [field("l", "spec.nodeName")]}}), "d.fieldRef.fieldPath"),
            (json!({"downwardAPI": {"items": [{"path": "x"}]}}), "d"),
            (
                json!({"downwardAPI": {"items": [{"path": "x", "resourceFieldRef": {"resource": "limits.cpu"}}]}}),
                "d.resourceFieldRef.containerName",
            ),
        ];
        for (volume, expected) in cases {
            assert_eq!(check(volume.clone()), expected, "{volume}");
        }
    }
}
