//! Fuzz targets for every patch type and for field paths.
//!
//! In addition to the common invariants, strategic merge directives must not be stored, and
//! server-side apply must be idempotent.

use std::sync::OnceLock;

use piecework_api::{
    decode::{self, FieldValidation},
    defaults,
    kinds::{self, Kind},
    validation,
};
use piecework_batch_api::validation::EXTRA_RULES;
use piecework_json::{Value, json};
use piecework_serving::{
    managed_fields::{self, Author},
    patch::{self, PatchType},
};

use crate::objects::{resolve_kind, sample_objects};

pub(crate) const JSON_PATCH_TOKENS: &[&str] = &[
    "{\"op\":\"copy\",\"from\":\"\",\"path\":\"/metadata/annotations/a\"},",
    "{\"op\":\"copy\",\"from\":\"/spec\",\"path\":\"/spec/a\"},",
    "{\"op\":\"add\",\"path\":\"/spec/-\",\"value\":{}},",
    "{\"op\":\"move\",\"from\":\"/metadata\",\"path\":\"/metadata/a\"},",
    "{\"op\":\"remove\",\"path\":\"\"},",
    "{\"op\":\"test\",\"path\":\"/kind\",\"value\":\"Job\"},",
    "\"/spec/template/spec/containers/0/name\"",
    "~0",
    "~1",
    "/-",
    "/18446744073709551616",
    "/-1",
    "[",
    "]",
    "{",
    "}",
];
pub(crate) const STRATEGIC_TOKENS: &[&str] = &[
    "\"$patch\":\"delete\"",
    "\"$patch\":\"replace\"",
    "\"$patch\":\"merge\"",
    "\"$retainKeys\":[\"name\"]",
    "\"$setElementOrder/containers\":[{\"name\":\"c\"}]",
    "\"$deleteFromPrimitiveList/finalizers\":[\"a\"]",
    "{\"name\":\"c\"},",
    "\"spec\":{",
    "\"template\":{",
    "\"containers\":[",
    "null",
    "[",
    "]",
    "{",
    "}",
    ",",
];
pub(crate) const FIELD_PATH_TOKENS: &[&str] = &[
    "\"f:spec\":{",
    "\"k:{\\\"name\\\":\\\"c\\\"}\":{",
    "\"v:\\\"a\\\"\":{}",
    "\"i:0\":{}",
    "\".\":{}",
    "\"f:\":{}",
    "{",
    "}",
    ",",
    "metadata.labels['",
    "']",
    "/~1",
    "~",
];

