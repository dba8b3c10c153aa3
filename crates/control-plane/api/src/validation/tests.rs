//! Tests for the validation of metadata and the simpler kinds.
#![allow(clippy::unwrap_used)]

use piecework_json::{Value, json};
use proptest::prelude::*;

use super::{
    check_api_rules,
    fixtures::{assert_errors, error_strings, prepare, with_changes},
    validate_create, validate_update,
};
use crate::kinds::{by_kind, kinds};

fn config_map() -> Value {
    prepare(
        "v1",
        "ConfigMap",
        json!({"metadata": {"name": "c", "namespace": "default", "uid": "U"}, "data": {"a": "1"}}),
    )
}

#[test]
fn metadata_on_create() {
    let owner = |name: &str| {
        json!({
            "apiVersion": "batch/v1",
            "kind": "Job",
            "name": name,
            "uid": "1",
            "controller": true,
        })
    };
    let rows: Vec<(&str, Value, Vec<&str>)> = vec![
        ("/metadata/name", json!("a.b-c"), vec![]),
        (
            "/metadata/name",
            json!("A"),
            vec!["metadata.name: Invalid value: \"A\": a lowercase RFC 1123 subdomain"],
        ),
        ("/metadata/name", json!("a".repeat(254)), vec!["metadata.name: Invalid"]),
        ("/metadata/generateName", json!("ok-"), vec![]),
        ("/metadata/generateName", json!("a".repeat(253)), vec![]),
        ("/metadata/generateName", json!("-"), vec!["metadata.generateName: Invalid"]),
        ("/metadata/generateName", json!("Bad-"), vec!["metadata.generateName: Invalid"]),
        (
            "/metadata/namespace",
            json!("a.b"),
            vec!["metadata.namespace: Invalid value: \"a.b\": must not contain dots"],
        ),
        (
            "/metadata/labels",
            json!({"a b": "c", "d": "e f"}),
            vec![
                "metadata.labels: Invalid value: \"a b\"",
                "metadata.labels: Invalid value: \"e f\"",
            ],
        ),
        ("/metadata/annotations", json!({"Example.com/A": "any text\n"}), vec![]),
        ("/metadata/annotations", json!({"a b": ""}), vec!["metadata.annotations: Invalid"]),
        (
            "/metadata/annotations",
            json!({"a": "x".repeat(256 * 1024)}),
            vec!["metadata.annotations: Too long: may not be more than 262144 bytes"],
        ),
        ("/metadata/annotations", json!({"a": "x".repeat(256 * 1024 - 1)}), vec![]),
        ("/metadata/finalizers", json!(["orphan", "a.io/b"]), vec![]),
        (
            "/metadata/finalizers",
            json!(["plain"]),
            vec!["metadata.finalizers[0]: Invalid value: \"plain\": name is neither"],
        ),
        (
            "/metadata/finalizers",
            json!(["orphan", "foregroundDeletion"]),
            vec!["metadata.finalizers: Invalid"],
        ),
        ("/metadata/ownerReferences", json!([owner("a")]), vec![]),
        (
            "/metadata/ownerReferences",
            json!([owner("a"), owner("b")]),
            vec!["metadata.ownerReferences: Invalid"],
        ),
        (
            "/metadata/ownerReferences",
            json!([{"apiVersion": "v1", "kind": "Event", "name": "e", "uid": "1"}]),
            vec!["metadata.ownerReferences: Invalid"],
        ),
        (
            "/metadata/ownerReferences",
            json!([{"apiVersion": "", "kind": "Job", "name": "", "uid": ""}]),
            vec![
                "metadata.ownerReferences.apiVersion: Invalid value: \"\": version must not be \
                 empty",
                "metadata.ownerReferences.name: Invalid value: \"\": must not be empty",
                "metadata.ownerReferences.uid: Invalid value: \"\": must not be empty",
            ],
        ),
    ];
    let kind = by_kind("v1", "ConfigMap").unwrap();
    for (pointer, value, expected) in rows {
        let object = with_changes(config_map(), &[(pointer, value)]);
        let created = error_strings(validate_create(kind, &object, &[]));
        let updated = error_strings(validate_update(kind, &object, &config_map(), &[]));
        assert!(
            created.iter().all(|error| updated.contains(error)),
            "update skipped a create rule for {pointer}: {updated:?}"
        );
        assert_errors(created, &expected, pointer);
    }
    let namespace = by_kind("v1", "Namespace").unwrap();
    let object = prepare(
        "v1",
        "Namespace",
        json!({"metadata": {"name": "a.b", "namespace": "x", "uid": "U"}}),
    );
    assert_errors(
        error_strings(validate_create(namespace, &object, &[])),
        &["metadata.name: Invalid", "metadata.namespace: Forbidden"],
        "namespace",
    );
}

