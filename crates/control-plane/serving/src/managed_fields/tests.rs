//! Tests for server-side apply and field ownership (spec/api.md 6.9, 6.10).
#![allow(clippy::unwrap_used)]

use piecework_api::{defaults, kinds};
use piecework_json::{Value, json};

use super::{shape::MergeShape, *};

const TIME: &str = "2026-11-25T09:00:00Z";
const LATER: &str = "2026-11-25T10:00:00Z";

pub(super) fn kind(name: &str) -> &'static Kind {
    kinds::kinds().iter().find(|kind| kind.kind == name).unwrap()
}

fn author(manager: &str) -> Author<'_> {
    Author { manager, subresource: "", time: TIME }
}

/// Owners and their paths.
type Owners<'t> = Vec<(&'t str, Vec<&'t str>)>;

/// Builds a configuration of the given kind.
pub(super) fn config(kind: &Kind, content: &Value) -> Value {
    let mut object =
        json!({"apiVersion": kind.api_version(), "kind": kind.kind, "metadata": {"name": "x"}});
    for (name, value) in content.as_object().unwrap() {
        if name == "metadata" {
            for (name, value) in value.as_object().unwrap() {
                object["metadata"][name] = value.clone();
            }
        } else {
            object[name] = value.clone();
        }
    }
    object
}

pub(super) fn apply_as(
    kind: &Kind,
    live: Option<&Value>,
    manager: &str,
    content: &Value,
    force: bool,
) -> Result<Value, Status> {
    let applied = apply(kind, live, &config(kind, content), &author(manager), force)?;
    let mut new = applied.object.clone();
    defaults::apply(kind, &mut new);
    applied.write_managed_fields(&mut new, live, &author(manager));
    Ok(new)
}

use piecework_api::status::Status;

/// Returns each owner as `manager/operation` with its paths.
fn owners(object: &Value) -> Vec<(String, Vec<String>)> {
    entries::from_object(object)
        .iter()
        .map(|entry| {
            let subresource = if entry.subresource.is_empty() {
                String::new()
            } else {
                format!("/{}", entry.subresource)
            };
            (
                format!("{}/{:?}{subresource}", entry.manager, entry.operation),
                entry.decode_fields().format_paths(),
            )
        })
        .collect()
}

fn container(name: &str, image: &str) -> Value {
    json!({"name": name, "image": image})
}

fn template(containers: &Value) -> Value {
    json!({"spec": {"template": {"spec": {"containers": containers}}}})
}

