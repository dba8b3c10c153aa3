//! Tests for Job create and update validation.
#![allow(clippy::unwrap_used)]

use piecework_json::{Value, json};

use crate::{
    kinds::{Kind, by_kind},
    validation::{
        check_api_rules,
        fixtures::{assert_errors, error_strings, job, with_changes},
        validate_update,
    },
};

pub(super) fn kind() -> &'static Kind {
    by_kind("batch/v1", "Job").unwrap()
}

/// Returns the create errors for the example Job with `changes` applied.
fn create_errors(changes: &[(&str, Value)]) -> Vec<String> {
    error_strings(check_api_rules(kind(), &with_changes(job(), changes), None))
}

#[test]
fn example_job_is_valid() {
    assert_eq!(
        error_strings(crate::validation::validate_create(kind(), &job(), &[])),
        Vec::<String>::new()
    );
}

#[test]
fn messages_match_upstream() {
    for (pointer, value, text) in [
        (
            "/spec/parallelism",
            json!(-1),
            "spec.parallelism: Invalid value: -1: must be greater than or equal to 0",
        ),
        (
            "/spec/completions",
            json!(-1),
            "spec.completions: Invalid value: -1: must be greater than or equal to 0",
        ),
        (
            "/spec/activeDeadlineSeconds",
            json!(-5),
            "spec.activeDeadlineSeconds: Invalid value: -5: must be greater than or equal to 0",
        ),
        (
            "/spec/backoffLimit",
            json!(-1),
            "spec.backoffLimit: Invalid value: -1: must be greater than or equal to 0",
        ),
        (
            "/spec/ttlSecondsAfterFinished",
            json!(-1),
            "spec.ttlSecondsAfterFinished: Invalid value: -1: must be greater than or equal to 0",
        ),
        (
            "/spec/template/spec/restartPolicy",
            json!("Always"),
            r#"spec.template.spec.restartPolicy: Required value: valid values: "OnFailure", "Never""#,
        ),
        (
            "/spec/template/spec/restartPolicy",
            json!(""),
            r#"spec.template.spec.restartPolicy: Required value: valid values: "OnFailure", "Never""#,
        ),
        (
            "/spec/template/spec/restartPolicy",
            json!("Sometimes"),
            r#"spec.template.spec.restartPolicy: Unsupported value: "Sometimes": supported values: "OnFailure", "Never""#,
        ),
        (
            "/spec/completionMode",
            json!("Odd"),
            r#"spec.completionMode: Unsupported value: "Odd": supported values: "NonIndexed", "Indexed""#,
        ),
        (
            "/spec/podReplacementPolicy",
            json!("Odd"),
            r#"spec.podReplacementPolicy: Unsupported value: "Odd": supported values: "Failed", "TerminatingOrFailed""#,
        ),
        (
            "/spec/completionMode",
            json!(""),
            r#"spec.completionMode: Unsupported value: "": supported values: "NonIndexed", "Indexed""#,
        ),
        (
            "/spec/podReplacementPolicy",
            json!(""),
            r#"spec.podReplacementPolicy: Unsupported value: "": supported values: "Failed", "TerminatingOrFailed""#,
        ),
        (
            "/spec/template/spec/containers",
            json!([]),
            "spec.template.spec.containers: Required value",
        ),
        (
            "/metadata/name",
            json!(""),
            "metadata.name: Required value: name or generateName is required",
        ),
    ] {
        let actual = create_errors(&[(pointer, value)]);
        assert!(actual.iter().any(|f| f == text), "{pointer}: {actual:#?}");
    }
}

#[test]
fn all_errors_at_once_in_a_stable_order() {
    let changes = [
        ("/spec/parallelism", json!(-1)),
        ("/spec/backoffLimit", json!(-2)),
        ("/spec/template/spec/restartPolicy", json!("Always")),
        ("/spec/template/spec/containers/0/image", json!("")),
    ];
    let expected = [
        "spec.parallelism: Invalid value: -1",
        "spec.backoffLimit: Invalid value: -2",
        "spec.template.spec.containers[0].image: Required value",
        "spec.template.spec.restartPolicy: Required value",
    ];
    assert_errors(create_errors(&changes), &expected, "several");
}

