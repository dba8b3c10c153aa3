//! Validates the back-off annotations of a Job or a CronJob's Job template
//! (`crate::backoff_curve`).

use piecework_json::Value;

use crate::{
    backoff_curve::{BASE_ANNOTATION, CAP_ANNOTATION, INVALID_DELAY_MESSAGE, parse_delay},
    status::FieldError,
};

/// Checks that the back-off annotations are positive durations.
pub fn validate_annotations(metadata: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for name in [BASE_ANNOTATION, CAP_ANNOTATION] {
        if let Some(text) = metadata["annotations"][name].as_str()
            && parse_delay(text).is_none()
        {
            errors.push(FieldError::invalid(
                format!("{path}.annotations[{name}]"),
                text,
                INVALID_DELAY_MESSAGE,
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use piecework_json::{Value, json};

    use crate::{
        kinds,
        validation::{fixtures, validate_create, validate_update},
    };

    fn messages(errors: Vec<crate::status::FieldError>) -> Vec<String> {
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
            (
                json!({"piecework.dev/backoff-base": "10s", "piecework.dev/backoff-cap": "1s"}),
                vec![],
            ),
            (json!({"piecework.dev/backoff-base": "soon"}), vec![base("soon")]),
            (
                json!({"piecework.dev/backoff-base": "", "piecework.dev/backoff-cap": "0s"}),
                vec![base(""), cap("0s")],
            ),
            (json!({"example.com/backoff-cap": "soon"}), vec![]),
        ];
        for (annotations, expected) in rows {
            assert_eq!(
                messages(validate_create(kind, &job(annotations.clone()))),
                expected,
                "create {annotations}"
            );
            assert_eq!(
                messages(validate_update(kind, &job(annotations.clone()), &job(json!({})))),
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
        assert_eq!(messages(validate_create(kind, &cron_job)), [expected]);
        cron_job["spec"]["jobTemplate"]["metadata"]["annotations"] =
            json!({"piecework.dev/backoff-cap": "6m"});
        assert_eq!(messages(validate_create(kind, &cron_job)), [""; 0]);
    }
}
