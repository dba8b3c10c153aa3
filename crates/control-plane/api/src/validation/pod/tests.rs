//! Tests for Pod create, update and status validation.
#![allow(clippy::unwrap_used)]

use piecework_json::{Value, json};

use crate::{
    kinds::{Kind, by_kind},
    validation::{
        check_api_rules,
        fixtures::{assert_errors, error_strings, pod, with_changes},
        validate_create, validate_status_update,
    },
};

fn kind() -> &'static Kind {
    by_kind("v1", "Pod").unwrap()
}

#[test]
fn validates_empty_dir_mode() {
    for (mode, is_rejected) in [(0o1777, false), (1777, true), (-1, true)] {
        let pod = with_changes(
            pod(),
            &[("/spec/volumes", json!([{"name": "v", "emptyDir": {"mode": mode}}]))],
        );
        assert_eq!(
            error_strings(check_api_rules(kind(), &pod, None))
                .iter()
                .any(|text| text.contains("emptyDir.mode")),
            is_rejected,
            "{mode}"
        );
    }
}

#[test]
fn reports_invalid_fields() {
    let c = "/spec/containers/0";
    let rows: Vec<(String, Value, Vec<&str>)> = vec![
        ("/spec/containers".into(), json!([]), vec!["spec.containers: Required value"]),
        (format!("{c}/name"), json!(""), vec!["spec.containers[0].name: Required value"]),
        (
            format!("{c}/name"),
            json!("A_b"),
            vec!["spec.containers[0].name: Invalid value: \"A_b\": a lowercase RFC 1123 label"],
        ),
        (format!("{c}/image"), json!(""), vec!["spec.containers[0].image: Required value"]),
        (format!("{c}/image"), json!(" x"), vec!["spec.containers[0].image: Invalid"]),
        (
            format!("{c}/imagePullPolicy"),
            json!("Odd"),
            vec!["spec.containers[0].imagePullPolicy: Unsupported"],
        ),
        (
            format!("{c}/terminationMessagePolicy"),
            json!("Odd"),
            vec!["spec.containers[0].terminationMessagePolicy: Unsupported"],
        ),
        (
            "/spec/restartPolicy".into(),
            json!("Odd"),
            vec![
                "spec.restartPolicy: Unsupported value: \"Odd\": supported values: \"Always\", \
                 \"OnFailure\", \"Never\"",
            ],
        ),
        (
            "/spec/activeDeadlineSeconds".into(),
            json!(0),
            vec![
                "spec.activeDeadlineSeconds: Invalid value: 0: must be between 1 and 2147483647, \
                 inclusive",
            ],
        ),
        ("/spec/hostname".into(), json!("a.b"), vec!["spec.hostname: Invalid"]),
        (
            "/spec/nodeSelector".into(),
            json!({"-": "ok", "k": "-"}),
            vec![
                "spec.nodeSelector: Invalid value: \"-\"",
                "spec.nodeSelector: Invalid value: \"-\"",
            ],
        ),
        (
            format!("{c}/env"),
            json!([{"name": "", "value": "x"}, {"name": "A=B"}]),
            vec![
                "spec.containers[0].env[0].name: Required",
                "spec.containers[0].env[1].name: Invalid",
            ],
        ),
        (
            format!("{c}/env"),
            json!([{"name": "A", "valueFrom": {}}]),
            vec!["spec.containers[0].env[0].valueFrom: Invalid"],
        ),
        (
            format!("{c}/env"),
            json!([{
                "name": "A",
                "value": "x",
                "valueFrom": {"fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.name"}},
            }]),
            vec![
                "spec.containers[0].env[0].valueFrom: Invalid value: \"\": may not be specified \
                 when `value` is not empty",
            ],
        ),
        (
            format!("{c}/env"),
            json!([{
                "name": "A",
                "valueFrom": {"fieldRef": {"apiVersion": "v2", "fieldPath": "spec.odd"}},
            }]),
            vec![
                "spec.containers[0].env[0].valueFrom.fieldRef.fieldPath: Invalid value: \
                 \"spec.odd\": error converting fieldPath: unsupported pod version: v2",
            ],
        ),
        (
            format!("{c}/env"),
            json!([{
                "name": "A",
                "valueFrom": {"fieldRef": {"fieldPath": "metadata.labels['a/b']"}},
            }]),
            vec![],
        ),
        (
            format!("{c}/env"),
            json!([{
                "name": "A",
                "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu", "divisor": "1m"}},
            }]),
            vec![],
        ),
        (
            format!("{c}/env"),
            json!([{
                "name": "A",
                "valueFrom": {"resourceFieldRef": {"resource": "limits.gpu", "divisor": "7"}},
            }]),
            vec!["spec.containers[0].env[0].valueFrom.resourceFieldRef.resource: Unsupported"],
        ),
        (
            format!("{c}/env"),
            json!([{"name": "A", "valueFrom": {"configMapKeyRef": {"name": "", "key": "a/b"}}}]),
            vec![
                "spec.containers[0].env[0].valueFrom.configMapKeyRef.name: Invalid value: \"\": a \
                 lowercase RFC 1123 subdomain",
                "spec.containers[0].env[0].valueFrom.configMapKeyRef.key: Invalid",
            ],
        ),
        (format!("{c}/envFrom"), json!([{}]), vec!["spec.containers[0].envFrom: Invalid"]),
        (format!("{c}/envFrom"), json!([{"prefix": "A_", "secretRef": {"name": "s"}}]), vec![]),
        (
            format!("{c}/ports"),
            json!([{"containerPort": 0}]),
            vec!["spec.containers[0].ports[0].containerPort: Required"],
        ),
        (
            format!("{c}/ports"),
            json!([{"containerPort": 70000, "name": "UPPER", "protocol": "X"}]),
            vec![
                "spec.containers[0].ports[0].name: Invalid value: \"UPPER\": must contain only \
                 alpha-numeric characters (a-z, 0-9), and hyphens (-)",
                "spec.containers[0].ports[0].name: Invalid value: \"UPPER\": must contain at \
                 least one letter (a-z)",
                "spec.containers[0].ports[0].containerPort: Invalid",
                "spec.containers[0].ports[0].protocol: Unsupported",
            ],
        ),
        (
            format!("{c}/ports"),
            json!([{"containerPort": 1, "name": "a"}, {"containerPort": 2, "name": "a"}]),
            vec!["spec.containers[0].ports[1].name: Duplicate"],
        ),
        (
            format!("{c}/ports"),
            json!([
                {"containerPort": 1, "hostPort": 9, "protocol": "TCP"},
                {"containerPort": 2, "hostPort": 9, "protocol": "TCP"}
            ]),
            vec!["spec.containers[0].ports[1].hostPort: Duplicate value: \"TCP//9\""],
        ),
        (
            format!("{c}/volumeMounts"),
            json!([{"name": "no", "mountPath": "/a"}]),
            vec!["spec.containers[0].volumeMounts[0].name: Not found: \"no\""],
        ),
        (
            format!("{c}/resources"),
            json!({"limits": {"cpu": "1"}, "requests": {"cpu": "2"}}),
            vec![
                "spec.containers[0].resources.requests: Invalid value: \"2\": must be less than \
                 or equal to cpu limit of 1",
            ],
        ),
        (
            format!("{c}/resources"),
            json!({"limits": {"memory": "-1", "cpu": "x", "odd": "1"}}),
            vec![
                "spec.containers[0].resources.limits[cpu]: Invalid value: \"x\": quantities must \
                 match",
                "spec.containers[0].resources.limits[memory]: Invalid value: \"-1\": must be \
                 greater than or equal to 0",
                "spec.containers[0].resources.limits[odd]: Invalid value: \"odd\": must be a \
                 standard resource type or fully qualified",
                "spec.containers[0].resources.limits[odd]: Invalid value: \"odd\": must be a \
                 standard resource for containers",
            ],
        ),
        (
            format!("{c}/securityContext"),
            json!({"runAsUser": -1}),
            vec!["spec.containers[0].securityContext.runAsUser: Invalid"],
        ),
        (
            format!("{c}/securityContext"),
            json!({"seccompProfile": {"type": "Localhost"}}),
            vec!["spec.containers[0].securityContext.seccompProfile.localhostProfile: Required"],
        ),
        (
            format!("{c}/securityContext"),
            json!({"privileged": true, "allowPrivilegeEscalation": false}),
            vec![
                "spec.containers[0].securityContext: Invalid value: \
                 {\"Capabilities\":null,\"Privileged\":true",
            ],
        ),
        (
            "/spec/volumes".into(),
            json!([
                {"name": "A", "emptyDir": {}},
                {"name": "b", "emptyDir": {}},
                {"name": "b", "emptyDir": {}}
            ]),
            vec!["spec.volumes[0].name: Invalid", "spec.volumes[2].name: Duplicate"],
        ),
        (
            "/spec/volumes".into(),
            json!([{"name": "a"}]),
            vec!["spec.volumes[0]: Required value: must specify a volume type"],
        ),
        (
            "/spec/volumes".into(),
            json!([{"name": "a", "emptyDir": {}, "hostPath": {"path": "/x"}}]),
            vec!["spec.volumes[0].hostPath: Forbidden"],
        ),
        (
            "/spec/volumes".into(),
            json!([{"name": "a", "hostPath": {"path": "/a/../b", "type": "Odd"}}]),
            vec![
                "spec.volumes[0].hostPath.path: Invalid",
                "spec.volumes[0].hostPath.type: Unsupported",
            ],
        ),
        (
            "/spec/volumes".into(),
            json!([{
                "name": "a",
                "secret": {"defaultMode": 512, "items": [{"key": "", "path": "../x"}]},
            }]),
            vec![
                "spec.volumes[0].secret.secretName: Required",
                "spec.volumes[0].secret.defaultMode: Invalid",
                "spec.volumes[0].secret.items[0].key: Required",
                "spec.volumes[0].secret.items[0].path: Invalid",
            ],
        ),
        (
            "/spec/tolerations".into(),
            json!([{"key": "k", "operator": "Exists", "value": "v"}]),
            vec!["spec.tolerations[0].operator: Invalid value: \"v\""],
        ),
        (
            "/spec/tolerations".into(),
            json!([{"operator": "Equal"}]),
            vec!["spec.tolerations[0].operator: Invalid"],
        ),
        (
            "/spec/tolerations".into(),
            json!([{"key": "k", "effect": "NoSchedule", "tolerationSeconds": 5}]),
            vec!["spec.tolerations[0].effect: Invalid"],
        ),
        (
            "/spec/affinity".into(),
            json!({
                "nodeAffinity": {
                    "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": []},
                    "preferredDuringSchedulingIgnoredDuringExecution": [{
                        "weight": 0,
                        "preference": {"matchExpressions": [{"key": "k", "operator": "In"}]},
                    }],
                },
            }),
            vec![
                "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms: Required",
                "spec.affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].weight: Invalid",
                "spec.affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].preference.matchExpressions[0].values: Required",
            ],
        ),
        (
            "/spec/ephemeralContainers".into(),
            json!([{"name": "e", "image": "i"}]),
            vec!["spec.ephemeralContainers: Forbidden"],
        ),
        ("/metadata/name".into(), json!("a/b"), vec!["metadata.name: Invalid"]),
        ("/metadata/namespace".into(), json!(""), vec!["metadata.namespace: Required"]),
    ];
    for (pointer, value, expected) in rows {
        let case = format!("{pointer} {value}");
        assert_errors(
            error_strings(check_api_rules(
                kind(),
                &with_changes(pod(), &[(&pointer, value)]),
                None,
            )),
            &expected,
            &case,
        );
    }
    assert_eq!(error_strings(validate_create(kind(), &pod(), &[])), Vec::<String>::new());
}

