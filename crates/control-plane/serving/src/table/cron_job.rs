//! Table output for CronJobs (spec/jobs.md 10.2).

use jiff::Timestamp;
use piecework_api::{meta, selector::LabelSelector};
use piecework_json::{Value, json};

use super::{
    AGE, CONTAINERS, Column, IMAGES, NAME, NONE, build_age_cell, format_age, format_containers,
    job::SELECTOR, text_or,
};

pub(super) const COLUMNS: &[Column] = &[
    NAME,
    ("Schedule", "string", false, "io.k8s.api.batch.v1.CronJobSpec#schedule"),
    ("Timezone", "string", false, "io.k8s.api.batch.v1.CronJobSpec#timeZone"),
    ("Suspend", "boolean", false, "io.k8s.api.batch.v1.CronJobSpec#suspend"),
    ("Active", "integer", false, "io.k8s.api.batch.v1.CronJobStatus#active"),
    ("Last Schedule", "string", false, "io.k8s.api.batch.v1.CronJobStatus#lastScheduleTime"),
    AGE,
    CONTAINERS,
    IMAGES,
    SELECTOR,
];

pub(super) fn build_cells(cron_job: &Value, now: Timestamp) -> Vec<Value> {
    let spec = &cron_job["spec"];
    let status = &cron_job["status"];
    let job = &spec["jobTemplate"]["spec"];
    let (names, images) = format_containers(&job["template"]["spec"]);
    let selector = LabelSelector::from_object(&job["selector"])
        .ok()
        .filter(|s| !s.is_empty() && !job["selector"].is_null());
    let last = &status["lastScheduleTime"];
    vec![
        json!(meta::name(cron_job)),
        json!(text_or(&spec["schedule"], NONE)),
        json!(text_or(&spec["timeZone"], NONE)),
        // Upstream prints a string although the column type is boolean (spec/api.md 5).
        json!(if spec["suspend"] == true { "True" } else { "False" }),
        json!(status["active"].as_array().map_or(0, Vec::len)),
        json!(if last.is_null() { NONE.to_owned() } else { format_age(last, now) }),
        build_age_cell(cron_job, now),
        json!(names),
        json!(images),
        json!(selector.map_or_else(|| NONE.to_owned(), |s| s.to_string())),
    ]
}
