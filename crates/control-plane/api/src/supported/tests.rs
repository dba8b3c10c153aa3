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

/// Every schema field is supported or rejected, and every row names a schema field.
#[test]
fn every_field_is_in_one_of_the_lists() {
    for (definition, supported, restrictions) in [
        ("io.k8s.api.core.v1.PodSpec", SUPPORTED_POD_FIELDS, POD),
        ("io.k8s.api.batch.v1.JobSpec", SUPPORTED_JOB_FIELDS, JOB),
    ] {
        let mut walker =
            SchemaWalker { supported, restrictions, used: Default::default(), missing: vec![] };
        walker.visit_fields(schema::definition(definition).unwrap(), "");
        assert!(
            walker.missing.is_empty(),
            "{definition}: neither supported nor rejected: {:#?}",
            walker.missing
        );
        let rows = supported.iter().copied().chain(restrictions.iter().map(|r| r.pattern));
        let unknown: Vec<&str> = rows.filter(|row| !walker.used.contains(*row)).collect();
        assert!(unknown.is_empty(), "{definition}: rows that name no field: {unknown:#?}");
    }
}

struct SchemaWalker {
    supported: &'static [&'static str],
    restrictions: &'static [Restriction],
    used: std::collections::BTreeSet<&'static str>,
    missing: Vec<String>,
}

impl SchemaWalker {
    fn visit_fields(&mut self, definition: &Definition, prefix: &str) {
        for field in &definition.fields {
            self.visit_field(&format!("{prefix}{}", field.name), &field.field_type);
        }
    }

    fn visit_field(&mut self, path: &str, field_type: &Type) {
        // Container rows also apply to init containers.
        let path = &path.replacen("initContainers[]", "containers[]", 1);
        let wildcard = format!("{path}.**");
        if let Some(row) =
            self.supported.iter().copied().find(|row| *row == path || *row == wildcard)
        {
            self.used.insert(row);
            return;
        }
        if let Some(row) = self.restrictions.iter().find(|row| row.pattern == path) {
            self.used.insert(row.pattern);
            return;
        }
        match field_type {
            Type::Object(id) => self.visit_fields(id.get(), &format!("{path}.")),
            Type::List(item) => match item.as_ref() {
                Type::Object(id) => self.visit_fields(id.get(), &format!("{path}[].")),
                _ => self.missing.push(path.to_owned()),
            },
            _ => self.missing.push(path.to_owned()),
        }
    }
}
