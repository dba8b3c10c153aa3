//! Protobuf tests using bodies recorded from kubectl (`tests/data`), handwritten messages and
//! arbitrary bytes.
#![allow(clippy::unwrap_used)]

use piecework_api::{
    decode::{FieldValidation, decode_by_definition},
    schema::{Definition, NumberTarget, Type},
};
use piecework_json::{Value, json};
use proptest::prelude::*;

use super::*;

macro_rules! recorded {
    ($name:literal) => {
        ($name, include_bytes!(concat!("../../tests/data/", $name, ".pb")).as_slice())
    };
}

const RECORDED: &[(&str, &[u8])] = &[
    recorded!("create-job"),
    recorded!("create-namespace"),
    recorded!("create-configmap"),
    recorded!("create-secret"),
    recorded!("create-job-from-cronjob"),
    recorded!("create-cronjob"),
    recorded!("create-role"),
    recorded!("create-quota"),
    recorded!("can-i"),
    recorded!("create-token"),
];

fn body(name: &str) -> Value {
    decode(RECORDED.iter().find(|(n, _)| *n == name).unwrap().1).unwrap()
}

#[test]
fn recorded_bodies_pass_strict_decoding() {
    for (name, bytes) in RECORDED {
        let object = decode(bytes).unwrap();
        let definition = piecework_api::schema::by_kind(
            object["apiVersion"].as_str().unwrap(),
            object["kind"].as_str().unwrap(),
        )
        .unwrap();
        decode_by_definition(&definition.name, object, FieldValidation::Strict)
            .unwrap_or_else(|e| panic!("{name}: {}", e.message));
    }
}

/// The JSON bodies that an older kubectl sends for the same commands.
const AS_JSON: &[(&str, &str)] = &[
    ("create-job", include_str!("../../tests/data/create-job.json")),
    ("create-namespace", include_str!("../../tests/data/create-namespace.json")),
    ("create-configmap", include_str!("../../tests/data/create-configmap.json")),
    ("create-secret", include_str!("../../tests/data/create-secret.json")),
    ("create-job-from-cronjob", include_str!("../../tests/data/create-job-from-cronjob.json")),
    ("create-cronjob", include_str!("../../tests/data/create-cronjob.json")),
    ("create-role", include_str!("../../tests/data/create-role.json")),
    ("create-quota", include_str!("../../tests/data/create-quota.json")),
    ("can-i", include_str!("../../tests/data/can-i.json")),
];

#[test]
fn protobuf_and_json_decode_equally() {
    for (name, text) in AS_JSON {
        let from_protobuf = body(name);
        let definition = piecework_api::schema::by_kind(
            from_protobuf["apiVersion"].as_str().unwrap(),
            from_protobuf["kind"].as_str().unwrap(),
        )
        .unwrap();
        let strict = |value: Value| {
            decode_by_definition(&definition.name, value, FieldValidation::Strict).unwrap()
        };
        assert_eq!(strict(from_protobuf), strict(serde_json::from_str(text).unwrap()), "{name}");
    }
}

#[test]
fn keeps_explicit_zeros_and_flattened_fields() {
    let job = body("create-job-from-cronjob");
    assert_eq!(job["metadata"]["annotations"]["cronjob.kubernetes.io/instantiate"], "manual");
    assert_eq!(job["metadata"]["ownerReferences"][0]["uid"], "u-1");
    assert_eq!(job["spec"]["backoffLimit"], 0);
    assert_eq!(job["spec"]["suspend"], false);
    assert!(
        job["metadata"].get("generation").is_none()
            && job["metadata"].get("creationTimestamp").is_none()
    );
    let spec = &job["spec"]["template"]["spec"];
    assert_eq!(
        spec["volumes"],
        json!([
            {"name": "v", "emptyDir": {"medium": "Memory", "sizeLimit": "1Gi"}},
            {"name": "w", "configMap": {"name": "cm", "optional": true}}
        ])
    );
    let container = &spec["containers"][0];
    assert_eq!(container["ports"], json!([{"containerPort": 80}]));
    assert_eq!(container["resources"], json!({"limits": {"cpu": "100m", "memory": "1Gi"}}));
    assert_eq!(
        container["livenessProbe"],
        json!({"httpGet": {"path": "/", "port": "web"}, "periodSeconds": 5})
    );
    assert_eq!(
        container["env"],
        json!([{"name": "K", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}])
    );
    assert!(spec.get("hostNetwork").is_none() && spec.get("nodeName").is_none());
}

