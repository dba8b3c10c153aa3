//! Valid objects for validation tests, as the API server would store them.

use jiff::Timestamp;
use piecework_api::{defaults, kinds, strategy};
use piecework_json::{Value, json};

pub(crate) fn job() -> Value {
    prepare("Job", build_job_spec())
}

pub(crate) fn cron_job() -> Value {
    prepare("CronJob", json!({"schedule": "* * * * *", "jobTemplate": {"spec": build_job_spec()}}))
}

fn build_job_spec() -> Value {
    let containers = json!([{"name": "pi", "image": "perl"}]);
    json!({"template": {"spec": {"restartPolicy": "Never", "containers": containers}}})
}

fn prepare(kind: &str, spec: Value) -> Value {
    let metadata = json!({"name": "pi", "namespace": "default", "uid": "U"});
    let mut object =
        json!({"apiVersion": "batch/v1", "kind": kind, "metadata": metadata, "spec": spec});
    let kind = kinds::by_kind("batch/v1", kind).unwrap();
    defaults::apply(kind, &mut object);
    strategy::prepare_create(kind, &mut object, Timestamp::UNIX_EPOCH);
    object
}
