//! Updates a Job's condition and start time on suspend and resume (spec/jobs.md 4.11). Pods are
//! deleted by `scaling`.

use jiff::Timestamp;
use k8s_openapi::{
    api::batch::v1::{JobSpec, JobStatus},
    apimachinery::pkg::apis::meta::v1::Time,
};
use piecework_api::time::truncate_to_seconds;

use super::conditions;

/// Returns whether `spec.suspend` is true.
pub fn is_suspended(spec: &JobSpec) -> bool {
    spec.suspend == Some(true)
}

/// Updates the `Suspended` condition and the start time. If the condition changed, returns the
/// reason and message of the Event to emit.
pub fn update(
    spec: &JobSpec,
    status: &mut JobStatus,
    now: Timestamp,
) -> Option<(&'static str, &'static str)> {
    if is_suspended(spec) {
        let changed = conditions::set(
            status,
            conditions::SUSPENDED,
            "True",
            "JobSuspended",
            "Job suspended",
            now,
        );
        // Another controller may have left the start time set. Some API servers reject replacing it
        // on resume.
        status.start_time = None;
        return changed.then_some(("Suspended", "Job suspended"));
    }
    // The start time may only change if the condition was `True`.
    if conditions::find_true(status, conditions::SUSPENDED).is_some() {
        conditions::set(status, conditions::SUSPENDED, "False", "JobResumed", "Job resumed", now);
        status.start_time = Some(Time(truncate_to_seconds(now)));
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
            conditions::set(
                &mut status,
                conditions::SUSPENDED,
                value,
                "OtherReason",
                "",
                Timestamp::UNIX_EPOCH,
            );
            let event = update(&JobSpec::default(), &mut status, Timestamp::UNIX_EPOCH);
            assert_eq!(
                (event.is_some(), status.start_time.is_some()),
                (is_resumed, is_resumed),
                "{value}"
            );
        }
    }

    /// Upstream's controller kept the start time, and API servers 1.32 to 1.34 then rejected the
    /// new one (Kubernetes issue 134521).
    #[test]
    fn a_job_that_another_controller_suspended_loses_its_start_time() {
        let spec = JobSpec { suspend: Some(true), ..JobSpec::default() };
        let mut status =
            JobStatus { start_time: Some(Time(Timestamp::UNIX_EPOCH)), ..JobStatus::default() };
        conditions::set(
            &mut status,
            conditions::SUSPENDED,
            "True",
            "JobSuspended",
            "Job suspended",
            Timestamp::UNIX_EPOCH,
        );
        assert_eq!(
            update(&spec, &mut status, Timestamp::UNIX_EPOCH),
            None,
            "an unchanged condition emits no Event"
        );
        assert_eq!(status.start_time, None);
    }
}
