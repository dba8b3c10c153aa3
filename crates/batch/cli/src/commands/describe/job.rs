//! Describes Jobs and CronJobs (spec/jobs.md 10.4, 10.5).

use piecework_jobs::object::fields::format_selector;
use serde_json::Value;

use super::{
    template,
    text::{Description, format_controller, format_elapsed, format_scalar, format_time, iter_list},
};

/// The list of completed indexes is truncated at the first comma after this many characters.
const MAX_INDEXES_LENGTH: usize = 50;

/// Writes a Job and its Pod template.
pub fn describe_job(job: &Value, out: &mut Description) {
    let metadata = &job["metadata"];
    let spec = &job["spec"];
    let status = &job["status"];
    out.write_field(0, "Name", format_scalar(&metadata["name"]));
    out.write_field(0, "Namespace", format_scalar(&metadata["namespace"]));
    if !spec["selector"].is_null() {
        let selector = format_selector(&spec["selector"]);
        out.write_field(0, "Selector", selector.as_deref().unwrap_or("<none>"));
    }
    out.write_map(0, "Labels", &metadata["labels"]);
    out.write_annotations(0, &metadata["annotations"]);
    if let Some(owner) = format_controller(job) {
        out.write_field(0, "Controlled By", owner);
    }
    write_if_set(out, "Parallelism", &spec["parallelism"]);
    out.write_field(0, "Completions", format_or_unset(&spec["completions"]));
    write_if_set(out, "Completion Mode", &spec["completionMode"]);
    write_if_set(out, "Suspend", &spec["suspend"]);
    write_if_set(out, "Backoff Limit", &spec["backoffLimit"]);
    write_if_set(out, "TTL Seconds After Finished", &spec["ttlSecondsAfterFinished"]);
    if !status["startTime"].is_null() {
        out.write_field(0, "Start Time", format_time(&status["startTime"]));
    }
    if !status["completionTime"].is_null() {
        out.write_field(0, "Completed At", format_time(&status["completionTime"]));
    }
    if let Some(duration) = format_elapsed(&status["startTime"], &status["completionTime"]) {
        out.write_field(0, "Duration", duration);
    }
    if let Some(seconds) = spec["activeDeadlineSeconds"].as_i64() {
        out.write_field(0, "Active Deadline Seconds", format!("{seconds}s"));
    }
    let count = |field: &str| status[field].as_i64().unwrap_or(0);
    let ready =
        status["ready"].as_i64().map(|ready| format!(" ({ready} Ready)")).unwrap_or_default();
    out.write_field(
        0,
        "Pods Statuses",
        format!(
            "{} Active{ready} / {} Succeeded / {} Failed",
            count("active"),
            count("succeeded"),
            count("failed")
        ),
    );
    if spec["completionMode"] == "Indexed" {
        out.write_field(
            0,
            "Completed Indexes",
            truncate_indexes(&format_scalar(&status["completedIndexes"])),
        );
    }
    template::describe_template(&spec["template"], out);
}

/// Writes a CronJob and its Pod template.
pub fn describe_cron_job(cron_job: &Value, out: &mut Description) {
    let metadata = &cron_job["metadata"];
    let spec = &cron_job["spec"];
    let status = &cron_job["status"];
    let job_spec = &spec["jobTemplate"]["spec"];
    out.write_field(0, "Name", format_scalar(&metadata["name"]));
    out.write_field(0, "Namespace", format_scalar(&metadata["namespace"]));
    out.write_map(0, "Labels", &metadata["labels"]);
    out.write_annotations(0, &metadata["annotations"]);
    out.write_field(0, "Schedule", format_scalar(&spec["schedule"]));
    out.write_field(0, "Concurrency Policy", format_scalar(&spec["concurrencyPolicy"]));
    out.write_field(0, "Suspend", if spec["suspend"] == true { "True" } else { "False" });
    out.write_field(0, "Time Zone", format_or_unset(&spec["timeZone"]));
    out.write_field(
        0,
        "Successful Job History Limit",
        format_or_unset(&spec["successfulJobsHistoryLimit"]),
    );
    out.write_field(
        0,
        "Failed Job History Limit",
        format_or_unset(&spec["failedJobsHistoryLimit"]),
    );
    let deadline =
        spec["startingDeadlineSeconds"].as_i64().map_or("<unset>".to_string(), |s| format!("{s}s"));
    out.write_field(0, "Starting Deadline Seconds", deadline);
    let selector = format_selector(&job_spec["selector"]);
    out.write_field(0, "Selector", selector.as_deref().unwrap_or("<unset>"));
    out.write_field(0, "Parallelism", format_or_unset(&job_spec["parallelism"]));
    out.write_field(0, "Completions", format_or_unset(&job_spec["completions"]));
    if let Some(seconds) = job_spec["activeDeadlineSeconds"].as_i64() {
        out.write_field(0, "Active Deadline Seconds", format!("{seconds}s"));
    }
    template::describe_template(&job_spec["template"], out);
    let last = status.get("lastScheduleTime").filter(|time| !time.is_null());
    out.write_field(0, "Last Schedule Time", last.map_or("<unset>".into(), format_time));
    let active: Vec<String> =
        iter_list(&status["active"]).map(|reference| format_scalar(&reference["name"])).collect();
    out.write_field(
        0,
        "Active Jobs",
        if active.is_empty() { "<none>".into() } else { active.join(", ") },
    );
}

fn write_if_set(out: &mut Description, name: &str, value: &Value) {
    if !value.is_null() {
        out.write_field(0, name, format_scalar(value));
    }
}

fn format_or_unset(value: &Value) -> String {
    if value.is_null() { "<unset>".into() } else { format_scalar(value) }
}

fn truncate_indexes(indexes: &str) -> String {
    if indexes.is_empty() {
        return "<none>".into();
    }
    let comma =
        indexes.char_indices().position(|(index, c)| index >= MAX_INDEXES_LENGTH && c == ',');
    match comma {
        Some(index) => format!("{},...", &indexes[..index]),
        None => indexes.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncates_indexes_at_comma() {
        let long = (0..40).map(|n| (n * 2).to_string()).collect::<Vec<_>>().join(",");
        let truncated = truncate_indexes(&long);
        assert!(
            truncated.ends_with(",...")
                && truncated.len() < 60
                && long.starts_with(truncated.trim_end_matches("...").trim_end_matches(',')),
            "{truncated}"
        );
        for (input, expected) in [("", "<none>"), ("0-4,7", "0-4,7")] {
            assert_eq!(truncate_indexes(input), expected);
        }
    }
}
