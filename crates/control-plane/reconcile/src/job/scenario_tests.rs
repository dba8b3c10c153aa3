//! Job scenario tests, taken from spec/jobs.md appendix C and the Jobs page.

#![allow(clippy::unwrap_used)]

use jiff::SignedDuration;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::{test_cluster::TestCluster, *};
use crate::ownership::{self, TRACKING_FINALIZER};

fn seconds_between(earlier: Timestamp, later: Timestamp) -> i64 {
    later.duration_since(earlier).as_secs()
}

/// Worked case 1.
#[test]
fn never_more_pods_than_missing_completions() {
    let mut cluster = TestCluster::with_job(|spec| {
        spec.completions = Some(7);
        spec.parallelism = Some(3);
    });
    let mut done = 0;
    while !conditions::is_finished(&cluster.job) {
        cluster.settle();
        let Some(uid) = cluster.active().first().cloned() else { break };
        if done == 5 {
            assert_eq!(cluster.active().len(), 2);
        }
        cluster.start(&uid);
        cluster.finish_pod(&uid, 0);
        done += 1;
        cluster.settle();
    }
    assert_eq!(cluster.max_active, 3);
    assert_eq!(cluster.counts(), (7, 0, 0, 0));
    assert_eq!(
        cluster.conditions(),
        ["SuccessCriteriaMet/CompletionsReached", "Complete/CompletionsReached"]
    );
    let status = cluster.status();
    assert_eq!(status.completion_time, status.conditions.unwrap()[1].last_transition_time);
    assert_eq!(cluster.event_reasons, ["Completed"]);
    assert_eq!(cluster.created.len(), 7);
}

/// Worked case 2.
#[test]
fn retries_wait_10_then_20_seconds() {
    let mut cluster = TestCluster::with_job(|spec| spec.backoff_limit = Some(2));
    let mut finished = Vec::new();
    for _ in 0..3 {
        if let Some(at) = cluster.settle() {
            assert!(cluster.active().is_empty());
            cluster.now = at;
            cluster.settle();
        }
        let uid = cluster.active().pop().unwrap();
        cluster.start(&uid);
        cluster.advance(1);
        finished.push(cluster.now);
        cluster.finish_pod(&uid, 1);
    }
    assert_eq!(cluster.settle(), None);
    assert_eq!(seconds_between(finished[0], cluster.created[1]), 10);
    assert_eq!(seconds_between(finished[1], cluster.created[2]), 20);
    assert_eq!(cluster.counts(), (0, 3, 0, 0));
    assert_eq!(
        cluster.conditions(),
        ["FailureTarget/BackoffLimitExceeded", "Failed/BackoffLimitExceeded"]
    );
    assert_eq!(cluster.status().completion_time, None);
    assert_eq!(cluster.event_reasons, ["BackoffLimitExceeded"]);
    assert_eq!(cluster.pods.len(), 3);
    for pod in cluster.pods.values() {
        assert_eq!(pods::phase(pod), "Failed");
        assert!(!ownership::has_finalizer(&pod.metadata, TRACKING_FINALIZER));
    }
}

/// Worked case 3.
#[test]
fn a_work_queue_starts_none_after_a_success() {
    let mut cluster = TestCluster::with_job(|spec| {
        spec.completions = None;
        spec.parallelism = Some(4);
    });
    cluster.settle();
    let pods = cluster.active();
    assert_eq!(pods.len(), 4);
    cluster.finish_pod(&pods[0], 0);
    cluster.settle();
    assert_eq!(cluster.active().len(), 3, "none deleted, none created");
    assert!(cluster.conditions().is_empty());
    cluster.finish_pod(&pods[1], 1);
    cluster.settle();
    assert_eq!((cluster.created.len(), cluster.active().len()), (4, 2));
    cluster.finish_pod(&pods[2], 0);
    cluster.finish_pod(&pods[3], 0);
    cluster.settle();
    assert_eq!(cluster.counts(), (3, 1, 0, 0));
    assert_eq!(cluster.conditions()[1], "Complete/CompletionsReached");
}

