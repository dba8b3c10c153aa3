//! Table tests for each patch type. Rows are (name, definition, object, patch, result or error
//! substring).
#![allow(clippy::unwrap_used)]

use piecework_json::{Value, json};

use super::*;

const JOB: &str = "io.k8s.api.batch.v1.Job";
const POD: &str = "io.k8s.api.core.v1.Pod";
const SERVICE: &str = "io.k8s.api.core.v1.Service";

type Row = (&'static str, &'static str, Value, Value, Result<Value, &'static str>);

fn check(kind: PatchType, rows: Vec<Row>) {
    for (name, definition, object, patch, expected) in rows {
        let before = object.clone();
        match (apply(definition, object.clone(), kind, patch), expected) {
            (Ok(result), Ok(expected)) => {
                // Compare as strings because element and key order matter.
                assert_eq!(result.to_string(), expected.to_string(), "{name}");
            }
            (Err(status), Err(part)) => {
                assert_eq!(status.code, 400, "{name}");
                assert!(status.message.contains(part), "{name}: {}", status.message);
            }
            (result, expected) => panic!("{name}: {result:?}, expected {expected:?}"),
        }
        assert_eq!(object, before, "{name}");
    }
}

fn pod(spec: Value) -> Value {
    json!({"spec": spec})
}

#[test]
fn new_list_keeps_duplicate_keys() {
    let ports =
        json!([{"port": 53, "protocol": "TCP"}, {"port": 80}, {"port": 53, "protocol": "UDP"}]);
    let mut replacing = ports.clone();
    replacing.as_array_mut().unwrap().push(json!({"$patch": "replace"}));
    let service_with = |ports: &Value| json!({"spec": {"ports": ports}});
    check(
        PatchType::StrategicMerge,
        vec![
            ("added", SERVICE, json!({"spec": {}}), service_with(&ports), Ok(service_with(&ports))),
            (
                "replaced",
                SERVICE,
                service_with(&json!([{"port": 1}])),
                service_with(&replacing),
                Ok(service_with(&ports)),
            ),
        ],
    );
}

#[test]
fn strategic_merge_of_maps() {
    check(
        PatchType::StrategicMerge,
        vec![
            (
                "scalars are set",
                JOB,
                json!({"spec": {"parallelism": 1}}),
                json!({"spec": {"parallelism": 2, "suspend": true}}),
                Ok(json!({"spec": {"parallelism": 2, "suspend": true}})),
            ),
            (
                "null deletes",
                JOB,
                json!({"metadata": {"labels": {"a": "1", "b": "2"}}}),
                json!({"metadata": {"labels": {"a": null, "z": null}}}),
                Ok(json!({"metadata": {"labels": {"b": "2"}}})),
            ),
            (
                "null in a new map",
                JOB,
                json!({}),
                json!({"metadata": {"labels": {"a": null, "b": "1"}}}),
                Ok(json!({"metadata": {"labels": {"b": "1"}}})),
            ),
            (
                "$patch replace",
                JOB,
                json!({"metadata": {"labels": {"a": "1"}}}),
                json!({"metadata": {"labels": {"$patch": "replace", "b": "2"}}}),
                Ok(json!({"metadata": {"labels": {"b": "2"}}})),
            ),
            (
                "$patch delete",
                JOB,
                json!({"metadata": {"labels": {"a": "1"}}}),
                json!({"metadata": {"labels": {"$patch": "delete"}}}),
                Ok(json!({"metadata": {"labels": {}}})),
            ),
            (
                "$patch merge",
                JOB,
                json!({"metadata": {"labels": {"a": "1"}}}),
                json!({"metadata": {"labels": {"$patch": "merge", "b": "2"}}}),
                Ok(json!({"metadata": {"labels": {"a": "1", "b": "2"}}})),
            ),
            (
                "directives in a new map are not stored",
                JOB,
                json!({}),
                json!({
                    "metadata": {
                        "labels": {"$patch": "replace", "b": "2"},
                        "$setElementOrder/finalizers": ["a"],
                        "finalizers": ["a"],
                    },
                }),
                Ok(json!({"metadata": {"labels": {"b": "2"}, "finalizers": ["a"]}})),
            ),
            (
                "unknown directive",
                JOB,
                json!({}),
                json!({"metadata": {"$patch": "explode"}}),
                Err("unknown patch type: \"explode\""),
            ),
            (
                "unknown fields pass",
                JOB,
                json!({"spec": {}}),
                json!({"spec": {"zz": {"a": 1}, "yy": [1]}}),
                Ok(json!({"spec": {"zz": {"a": 1}, "yy": [1]}})),
            ),
            (
                "the patch has to be a map",
                JOB,
                json!({}),
                json!([]),
                Err("cannot unmarshal array into Go value of type map[string]interface {}"),
            ),
            (
                "a map over a scalar",
                JOB,
                json!({"spec": 1}),
                json!({"spec": {"suspend": true}}),
                Ok(json!({"spec": {"suspend": true}})),
            ),
            (
                "retainKeys",
                POD,
                pod(json!({"volumes": [{"name": "v", "emptyDir": {}}]})),
                pod(json!({
                    "volumes": [{
                        "$retainKeys": ["name", "configMap"],
                        "name": "v",
                        "configMap": {"name": "c"},
                    }],
                })),
                Ok(pod(json!({"volumes": [{"name": "v", "configMap": {"name": "c"}}]}))),
            ),
            (
                "retainKeys contradicted",
                POD,
                pod(json!({})),
                pod(json!({"volumes": [{"$retainKeys": ["name"], "name": "v", "emptyDir": {}}]})),
                Err("emptyDir"),
            ),
            (
                "retainKeys malformed",
                POD,
                pod(json!({})),
                pod(json!({"$retainKeys": "name"})),
                Err("$retainKeys"),
            ),
        ],
    );
}

#[test]
fn strategic_merge_of_lists() {
    let two_containers =
        || pod(json!({"containers": [{"name": "a", "image": "1"}, {"name": "b", "image": "1"}]}));
    check(
        PatchType::StrategicMerge,
        vec![
            (
                "an element is merged by its key",
                POD,
                two_containers(),
                pod(json!({"containers": [{"name": "b", "image": "2"}]})),
                Ok(pod(json!({
                    "containers": [{"name": "a", "image": "1"}, {"name": "b", "image": "2"}],
                }))),
            ),
            (
                "a new element without order goes first",
                POD,
                two_containers(),
                pod(json!({"containers": [{"name": "c", "image": "3"}]})),
                Ok(pod(json!({
                    "containers": [
                        {"name": "c", "image": "3"},
                        {"name": "a", "image": "1"},
                        {"name": "b", "image": "1"}
                    ],
                }))),
            ),
            (
                "a new element with order",
                POD,
                two_containers(),
                pod(json!({
                    "$setElementOrder/containers": [
                        {"name": "a"},
                        {"name": "b"},
                        {"name": "c"}
                    ],
                    "containers": [{"name": "c", "image": "3"}],
                })),
                Ok(pod(json!({
                    "containers": [
                        {"name": "a", "image": "1"},
                        {"name": "b", "image": "1"},
                        {"name": "c", "image": "3"}
                    ],
                }))),
            ),
            (
                "order alone",
                POD,
                two_containers(),
                pod(json!({"$setElementOrder/containers": [{"name": "b"}, {"name": "a"}]})),
                Ok(pod(json!({
                    "containers": [{"name": "b", "image": "1"}, {"name": "a", "image": "1"}],
                }))),
            ),
            (
                "server-only elements keep their place",
                POD,
                pod(json!({
                    "containers": [{"name": "s"}, {"name": "a"}, {"name": "t"}, {"name": "b"}],
                })),
                pod(json!({
                    "$setElementOrder/containers": [{"name": "a"}, {"name": "b"}],
                    "containers": [{"name": "b", "image": "2"}],
                })),
                Ok(pod(json!({
                    "containers": [
                        {"name": "s"},
                        {"name": "a"},
                        {"name": "t"},
                        {"name": "b", "image": "2"}
                    ],
                }))),
            ),
            (
                "an element missing from $setElementOrder",
                POD,
                two_containers(),
                pod(json!({
                    "$setElementOrder/containers": [{"name": "a"}],
                    "containers": [{"name": "b"}],
                })),
                Err("$setElementOrder/containers"),
            ),
            (
                "elements contradict $setElementOrder",
                POD,
                two_containers(),
                pod(json!({
                    "$setElementOrder/containers": [{"name": "a"}, {"name": "b"}],
                    "containers": [{"name": "b"}, {"name": "a"}],
                })),
                Err("$setElementOrder/containers"),
            ),
            (
                "$patch delete",
                POD,
                two_containers(),
                pod(json!({"containers": [{"$patch": "delete", "name": "a"}]})),
                Ok(pod(json!({"containers": [{"name": "b", "image": "1"}]}))),
            ),
            (
                "$patch delete of a missing element",
                POD,
                two_containers(),
                pod(json!({"containers": [{"$patch": "delete", "name": "z"}]})),
                Ok(two_containers()),
            ),
            (
                "$patch delete without key",
                POD,
                two_containers(),
                pod(json!({"containers": [{"$patch": "delete"}]})),
                Err("does not contain declared merge key: name"),
            ),
            (
                "$patch replace of the list",
                POD,
                two_containers(),
                pod(json!({"containers": [{"$patch": "replace"}, {"name": "z"}]})),
                Ok(pod(json!({"containers": [{"name": "z"}]}))),
            ),
            (
                "$patch replace with nothing",
                POD,
                two_containers(),
                pod(json!({"containers": [{"$patch": "replace"}]})),
                Ok(pod(json!({"containers": []}))),
            ),
            (
                "$patch merge of an element",
                POD,
                two_containers(),
                pod(json!({"containers": [{"$patch": "merge", "name": "a", "tty": true}]})),
                Ok(pod(json!({
                    "containers": [
                        {"name": "a", "image": "1", "tty": true},
                        {"name": "b", "image": "1"}
                    ],
                }))),
            ),
            (
                "$patch replace of an element",
                POD,
                two_containers(),
                pod(json!({"containers": [{"$patch": "replace", "name": "a", "tty": true}]})),
                Ok(pod(json!({
                    "containers": [{"name": "a", "tty": true}, {"name": "b", "image": "1"}],
                }))),
            ),
            (
                "unknown directive in an element",
                POD,
                two_containers(),
                pod(json!({"containers": [{"$patch": "explode", "name": "a"}]})),
                Err("unknown patch type: \"explode\""),
            ),
            (
                "one key twice",
                POD,
                two_containers(),
                pod(json!({
                    "containers": [{"name": "c", "tty": true}, {"name": "c", "image": "3"}],
                })),
                Ok(pod(json!({
                    "containers": [
                        {"name": "c", "tty": true, "image": "3"},
                        {"name": "a", "image": "1"},
                        {"name": "b", "image": "1"}
                    ],
                }))),
            ),
            (
                "missing merge key",
                POD,
                two_containers(),
                pod(json!({"containers": [{"image": "2"}]})),
                Err("map: {\"image\":\"2\"} does not contain declared merge key: name"),
            ),
            (
                "a scalar among maps",
                POD,
                two_containers(),
                pod(json!({"containers": ["a"]})),
                Err("expected a map"),
            ),
            (
                "numbers as keys",
                SERVICE,
                pod(json!({"ports": [{"port": 80, "name": "x"}]})),
                pod(json!({"ports": [{"port": 80, "name": "y"}]})),
                Ok(pod(json!({"ports": [{"port": 80, "name": "y"}]}))),
            ),
            (
                "lists without strategy are replaced",
                POD,
                pod(json!({"containers": [{"name": "a", "args": ["x", "y"]}]})),
                pod(json!({"containers": [{"name": "a", "args": ["z"]}]})),
                Ok(pod(json!({"containers": [{"name": "a", "args": ["z"]}]}))),
            ),
            (
                "maps in replaced lists lose nulls and directives",
                POD,
                pod(json!({"tolerations": [{"key": "k"}]})),
                pod(json!({"tolerations": [{"key": "l", "value": null}, {"$patch": "replace"}]})),
                Ok(pod(json!({"tolerations": [{"key": "l"}]}))),
            ),
            (
                "null deletes the list",
                POD,
                two_containers(),
                pod(json!({"containers": null})),
                Ok(pod(json!({}))),
            ),
            (
                "deep merge",
                POD,
                pod(json!({"containers": [{"name": "a", "env": [{"name": "X", "value": "1"}]}]})),
                pod(json!({"containers": [{"name": "a", "env": [{"name": "Y", "value": "2"}]}]})),
                Ok(pod(json!({
                    "containers": [{
                        "name": "a",
                        "env": [{"name": "Y", "value": "2"}, {"name": "X", "value": "1"}],
                    }],
                }))),
            ),
        ],
    );
}

#[test]
fn strategic_merge_of_scalar_lists() {
    let meta = |finalizers: Value| json!({"metadata": {"finalizers": finalizers}});
    check(
        PatchType::StrategicMerge,
        vec![
            (
                "a set grows",
                POD,
                meta(json!(["a", "b"])),
                meta(json!(["c", "a"])),
                Ok(meta(json!(["c", "a", "b"]))),
            ),
            (
                "deleteFromPrimitiveList",
                POD,
                meta(json!(["a", "b"])),
                json!({"metadata": {"$deleteFromPrimitiveList/finalizers": ["a", "z"]}}),
                Ok(meta(json!(["b"]))),
            ),
            (
                "delete, add and order",
                POD,
                meta(json!(["a", "b"])),
                json!({
                    "metadata": {
                        "$deleteFromPrimitiveList/finalizers": ["a"],
                        "$setElementOrder/finalizers": ["b", "c"],
                        "finalizers": ["c"],
                    },
                }),
                Ok(meta(json!(["b", "c"]))),
            ),
            (
                "deleteFromPrimitiveList malformed",
                POD,
                meta(json!(["a"])),
                json!({"metadata": {"$deleteFromPrimitiveList/finalizers": "a"}}),
                Err("$deleteFromPrimitiveList/finalizers"),
            ),
            (
                "setElementOrder malformed",
                POD,
                meta(json!(["a"])),
                json!({"metadata": {"$setElementOrder/finalizers": {}}}),
                Err("$setElementOrder/finalizers"),
            ),
            (
                "a map among scalars",
                POD,
                meta(json!(["a"])),
                meta(json!([{"x": 1}])),
                Err("expected a scalar"),
            ),
            // This is how owner references are removed from dependents (spec/api.md 6.6).
            (
                "owner reference removed by uid",
                POD,
                json!({
                    "metadata": {
                        "uid": "P",
                        "ownerReferences": [{"uid": "U", "name": "j"}, {"uid": "V", "name": "k"}],
                    },
                }),
                json!({
                    "metadata": {"ownerReferences": [{"$patch": "delete", "uid": "U"}], "uid": "P"},
                }),
                Ok(json!({
                    "metadata": {"uid": "P", "ownerReferences": [{"uid": "V", "name": "k"}]},
                })),
            ),
        ],
    );
}

#[test]
fn merge_patch() {
    check(
        PatchType::Merge,
        vec![
            (
                "set and delete",
                JOB,
                json!({"a": {"b": 1, "c": 2}}),
                json!({"a": {"b": null, "d": {"e": null}}}),
                Ok(json!({"a": {"c": 2, "d": {}}})),
            ),
            (
                "lists are replaced",
                POD,
                pod(json!({"containers": [{"name": "a"}]})),
                pod(json!({"containers": [{"name": "b"}]})),
                Ok(pod(json!({"containers": [{"name": "b"}]}))),
            ),
            (
                "not a map",
                JOB,
                json!({}),
                json!("x"),
                Err("cannot unmarshal string into Go value of type map[string]interface {}"),
            ),
        ],
    );
}

#[test]
fn json_patch_operations() {
    let object = json!({"spec": {"parallelism": 1}});
    let result = apply(
        JOB,
        object.clone(),
        PatchType::Json,
        json!([
            {"op": "test", "path": "/spec/parallelism", "value": 1},
            {"op": "replace", "path": "/spec/parallelism", "value": 3}
        ]),
    )
    .unwrap();
    assert_eq!(result, json!({"spec": {"parallelism": 3}}));
    // kubectl's users test for null before they add the first annotation.
    let first = json!([
        {"op": "test", "path": "/spec/suspend", "value": null},
        {"op": "add", "path": "/spec/suspend", "value": true}
    ]);
    assert_eq!(
        apply(JOB, object.clone(), PatchType::Json, first).unwrap(),
        json!({"spec": {"parallelism": 1, "suspend": true}})
    );
    let new = json!([{"op": "replace", "path": "/spec/activeDeadlineSeconds", "value": 60}]);
    assert_eq!(
        apply(JOB, object.clone(), PatchType::Json, new).unwrap(),
        json!({"spec": {"parallelism": 1, "activeDeadlineSeconds": 60}})
    );
    for failing in [
        json!([{"op": "replace", "path": "/status/active", "value": 2}]),
        json!([{"op": "test", "path": "/spec/parallelism", "value": 2}]),
        json!([{"op": "test", "path": "/spec/parallelism", "value": null}]),
        json!([{"op": "test", "path": "/status/active", "value": null}]),
        json!([{"op": "remove", "path": "/spec/nothing"}]),
        json!([{"op": "add", "path": "/a/b/c", "value": 1}]),
        json!([{"op": "explode", "path": "/a"}]),
        json!([{"op": "add", "path": "a", "value": 1}]),
    ] {
        let status = apply(JOB, object.clone(), PatchType::Json, failing).unwrap_err();
        assert_eq!((status.code, status.reason.as_str()), (422, "Invalid"));
        assert_eq!(
            status.message,
            "the server rejected our request due to an error in our request"
        );
        assert_eq!(status.details.unwrap().causes[0].reason, "UnexpectedServerResponse");
    }
    for (malformed, message) in [
        (json!({}), "json: cannot unmarshal object into Go value of type jsonpatch.Patch"),
        (json!([1]), "json: cannot unmarshal number into Go value of type jsonpatch.Operation"),
    ] {
        let status = apply(JOB, object.clone(), PatchType::Json, malformed).unwrap_err();
        assert_eq!((status.code, status.message.as_str()), (400, message));
    }
}

#[test]
fn json_patch_supports_negative_indices() {
    // (operation on [1, 2, 3], resulting list or None if rejected)
    let rows = [
        (json!({"op": "remove", "path": "/l/-1"}), Some(json!([1, 2]))),
        (json!({"op": "remove", "path": "/l/-3"}), Some(json!([2, 3]))),
        (json!({"op": "remove", "path": "/l/-4"}), None),
        (json!({"op": "replace", "path": "/l/-2", "value": 9}), Some(json!([1, 9, 3]))),
        (json!({"op": "add", "path": "/l/-1", "value": 4}), Some(json!([1, 2, 3, 4]))),
        (json!({"op": "add", "path": "/l/-2", "value": 4}), Some(json!([1, 2, 4, 3]))),
        (json!({"op": "add", "path": "/l/-", "value": 4}), Some(json!([1, 2, 3, 4]))),
        (json!({"op": "test", "path": "/l/-1", "value": 3}), Some(json!([1, 2, 3]))),
        (json!({"op": "test", "path": "/l/-1", "value": 1}), None),
        (json!({"op": "copy", "from": "/l/-1", "path": "/l/0"}), Some(json!([3, 1, 2, 3]))),
        (json!({"op": "move", "from": "/l/-3", "path": "/l/-1"}), Some(json!([2, 3, 1]))),
        (json!({"op": "move", "from": "/l/-1", "path": "/l/0"}), Some(json!([3, 1, 2]))),
    ];
    for (operation, expected) in rows {
        let patched = apply(JOB, json!({"l": [1, 2, 3]}), PatchType::Json, json!([operation]));
        assert_eq!(patched.ok(), expected.map(|list| json!({"l": list})), "{operation}");
    }
    // Negative indices also work mid-path, but a map key "-1" is literal.
    let object = json!({"spec": {"-1": "key", "volumes": [{"name": "a"}, {"name": "b"}]}});
    let patch = json!([
        {"op": "replace", "path": "/spec/volumes/-1/name", "value": "c"},
        {"op": "remove", "path": "/spec/-1"}
    ]);
    assert_eq!(
        apply(JOB, object.clone(), PatchType::Json, patch).unwrap(),
        json!({"spec": {"volumes": [{"name": "a"}, {"name": "c"}]}})
    );
}

#[test]
fn json_patch_is_bounded() {
    let operation = json!({"op": "test", "path": "/a", "value": 1});
    let many = |count: usize| Value::Array(vec![operation.clone(); count]);
    assert!(apply(JOB, json!({"a": 1}), PatchType::Json, many(MAX_OPERATIONS)).is_ok());
    assert_eq!(
        apply(JOB, json!({"a": 1}), PatchType::Json, many(MAX_OPERATIONS + 1)).unwrap_err().code,
        413
    );
    // Each copy doubles the object: 40 of them would need a terabyte.
    let doubling: Vec<Value> =
        (0..40).map(|i| json!({"op": "copy", "from": "", "path": format!("/c{i}")})).collect();
    assert_eq!(
        apply(JOB, json!({"a": "x".repeat(100)}), PatchType::Json, Value::Array(doubling))
            .unwrap_err()
            .code,
        413
    );
    // Each removal shifts all remaining elements.
    let removals = |count: usize| {
        Value::Array((0..count).map(|_| json!({"op": "remove", "path": "/l/0"})).collect())
    };
    let list = |count: usize| json!({"l": vec![0; count]});
    assert!(apply(JOB, list(1000), PatchType::Json, removals(1000)).is_ok());
    assert_eq!(apply(JOB, list(10_000), PatchType::Json, removals(10_000)).unwrap_err().code, 413);
}

#[test]
fn types_without_schema_have_no_strategic_merge() {
    assert_eq!(
        apply("example.com.v1.Thing", json!({}), PatchType::StrategicMerge, json!({}))
            .unwrap_err()
            .code,
        415
    );
}
