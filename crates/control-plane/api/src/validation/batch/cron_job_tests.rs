//! Tests for CronJob defaulting, preparation and validation.
#![allow(clippy::unwrap_used)]

use piecework_json::{Value, json};

use crate::{
    kinds::{Kind, by_kind},
    strategy,
    validation::{
        check_api_rules,
        fixtures::{cron_job, error_strings, with_changes},
        validate_create, validate_status_update, validate_update,
    },
};

fn kind() -> &'static Kind {
    by_kind("batch/v1", "CronJob").unwrap()
}

fn create_errors(changes: &[(&str, Value)]) -> Vec<String> {
    error_strings(check_api_rules(kind(), &with_changes(cron_job(), changes), None))
}

#[test]
fn a_plain_cron_job_is_valid_and_has_defaults() {
    assert_eq!(error_strings(validate_create(kind(), &cron_job(), &[])), Vec::<String>::new());
    let spec = &cron_job()["spec"];
    assert_eq!(spec["concurrencyPolicy"], "Allow");
    assert_eq!(
        (&spec["suspend"], &spec["successfulJobsHistoryLimit"], &spec["failedJobsHistoryLimit"]),
        (&json!(false), &json!(3), &json!(1))
    );
    let job = &spec["jobTemplate"]["spec"];
    assert_eq!(job["template"]["spec"]["dnsPolicy"], "ClusterFirst");
    assert!(
        job["backoffLimit"].is_null() && job["completions"].is_null(),
        "Job fields are defaulted only when the Job is created: {job}"
    );
    assert_eq!(
        (&cron_job()["status"], &cron_job()["metadata"]["generation"]),
        (&json!({}), &json!(1))
    );
}

#[test]
fn reports_one_error_per_invalid_field() {
    let job = "/spec/jobTemplate/spec";
    let rows = [
        ("/spec/schedule".to_owned(), json!(""), "spec.schedule: Required value"),
        (
            "/spec/schedule".into(),
            json!("0 0 * * 7"),
            "spec.schedule: Invalid value: \"0 0 * * 7\": end of range (7) above maximum (6): 7; \
             write \"0 0 * * 0\"",
        ),
        (
            "/spec/schedule".into(),
            json!("TZ=UTC 0 0 * * *"),
            "spec.schedule: Invalid value: \"TZ=UTC 0 0 * * *\": cannot use TZ or CRON_TZ in \
             schedule, use timeZone field instead",
        ),
        (
            "/spec/timeZone".into(),
            json!(""),
            "spec.timeZone: Invalid value: \"\": timeZone must be nil or non-empty string",
        ),
        (
            "/spec/timeZone".into(),
            json!("Local"),
            "spec.timeZone: Invalid value: \"Local\": timeZone must be an explicit time zone as \
             defined in https://www.iana.org/time-zones",
        ),
        (
            "/spec/timeZone".into(),
            json!("../x"),
            "spec.timeZone: Invalid value: \"../x\": unknown time zone ../x",
        ),
        (
            "/spec/timeZone".into(),
            json!("Mars/Base"),
            "spec.timeZone: Invalid value: \"Mars/Base\": unknown time zone Mars/Base",
        ),
        (
            "/spec/startingDeadlineSeconds".into(),
            json!(-1),
            "spec.startingDeadlineSeconds: Invalid value: -1: must be greater than or equal to 0",
        ),
        ("/spec/concurrencyPolicy".into(), json!(""), "spec.concurrencyPolicy: Required value"),
        (
            "/spec/concurrencyPolicy".into(),
            json!("Queue"),
            "spec.concurrencyPolicy: Unsupported value: \"Queue\": supported values: \"Allow\", \
             \"Forbid\", \"Replace\"",
        ),
        (
            "/spec/successfulJobsHistoryLimit".into(),
            json!(-1),
            "spec.successfulJobsHistoryLimit: Invalid value: -1: must be greater than or equal to \
             0",
        ),
        (
            "/spec/failedJobsHistoryLimit".into(),
            json!(-2),
            "spec.failedJobsHistoryLimit: Invalid value: -2: must be greater than or equal to 0",
        ),
        (
            format!("{job}/selector"),
            json!({"matchLabels": {"a": "b"}}),
            "spec.jobTemplate.spec.selector: Invalid value: {\"matchLabels\":{\"a\":\"b\"}}: \
             `selector` will be auto-generated",
        ),
        (
            format!("{job}/manualSelector"),
            json!(true),
            "spec.jobTemplate.spec.manualSelector: Unsupported value: true: supported values: \
             \"nil\", \"false\"",
        ),
        (
            format!("{job}/parallelism"),
            json!(-1),
            "spec.jobTemplate.spec.parallelism: Invalid value: -1: must be greater than or equal \
             to 0",
        ),
        (
            format!("{job}/successPolicy"),
            json!({"rules": []}),
            "spec.jobTemplate.spec.successPolicy: Invalid value: {\"rules\":[]}: requires indexed \
             completion mode",
        ),
        (
            format!("{job}/template/spec/restartPolicy"),
            json!("Always"),
            "spec.jobTemplate.spec.template.spec.restartPolicy: Required value: valid values: \
             \"OnFailure\", \"Never\"",
        ),
        (
            format!("{job}/template/spec/containers"),
            json!([]),
            "spec.jobTemplate.spec.template.spec.containers: Required value",
        ),
    ];
    for (pointer, value, expected) in rows {
        let actual = create_errors(&[(&pointer, value.clone())]);
        assert!(
            actual.len() == 1 && actual[0].starts_with(expected),
            "{pointer} {value}: {actual:#?}"
        );
    }
}