/// Worked case 4.
#[test]
fn a_deadline_stops_the_pods_and_fails_the_job() {
    let mut cluster = TestCluster::with_job(|spec| {
        spec.active_deadline_seconds = Some(5);
        spec.parallelism = Some(3);
        spec.completions = Some(6);
    });
    let start = cluster.now;
    let wait = cluster.settle();
    assert_eq!(wait.map(|at| seconds_between(start, at)), Some(5));
    for uid in cluster.active() {
        cluster.start(&uid);
    }
    cluster.advance(5);
    cluster.settle();
    assert_eq!(cluster.counts(), (0, 3, 0, 3));
    assert_eq!(cluster.conditions(), ["FailureTarget/DeadlineExceeded"]);
    cluster.advance(3);
    cluster.finish_all_pods(143);
    cluster.settle();
    assert_eq!(cluster.counts(), (0, 3, 0, 0));
    assert_eq!(cluster.conditions(), ["FailureTarget/DeadlineExceeded", "Failed/DeadlineExceeded"]);
    assert!(cluster.pods.is_empty());
}

#[test]
fn deadline_expires_during_backoff() {
    let mut cluster = TestCluster::with_job(|spec| spec.active_deadline_seconds = Some(5));
    cluster.settle();
    cluster.finish_all_pods(1);
    let wait = cluster.settle().unwrap();
    assert_eq!(seconds_between(cluster.now, wait), 5, "the deadline comes before the retry");
    cluster.now = wait;
    cluster.settle();
    assert_eq!(cluster.conditions()[1], "Failed/DeadlineExceeded");
    assert_eq!(cluster.created.len(), 1);
}

/// Worked case 11.
#[test]
fn pods_are_adopted_and_released() {
    let mut cluster = TestCluster::with_job(|_| {});
    cluster.settle();
    let uid = cluster.active().pop().unwrap();
    cluster.start(&uid);
    let mut pod = cluster.pods[&uid].clone();
    pod.metadata.owner_references = None;
    pod.metadata.finalizers = None;
    cluster.put(&uid, pod);
    cluster.settle();
    let adopted = &cluster.pods[&uid];
    assert_eq!(ownership::controller(&adopted.metadata).unwrap().uid, "job-uid");
    assert!(ownership::has_finalizer(&adopted.metadata, TRACKING_FINALIZER));
    assert_eq!(cluster.created.len(), 1);

    let mut pod = adopted.clone();
    pod.metadata.labels = None;
    cluster.put(&uid, pod);
    cluster.settle();
    let released = &cluster.pods[&uid];
    assert!(ownership::controller(&released.metadata).is_none());
    assert!(!ownership::has_finalizer(&released.metadata, TRACKING_FINALIZER));
    assert!(pods::is_active(released), "keeps running");
    assert_eq!(cluster.created.len(), 2, "replaced");
}

#[test]
fn terminating_pods_and_pods_of_others_are_not_adopted() {
    let mut cluster = TestCluster::with_job(|spec| spec.parallelism = Some(0));
    let mut orphan = template::build_pod(&cluster.job).unwrap();
    orphan.metadata.owner_references = None;
    orphan.metadata.deletion_timestamp = Some(Time(cluster.now));
    cluster.create(orphan.clone());
    orphan.metadata.deletion_timestamp = None;
    orphan.metadata.owner_references = Some(vec![claim::build_owner_reference(&cluster.job)]);
    orphan.metadata.owner_references.as_mut().unwrap()[0].uid = "other-uid".into();
    cluster.create(orphan);
    cluster.observe_all();
    let plan = cluster.plan();
    assert!(plan.stages.iter().all(|stage| matches!(stage, Stage::WriteStatus(_))), "{plan:?}");
}

#[test]
fn counts_adopted_finished_pod() {
    let mut cluster = TestCluster::with_job(|_| {});
    let mut orphan = template::build_pod(&cluster.job).unwrap();
    orphan.metadata.owner_references = None;
    orphan.metadata.finalizers = None;
    let uid = cluster.create(orphan);
    cluster.finish_pod(&uid, 0);
    cluster.settle();
    assert_eq!(cluster.counts(), (1, 0, 0, 0));
    assert_eq!(cluster.created.len(), 1);
    assert!(conditions::is_finished(&cluster.job));
}

