//! Fuzz targets for JSON, YAML and protobuf request bodies, from parsing to validation.
//!
//! In addition to the common invariants, decoding and defaulting must be idempotent.

use jiff::Timestamp;
use piecework_api::{
    decode::{self, FieldValidation},
    defaults,
    kinds::{self, Kind},
    strategy, validation,
};
use piecework_batch_api::validation::EXTRA_RULES;
use piecework_json::{Value, json};
use piecework_serving::{protobuf, table};

pub(crate) fn fuzz_json(bytes: &[u8]) {
    if let Ok((value, duplicates)) = decode::parse_json(bytes) {
        check_object(&value, &duplicates);
    }
}

pub(crate) fn fuzz_protobuf(bytes: &[u8]) {
    if let Ok(value) = protobuf::decode(bytes) {
        check_object(&value, &[]);
        assert!(protobuf::encode(&value).is_some(), "a decoded value cannot be encoded");
    }
}

#[cfg(feature = "server")]
pub(crate) fn fuzz_yaml(bytes: &[u8]) {
    if let Ok((value, duplicates)) = piecework_apiserver::parse_yaml(bytes) {
        check_object(&value, &duplicates);
    }
}

/// Returns the object's kind, or an arbitrary one if it is unknown.
pub(crate) fn resolve_kind(value: &Value) -> &'static Kind {
    let named = kinds::by_kind(
        value["apiVersion"].as_str().unwrap_or("v1"),
        value["kind"].as_str().unwrap_or("ConfigMap"),
    );
    named.unwrap_or(&kinds::kinds()[0])
}

fn check_object(value: &Value, duplicates: &[String]) {
    let kind = resolve_kind(value);
    for mode in [FieldValidation::Ignore, FieldValidation::Strict] {
        let _ = decode::decode_object(kind, value.clone(), duplicates.to_vec(), mode);
    }
    let Ok(decoded) =
        decode::decode_object(kind, value.clone(), duplicates.to_vec(), FieldValidation::Warn)
    else {
        return;
    };
    let mut object = decoded.object;
    let redecoded =
        decode::decode_object(kind, object.clone(), Vec::new(), FieldValidation::Strict);
    assert_eq!(
        redecoded.map(|decoded| decoded.object).ok().as_ref(),
        Some(&object),
        "decoding is not idempotent"
    );
    defaults::apply(kind, &mut object);
    let defaulted = object.clone();
    defaults::apply(kind, &mut object);
    assert_eq!(object, defaulted, "defaulting is not idempotent");
    let _ = strategy::prepare_create(kind, &mut object, Timestamp::UNIX_EPOCH);
    let _ = validation::validate_create(kind, &object, EXTRA_RULES);
    let _ = validation::validate_update(kind, &object, &defaulted, EXTRA_RULES);
    let _ = table::build_row(kind, &object, Timestamp::UNIX_EPOCH);
}