#[track_caller]
fn assert_reports(changes: &[(&str, Value)], expected: &[&str]) {
    let errors = error_strings(check_api_rules(kind(), &with_changes(pod(), changes), None));
    for part in expected {
        assert!(errors.iter().any(|error| error.contains(*part)), "no {part:?} in {errors:#?}");
    }
}

#[test]
fn hooks_need_a_long_running_container_and_fit_the_grace_period() {
    let hook = || json!({"preStop": {"sleep": {"seconds": 6}}});
    assert_reports(
        &[
            ("/spec/terminationGracePeriodSeconds", json!(5)),
            ("/spec/initContainers", json!([{"name": "i", "image": "busybox"}])),
            ("/spec/initContainers/0/lifecycle", hook()),
            ("/spec/containers/0/lifecycle", hook()),
        ],
        &[
            "spec.initContainers[0].lifecycle: Forbidden: may not be set for init containers \
             without restartPolicy=Always",
            "must be non-negative and less than terminationGracePeriodSeconds (5)",
        ],
    );
}

#[test]
fn validates_user_namespaces_nfs_paths_and_huge_pages() {
    let volume = json!([{"name": "v", "nfs": {"server": "s", "path": "relative"}}]);
    let resources = json!({"limits": {"hugepages-2Mi": "3Mi", "memory": "64Mi"}});
    assert_reports(
        &[
            ("/spec/hostUsers", json!(false)),
            ("/spec/hostNetwork", json!(true)),
            ("/spec/volumes", volume),
            ("/spec/containers/0/resources", resources),
        ],
        &["spec.hostNetwork: Forbidden", "nfs.path: Invalid", "3Mi is not positive"],
    );
}

