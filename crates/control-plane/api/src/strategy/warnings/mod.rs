//! `Warning` headers for settings that are valid but likely unintended (spec/jobs.md 2.3).

mod core_kinds;
mod path_overlaps;
pub(crate) mod pod;
mod ports;
pub(super) mod security;

pub(crate) use core_kinds::{check_claim, check_secret, check_service, check_volume};
use piecework_json::Value;

use crate::{cron, meta, names, validation::meta::fields::list};

/// Above both limits an Indexed Job's progress may not fit its status (spec/jobs.md 2.3).
pub const TRACKABLE_COMPLETIONS: i64 = 100_000;
/// See [`TRACKABLE_COMPLETIONS`].
pub const TRACKABLE_PARALLELISM: i64 = 10_000;

/// Builds the warning for duplicate owner references with the given UIDs.
pub fn format_duplicate_owners(uids: &[String]) -> Option<String> {
    let list = uids.join(", ");
    (!uids.is_empty()).then(|| {
        format!(
            ".metadata.ownerReferences contains duplicate entries; \
             API server dedups owner references in 1.20+, and may reject such requests as early \
             as 1.24; please fix your requests; duplicate UID(s) observed: {list}"
        )
    })
}

/// Returns the warnings for a new Job.
pub fn check_job(job: &Value) -> Vec<String> {
    check_name(job).into_iter().chain(check_job_spec(&job["spec"], "spec")).collect()
}

/// Returns the warnings for a new CronJob.
pub fn check_cron_job(cron_job: &Value) -> Vec<String> {
    check_name(cron_job)
        .into_iter()
        .chain(check_job_spec(&cron_job["spec"]["jobTemplate"]["spec"], "spec.jobTemplate.spec"))
        .collect()
}

pub(crate) fn check_job_update(job: &Value, generation_changed: bool) -> Vec<String> {
    if generation_changed { check_job_spec(&job["spec"], "spec") } else { vec![] }
}

pub(crate) fn check_cron_job_update(cron_job: &Value, generation_changed: bool) -> Vec<String> {
    let spec = &cron_job["spec"]["jobTemplate"]["spec"];
    let mut warnings =
        if generation_changed { check_job_spec(spec, "spec.jobTemplate.spec") } else { vec![] };
    warnings.extend(check_schedule_zone(cron_job));
    warnings
}

pub(crate) fn check_workload(workload: &Value) -> Vec<String> {
    check_name(workload).into_iter().chain(check_workload_spec(&workload["spec"])).collect()
}

pub(crate) fn check_workload_update(workload: &Value, generation_changed: bool) -> Vec<String> {
    if generation_changed { check_workload_spec(&workload["spec"]) } else { vec![] }
}

fn check_workload_spec(spec: &Value) -> Vec<String> {
    let mut warnings = pod::check_template(&spec["template"], "spec.template.");
    // Only StatefulSets accept a negative limit.
    if spec["revisionHistoryLimit"].as_i64().is_some_and(|limit| limit < 0) {
        warnings.push("spec.revisionHistoryLimit: a negative limit keeps every revision".into());
    }
    warnings
}

pub(crate) fn check_pod_template(object: &Value) -> Vec<String> {
    pod::check_template(&object["template"], "template.")
}

pub(crate) fn check_pod_template_update(object: &Value, generation_changed: bool) -> Vec<String> {
    if generation_changed { check_pod_template(object) } else { vec![] }
}

/// Warns about a time zone prefix in a schedule, which only existing CronJobs may keep. The doubled
/// `spec.spec` matches upstream.
pub fn check_schedule_zone(cron_job: &Value) -> Option<String> {
    let zoned = cron_job["spec"]["schedule"].as_str().is_some_and(cron::mentions_zone);
    zoned.then(|| {
        "cannot use TZ or CRON_TZ in spec.spec.schedule, use timeZone instead, \
         see https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details"
            .into()
    })
}

fn check_name(object: &Value) -> Option<String> {
    let errors = names::validate_dns_label(meta::name(object));
    (!errors.is_empty()).then(|| {
        let detail = errors.join(" ");
        format!(
            "metadata.name: this is used in Pod names and hostnames, which can result in \
             surprising behavior; a DNS label is recommended: [{detail}]"
        )
    })
}

/// Returns the warnings for the Job spec at `path`, including its Pod template.
pub fn check_job_spec(spec: &Value, path: &str) -> Vec<String> {
    let is_above = |field: &str, limit: i64| spec[field].as_i64().is_some_and(|n| n > limit);
    let exceeds_limits = is_above("completions", TRACKABLE_COMPLETIONS)
        && is_above("parallelism", TRACKABLE_PARALLELISM);
    let untrackable = (exceeds_limits && spec["completionMode"] == "Indexed").then(|| {
        format!(
            "{path}: In Indexed Jobs with a number of completions higher than 10^5 and a \
             parallelism higher than 10^4, Kubernetes might not be able to track completedIndexes \
             when a big number of indexes fail"
        )
    });
    untrackable
        .into_iter()
        .chain(pod::check_template(&spec["template"], &format!("{path}.template.")))
        .collect()
}

/// Returns every container with its field path.
fn collect_containers<'a>(spec: &'a Value, path: &str) -> Vec<(&'a Value, String)> {
    let mut all_containers = vec![];
    for field in ["initContainers", "containers", "ephemeralContainers"] {
        all_containers.extend(
            list(spec, field)
                .iter()
                .enumerate()
                .map(|(index, container)| (container, format!("{path}.{field}[{index}]"))),
        );
    }
    all_containers
}