/// Returns a valid or nearly valid object of each kind that has its own logic.
pub(crate) fn sample_objects() -> Vec<Value> {
    let container = json!({
        "name": "c",
        "image": "busybox:1.36",
        "command": ["sh", "-c", "true"],
        "env": [
            {"name": "A", "value": "b"},
            {"name": "N", "valueFrom": {"fieldRef": {"fieldPath": "metadata.labels['app']"}}},
            {
                "name": "R",
                "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu", "divisor": "1m"}},
            }
        ],
        "ports": [{"containerPort": 80, "protocol": "TCP", "name": "web"}],
        "resources": {"limits": {"cpu": "500m", "memory": "1Gi"}, "requests": {"cpu": "0.5"}},
        "volumeMounts": [{"name": "v", "mountPath": "/v"}],
        "livenessProbe": {"httpGet": {"path": "/", "port": "web"}, "periodSeconds": 5},
        "securityContext": {"capabilities": {"drop": ["ALL"]}, "runAsUser": 1000},
    });
    let spec = json!({
        "restartPolicy": "Never",
        "containers": [container],
        "initContainers": [{"name": "i", "image": "a", "restartPolicy": "Always"}],
        "volumes": [
            {"name": "v", "emptyDir": {"sizeLimit": "1Mi"}},
            {
                "name": "p",
                "projected": {
                    "sources": [{
                        "configMap": {"name": "c", "items": [{"key": "k", "path": "a/b"}]},
                    }],
                },
            }
        ],
        "tolerations": [{"key": "k", "operator": "Exists", "tolerationSeconds": 5}],
        "nodeSelector": {"a": "b"},
        "hostAliases": [{"ip": "1.2.3.4", "hostnames": ["h"]}],
        "affinity": {
            "nodeAffinity": {
                "requiredDuringSchedulingIgnoredDuringExecution": {
                    "nodeSelectorTerms": [{
                        "matchExpressions": [{"key": "a", "operator": "In", "values": ["b"]}],
                    }],
                },
            },
        },
        "topologySpreadConstraints": [{
            "maxSkew": 1,
            "topologyKey": "k",
            "whenUnsatisfiable": "DoNotSchedule",
            "labelSelector": {"matchLabels": {"a": "b"}},
        }],
    });
    let metadata = json!({
        "name": "x",
        "namespace": "default",
        "labels": {"app": "a"},
        "annotations": {"b": "c"},
        "finalizers": ["example.com/f"],
        "ownerReferences": [{"apiVersion": "v1", "kind": "ConfigMap", "name": "o", "uid": "u"}],
        "managedFields": [{
            "manager": "m",
            "operation": "Apply",
            "apiVersion": "v1",
            "time": "2026-01-01T00:00:00Z",
            "fieldsType": "FieldsV1",
            "fieldsV1": {"f:spec": {}},
        }],
    });
    let job = json!({
        "completions": 3,
        "parallelism": 2,
        "completionMode": "Indexed",
        "backoffLimitPerIndex": 1,
        "template": {"spec": spec, "metadata": {"labels": {"a": "b"}}},
        "podFailurePolicy": {
            "rules": [{"action": "FailJob", "onExitCodes": {"operator": "In", "values": [1, 2]}}],
        },
        "successPolicy": {"rules": [{"succeededIndexes": "0-2"}]},
    });
    vec![
        json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": job}),
        json!({
            "apiVersion": "batch/v1",
            "kind": "CronJob",
            "metadata": metadata,
            "spec": {
                "schedule": "*/5 * * * *",
                "timeZone": "Europe/Berlin",
                "jobTemplate": {"spec": job},
            },
        }),
        json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": metadata,
            "spec": spec,
            "status": {
                "phase": "Running",
                "startTime": "2026-01-01T00:00:00Z",
                "conditions": [{"type": "Ready", "status": "True"}],
                "containerStatuses": [{
                    "name": "c",
                    "ready": true,
                    "restartCount": 1,
                    "image": "a",
                    "imageID": "b",
                    "state": {
                        "terminated": {
                            "exitCode": 1,
                            "reason": "Error",
                            "finishedAt": "2026-01-01T00:00:00Z",
                        },
                    },
                }],
            },
        }),
        json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": metadata,
            "data": {"a": "1"},
            "binaryData": {"b": "AAEC"},
            "immutable": true,
        }),
        json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": metadata,
            "type": "Opaque",
            "data": {"a": "MQ=="},
            "stringData": {"b": "2"},
        }),
        json!({
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": metadata,
            "spec": {
                "clusterIP": "None",
                "selector": {"a": "b"},
                "ports": [{"port": 80, "targetPort": "web"}],
            },
        }),
        json!({
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": metadata,
            "spec": {
                "accessModes": ["ReadWriteOnce"],
                "resources": {"requests": {"storage": "1Gi"}},
            },
        }),
        json!({
            "apiVersion": "v1",
            "kind": "Node",
            "metadata": {"name": "n"},
            "spec": {"taints": [{"key": "a", "effect": "NoSchedule"}]},
            "status": {"capacity": {"cpu": "2"}},
        }),
        json!({
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": metadata,
            "involvedObject": {"kind": "Pod", "name": "p", "namespace": "default"},
            "reason": "R",
            "count": 2,
        }),
        json!({
            "apiVersion": "v1",
            "kind": "ResourceQuota",
            "metadata": metadata,
            "spec": {"hard": {"pods": "10", "requests.cpu": "1k"}, "scopes": ["NotTerminating"]},
        }),
        json!({
            "apiVersion": "v1",
            "kind": "LimitRange",
            "metadata": metadata,
            "spec": {"limits": [{"type": "Container", "default": {"cpu": "1"}}]},
        }),
        json!({
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": metadata,
            "spec": {"holderIdentity": "h", "renewTime": "2026-01-01T00:00:00.123456Z"},
        }),
        json!({
            "apiVersion": "policy/v1",
            "kind": "PodDisruptionBudget",
            "metadata": metadata,
            "spec": {
                "minAvailable": "50%",
                "selector": {"matchExpressions": [{"key": "a", "operator": "Exists"}]},
            },
        }),
        json!({
            "apiVersion": "rbac.authorization.k8s.io/v1",
            "kind": "ClusterRole",
            "metadata": {"name": "r"},
            "rules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}],
        }),
        json!({
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": metadata,
            "addressType": "IPv4",
            "endpoints": [{"addresses": ["1.2.3.4"]}],
            "ports": [{"port": 80}],
        }),
    ]
}

pub(crate) fn json_seeds() -> Vec<Vec<u8>> {
    sample_objects().iter().map(|object| object.to_string().into_bytes()).collect()
}

/// Bodies recorded from kubectl, that is, from Go's own encoder.
pub(crate) fn protobuf_seeds() -> Vec<Vec<u8>> {
    macro_rules! recorded {
        ($($name:literal)*) => {
            vec![
                $(
                    include_bytes!(
                        concat!("../../../crates/control-plane/serving/tests/data/", $name, ".pb")
                    ).to_vec()
                ),
                *
            ]
        };
    }
    recorded!(
        "create-job" "create-namespace" "create-configmap" "create-secret" "create-job-from-cronjob" "create-cronjob" "create-role" "create-quota" "can-i" "create-token"
    )
}

#[cfg(feature = "server")]
pub(crate) const YAML_TOKENS: &[&str] = &[
    "&a ",
    "*a",
    "<<: *a\n",
    "!!binary ",
    "---\n",
    "- ",
    "? ",
    "|\n",
    ">-\n",
    ": ",
    "{a: ",
    "[",
    "\n  ",
    "yes",
    "0o17",
    "1_000",
    "%YAML 1.2\n",
    "!<tag:a> ",
    "#",
];

#[cfg(feature = "server")]
pub(crate) fn yaml_seeds() -> Vec<Vec<u8>> {
    let files = [
        include_str!("../../../examples/pi.yaml"),
        include_str!("../../../examples/cronjob.yaml"),
        include_str!("../../../tests/control_plane/acceptance/configmap.yaml"),
        "a: &x [1, 2]\nb: *x\nc: {d: *x}\n",
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: c}\ndata:\n  a: |\n    line\n  \
         b: >-\n    folded\n",
    ];
    files.iter().map(|text| text.as_bytes().to_vec()).chain(json_seeds()).collect()
}