#[test]
fn metadata_on_update() {
    let kind = by_kind("v1", "ConfigMap").unwrap();
    for (field, value) in [
        ("name", json!("x")),
        ("namespace", json!("y")),
        ("uid", json!("V")),
        ("creationTimestamp", json!("2020-01-01T00:00:00Z")),
        ("deletionTimestamp", json!("2020-01-01T00:00:00Z")),
    ] {
        let actual = error_strings(validate_update(
            kind,
            &with_changes(config_map(), &[(&format!("/metadata/{field}"), value.clone())]),
            &config_map(),
            &[],
        ));
        assert_errors(
            actual,
            &[&format!("metadata.{field}: Invalid value: {value}: field is immutable")],
            field,
        );
    }
    let deleting = with_changes(
        config_map(),
        &[
            ("/metadata/deletionTimestamp", json!("2026-11-23T17:00:00Z")),
            ("/metadata/finalizers", json!(["a.io/b", "a.io/c"])),
        ],
    );
    let fewer = with_changes(deleting.clone(), &[("/metadata/finalizers", json!(["a.io/c"]))]);
    assert_errors(
        error_strings(validate_update(kind, &fewer, &deleting, &[])),
        &[],
        "removing one",
    );
    let more =
        with_changes(deleting.clone(), &[("/metadata/finalizers", json!(["a.io/b", "a.io/d"]))]);
    assert_errors(
        error_strings(validate_update(kind, &more, &deleting, &[])),
        &["metadata.finalizers: Forbidden: no new finalizers can be added if the object is \
             being deleted, found new finalizers []string{\"a.io/d\"}"],
        "adding one",
    );
}

#[test]
fn config_maps_and_secrets() {
    let secret = |object: Value| {
        let mut base = json!({"metadata": {"name": "s", "namespace": "default", "uid": "U"}});
        base.as_object_mut().unwrap().extend(object.as_object().unwrap().clone());
        prepare("v1", "Secret", base)
    };
    let rows: Vec<(&str, Value, Vec<&str>)> = vec![
        (
            "ConfigMap",
            with_changes(config_map(), &[("/data", json!({"a/b": "", "..": ""}))]),
            vec!["data[..]: Invalid", "data[a/b]: Invalid"],
        ),
        (
            "ConfigMap",
            with_changes(config_map(), &[("/binaryData", json!({"a": "eA=="}))]),
            vec!["data[a]: Invalid value: \"a\": duplicate of key present in binaryData"],
        ),
        (
            "ConfigMap",
            with_changes(config_map(), &[("/data", json!({"long name": "x".repeat(1024 * 1024)}))]),
            vec!["data[long name]: Invalid"],
        ),
        (
            "ConfigMap",
            with_changes(config_map(), &[("/data", json!({"a": "x".repeat(1024 * 1024 + 1)}))]),
            vec!["[]: Too long: may not be more than 1048576 bytes"],
        ),
        (
            "PodTemplate",
            prepare(
                "v1",
                "PodTemplate",
                json!({
                    "metadata": {"name": "t", "namespace": "n", "uid": "U"},
                    "template": {"spec": {"containers": [{"name": "c"}]}},
                }),
            ),
            vec!["template.spec.containers[0].image: Required"],
        ),
        ("Secret", secret(json!({"data": {"a": "eA=="}})), vec![]),
        (
            "Secret",
            secret(json!({"data": {"a": "%"}})),
            vec!["data[a]: Invalid value: \"<not shown>\""],
        ),
        (
            "Secret",
            secret(json!({"type": "kubernetes.io/tls"})),
            vec!["data[tls.crt]: Required", "data[tls.key]: Required"],
        ),
        (
            "Secret",
            secret(json!({"type": "kubernetes.io/basic-auth", "stringData": {"username": "u"}})),
            vec![],
        ),
        (
            "Secret",
            secret(json!({"type": "kubernetes.io/basic-auth"})),
            vec!["data[username]: Required", "data[password]: Required"],
        ),
        (
            "Secret",
            secret(json!({"type": "kubernetes.io/dockerconfigjson"})),
            vec!["data[.dockerconfigjson]: Required"],
        ),
        (
            "Secret",
            secret(json!({"type": "kubernetes.io/service-account-token"})),
            vec!["metadata.annotations[kubernetes.io/service-account.name]: Required"],
        ),
    ];
    for (kind, object, expected) in rows {
        assert_errors(
            error_strings(validate_create(by_kind("v1", kind).unwrap(), &object, &[])),
            &expected,
            kind,
        );
    }
    let old = secret(json!({"data": {"a": "eA=="}}));
    let new = with_changes(old.clone(), &[("/type", json!("x"))]);
    assert_errors(
        error_strings(validate_update(by_kind("v1", "Secret").unwrap(), &new, &old, &[])),
        &["type: Invalid value: \"x\": field is immutable"],
        "type",
    );
    let frozen = with_changes(config_map(), &[("/immutable", json!(true))]);
    let changed =
        with_changes(frozen.clone(), &[("/immutable", json!(null)), ("/data", json!({}))]);
    let expected =
        ["immutable: Forbidden: field is immutable when `immutable` is set", "data: Forbidden"];
    assert_errors(
        error_strings(validate_update(by_kind("v1", "ConfigMap").unwrap(), &changed, &frozen, &[])),
        &expected,
        "immutable",
    );
}