#[test]
fn generated_labels_and_selectors() {
    let labels = "/spec/template/metadata/labels";
    for (changes, expected) in [
        (
            vec![("/metadata/uid", json!(""))],
            vec![
                "metadata.uid: Required",
                "spec.template.metadata.labels[controller-uid]: Invalid",
                "spec.template.metadata.labels[batch.kubernetes.io/controller-uid]: Invalid",
                "spec.selector: Invalid",
            ],
        ),
        (
            vec![("/spec/template/metadata/labels/job-name", json!("other"))],
            vec!["spec.template.metadata.labels[job-name]: Invalid"],
        ),
        (
            vec![("/spec/template/metadata/labels/job-name", json!(null))],
            vec!["spec.template.metadata.labels[job-name]: Required"],
        ),
        (
            vec![("/spec/selector/matchLabels/x", json!("y"))],
            vec!["spec.selector: Invalid", "spec.template.metadata.labels: Invalid"],
        ),
        // As sent by a client that replaces a Job with its original manifest.
        (
            vec![("/spec/selector", json!(null)), (labels, json!(null))],
            vec![
                "spec.selector: Required value",
                "spec.template.metadata.labels: Invalid value: null: `selector` does not match \
                 template `labels`",
            ],
        ),
        (
            vec![
                ("/spec/manualSelector", json!(true)),
                (labels, json!({"a": "b"})),
                ("/spec/selector", json!({"matchLabels": {"a": "b"}})),
            ],
            vec![],
        ),
        (
            vec![
                ("/spec/manualSelector", json!(true)),
                (labels, json!({"a": "b"})),
                ("/spec/selector", json!({"matchLabels": {"a": "c"}})),
            ],
            vec![
                "spec.template.metadata.labels: Invalid value: {\"a\":\"b\"}: `selector` does not \
                 match template `labels`",
            ],
        ),
        (
            vec![
                ("/spec/manualSelector", json!(true)),
                ("/spec/selector", json!({"matchExpressions": [{"key": "a", "operator": "Near"}]})),
            ],
            vec![
                "spec.selector.matchExpressions[0].operator: Invalid value: \"Near\": not a valid \
                 selector operator",
            ],
        ),
    ] {
        assert_errors(create_errors(&changes), &expected, &format!("{changes:?}"));
    }
}

