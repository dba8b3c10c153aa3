//! Each law catches the history that breaks it, and passes the one that keeps it.
//!
//! In: short histories of one Job and its Pod. Out: assertions. Never: a component of the product.
#![allow(clippy::unwrap_used)]

use piecework_store::{Change, Entry};
use serde_json::{Value, json};

use super::*;

/// A history, written change by change.
#[derive(Default)]
struct History {
    audit: Audit,
    revision: u64,
}

fn pod(phase: &str, tracked: bool, deleting: bool) -> Value {
    let mut pod = json!({"metadata": {"name": "p", "uid": "pod", "ownerReferences": [{"kind": "Job", "uid": "job", "controller": true}]},
        "status": {"phase": phase}});
    if tracked {
        pod["metadata"]["finalizers"] = json!(["batch.kubernetes.io/job-tracking"]);
    }
    if deleting {
        pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    }
    pod
}

fn job(status: Value) -> Value {
    json!({"metadata": {"name": "j", "uid": "job"}, "spec": {"parallelism": 1, "completions": 1}, "status": status})
}

fn conditions(names: &[&str]) -> Value {
    names.iter().map(|name| json!({"type": name, "status": "True", "reason": "BackoffLimitExceeded"})).collect()
}

const POD: &str = "/core/pods/default/p";
const JOB: &str = "/batch/jobs/default/j";

impl History {
    fn write(&mut self, key: &str, value: Option<Value>) -> Result<(), Violation> {
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap().block_on(async {
            self.revision += 1;
            let entry = value.map(|value| Entry {
                key: key.into(),
                value: value.to_string().into(),
                create_revision: 1,
                mod_revision: self.revision,
            });
            let change = Change { key: key.into(), revision: self.revision, entry, previous: None };
            self.audit.take(&[change], &mut |_| {})
        })
    }

    /// The law that the history breaks, at its last step.
    fn of(steps: &[(&str, Option<Value>)]) -> Option<&'static str> {
        let mut history = History::default();
        let (last, first) = steps.split_last().unwrap();
        for (key, value) in first {
            history.write(key, value.clone()).unwrap();
        }
        history.write(last.0, last.1.clone()).err().map(|violation| violation.law)
    }
}

