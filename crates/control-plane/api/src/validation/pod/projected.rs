//! Validates projected and downwardAPI volumes (spec/jobs.md 9.10).

use std::collections::BTreeSet;

use piecework_json::Value;

use super::environment;
use crate::{
    status::FieldError,
    validation::{
        meta::fields::{is_present, list, text},
        volume_source::{validate_file_path, validate_key_to_path, validate_mode},
    },
};

/// Minimum and maximum lifetime of a projected token.
const TOKEN_SECONDS: (i64, i64) = (600, 1 << 32);
const SOURCES: &[&str] = &[
    "secret",
    "configMap",
    "downwardAPI",
    "serviceAccountToken",
    "clusterTrustBundle",
    "podCertificate",
];
/// Pod fields available as files, in addition to individual labels and annotations.
const POD_FIELDS: &[&str] = &[
    "metadata.annotations",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
];

/// Validates a downwardAPI volume. As upstream, item errors use the volume's path.
pub fn validate_downward_api(source: &Value, path: &str, errors: &mut Vec<FieldError>) {
    validate_mode(source, path, "defaultMode", errors);
    for item in list(source, "items") {
        validate_downward_file(item, path, errors);
    }
}

/// Validates a projected volume's sources and rejects duplicate file paths.
pub fn validate(projected: &Value, path: &str, errors: &mut Vec<FieldError>) {
    validate_mode(projected, path, "defaultMode", errors);
    let mut paths = BTreeSet::new();
    // A duplicate path is reported with the name of its source.
    let mut record_path = |item: &Value, label: &str, errors: &mut Vec<FieldError>| {
        let target = text(item, "path");
        if !target.is_empty() && !paths.insert(target.to_owned()) {
            errors.push(FieldError::invalid(
                path,
                &*crate::status::abbreviate(label),
                "conflicting duplicate paths",
            ));
        }
    };
    for (index, source) in list(projected, "sources").iter().enumerate() {
        let source_path = format!("{path}.sources[{index}]");
        let specified: Vec<&str> =
            SOURCES.iter().copied().filter(|field| is_present(source, field)).collect();
        for field in &specified {
            let part = &source[*field];
            let source_path = format!("{source_path}.{field}");
            match *field {
                "secret" | "configMap" => {
                    let name = text(part, "name");
                    if name.is_empty() {
                        errors.push(FieldError::required(format!("{source_path}.name"), ""));
                    }
                    for (index, item) in list(part, "items").iter().enumerate() {
                        validate_key_to_path(
                            item,
                            &format!("{source_path}.items[{index}]"),
                            errors,
                        );
                        record_path(item, name, errors);
                    }
                }
                "downwardAPI" => {
                    for item in list(part, "items") {
                        validate_downward_file(item, &source_path, errors);
                        record_path(item, text(item, "path"), errors);
                    }
                }
                "serviceAccountToken" => validate_token(part, &source_path, path, errors),
                _ => {}
            }
        }
        if specified.len() > 1 {
            errors.push(FieldError::forbidden(
                source_path,
                "may not specify more than 1 volume type per source",
            ));
        }
    }
}

/// Validates a token source. As upstream, path errors use the volume's path.
fn validate_token(token: &Value, path: &str, volume_path: &str, errors: &mut Vec<FieldError>) {
    let seconds = token["expirationSeconds"].as_i64();
    let field = format!("{path}.expirationSeconds");
    if let Some(seconds) = seconds.filter(|seconds| *seconds < TOKEN_SECONDS.0) {
        errors.push(FieldError::invalid(
            field,
            seconds,
            "may not specify a duration less than 10 minutes",
        ));
    } else if let Some(seconds) = seconds.filter(|seconds| *seconds > TOKEN_SECONDS.1) {
        errors.push(FieldError::invalid(
            field,
            seconds,
            "may not specify a duration larger than 2^32 seconds",
        ));
    }
    validate_file_path(token, volume_path, errors);
}

fn validate_downward_file(item: &Value, path: &str, errors: &mut Vec<FieldError>) {
    validate_file_path(item, path, errors);
    if is_present(item, "fieldRef") {
        environment::validate_field_ref(
            &item["fieldRef"],
            POD_FIELDS,
            &format!("{path}.fieldRef"),
            errors,
        );
        if is_present(item, "resourceFieldRef") {
            errors.push(FieldError::invalid(
                path,
                "resource",
                "fieldRef and resourceFieldRef can not be specified simultaneously",
            ));
        }
    } else if is_present(item, "resourceFieldRef") {
        environment::validate_resource_ref(
            &item["resourceFieldRef"],
            true,
            &format!("{path}.resourceFieldRef"),
            errors,
        );
    } else {
        errors.push(FieldError::required(path, "one of fieldRef and resourceFieldRef is required"));
    }
    validate_mode(item, path, "mode", errors);
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    fn check(volume: Value) -> String {
        let mut errors = vec![];
        match volume.get("projected") {
            Some(source) => validate(source, "p", &mut errors),
            None => validate_downward_api(&volume["downwardAPI"], "d", &mut errors),
        }
        errors.iter().map(|error| error.path.as_str()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn validates_sources() {
        let field =
            |path: &str, field: &str| json!({"path": path, "fieldRef": {"fieldPath": field}});
        let sources = |sources: Value| json!({"projected": {"sources": sources}});
        let cases = [
            (
                sources(json!([
                    {"serviceAccountToken": {"path": "token", "expirationSeconds": 3607}},
                    {"configMap": {"name": "c"}}
                ])),
                "",
            ),
            (
                sources(
                    json!([{"serviceAccountToken": {"path": "token", "expirationSeconds": 599}}]),
                ),
                "p.sources[0].serviceAccountToken.expirationSeconds",
            ),
            (sources(json!([{"serviceAccountToken": {"path": "../token"}}])), "p.path"),
            (sources(json!([{"serviceAccountToken": {}}])), "p.path"),
            (sources(json!([{}])), ""),
            (
                sources(json!([{"secret": {"name": "s"}, "configMap": {"name": "c"}}])),
                "p.sources[0]",
            ),
            (sources(json!([{"secret": {}}])), "p.sources[0].secret.name"),
            (
                sources(json!([
                    {"secret": {"name": "s", "items": [{"key": "k", "path": "f"}]}},
                    {"configMap": {"name": "c", "items": [{"key": "k", "path": "f"}]}}
                ])),
                "p",
            ),
            (sources(json!([{"downwardAPI": {"items": [field("n", "metadata.namespace")]}}])), ""),
            (json!({"projected": {"defaultMode": 1000, "sources": []}}), "p.defaultMode"),
            (
                json!({
                    "downwardAPI": {
                        "items": [
                            field("l", "metadata.labels"),
                            field("k", "metadata.labels['a']")
                        ],
                    },
                }),
                "",
            ),
            (
                json!({"downwardAPI": {"items": [field("l", "spec.nodeName")]}}),
                "d.fieldRef.fieldPath",
            ),
            (json!({"downwardAPI": {"items": [{"path": "x"}]}}), "d"),
            (
                json!({
                    "downwardAPI": {
                        "items": [{"path": "x", "resourceFieldRef": {"resource": "limits.cpu"}}],
                    },
                }),
                "d.resourceFieldRef.containerName",
            ),
        ];
        for (volume, expected) in cases {
            assert_eq!(check(volume.clone()), expected, "{volume}");
        }
    }
}
