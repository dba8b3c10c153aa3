//! Scenario tests for Indexed Jobs and their policies (spec/jobs.md, appendix C).

#![allow(clippy::unwrap_used)]

use k8s_openapi::api::batch::v1::JobSpec;
use serde_json::json;

use super::{index_audit::parse_pod_index, test_cluster::TestCluster, *};
use crate::ownership::{self, TRACKING_FINALIZER};

fn indexed_job(
    completions: i32,
    parallelism: i32,
    change: impl FnOnce(&mut JobSpec),
) -> TestCluster {
    TestCluster::with_job(|spec| {
        spec.completion_mode = Some("Indexed".into());
        spec.completions = Some(completions);
        spec.parallelism = Some(parallelism);
        change(spec);
    })
}

/// (completedIndexes, failedIndexes)
fn index_lists(cluster: &TestCluster) -> (String, Option<String>) {
    let status = cluster.status();
    (status.completed_indexes.unwrap_or_default(), status.failed_indexes)
}

/// Runs the Job until it finishes. Each Pod exits with `code(index)`.
fn run(cluster: &mut TestCluster, code: impl Fn(i32) -> i32) {
    for _ in 0..100 {
        let wait = cluster.settle();
        if conditions::is_finished(&cluster.job) {
            return;
        }
        let active = cluster.active();
        for uid in &active {
            let code = code(parse_pod_index(&cluster.pods[uid]).unwrap());
            cluster.start(uid);
            cluster.finish_pod(uid, code);
        }
        if active.is_empty() {
            cluster.now = cluster.now.max(wait.expect("an idle Job must request a requeue"));
        }
    }
    panic!("the Job did not finish: {:?}", cluster.status());
}

fn annotations(cluster: &TestCluster, index: i32, name: &str) -> Vec<Option<String>> {
    let mut pods: Vec<&Pod> =
        cluster.pods.values().filter(|pod| parse_pod_index(pod) == Some(index)).collect();
    pods.sort_by_key(|pod| (pods::creation_time(pod), pod.metadata.uid.clone()));
    pods.iter().map(|pod| pod.metadata.annotations.as_ref().unwrap().get(name).cloned()).collect()
}

#[test]
fn lowest_indexes_first_and_each_once() {
    let mut cluster = indexed_job(5, 2, |_| {});
    cluster.settle();
    let active: Vec<_> =
        cluster.active().iter().map(|uid| parse_pod_index(&cluster.pods[uid]).unwrap()).collect();
    assert_eq!(active, [0, 1]);
    let uid = cluster.active_with_index(1).pop().unwrap();
    cluster.finish_pod(&uid, 0);
    cluster.settle();
    assert_eq!(
        (index_lists(&cluster), cluster.active_with_index(2).len()),
        (("1".into(), None), 1)
    );
    run(&mut cluster, |_| 0);
    assert_eq!(
        (cluster.counts(), index_lists(&cluster), cluster.created.len()),
        ((5, 0, 0, 0), ("0-4".into(), None), 5)
    );
    assert_eq!(
        cluster.conditions(),
        ["SuccessCriteriaMet/CompletionsReached", "Complete/CompletionsReached"]
    );
}

#[test]
fn retries_failed_index_after_backoff() {
    let mut cluster = indexed_job(2, 2, |_| {});
    cluster.settle();
    let uid = cluster.active_with_index(1).pop().unwrap();
    cluster.finish_pod(&uid, 1);
    let wait = cluster.settle().unwrap();
    assert_eq!(wait.duration_since(cluster.now).as_secs(), 10);
    cluster.now = wait;
    cluster.settle();
    assert_eq!((cluster.active_with_index(1).len(), cluster.counts()), (1, (0, 1, 2, 0)));
}

#[test]
fn deletes_duplicate_and_invalid_indexes_without_counting() {
    let mut cluster = indexed_job(3, 3, |_| {});
    cluster.settle();
    for uid in cluster.active() {
        cluster.start(&uid);
    }
    let mut duplicate = indexed::build_pod(&cluster.job, 1).unwrap();
    cluster.create(duplicate.clone());
    duplicate.metadata.annotations = None;
    cluster.create(duplicate);
    cluster.settle();
    assert_eq!(cluster.active().len(), 3);
    assert!((0..3).all(|index| cluster.active_with_index(index).len() == 1));
    assert_eq!((cluster.counts(), cluster.created.len()), ((0, 0, 3, 0), 5));
}

