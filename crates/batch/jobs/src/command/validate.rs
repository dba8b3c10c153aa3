//! Checks a generated Job with the API server's rules, before any server is involved.

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use piecework_api::{
    decode::{FieldValidation, decode_object},
    defaults, kinds, strategy, validation,
};
use piecework_batch_api::validation::EXTRA_RULES;
use piecework_client::untyped::Failure;
use piecework_codec::Codec;
use serde_json::Value;

use crate::object::fields::encode;

/// Validates `job` as if it were being created.
///
/// # Errors
///
/// Returns one failure for each invalid field.
pub fn validate(job: &Job) -> Result<(), Failure> {
    validate_as("Job", job)
}

/// Like [`validate`], for a Job or CronJob.
pub(super) fn validate_as(kind: &str, job: &impl Codec) -> Result<(), Failure> {
    validate_object(kind, encode(job)?)
}

/// Says what is wrong with an object that cannot be read as a Job.
pub(crate) fn explain_malformed(job: Value) -> Failure {
    validate_object("Job", job).err().unwrap_or_else(|| Failure::usage("the Job is malformed"))
}

fn validate_object(kind: &str, mut job: Value) -> Result<(), Failure> {
    let Some(kind) = kinds::by_kind("batch/v1", kind) else { return Ok(()) };
    // The server would assign these.
    job["metadata"]["namespace"] = "default".into();
    job["metadata"]["uid"] = "0".into();
    let job = piecework_json::to_value(job).map_err(|error| Failure::usage(error.to_string()))?;
    let mut job = decode_object(kind, job, Vec::new(), FieldValidation::Strict)
        .map_err(|status| Failure::usage(status.message))?
        .object;
    defaults::apply(kind, &mut job);
    strategy::prepare_create(kind, &mut job, Timestamp::UNIX_EPOCH);
    let errors = validation::validate_create(kind, &job, EXTRA_RULES);
    Failure::combine(errors.iter().map(|error| Failure::usage(error.to_string())).collect())
}
