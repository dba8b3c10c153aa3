//! Sets the server-owned fields of Jobs and CronJobs (spec/jobs.md 2.3, 2.4, 7.4).

use jiff::Timestamp;
use piecework_json::{Value, json};

use super::{
    CONTROLLER_UID_LABELS, JOB_NAME_LABELS, ensure_map, ensure_metadata, fill_conditions,
    set_annotation, time,
};
use crate::{
    cron::annotations::{DAYLIGHT_SAVING, DaylightSaving, SCHEDULE_CHANGED_AT},
    defaults, meta,
};

pub(crate) fn prepare_job(object: &mut Value, _now: Timestamp) {
    object["status"] = json!({});
    // With an empty spec, validation reports the individual missing fields.
    if !object["spec"].is_object() {
        object["spec"] = json!({});
    }
    if object["spec"]["manualSelector"] != true {
        generate_selector(object);
    }
    // An unlabelled Job inherits the generated labels, as it would on a later read
    // (spec/jobs.md 2.2, 4).
    defaults::apply_to_job(object);
}

pub(crate) fn prepare_job_status(new: &mut Value, _old: &Value) {
    fill_conditions(new, &json!({"lastProbeTime": null, "lastTransitionTime": null}));
}

/// Generates the template labels and selector of a Job without a manual selector
/// (spec/jobs.md 2.4).
fn generate_selector(job: &mut Value) {
    let name = meta::name(job).to_owned();
    let uid = meta::uid(job).to_owned();
    let Some(spec) = job.get_mut("spec").filter(|s| s.is_object()) else { return };
    if !spec["template"].is_object() {
        spec["template"] = json!({});
    }
    let labels = ensure_map(ensure_metadata(&mut spec["template"]), "labels");
    for (keys, value) in [(JOB_NAME_LABELS, &name), (CONTROLLER_UID_LABELS, &uid)] {
        for key in keys {
            labels.get_or_insert_with(key, || json!(value));
        }
    }
    if !spec["selector"].is_object() {
        spec["selector"] = json!({});
    }
    let selector = spec["selector"].as_object_mut().expect("initialized as an object above");
    ensure_map(selector, "matchLabels").get_or_insert_with(CONTROLLER_UID_LABELS[1], || json!(uid));
}

pub(crate) fn prepare_cron_job(object: &mut Value, _now: Timestamp) {
    object["status"] = json!({});
    set_annotation(object, SCHEDULE_CHANGED_AT, None);
}

/// Records when a CronJob's schedule, time zone or daylight saving policy changes
/// (spec/jobs.md 7.4).
///
/// The time is stored with the edit itself, so it is exact even if no controller is running. Any
/// other update keeps the stored value, whatever the client sends.
pub(crate) fn record_schedule_change(new: &mut Value, old: &Value, now: Timestamp) {
    let policy = |object: &Value| {
        DaylightSaving::parse(object["metadata"]["annotations"][DAYLIGHT_SAVING].as_str())
    };
    let changed =
        ["schedule", "timeZone"].into_iter().any(|field| new["spec"][field] != old["spec"][field])
            || policy(new) != policy(old);
    let changed_at = if changed {
        Some(json!(time(now)))
    } else {
        old["metadata"]["annotations"].get(SCHEDULE_CHANGED_AT).cloned()
    };
    set_annotation(new, SCHEDULE_CHANGED_AT, changed_at);
}