/// Worked case 12.
#[test]
fn counts_survive_crash_after_any_stage() {
    let script = |crash_after: Option<usize>| {
        let mut cluster = TestCluster::with_job(|spec| {
            spec.completions = Some(3);
            spec.parallelism = Some(2);
        });
        let mut applied = 0;
        let mut code = 1;
        for _ in 0..60 {
            cluster.observe_all();
            let plan = cluster.plan();
            let crash_stage =
                crash_after.filter(|at| (applied..applied + plan.stages.len()).contains(at));
            if let Some(at) = crash_stage {
                cluster.apply(&plan, at - applied + 1);
                cluster.crash();
                applied = usize::MAX / 2;
                continue;
            }
            applied += plan.stages.len();
            cluster.apply(&plan, usize::MAX);
            if plan.is_empty() {
                if let Some(uid) = cluster.active().first().cloned() {
                    cluster.finish_pod(&uid, code);
                    code = 0;
                }
                cluster.advance(20);
            }
        }
        (cluster.counts(), cluster.created.len(), cluster.conditions(), applied)
    };
    let (counts, created, conditions, stages) = script(None);
    assert_eq!((counts, created), ((3, 1, 0, 0), 4));
    for crash_after in 0..stages {
        let crashed = script(Some(crash_after));
        assert_eq!(
            (crashed.0, crashed.1, &crashed.2),
            (counts, created, &conditions),
            "crash after stage {crash_after} of {stages}"
        );
    }
}

/// Worked case 14.
#[test]
fn skips_externally_managed_job() {
    let mut cluster = TestCluster::with_job(|spec| {
        spec.managed_by = Some("example.com/other".into());
        spec.active_deadline_seconds = Some(1);
    });
    cluster.advance(100);
    assert_eq!(cluster.plan(), Plan::default());
    cluster.change_spec(|spec| spec.managed_by = Some(BUILTIN_MANAGER.into()));
    cluster.observe_all();
    assert!(!cluster.plan().is_empty());
}

/// Worked case 16.
#[test]
fn deleting_finished_pods_changes_no_count() {
    let mut cluster = TestCluster::with_job(|spec| spec.completions = Some(2));
    cluster.settle();
    let first = cluster.active().pop().unwrap();
    cluster.finish_pod(&first, 0);
    cluster.settle();
    cluster.delete(&first);
    cluster.settle();
    assert!(!cluster.pods.contains_key(&first));
    assert_eq!(cluster.counts(), (1, 0, 1, 0));
    cluster.finish_all_pods(0);
    cluster.settle();
    let status = cluster.status();
    for uid in cluster.pods.keys().cloned().collect::<Vec<_>>() {
        cluster.delete(&uid);
    }
    cluster.settle();
    assert!(cluster.pods.is_empty());
    assert_eq!(cluster.status(), status);
}

#[test]
fn a_finished_pod_deleted_before_it_is_counted_still_counts() {
    let mut cluster = TestCluster::with_job(|spec| spec.completions = Some(2));
    cluster.settle();
    let uid = cluster.active().pop().unwrap();
    cluster.finish_pod(&uid, 0);
    cluster.delete(&uid);
    assert!(cluster.pods.contains_key(&uid), "the finalizer holds it");
    cluster.settle();
    assert_eq!(cluster.counts(), (1, 0, 1, 0));
}

/// Worked case 17.
#[test]
fn records_at_most_500_pods_per_sync() {
    let mut cluster = TestCluster::with_job(|spec| {
        spec.completions = Some(600);
        spec.parallelism = Some(600);
    });
    cluster.settle();
    assert_eq!(cluster.active().len(), 600);
    cluster.finish_all_pods(0);
    cluster.observe_all();
    let plan = cluster.plan();
    cluster.apply(&plan, usize::MAX);
    assert_eq!(cluster.counts().0, 500);
    assert!(plan.requeue_at.is_some_and(|at| at <= cluster.now));
    assert!(!conditions::is_finished(&cluster.job));
    cluster.settle();
    assert_eq!(cluster.counts(), (600, 0, 0, 0));
    assert_eq!(cluster.max_uncounted, 500);
    assert!(conditions::is_finished(&cluster.job));
}