/// A manually created Pod for a completed index must not occupy the slot needed for a retry.
#[test]
fn pod_of_completed_index_does_not_block_retry() {
    let mut cluster = indexed_job(2, 1, |_| {});
    for code in [0, 1] {
        cluster.settle();
        cluster.finish_all_pods(code);
    }
    let retry = cluster.settle().unwrap();
    let copy = cluster.create(indexed::build_pod(&cluster.job, 0).unwrap());
    cluster.start(&copy);
    assert_eq!(cluster.settle(), Some(retry));
    assert!(pods::is_deleting(&cluster.pods[&copy]));
    cluster.now = retry;
    cluster.settle();
    assert_eq!(
        (cluster.active_with_index(1).len(), cluster.counts()),
        (1, (1, 1, 1, 1)),
        "the copy is not counted"
    );
}

#[test]
fn two_pods_of_an_index_that_succeed_count_once() {
    let mut cluster = indexed_job(2, 2, |_| {});
    cluster.settle();
    let duplicate = cluster.create(indexed::build_pod(&cluster.job, 0).unwrap());
    cluster.finish_pod(&duplicate, 0);
    let first = cluster.active_with_index(0).pop().unwrap();
    cluster.finish_pod(&first, 0);
    cluster.settle();
    assert_eq!((cluster.counts(), index_lists(&cluster).0.as_str()), ((1, 0, 1, 0), "0"));
    assert!(!ownership::has_finalizer(&cluster.pods[&duplicate].metadata, TRACKING_FINALIZER));
}

#[test]
fn counts_many_indexes_in_batches() {
    let mut cluster = indexed_job(700, 700, |_| {});
    cluster.settle();
    cluster.finish_all_pods(0);
    cluster.observe_all();
    let plan = cluster.plan();
    cluster.apply(&plan, usize::MAX);
    assert_eq!(
        (
            cluster.counts().0,
            index_lists(&cluster).0.as_str(),
            conditions::is_finished(&cluster.job)
        ),
        (500, "0-499", false)
    );
    assert!(plan.requeue_at.is_some_and(|at| at <= cluster.now));
    cluster.settle();
    assert_eq!((cluster.counts(), index_lists(&cluster).0.as_str()), ((700, 0, 0, 0), "0-699"));
    assert!(conditions::is_finished(&cluster.job));
}

/// Worked case 5.
#[test]
fn retries_are_tracked_per_index() {
    let mut cluster = indexed_job(6, 6, |spec| {
        spec.backoff_limit = None;
        spec.backoff_limit_per_index = Some(2);
    });
    run(&mut cluster, |index| i32::from(matches!(index, 0 | 3)));
    assert_eq!(index_lists(&cluster), ("1,2,4,5".into(), Some("0,3".into())));
    assert_eq!(cluster.counts(), (4, 6, 0, 0));
    assert_eq!(cluster.conditions(), ["FailureTarget/FailedIndexes", "Failed/FailedIndexes"]);
    assert_eq!(
        annotations(&cluster, 0, per_index::FAILURE_COUNT),
        ["0", "1", "2"].map(|count| Some(count.to_owned()))
    );
    assert!(
        cluster
            .pods
            .values()
            .all(|pod| !ownership::has_finalizer(&pod.metadata, TRACKING_FINALIZER))
    );
}

/// Returns the indexes of the active Pods.
fn list_active(cluster: &TestCluster) -> Vec<i32> {
    cluster.active().iter().filter_map(|uid| parse_pod_index(&cluster.pods[uid])).collect()
}

#[test]
fn an_index_in_backoff_keeps_its_own_slot_only() {
    let mut cluster = indexed_job(4, 2, |spec| spec.backoff_limit_per_index = Some(1));
    cluster.settle();
    cluster.finish_pod(&cluster.active_with_index(0)[0], 1);
    cluster.settle();
    assert_eq!(list_active(&cluster), [1]);
    cluster.finish_all_pods(0);
    let retry = cluster.settle().unwrap();
    assert_eq!(list_active(&cluster), [2]);
    cluster.now = retry;
    cluster.settle();
    assert_eq!(list_active(&cluster), [2, 0]);
    run(&mut cluster, |_| 0);
    assert_eq!(cluster.counts(), (4, 1, 0, 0));
}

#[test]
fn retries_do_not_let_other_indexes_pass_max_failed_indexes() {
    let mut cluster = indexed_job(200, 1, |spec| {
        spec.backoff_limit_per_index = Some(1);
        spec.max_failed_indexes = Some(0);
    });
    run(&mut cluster, |_| 1);
    assert_eq!(cluster.created.len(), 2);
    assert_eq!(cluster.conditions()[1], "Failed/MaxFailedIndexesExceeded");
}

