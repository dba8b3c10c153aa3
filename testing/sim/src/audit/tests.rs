//! Feeds short hand-written histories to the auditors, and checks which invariant each violates.
#![allow(clippy::unwrap_used)]

use piecework_store::{Change, Entry};
use serde_json::{Value, json};

use super::*;

/// A store history that is audited as it is written.
#[derive(Default)]
struct History {
    audit: Audit,
    revision: u64,
}

fn pod(phase: &str, tracked: bool, deleting: bool) -> Value {
    let mut pod = json!({
        "metadata": {
            "name": "p",
            "uid": "pod",
            "ownerReferences": [{"kind": "Job", "uid": "job", "controller": true}],
        },
        "status": {"phase": phase},
    });
    if tracked {
        pod["metadata"]["finalizers"] = json!(["batch.kubernetes.io/job-tracking"]);
    }
    if deleting {
        pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    }
    pod
}

fn job(status: Value) -> Value {
    json!({
        "metadata": {"name": "j", "uid": "job"},
        "spec": {"parallelism": 1, "completions": 1},
        "status": status,
    })
}

fn conditions(names: &[&str]) -> Value {
    names
        .iter()
        .map(|name| json!({"type": name, "status": "True", "reason": "BackoffLimitExceeded"}))
        .collect()
}

const POD: &str = "/core/pods/default/p";
const JOB: &str = "/batch/jobs/default/j";

impl History {
    fn write(&mut self, key: &str, value: Option<Value>) -> Result<(), Violation> {
        tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap()
            .block_on(async {
                self.revision += 1;
                let entry = value.map(|value| Entry {
                    key: key.into(),
                    value: value.to_string().into(),
                    create_revision: 1,
                    mod_revision: self.revision,
                });
                let change =
                    Change { key: key.into(), revision: self.revision, entry, previous: None };
                self.audit.observe(&[change], &mut |_| {})
            })
    }

    /// Returns the invariant that the last step violates, if any.
    fn find_violated_invariant(steps: &[(&str, Option<Value>)]) -> Option<&'static str> {
        let mut history = History::default();
        let (last, first) = steps.split_last().unwrap();
        for (key, value) in first {
            history.write(key, value.clone()).unwrap();
        }
        history.write(last.0, last.1.clone()).err().map(|violation| violation.invariant)
    }
}