#[test]
fn restart_budget_under_on_failure() {
    // (backoffLimit, restarts, fails)
    for (limit, restarts, fails) in [(0, 0, false), (0, 1, true), (3, 2, false), (3, 3, true)] {
        let mut cluster = TestCluster::with_job(|spec| {
            spec.backoff_limit = Some(limit);
            spec.template.spec.as_mut().unwrap().restart_policy = Some("OnFailure".into());
        });
        cluster.settle();
        let uid = cluster.active().pop().unwrap();
        cluster.start(&uid);
        cluster.set_restart_count(&uid, restarts);
        cluster.settle();
        assert_eq!(
            cluster.conditions() == ["FailureTarget/BackoffLimitExceeded"],
            fails,
            "{limit} {restarts}"
        );
        assert_eq!(pods::is_deleting(&cluster.pods[&uid]), fails);
    }
}

/// Worked case 9.
#[test]
fn a_deleted_pod_is_replaced_at_once_and_resets_the_delay() {
    let mut cluster = TestCluster::with_job(|_| {});
    cluster.settle();
    for code in [1, 1] {
        cluster.finish_all_pods(code);
        let wait = cluster.settle();
        cluster.now = wait.unwrap();
        cluster.settle();
    }
    assert_eq!(cluster.state.backoff.failures, 2);
    let uid = cluster.active().pop().unwrap();
    cluster.start(&uid);
    cluster.delete(&uid);
    assert_eq!(cluster.settle(), None);
    assert_eq!(cluster.state.backoff.failures, 0);
    assert_eq!(
        cluster.counts(),
        (0, 3, 1, 1),
        "the Pod should be counted and replaced while terminating"
    );
    cluster.finish_pod(&uid, 143);
    cluster.settle();
    assert_eq!(cluster.counts(), (0, 3, 1, 0));
    cluster.finish_all_pods(1);
    let wait = cluster.settle().unwrap();
    assert_eq!(seconds_between(cluster.now, wait), 10, "the back-off should have been reset");
}

#[test]
fn a_success_resets_the_delay() {
    let mut cluster = TestCluster::with_job(|spec| spec.completions = Some(2));
    cluster.settle();
    cluster.finish_all_pods(1);
    cluster.now = cluster.settle().unwrap();
    cluster.settle();
    cluster.advance(1);
    cluster.finish_all_pods(0);
    assert_eq!(cluster.settle(), None);
    assert_eq!((cluster.state.backoff.failures, cluster.counts()), (0, (1, 1, 1, 0)));
}

#[test]
fn delays_are_capped_at_six_minutes() {
    let mut cluster = TestCluster::with_job(|spec| spec.backoff_limit = Some(20));
    let mut delays = Vec::new();
    for _ in 0..8 {
        cluster.settle();
        cluster.finish_all_pods(1);
        let wait = cluster.settle().unwrap();
        delays.push(seconds_between(cluster.now, wait));
        cluster.now = wait;
    }
    assert_eq!(delays, [10, 20, 40, 80, 160, 320, 360, 360]);
    cluster.state.settings.backoff_cap = SignedDuration::from_mins(10);
    cluster.now = cluster.settle().unwrap();
    cluster.settle();
    cluster.finish_all_pods(1);
    let wait = cluster.settle().unwrap();
    assert_eq!(seconds_between(cluster.now, wait), 600);
}

#[test]
fn terminating_job_removes_finalizers_and_creates_no_pods() {
    let mut cluster = TestCluster::with_job(|spec| {
        spec.completions = Some(3);
        spec.parallelism = Some(3);
    });
    cluster.settle();
    let pods = cluster.active();
    cluster.finish_pod(&pods[0], 0);
    cluster.start(&pods[1]);
    cluster.delete(&pods[2]);
    cluster.job.metadata.deletion_timestamp = Some(Time(cluster.now));
    cluster.touch_job();
    cluster.settle();
    assert_eq!(cluster.created.len(), 3);
    assert_eq!((cluster.counts().0, cluster.counts().1), (1, 1));
    assert!(
        cluster
            .pods
            .values()
            .all(|pod| !ownership::has_finalizer(&pod.metadata, TRACKING_FINALIZER))
    );
    assert!(!cluster.pods.contains_key(&pods[2]));
}