/// Worked case 6.
#[test]
fn exceeding_max_failed_indexes_fails_job() {
    let mut cluster = indexed_job(8, 1, |spec| {
        spec.backoff_limit_per_index = Some(0);
        spec.max_failed_indexes = Some(1);
    });
    run(&mut cluster, |_| 1);
    assert_eq!(
        (cluster.created.len(), index_lists(&cluster), cluster.counts()),
        (2, (String::new(), Some("0,1".into())), (0, 2, 0, 0))
    );
    assert_eq!(cluster.conditions()[1], "Failed/MaxFailedIndexesExceeded");
}

/// Worked case 7.
#[test]
fn an_exit_code_fails_the_index() {
    let mut cluster = indexed_job(3, 3, |spec| {
        spec.backoff_limit_per_index = Some(4);
        let rule = json!({
            "rules": [{"action": "FailIndex", "onExitCodes": {"operator": "In", "values": [42]}}],
        });
        spec.pod_failure_policy = serde_json::from_value(rule).ok();
    });
    run(&mut cluster, |index| if index == 1 { 42 } else { 0 });
    assert_eq!(
        (cluster.created.len(), index_lists(&cluster), cluster.counts()),
        (3, ("0,2".into(), Some("1".into())), (2, 1, 0, 0))
    );
    assert_eq!(cluster.conditions()[1], "Failed/FailedIndexes");
}

#[test]
fn counted_and_ignored_failures_survive_restart() {
    let mut cluster = indexed_job(1, 1, |spec| {
        spec.backoff_limit_per_index = Some(1);
        let rule = json!({
            "rules": [{"action": "Ignore", "onExitCodes": {"operator": "In", "values": [7]}}],
        });
        spec.pod_failure_policy = serde_json::from_value(rule).ok();
    });
    // (exit code, seconds until the retry). A second counted failure would exceed the limit.
    for (code, delay) in [(7, 10), (1, 20), (7, 40)] {
        cluster.settle();
        let uid = cluster.active().pop().unwrap();
        cluster.finish_pod(&uid, code);
        cluster.crash();
        let wait = cluster.settle().unwrap();
        assert_eq!(wait.duration_since(cluster.now).as_secs(), delay);
        assert!(
            ownership::has_finalizer(&cluster.pods[&uid].metadata, TRACKING_FINALIZER),
            "the finalizer must stay until the replacement exists"
        );
        cluster.now = wait;
        cluster.settle();
        assert!(!ownership::has_finalizer(&cluster.pods[&uid].metadata, TRACKING_FINALIZER));
    }
    assert_eq!(
        annotations(&cluster, 0, per_index::FAILURE_COUNT),
        ["0", "0", "1", "1"].map(|count| Some(count.to_owned()))
    );
    let ignored = [None, Some("1"), Some("1"), Some("2")].map(|count| count.map(str::to_owned));
    assert_eq!(annotations(&cluster, 0, per_index::IGNORED_FAILURE_COUNT), ignored);
    assert_eq!(cluster.counts(), (0, 1, 1, 0));
    cluster.finish_all_pods(1);
    cluster.settle();
    assert_eq!((index_lists(&cluster).1.unwrap().as_str(), cluster.counts()), ("0", (0, 2, 0, 0)));
}

/// Worked case 8.
#[test]
fn success_policy_completes_job() {
    let mut cluster = indexed_job(6, 6, |spec| {
        let rules = json!({"rules": [{"succeededIndexes": "2-4", "succeededCount": 2}]});
        spec.success_policy = serde_json::from_value(rules).ok();
    });
    cluster.settle();
    for uid in cluster.active() {
        cluster.start(&uid);
    }
    for index in [0, 2, 4] {
        let uid = cluster.active_with_index(index).pop().unwrap();
        cluster.finish_pod(&uid, 0);
        cluster.settle();
    }
    let status = cluster.status();
    assert_eq!(
        status.conditions.as_ref().unwrap()[0].message.as_deref(),
        Some("Matched rules at index 0")
    );
    assert_eq!(
        (cluster.conditions(), cluster.counts()),
        (vec!["SuccessCriteriaMet/SuccessPolicy".to_owned()], (3, 0, 0, 3))
    );
    cluster.finish_all_pods(143);
    cluster.settle();
    assert_eq!(
        (cluster.conditions()[1].as_str(), cluster.counts()),
        ("Complete/SuccessPolicy", (3, 0, 0, 0))
    );
    assert_eq!(index_lists(&cluster).0, "0,2,4");
    assert!(cluster.status().completion_time.is_some());
}