#[test]
fn limits_name_length_on_create() {
    for (length, errors) in [(52, 0), (53, 1)] {
        let actual = create_errors(&[("/metadata/name", json!("a".repeat(length)))]);
        assert_eq!(actual.len(), errors, "{actual:?}");
        // Names are immutable, so updates skip the length check.
        let long = with_changes(cron_job(), &[("/metadata/name", json!("a".repeat(length)))]);
        assert_eq!(error_strings(validate_update(kind(), &long, &long, &[])), Vec::<String>::new());
    }
}

#[test]
fn accepts_edge_cases() {
    for (pointer, value) in [
        ("/spec/schedule", json!("0 0 31 2 *")),
        ("/spec/schedule", json!("@every 5s")),
        ("/spec/timeZone", json!("Asia/Kathmandu")),
        ("/spec/startingDeadlineSeconds", json!(0)),
        ("/spec/successfulJobsHistoryLimit", json!(0)),
        ("/spec/concurrencyPolicy", json!("Replace")),
        ("/spec/jobTemplate/spec/manualSelector", json!(false)),
        ("/spec/jobTemplate/metadata", json!({"labels": {"a": "b"}})),
        ("/spec/jobTemplate/metadata", json!({"labels": {"not a key": "b"}})),
    ] {
        assert_eq!(
            create_errors(&[(pointer, value.clone())]),
            Vec::<String>::new(),
            "{pointer} {value}"
        );
    }
}

#[test]
fn allows_existing_zone_prefix() {
    let stored = with_changes(cron_job(), &[("/spec/schedule", json!("TZ=UTC 0 0 * * *"))]);
    let update_errors = |changes: &[(&str, Value)]| {
        error_strings(validate_update(kind(), &with_changes(stored.clone(), changes), &stored, &[]))
    };
    assert_eq!(
        update_errors(&[("/spec/schedule", json!("CRON_TZ=Europe/Paris 0 0 * * *"))]),
        Vec::<String>::new()
    );
    assert_eq!(update_errors(&[("/spec/suspend", json!(true))]), Vec::<String>::new());
    assert_eq!(
        update_errors(&[("/spec/timeZone", json!("UTC"))]),
        ["spec.schedule: Invalid value: \"TZ=UTC 0 0 * * *\": cannot use both timeZone field \
             and TZ or CRON_TZ in schedule"]
    );
    let plain = cron_job();
    let zoned = with_changes(plain.clone(), &[("/spec/schedule", json!("TZ=UTC 0 0 * * *"))]);
    assert_eq!(validate_update(kind(), &zoned, &plain, &[]).len(), 1);
}

#[test]
fn unknown_stored_zone_does_not_block_updates() {
    let stored = with_changes(cron_job(), &[("/spec/timeZone", json!("Mars/Base"))]);
    assert_eq!(
        error_strings(validate_update(
            kind(),
            &with_changes(stored.clone(), &[("/spec/suspend", json!(true))]),
            &stored,
            &[]
        )),
        Vec::<String>::new()
    );
    assert_eq!(
        validate_update(
            kind(),
            &with_changes(stored.clone(), &[("/spec/timeZone", json!("Mars/Other"))]),
            &stored,
            &[]
        )
        .len(),
        1
    );
}

#[test]
fn updates_spec_and_status_separately() {
    let stored = with_changes(
        cron_job(),
        &[("/status", json!({"lastScheduleTime": "2026-11-23T17:00:00Z"}))],
    );
    let mut new = with_changes(
        stored.clone(),
        &[("/spec/schedule", json!("@hourly")), ("/status", json!({}))],
    );
    assert_eq!(strategy::prepare_update(kind(), &mut new, &stored), Vec::<String>::new());
    assert_eq!((&new["metadata"]["generation"], &new["status"]), (&json!(2), &stored["status"]));
    assert_eq!(error_strings(validate_update(kind(), &new, &stored, &[])), Vec::<String>::new());
    let mut status = with_changes(
        stored.clone(),
        &[("/spec/schedule", json!("@hourly")), ("/status", json!({"active": []}))],
    );
    strategy::prepare_status_update(kind(), &mut status, &stored);
    assert_eq!((&status["spec"], &status["status"]), (&stored["spec"], &json!({"active": []})));
    assert_eq!(
        error_strings(validate_status_update(kind(), &status, &stored, &[])),
        Vec::<String>::new()
    );
}

