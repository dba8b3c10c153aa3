//! Tests for the parts of the OpenAPI documents that kubectl reads (spec/api.md 3.4).
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;

use piecework_json::{Value, json};

use super::*;

fn v3_document(group_version_path: &str) -> Option<(Value, String)> {
    let (text, hash) = v3_text(group_version_path)?;
    let document =
        serde_json::from_str(text).expect("the document was printed by the same library");
    Some((document, hash.to_owned()))
}

#[test]
fn index_lists_group_versions_with_hashes() {
    let index = build_v3_index(&KindSet::default());
    let paths = index["paths"].as_object().unwrap();
    let mut expected: BTreeSet<String> = kinds::kinds().iter().map(group_version_path).collect();
    expected.extend([
        "apis/authentication.k8s.io/v1".to_owned(),
        "apis/authorization.k8s.io/v1".to_owned(),
    ]);
    assert_eq!(paths.keys().map(ToString::to_string).collect::<BTreeSet<_>>(), expected);
    let (_, hash) = v3_document("apis/batch/v1").unwrap();
    assert_eq!(
        paths["apis/batch/v1"]["serverRelativeURL"],
        format!("/openapi/v3/apis/batch/v1?hash={hash}")
    );
    assert!(v3_document("apis/nothing/v1").is_none());
}

#[test]
fn every_kind_supports_field_validation_and_explain() {
    for kind in kinds::kinds() {
        let (document, _) = v3_document(&group_version_path(kind)).unwrap();
        let gvk = json!({"group": kind.group, "version": kind.version, "kind": kind.kind});
        let patch = document["paths"]
            .as_object()
            .unwrap()
            .values()
            .map(|path| &path["patch"])
            .find(|patch| patch["x-kubernetes-group-version-kind"] == gvk)
            .unwrap();
        let names: Vec<&str> = patch["parameters"]
            .as_array()
            .unwrap()
            .iter()
            .map(|p| p["name"].as_str().unwrap())
            .collect();
        for name in ["dryRun", "fieldManager", "fieldValidation", "force"] {
            assert!(names.contains(&name), "{}: {name}", kind.kind);
        }
        let schema = &document["components"]["schemas"][kind.definition];
        assert!(
            schema["x-kubernetes-group-version-kind"].as_array().unwrap().contains(&gvk),
            "{}",
            kind.kind
        );
        assert!(!schema["description"].as_str().unwrap().is_empty());
    }
}

#[test]
fn create_only_kinds_have_schema_and_post() {
    let (document, _) = v3_document("apis/authorization.k8s.io/v1").unwrap();
    let path = &document["paths"]["/apis/authorization.k8s.io/v1/namespaces/{namespace}/localsubjectaccessreviews"];
    assert_eq!(path.as_object().unwrap().keys().collect::<Vec<_>>(), ["parameters", "post"]);
    assert!(
        document["components"]["schemas"]["io.k8s.api.authorization.v1.SubjectAccessReviewSpec"]
            .is_object()
    );
    assert!(
        v3_document("api/v1").unwrap().0["paths"][
            "/api/v1/namespaces/{namespace}/bindings"
        ]["post"].is_object()
    );
}

fn collect_references<'v>(value: &'v Value, references: &mut BTreeSet<&'v str>) {
    match value {
        Value::Object(map) => {
            if let Some(Value::String(reference)) = map.get("$ref") {
                assert_eq!(map.len(), 1, "a reference has siblings: {value}");
                references.insert(reference);
            }
            map.values().for_each(|v| collect_references(v, references));
        }
        Value::Array(list) => list.iter().for_each(|v| collect_references(v, references)),
        _ => {}
    }
}

#[test]
fn references_resolve_and_operation_ids_are_unique() {
    for path in documents().keys() {
        let (document, _) = v3_document(path).unwrap();
        let mut references = BTreeSet::new();
        collect_references(&document, &mut references);
        for reference in references {
            let name = reference.strip_prefix("#/components/schemas/").unwrap();
            assert!(document["components"]["schemas"][name].is_object(), "{path}: {reference}");
        }
        let mut ids = BTreeSet::new();
        for operation in document["paths"]
            .as_object()
            .unwrap()
            .values()
            .flat_map(|p| p.as_object().unwrap().values())
        {
            if let Some(id) = operation["operationId"].as_str() {
                assert!(ids.insert(id.to_owned()), "{path}: {id} twice");
            }
        }
    }
}

#[test]
fn fields_carry_their_extensions() {
    let (document, _) = v3_document("apis/batch/v1").unwrap();
    let spec = &document["components"]["schemas"]["io.k8s.api.core.v1.PodSpec"];
    assert_eq!(spec["required"], json!(["containers"]));
    let containers = &spec["properties"]["containers"];
    assert_eq!(containers["x-kubernetes-list-map-keys"], json!(["name"]));
    assert_eq!(containers["x-kubernetes-patch-merge-key"], "name");
    assert_eq!(spec["properties"]["volumes"]["x-kubernetes-patch-strategy"], "merge,retainKeys");
    let template =
        &document["components"]["schemas"]["io.k8s.api.batch.v1.JobSpec"]["properties"]["template"];
    assert_eq!(
        template["allOf"][0]["$ref"],
        "#/components/schemas/io.k8s.api.core.v1.PodTemplateSpec"
    );
    assert!(template["description"].is_string());
}