#[test]
fn a_crash_after_any_stage_does_not_undo_the_success_policy() {
    for applied_stages in 0..4 {
        let mut cluster = indexed_job(3, 3, |spec| {
            spec.success_policy =
                serde_json::from_value(json!({"rules": [{"succeededCount": 1}]})).ok();
        });
        cluster.settle();
        for uid in cluster.active() {
            cluster.start(&uid);
        }
        let uid = cluster.active_with_index(1).pop().unwrap();
        cluster.finish_pod(&uid, 0);
        cluster.observe_all();
        let plan = cluster.plan();
        cluster.apply(&plan, applied_stages);
        cluster.crash();
        cluster.settle();
        cluster.finish_all_pods(143);
        cluster.settle();
        assert_eq!(
            (cluster.counts(), cluster.conditions()[1].as_str()),
            ((1, 0, 0, 0), "Complete/SuccessPolicy"),
            "crash after {applied_stages} stages"
        );
    }
}

#[test]
fn failure_takes_precedence_over_success_policy() {
    let mut cluster = indexed_job(3, 3, |spec| {
        spec.backoff_limit = Some(0);
        spec.success_policy =
            serde_json::from_value(json!({"rules": [{"succeededCount": 1}]})).ok();
    });
    cluster.settle();
    let first = cluster.active_with_index(0).pop().unwrap();
    let second = cluster.active_with_index(1).pop().unwrap();
    cluster.finish_pod(&first, 0);
    cluster.finish_pod(&second, 1);
    cluster.settle();
    assert_eq!(cluster.conditions()[0], "FailureTarget/BackoffLimitExceeded");
}

/// Worked case 15.
#[test]
fn index_reruns_after_scaling_down_and_up() {
    let mut cluster = indexed_job(5, 5, |_| {});
    cluster.settle();
    for index in [0, 4] {
        let uid = cluster.active_with_index(index).pop().unwrap();
        cluster.finish_pod(&uid, 0);
    }
    cluster.settle();
    assert_eq!((index_lists(&cluster).0.as_str(), cluster.counts()), ("0,4", (2, 0, 3, 0)));
    let resize = |cluster: &mut TestCluster, size: i32| {
        cluster.change_spec(|spec| (spec.completions, spec.parallelism) = (Some(size), Some(size)));
        cluster.settle();
    };
    resize(&mut cluster, 3);
    assert_eq!(
        (index_lists(&cluster).0.as_str(), cluster.counts(), cluster.active_with_index(3).len()),
        ("0", (1, 0, 2, 0), 0)
    );
    resize(&mut cluster, 5);
    assert_eq!(
        (cluster.counts(), cluster.active_with_index(3).len(), cluster.active_with_index(4).len()),
        ((1, 0, 4, 0), 1, 1)
    );
    resize(&mut cluster, 1);
    assert_eq!(
        (cluster.conditions()[1].as_str(), cluster.counts()),
        ("Complete/CompletionsReached", (1, 0, 0, 0))
    );
}

/// Successes dropped by lowering `completions` are not reported as excess.
#[test]
fn scales_down_below_succeeded_count() {
    let mut cluster = indexed_job(3, 3, |_| {});
    cluster.settle();
    for index in [0, 1] {
        let uid = cluster.active_with_index(index).pop().unwrap();
        cluster.finish_pod(&uid, 0);
    }
    cluster.settle();
    cluster.change_spec(|spec| (spec.completions, spec.parallelism) = (Some(1), Some(1)));
    cluster.settle();
    assert_eq!(
        (cluster.counts(), cluster.event_reasons),
        ((1, 0, 0, 0), vec!["Completed".to_owned()])
    );
}

#[test]
fn indexes_survive_suspension() {
    let mut cluster = indexed_job(4, 2, |spec| spec.backoff_limit_per_index = Some(0));
    cluster.settle();
    let done = cluster.active_with_index(0).pop().unwrap();
    let failed = cluster.active_with_index(1).pop().unwrap();
    cluster.finish_pod(&done, 0);
    cluster.finish_pod(&failed, 1);
    cluster.settle();
    cluster.change_spec(|spec| spec.suspend = Some(true));
    cluster.settle();
    assert_eq!(
        (index_lists(&cluster), cluster.counts()),
        (("0".into(), Some("1".into())), (1, 1, 0, 0))
    );
    cluster.change_spec(|spec| spec.suspend = Some(false));
    run(&mut cluster, |_| 0);
    assert_eq!(
        (index_lists(&cluster), cluster.created.len()),
        (("0,2,3".into(), Some("1".into())), 6)
    );
}

