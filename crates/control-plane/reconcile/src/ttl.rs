//! Applies `ttlSecondsAfterFinished` to finished Jobs, whatever owns or manages them
//! (spec/jobs.md 6; "TTL mechanism for finished Jobs" on the Jobs page).

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{Job, JobCondition};
use piecework_batch_api::extensions::{JobExtensions, NOTICE_FINALIZER};

use crate::{
    job::conditions::{self, COMPLETE, FAILED},
    ownership,
};

/// No TTL deletes a Job sooner after its `creationTimestamp`, so that `kubectl wait` can find it.
/// This guarantees two seconds, because the timestamp is rounded down to a whole second.
pub const MINIMUM_JOB_AGE: SignedDuration = SignedDuration::from_secs(3);

/// The result of checking a Job's TTL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TtlDecision {
    /// No TTL, not finished, waiting for its notice, or being deleted already.
    Keep,
    /// The TTL expires at this time. A finish time in the future (clock skew) only delays it.
    RequeueAt(Timestamp),
    /// The TTL expired at `since`.
    Delete { since: Timestamp },
    /// The terminal condition has no timestamp, so the Job is kept.
    MissingFinishTime,
}

/// Returns the annotated TTL for this outcome (spec/extensions.md), or else the one in the spec.
pub(crate) fn select_ttl(job: &Job, succeeded: bool) -> Option<SignedDuration> {
    let extensions = JobExtensions::from_job(job);
    let annotated =
        if succeeded { extensions.ttl_after_success } else { extensions.ttl_after_failure };
    let seconds = job.spec.as_ref().and_then(|spec| spec.ttl_seconds_after_finished);
    annotated.or(seconds.map(|seconds| SignedDuration::from_secs(seconds.max(0).into())))
}

/// Returns the condition with which the Job has finished.
pub(crate) fn find_end(job: &Job) -> Option<&JobCondition> {
    let status = job.status.as_ref()?;
    conditions::find_true(status, COMPLETE).or_else(|| conditions::find_true(status, FAILED))
}