#[test]
fn detects_job_and_pod_violations() {
    let running = || (POD, Some(pod("Running", true, false)));
    let succeeded = || (POD, Some(pod("Succeeded", true, false)));
    let untracked = || (POD, Some(pod("Succeeded", false, false)));
    let new_job = || (JOB, Some(job(json!({}))));
    let recorded = || (JOB, Some(job(json!({"uncountedTerminatedPods": {"succeeded": ["pod"]}}))));
    let counted = || (JOB, Some(job(json!({"succeeded": 1}))));
    let done = |extra: Value| {
        let mut status = json!({
            "succeeded": 1,
            "completionTime": "t",
            "conditions": conditions(&["SuccessCriteriaMet", "Complete"]),
        });
        extra.as_object().unwrap().iter().for_each(|(key, value)| status[key] = value.clone());
        (JOB, Some(job(status)))
    };
    let valid_steps = || {
        vec![new_job(), running(), succeeded(), recorded(), untracked(), counted(), done(json!({}))]
    };
    let after_valid_steps =
        |steps: usize, extra: &[(&'static str, Option<Value>)]| -> Vec<(&str, Option<Value>)> {
            valid_steps().into_iter().take(steps).chain(extra.iter().cloned()).collect()
        };
    let status = |status: Value| (JOB, Some(job(status)));
    let grown = || {
        let (key, mut job) = done(json!({}));
        job.iter_mut().for_each(|job| job["spec"]["completions"] = json!(2));
        (key, job)
    };
    let cases = [
        (valid_steps(), None),
        (
            after_valid_steps(3, &[(POD, Some(pod("Failed", true, false)))]),
            Some("terminal phases are final"),
        ),
        (after_valid_steps(3, &[untracked()]), Some("a Pod is recorded before finalizer removal")),
        (after_valid_steps(4, &[counted()]), Some("counters increase after finalizer removal")),
        (after_valid_steps(6, &[recorded()]), Some("a Pod is counted once")),
        (
            after_valid_steps(6, &[status(json!({"succeeded": 2}))]),
            Some("counters increase by the UIDs removed"),
        ),
        (after_valid_steps(6, &[status(json!({}))]), Some("counters increase by the UIDs removed")),
        (
            after_valid_steps(
                4,
                &[status(
                    json!({"uncountedTerminatedPods": {"succeeded": ["pod"], "failed": ["pod"]}}),
                )],
            ),
            Some("a Pod is counted once"),
        ),
        (after_valid_steps(1, &[recorded()]), Some("only owned Pods are counted")),
        (after_valid_steps(2, &[recorded()]), Some("a Pod is counted according to its phase")),
        (after_valid_steps(7, &[counted()]), Some("terminal conditions are permanent")),
        (
            after_valid_steps(
                6,
                &[status(json!({"succeeded": 1, "conditions": conditions(&["Complete"])}))],
            ),
            Some("the interim condition comes first"),
        ),
        (
            after_valid_steps(
                6,
                &[status(json!({
                    "succeeded": 1,
                    "conditions": conditions(&["SuccessCriteriaMet", "Complete"]),
                }))],
            ),
            Some("completionTime exactly when Complete"),
        ),
        (
            after_valid_steps(
                6,
                &[done(json!({
                    "conditions": conditions(
                        &["SuccessCriteriaMet", "Complete", "FailureTarget", "Failed"]
                    ),
                }))],
            ),
            Some("a Job has one terminal condition"),
        ),
        (
            after_valid_steps(6, &[done(json!({"active": 1}))]),
            Some("a finished Job has no unfinished Pods"),
        ),
        (
            after_valid_steps(7, &[done(json!({"completionTime": "later"}))]),
            Some("Job timestamps do not change"),
        ),
        (
            after_valid_steps(1, &[done(json!({"succeeded": 0}))]),
            Some("SuccessCriteriaMet requires enough successes"),
        ),
        (
            after_valid_steps(
                6,
                &[
                    status(
                        json!({"succeeded": 1, "conditions": conditions(&["SuccessCriteriaMet"])}),
                    ),
                    grown(),
                ],
            ),
            Some("Complete requires enough successes"),
        ),
        (
            after_valid_steps(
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
    for (number, (steps, invariant)) in cases.into_iter().enumerate() {
        assert_eq!(History::find_violated_invariant(&steps), invariant, "case {number}");
    }
}

#[test]
fn crash_may_lose_only_relaxed_writes() {
    let entry = |key: &str, revision| Entry {
        key: key.into(),
        value: "{}".into(),
        create_revision: 1,
        mod_revision: revision,
    };
    let mut history = History::default();
    history.write(JOB, Some(json!({}))).unwrap();
    history.write("/core/events/default/e", Some(json!({}))).unwrap();
    assert_eq!(history.audit.check_recovery(&[entry(JOB, 1)], 5), Ok(()));
    let lost = history.audit.check_recovery(&[], 6).unwrap_err();
    assert_eq!(lost.invariant, "acknowledged writes survive a crash");
    let other = history.audit.check_recovery(&[entry(JOB, 2)], 6).unwrap_err();
    assert_eq!(other.invariant, "acknowledged writes survive a crash");
    assert_eq!(
        history.audit.check_recovery(&[entry(JOB, 1)], 4).unwrap_err().invariant,
        "revisions are never reused"
    );
}

#[test]
fn checks_final_state() {
    let mut history = History::default();
    history.write(JOB, Some(job(json!({})))).unwrap();
    history.write(POD, Some(pod("Running", true, false))).unwrap();
    assert!(history.audit.describe_pending_work().unwrap().contains("Job j has not finished"));
    history.write(POD, Some(pod("Succeeded", true, false))).unwrap();
    history
        .write(JOB, Some(job(json!({"uncountedTerminatedPods": {"succeeded": ["pod"]}}))))
        .unwrap();
    history.write(POD, Some(pod("Succeeded", false, false))).unwrap();
    let done = json!({
        "succeeded": 1,
        "completionTime": "t",
        "conditions": conditions(&["SuccessCriteriaMet", "Complete"]),
    });
    history.write(JOB, Some(job(done))).unwrap();
    assert_eq!(history.audit.describe_pending_work(), None);
    assert_eq!(history.audit.check_final_state(&["pod_c_0".into()], &[]), Ok(()));
    let twice =
        history.audit.check_final_state(&["pod_c_0".into(), "pod_c_0".into()], &[]).unwrap_err();
    assert_eq!(twice.invariant, "no attempt starts twice");
    let stray = history.audit.check_final_state(&[], &["pod_c_0".into()]).unwrap_err();
    assert_eq!(stray.invariant, "nothing runs without a Pod");
    history.audit.jobs.get_mut("job").unwrap().succeeded = 2;
    assert_eq!(
        history.audit.check_final_state(&[], &[]).unwrap_err().invariant,
        "counters match Pod outcomes"
    );
}

/// A Pod that is detached from its Job while in an uncounted list counts once.
#[test]
fn recorded_pod_counts_once_despite_owner_changes() {
    let without_owner = |phase: &str| {
        let mut pod = pod(phase, false, false);
        pod["metadata"]["ownerReferences"] = json!([]);
        (POD, Some(pod))
    };
    let status = |status: Value| (JOB, Some(job(status)));
    let recorded = || status(json!({"uncountedTerminatedPods": {"succeeded": ["pod"]}}));
    let initial_steps = [status(json!({})), (POD, Some(pod("Succeeded", true, false))), recorded()];
    let tracked = (POD, Some(pod("Succeeded", true, false)));
    let untracked = (POD, Some(pod("Succeeded", false, false)));
    let released = vec![without_owner("Succeeded")];
    let adopted_again = vec![untracked.clone(), without_owner("Succeeded"), tracked, untracked];
    let done = json!({
        "succeeded": 1,
        "completionTime": "t",
        "conditions": conditions(&["SuccessCriteriaMet", "Complete"]),
    });
    for (number, ownership_changes) in [released, adopted_again].into_iter().enumerate() {
        let mut history = History::default();
        for (key, value) in
            initial_steps.iter().cloned().chain(ownership_changes).chain([status(done.clone())])
        {
            history
                .write(key, value)
                .unwrap_or_else(|violation| panic!("case {number}: {violation:?}"));
        }
        assert_eq!(history.audit.check_final_state(&[], &[]), Ok(()), "case {number}");
        history.audit.jobs.get_mut("job").unwrap().succeeded = 2;
        assert_eq!(
            history.audit.check_final_state(&[], &[]).unwrap_err().invariant,
            "counters match Pod outcomes",
            "case {number}"
        );
    }
}

/// An in-flight status write may record a Pod that a user has since detached from the Job.
#[test]
fn detached_pod_counts_only_if_recorded_later() {
    for (phase, list) in [("Failed", "failed"), ("Succeeded", "succeeded")] {
        let ownerless = |tracked| {
            let mut pod = pod(phase, tracked, true);
            pod["metadata"]["ownerReferences"] = json!([]);
            Some(pod)
        };
        let orphaned = [ownerless(true), None];
        let released = [ownerless(false), None];
        for (changes, is_recorded) in
            [(&orphaned, true), (&orphaned, false), (&released, true), (&released, false)]
        {
            let mut history = History::default();
            history.write(JOB, Some(job(json!({})))).unwrap();
            history.write(POD, Some(pod(phase, true, true))).unwrap();
            changes.iter().for_each(|change| history.write(POD, change.clone()).unwrap());
            if is_recorded {
                history
                    .write(JOB, Some(job(json!({"uncountedTerminatedPods": {list: ["pod"]}}))))
                    .unwrap();
            }
            let end = json!({
                list: i64::from(is_recorded),
                "conditions": conditions(&["FailureTarget", "Failed"])
            });
            history.write(JOB, Some(job(end))).unwrap();
            assert_eq!(
                history.audit.check_final_state(&[], &[]),
                Ok(()),
                "{phase}, recorded: {is_recorded}"
            );
            let record = history.audit.jobs.get_mut("job").unwrap();
            let counter = if list == "failed" { &mut record.failed } else { &mut record.succeeded };
            *counter = i64::from(!is_recorded);
            assert_eq!(
                history.audit.check_final_state(&[], &[]).unwrap_err().invariant,
                "counters match Pod outcomes",
                "{phase}, recorded: {is_recorded}"
            );
        }
    }
}

/// No sync can have seen this outcome on a Pod of the Job, however long it was delayed.
#[test]
fn outcome_of_pod_released_while_active_never_counts() {
    let miscounted = Some("counters match Pod outcomes");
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
        let recorded =
            json!({"uncountedTerminatedPods": {list: ["pod"]}, "conditions": conditions(interim)});
        history.write(JOB, Some(job(recorded))).unwrap();
        history
            .write(
                JOB,
                Some(job(json!({list: 1, "conditions": conditions(&["FailureTarget", "Failed"])}))),
            )
            .unwrap();
        assert_eq!(
            history.audit.check_final_state(&[], &[]).err().map(|violation| violation.invariant),
            expected,
            "{phase}"
        );
    }
}

const CRON_JOB: &str = "/batch/cronjobs/default/c";

fn indexed(completions: u64, status: Value) -> (&'static str, Option<Value>) {
    (
        JOB,
        Some(json!({
            "metadata": {"name": "j", "uid": "job"},
            "status": status,
            "spec": {
                "parallelism": 1,
                "completions": completions,
                "completionMode": "Indexed",
                "backoffLimitPerIndex": 0,
            },
        })),
    )
}

fn indexed_pod(phase: &str, index: u64) -> (&'static str, Option<Value>) {
    let mut pod = pod(phase, true, false);
    pod["metadata"]["annotations"] =
        json!({"batch.kubernetes.io/job-completion-index": index.to_string()});
    (POD, Some(pod))
}

#[test]
fn detects_index_violations() {
    let status = |succeeded: u64, completed: &str, failed: &str| {
        json!({
            "succeeded": succeeded,
            "completedIndexes": completed,
            "failedIndexes": failed,
        })
    };
    let initial_steps =
        || vec![indexed(3, json!({})), indexed_pod("Running", 0), indexed_pod("Succeeded", 0)];
    let after_initial_steps = |extra: Vec<(&'static str, Option<Value>)>| {
        initial_steps().into_iter().chain(extra).collect::<Vec<_>>()
    };
    let cases = [
        (after_initial_steps(vec![indexed(3, status(1, "0", ""))]), None),
        (
            after_initial_steps(vec![indexed(3, status(2, "0", ""))]),
            Some("one counted success per index"),
        ),
        (
            after_initial_steps(vec![indexed(3, status(1, "1", ""))]),
            Some("an index is completed by a Pod that succeeded"),
        ),
        (
            after_initial_steps(vec![indexed(3, status(0, "", "1"))]),
            Some("a failed index has a failed Pod"),
        ),
        (
            after_initial_steps(vec![indexed(3, status(1, "0", "0"))]),
            Some("no index is both completed and failed"),
        ),
        (
            after_initial_steps(vec![
                indexed(3, status(1, "0", "")),
                indexed(3, status(0, "", "")),
            ]),
            Some("finished indexes stay finished"),
        ),
        // The Job is scaled down.
        (
            after_initial_steps(vec![
                indexed(3, status(1, "0", "")),
                indexed(0, status(1, "0", "")),
                indexed(0, status(0, "", "")),
            ]),
            None,
        ),
        (after_initial_steps(vec![(POD, Some(pod("Succeeded", false, false)))]), None),
        (
            vec![
                indexed(3, json!({})),
                indexed_pod("Succeeded", 0),
                (POD, {
                    let mut untracked = indexed_pod("Succeeded", 0).1.unwrap();
                    untracked["metadata"]["finalizers"] = json!([]);
                    Some(untracked)
                }),
            ],
            Some("a Pod is recorded before finalizer removal"),
        ),
        (
            vec![(JOB, Some(job(json!({"completedIndexes": "0"}))))],
            Some("only Indexed Jobs have indexes"),
        ),
    ];
    for (number, (steps, invariant)) in cases.into_iter().enumerate() {
        assert_eq!(History::find_violated_invariant(&steps), invariant, "case {number}");
    }
}

#[test]
fn detects_schedule_ttl_and_managed_by_violations() {
    let cron_job = |policy: &str, last: &str| {
        (
            CRON_JOB,
            Some(json!({
                "metadata": {"name": "c", "uid": "cron"},
                "spec": {"concurrencyPolicy": policy},
                "status": {"lastScheduleTime": last},
            })),
        )
    };
    let child = |key: &'static str, scheduled_time: &str, finished: bool| {
        let status = if finished {
            json!({
                "completionTime": "t",
                "conditions": conditions(&["SuccessCriteriaMet", "Complete"]),
            })
        } else {
            json!({})
        };
        let mut job = job(status);
        job["metadata"]["uid"] = json!(key);
        job["spec"]["completions"] = json!(0);
        job["metadata"]["annotations"] =
            json!({"batch.kubernetes.io/cronjob-scheduled-timestamp": scheduled_time});
        job["metadata"]["ownerReferences"] =
            json!([{"kind": "CronJob", "uid": "cron", "controller": true}]);
        (key, Some(job))
    };
    const FIRST_JOB: &str = "/batch/jobs/default/c-1";
    const SECOND_JOB: &str = "/batch/jobs/default/c-2";
    let deleted = |ttl: Option<i64>, timestamp: &str| {
        let mut job = job(json!({}));
        job["metadata"]["creationTimestamp"] = json!("2026-01-01T00:00:00Z");
        job["metadata"]["deletionTimestamp"] = json!(timestamp);
        job["spec"]["ttlSecondsAfterFinished"] = json!(ttl);
        job["spec"]["completions"] = json!(0);
        job["status"] = json!({
            "completionTime": "t",
            "conditions": conditions(&["SuccessCriteriaMet", "Complete"]),
        });
        job["status"]["conditions"][1]["lastTransitionTime"] = json!("2026-01-01T00:00:00Z");
        (JOB, Some(job))
    };
    let external = |status: Value| {
        let mut job = job(status);
        job["spec"]["managedBy"] = json!("example.com/other");
        (JOB, Some(job))
    };
    let cases = [
        (
            vec![
                cron_job("Forbid", "a"),
                child(FIRST_JOB, "1", true),
                child(SECOND_JOB, "2", false),
            ],
            None,
        ),
        (
            vec![
                cron_job("Allow", "a"),
                child(FIRST_JOB, "1", false),
                child(SECOND_JOB, "2", false),
            ],
            None,
        ),
        (
            vec![
                cron_job("Forbid", "a"),
                child(FIRST_JOB, "1", false),
                child(SECOND_JOB, "2", false),
            ],
            Some("concurrencyPolicy is respected"),
        ),
        (
            vec![
                cron_job("Replace", "a"),
                child(FIRST_JOB, "1", false),
                child(SECOND_JOB, "2", false),
            ],
            Some("concurrencyPolicy is respected"),
        ),
        (
            vec![
                cron_job("Allow", "a"),
                child(FIRST_JOB, "1", true),
                child(SECOND_JOB, "1", false),
            ],
            Some("a scheduled time runs once"),
        ),
        (
            vec![cron_job("Allow", "b"), cron_job("Allow", "a")],
            Some("lastScheduleTime never decreases"),
        ),
        (vec![deleted(Some(10), "2026-01-01T00:00:10Z")], None),
        (
            vec![deleted(Some(10), "2026-01-01T00:00:09Z")],
            Some("a Job is deleted only by its user or its TTL"),
        ),
        (vec![deleted(Some(0), "2026-01-01T00:00:03Z")], None),
        (
            vec![deleted(Some(0), "2026-01-01T00:00:02Z")],
            Some("a Job is deleted only by its user or its TTL"),
        ),
        (
            vec![deleted(None, "2026-01-01T00:00:10Z")],
            Some("a Job is deleted only by its user or its TTL"),
        ),
        (vec![external(json!({}))], None),
        (vec![external(json!({"active": 1}))], Some("externally managed Jobs are not reconciled")),
        (
            vec![external(json!({})), (POD, Some(pod("Pending", true, false)))],
            Some("externally managed Jobs are not reconciled"),
        ),
    ];
    for (number, (steps, invariant)) in cases.into_iter().enumerate() {
        assert_eq!(History::find_violated_invariant(&steps), invariant, "case {number}");
    }
}

#[test]
fn ignored_failures_need_not_be_recorded() {
    let with_rule = |action: &str| {
        let rules = json!([{"action": action, "onExitCodes": {"operator": "In", "values": [4]}}]);
        (
            JOB,
            Some(json!({
                "metadata": {"name": "j", "uid": "job"},
                "spec": {
                    "parallelism": 1,
                    "completions": 1,
                    "podFailurePolicy": {"rules": rules},
                },
                "status": {},
            })),
        )
    };
    let failed = |tracked: bool, code: i64| {
        let mut pod = pod("Failed", tracked, false);
        pod["status"]["containerStatuses"] = json!([{"state": {"terminated": {"exitCode": code}}}]);
        (POD, Some(pod))
    };
    for (action, code, invariant) in [
        ("Ignore", 4, None),
        ("Ignore", 5, Some("a Pod is recorded before finalizer removal")),
        ("Count", 4, Some("a Pod is recorded before finalizer removal")),
    ] {
        assert_eq!(
            History::find_violated_invariant(&[
                with_rule(action),
                failed(true, code),
                failed(false, code)
            ]),
            invariant,
            "{action} {code}"
        );
    }
}
