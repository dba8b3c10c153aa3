//! Table output for Jobs (spec/jobs.md 10.1).

use jiff::Timestamp;
use piecework_api::{duration, meta, selector::LabelSelector};
use piecework_json::{Value, json};

use super::{
    AGE, CONTAINERS, Column, IMAGES, NAME, NONE, build_age_cell, format_containers, parse_time,
    seconds_between,
};

pub(super) const SELECTOR: Column =
    ("Selector", "string", true, "io.k8s.api.batch.v1.JobSpec#selector");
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

pub(super) fn build_cells(job: &Value, now: Timestamp) -> Vec<Value> {
    let (names, images) = format_containers(&job["spec"]["template"]["spec"]);
    let selector = LabelSelector::from_object(&job["spec"]["selector"])
        .ok()
        .filter(|s| !s.is_empty() && !job["spec"]["selector"].is_null());
    vec![
        json!(meta::name(job)),
        json!(format_status(job)),
        json!(format_completions(job)),
        json!(format_elapsed(&job["status"], now)),
        build_age_cell(job, now),
        json!(names),
        json!(images),
        json!(selector.map_or_else(|| NONE.to_owned(), |s| s.to_string())),
    ]
}

/// Returns the first status that applies, in order of precedence.
fn format_status(job: &Value) -> &'static str {
    let find_condition = |kind: &str| {
        let list = job["status"]["conditions"].as_array()?;
        list.iter().find(|c| c["type"] == kind && c["status"] == "True")
    };
    let has_condition = |kind: &str| find_condition(kind).is_some();
    // A command has the words of the batch commands, while a manifest keeps those of Kubernetes.
    let is_command = job["metadata"]["annotations"]["piecework.dev/command"] == "true";
    if has_condition("Complete") {
        "Complete"
    } else if let Some(failure) = find_condition("Failed") {
        if is_command && failure["reason"] == "Cancelled" { "Cancelled" } else { "Failed" }
    } else if meta::is_deleting(job) {
        "Terminating"
    } else if has_condition("Suspended") {
        "Suspended"
    } else if has_condition("FailureTarget") {
        "FailureTarget"
    } else if has_condition("SuccessCriteriaMet") {
        "SuccessCriteriaMet"
    } else if is_command && job["status"]["ready"].as_i64().unwrap_or(0) == 0 {
        "Waiting"
    } else {
        "Running"
    }
}

fn format_completions(job: &Value) -> String {
    let succeeded = job["status"]["succeeded"].as_i64().unwrap_or(0);
    match (job["spec"]["completions"].as_i64(), job["spec"]["parallelism"].as_i64().unwrap_or(0)) {
        (Some(total), _) => format!("{succeeded}/{total}"),
        (None, parallelism) if parallelism > 1 => format!("{succeeded}/1 of {parallelism}"),
        (None, _) => format!("{succeeded}/1"),
    }
}

fn format_elapsed(status: &Value, now: Timestamp) -> String {
    let Some(start) = parse_time(&status["startTime"]) else { return String::new() };
    duration::format_human(seconds_between(
        start,
        parse_time(&status["completionTime"]).unwrap_or(now),
    ))
}
