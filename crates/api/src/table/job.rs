//! Jobs: status, completions, duration (spec/jobs.md 10.1).
//!
//! In: a Job and the time. Out: its cells. Never: a guess about Pods (only the Job's own status counts).

use super::{AGE, CONTAINERS, Column, IMAGES, NAME, NONE, containers, created, instant, seconds};
use crate::{duration, meta, selector::LabelSelector};
use jiff::Timestamp;
use piecework_json::{Value, json};

pub(super) const SELECTOR: Column = ("Selector", "string", true, "io.k8s.api.batch.v1.JobSpec#selector");
pub(super) const COLUMNS: &[Column] = &[
    NAME,
    ("Status", "string", false, "Status of the job."),
    ("Completions", "string", false, "io.k8s.api.batch.v1.JobStatus#succeeded"),
    ("Duration", "string", false, "Time required to complete the job."),
    AGE,
    CONTAINERS,
    IMAGES,
    SELECTOR,
];

pub(super) fn cells(job: &Value, now: Timestamp) -> Vec<Value> {
    let (names, images) = containers(&job["spec"]["template"]["spec"]);
    let selector =
        LabelSelector::from_object(&job["spec"]["selector"]).ok().filter(|s| !s.is_empty() && !job["spec"]["selector"].is_null());
    vec![
        json!(meta::name(job)),
        json!(status(job)),
        json!(completions(job)),
        json!(elapsed(&job["status"], now)),
        created(job, now),
        json!(names),
        json!(images),
        json!(selector.map_or_else(|| NONE.to_owned(), |s| s.to_string())),
    ]
}

/// The first that holds.
fn status(job: &Value) -> &'static str {
    let is = |kind: &str| {
        job["status"]["conditions"].as_array().is_some_and(|list| list.iter().any(|c| c["type"] == kind && c["status"] == "True"))
    };
    if is("Complete") {
        "Complete"
    } else if is("Failed") {
        "Failed"
    } else if meta::deleting(job) {
        "Terminating"
    } else if is("Suspended") {
        "Suspended"
    } else if is("FailureTarget") {
        "FailureTarget"
    } else if is("SuccessCriteriaMet") {
        "SuccessCriteriaMet"
    } else {
        "Running"
    }
}

fn completions(job: &Value) -> String {
    let succeeded = job["status"]["succeeded"].as_i64().unwrap_or(0);
    match (job["spec"]["completions"].as_i64(), job["spec"]["parallelism"].as_i64().unwrap_or(0)) {
        (Some(wanted), _) => format!("{succeeded}/{wanted}"),
        (None, parallelism) if parallelism > 1 => format!("{succeeded}/1 of {parallelism}"),
        (None, _) => format!("{succeeded}/1"),
    }
}

fn elapsed(status: &Value, now: Timestamp) -> String {
    let Some(start) = instant(&status["startTime"]) else { return String::new() };
    duration::human(seconds(start, instant(&status["completionTime"]).unwrap_or(now)))
}
