use piecework_api::{
    kinds,
    status::FieldError,
    validation::{validate_create, validate_status_update, validate_update},
};
use piecework_json::{Value, json};

use super::PREFIX;
use crate::validation::{EXTRA_RULES, fixtures};

/// Parses `name=value name=value`.
fn annotations(text: &str) -> Value {
    let mut annotations = json!({});
    for (name, value) in text.split(' ').filter_map(|pair| pair.split_once('=')) {
        annotations[format!("{PREFIX}{name}").as_str()] = value.into();
    }
    annotations
}

fn job(text: &str) -> Value {
    let mut job = fixtures::job();
    job["metadata"]["annotations"] = annotations(text);
    job["spec"]["completionMode"] = json!("Indexed");
    job["spec"]["completions"] = json!(2);
    job
}

#[track_caller]
fn assert_error(errors: Vec<FieldError>, expected: &str) {
    assert!(
        errors.len() == 1 && errors[0].to_string().contains(expected),
        "{expected}: {errors:?}"
    );
}

#[test]
fn rejects_mistakes_with_the_fix() {
    let kind = kinds::by_kind("batch/v1", "Job").unwrap();
    let valid = job("indexes=3,17 inputs=in:9,9 after-any=a,b ttl-after-success=0s cancel=true");
    assert_eq!(validate_create(kind, &valid, EXTRA_RULES), []);
    for (text, expected) in [
        ("indexes=1-3", "completions: 3"),
        ("inputs=in:5", "completions: 5"),
        ("indexes=1,5 inputs=in:5", "item 5 has no input"),
        ("after-any=job/a", "not a Job name"),
        ("after-success=a after-failure=a", "only in piecework.dev/after-any"),
        (&format!("after-any={}", piecework_api::meta::name(&valid)), "itself"),
        ("run-deadline=10", "duration"),
        ("ttl-after-failure=-1s", "duration"),
        ("oom-memory-factor=3", "requires piecework.dev/oom-memory-cap"),
        ("webhook-url=ftp://a webhook-secret=s", "HTTPS URL"),
        ("on-failure=mail", "as --on-failure writes it"),
        ("batch=0", "\"auto\" or a number"),
        ("cancel=yes", "\"true\""),
        ("after-sucess=a", "did you mean piecework.dev/after-success?"),
        ("daylight-saving=once-a-day", "of a CronJob"),
        ("zzz=1", "remove it"),
    ] {
        assert_error(validate_create(kind, &job(text), EXTRA_RULES), expected);
    }
}

#[test]
fn rejects_misplaced_annotations() {
    let mut job = job("");
    job["spec"]["template"]["metadata"]["annotations"] = annotations("run-deadline=1m");
    assert_error(super::validate_job(&job, None), "did you mean metadata.annotations[");
    let kind = kinds::by_kind("batch/v1", "CronJob").unwrap();
    let mut cron_job = fixtures::cron_job();
    cron_job["metadata"]["annotations"] = annotations("run-deadline=1m");
    assert_error(
        validate_create(kind, &cron_job, EXTRA_RULES),
        "did you mean spec.jobTemplate.metadata",
    );
}

#[test]
fn updates_are_rejected_only_for_new_errors() {
    let kind = kinds::by_kind("batch/v1", "Job").unwrap();
    for validate in [validate_update, validate_status_update] {
        assert_eq!(validate(kind, &job("zzz=1 cancel=true"), &job("zzz=1"), EXTRA_RULES), []);
        assert_error(
            validate(kind, &job("zzz=1 cancle=true"), &job("zzz=1"), EXTRA_RULES),
            "cancel?",
        );
        assert_error(
            validate(kind, &job("indexes=1,3"), &job("indexes=1,2"), EXTRA_RULES),
            "immutable",
        );
        assert_error(validate(kind, &job(""), &job("after-any=a"), EXTRA_RULES), "immutable");
        let command = "mail".into();
        let directory = "/".into();
        let notice = super::Notice { command, directory, ..Default::default() }.encode();
        assert_error(
            validate(kind, &job(&format!("on-failure={notice}")), &job(""), EXTRA_RULES),
            "immutable",
        );
    }
}

#[test]
fn a_running_command_can_only_be_steered_in_the_supported_ways() {
    let build = |name: &str, value: &str| {
        let mut job = piecework_json::json!({
            "metadata": {"annotations": {
                "piecework.dev/command": "true",
                "piecework.dev/options": r#"{"command":["a"]}"#,
                "piecework.dev/cancelled-items": "3",
            }},
            "spec": {"completionMode": "Indexed", "completions": 9, "backoffLimitPerIndex": 0},
        });
        job["metadata"]["annotations"][format!("piecework.dev/{name}").as_str()] = value.into();
        job
    };
    for (name, value, is_valid) in [
        ("options", r#"{"command":["a"],"parallelism":2}"#, true),
        ("options", r#"{"command":["b"]}"#, false),
        ("cancelled-items", "1-4", true),
        ("cancelled-items", "4", false),
        ("cancelled-items", "0-100000", false),
        ("item-timeout-seconds", "60", true),
        ("item-timeout-seconds", "0", false),
    ] {
        let errors = super::validate_job(&build(name, value), Some(&build("command", "true")));
        assert_eq!(errors.is_empty(), is_valid, "{name}={value}: {errors:?}");
    }
}