#[test]
fn indexed_jobs() {
    let indexed = |extra: &[(&'static str, Value)]| {
        let mut changes = vec![("/spec/completionMode", json!("Indexed"))];
        changes.extend(extra.iter().cloned());
        create_errors(&changes)
    };
    for (changes, expected) in [
        (vec![], vec![]),
        (
            vec![("/spec/completions", json!(null))],
            vec!["spec.completions: Required value: when completion mode is Indexed"],
        ),
        (
            vec![("/spec/parallelism", json!(100_001)), ("/spec/completions", json!(5))],
            vec![
                "spec.parallelism: Invalid value: 100001: must be less than or equal to 100000 \
                 when completion mode is Indexed",
            ],
        ),
        (
            vec![("/spec/maxFailedIndexes", json!(1))],
            vec!["spec.backoffLimitPerIndex: Required value"],
        ),
        (
            vec![("/spec/backoffLimitPerIndex", json!(1)), ("/spec/maxFailedIndexes", json!(2))],
            vec![
                "spec.maxFailedIndexes: Invalid value: 2: must be less than or equal to \
                 completions",
            ],
        ),
        (
            vec![
                ("/spec/completions", json!(200_000)),
                ("/spec/backoffLimitPerIndex", json!(1)),
                ("/spec/parallelism", json!(20_000)),
            ],
            vec![
                "spec.maxFailedIndexes: Required value: must be specified when completions is \
                 above 100000",
                "spec.parallelism: Invalid value: 20000: must be less than or equal to 10000 when \
                 completions are above 100000 and used with backoff limit per index",
            ],
        ),
        (
            vec![("/spec/successPolicy", json!({"rules": []}))],
            vec![
                "spec.successPolicy.rules: Required value: at least one rules must be specified \
                 when the successPolicy is specified",
            ],
        ),
        (
            vec![("/spec/successPolicy", json!({"rules": [{}]}))],
            vec!["spec.successPolicy.rules[0]: Required"],
        ),
        (
            vec![
                ("/spec/completions", json!(5)),
                (
                    "/spec/successPolicy",
                    json!({
                        "rules": [
                            {"succeededIndexes": "1-9"},
                            {"succeededIndexes": "1,2", "succeededCount": 3},
                            {"succeededCount": 6},
                            {"succeededCount": -1}
                        ],
                    }),
                ),
            ],
            vec![
                "spec.successPolicy.rules[0].succeededIndexes: Invalid",
                "spec.successPolicy.rules[1].succeededCount: Invalid",
                "spec.successPolicy.rules[2].succeededCount: Invalid",
                "spec.successPolicy.rules[3].succeededCount: Invalid value: -1",
            ],
        ),
    ] {
        assert_errors(indexed(&changes), &expected, &format!("{changes:?}"));
    }
    for field in ["backoffLimitPerIndex", "successPolicy"] {
        let value = if field == "successPolicy" { json!({"rules": []}) } else { json!(1) };
        let actual = create_errors(&[(&format!("/spec/{field}"), value)]);
        assert!(
            actual.iter().any(|f| f.ends_with("requires indexed completion mode")),
            "{actual:?}"
        );
    }
    let long = "a".repeat(62);
    let mut long_name_job = crate::validation::fixtures::prepare(
        "batch/v1",
        "Job",
        json!({
            "metadata": {"name": &long, "namespace": "d", "uid": "U"},
            "spec": {
                "completionMode": "Indexed",
                "completions": 1,
                "template": {
                    "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]},
                },
            },
        }),
    );
    assert_errors(
        error_strings(check_api_rules(kind(), &long_name_job, None)),
        &[&format!(
            "metadata.name: Invalid value: \"{long}\": will not able to create pod with invalid \
             DNS label: {long}-0"
        )],
        "long name",
    );
    long_name_job["spec"]["completions"] = json!(0);
    assert_errors(
        error_strings(check_api_rules(kind(), &long_name_job, None)),
        &[],
        "no completions",
    );
}

#[test]
fn managed_by() {
    for (value, expected) in [
        ("acme.io/foo", vec![]),
        ("kubernetes.io/job-controller", vec![]),
        ("foo", vec!["spec.managedBy: Invalid"]),
        ("/foo", vec!["spec.managedBy: Invalid"]),
        ("acme.io/", vec!["spec.managedBy: Invalid"]),
        ("", vec!["spec.managedBy: Required value"]),
        (
            "Acme/foo",
            vec!["spec.managedBy: Invalid value: \"Acme\": a lowercase RFC 1123 subdomain"],
        ),
        (
            "acme.io/a b",
            vec![
                r#"spec.managedBy: Invalid value: "a b": Invalid path (regex used for validation is '[A-Za-z0-9/\-._~%!$&'()*+,;=:]+')"#,
            ],
        ),
        (
            &format!("acme.io/{}", "x".repeat(60)),
            vec!["spec.managedBy: Too long: may not be more than 63 bytes"],
        ),
    ] {
        assert_errors(create_errors(&[("/spec/managedBy", json!(value))]), &expected, value);
    }
}

#[test]
fn failure_policies() {
    let path = "spec.podFailurePolicy.rules[0]";
    let codes = |codes: Value| json!([{"action": "FailJob", "onExitCodes": codes}]);
    for (rules, expected) in [
        (codes(json!({"operator": "In", "values": [1, 5]})), vec![]),
        (codes(json!({"operator": "In", "values": [1], "containerName": "pi"})), vec![]),
        (
            codes(json!({"operator": "In", "values": [1], "containerName": "no"})),
            vec![format!("{path}.onExitCodes.containerName: Invalid")],
        ),
        (
            codes(json!({"operator": "In", "values": []})),
            vec![format!("{path}.onExitCodes.values: Invalid")],
        ),
        (
            codes(json!({"operator": "In", "values": [0]})),
            vec![format!("{path}.onExitCodes.values[0]: Invalid value: 0")],
        ),
        (codes(json!({"operator": "NotIn", "values": [0]})), vec![]),
        (
            codes(json!({"operator": "In", "values": [2, 1]})),
            vec![format!("{path}.onExitCodes.values: Invalid value: [2,1]: must be ordered")],
        ),
        (
            codes(json!({"operator": "In", "values": [1, 1]})),
            vec![format!("{path}.onExitCodes.values[1]: Duplicate value: 1")],
        ),
        (codes(json!({"values": [1]})), vec![format!("{path}.onExitCodes.operator: Required")]),
        (
            codes(json!({"operator": "Near", "values": [1]})),
            vec![format!("{path}.onExitCodes.operator: Unsupported")],
        ),
        (
            codes(json!({"operator": "In", "values": (1..=256).collect::<Vec<_>>()})),
            vec![format!("{path}.onExitCodes.values: Too many: 256: must have at most 255 items")],
        ),
        (
            json!([{"action": "Ignore"}]),
            vec![format!(
                "{path}: Invalid value: specifying one of OnExitCodes and OnPodConditions is \
                 required"
            )],
        ),
        (
            json!([{"action": "", "onPodConditions": [{"type": "X", "status": "True"}]}]),
            vec![format!(
                r#"{path}.action: Required value: valid values: ["Count" "FailIndex" "FailJob" "Ignore"]"#
            )],
        ),
        (
            json!([{"action": "Odd", "onPodConditions": [{"type": "X", "status": "True"}]}]),
            vec![format!("{path}.action: Unsupported")],
        ),
        (
            json!([{"action": "FailIndex", "onPodConditions": [{"type": "X", "status": "True"}]}]),
            vec![format!("{path}.action: Invalid")],
        ),
        (
            json!([{"action": "Count", "onPodConditions": [{"type": "-", "status": "Odd"}]}]),
            vec![
                format!("{path}.onPodConditions[0].type: Invalid"),
                format!("{path}.onPodConditions[0].status: Unsupported"),
            ],
        ),
        (
            json!(vec![
                json!({"action": "Count", "onPodConditions": [{"type": "X", "status": "True"}]});
                21
            ]),
            vec!["spec.podFailurePolicy.rules: Too many: 21".to_owned()],
        ),
    ] {
        let expected: Vec<&str> = expected.iter().map(String::as_str).collect();
        let changes = [
            ("/spec/podReplacementPolicy", json!("Failed")),
            ("/spec/podFailurePolicy", json!({ "rules": rules })),
        ];
        assert_errors(create_errors(&changes), &expected, &rules.to_string());
    }
    let policy = ("/spec/podFailurePolicy", json!({"rules": []}));
    assert_errors(
        create_errors(std::slice::from_ref(&policy)),
        &[
            r#"spec.podReplacementPolicy: Unsupported value: "TerminatingOrFailed": supported values: "Failed""#,
        ],
        "replacement",
    );
    let changes = [
        policy,
        ("/spec/podReplacementPolicy", json!("Failed")),
        ("/spec/template/spec/restartPolicy", json!("OnFailure")),
    ];
    assert_errors(
        create_errors(&changes),
        &["spec.template.spec.restartPolicy: Invalid"],
        "restart policy",
    );
}

#[test]
fn reports_unsupported_fields_with_validation_errors() {
    let actual = error_strings(crate::validation::validate_create(
        kind(),
        &with_changes(
            job(),
            &[
                ("/spec/parallelism", json!(-1)),
                ("/spec/scheduling", json!({"disruptionMode": {"all": {}}})),
            ],
        ),
        &[],
    ));
    assert_errors(
        actual,
        &[
            "spec.parallelism: Invalid value: -1",
            "spec.scheduling.disruptionMode.all: Forbidden: requires",
        ],
        "scheduling",
    );
}

#[test]
fn updates() {
    let suspended = |changes: &[(&str, Value)]| {
        with_changes(with_changes(job(), &[("/spec/suspend", json!(true))]), changes)
    };
    /// (case, stored Job, changes, expected error prefixes)
    type Row = (&'static str, Value, Vec<(&'static str, Value)>, Vec<&'static str>);
    let rows: Vec<Row> = vec![
        ("parallelism", job(), vec![("/spec/parallelism", json!(9))], vec![]),
        (
            "backoffLimit",
            job(),
            vec![("/spec/backoffLimit", json!(1)), ("/spec/activeDeadlineSeconds", json!(9))],
            vec![],
        ),
        ("labels", job(), vec![("/metadata/labels/x", json!("y"))], vec![]),
        (
            "completions",
            job(),
            vec![("/spec/completions", json!(2))],
            vec!["spec.completions: Invalid value: 2: field is immutable"],
        ),
        (
            "template",
            job(),
            vec![("/spec/template/spec/containers/0/image", json!("other"))],
            vec!["spec.template: Invalid value: {"],
        ),
        (
            "mode",
            job(),
            vec![("/spec/completionMode", json!("Indexed"))],
            vec!["spec.completionMode: Invalid value: \"Indexed\": field is immutable"],
        ),
        (
            "managedBy",
            job(),
            vec![("/spec/managedBy", json!("a.io/b"))],
            vec!["spec.managedBy: Invalid value: \"a.io/b\": field is immutable"],
        ),
        (
            "uid",
            job(),
            vec![("/metadata/uid", json!("V"))],
            vec!["metadata.uid: Invalid value: \"V\": field is immutable"],
        ),
        (
            "scale an Indexed Job",
            with_changes(job(), &[("/spec/completionMode", json!("Indexed"))]),
            vec![("/spec/completions", json!(3)), ("/spec/parallelism", json!(3))],
            vec![],
        ),
        (
            "scale completions without parallelism",
            with_changes(job(), &[("/spec/completionMode", json!("Indexed"))]),
            vec![("/spec/completions", json!(3))],
            vec![
                "spec.completions: Invalid value: 3: can only be modified in tandem with \
                 spec.parallelism",
            ],
        ),
        (
            "suspended: nodeSelector",
            suspended(&[]),
            vec![
                ("/spec/template/spec/nodeSelector", json!({"a": "b"})),
                ("/spec/suspend", json!(false)),
            ],
            vec![],
        ),
        (
            "suspended: affinity",
            suspended(&[]),
            vec![("/spec/template/spec/affinity", json!({"nodeAffinity": {}}))],
            vec![],
        ),
        (
            "suspended: podAffinity",
            suspended(&[]),
            vec![("/spec/template/spec/affinity", json!({"podAffinity": {}}))],
            vec!["spec.template: Invalid"],
        ),
        (
            "suspended: resources",
            suspended(&[]),
            vec![("/spec/template/spec/containers/0/resources", json!({"requests": {"cpu": "1"}}))],
            vec![],
        ),
        (
            "policies",
            with_changes(job(), &[("/spec/completionMode", json!("Indexed"))]),
            vec![
                ("/spec/podFailurePolicy", json!({"rules": []})),
                ("/spec/podReplacementPolicy", json!("Failed")),
                ("/spec/backoffLimitPerIndex", json!(1)),
                ("/spec/successPolicy", json!({"rules": [{"succeededCount": 1}]})),
            ],
            vec![
                "spec.podFailurePolicy: Invalid",
                "spec.backoffLimitPerIndex: Invalid",
                "spec.successPolicy: Invalid",
            ],
        ),
        (
            "replacement policy",
            job(),
            vec![("/spec/podReplacementPolicy", json!("Failed")), ("/spec/suspend", json!(true))],
            vec![],
        ),
        (
            "maxFailedIndexes",
            with_changes(
                job(),
                &[
                    ("/spec/completionMode", json!("Indexed")),
                    ("/spec/backoffLimitPerIndex", json!(1)),
                ],
            ),
            vec![("/spec/maxFailedIndexes", json!(1))],
            vec![],
        ),
        (
            "suspended: labels",
            suspended(&[]),
            vec![("/spec/template/metadata/labels/x", json!("y"))],
            vec![],
        ),
        (
            "suspended: the selector's labels",
            suspended(&[]),
            vec![("/spec/template/metadata/labels", json!({"x": "y"}))],
            vec!["spec.template.metadata.labels["; 4]
                .into_iter()
                .chain(["spec.template.metadata.labels: Invalid"])
                .collect(),
        ),
        (
            "suspended: tolerations",
            suspended(&[]),
            vec![("/spec/template/spec/tolerations", json!([{"operator": "Exists"}]))],
            vec![],
        ),
        (
            "suspended: grace period",
            suspended(&[]),
            vec![("/spec/template/spec/terminationGracePeriodSeconds", json!(1))],
            vec!["spec.template: Invalid"],
        ),
        (
            "suspended: annotations",
            suspended(&[]),
            vec![("/spec/template/metadata/annotations", json!({"a": "b"}))],
            vec![],
        ),
        (
            "suspended: image",
            suspended(&[]),
            vec![("/spec/template/spec/containers/0/image", json!("x"))],
            vec!["spec.template: Invalid"],
        ),
        (
            "suspended, still active",
            suspended(&[("/status", json!({"active": 1}))]),
            vec![("/spec/template/spec/nodeSelector", json!({"a": "b"}))],
            vec!["spec.template: Invalid"],
        ),
        (
            "suspended after a start, condition not written",
            suspended(&[("/status", json!({"startTime": "2026-11-23T17:00:00Z"}))]),
            vec![("/spec/template/spec/nodeSelector", json!({"a": "b"}))],
            vec!["spec.template: Invalid"],
        ),
        (
            "suspended after a start",
            suspended(&[(
                "/status",
                json!({
                    "startTime": "2026-11-23T17:00:00Z",
                    "conditions": [{"type": "Suspended", "status": "True"}],
                }),
            )]),
            vec![("/spec/template/spec/nodeSelector", json!({"a": "b"}))],
            vec![],
        ),
    ];
    for (case, old, changes, expected) in rows {
        let new = with_changes(old.clone(), &changes);
        let errors = check_api_rules(kind(), &new, Some(&old));
        assert_errors(error_strings(errors), &expected, case);
    }
    assert_eq!(validate_update(kind(), &job(), &job(), &[]), vec![]);
}

#[test]
fn an_old_job_without_prefixed_labels_stays_valid() {
    let old = with_changes(
        job(),
        &[
            ("/spec/template/metadata/labels", json!({"job-name": "pi", "controller-uid": "U"})),
            ("/spec/selector", json!({"matchLabels": {"controller-uid": "U"}})),
        ],
    );
    let new = with_changes(old.clone(), &[("/spec/parallelism", json!(3))]);
    assert_errors(error_strings(check_api_rules(kind(), &new, Some(&old))), &[], "update");
    assert_eq!(check_api_rules(kind(), &new, None).len(), 2, "a new Job needs the prefixed labels");
}
