//! Tests of the rules that the batch product adds to built-in kinds.

use piecework_api::{
    kinds,
    validation::{validate_create, validate_status_update, validate_update},
};
use piecework_json::json;

use super::*;

fn messages(errors: Vec<FieldError>) -> Vec<String> {
    errors.into_iter().map(|error| format!("{}: {}", error.path, error.format_body())).collect()
}

#[test]
fn rejects_invalid_delay_on_create_and_update() {
    let kind = kinds::by_kind("batch/v1", "Job").unwrap();
    let job = |annotations: Value| {
        let mut job = fixtures::job();
        job["metadata"]["annotations"] = annotations;
        job
    };
    let detail = "must be a duration above zero, such as 500ms, 10s, 6m or 1h30m";
    let base = |text: &str| {
        format!(
            "metadata.annotations[piecework.dev/backoff-base]: Invalid value: \"{text}\": \
             {detail}"
        )
    };
    let cap = |text: &str| {
        format!(
            "metadata.annotations[piecework.dev/backoff-cap]: Invalid value: \"{text}\": \
             {detail}"
        )
    };
    let rows = [
        (json!({}), vec![]),
        (json!({"piecework.dev/backoff-base": "500ms"}), vec![]),
        (json!({"piecework.dev/backoff-base": "10s", "piecework.dev/backoff-cap": "1s"}), vec![]),
        (json!({"piecework.dev/backoff-base": "soon"}), vec![base("soon")]),
        (
            json!({"piecework.dev/backoff-base": "", "piecework.dev/backoff-cap": "0s"}),
            vec![base(""), cap("0s")],
        ),
        (json!({"example.com/backoff-cap": "soon"}), vec![]),
    ];
    for (annotations, expected) in rows {
        assert_eq!(
            messages(validate_create(kind, &job(annotations.clone()), EXTRA_RULES)),
            expected,
            "create {annotations}"
        );
        assert_eq!(
            messages(validate_update(
                kind,
                &job(annotations.clone()),
                &job(json!({})),
                EXTRA_RULES
            )),
            expected,
            "update {annotations}"
        );
    }
}

#[test]
fn validates_cron_job_template() {
    let kind = kinds::by_kind("batch/v1", "CronJob").unwrap();
    let mut cron_job = fixtures::cron_job();
    cron_job["spec"]["jobTemplate"]["metadata"]["annotations"] =
        json!({"piecework.dev/backoff-cap": "6"});
    let path = "spec.jobTemplate.metadata.annotations[piecework.dev/backoff-cap]";
    let expected = format!(
        "{path}: Invalid value: \"6\": must be a duration above zero, such as 500ms, 10s, 6m \
         or 1h30m"
    );
    assert_eq!(messages(validate_create(kind, &cron_job, EXTRA_RULES)), [expected]);
    cron_job["spec"]["jobTemplate"]["metadata"]["annotations"] =
        json!({"piecework.dev/backoff-cap": "6m"});
    assert_eq!(messages(validate_create(kind, &cron_job, EXTRA_RULES)), [""; 0]);
}

#[test]
fn status_update_rejects_invalid_backoff_annotation() {
    let old = json!({
        "metadata": {"name": "j", "namespace": "n", "resourceVersion": "1"},
        "spec": {},
        "status": {},
    });
    let mut new = old.clone();
    new["metadata"]["annotations"] = json!({"piecework.dev/backoff-base": "x"});
    let kind = kinds::by_kind("batch/v1", "Job").unwrap();
    let is_rejected = |new: &Value, old: &Value| {
        messages(validate_status_update(kind, new, old, EXTRA_RULES))
            .iter()
            .any(|text| text.contains("backoff-base"))
    };
    assert!(is_rejected(&new, &old) && !is_rejected(&new, &new));
}

#[test]
fn each_row_names_one_stored_kind() {
    for rules in EXTRA_RULES {
        let named = kinds::kinds().iter().filter(|kind| kind.definition == rules.definition);
        assert_eq!(named.count(), 1, "{}", rules.definition);
    }
}

#[test]
fn errors_keep_their_order_among_those_of_the_kind() {
    let unknown = "metadata.annotations[piecework.dev/zzz]";
    let mut job = fixtures::job();
    job["spec"]["parallelism"] = json!(-1);
    let mut cron_job = fixtures::cron_job();
    cron_job["spec"]["schedule"] = json!("never");
    let metadata = json!({"name": "a", "namespace": "default"});
    let quota = json!({"metadata": metadata, "spec": {"hard": {"cpu": "-1"}}});
    let range = json!({"metadata": metadata, "spec": {"limits": [{"type": "Odd"}]}});
    for (api_version, kind, mut object, expected) in [
        ("batch/v1", "Job", job, [unknown, "spec.parallelism"]),
        ("batch/v1", "CronJob", cron_job, ["spec.schedule", unknown]),
        ("v1", "ResourceQuota", quota, [unknown, "spec.hard[cpu]"]),
        ("v1", "LimitRange", range, [unknown, "spec.limits[0].type"]),
    ] {
        object["metadata"]["annotations"] = json!({"piecework.dev/zzz": "1"});
        let errors =
            validate_create(kinds::by_kind(api_version, kind).unwrap(), &object, EXTRA_RULES);
        assert_eq!(Vec::from_iter(errors.iter().map(|error| &*error.path)), expected, "{kind}");
    }
}

#[test]
fn never_panics() {
    let values = json!([null, 0, "", [], {}, [{}], [null, 1], {"a": null}]);
    let base = fixtures::job();
    for pointer in ["/spec", "/metadata", "/status", "/spec/template", "/spec/selector"] {
        for value in values.as_array().unwrap() {
            let mut object = base.clone();
            *pointer.split('/').skip(1).fold(&mut object, |at, name| &mut at[name]) = value.clone();
            for kind in kinds::kinds() {
                validate_create(kind, &object, EXTRA_RULES);
                validate_update(kind, &object, &base, EXTRA_RULES);
                validate_update(kind, &base, &object, EXTRA_RULES);
                validate_status_update(kind, &object, &base, EXTRA_RULES);
            }
        }
    }
}