#[test]
fn histories() {
    let running = || (POD, Some(pod("Running", true, false)));
    let succeeded = || (POD, Some(pod("Succeeded", true, false)));
    let freed = || (POD, Some(pod("Succeeded", false, false)));
    let new = || (JOB, Some(job(json!({}))));
    let noted = || (JOB, Some(job(json!({"uncountedTerminatedPods": {"succeeded": ["pod"]}}))));
    let counted = || (JOB, Some(job(json!({"succeeded": 1}))));
    let done = |more: Value| {
        let mut status = json!({"succeeded": 1, "completionTime": "t", "conditions": conditions(&["SuccessCriteriaMet", "Complete"])});
        more.as_object().unwrap().iter().for_each(|(key, value)| status[key] = value.clone());
        (JOB, Some(job(status)))
    };
    let good = || vec![new(), running(), succeeded(), noted(), freed(), counted(), done(json!({}))];
    let with = |steps: usize, more: &[(&'static str, Option<Value>)]| -> Vec<(&str, Option<Value>)> {
        good().into_iter().take(steps).chain(more.iter().cloned()).collect()
    };
    let status = |status: Value| (JOB, Some(job(status)));
    let grown = || {
        let (key, mut job) = done(json!({}));
        job.iter_mut().for_each(|job| job["spec"]["completions"] = json!(2));
        (key, job)
    };
    let cases = [
        (good(), None),
        (with(3, &[(POD, Some(pod("Failed", true, false)))]), Some("terminal phases are final")),
        (with(3, &[freed()]), Some("a Pod is noted before it is freed")),
        (with(4, &[counted()]), Some("counters rise after the finalizer is gone")),
        (with(6, &[noted()]), Some("a Pod is counted once")),
        (with(6, &[status(json!({"succeeded": 2}))]), Some("counters rise by what leaves the lists")),
        (with(6, &[status(json!({}))]), Some("counters rise by what leaves the lists")),
        (with(4, &[status(json!({"uncountedTerminatedPods": {"succeeded": ["pod"], "failed": ["pod"]}}))]), Some("a Pod is counted once")),
        (with(1, &[noted()]), Some("only own Pods are counted")),
        (with(2, &[noted()]), Some("a Pod is counted for what it is")),
        (with(7, &[counted()]), Some("terminal conditions are permanent")),
        (with(6, &[status(json!({"succeeded": 1, "conditions": conditions(&["Complete"])}))]), Some("the interim condition comes first")),
        (
            with(6, &[status(json!({"succeeded": 1, "conditions": conditions(&["SuccessCriteriaMet", "Complete"])}))]),
            Some("completionTime exactly when Complete"),
        ),
        (
            with(6, &[done(json!({"conditions": conditions(&["SuccessCriteriaMet", "Complete", "FailureTarget", "Failed"])}))]),
            Some("a Job ends one way"),
        ),
        (with(6, &[done(json!({"active": 1}))]), Some("a finished Job has no Pods under way")),
        (with(7, &[done(json!({"completionTime": "later"}))]), Some("times of a Job stay")),
        (with(1, &[done(json!({"succeeded": 0}))]), Some("success means enough successes")),
        (
            with(6, &[status(json!({"succeeded": 1, "conditions": conditions(&["SuccessCriteriaMet"])})), grown()]),
            Some("Complete means enough successes"),
        ),
        (
            with(
                2,
                &[(
                    "/core/pods/default/q",
                    Some({
                        let mut second = pod("Pending", true, false);
                        second["metadata"]["uid"] = json!("second");
                        second
                    }),
                )],
            ),
            Some("active Pods are at most parallelism"),
        ),
    ];
    for (number, (steps, law)) in cases.into_iter().enumerate() {
        assert_eq!(History::of(&steps), law, "case {number}");
    }
}

#[test]
fn a_crash_may_lose_events_and_nothing_else() {
    let entry = |key: &str, revision| Entry { key: key.into(), value: "{}".into(), create_revision: 1, mod_revision: revision };
    let mut history = History::default();
    history.write(JOB, Some(json!({}))).unwrap();
    history.write("/core/events/default/e", Some(json!({}))).unwrap();
    assert_eq!(history.audit.compare(&[entry(JOB, 1)], 5), Ok(()));
    let lost = history.audit.compare(&[], 6).unwrap_err();
    assert_eq!(lost.law, "acknowledged writes survive a crash");
    let other = history.audit.compare(&[entry(JOB, 2)], 6).unwrap_err();
    assert_eq!(other.law, "acknowledged writes survive a crash");
    assert_eq!(history.audit.compare(&[entry(JOB, 1)], 4).unwrap_err().law, "no revision is given out twice");
}

#[test]
fn at_rest_the_books_are_right() {
    let mut history = History::default();
    history.write(JOB, Some(job(json!({})))).unwrap();
    history.write(POD, Some(pod("Running", true, false))).unwrap();
    assert!(history.audit.unsettled().unwrap().contains("Job j has not ended"));
    history.write(POD, Some(pod("Succeeded", true, false))).unwrap();
    history.write(JOB, Some(job(json!({"uncountedTerminatedPods": {"succeeded": ["pod"]}})))).unwrap();
    history.write(POD, Some(pod("Succeeded", false, false))).unwrap();
    let done = json!({"succeeded": 1, "completionTime": "t", "conditions": conditions(&["SuccessCriteriaMet", "Complete"])});
    history.write(JOB, Some(job(done))).unwrap();
    assert_eq!(history.audit.unsettled(), None);
    assert_eq!(history.audit.settle(&["pod_c_0".into()], &[]), Ok(()));
    let twice = history.audit.settle(&["pod_c_0".into(), "pod_c_0".into()], &[]).unwrap_err();
    assert_eq!(twice.law, "no attempt starts twice");
    let stray = history.audit.settle(&[], &["pod_c_0".into()]).unwrap_err();
    assert_eq!(stray.law, "nothing runs without a Pod");
    history.audit.jobs.get_mut("job").unwrap().succeeded = 2;
    assert_eq!(history.audit.settle(&[], &[]).unwrap_err().law, "counters are the truth");
}

/// What somebody takes from a Job while it is noted counts once, whoever has it in the end.
#[test]
fn a_noted_pod_counts_once_whoever_has_it() {
    let without_owner = |phase: &str| {
        let mut pod = pod(phase, false, false);
        pod["metadata"]["ownerReferences"] = json!([]);
        (POD, Some(pod))
    };
    let status = |status: Value| (JOB, Some(job(status)));
    let noted = || status(json!({"uncountedTerminatedPods": {"succeeded": ["pod"]}}));
    let begun = [status(json!({})), (POD, Some(pod("Succeeded", true, false))), noted()];
    let (tracked, freed) = ((POD, Some(pod("Succeeded", true, false))), (POD, Some(pod("Succeeded", false, false))));
    let released = vec![without_owner("Succeeded")];
    let adopted_again = vec![freed.clone(), without_owner("Succeeded"), tracked, freed];
    let done = json!({"succeeded": 1, "completionTime": "t", "conditions": conditions(&["SuccessCriteriaMet", "Complete"])});
    for (number, hands) in [released, adopted_again].into_iter().enumerate() {
        let mut history = History::default();
        for (key, value) in begun.iter().cloned().chain(hands).chain([status(done.clone())]) {
            history.write(key, value).unwrap_or_else(|violation| panic!("case {number}: {violation:?}"));
        }
        assert_eq!(history.audit.settle(&[], &[]), Ok(()), "case {number}");
        history.audit.jobs.get_mut("job").unwrap().succeeded = 2;
        assert_eq!(history.audit.settle(&[], &[]).unwrap_err().law, "counters are the truth", "case {number}");
    }
}

/// A status write that is already on its way may note a Pod that a user has since taken from the Job.
#[test]
fn a_pod_taken_from_its_job_counts_exactly_if_it_is_noted_later() {
    for (phase, list) in [("Failed", "failed"), ("Succeeded", "succeeded")] {
        let ownerless = |tracked| {
            let mut pod = pod(phase, tracked, true);
            pod["metadata"]["ownerReferences"] = json!([]);
            Some(pod)
        };
        let (orphaned, released) = ([ownerless(true), None], [ownerless(false), None]);
        for (changes, is_noted) in [(&orphaned, true), (&orphaned, false), (&released, true), (&released, false)] {
            let mut history = History::default();
            history.write(JOB, Some(job(json!({})))).unwrap();
            history.write(POD, Some(pod(phase, true, true))).unwrap();
            changes.iter().for_each(|change| history.write(POD, change.clone()).unwrap());
            if is_noted {
                history.write(JOB, Some(job(json!({"uncountedTerminatedPods": {list: ["pod"]}})))).unwrap();
            }
            let end = json!({list: i64::from(is_noted), "conditions": conditions(&["FailureTarget", "Failed"])});
            history.write(JOB, Some(job(end))).unwrap();
            assert_eq!(history.audit.settle(&[], &[]), Ok(()), "{phase}, noted: {is_noted}");
            let record = history.audit.jobs.get_mut("job").unwrap();
            let counter = if list == "failed" { &mut record.failed } else { &mut record.succeeded };
            *counter = i64::from(!is_noted);
            assert_eq!(history.audit.settle(&[], &[]).unwrap_err().law, "counters are the truth", "{phase}, noted: {is_noted}");
        }
    }
}

/// No sync can have seen this outcome on a Pod of the Job, however long it was delayed.
#[test]
fn the_outcome_of_a_pod_that_was_released_while_active_never_counts() {
    let miscounted = Some("counters are the truth");
    for (phase, list, interim, expected) in [
        ("Succeeded", "succeeded", &[][..], miscounted),
        ("Failed", "failed", &[][..], miscounted),
        ("Running", "failed", &["FailureTarget"][..], None),
    ] {
        let mut history = History::default();
        history.write(JOB, Some(job(json!({})))).unwrap();
        history.write(POD, Some(pod("Running", true, false))).unwrap();
        for phase in ["Running", phase] {
            let mut released = pod(phase, false, false);
            released["metadata"]["ownerReferences"] = json!([]);
            history.write(POD, Some(released)).unwrap();
        }
        let noted = json!({"uncountedTerminatedPods": {list: ["pod"]}, "conditions": conditions(interim)});
        history.write(JOB, Some(job(noted))).unwrap();
        history.write(JOB, Some(job(json!({list: 1, "conditions": conditions(&["FailureTarget", "Failed"])})))).unwrap();
        assert_eq!(history.audit.settle(&[], &[]).err().map(|violation| violation.law), expected, "{phase}");
    }
}

const CRON_JOB: &str = "/batch/cronjobs/default/c";

fn indexed(completions: u64, status: Value) -> (&'static str, Option<Value>) {
    (
        JOB,
        Some(json!({"metadata": {"name": "j", "uid": "job"}, "status": status,
        "spec": {"parallelism": 1, "completions": completions, "completionMode": "Indexed", "backoffLimitPerIndex": 0}})),
    )
}

fn of_index(phase: &str, index: u64) -> (&'static str, Option<Value>) {
    let mut pod = pod(phase, true, false);
    pod["metadata"]["annotations"] = json!({"batch.kubernetes.io/job-completion-index": index.to_string()});
    (POD, Some(pod))
}

#[test]
fn histories_of_indexes() {
    let status = |succeeded: u64, completed: &str, failed: &str| json!({"succeeded": succeeded, "completedIndexes": completed, "failedIndexes": failed});
    let begun = || vec![indexed(3, json!({})), of_index("Running", 0), of_index("Succeeded", 0)];
    let with = |more: Vec<(&'static str, Option<Value>)>| begun().into_iter().chain(more).collect::<Vec<_>>();
    let cases = [
        (with(vec![indexed(3, status(1, "0", ""))]), None),
        (with(vec![indexed(3, status(2, "0", ""))]), Some("one counted success per index")),
        (with(vec![indexed(3, status(1, "1", ""))]), Some("an index is completed by a Pod that succeeded")),
        (with(vec![indexed(3, status(0, "", "1"))]), Some("an index is given up for a Pod that failed")),
        (with(vec![indexed(3, status(1, "0", "0"))]), Some("an index is completed or failed")),
        (with(vec![indexed(3, status(1, "0", "")), indexed(3, status(0, "", ""))]), Some("what was reached stays")),
        // Fewer are wanted now.
        (with(vec![indexed(3, status(1, "0", "")), indexed(0, status(1, "0", "")), indexed(0, status(0, "", ""))]), None),
        (with(vec![(POD, Some(pod("Succeeded", false, false)))]), None),
        (
            vec![
                indexed(3, json!({})),
                of_index("Succeeded", 0),
                (POD, {
                    let mut freed = of_index("Succeeded", 0).1.unwrap();
                    freed["metadata"]["finalizers"] = json!([]);
                    Some(freed)
                }),
            ],
            Some("a Pod is noted before it is freed"),
        ),
        (vec![(JOB, Some(job(json!({"completedIndexes": "0"}))))], Some("only Indexed Jobs have indexes")),
    ];
    for (number, (steps, law)) in cases.into_iter().enumerate() {
        assert_eq!(History::of(&steps), law, "case {number}");
    }
}

#[test]
fn histories_of_schedules_and_managers() {
    let cron_job = |policy: &str, last: &str| {
        (
            CRON_JOB,
            Some(
                json!({"metadata": {"name": "c", "uid": "cron"}, "spec": {"concurrencyPolicy": policy}, "status": {"lastScheduleTime": last}}),
            ),
        )
    };
    let child = |key: &'static str, planned: &str, ended: bool| {
        let status =
            if ended { json!({"completionTime": "t", "conditions": conditions(&["SuccessCriteriaMet", "Complete"])}) } else { json!({}) };
        let mut job = job(status);
        job["metadata"]["uid"] = json!(key);
        job["spec"]["completions"] = json!(0);
        job["metadata"]["annotations"] = json!({"batch.kubernetes.io/cronjob-scheduled-timestamp": planned});
        job["metadata"]["ownerReferences"] = json!([{"kind": "CronJob", "uid": "cron", "controller": true}]);
        (key, Some(job))
    };
    const ONE: &str = "/batch/jobs/default/c-1";
    const TWO: &str = "/batch/jobs/default/c-2";
    let deleted = |ttl: Option<i64>, at: &str| {
        let mut job = job(json!({}));
        job["metadata"]["creationTimestamp"] = json!("2026-01-01T00:00:00Z");
        job["metadata"]["deletionTimestamp"] = json!(at);
        job["spec"]["ttlSecondsAfterFinished"] = json!(ttl);
        job["spec"]["completions"] = json!(0);
        job["status"] = json!({"completionTime": "t", "conditions": conditions(&["SuccessCriteriaMet", "Complete"])});
        job["status"]["conditions"][1]["lastTransitionTime"] = json!("2026-01-01T00:00:00Z");
        (JOB, Some(job))
    };
    let foreign = |status: Value| {
        let mut job = job(status);
        job["spec"]["managedBy"] = json!("example.com/other");
        (JOB, Some(job))
    };
    let cases = [
        (vec![cron_job("Forbid", "a"), child(ONE, "1", true), child(TWO, "2", false)], None),
        (vec![cron_job("Allow", "a"), child(ONE, "1", false), child(TWO, "2", false)], None),
        (vec![cron_job("Forbid", "a"), child(ONE, "1", false), child(TWO, "2", false)], Some("no two at a time")),
        (vec![cron_job("Replace", "a"), child(ONE, "1", false), child(TWO, "2", false)], Some("no two at a time")),
        (vec![cron_job("Allow", "a"), child(ONE, "1", true), child(TWO, "1", false)], Some("a planned time runs once")),
        (vec![cron_job("Allow", "b"), cron_job("Allow", "a")], Some("the last planned time never goes back")),
        (vec![deleted(Some(10), "2026-01-01T00:00:10Z")], None),
        (vec![deleted(Some(10), "2026-01-01T00:00:09Z")], Some("a Job is deleted only by its user or its TTL")),
        (vec![deleted(Some(0), "2026-01-01T00:00:03Z")], None),
        (vec![deleted(Some(0), "2026-01-01T00:00:02Z")], Some("a Job is deleted only by its user or its TTL")),
        (vec![deleted(None, "2026-01-01T00:00:10Z")], Some("a Job is deleted only by its user or its TTL")),
        (vec![foreign(json!({}))], None),
        (vec![foreign(json!({"active": 1}))], Some("Jobs of other managers are left alone")),
        (vec![foreign(json!({})), (POD, Some(pod("Pending", true, false)))], Some("Jobs of other managers are left alone")),
    ];
    for (number, (steps, law)) in cases.into_iter().enumerate() {
        assert_eq!(History::of(&steps), law, "case {number}");
    }
}

#[test]
fn ignored_failures_need_no_note() {
    let with_rule = |action: &str| {
        let rules = json!([{"action": action, "onExitCodes": {"operator": "In", "values": [4]}}]);
        (
            JOB,
            Some(
                json!({"metadata": {"name": "j", "uid": "job"}, "spec": {"parallelism": 1, "completions": 1, "podFailurePolicy": {"rules": rules}}, "status": {}}),
            ),
        )
    };
    let failed = |tracked: bool, code: i64| {
        let mut pod = pod("Failed", tracked, false);
        pod["status"]["containerStatuses"] = json!([{"state": {"terminated": {"exitCode": code}}}]);
        (POD, Some(pod))
    };
    for (action, code, law) in [
        ("Ignore", 4, None),
        ("Ignore", 5, Some("a Pod is noted before it is freed")),
        ("Count", 4, Some("a Pod is noted before it is freed")),
    ] {
        assert_eq!(History::of(&[with_rule(action), failed(true, code), failed(false, code)]), law, "{action} {code}");
    }
}
