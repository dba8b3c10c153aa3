//! Valid objects and helpers for validation tests.
#![allow(clippy::unwrap_used)]

use piecework_json::{Value, json};

use crate::{defaults, kinds::by_kind, strategy};

/// Returns the example Job from the Jobs page, as the API server would store it.
pub(crate) fn job() -> Value {
    prepare(
        "batch/v1",
        "Job",
        json!({
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": {"name": "pi", "namespace": "default", "uid": "U"},
            "spec": {
                "backoffLimit": 4,
                "template": {
                    "spec": {
                        "restartPolicy": "Never",
                        "containers": [{
                            "name": "pi",
                            "image": "perl",
                            "command": ["perl", "-Mbignum=bpi", "-wle", "print bpi(2000)"],
                        }],
                    },
                },
            },
        }),
    )
}

/// Returns a CronJob that runs every minute, as the API server would store it.
pub(crate) fn cron_job() -> Value {
    prepare(
        "batch/v1",
        "CronJob",
        json!({
            "apiVersion": "batch/v1",
            "kind": "CronJob",
            "metadata": {"name": "hello", "namespace": "default", "uid": "U"},
            "spec": {
                "schedule": "* * * * *",
                "jobTemplate": {
                    "spec": {
                        "template": {
                            "spec": {
                                "restartPolicy": "OnFailure",
                                "containers": [{
                                    "name": "hello",
                                    "image": "busybox:1.28",
                                    "command": ["date"],
                                }],
                            },
                        },
                    },
                },
            },
        }),
    )
}

/// Returns a minimal standalone Pod.
pub(crate) fn pod() -> Value {
    prepare(
        "v1",
        "Pod",
        json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": "p", "namespace": "default", "uid": "U"},
            "spec": {"containers": [{"name": "c", "image": "busybox:1"}]},
        }),
    )
}

/// Defaults and prepares an object as a create would.
pub(crate) fn prepare(api_version: &str, kind: &str, mut object: Value) -> Value {
    let kind = by_kind(api_version, kind).unwrap();
    defaults::apply(kind, &mut object);
    strategy::prepare_create(kind, &mut object, "2026-11-23T17:00:00Z".parse().unwrap());
    object
}

/// Replaces the values at the given JSON pointers. Null removes a field.
pub(crate) fn with_changes(mut object: Value, changes: &[(&str, Value)]) -> Value {
    for (pointer, value) in changes {
        let (parent, field) = pointer.rsplit_once('/').unwrap();
        let parent = parent.split('/').skip(1).fold(&mut object, |current, name| {
            match name.parse::<usize>() {
                Ok(index) if current.is_array() => &mut current[index],
                _ => &mut current[name],
            }
        });
        if value.is_null() {
            parent.as_object_mut().map(|map| map.remove(field));
        } else {
            parent[field] = value.clone();
        }
    }
    object
}

/// Renders errors as strings.
pub(crate) fn error_strings(errors: Vec<crate::status::FieldError>) -> Vec<String> {
    errors.iter().map(ToString::to_string).collect()
}

/// Asserts that the errors match the expected prefixes one to one.
pub(crate) fn assert_errors(actual: Vec<String>, expected: &[&str], case: &str) {
    let matches = actual.len() == expected.len()
        && actual.iter().zip(expected).all(|(f, e)| f.starts_with(e));
    assert!(matches, "{case}\nfound {actual:#?}\nexpected {expected:#?}");
}