#[test]
fn scaling_down_resets_retries_of_failed_index() {
    let mut cluster = indexed_job(2, 2, |spec| spec.backoff_limit_per_index = Some(0));
    cluster.settle();
    let failed = cluster.active_with_index(1).pop().unwrap();
    cluster.finish_pod(&failed, 1);
    for size in [2, 1, 2] {
        cluster.change_spec(|spec| (spec.completions, spec.parallelism) = (Some(size), Some(size)));
        cluster.settle();
    }
    assert_eq!(
        annotations(&cluster, 1, per_index::FAILURE_COUNT),
        [Some("0".into()), Some("0".into())]
    );
}

#[test]
fn scaling_down_resets_retries_of_completed_index() {
    let mut cluster = indexed_job(2, 2, |spec| spec.backoff_limit_per_index = Some(1));
    cluster.settle();
    for code in [1, 0] {
        let uid = cluster.active_with_index(1).pop().unwrap();
        cluster.finish_pod(&uid, code);
        cluster.settle();
        cluster.advance(60);
        cluster.settle();
    }
    for size in [1, 2] {
        cluster.change_spec(|spec| (spec.completions, spec.parallelism) = (Some(size), Some(size)));
        cluster.settle();
    }
    assert_eq!(
        annotations(&cluster, 1, per_index::FAILURE_COUNT),
        ["0", "1", "0"].map(|count| Some(count.to_owned()))
    );
}

/// Returns the failure count in the annotation of the index's active Pod.
fn read_failure_count(cluster: &TestCluster, index: i32) -> i32 {
    per_index::IndexFailures::from_pod(&cluster.pods[&cluster.active_with_index(index)[0]]).counted
}

/// Starts the index's Pod and ends it with `code`, then waits for any retry.
fn end_attempt(cluster: &mut TestCluster, index: i32, is_deleted: bool, code: i32) {
    let uid = cluster.active_with_index(index).remove(0);
    cluster.start(&uid);
    if is_deleted {
        cluster.delete(&uid);
    }
    cluster.finish_pod(&uid, code);
    cluster.now = cluster.settle().unwrap_or(cluster.now);
    cluster.settle();
}

#[test]
fn suspending_a_running_retry_resets_its_count_whichever_pods_remain() {
    for is_deleted in [false, true] {
        let mut cluster = indexed_job(1, 1, |spec| spec.backoff_limit_per_index = Some(1));
        cluster.settle();
        end_attempt(&mut cluster, 0, is_deleted, 1);
        assert_eq!(read_failure_count(&cluster, 0), 1);
        for suspend in [true, false] {
            cluster.change_spec(|spec| spec.suspend = Some(suspend));
            cluster.settle();
        }
        assert_eq!(read_failure_count(&cluster, 0), 0);
    }
}

#[test]
fn a_re_added_index_has_all_its_retries_after_its_last_pod_was_deleted() {
    let mut cluster = indexed_job(2, 2, |spec| spec.backoff_limit_per_index = Some(1));
    cluster.settle();
    end_attempt(&mut cluster, 1, false, 1);
    end_attempt(&mut cluster, 1, true, 143);
    assert_eq!(index_lists(&cluster).1.unwrap(), "1");
    for size in [1, 2] {
        cluster.change_spec(|spec| (spec.completions, spec.parallelism) = (Some(size), Some(size)));
        cluster.settle();
    }
    assert_eq!(read_failure_count(&cluster, 1), 0);
}

#[test]
fn a_success_policy_counts_the_failure_of_a_pod_that_someone_else_deleted() {
    // With three indexes, one Pod is left for the policy to stop.
    for (size, per_index) in [(2, None), (2, Some(1)), (3, None), (3, Some(1))] {
        for applied_stages in 0..6 {
            let mut cluster = indexed_job(size, size, |spec| {
                spec.backoff_limit_per_index = per_index;
                spec.pod_replacement_policy = Some("Failed".into());
                spec.success_policy =
                    serde_json::from_value(json!({"rules": [{"succeededCount": 1}]})).ok();
            });
            cluster.settle();
            let uids = cluster.active();
            uids.iter().for_each(|uid| cluster.start(uid));
            cluster.delete(&uids[1]);
            cluster.finish_pod(&uids[1], 143);
            cluster.finish_pod(&uids[0], 0);
            cluster.observe_all();
            cluster.apply(&cluster.plan(), applied_stages);
            cluster.crash();
            cluster.settle();
            cluster.finish_all_pods(143);
            cluster.settle();
            assert_eq!(
                (cluster.counts(), cluster.conditions()[1].as_str()),
                ((1, 1, 0, 0), "Complete/SuccessPolicy"),
                "{size} {per_index:?}, crash after {applied_stages} stages"
            );
        }
    }
}