/// Returns the objects to patch, with defaults applied as in the store.
pub(crate) fn stored_objects() -> &'static [(&'static Kind, Value)] {
    static STORED: OnceLock<Vec<(&'static Kind, Value)>> = OnceLock::new();
    STORED.get_or_init(|| {
        let with_kind = sample_objects().into_iter().map(|mut object| {
            let kind = resolve_kind(&object);
            defaults::apply(kind, &mut object);
            (kind, object)
        });
        with_kind.collect()
    })
}

/// Processes a patched object as the server would. Returns `None` if it cannot be decoded.
pub(crate) fn process_update(kind: &Kind, patched: Value, old: &Value) -> Option<Value> {
    let mut object =
        decode::decode_object(kind, patched, Vec::new(), FieldValidation::Warn).ok()?.object;
    defaults::apply(kind, &mut object);
    let author = Author { manager: "fuzz", subresource: "", time: "2026-01-01T00:00:00Z" };
    let sent = object["metadata"].get("managedFields").cloned();
    managed_fields::record_update(kind, &mut object, old, sent.as_ref(), &author);
    let _ = validation::validate_update(kind, &object, old, EXTRA_RULES);
    Some(object)
}

fn check_patch(bytes: &[u8], patch_type: PatchType) {
    let Ok((value, _)) = decode::parse_json(bytes) else { return };
    for (kind, object) in stored_objects() {
        let Ok(result) = patch::apply(kind.definition, object.clone(), patch_type, value.clone())
        else {
            continue;
        };
        if let Some(result) = process_update(kind, result, object)
            && patch_type == PatchType::StrategicMerge
        {
            let text = result.to_string();
            assert!(
                !text.contains("\"$patch\"") && !text.contains("\"$setElementOrder/")
                    || may_contain_literal_directive(bytes),
                "a directive was stored: {text}"
            );
        }
    }
}

/// Returns whether the input may contain directive names as plain data, in free-form fields or
/// strings.
fn may_contain_literal_directive(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    text.contains("fieldsV1")
        || text.contains("annotations")
        || text.contains("labels")
        || text.contains("data")
        || text.contains("nodeSelector")
        || text.contains("\\")
}

pub(crate) fn fuzz_json_patch(bytes: &[u8]) {
    check_patch(bytes, PatchType::Json);
}

pub(crate) fn fuzz_merge_patch(bytes: &[u8]) {
    check_patch(bytes, PatchType::Merge);
}

pub(crate) fn fuzz_strategic_merge_patch(bytes: &[u8]) {
    check_patch(bytes, PatchType::StrategicMerge);
}

pub(crate) fn fuzz_apply(bytes: &[u8]) {
    let Ok((value, duplicates)) = decode::parse_json(bytes) else { return };
    let kind = resolve_kind(&value);
    let Ok(config) =
        decode::decode_apply_configuration(kind, value, duplicates, FieldValidation::Warn)
    else {
        return;
    };
    let author = |manager| Author { manager, subresource: "", time: "2026-01-01T00:00:00Z" };
    let live = stored_objects()
        .iter()
        .find(|(other, _)| other.kind == kind.kind)
        .map(|(_, object)| object);
    for live in [None, live] {
        let Ok(applied) = managed_fields::apply(kind, live, &config.object, &author("a"), true)
        else {
            continue;
        };
        let mut object = applied.object.clone();
        applied.write_managed_fields(&mut object, live, &author("a"));
        if let Ok(reapplied) =
            managed_fields::apply(kind, Some(&object), &config.object, &author("a"), false)
        {
            let mut second = reapplied.object.clone();
            reapplied.write_managed_fields(&mut second, Some(&object), &author("a"));
            // Invalid objects, such as those with duplicate list keys, need not reach a fixed
            // point.
            if validation::validate_create(kind, &object, EXTRA_RULES).is_empty() {
                assert_eq!(second, object, "apply is not idempotent");
            }
        }
        let _ = managed_fields::apply(kind, Some(&object), &config.object, &author("b"), false);
    }
}

/// Interprets the input as FieldsV1, as a downward API field path and as a JSON pointer.
pub(crate) fn fuzz_field_paths(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes).into_owned();
    let Some(pod) = kinds::by_kind("v1", "Pod") else { return };
    let Some((_, stored)) = stored_objects().iter().find(|(kind, _)| kind.kind == "Pod") else {
        return;
    };
    if let Ok((fields, _)) = decode::parse_json(bytes) {
        let mut live = stored.clone();
        live["metadata"]["managedFields"] = json!([{
            "manager": "m",
            "operation": "Apply",
            "apiVersion": "v1",
            "time": "2026-01-01T00:00:00Z",
            "fieldsType": "FieldsV1",
            "fieldsV1": fields,
        }]);
        let config = json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": "x"},
            "spec": {"dnsPolicy": "Default"},
        });
        for manager in ["m", "n"] {
            let author = Author { manager, subresource: "", time: "2026-01-01T00:00:00Z" };
            let _ = managed_fields::apply(pod, Some(&live), &config, &author, true);
            let mut changed = stored.clone();
            changed["spec"]["priority"] = json!(1);
            let sent = live["metadata"]["managedFields"].clone();
            managed_fields::record_update(pod, &mut changed, &live, Some(&sent), &author);
        }
    }
    let mut object = stored.clone();
    object["spec"]["containers"][0]["env"] =
        json!([{"name": "A", "valueFrom": {"fieldRef": {"fieldPath": text}}}]);
    let _ = validation::validate_create(pod, &object, EXTRA_RULES);
    for operation in ["test", "add", "remove", "replace", "copy", "move"] {
        let patch = json!([{"op": operation, "path": text, "from": text, "value": 1}]);
        let _ = patch::apply(pod.definition, stored.clone(), PatchType::Json, patch);
    }
}