/// A Pod created from the example Job's template is valid and fully supported.
#[test]
fn example_job_pod_is_valid() {
    let template = crate::validation::fixtures::job()["spec"]["template"].clone();
    let owner = json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "name": "pi",
        "uid": "U",
        "controller": true,
        "blockOwnerDeletion": true,
    });
    let object = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "spec": template["spec"],
        "metadata": {
            "name": "pi-5rwd7",
            "generateName": "pi-",
            "namespace": "default",
            "uid": "V",
            "labels": template["metadata"]["labels"],
            "finalizers": ["batch.kubernetes.io/job-tracking"],
            "ownerReferences": [owner],
        },
    });
    let created = crate::validation::fixtures::prepare("v1", "Pod", object);
    assert_errors(error_strings(validate_create(kind(), &created, &[])), &[], "pi-5rwd7");
    let untracked = with_changes(created.clone(), &[("/metadata/finalizers", json!([]))]);
    assert_errors(
        error_strings(crate::validation::validate_update(kind(), &untracked, &created, &[])),
        &[],
        "finalizer removed",
    );
}

#[test]
fn names_and_mounts_are_unique() {
    let spec = json!([
        {
            "name": "c",
            "image": "i",
            "volumeMounts": [{"name": "v", "mountPath": "/a"}, {"name": "v", "mountPath": "/a"}],
        },
        {"name": "c", "image": "i"}
    ]);
    let actual = check_api_rules(
        kind(),
        &with_changes(
            pod(),
            &[
                ("/spec/volumes", json!([{"name": "v", "emptyDir": {}}])),
                ("/spec/containers", spec),
            ],
        ),
        None,
    );
    assert_errors(
        error_strings(actual),
        &[
            "spec.containers[0].volumeMounts[1].mountPath: Invalid",
            "spec.containers[1].name: Duplicate value: \"c\"",
        ],
        "unique",
    );
}