#[test]
fn small_kinds() {
    let event = |namespace: &str, object_namespace: &str| {
        json!({
            "metadata": {"name": "e", "namespace": namespace},
            "involvedObject": {"kind": "X", "namespace": object_namespace},
        })
    };
    let lease = |spec: Value| {
        json!({
            "metadata": {"name": "l", "namespace": "n", "resourceVersion": "1"},
            "spec": spec,
        })
    };
    let node = |spec: Value, status: Value| {
        json!({
            "metadata": {"name": "n"},
            "spec": spec,
            "status": status,
        })
    };
    let rows: Vec<(&str, &str, Value, Vec<&str>)> = vec![
        ("v1", "Event", event("a", "a"), vec![]),
        ("v1", "Event", event("default", ""), vec![]),
        (
            "v1",
            "Event",
            event("a", "b"),
            vec!["involvedObject.namespace: Invalid value: \"b\": does not match event.namespace"],
        ),
        ("v1", "Event", event("a", ""), vec!["involvedObject.namespace: Invalid"]),
        ("v1", "Event", event("kube-system", ""), vec!["involvedObject.namespace: Invalid"]),
        (
            "v1",
            "Event",
            with_changes(
                event("kube-system", ""),
                &[
                    ("/eventTime", json!("2026-11-23T17:00:00.000000Z")),
                    ("/reportingComponent", json!("c")),
                ],
            ),
            vec!["reportingInstance: Required", "action: Required", "reason: Required"],
        ),
        (
            "scheduling.k8s.io/v1",
            "PriorityClass",
            json!({"metadata": {"name": "system-x"}, "value": 1}),
            vec![
                "metadata.name: Forbidden: priority class names with 'system-' prefix are \
                 reserved for system use only. error: system-x is not a known system priority \
                 class",
            ],
        ),
        (
            "storage.k8s.io/v1",
            "StorageClass",
            json!({"metadata": {"name": "s"}, "provisioner": "a b", "reclaimPolicy": "Recycle"}),
            vec![
                "provisioner: Invalid",
                "reclaimPolicy: Unsupported value: \"Recycle\": supported values: \"Delete\", \
                 \"Retain\"",
            ],
        ),
        (
            "v1",
            "PersistentVolume",
            json!({
                "metadata": {"name": "v"},
                "spec": {"capacity": {"cpu": "1"}, "hostPath": {"path": "/a"}, "nodeAffinity": {}},
            }),
            vec![
                "spec.accessModes: Required value",
                "spec.capacity: Unsupported value: {\"cpu\":\"1\"}: supported values: \"storage\"",
                "spec.nodeAffinity.required: Required value: must specify required node \
                 constraints",
            ],
        ),
        (
            "coordination.k8s.io/v1",
            "Lease",
            lease(json!({"leaseDurationSeconds": 40, "holderIdentity": "h"})),
            vec![],
        ),
        (
            "coordination.k8s.io/v1",
            "Lease",
            lease(json!({"strategy": "Odd"})),
            vec![
                "spec.strategy.strategy: Unsupported value: \"Odd\": supported values: \
                 \"OldestEmulationVersion\"",
            ],
        ),
        (
            "coordination.k8s.io/v1",
            "Lease",
            lease(json!({"leaseDurationSeconds": 0, "leaseTransitions": -1, "holderIdentity": ""})),
            vec!["spec.leaseDurationSeconds: Invalid", "spec.leaseTransitions: Invalid"],
        ),
        (
            "v1",
            "Node",
            node(
                json!({"taints": [{"key": "k", "effect": "NoExecute"}]}),
                json!({"capacity": {"cpu": "2", "memory": "1Gi"}}),
            ),
            vec![],
        ),
        (
            "v1",
            "Node",
            node(
                json!({
                    "taints": [
                        {"key": "k", "effect": "NoExecute"},
                        {"key": "k", "effect": "NoExecute"},
                        {"key": "", "effect": "Odd"}
                    ],
                }),
                json!({"capacity": {"cpu": "x"}}),
            ),
            vec![
                "metadata.taints[1]: Duplicate",
                "metadata.taints[2].key: Invalid",
                "metadata.taints[2].key: Invalid",
                "metadata.taints[2].effect: Unsupported",
                "status.capacity.cpu: Invalid",
            ],
        ),
        (
            "v1",
            "Namespace",
            json!({"metadata": {"name": "n"}, "spec": {"finalizers": ["kubernetes", "x"]}}),
            vec!["spec.finalizers: Invalid"],
        ),
        (
            "v1",
            "ServiceAccount",
            json!({"metadata": {"name": "default", "namespace": "n"}}),
            vec![],
        ),
    ];
    for (api_version, kind, object, expected) in rows {
        assert_errors(
            error_strings(validate_create(by_kind(api_version, kind).unwrap(), &object, &[])),
            &expected,
            kind,
        );
    }
    let lease_kind = by_kind("coordination.k8s.io/v1", "Lease").unwrap();
    let without_version = json!({"metadata": {"name": "l", "namespace": "n"}});
    assert_errors(
        error_strings(validate_update(lease_kind, &without_version, &without_version, &[])),
        &["metadata.resourceVersion: Invalid value: 0: must be specified for an update"],
        "lease",
    );
}

