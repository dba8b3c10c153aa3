//! Paths and typed reads of Jobs and CronJobs, which need no discovery.

use k8s_openapi::api::batch::v1::Job;
use piecework_api::history::JobOutcome;
use piecework_client::path::escape;
use piecework_codec::Codec;
use serde_json::Value;

use crate::{client::ApiClient, error::Failure};

/// Returns the path of a namespace's Jobs.
pub fn jobs_path(namespace: &str) -> String {
    format!("/apis/batch/v1/namespaces/{}/jobs", escape(namespace))
}

/// Returns the path of a Job.
pub fn job_path(namespace: &str, name: &str) -> String {
    format!("{}/{}", jobs_path(namespace), escape(name))
}

/// Returns the path of a CronJob.
pub fn cron_job_path(namespace: &str, name: &str) -> String {
    format!("/apis/batch/v1/namespaces/{}/cronjobs/{}", escape(namespace), escape(name))
}

/// Returns the name in a `CRONJOB` argument: `NAME` or `cronjob/NAME`.
///
/// # Errors
///
/// Returns a message if the argument names another type or is malformed.
pub fn parse_cron_job(argument: &str) -> Result<String, String> {
    let (kind, name) = argument.split_once('/').unwrap_or(("cronjob", argument));
    let kind = kind.to_ascii_lowercase();
    let is_cron_job = matches!(kind.trim_end_matches(".batch"), "cronjob" | "cronjobs" | "cj");
    if !is_cron_job || !piecework_api::names::validate_dns_subdomain(name).is_empty() {
        return Err("expected NAME or cronjob/NAME".into());
    }
    Ok(name.to_owned())
}

/// Fetches a Job.
///
/// # Errors
///
/// Fails if the request fails.
pub async fn get_job(client: &ApiClient, namespace: &str, name: &str) -> Result<Job, Failure> {
    decode(&client.get(&job_path(namespace, name)).await?)
}

/// Converts a response to its Kubernetes type.
///
/// # Errors
///
/// Fails if it does not match the type.
pub fn decode<T: Codec>(object: &Value) -> Result<T, Failure> {
    piecework_codec::from_value(object)
        .map_err(|error| Failure::usage(format!("the server sent an invalid object: {error}")))
}

/// Returns `Complete` or `Failed` with that condition, or `None` if the Job has not finished.
pub fn find_outcome(job: &Value) -> Option<(JobOutcome, &Value)> {
    let conditions = job["status"]["conditions"].as_array()?.iter();
    conditions.filter(|condition| condition["status"] == "True").find_map(|condition| {
        match condition["type"].as_str()? {
            "Complete" => Some((JobOutcome::Complete, condition)),
            "Failed" => Some((JobOutcome::Failed, condition)),
            _ => None,
        }
    })
}