#[test]
fn updates() {
    let rows: Vec<(&str, Value, Vec<&str>)> = vec![
        ("/spec/containers/0/image", json!("busybox:2"), vec![]),
        ("/spec/activeDeadlineSeconds", json!(5), vec![]),
        (
            "/spec/activeDeadlineSeconds",
            json!(15),
            vec![
                "spec.activeDeadlineSeconds: Invalid value: 15: must be less than or equal to \
                 previous value",
            ],
        ),
        (
            "/spec/activeDeadlineSeconds",
            json!(null),
            vec!["spec.activeDeadlineSeconds: Invalid value: null"],
        ),
        ("/metadata/labels", json!({"a": "b"}), vec![]),
        (
            "/spec/nodeName",
            json!("n"),
            vec![
                "spec: Forbidden: pod updates may not change fields other than \
                 `spec.containers[*].image`",
            ],
        ),
        ("/spec/containers/0/command", json!(["x"]), vec!["spec: Forbidden"]),
        ("/spec/terminationGracePeriodSeconds", json!(1), vec!["spec: Forbidden"]),
        (
            "/spec/containers",
            json!([]),
            vec!["spec.containers: Required", "spec.containers: Forbidden"],
        ),
        ("/spec/tolerations", json!([]), vec!["spec.tolerations: Forbidden"]),
    ];
    let old = with_changes(pod(), &[("/spec/activeDeadlineSeconds", json!(10))]);
    for (pointer, value, expected) in rows {
        let case = format!("{pointer} {value}");
        assert_errors(
            error_strings(check_api_rules(
                kind(),
                &with_changes(old.clone(), &[(pointer, value)]),
                Some(&old),
            )),
            &expected,
            &case,
        );
    }
    let mut extended = old.clone();
    extended["spec"]["tolerations"]
        .as_array_mut()
        .unwrap()
        .push(json!({"key": "k", "operator": "Exists"}));
    assert_errors(
        error_strings(check_api_rules(kind(), &extended, Some(&old))),
        &[],
        "an additional toleration",
    );
}

