//! Suspending and resuming (spec/jobs.md 4.11): the condition, the event, the clock of the deadline.
//!
//! In: spec.suspend and the status. Out: the changed status and what to tell. Never: deletes Pods (that is `manage`).

use super::conditions;
use jiff::Timestamp;
use k8s_openapi::{
    api::batch::v1::{JobSpec, JobStatus},
    apimachinery::pkg::apis::meta::v1::Time,
};
use piecework_api::time::whole_seconds;

pub fn suspended(spec: &JobSpec) -> bool {
    spec.suspend == Some(true)
}

/// Sets the Suspended condition; returns (reason, message) of the Event when it changed.
pub fn update(spec: &JobSpec, status: &mut JobStatus, now: Timestamp) -> Option<(&'static str, &'static str)> {
    if suspended(spec) {
        let changed = conditions::set(status, conditions::SUSPENDED, "True", "JobSuspended", "Job suspended", now);
        // Another controller may have suspended the Job and left this. Some API servers refuse to replace it when the Job goes on.
        status.start_time = None;
        return changed.then_some(("Suspended", "Job suspended"));
    }
    // Of a Job that was not suspended the start time may not change, whatever somebody has written into this condition.
    if conditions::holds(status, conditions::SUSPENDED).is_some() {
        conditions::set(status, conditions::SUSPENDED, "False", "JobResumed", "Job resumed", now);
        status.start_time = Some(Time(whole_seconds(now)));
        return Some(("Resumed", "Job resumed"));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_job_that_was_suspended_is_resumed() {
        for (value, is_resumed) in [("True", true), ("False", false), ("Unknown", false)] {
            let mut status = JobStatus::default();
            conditions::set(&mut status, conditions::SUSPENDED, value, "SomebodyElses", "", Timestamp::UNIX_EPOCH);
            let told = update(&JobSpec::default(), &mut status, Timestamp::UNIX_EPOCH);
            assert_eq!((told.is_some(), status.start_time.is_some()), (is_resumed, is_resumed), "{value}");
        }
    }

    /// Upstream's controller left the start time there, and API servers of 1.32 to 1.34 then refused the new one (its issue 134521).
    #[test]
    fn a_job_that_another_controller_suspended_loses_its_start_time() {
        let spec = JobSpec { suspend: Some(true), ..JobSpec::default() };
        let mut status = JobStatus { start_time: Some(Time(Timestamp::UNIX_EPOCH)), ..JobStatus::default() };
        conditions::set(&mut status, conditions::SUSPENDED, "True", "JobSuspended", "Job suspended", Timestamp::UNIX_EPOCH);
        assert_eq!(update(&spec, &mut status, Timestamp::UNIX_EPOCH), None, "that is no news");
        assert_eq!(status.start_time, None);
    }
}