/// Foreground deletion waits for the Job's Pods regardless of their labels.
#[test]
fn terminating_job_untracks_pods_it_no_longer_selects() {
    let mut cluster = TestCluster::with_job(|_| {});
    cluster.settle();
    let uid = cluster.active().pop().unwrap();
    let mut pod = cluster.pods[&uid].clone();
    pod.metadata.labels = None;
    cluster.put(&uid, pod);
    cluster.job.metadata.deletion_timestamp = Some(Time(cluster.now));
    cluster.touch_job();
    cluster.settle();
    let pod = &cluster.pods[&uid];
    assert!(!ownership::has_finalizer(&pod.metadata, TRACKING_FINALIZER));
    assert!(
        ownership::controller(&pod.metadata).is_some(),
        "the garbage collector finds it by its owner"
    );
    assert_eq!(cluster.created.len(), 1);
}

/// Worked case 9.
#[test]
fn replacement_policy_failed_waits_for_terminal_phase() {
    let mut cluster =
        TestCluster::with_job(|spec| spec.pod_replacement_policy = Some("Failed".into()));
    cluster.settle();
    let uid = cluster.active().pop().unwrap();
    cluster.start(&uid);
    cluster.delete(&uid);
    cluster.settle();
    assert_eq!((cluster.counts(), cluster.created.len()), ((0, 0, 0, 1), 1));
    cluster.finish_pod(&uid, 1);
    cluster.settle();
    assert_eq!((cluster.counts(), cluster.created.len()), ((0, 1, 1, 0), 2));
}

/// Worked case 10.
#[test]
fn a_resumed_job_keeps_its_failures_and_gets_a_new_deadline() {
    let mut cluster = TestCluster::with_job(|spec| {
        spec.completions = Some(8);
        spec.parallelism = Some(4);
        spec.active_deadline_seconds = Some(100);
    });
    cluster.settle();
    let pods = cluster.active();
    for uid in &pods {
        cluster.start(uid);
    }
    cluster.finish_pod(&pods[0], 1);
    cluster.settle();
    cluster.change_spec(|spec| spec.suspend = Some(true));
    cluster.settle();
    assert_eq!(cluster.counts(), (0, 1, 0, 3));
    assert_eq!(cluster.conditions(), ["Suspended/JobSuspended"]);
    assert_eq!(cluster.status().start_time, None);
    cluster.finish_all_pods(143);
    cluster.advance(500);
    cluster.settle();
    assert_eq!(cluster.counts(), (0, 1, 0, 0));
    cluster.change_spec(|spec| spec.suspend = Some(false));
    let wait = cluster.settle().unwrap();
    assert_eq!(seconds_between(cluster.now, wait), 100, "the deadline counts from the resumption");
    assert_eq!(cluster.counts(), (0, 1, 4, 0));
    assert_eq!(cluster.status().start_time, Some(Time(cluster.now)));
    assert!(cluster.conditions().is_empty());
    assert_eq!(cluster.event_reasons, ["Suspended", "Resumed"]);
}

fn with_rule(rule: serde_json::Value) -> TestCluster {
    TestCluster::with_job(|spec| {
        spec.backoff_limit = Some(0);
        spec.pod_failure_policy =
            serde_json::from_value(serde_json::json!({ "rules": [rule] })).ok();
    })
}

/// Worked case 13.
#[test]
fn an_ignored_failure_is_replaced_and_not_counted() {
    let rule = serde_json::json!({
        "action": "Ignore",
        "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}],
    });
    for (disrupted, counts) in [(true, (0, 0, 1, 0)), (false, (0, 1, 0, 0))] {
        let mut cluster = with_rule(rule.clone());
        cluster.settle();
        let uid = cluster.active().pop().unwrap();
        cluster.start(&uid);
        cluster.finish_pod(&uid, 137);
        let mut pod = cluster.pods[&uid].clone();
        if disrupted {
            let target = k8s_openapi::api::core::v1::PodCondition {
                type_: "DisruptionTarget".into(),
                status: "True".into(),
                ..Default::default()
            };
            pod.status.as_mut().unwrap().conditions = Some(vec![target]);
        }
        cluster.put(&uid, pod);
        if let Some(at) = cluster.settle() {
            cluster.now = at;
            cluster.settle();
        }
        assert_eq!(cluster.counts(), counts, "disrupted: {disrupted}");
        assert!(!ownership::has_finalizer(&cluster.pods[&uid].metadata, TRACKING_FINALIZER));
        if disrupted {
            cluster.finish_all_pods(0);
            cluster.settle();
            assert_eq!(
                (cluster.counts(), cluster.conditions()[1].as_str()),
                ((1, 0, 0, 0), "Complete/CompletionsReached")
            );
        } else {
            assert_eq!(cluster.conditions()[1], "Failed/BackoffLimitExceeded");
        }
    }
}