fn assert_references_resolve(value: &Value, document: &Value) {
    match value {
        Value::Object(map) => {
            if let Some(Value::String(reference)) = map.get("$ref") {
                let name = reference.strip_prefix("#/definitions/").unwrap();
                assert!(document["definitions"][name].is_object(), "{reference}");
            }
            map.values().for_each(|value| assert_references_resolve(value, document));
        }
        Value::Array(list) => {
            list.iter().for_each(|value| assert_references_resolve(value, document))
        }
        _ => {}
    }
}

#[test]
fn swagger_matches_v3() {
    let document = build_v2(&KindSet::default());
    assert_references_resolve(&document, &document);
    assert_eq!(document["swagger"], "2.0");
    let containers =
        &document["definitions"]["io.k8s.api.core.v1.PodSpec"]["properties"]["containers"];
    assert_eq!(containers["x-kubernetes-list-map-keys"], json!(["name"]));
    assert_eq!(containers["items"]["$ref"], "#/definitions/io.k8s.api.core.v1.Container");
    let template =
        &document["definitions"]["io.k8s.api.batch.v1.JobSpec"]["properties"]["template"];
    assert_eq!(template["$ref"], "#/definitions/io.k8s.api.core.v1.PodTemplateSpec");
    assert!(template["description"].is_string());
    assert_eq!(
        document["definitions"]["io.k8s.apimachinery.pkg.util.intstr.IntOrString"]["type"],
        "string"
    );
    let patch = &document["paths"]["/apis/batch/v1/namespaces/{namespace}/jobs/{name}"]["patch"];
    let parameters = patch["parameters"].as_array().unwrap();
    assert_eq!(
        (parameters[0]["name"].as_str(), parameters[0]["in"].as_str()),
        (Some("body"), Some("body"))
    );
    assert!(
        parameters
            .iter()
            .any(|p| p["name"] == "fieldValidation" && p["in"] == "query" && p["type"] == "string")
    );
    assert!(patch["consumes"].as_array().unwrap().contains(&json!("application/apply-patch+yaml")));
    for kind in kinds::kinds() {
        assert!(
            document["definitions"][kind.definition]["x-kubernetes-group-version-kind"].is_array(),
            "{}",
            kind.kind
        );
    }
}

/// Parses a message into its length-delimited fields as `(number, bytes)`, skipping varints.
fn parse_message(mut bytes: &[u8]) -> Vec<(u64, &[u8])> {
    fn read_varint(bytes: &mut &[u8]) -> u64 {
        let mut value = 0;
        let mut shift = 0;
        loop {
            let byte = bytes[0];
            *bytes = &bytes[1..];
            value |= u64::from(byte & 0x7f) << shift;
            shift += 7;
            if byte < 0x80 {
                return value;
            }
        }
    }
    let mut fields = Vec::new();
    while !bytes.is_empty() {
        let key = read_varint(&mut bytes);
        match key & 7 {
            0 => {
                read_varint(&mut bytes);
            }
            2 => {
                let length = read_varint(&mut bytes) as usize;
                fields.push((key >> 3, &bytes[..length]));
                bytes = &bytes[length..];
            }
            other => panic!("wire type {other}"),
        }
    }
    fields
}

/// Returns the value of the map entry `{1: name, 2: value}`.
fn find_entry<'b>(fields: &[(u64, &'b [u8])], number: u64, name: &str) -> &'b [u8] {
    let pairs = fields.iter().filter(|(n, _)| *n == number).map(|(_, bytes)| parse_message(bytes));
    pairs
        .into_iter()
        .find(|pair| pair[0] == (1, name.as_bytes()))
        .unwrap_or_else(|| panic!("{name}"))[1]
        .1
}

#[test]
fn protobuf_document_matches_json() {
    let message = build_v2_protobuf(&KindSet::default());
    let document = parse_message(&message);
    assert_eq!(document[0], (1, b"2.0".as_slice()));
    let part = |number: u64| parse_message(document.iter().find(|(n, _)| *n == number).unwrap().1);
    let spec = parse_message(find_entry(&part(9), 1, "io.k8s.api.batch.v1.JobSpec"));
    let properties = parse_message(spec.iter().find(|(n, _)| *n == 25).unwrap().1);
    let template = parse_message(find_entry(&properties, 1, "template"));
    assert_eq!(template[0], (1, b"#/definitions/io.k8s.api.core.v1.PodTemplateSpec".as_slice()));
    let job = parse_message(find_entry(&part(9), 1, "io.k8s.api.batch.v1.Job"));
    let extension = parse_message(find_entry(&job, 31, "x-kubernetes-group-version-kind"));
    assert_eq!(extension[0].0, 2);
    assert!(String::from_utf8_lossy(extension[0].1).contains(r#""kind":"Job""#));
    let item =
        parse_message(find_entry(&part(8), 2, "/apis/batch/v1/namespaces/{namespace}/jobs/{name}"));
    let patch = parse_message(item.iter().find(|(n, _)| *n == 8).unwrap().1);
    let names: Vec<String> = patch
        .iter()
        .filter(|(n, _)| *n == 8)
        .map(|(_, item)| parse_message(parse_message(item)[0].1)[0])
        // Select non-body parameters.
        .filter(|(n, _)| *n == 2)
        .flat_map(|(_, other)| parse_message(other))
        .filter(|(n, _)| *n == 3)
        .flat_map(|(_, query)| parse_message(query))
        .filter(|(n, _)| *n == 4)
        .map(|(_, name)| String::from_utf8_lossy(name).into_owned())
        .collect();
    assert!(names.contains(&"fieldValidation".to_owned()), "{names:?}");
}

#[test]
fn version_matches_schema() {
    assert_eq!(piecework_api::version::GIT_VERSION.split('+').next(), Some(SCHEMA_VERSION));
}