// Helpers for writing the wire format by hand.

fn varint(mut value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while value >= 0x80 {
        bytes.push(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
    bytes
}

fn field(number: u32, content: &[u8]) -> Vec<u8> {
    [varint(u64::from(number) << 3 | 2), varint(content.len() as u64), content.to_vec()].concat()
}

fn number(number: u32, value: i64) -> Vec<u8> {
    [varint(u64::from(number) << 3), varint(value.cast_unsigned())].concat()
}

fn build_envelope(api_version: &str, kind: &str, raw: &[u8]) -> Vec<u8> {
    let type_meta = [field(1, api_version.as_bytes()), field(2, kind.as_bytes())].concat();
    [MAGIC.to_vec(), field(1, &type_meta), field(2, raw)].concat()
}

#[test]
fn delete_options_and_negative_numbers() {
    let raw =
        [number(1, -5), field(2, &field(1, b"uid-1")), field(4, b"Background"), field(5, b"All")]
            .concat();
    assert_eq!(
        decode(&build_envelope("v1", "DeleteOptions", &raw)).unwrap(),
        json!({
            "kind": "DeleteOptions",
            "apiVersion": "v1",
            "gracePeriodSeconds": -5,
            "preconditions": {"uid": "uid-1"},
            "propagationPolicy": "Background",
            "dryRun": ["All"],
        })
    );
}

#[test]
fn times_and_embedded_json() {
    // metadata {8: creationTimestamp, 9: deletionTimestamp, 17: managedFields {7: fieldsV1}}
    let managed =
        field(17, &[field(1, b"kubectl"), field(7, &field(1, br#"{"f:spec":{}}"#))].concat());
    let metadata =
        [field(8, b""), field(9, &[number(1, 1_714_557_600), number(2, 5)].concat()), managed]
            .concat();
    assert_eq!(
        decode(&build_envelope("v1", "ConfigMap", &field(1, &metadata))).unwrap()["metadata"],
        json!({
            "deletionTimestamp": "2024-05-01T10:00:00Z",
            "managedFields": [{"manager": "kubectl", "fieldsV1": {"f:spec": {}}}],
        })
    );
    // Lease spec {3: acquireTime, 4: renewTime}
    let lease = field(2, &field(4, &[number(1, 1_714_557_600), number(2, 123_456_789)].concat()));
    assert_eq!(
        decode(&build_envelope("coordination.k8s.io/v1", "Lease", &lease)).unwrap()["spec"]["renewTime"],
        "2024-05-01T10:00:00.123456Z"
    );
}

#[test]
fn packed_and_wrapped_lists() {
    // PodSecurityContext.supplementalGroups (spec 2, securityContext 14, field 4), once packed and
    // once not.
    let groups = [field(4, &[varint(1), varint(2)].concat()), number(4, 3)].concat();
    let pod = field(2, &field(14, &groups));
    assert_eq!(
        decode(&build_envelope("v1", "Pod", &pod)).unwrap()["spec"]["securityContext"]["supplementalGroups"],
        json!([1, 2, 3])
    );
    // TokenReview status 3, user 2, extra 4: a map to a message around a list.
    let extra = [field(1, b"k"), field(2, &[field(1, b"a"), field(1, b"b")].concat())].concat();
    let review = field(3, &field(2, &field(4, &extra)));
    assert_eq!(
        decode(&build_envelope("authentication.k8s.io/v1", "TokenReview", &review)).unwrap()["status"]
            ["user"]["extra"],
        json!({"k": ["a", "b"]})
    );
}

#[test]
fn accepts_truncated_utf8_and_legacy_versions() {
    let truncated =
        decode(&build_envelope("v1", "ConfigMap", &field(1, &field(1, b"caf\xc3")))).unwrap();
    assert_eq!(truncated["metadata"]["name"], "caf\u{fffd}");
    assert_eq!(
        decode(&build_envelope("policy/v1beta1", "Eviction", &field(1, &field(1, b"p")))).unwrap()
            ["metadata"]["name"],
        "p"
    );
}

#[test]
fn binary_string_data_arrives_unchanged() {
    // Secret {2: data, 4: stringData}
    let entry =
        |tag: u32, content: &[u8]| field(tag, &[field(1, b"k"), field(2, content)].concat());
    // (entries, `data.k`, `stringData.k`)
    let rows = [
        (vec![entry(4, b"\x00\xff")], Some("AP8="), None),
        (vec![entry(4, b"text")], None, Some("text")),
        (vec![entry(2, b"x"), entry(4, b"\x00\xff")], Some("AP8="), None),
        (vec![entry(4, b"\x00\xff"), entry(2, b"x")], Some("AP8="), None),
        (vec![entry(4, b"\x00\xff"), entry(4, b"text")], None, Some("text")),
    ];
    for (entries, data, text) in rows {
        let secret = decode(&build_envelope("v1", "Secret", &entries.concat())).unwrap();
        assert_eq!(
            (secret["data"]["k"].as_str(), secret["stringData"]["k"].as_str()),
            (data, text),
            "{entries:?}"
        );
    }
}

#[test]
fn rejects_malformed_bodies() {
    let job = RECORDED[0].1;
    let rows: Vec<(Vec<u8>, &str)> = vec![
        (Vec::new(), "prefix"),
        (b"{}".to_vec(), "prefix"),
        (MAGIC.to_vec(), "no kind"),
        (job[..job.len() - 20].to_vec(), "unexpected end"),
        (
            build_envelope("v1", "Nothing", b""),
            "no kind \"Nothing\" is registered for version \"v1\"",
        ),
        (build_envelope("v1", "ConfigMap", &field(1, &number(1, 5))), "field 1 has wire type 0"),
        (
            build_envelope("v1", "ConfigMap", &field(1, &field(8, &number(1, i64::MAX)))),
            "time out of range",
        ),
        (build_envelope("v1", "ConfigMap", &[0x0b]), "wire type 3"),
        (build_envelope("v1", "ConfigMap", &[0xff; 12]), "64 bits"),
        ([build_envelope("v1", "ConfigMap", b""), field(3, b"gzip")].concat(), "content encoding"),
        (
            [build_envelope("v1", "ConfigMap", b""), field(4, b"text/plain")].concat(),
            "content type",
        ),
    ];
    for (bytes, text) in rows {
        let status = decode(&bytes).unwrap_err();
        assert_eq!(status.code, 400);
        assert!(status.message.contains(text), "{text}: {}", status.message);
    }
}

// Round-trip tests.

/// Builds an object with a non-zero value in every numbered field. `ancestors` stops recursive
/// types.
fn sample_object(definition: &'static Definition, ancestors: &mut Vec<&'static str>) -> Value {
    ancestors.push(&definition.name);
    let mut numbered = std::collections::BTreeSet::new();
    collect(&definition.numbers, &mut numbered);
    let mut object = piecework_json::Map::new();
    for index in numbered {
        let field = &definition.fields[index];
        if let Some(value) = sample_value(&field.field_type, ancestors) {
            object.insert(field.name.clone(), value);
        }
    }
    ancestors.pop();
    Value::Object(object)
}

fn collect(
    numbers: &std::collections::BTreeMap<u32, NumberTarget>,
    indices: &mut std::collections::BTreeSet<usize>,
) {
    for number in numbers.values() {
        match number {
            NumberTarget::Field(index) => {
                indices.insert(*index);
            }
            NumberTarget::Flattened(inner) => collect(inner, indices),
        }
    }
}

fn sample_value(value_type: &'static Type, ancestors: &mut Vec<&'static str>) -> Option<Value> {
    Some(match value_type {
        Type::String => json!("text ü"),
        Type::Int32 => json!(-7),
        Type::Int64 => json!(i64::MAX),
        Type::Double => json!(0.5),
        Type::Bool => json!(true),
        Type::Bytes => json!("AP8="),
        Type::Time => json!("2024-05-01T10:00:00Z"),
        Type::MicroTime => json!("1969-05-01T10:00:00.123456Z"),
        Type::Quantity => json!("100m"),
        Type::IntOrString => json!("50%"),
        Type::Any => json!({"f:spec": {".": {}}}),
        Type::Json => json!([1, null]),
        Type::Union(_) => json!({"type": "string"}),
        Type::Object(id) if ancestors.contains(&id.get().name.as_str()) => return None,
        Type::Object(id) => sample_object(id.get(), ancestors),
        Type::List(element) => {
            json!([sample_value(element, ancestors)?, sample_value(element, ancestors)?])
        }
        Type::Map(element) => {
            json!({
                "a": sample_value(element, ancestors)?,
                "b/c": sample_value(element, ancestors)?,
            })
        }
    })
}

#[test]
fn every_kind_round_trips() {
    let mut seen = 0;
    for definition in piecework_api::schema::definitions() {
        for (group, version, kind) in &definition.kinds {
            let api_version =
                if group.is_empty() { version.clone() } else { format!("{group}/{version}") };
            let mut object = sample_object(definition, &mut Vec::new());
            object["apiVersion"] = json!(api_version);
            object["kind"] = json!(kind);
            assert_eq!(decode(&encode(&object).unwrap()).unwrap(), object, "{api_version} {kind}");
            seen += 1;
        }
    }
    assert!(seen > piecework_api::kinds::kinds().len() * 2, "kinds and their lists: {seen}");
}

fn wrap_schema(schema: Value) -> Value {
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "spec": {"versions": [{"schema": {"openAPIV3Schema": schema}}]},
    })
}

#[test]
fn schema_unions_and_zeros_round_trip() {
    for schema in [
        json!({"additionalProperties": false, "default": false}),
        json!({"additionalProperties": true, "default": ""}),
        json!({"additionalProperties": {}, "default": {}}),
        json!({"items": {"items": [{}, {"minLength": 0}]}, "default": []}),
        json!({"dependencies": {"a": ["b"], "c": {}}, "enum": [0, null]}),
    ] {
        let object = wrap_schema(schema);
        assert_eq!(decode(&encode(&object).unwrap()).unwrap(), object);
    }
}

#[test]
fn recursive_messages_have_bounded_depth() {
    let decode_nested = |depth: usize| {
        let schema = (0..depth).fold(json!({}), |inner, _| json!({"items": inner}));
        decode(&encode(&wrap_schema(schema)).unwrap())
    };
    assert!(decode_nested(super::MAX_MESSAGE_DEPTH - 5).is_ok());
    assert_eq!(decode_nested(super::MAX_MESSAGE_DEPTH - 4).unwrap_err().code, 400);
}

#[test]
fn recorded_bodies_round_trip() {
    for (name, bytes) in RECORDED {
        let object = decode(bytes).unwrap();
        assert_eq!(decode(&encode(&object).unwrap()).unwrap(), object, "{name}");
    }
}

#[test]
fn skips_kinds_without_message() {
    for (api_version, kind) in [
        ("meta.k8s.io/v1", "Table"),
        ("v1", "Nothing"),
        ("apidiscovery.k8s.io/v2", "APIGroupDiscoveryList"),
    ] {
        assert_eq!(encode(&json!({"apiVersion": api_version, "kind": kind, "metadata": {}})), None);
    }
    assert_eq!(encode(&json!([])), None);
}

#[test]
fn encodes_partial_metadata_and_watch_frames() {
    let partial = json!({
        "kind": "PartialObjectMetadata",
        "apiVersion": "meta.k8s.io/v1",
        "metadata": {"name": "a"},
    });
    let meta = field(1, &field(1, b"a"));
    let encoded = encode(&partial).unwrap();
    assert_eq!(encoded, build_envelope("meta.k8s.io/v1", "PartialObjectMetadata", &meta));
    let list = json!({
        "kind": "PartialObjectMetadataList",
        "apiVersion": "meta.k8s.io/v1",
        "metadata": {"resourceVersion": "7"},
        "items": [partial],
    });
    let raw = [field(1, &field(2, b"7")), field(2, &meta)].concat();
    assert_eq!(
        encode(&list).unwrap(),
        build_envelope("meta.k8s.io/v1", "PartialObjectMetadataList", &raw)
    );
    let event = [field(1, b"ADDED"), field(2, &field(1, &encoded))].concat();
    assert_eq!(
        encode_watch_event("ADDED", &encoded),
        [&(event.len() as u32).to_be_bytes()[..], &event].concat()
    );
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(
        bytes in prop::collection::vec(any::<u8>(), 0..200),
        kind in prop::sample::select(
            vec![
                ("v1", "Pod"),
                ("batch/v1", "Job"),
                ("v1", "Secret"),
                ("v1", "ConfigMap"),
                ("coordination.k8s.io/v1", "Lease")
            ]
        )
    ) {
        let _ = decode(&bytes);
        let _ = decode(&build_envelope(kind.0, kind.1, &bytes));
    }

    #[test]
    fn damaged_bodies_never_panic(
        body_index in 0..RECORDED.len(),
        offset in any::<prop::sample::Index>(),
        byte in any::<u8>()
    ) {
        let mut bytes = RECORDED[body_index].1.to_vec();
        let offset = offset.index(bytes.len());
        bytes[offset] = byte;
        if let Ok(object) = decode(&bytes) {
            prop_assert!(object.is_object());
        }
    }
}