#[test]
fn terminated_container_restarts_only_if_policy_allows() {
    let status = |state: Value| {
        json!({
            "phase": "Running",
            "containerStatuses": [{"name": "c", "state": state}],
        })
    };
    let terminated = |code: i64| status(json!({"terminated": {"exitCode": code}}));
    for (policy, before, after, rejected) in [
        ("Never", terminated(1), status(json!({"running": {}})), true),
        ("Never", terminated(0), status(json!({"waiting": {}})), true),
        ("OnFailure", terminated(0), status(json!({"running": {}})), true),
        ("OnFailure", terminated(1), status(json!({"running": {}})), false),
        ("Always", terminated(0), status(json!({"running": {}})), false),
        ("Never", status(json!({"running": {}})), terminated(1), false),
    ] {
        let base = with_changes(pod(), &[("/spec/restartPolicy", json!(policy))]);
        let old = with_changes(base.clone(), &[("/status", before)]);
        let new = with_changes(base, &[("/status", after)]);
        assert_eq!(
            !validate_status_update(kind(), &new, &old, &[]).is_empty(),
            rejected,
            "{policy}"
        );
    }
    // A container's own rules and policy take precedence.
    let rules = json!([{"action": "Restart", "exitCodes": {"operator": "In", "values": [42]}}]);
    for (overrides, code, rejected) in [
        (json!({"restartPolicy": "Always"}), 0, false),
        (json!({"restartPolicy": "Never", "restartPolicyRules": rules}), 42, false),
        (json!({"restartPolicy": "Never", "restartPolicyRules": rules}), 41, true),
    ] {
        let mut base = with_changes(pod(), &[("/spec/restartPolicy", json!("Never"))]);
        let container = base["spec"]["containers"][0].as_object_mut().unwrap();
        container.extend(overrides.as_object().unwrap().clone());
        let name = container["name"].clone();
        let status = |state: Value| {
            json!({
                "phase": "Running",
                "containerStatuses": [{"name": name, "state": state}],
            })
        };
        let terminated = status(json!({"terminated": {"exitCode": code}}));
        let old = with_changes(base.clone(), &[("/status", terminated)]);
        let new = with_changes(base, &[("/status", status(json!({"running": {}})))]);
        assert_eq!(
            !validate_status_update(kind(), &new, &old, &[]).is_empty(),
            rejected,
            "{overrides} {code}"
        );
    }
}

#[test]
fn validates_status_fields() {
    let rows: Vec<(Value, Vec<&str>)> = vec![
        (
            json!({"hostIP": "10.0.0.1", "hostIPs": [{"ip": "10.0.0.1"}], "observedGeneration": 1}),
            vec![],
        ),
        (
            json!({"hostIP": "10.0.0.2", "hostIPs": [{"ip": "10.0.0.1"}]}),
            vec!["status.hostIPs[0].ip: Invalid value: \"10.0.0.1\": must be equal to `hostIP`"],
        ),
        (
            json!({"observedGeneration": -1}),
            vec!["status.observedGeneration: Invalid value: -1: must be a non-negative integer"],
        ),
        (
            json!({"podIPs": [{"ip": "10.0.0.1"}, {"ip": "10.0.0.2"}]}),
            vec![
                "status.podIPs: Invalid value: [{\"ip\":\"10.0.0.1\"},{\"ip\":\"10.0.0.2\"}]: may \
                 specify no more than one IP for each IP family",
            ],
        ),
    ];
    let old = with_changes(pod(), &[("/status", json!({}))]);
    for (status, expected) in rows {
        let actual = error_strings(validate_status_update(
            kind(),
            &with_changes(old.clone(), &[("/status", status.clone())]),
            &old,
            &[],
        ));
        assert_errors(actual, &expected, &status.to_string());
    }
}
