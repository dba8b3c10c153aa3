//! Tests for unsupported fields and for schema coverage of the tables.
#![allow(clippy::unwrap_used)]

use piecework_json::json;

use super::*;
use crate::{
    kinds::by_kind,
    schema::{self, Definition, Type},
    validation,
};

fn messages(api_version: &str, kind: &str, object: Value) -> Vec<String> {
    check_object(by_kind(api_version, kind).unwrap(), &object)
        .iter()
        .map(ToString::to_string)
        .collect()
}

fn pod(spec: Value) -> Vec<String> {
    messages("v1", "Pod", json!({ "spec": spec }))
}

#[test]
fn error_names_unsupported_field() {
    assert_eq!(
        messages(
            "batch/v1",
            "Job",
            json!({
                "spec": {
                    "template": {
                        "spec": {
                            "initContainers": [{"volumeDevices": [{}]}],
                            "containers": [{}, {"volumeDevices": [{}]}],
                        },
                    },
                },
            })
        ),
        [
            "spec.template.spec.containers[1].volumeDevices: Forbidden: piecework does not attach \
             block devices",
            "spec.template.spec.initContainers[0].volumeDevices: Forbidden: piecework does not \
             attach block devices",
        ]
    );
    assert_eq!(
        messages(
            "batch/v1",
            "CronJob",
            json!({
                "spec": {
                    "suspend": true,
                    "jobTemplate": {
                        "spec": {
                            "scheduling": {"resourceClaims": [{"name": "a"}]},
                            "template": {"spec": {"os": {"name": "windows"}}},
                        },
                    },
                },
            })
        ),
        [
            "spec.jobTemplate.spec.scheduling.resourceClaims: Forbidden: piecework does not \
             allocate devices by claims",
            "spec.jobTemplate.spec.template.spec.os.name: Forbidden: piecework runs Linux \
             containers only",
        ]
    );
    let profile = |name: &str| {
        json!({
            "metadata": {"annotations": {"container.apparmor.security.beta.kubernetes.io/c": name}},
        })
    };
    assert_eq!(
        ["localhost/mine", "unconfined"].map(|name| messages("v1", "Pod", profile(name)).len()),
        [1, 0]
    );
    assert_eq!(
        messages("v1", "ConfigMap", json!({"spec": {"ephemeralContainers": [{}]}})),
        Vec::<String>::new()
    );
}

