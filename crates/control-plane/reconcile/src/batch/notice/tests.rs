//! Tests which Jobs get a notice, and that none gets two.
#![allow(clippy::unwrap_used)]

use piecework_batch_api::extensions::ON_FAILURE_ANNOTATION;

use super::*;
use crate::ttl::{self, TtlDecision};

const NOW: Timestamp = Timestamp::UNIX_EPOCH;

fn build_notice() -> Notice {
    Notice { command: "mail $USER".into(), directory: "/home".into(), ..Notice::default() }
}

fn build_finished_job(outcome: &str, reason: &str) -> Job {
    let condition =
        json!({"type": outcome, "status": "True", "reason": reason, "lastTransitionTime": NOW});
    piecework_codec::from_value(json!({
        "metadata": {
            "name": "backup",
            "uid": "1",
            "annotations": {ON_FAILURE_ANNOTATION: build_notice().encode()},
            "finalizers": [NOTICE_FINALIZER],
        },
        "spec": {"ttlSecondsAfterFinished": 0, "template": {}},
        "status": {"conditions": [condition]},
    }))
    .unwrap()
}

fn record(job: &mut Job, state: &NoticeState) {
    let condition = build_condition(job, state, NOW);
    let conditions = job.status.as_mut().unwrap().conditions.as_mut().unwrap();
    conditions.truncate(1);
    conditions.push(condition);
}

#[test]
fn only_failures_get_a_notice() {
    let create = NoticeAction::Create(build_notice());
    for (outcome, reason, expected) in [
        (FAILED, "BackoffLimitExceeded", &create),
        (FAILED, "DependencyFailed", &create),
        (FAILED, CANCELLED, &NoticeAction::RemoveFinalizer),
        (COMPLETE, "CompletionsReached", &NoticeAction::RemoveFinalizer),
    ] {
        let mut job = build_finished_job(outcome, reason);
        assert_eq!(decide(&job, None).as_ref(), Some(expected), "{reason}");
        job.metadata.finalizers = None;
        assert_eq!(decide(&job, None), None, "{reason}");
    }
}

#[test]
fn deletion_waits_only_for_failed_jobs_that_keep_their_dependents() {
    let mut job = build_finished_job(FAILED, "BackoffLimitExceeded");
    job.metadata.deletion_timestamp = Some(Time(NOW));
    assert!(matches!(decide(&job, None), Some(NoticeAction::Create(_))));
    let unfinished = Job { status: None, ..job.clone() };
    assert_eq!(decide(&unfinished, None), Some(NoticeAction::RemoveFinalizer));
    job.metadata.finalizers.as_mut().unwrap().push(FOREGROUND_FINALIZER.into());
    assert_eq!(decide(&job, None), Some(NoticeAction::RemoveFinalizer));
}

#[test]
fn notice_is_created_once_and_holds_its_job() {
    let mut job = build_finished_job(FAILED, "BackoffLimitExceeded");
    let mut own: Job = piecework_codec::from_value(build_job(&job, &build_notice(), "")).unwrap();
    let recorded = |state| Some(NoticeAction::Record(state));
    assert_eq!(decide(&job, Some(&own)), recorded(NoticeState::Running));
    let foreign = decide(&job, Some(&Job::default()));
    assert!(matches!(foreign, Some(NoticeAction::Record(NoticeState::Refused(_)))));

    record(&mut job, &NoticeState::Running);
    assert_eq!(decide(&job, Some(&own)), None);
    assert_eq!(ttl::decide(&job, None, Timestamp::MAX), TtlDecision::Keep);
    assert_eq!(decide(&job, None), recorded(NoticeState::Deleted));
    for (outcome, state) in [(COMPLETE, NoticeState::Delivered), (FAILED, NoticeState::Failed)] {
        own.status = build_finished_job(outcome, "").status;
        assert_eq!(decide(&job, Some(&own)), recorded(state));
    }

    record(&mut job, &NoticeState::Failed);
    assert_eq!(decide(&job, None), Some(NoticeAction::RemoveFinalizer));
    job.metadata.finalizers = None;
    assert!(matches!(ttl::decide(&job, None, Timestamp::MAX), TtlDecision::Delete { .. }));
}

#[test]
fn names_are_valid_and_differ_between_executions() {
    let mut job = build_finished_job(FAILED, "");
    job.metadata.name = Some(format!("{}.{}", "a".repeat(49), "b".repeat(13)));
    let first = format_name(&job);
    assert_eq!(names::validate_dns_label(&first), Vec::<String>::new());
    job.metadata.uid = Some("2".into());
    assert_ne!(format_name(&job), first);
}