#[test]
fn fail_job_rule_fails_job() {
    let mut cluster = with_rule(
        serde_json::json!({"action": "FailJob", "onExitCodes": {"operator": "In", "values": [42]}}),
    );
    cluster.change_spec(|spec| {
        spec.backoff_limit = Some(6);
        spec.parallelism = Some(2);
        spec.completions = Some(2);
    });
    cluster.settle();
    let pods = cluster.active();
    cluster.finish_pod(&pods[0], 42);
    cluster.settle();
    assert_eq!(cluster.conditions(), ["FailureTarget/PodFailurePolicy", "Failed/PodFailurePolicy"]);
    assert_eq!(cluster.counts(), (0, 2, 0, 0), "the other Pod was stopped and counts");
    assert_eq!(cluster.event_reasons, ["PodFailurePolicy"]);
}

#[test]
fn reports_unsupported_fields() {
    let gang = serde_json::json!({"schedulingPolicy": {"gang": {}}});
    let mut cluster =
        TestCluster::with_job(|spec| spec.scheduling = serde_json::from_value(gang).ok());
    cluster.state.settings.has_gang_scheduler = false;
    cluster.observe_all();
    let plan = cluster.plan();
    assert!(plan.stages.is_empty());
    assert_eq!(plan.problems[0].field, "spec.scheduling.schedulingPolicy.gang");
}

#[test]
fn skips_unknown_completion_mode() {
    let mut cluster = TestCluster::with_job(|spec| spec.completion_mode = Some("Odd".into()));
    cluster.observe_all();
    let plan = cluster.plan();
    assert!(plan.stages.is_empty());
    assert_eq!(plan.events[0].reason, "UnknownCompletionMode");
}

/// A Pod that was already terminating can fail a suspended Job, which has no start time.
#[test]
fn suspended_job_gets_start_time_on_failure() {
    let mut cluster = TestCluster::with_job(|spec| {
        spec.backoff_limit = Some(0);
        spec.pod_replacement_policy = Some("Failed".into());
    });
    cluster.settle();
    let uid = cluster.active().pop().unwrap();
    cluster.start(&uid);
    cluster.delete(&uid);
    cluster.change_spec(|spec| spec.suspend = Some(true));
    cluster.settle();
    assert_eq!(
        (cluster.status().start_time, cluster.conditions()),
        (None, vec!["Suspended/JobSuspended".to_owned()])
    );
    cluster.finish_pod(&uid, 1);
    cluster.settle();
    assert_eq!(cluster.conditions()[2], "Failed/BackoffLimitExceeded");
    assert!(cluster.status().start_time.is_some());
}

/// The Pod fails before it appears in the status, so only the back-off record changes.
#[test]
fn an_ignored_failure_lengthens_the_delay_even_if_the_status_does_not_change() {
    let mut cluster = with_rule(
        serde_json::json!({"action": "Ignore", "onExitCodes": {"operator": "In", "values": [7]}}),
    );
    cluster.observe_all();
    let plan = cluster.plan();
    let creation =
        plan.stages.iter().position(|stage| matches!(stage, Stage::CreatePods(_))).unwrap();
    cluster.apply(&plan, creation + 1);
    cluster.finish_all_pods(7);
    for seconds in [10, 20] {
        let wait = cluster.settle().unwrap();
        assert_eq!((seconds_between(cluster.now, wait), cluster.counts()), (seconds, (0, 0, 0, 0)));
        cluster.now = wait;
        cluster.settle();
        cluster.finish_all_pods(7);
    }
    assert_eq!(cluster.created.len(), 3);
}