#[test]
fn defaults_and_empty_values_pass() {
    for spec in [
        json!({}),
        json!({
            "initContainers": [],
            "hostPID": false,
            "hostUsers": true,
            "priority": 0,
            "os": {"name": "linux"},
            "schedulerName": "default-scheduler",
            "dnsPolicy": "ClusterFirst",
            "preemptionPolicy": "PreemptLowerPriority",
            "securityContext": {},
        }),
        json!({
            "containers": [{
                "tty": false,
                "securityContext": {
                    "privileged": false,
                    "allowPrivilegeEscalation": false,
                    "procMount": "Default",
                    "seccompProfile": {"type": "Unconfined"},
                },
                "resources": {
                    "limits": {"cpu": "1", "memory": "1"},
                    "requests": {"ephemeral-storage": "1"},
                },
            }],
        }),
        json!({
            "schedulerName": "mine",
            "containers": [{
                "resources": {
                    "limits": {"example.com/gpu": "1"},
                    "requests": {"example.com/gpu": "1"},
                },
            }],
        }),
        json!({
            "volumes": [
                {"emptyDir": {}},
                {"hostPath": {"type": ""}},
                {"hostPath": {"type": "File"}},
                {"configMap": {"optional": true}}
            ],
        }),
        json!({
            "hostNetwork": true,
            "containers": [{"ports": [{"containerPort": 80, "hostPort": 0}]}],
        }),
        json!({
            "containers": [{
                "env": [
                    {"valueFrom": {"fieldRef": {"fieldPath": "metadata.labels['a']"}}},
                    {"valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}
                ],
            }],
        }),
    ] {
        assert_eq!(pod(spec.clone()), Vec::<String>::new(), "{spec}");
    }
}

#[test]
fn rejects_unsupported_values() {
    for (spec, path) in [
        (json!({"os": {"name": "windows"}}), "spec.os.name"),
        (
            json!({"volumes": [{"projected": {"sources": [{"podCertificate": {}}]}}]}),
            "spec.volumes[0].projected.sources[0].podCertificate",
        ),
        (json!({"volumes": [{"emptyDir": {"medium": "Tape"}}]}), "spec.volumes[0].emptyDir.medium"),
        (
            json!({
                "securityContext": {
                    "sysctls": [{"name": "net.ipv4.tcp_rmem"}, {"name": "kernel.core_pattern"}],
                },
            }),
            "spec.securityContext.sysctls[1].name",
        ),
        (
            json!({
                "containers": [{
                    "resources": {"limits": {"kubernetes.io/x": "1", "example.com/gpu": "1"}},
                }],
            }),
            "spec.containers[0].resources.limits[kubernetes.io/x]",
        ),
    ] {
        let errors = pod(spec);
        assert!(
            errors.len() == 1 && errors[0].starts_with(&format!("{path}: Forbidden: piecework ")),
            "{path}: {errors:?}"
        );
    }
}

#[test]
fn metadata_of_a_stored_object_can_always_change() {
    let kind = by_kind("v1", "Pod").unwrap();
    let mut old = validation::fixtures::pod();
    old["spec"]["os"] = json!({"name": "windows"});
    let mut new = old.clone();
    new["metadata"]["finalizers"] = json!([]);
    assert_eq!(validation::validate_update(kind, &new, &old, &[]), vec![]);
    assert!(!validation::validate_create(kind, &new, &[]).is_empty());
}

#[test]
fn rejects_the_protocols_of_probes_and_hooks() {
    let http = json!({"httpGet": {"port": 80, "protocol": "HTTP2"}});
    let grpc = json!({"grpc": {"port": 80, "mode": "TLS"}});
    let mut containers = Vec::new();
    for probe in ["livenessProbe", "readinessProbe", "startupProbe"] {
        containers.extend([json!({probe: http.clone()}), json!({probe: grpc.clone()})]);
    }
    for hook in ["postStart", "preStop"] {
        containers.push(json!({"lifecycle": {hook: http.clone()}}));
    }
    for container in containers {
        for list in ["containers", "initContainers"] {
            let spec = json!({list: [container.clone()]});
            assert_eq!(pod(spec.clone()).len(), 1, "{list}: {container}");

            // A release has stored such Jobs.
            let mut job = json!({"spec": {"template": {"spec": spec}}});
            remove_ignored_fields(&mut job);
            assert_eq!(check_job(&job), vec![], "{list}: {container}");
            assert!(job.to_string().contains(r#""port":80"#), "{job}");
        }
    }
}

#[test]
fn an_update_is_rejected_only_for_the_faults_that_it_adds() {
    let kind = by_kind("v1", "Pod").unwrap();
    let mut old = validation::fixtures::pod();
    old["spec"]["os"] = json!({"name": "windows"});
    let mut new = old.clone();
    new["spec"]["activeDeadlineSeconds"] = json!(5);
    assert_eq!(validation::validate_update(kind, &new, &old, &[]), vec![]);
    new["spec"]["activeDeadlineSeconds"] = json!(-5);
    assert!(!validation::validate_update(kind, &new, &old, &[]).is_empty());
}

#[test]
fn a_field_is_rejected_until_it_is_listed() {
    let mut supported = SUPPORTED_FIELDS.to_vec();
    supported.retain(|(name, _)| *name != "Toleration");
    supported.push(("Toleration", "key"));
    let rules = RestrictionTree::new(POD).allow_only(&supported, POD_SPEC);
    let errors = rules.check(&json!({"tolerations": [{"key": "a", "value": "b"}]}), "spec");
    assert_eq!(
        Vec::from_iter(errors.iter().map(ToString::to_string)),
        ["spec.tolerations[0].value: Forbidden: piecework does not support this field: remove it"]
    );
}

/// The field reference is complete only if no field is rejected merely for being unlisted.
#[test]
fn every_field_is_in_one_of_the_lists() {
    for (root, rules, restrictions) in [(POD_SPEC, &POD_RULES, POD), (JOB_SPEC, &JOB_RULES, JOB)] {
        let mut paths = Vec::new();
        let spec = fill_object(schema::definition(root).unwrap(), "", &mut paths);
        let mut errors = Vec::from_iter(rules.check(&spec, "").iter().map(ToString::to_string));
        errors.retain(|error| error.ends_with(rows::UNLISTED.message));
        assert!(errors.is_empty(), "{root}: neither supported nor rejected: {errors:#?}");
        for row in restrictions {
            assert!(paths.iter().any(|path| path == row.pattern), "no field {}", row.pattern);
        }
    }
}

#[test]
fn every_supported_field_exists() {
    for (name, fields) in SUPPORTED_FIELDS {
        for field in fields.split(' ') {
            let has_it =
                |type_: &Definition| type_.short_name() == *name && type_.field(field).is_some();
            assert!(schema::definitions().iter().any(has_it), "no field {name}.{field}");
        }
    }
}

/// Returns an object in which every field is present, and adds their patterns to `paths`.
fn fill_object(definition: &Definition, prefix: &str, paths: &mut Vec<String>) -> Value {
    let mut object = json!({});
    for field in &definition.fields {
        let path = format!("{prefix}{}", field.name);
        object[field.name.as_str()] = fill_value(&field.field_type, &path, paths);
        paths.push(path);
    }
    object
}

fn fill_value(field_type: &Type, path: &str, paths: &mut Vec<String>) -> Value {
    match field_type {
        Type::Object(id) => fill_object(id.get(), &format!("{path}."), paths),
        Type::List(item) => json!([fill_value(item, &format!("{path}[]"), paths)]),
        Type::Map(value) => {
            assert!(!matches!(**value, Type::Object(_)), "no rule reaches the fields in {path}");
            json!({})
        }
        _ => json!("x"),
    }
}