/// Checks whether the Job's TTL, or else the `default` one, has expired at `now`.
pub fn decide(job: &Job, default: Option<SignedDuration>, now: Timestamp) -> TtlDecision {
    let Some(terminal) = find_end(job).filter(|_| job.metadata.deletion_timestamp.is_none()) else {
        return TtlDecision::Keep;
    };
    // The deletion would take the notice and its Secret first.
    if ownership::has_finalizer(&job.metadata, NOTICE_FINALIZER) {
        return TtlDecision::Keep;
    }
    let Some(ttl) = select_ttl(job, terminal.type_ == COMPLETE).or(default) else {
        return TtlDecision::Keep;
    };
    let Some(finished) = &terminal.last_transition_time else {
        return TtlDecision::MissingFinishTime;
    };
    let expiry = finished.0.saturating_add(ttl).unwrap_or(Timestamp::MAX);
    // A creation after the end means that a clock was set back, which must not keep the Job for
    // long.
    let created = job
        .metadata
        .creation_timestamp
        .as_ref()
        .map_or(Timestamp::MIN, |created| created.0.min(finished.0));
    let expiry = expiry.max(created.saturating_add(MINIMUM_JOB_AGE).unwrap_or(Timestamp::MAX));
    if expiry > now {
        TtlDecision::RequeueAt(expiry)
    } else {
        TtlDecision::Delete { since: expiry }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::{
        api::batch::v1::{JobSpec, JobStatus},
        apimachinery::pkg::apis::meta::v1::{OwnerReference, Time},
    };

    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap_or_default()
    }

    fn condition(type_: &str, value: &str, second: Option<i64>) -> JobCondition {
        let last_transition_time = second.map(|second| Time(at(second)));
        JobCondition {
            type_: type_.into(),
            status: value.into(),
            last_transition_time,
            ..JobCondition::default()
        }
    }

    fn job(ttl: Option<i32>, conditions: Vec<JobCondition>) -> Job {
        Job {
            spec: Some(JobSpec { ttl_seconds_after_finished: ttl, ..JobSpec::default() }),
            status: Some(JobStatus { conditions: Some(conditions), ..JobStatus::default() }),
            ..Job::default()
        }
    }

    #[test]
    fn decisions() {
        use TtlDecision::{Delete, Keep, MissingFinishTime, RequeueAt};
        let delete = |second| Delete { since: at(second) };
        // (ttl, type and status of the condition, its time, now, decision)
        let rows = [
            (None, "Complete", "True", Some(1000), 9999, Keep),
            (Some(100), "Complete", "True", Some(1000), 1000, RequeueAt(at(1100))),
            (Some(100), "Complete", "True", Some(1000), 1099, RequeueAt(at(1100))),
            (Some(100), "Complete", "True", Some(1000), 1100, delete(1100)),
            (Some(100), "Failed", "True", Some(1000), 1101, delete(1100)),
            (Some(0), "Complete", "True", Some(1000), 1000, delete(1000)),
            (Some(0), "Failed", "True", Some(1000), 1001, delete(1000)),
            // Only `Complete` and `Failed` are terminal.
            (Some(0), "Complete", "False", Some(1000), 2000, Keep),
            (Some(0), "SuccessCriteriaMet", "True", Some(1000), 2000, Keep),
            (Some(0), "FailureTarget", "True", Some(1000), 2000, Keep),
            (Some(0), "Suspended", "True", Some(1000), 2000, Keep),
            // Clock skew: finished an hour from now.
            (Some(0), "Complete", "True", Some(4600), 1000, RequeueAt(at(4600))),
            (Some(10), "Complete", "True", Some(4600), 1000, RequeueAt(at(4610))),
            (
                Some(i32::MAX),
                "Complete",
                "True",
                Some(1000),
                2000,
                RequeueAt(at(1000 + i64::from(i32::MAX))),
            ),
            (Some(0), "Complete", "True", None, 2000, MissingFinishTime),
        ];
        for (ttl, type_, value, time, now, decision) in rows {
            let job = job(ttl, vec![condition(type_, value, time)]);
            assert_eq!(
                decide(&job, None, at(now)),
                decision,
                "{ttl:?} {type_}={value} at {time:?}, now {now}"
            );
        }
    }

    #[test]
    fn a_job_stays_for_two_seconds_after_its_creation() {
        // Created between 1000.0 and 1000.999: (TTL, finished, deleted)
        for (ttl, finished, deleted) in [
            (0, 1000, 1003),
            (1, 1000, 1003),
            (0, 1002, 1003),
            (0, 1004, 1004),
            (5, 1000, 1005),
            (0, 10, 13),
        ] {
            let mut job = job(Some(ttl), vec![condition("Complete", "True", Some(finished))]);
            job.metadata.creation_timestamp = Some(Time(at(1000)));
            assert_eq!(
                decide(&job, None, at(deleted - 1)),
                TtlDecision::RequeueAt(at(deleted)),
                "{ttl} {finished}"
            );
            assert_eq!(
                decide(&job, None, at(deleted)),
                TtlDecision::Delete { since: at(deleted) },
                "{ttl} {finished}"
            );
        }
    }

    #[test]
    fn ttl_starts_at_terminal_condition() {
        let job = job(
            Some(10),
            vec![
                condition("SuccessCriteriaMet", "True", Some(500)),
                condition("Complete", "True", Some(1000)),
            ],
        );
        assert_eq!(decide(&job, None, at(600)), TtlDecision::RequeueAt(at(1010)));
    }

    #[test]
    fn ignores_owners_and_skips_terminating_jobs() {
        let mut job = job(Some(0), vec![condition("Failed", "True", Some(1000))]);
        job.spec.get_or_insert_default().managed_by = Some("example.com/other".into());
        job.metadata.owner_references =
            Some(vec![OwnerReference { kind: "CronJob".into(), ..OwnerReference::default() }]);
        assert_eq!(decide(&job, None, at(1000)), TtlDecision::Delete { since: at(1000) });
        job.metadata.deletion_timestamp = Some(Time(at(1000)));
        assert_eq!(decide(&job, None, at(1000)), TtlDecision::Keep);
        assert_eq!(decide(&Job::default(), None, at(1000)), TtlDecision::Keep);
    }
}