/// A sequence of `(manager, configuration)` applies and the expected object, without its name and
/// managed fields.
struct MergeCase {
    name: &'static str,
    kind: &'static str,
    steps: Vec<(&'static str, Value)>,
    expected: Value,
}

#[test]
#[allow(clippy::too_many_lines)]
fn merges_configurations() {
    let env = |list: Value| json!({"spec": {"containers": [{"name": "a", "env": list}]}});
    let ports = |list: Value| json!({"spec": {"containers": [{"name": "a", "ports": list}]}});
    let cases = vec![
        MergeCase {
            name: "map entries are owned individually",
            kind: "ConfigMap",
            steps: vec![("a", json!({"data": {"x": "1"}})), ("b", json!({"data": {"y": "2"}}))],
            expected: json!({"data": {"x": "1", "y": "2"}}),
        },
        MergeCase {
            name: "a field that is no longer applied is pruned",
            kind: "ConfigMap",
            steps: vec![
                ("a", json!({"data": {"x": "1", "y": "2"}})),
                ("a", json!({"data": {"y": "2"}})),
            ],
            expected: json!({"data": {"y": "2"}}),
        },
        MergeCase {
            name: "a map is pruned with its last entry",
            kind: "ConfigMap",
            steps: vec![("a", json!({"data": {"x": "1"}})), ("a", json!({}))],
            expected: json!({}),
        },
        MergeCase {
            name: "a shared field stays while it has an owner",
            kind: "ConfigMap",
            steps: vec![
                ("a", json!({"data": {"x": "1"}})),
                ("b", json!({"data": {"x": "1"}})),
                ("a", json!({})),
            ],
            expected: json!({"data": {"x": "1"}}),
        },
        MergeCase {
            name: "a shared field is pruned when both owners drop it",
            kind: "ConfigMap",
            steps: vec![
                ("a", json!({"data": {"x": "1"}})),
                ("b", json!({"data": {"x": "1"}})),
                ("a", json!({})),
                ("b", json!({})),
            ],
            expected: json!({}),
        },
        MergeCase {
            name: "labels merge",
            kind: "ConfigMap",
            steps: vec![
                ("a", json!({"metadata": {"labels": {"l": "1"}}})),
                ("b", json!({"metadata": {"labels": {"m": "2"}}})),
            ],
            expected: json!({"metadata": {"labels": {"l": "1", "m": "2"}}}),
        },
        MergeCase {
            name: "finalizers merge as a set, in the applier's order",
            kind: "ConfigMap",
            steps: vec![
                ("a", json!({"metadata": {"finalizers": ["a/1", "a/2"]}})),
                ("b", json!({"metadata": {"finalizers": ["b/1", "a/1"]}})),
            ],
            expected: json!({"metadata": {"finalizers": ["b/1", "a/1", "a/2"]}}),
        },
        MergeCase {
            name: "a set item is pruned when its last owner drops it",
            kind: "ConfigMap",
            steps: vec![
                ("a", json!({"metadata": {"finalizers": ["a/1", "a/2"]}})),
                ("b", json!({"metadata": {"finalizers": ["a/2"]}})),
                ("a", json!({})),
            ],
            expected: json!({"metadata": {"finalizers": ["a/2"]}}),
        },
        MergeCase {
            name: "list map items are matched by key",
            kind: "Pod",
            steps: vec![
                ("a", env(json!([{"name": "X", "value": "1"}]))),
                ("b", env(json!([{"name": "Y", "value": "2"}]))),
            ],
            expected: env(json!([{"name": "X", "value": "1"}, {"name": "Y", "value": "2"}])),
        },
        MergeCase {
            name: "two key fields, one of them defaulted",
            kind: "Pod",
            steps: vec![
                ("a", ports(json!([{"containerPort": 53}]))),
                (
                    "b",
                    ports(json!([
                        {"containerPort": 53, "protocol": "TCP", "name": "dns"},
                        {"containerPort": 53, "protocol": "UDP"}
                    ])),
                ),
            ],
            expected: ports(json!([
                {"containerPort": 53, "protocol": "TCP", "name": "dns"},
                {"containerPort": 53, "protocol": "UDP"}
            ])),
        },
        MergeCase {
            name: "pruning an item keeps other managers' items",
            kind: "Pod",
            steps: vec![
                ("a", env(json!([{"name": "X", "value": "1"}]))),
                ("b", env(json!([{"name": "Y", "value": "2"}]))),
                ("a", json!({"spec": {"containers": [{"name": "a"}]}})),
            ],
            expected: env(json!([{"name": "Y", "value": "2"}])),
        },
        MergeCase {
            name: "pruning a field keeps its item",
            kind: "Pod",
            steps: vec![
                (
                    "a",
                    json!({
                        "spec": {"containers": [{"name": "a", "image": "i", "workingDir": "/w"}]},
                    }),
                ),
                ("a", json!({"spec": {"containers": [{"name": "a", "image": "i"}]}})),
            ],
            expected: json!({"spec": {"containers": [container("a", "i")]}}),
        },
        MergeCase {
            name: "an atomic list is replaced by its only owner",
            kind: "Pod",
            steps: vec![
                ("a", json!({"spec": {"containers": [{"name": "a", "args": ["1", "2"]}]}})),
                ("a", json!({"spec": {"containers": [{"name": "a", "args": ["3"]}]}})),
            ],
            expected: json!({"spec": {"containers": [{"name": "a", "args": ["3"]}]}}),
        },
        MergeCase {
            name: "an atomic map is replaced by its only owner",
            kind: "Pod",
            steps: vec![
                ("a", json!({"spec": {"nodeSelector": {"x": "1", "y": "2"}, "containers": []}})),
                ("a", json!({"spec": {"nodeSelector": {"z": "3"}, "containers": []}})),
            ],
            expected: json!({"spec": {"nodeSelector": {"z": "3"}, "containers": []}}),
        },
        MergeCase {
            name: "an object is pruned with its last owned field",
            kind: "Pod",
            steps: vec![
                (
                    "a",
                    json!({
                        "spec": {
                            "affinity": {"nodeAffinity": {}},
                            "containers": [container("a", "i")],
                        },
                    }),
                ),
                ("a", json!({"spec": {"containers": [container("a", "i")]}})),
            ],
            expected: json!({"spec": {"containers": [container("a", "i")]}}),
        },
    ];
    for case in cases {
        let kind = kind(case.kind);
        let mut live: Option<Value> = None;
        for (manager, content) in &case.steps {
            let applied =
                apply(kind, live.as_ref(), &config(kind, content), &author(manager), false);
            let applied =
                applied.unwrap_or_else(|status| panic!("{}: {}", case.name, status.message));
            let mut new = applied.object.clone();
            applied.write_managed_fields(&mut new, live.as_ref(), &author(manager));
            live = Some(new);
        }
        let mut live = live.unwrap();
        live["metadata"].as_object_mut().unwrap().remove(MANAGED_FIELDS_KEY);
        assert_eq!(live, config(kind, &case.expected), "{}", case.name);
    }
}

#[test]
fn orders_merged_lists() {
    let list =
        |names: &str| Value::Array(names.chars().map(|c| json!({"name": c.to_string()})).collect());
    let pod = |names: &str| json!({"spec": {"containers": list(names)}});
    let shape = root_shape(kind("Pod")).unwrap();
    // (live, applied, merged). Applied items follow the applied order; the rest keep their
    // position.
    let cases = [
        ("ab", "c", "abc"),
        ("ab", "bc", "abc"),
        ("ab", "na", "nab"),
        ("abc", "cna", "bcna"),
        ("abc", "ca", "bca"),
        ("", "ab", "ab"),
        ("ab", "", "ab"),
        ("abcd", "db", "acdb"),
        ("a", "a", "a"),
    ];
    for (live, applied, expected) in cases {
        assert_eq!(
            merge::merge(Some(&pod(live)), &pod(applied), shape),
            pod(expected),
            "{live} + {applied}"
        );
    }
    let set = |items: &[&str]| json!({"metadata": {"finalizers": items}});
    assert_eq!(
        merge::merge(Some(&set(&["a", "b"])), &set(&["c", "a"]), shape),
        set(&["c", "a", "b"])
    );
}

#[test]
fn conflicts_name_the_manager_and_the_path() {
    let job = kind("Job");
    let live =
        apply_as(job, None, "a", &json!({"spec": {"parallelism": 1, "backoffLimit": 2}}), false)
            .unwrap();
    let status =
        apply_as(job, Some(&live), "b", &json!({"spec": {"parallelism": 5}}), false).unwrap_err();
    assert_eq!((status.code, status.reason.as_str()), (409, "Conflict"));
    assert_eq!(
        status.message,
        "Apply failed with 1 conflict: conflict with \"a\": .spec.parallelism"
    );
    let causes = status.details.unwrap().causes;
    assert_eq!(
        (causes[0].reason.as_str(), causes[0].message.as_str(), causes[0].field.as_str()),
        ("FieldManagerConflict", "conflict with \"a\"", ".spec.parallelism")
    );
    let status = apply_as(
        job,
        Some(&live),
        "b",
        &json!({"spec": {"parallelism": 5, "backoffLimit": 3}}),
        false,
    )
    .unwrap_err();
    assert_eq!(
        status.message,
        "Apply failed with 2 conflicts: conflicts with \"a\":\n- .spec.backoffLimit\n\
         - .spec.parallelism"
    );

    // Force takes the field over; the old owner then has a conflict.
    let live = apply_as(job, Some(&live), "b", &json!({"spec": {"parallelism": 5}}), true).unwrap();
    assert_eq!(live["spec"]["parallelism"], 5);
    assert_eq!(
        owners(&live),
        [
            ("a/Apply".to_owned(), vec![".spec.backoffLimit".to_owned()]),
            ("b/Apply".to_owned(), vec![".spec.parallelism".to_owned()])
        ]
    );
    assert!(
        apply_as(
            job,
            Some(&live),
            "a",
            &json!({"spec": {"parallelism": 1, "backoffLimit": 2}}),
            false
        )
        .is_err()
    );
    // Equal values are shared.
    let live = apply_as(
        job,
        Some(&live),
        "a",
        &json!({"spec": {"parallelism": 5, "backoffLimit": 2}}),
        false,
    )
    .unwrap();
    assert_eq!(owners(&live)[0].1, [".spec.backoffLimit", ".spec.parallelism"]);
}

#[test]
fn formats_conflict_paths() {
    let pod = kind("Pod");
    let content = |image: &str, name: &str| {
        json!({
            "metadata": {"annotations": {"example.com/a": image}, "finalizers": ["a/b"]},
            "spec": {
                "containers": [{
                    "name": "m",
                    "image": image,
                    "ports": [{"containerPort": 80, "protocol": "UDP", "name": name}],
                }],
                "nodeSelector": {"a": image},
            },
        })
    };
    let live = apply_as(pod, None, "a", &content("one", "n"), false).unwrap();
    let status = apply_as(pod, Some(&live), "b", &content("two", "o"), false).unwrap_err();
    let paths: Vec<String> =
        status.details.unwrap().causes.into_iter().map(|cause| cause.field).collect();
    assert_eq!(
        paths,
        [
            ".metadata.annotations.example.com/a",
            ".spec.containers[name=\"m\"].image",
            ".spec.containers[name=\"m\"].ports[containerPort=80,protocol=\"UDP\"].name",
            ".spec.nodeSelector",
        ]
    );
}

#[test]
fn encodes_fields_for_create_and_apply() {
    let job = kind("Job");
    let mut object = config(
        job,
        &json!({
            "metadata": {"labels": {"l": "1"}, "finalizers": ["a/b"]},
            "spec": {
                "backoffLimit": 4,
                "template": {
                    "spec": {
                        "restartPolicy": "Never",
                        "containers": [{
                            "name": "pi",
                            "image": "perl",
                            "command": ["perl"],
                            "resources": {"limits": {"cpu": "1"}},
                        }],
                    },
                },
            },
        }),
    );
    let configured = object.clone();
    record_create(job, &mut object, &author("kubectl-create"));
    let expected = json!([{
        "manager": "kubectl-create",
        "operation": "Update",
        "apiVersion": "batch/v1",
        "time": TIME,
        "fieldsType": "FieldsV1",
        "fieldsV1": {
            "f:metadata": {
                "f:finalizers": {".": {}, "v:\"a/b\"": {}},
                "f:labels": {".": {}, "f:l": {}},
            },
            "f:spec": {
                "f:backoffLimit": {},
                "f:template": {
                    "f:spec": {
                        "f:containers": {
                            "k:{\"name\":\"pi\"}": {
                                ".": {},
                                "f:command": {},
                                "f:image": {},
                                "f:name": {},
                                "f:resources": {".": {}, "f:limits": {".": {}, "f:cpu": {}}},
                            },
                        },
                        "f:restartPolicy": {},
                    },
                },
            },
        },
    }]);
    assert_eq!(object["metadata"]["managedFields"], expected);
    assert_eq!(
        object["metadata"]["managedFields"].to_string(),
        expected.to_string(),
        "key order must match"
    );

    let applied = apply(job, None, &configured, &author("me"), false).unwrap();
    let mut object = applied.object.clone();
    applied.write_managed_fields(&mut object, None, &author("me"));
    assert_eq!(
        object["metadata"]["managedFields"][0]["fieldsV1"],
        json!({
            "f:metadata": {"f:finalizers": {"v:\"a/b\"": {}}, "f:labels": {"f:l": {}}},
            "f:spec": {
                "f:backoffLimit": {},
                "f:template": {
                    "f:spec": {
                        "f:containers": {
                            "k:{\"name\":\"pi\"}": {
                                ".": {},
                                "f:command": {},
                                "f:image": {},
                                "f:name": {},
                                "f:resources": {"f:limits": {"f:cpu": {}}},
                            },
                        },
                        "f:restartPolicy": {},
                    },
                },
            },
        })
    );
    assert_eq!(object["metadata"]["managedFields"][0]["operation"], "Apply");
}

#[test]
fn update_takes_ownership_of_changed_fields() {
    let job = kind("Job");
    let mut live = config(
        job,
        &json!({
            "metadata": {"uid": "U"},
            "spec": {"parallelism": 1, "backoffLimit": 2, "suspend": true},
        }),
    );
    record_create(job, &mut live, &author("kubectl"));
    let mut new = live.clone();
    new["spec"]["parallelism"] = json!(3);
    new["spec"]["completions"] = json!(9);
    new["spec"].as_object_mut().unwrap().remove("suspend");
    new["metadata"]["generation"] = json!(2);
    let mut changed = new.clone();
    record_update(job, &mut changed, &live, None, &Author { time: LATER, ..author("other") });
    assert_eq!(
        owners(&changed),
        [
            ("kubectl/Update".to_owned(), vec![".spec.backoffLimit".to_owned()]),
            (
                "other/Update".to_owned(),
                vec![".spec.completions".to_owned(), ".spec.parallelism".to_owned()]
            )
        ]
    );
    // The same write by the existing owner keeps one entry and updates its time.
    record_update(job, &mut new, &live, None, &Author { time: LATER, ..author("kubectl") });
    assert_eq!(
        owners(&new),
        [(
            "kubectl/Update".to_owned(),
            vec![
                ".spec.backoffLimit".into(),
                ".spec.completions".into(),
                ".spec.parallelism".into()
            ]
        )]
    );
    assert_eq!(new["metadata"]["managedFields"][0]["time"], LATER);
    // A no-op write.
    let mut same = new.clone();
    record_update(job, &mut same, &new, None, &author("other"));
    assert_eq!(same, new);
}

#[test]
fn status_is_owned_through_its_subresource_only() {
    let job = kind("Job");
    let mut live = config(job, &json!({"spec": {"parallelism": 1}, "status": {"active": 7}}));
    record_create(job, &mut live, &author("kubectl"));
    assert_eq!(
        owners(&live),
        [("kubectl/Update".to_owned(), vec![".spec.parallelism".to_owned()])]
    );
    let mut new = live.clone();
    new["status"] = json!({
        "active": 1,
        "conditions": [{"type": "Complete", "status": "True"}],
        "uncountedTerminatedPods": {"succeeded": ["u"]},
    });
    let status = Author { manager: "controller", subresource: "status", time: LATER };
    record_update(job, &mut new, &live, Some(&json!([{}])), &status);
    assert_eq!(
        owners(&new)[1],
        (
            "controller/Update/status".to_owned(),
            vec![
                ".status.active".into(),
                ".status.conditions".into(),
                ".status.uncountedTerminatedPods".into(),
                ".status.uncountedTerminatedPods.succeeded".into(),
                ".status.uncountedTerminatedPods.succeeded[=\"u\"]".into()
            ]
        )
    );
    // An apply of the main resource neither owns status nor conflicts about it.
    let live = apply_as(
        job,
        Some(&new),
        "me",
        &json!({"spec": {"parallelism": 1}, "status": {"active": 99}}),
        false,
    )
    .unwrap();
    assert_eq!(live["status"]["active"], 1);
    // An apply of the status does.
    let status = Author { manager: "me", subresource: "status", time: LATER };
    let result = apply(
        job,
        Some(&live),
        &config(job, &json!({"spec": {"parallelism": 50}, "status": {"active": 3}})),
        &status,
        false,
    );
    assert_eq!(
        result.unwrap_err().message,
        "Apply failed with 1 conflict: conflict with \"controller\" with subresource \"status\" \
         using batch/v1: .status.active"
    );
    let applied =
        apply(job, Some(&live), &config(job, &json!({"status": {"ready": 3}})), &status, false)
            .unwrap();
    assert_eq!(
        (applied.object["status"]["ready"].clone(), applied.object["spec"]["parallelism"].clone()),
        (json!(3), json!(1))
    );
}

#[test]
fn requests_may_replace_or_reset_the_owners() {
    let map = kind("ConfigMap");
    let mut live = config(map, &json!({"data": {"x": "1"}}));
    record_create(map, &mut live, &author("a"));
    let stored = live["metadata"][MANAGED_FIELDS_KEY].clone();
    let entry = |manager: &str, fields: Value| {
        json!({
            "manager": manager,
            "operation": "Apply",
            "apiVersion": "v1",
            "time": TIME,
            "fieldsType": "FieldsV1",
            "fieldsV1": fields,
        })
    };
    let cases: Vec<(Value, Owners)> = vec![
        (json!([{}]), vec![]),
        (json!([]), vec![("a/Update", vec![".data", ".data.x"])]),
        (Value::Null, vec![("a/Update", vec![".data", ".data.x"])]),
        (
            json!([{"manager": "b", "operation": "Steal", "fieldsV1": {}}]),
            vec![("a/Update", vec![".data", ".data.x"])],
        ),
        (json!([entry("b", json!({"zz": {}}))]), vec![("a/Update", vec![".data", ".data.x"])]),
        (json!([entry("b", json!({"f:data": {"f:x": {}}}))]), vec![("b/Apply", vec![".data.x"])]),
        (
            json!([
                entry("b", json!({"f:data": {"f:x": {}}})),
                entry("b", json!({"f:data": {"f:y": {}}}))
            ]),
            vec![("b/Apply", vec![".data.x", ".data.y"])],
        ),
        (stored, vec![("a/Update", vec![".data", ".data.x"])]),
    ];
    for (sent, expected) in cases {
        let mut new = live.clone();
        record_update(map, &mut new, &live, Some(&sent), &author("c"));
        let actual = owners(&new);
        let actual: Owners = actual
            .iter()
            .map(|(o, p)| (o.as_str(), p.iter().map(String::as_str).collect()))
            .collect();
        assert_eq!(actual, expected, "{sent}");
    }
    // Untracked objects stay untracked until the first apply.
    let mut reset = live.clone();
    record_update(map, &mut reset, &live, Some(&json!([{}])), &author("c"));
    assert!(reset["metadata"].get(MANAGED_FIELDS_KEY).is_none());
    let mut new = reset.clone();
    new["data"]["y"] = json!("2");
    record_update(map, &mut new, &reset, None, &author("c"));
    assert!(new["metadata"].get(MANAGED_FIELDS_KEY).is_none());
    let status = apply_as(map, Some(&new), "d", &json!({"data": {"y": "3"}}), false).unwrap_err();
    assert_eq!(
        status.message,
        "Apply failed with 1 conflict: conflict with \"before-first-apply\" using v1: .data.y"
    );
    let forced = apply_as(map, Some(&new), "d", &json!({"data": {"y": "3"}}), true).unwrap();
    assert_eq!(owners(&forced)[0], ("d/Apply".to_owned(), vec![".data.y".to_owned()]));
    assert_eq!(
        owners(&forced)[1],
        ("before-first-apply/Update".to_owned(), vec![".data".to_owned(), ".data.x".to_owned()])
    );
}

#[test]
fn repeated_apply_is_noop() {
    let job = kind("Job");
    let content = template(&json!([container("a", "i")]));
    let live = apply_as(job, None, "me", &content, false).unwrap();
    let reapplied = apply(
        job,
        Some(&live),
        &config(job, &content),
        &Author { time: LATER, ..author("me") },
        false,
    )
    .unwrap();
    let mut new = reapplied.object.clone();
    defaults::apply(job, &mut new);
    reapplied.write_managed_fields(&mut new, Some(&live), &Author { time: LATER, ..author("me") });
    assert_eq!(new, live);
    // A second manager applying the same values still changes ownership.
    let other = apply(
        job,
        Some(&live),
        &config(job, &content),
        &Author { time: LATER, ..author("other") },
        false,
    )
    .unwrap();
    let mut new = live.clone();
    other.write_managed_fields(&mut new, Some(&live), &Author { time: LATER, ..author("other") });
    assert_eq!(new["metadata"][MANAGED_FIELDS_KEY][1]["time"], LATER);
    assert_eq!(new["metadata"][MANAGED_FIELDS_KEY][0], live["metadata"][MANAGED_FIELDS_KEY][0]);
}

#[test]
fn kubectl_migrates_from_client_side_apply() {
    let job = kind("Job");
    let annotation = |parallelism: i64| {
        json!({
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": {"name": "x"},
            "spec": {"parallelism": parallelism},
        })
        .to_string()
    };
    let live = |annotated: i64| {
        let mut live = config(
            job,
            &json!({
                "metadata": {
                    "annotations": {
                        "kubectl.kubernetes.io/last-applied-configuration": annotation(annotated),
                    },
                },
                "spec": {"parallelism": 1, "backoffLimit": 6},
            }),
        );
        record_create(job, &mut live, &author("kubectl-client-side-apply"));
        live
    };
    let config = json!({"spec": {"parallelism": 4}});
    assert!(
        apply_as(job, Some(&live(1)), "someone", &config, false).is_err(),
        "only kubectl migrates"
    );
    assert!(
        apply_as(job, Some(&live(2)), "kubectl", &config, false).is_err(),
        "the live value is not the one that was applied"
    );
    let migrated = apply_as(job, Some(&live(1)), "kubectl", &config, false).unwrap();
    assert_eq!(migrated["spec"]["parallelism"], 4);
    let status = apply_as(
        job,
        Some(&live(1)),
        "kubectl",
        &json!({"spec": {"parallelism": 4, "backoffLimit": 1}}),
        false,
    )
    .unwrap_err();
    assert_eq!(
        status.message,
        "Apply failed with 1 conflict: conflict with \"kubectl-client-side-apply\" using \
         batch/v1: .spec.backoffLimit"
    );
}

#[test]
fn rejects_missing_and_duplicate_list_keys() {
    let pod = kind("Pod");
    let cases = [
        (
            json!({"spec": {"containers": [{"image": "i"}]}}),
            ".spec.containers: element 0: associative list with keys has an element that omits \
             key field \"name\" (and doesn't have default value)",
        ),
        (
            json!({"spec": {"containers": [container("a", "i"), container("a", "j")]}}),
            ".spec.containers: duplicate entries for key [name=\"a\"]",
        ),
        (
            json!({"metadata": {"finalizers": ["a/b", "a/b"]}}),
            ".metadata.finalizers: duplicate entries for key [=\"a/b\"]",
        ),
        (
            json!({"spec": {"containers": [{"name": "a", "env": [{"name": "X"}, {"name": "X"}]}]}}),
            ".spec.containers[name=\"a\"].env: duplicate entries for key [name=\"X\"]",
        ),
    ];
    for (content, message) in cases {
        let status = apply_as(pod, None, "a", &content, false).unwrap_err();
        assert_eq!(
            status.message,
            format!("failed to create typed patch object (/x; /v1, Kind=Pod): {message}")
        );
        assert_eq!(status.code, 400);
    }
}

#[test]
fn live_lists_may_have_items_with_equal_keys() {
    let pod = kind("Pod");
    let duplicates = json!([{"name": "X", "value": "1"}, {"name": "X", "value": "2"}]);
    let content = json!({"spec": {"containers": [{"name": "a", "env": duplicates}]}});
    let mut live = config(pod, &content);
    record_create(pod, &mut live, &author("a"));
    let live = apply_as(pod, Some(&live), "b", &json!({"metadata": {"labels": {"l": "1"}}}), false)
        .unwrap();
    assert_eq!(live["spec"]["containers"][0]["env"], duplicates);
    let mut new = live.clone();
    new["spec"]["containers"][0]["env"][1]["value"] = json!("3");
    record_update(pod, &mut new, &live, None, &author("c"));
    assert_eq!(
        owners(&new).iter().find(|(o, _)| o == "c/Update").unwrap().1,
        [".spec.containers[name=\"a\"].env[name=\"X\"]"]
    );
}

#[test]
fn caps_update_entries() {
    let map = kind("ConfigMap");
    let mut live = config(map, &json!({"data": {"x": "0"}}));
    record_create(map, &mut live, &author("m00"));
    for number in 1..=14 {
        let mut new = live.clone();
        new["data"][format!("k{number}")] = json!("v");
        let manager = format!("m{number:02}");
        let time = format!("2026-11-25T09:00:{number:02}Z");
        record_update(
            map,
            &mut new,
            &live,
            None,
            &Author { manager: &manager, subresource: "", time: &time },
        );
        live = new;
    }
    let actual = owners(&live);
    assert_eq!(actual.len(), MAX_UPDATE_ENTRIES);
    assert_eq!(
        actual[0],
        (
            "ancient-changes/Update".to_owned(),
            [".data", ".data.k1", ".data.k2", ".data.k3", ".data.k4", ".data.k5", ".data.x"]
                .map(str::to_owned)
                .to_vec()
        )
    );
    assert_eq!(actual[9].0, "m14/Update");
}

#[test]
fn high_volume_objects_are_untracked() {
    let owned = json!({"metadata": {"ownerReferences": [{"kind": "Job", "controller": true}]}});
    assert!(!is_tracked_on_create(kind("Pod"), &owned));
    assert!(is_tracked_on_create(kind("Pod"), &json!({"metadata": {}})));
    assert!(is_tracked_on_create(kind("Job"), &owned));
    assert!(
        !is_tracked_on_create(kind("Event"), &json!({}))
            && !is_tracked_on_create(kind("Lease"), &json!({}))
    );
}

#[test]
fn fields_v1_is_canonical() {
    let encoded = json!({
        "f:b": {},
        "f:a": {
            "k:{\"z\":1,\"a\":\"x\"}": {".": {}, "f:q": {}},
            "v:\"s\"": {},
            "i:3": {},
            "v:1": {},
        },
    });
    let set = fields_v1::decode(&encoded).unwrap();
    let expected = json!({
        "f:a": {
            "k:{\"a\":\"x\",\"z\":1}": {".": {}, "f:q": {}},
            "v:\"s\"": {},
            "v:1": {},
            "i:3": {},
        },
        "f:b": {},
    });
    assert_eq!(fields_v1::encode(&set).to_string(), expected.to_string());
    assert_eq!(
        set.format_paths(),
        [".a[a=\"x\",z=1]", ".a[a=\"x\",z=1].q", ".a[=\"s\"]", ".a[=1]", ".a[3]", ".b"]
    );
    for bad in [
        json!({"b": {}}),
        json!({"x:b": {}}),
        json!({"k:[]": {}}),
        json!({"i:-1": {}}),
        json!({"f:a": 5}),
        json!("f:a"),
    ] {
        assert!(fields_v1::decode(&bad).is_none(), "{bad}");
    }
    assert!(fields_v1::covers(&expected, &set) && fields_v1::touches(&expected, &set));
    let other = fields_v1::decode(&json!({"f:a": {"i:4": {}}})).unwrap();
    assert!(!fields_v1::covers(&expected, &other) && !fields_v1::touches(&expected, &other));
}

#[test]
fn shapes_match_specification() {
    let shape = |definition: &str, field: &str| {
        let name = format!("io.k8s.api.{definition}");
        MergeShape::from_field(schema::definition(&name).unwrap().field(field).unwrap())
    };
    let keys = |definition: &str, field: &str| match shape(definition, field) {
        MergeShape::ListMap { keys, .. } => keys.join(","),
        other => format!("{other:?}").split([' ', '(']).next().unwrap_or_default().to_owned(),
    };
    let rows = [
        ("core.v1.PodSpec", "containers", "name"),
        ("core.v1.PodSpec", "tolerations", "Leaf"),
        ("core.v1.PodSpec", "nodeSelector", "Leaf"),
        ("core.v1.PodSpec", "topologySpreadConstraints", "topologyKey,whenUnsatisfiable"),
        ("core.v1.Container", "ports", "containerPort,protocol"),
        ("core.v1.Container", "command", "Leaf"),
        ("core.v1.ResourceRequirements", "claims", "name"),
        ("core.v1.ResourceRequirements", "limits", "Map"),
        ("batch.v1.JobSpec", "selector", "Leaf"),
        ("batch.v1.JobStatus", "conditions", "Leaf"),
        ("batch.v1.UncountedTerminatedPods", "succeeded", "Set"),
        ("core.v1.PodStatus", "conditions", "type"),
        ("core.v1.PodStatus", "hostIPs", "Leaf"),
        ("core.v1.PodStatus", "podIPs", "ip"),
        ("core.v1.NodeSpec", "taints", "Leaf"),
    ];
    for (definition, field, expected) in rows {
        assert_eq!(keys(definition, field), expected, "{definition}.{field}");
    }
}
