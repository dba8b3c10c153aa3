//! Job conditions: reading, appending, replacing in place (spec/jobs.md 3.2).
//!
//! In: a status. Out: a status with one condition changed, or answers about it. Never: removes a condition, touches one of somebody else.

use jiff::Timestamp;
use k8s_openapi::{
    api::batch::v1::{Job, JobCondition, JobStatus},
    apimachinery::pkg::apis::meta::v1::Time,
};
use piecework_api::time::whole_seconds;

pub const COMPLETE: &str = "Complete";
pub const FAILED: &str = "Failed";
pub const SUCCESS_CRITERIA_MET: &str = "SuccessCriteriaMet";
pub const FAILURE_TARGET: &str = "FailureTarget";
pub const SUSPENDED: &str = "Suspended";

/// The condition of this type, if it is True.
pub fn holds<'a>(status: &'a JobStatus, type_: &str) -> Option<&'a JobCondition> {
    status.conditions.iter().flatten().find(|condition| condition.type_ == type_ && condition.status == "True")
}

/// `Complete` or `Failed` is True.
pub fn finished(job: &Job) -> bool {
    job.status.as_ref().is_some_and(|status| holds(status, COMPLETE).or_else(|| holds(status, FAILED)).is_some())
}

/// Appends or replaces in place; unchanged when status, reason and message are the same.
pub fn set(status: &mut JobStatus, type_: &str, value: &str, reason: &str, message: &str, now: Timestamp) -> bool {
    let conditions = status.conditions.get_or_insert_default();
    let time = Some(Time(whole_seconds(now)));
    // As the API server keeps it.
    let stored = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let new = JobCondition {
        type_: type_.to_owned(),
        status: value.to_owned(),
        reason: stored(reason),
        message: stored(message),
        last_probe_time: time.clone(),
        last_transition_time: time,
    };
    match conditions.iter_mut().find(|condition| condition.type_ == type_) {
        Some(old) if old.status == new.status && old.reason == new.reason && old.message == new.message => false,
        Some(old) => {
            *old = new;
            true
        }
        None => {
            conditions.push(new);
            true
        }
    }
}