#[test]
fn validates_claim_and_node_updates() {
    let claim = |amount: &str, phase: &str| {
        json!({
            "metadata": {"name": "c", "namespace": "n"},
            "status": {"phase": phase, "capacity": {"storage": "2Gi"}},
            "spec": {
                "accessModes": ["ReadWriteOnce"],
                "resources": {"requests": {"storage": amount}},
            },
        })
    };
    let address = json!({"type": "InternalIP", "address": "10.0.0.1"});
    let node =
        |addresses: Value| json!({"metadata": {"name": "n"}, "status": {"addresses": addresses}});
    let rows = [
        ("PersistentVolumeClaim", claim("2Gi", "Bound"), claim("3Gi", "Bound"), vec![]),
        (
            "PersistentVolumeClaim",
            claim("2Gi", "Bound"),
            claim("1Gi", "Bound"),
            vec![
                "spec.resources.requests.storage: Forbidden: field can not be less than \
                 status.capacity",
            ],
        ),
        (
            "PersistentVolumeClaim",
            claim("2Gi", "Pending"),
            claim("3Gi", "Pending"),
            vec!["spec: Forbidden: spec is immutable after creation"],
        ),
        (
            "Node",
            node(json!([address])),
            node(json!([address, address])),
            vec![
                "status.addresses[1]: Duplicate value: \
                 {\"Type\":\"InternalIP\",\"Address\":\"10.0.0.1\"}",
            ],
        ),
    ];
    for (kind, old, new, expected) in rows {
        assert_errors(
            error_strings(validate_update(by_kind("v1", kind).unwrap(), &new, &old, &[])),
            &expected,
            kind,
        );
    }
}

proptest! {
    /// Validation never panics, whatever a field contains.
    #[test]
    fn never_panics(pointer in prop::sample::select(
        vec![
            "/spec", "/metadata", "/status", "/spec/template", "/spec/containers", "/spec/selector",
            "/data", "/spec/volumes"
        ]
    ),
                    value in prop::sample::select(
                        vec![
                            json!(null), json!(0), json!(""), json!([]), json!({}), json!([{}]),
                            json!([null, 1]), json!({"a": null})
                        ]
                    )) {
        for kind in kinds() {
            for base in [super::fixtures::job(), super::fixtures::pod()] {
                let object = with_changes(base.clone(), &[(pointer, value.clone())]);
                validate_create(kind, &object, &[]);
                validate_update(kind, &object, &base, &[]);
                validate_update(kind, &base, &object, &[]);
                super::validate_status_update(kind, &object, &base, &[]);
                let mut prepared = object.clone();
                crate::strategy::prepare_create(
                    kind,
                    &mut prepared,
                    "2026-11-23T17:00:00Z".parse().unwrap(),
                );
                let mut updated = object.clone();
                crate::strategy::prepare_update(kind, &mut updated, &base);
                crate::strategy::prepare_status_update(kind, &mut updated, &object);
                crate::strategy::prepare_finalize(kind, &mut updated, &base);
                check_api_rules(kind, &object, None);
            }
        }
    }
}