#[test]
fn warnings() {
    let create_warnings = |changes: &[(&str, Value)]| {
        strategy::prepare_create(
            kind(),
            &mut with_changes(cron_job(), changes),
            "2026-11-23T17:00:00Z".parse().unwrap(),
        )
    };
    assert_eq!(create_warnings(&[]), Vec::<String>::new());
    let duplicate_env = json!([{
        "name": "c",
        "image": "x",
        "env": [{"name": "A", "value": "1"}, {"name": "A", "value": "2"}],
    }]);
    for (pointer, value, start) in [
        ("/metadata/name", json!("a.b"), "metadata.name: this is used in Pod names and hostnames"),
        (
            "/spec/jobTemplate/spec/template/spec/containers",
            duplicate_env,
            "spec.jobTemplate.spec.template.spec.containers[0].env[1]: hides",
        ),
    ] {
        let actual = create_warnings(&[(pointer, value)]);
        assert!(actual.len() == 1 && actual[0].starts_with(start), "{actual:?}");
    }
    let stored = with_changes(
        cron_job(),
        &[("/spec/schedule", json!("TZ=UTC 0 0 * * *")), ("/metadata/name", json!("a.b"))],
    );
    assert_eq!(
        strategy::prepare_update(kind(), &mut stored.clone(), &stored),
        ["cannot use TZ or CRON_TZ in spec.spec.schedule, use timeZone instead, see \
             https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more \
             details"]
    );
}

#[test]
fn indexed_template_requires_valid_hostnames() {
    let indexed = |name: &str, completions: i32| {
        let changes = [
            ("/metadata/name", json!(name)),
            ("/spec/jobTemplate/spec/completionMode", json!("Indexed")),
            ("/spec/jobTemplate/spec/completions", json!(completions)),
        ];
        with_changes(cron_job(), &changes)
    };
    let long = "n".repeat(52);
    assert_eq!(error_strings(validate_create(kind(), &indexed(&long, 10), &[])), [""; 0]);
    for errors in [
        validate_create(kind(), &indexed(&long, 11), &[]),
        validate_create(kind(), &indexed("a.b", 1), &[]),
        validate_update(kind(), &indexed(&long, 11), &indexed(&long, 10), &[]),
    ] {
        let errors = error_strings(errors);
        assert!(
            matches!(
                &errors[..],
                [error] if error.starts_with("metadata.name") && error.contains("not a DNS label")
            ),
            "{errors:?}"
        );
    }
    assert_eq!(
        error_strings(validate_update(kind(), &indexed(&long, 12), &indexed(&long, 11), &[])),
        [""; 0],
        "a stored CronJob stays editable"
    );
}

#[test]
fn the_daylight_saving_annotation_is_validated() {
    for (value, errors) in [("once-a-day", 0), ("wall-clock", 0), ("true", 1), ("", 1)] {
        let new = with_changes(
            cron_job(),
            &[("/metadata/annotations", json!({"piecework.dev/daylight-saving": value}))],
        );
        let actual = [
            validate_create(kind(), &new, &[]),
            validate_update(kind(), &new, &cron_job(), &[]),
            validate_status_update(kind(), &new, &cron_job(), &[]),
        ];
        assert_eq!(actual.map(|actual| actual.len()), [errors; 3], "{value}");
    }
}

#[test]
fn only_schedule_edits_update_change_time() {
    use crate::cron::annotations::{DAYLIGHT_SAVING, SCHEDULE_CHANGED_AT};
    let earlier = "2026-01-01T00:00:00Z";
    let now = "2026-02-01T00:00:00Z";
    let mut stored = with_changes(
        cron_job(),
        &[("/metadata/annotations", json!({SCHEDULE_CHANGED_AT: earlier}))],
    );
    for (path, value, expected) in [
        ("/spec/schedule", json!("@daily"), now),
        ("/spec/timeZone", json!("Asia/Tokyo"), now),
        ("/metadata/annotations", json!({DAYLIGHT_SAVING: "once-a-day"}), now),
        ("/metadata/annotations", json!({DAYLIGHT_SAVING: "wall-clock"}), earlier),
        ("/metadata/annotations", json!({SCHEDULE_CHANGED_AT: "2030-01-01T00:00:00Z"}), earlier),
        ("/metadata/annotations", json!({}), earlier),
        ("/spec/suspend", json!(true), earlier),
    ] {
        let mut new = with_changes(stored.clone(), &[(path, value.clone())]);
        strategy::record_change_time(kind(), &mut new, &stored, now.parse().unwrap());
        assert_eq!(
            new["metadata"]["annotations"][SCHEDULE_CHANGED_AT], expected,
            "{path} = {value}"
        );
    }
    strategy::prepare_create(kind(), &mut stored, now.parse().unwrap());
    assert!(stored["metadata"]["annotations"].is_null(), "a copy does not inherit the time");
}
