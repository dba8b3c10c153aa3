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
        json!(format_elapsed(job, now)),
        build_age_cell(job, now),
        json!(names),
        json!(images),
        json!(selector.map_or_else(|| NONE.to_owned(), |s| s.to_string())),
    ]
}

/// A command is described as in the batch commands, and a manifest as on Kubernetes.
fn is_command(job: &Value) -> bool {
    job["metadata"]["annotations"]["piecework.dev/command"] == "true"
}

fn find_condition<'a>(job: &'a Value, kind: &str) -> Option<&'a Value> {
    let list = job["status"]["conditions"].as_array()?;
    list.iter().find(|c| c["type"] == kind && c["status"] == "True")
}

/// Returns the first status that applies, in order of precedence.
fn format_status(job: &Value) -> &'static str {
    let has_condition = |kind: &str| find_condition(job, kind).is_some();
    if has_condition("Complete") {
        "Complete"
    } else if let Some(failure) = find_condition(job, "Failed") {
        if is_command(job) && failure["reason"] == "Cancelled" { "Cancelled" } else { "Failed" }
    } else if meta::is_deleting(job) {
        "Terminating"
    } else if has_condition("Suspended") {
        "Suspended"
    } else if has_condition("FailureTarget") {
        "FailureTarget"
    } else if has_condition("SuccessCriteriaMet") {
        "SuccessCriteriaMet"
    } else if is_command(job) && job["status"]["ready"].as_i64().unwrap_or(0) == 0 {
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

fn format_elapsed(job: &Value, now: Timestamp) -> String {
    let Some(start) = parse_time(&job["status"]["startTime"]) else { return String::new() };
    let end = match find_condition(job, "Failed") {
        Some(failure) if is_command(job) => &failure["lastTransitionTime"],
        _ => &job["status"]["completionTime"],
    };
    duration::format_human(seconds_between(start, parse_time(end).unwrap_or(now)))
}