pub(crate) fn json_seeds() -> Vec<Vec<u8>> {
    let patches = [
        json!([{"op": "replace", "path": "/spec/parallelism", "value": 3}]),
        json!([
            {"op": "add", "path": "/metadata/labels/x~1y", "value": "z"},
            {"op": "remove", "path": "/metadata/annotations"}
        ]),
        json!([
            {"op": "copy", "from": "/spec/template", "path": "/spec/other"},
            {"op": "copy", "from": "/spec", "path": "/spec/again"}
        ]),
        json!([
            {"op": "move", "from": "/metadata/labels", "path": "/metadata/annotations"},
            {"op": "test", "path": "/kind", "value": "Job"}
        ]),
        json!([{
            "op": "add",
            "path": "/spec/template/spec/containers/-",
            "value": {"name": "d", "image": "b"},
        }]),
    ];
    patches.iter().map(|patch| patch.to_string().into_bytes()).collect()
}

pub(crate) fn merge_seeds() -> Vec<Vec<u8>> {
    let patches = [
        json!({"spec": {"parallelism": 3, "template": null}}),
        json!({"metadata": {"labels": {"a": null, "b": "c"}, "finalizers": []}}),
        json!({"status": {"conditions": [{"type": "A", "status": "True"}]}}),
    ];
    patches
        .iter()
        .map(|patch| patch.to_string().into_bytes())
        .chain(crate::objects::json_seeds())
        .collect()
}

pub(crate) fn strategic_seeds() -> Vec<Vec<u8>> {
    let patches = [
        json!({
            "spec": {
                "template": {
                    "spec": {
                        "containers": [
                            {"name": "c", "image": "new"},
                            {"name": "d", "$patch": "delete"}
                        ],
                        "$setElementOrder/containers": [{"name": "c"}],
                    },
                },
            },
        }),
        json!({
            "metadata": {
                "finalizers": ["a/b"],
                "$deleteFromPrimitiveList/finalizers": ["example.com/f"],
                "$setElementOrder/finalizers": ["a/b"],
            },
        }),
        json!({
            "spec": {
                "volumes": [{
                    "name": "v",
                    "$retainKeys": ["name", "hostPath"],
                    "hostPath": {"path": "/x"},
                }],
                "tolerations": [{"$patch": "replace"}],
            },
        }),
        json!({"spec": {"$patch": "replace", "containers": [{"name": "z"}]}}),
    ];
    patches.iter().map(|patch| patch.to_string().into_bytes()).chain(merge_seeds()).collect()
}

pub(crate) fn apply_seeds() -> Vec<Vec<u8>> {
    let empty = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "x", "labels": {}},
        "spec": {"nodeSelector": {}, "containers": [{"name": "c", "args": [], "env": []}]},
    });
    let unowned = sample_objects().into_iter().map(|mut object| {
        object["metadata"].as_object_mut().map(|metadata| metadata.remove("managedFields"));
        object
    });
    unowned.chain([empty]).map(|object| object.to_string().into_bytes()).collect()
}

pub(crate) fn field_path_seeds() -> Vec<Vec<u8>> {
    let fields = [
        json!({
            "f:metadata": {
                "f:labels": {".": {}, "f:app": {}},
                "f:finalizers": {"v:\"example.com/f\"": {}},
            },
            "f:spec": {"f:containers": {"k:{\"name\":\"c\"}": {".": {}, "f:image": {}}}},
        }),
        json!({"f:spec": {"i:0": {}, "f:volumes": {"k:{\"name\":\"v\"}": {"f:emptyDir": {}}}}}),
    ];
    let paths = [
        "metadata.labels['app']",
        "metadata.annotations['a/b']",
        "status.podIP",
        "spec.nodeName",
        "/spec/containers/0/name",
        "/metadata/labels/a~1b~0c",
        "/spec/-",
    ];
    fields
        .iter()
        .map(|value| value.to_string().into_bytes())
        .chain(paths.iter().map(|text| text.as_bytes().to_vec()))
        .collect()
}
