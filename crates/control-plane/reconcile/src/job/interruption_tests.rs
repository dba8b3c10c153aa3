//! A Job that runs a command takes each outcome from the node (ADR 0055).
#![allow(clippy::unwrap_used)]

use k8s_openapi::api::core::v1::PodCondition;
use piecework_batch_api::attempts::{
    FAIL_ON_FAULT_ANNOTATION, FailedPlacement, INTERRUPTED_CONDITION,
};

use super::{extension_tests::annotate, test_cluster::TestCluster};

/// Creates a Job without retries, which is Indexed if it has `items`.
pub(crate) fn create_job(items: Option<i32>) -> TestCluster {
    let mut cluster = TestCluster::with_job(|spec| {
        spec.pod_replacement_policy = Some("Failed".into());
        spec.backoff_limit = Some(0);
        if items.is_some() {
            spec.completion_mode = Some("Indexed".into());
            spec.completions = items;
            spec.parallelism = items;
            spec.backoff_limit = None;
            spec.backoff_limit_per_index = Some(0);
        }
    });
    for (name, value) in [("command", "true"), ("backoff-base", "1s"), ("backoff-cap", "30s")] {
        annotate(&mut cluster, name, value);
    }
    cluster
}

fn create_one_item_jobs() -> [TestCluster; 3] {
    let mut batched = create_job(Some(1));
    annotate(&mut batched, "batch", "2");
    [create_job(None), create_job(Some(1)), batched]
}

pub(super) fn fail_pod(cluster: &mut TestCluster, uid: &str, interrupted: &str) {
    let mut pod = cluster.pods[uid].clone();
    pod.status.as_mut().unwrap().conditions.get_or_insert_default().push(PodCondition {
        type_: INTERRUPTED_CONDITION.into(),
        status: interrupted.into(),
        ..PodCondition::default()
    });
    cluster.put(uid, pod);
    cluster.finish_pod(uid, 1);
}

#[test]
fn exits_that_race_with_a_deletion_are_counted() {
    let stops: [fn(&mut TestCluster); 2] = [
        |cluster| annotate(cluster, "cancel", "true"),
        |cluster| cluster.change_spec(|spec| spec.suspend = Some(true)),
    ];
    for stop in stops {
        let mut cluster = create_job(Some(4));
        cluster.settle();
        // The fourth Pod has no node.
        let uids = [0, 1, 2].map(|index| cluster.active_with_index(index).remove(0));
        uids.iter().for_each(|uid| cluster.start(uid));
        stop(&mut cluster);
        cluster.settle();
        cluster.finish_pod(&uids[0], 0);
        fail_pod(&mut cluster, &uids[1], "False");
        fail_pod(&mut cluster, &uids[2], "True");
        cluster.settle();
        assert_eq!(cluster.counts(), (1, 1, 0, 0));
        assert_eq!(cluster.status().failed_indexes.unwrap(), "1");
        assert!(cluster.pods.is_empty());
    }
}

#[test]
fn preemption_uses_neither_retries_nor_time() {
    for mut cluster in create_one_item_jobs() {
        cluster.settle();
        for _ in 0..20 {
            let uid = cluster.active().remove(0);
            cluster.start(&uid);
            cluster.delete(&uid);
            fail_pod(&mut cluster, &uid, "True");
            cluster.settle();
            assert_eq!(cluster.counts(), (0, 0, 1, 0));
        }
    }
}

#[test]
fn replacements_know_the_nodes_of_faults_but_not_of_deletions() {
    for mut cluster in create_one_item_jobs() {
        for (faults, is_deleted) in [(0, false), (1, true), (1, false), (2, false)] {
            cluster.settle();
            let uid = cluster.active().remove(0);
            assert_eq!(FailedPlacement::read_all(&cluster.pods[&uid]).len(), faults);
            cluster.start(&uid);
            if is_deleted {
                cluster.delete(&uid);
            }
            fail_pod(&mut cluster, &uid, "True");
            cluster.advance(30);
        }
    }
}

#[test]
fn an_item_that_keeps_causing_faults_fails_alone() {
    let mut cluster = create_job(Some(2));
    cluster.settle();
    for attempt in 1..=7 {
        let uid = cluster.active_with_index(0).remove(0);
        let annotations = cluster.pods[&uid].metadata.annotations.as_ref().unwrap();
        assert_eq!(annotations.contains_key(FAIL_ON_FAULT_ANNOTATION), attempt == 7);
        fail_pod(&mut cluster, &uid, if attempt == 7 { "False" } else { "True" });
        cluster.advance(30);
        cluster.settle();
    }
    assert_eq!(cluster.counts(), (0, 1, 1, 0));
}

#[test]
fn repeated_node_faults_back_off_and_then_fail_the_job() {
    for mut cluster in create_one_item_jobs() {
        cluster.settle();
        let delays = [(); 7].map(|()| {
            let uid = cluster.active().remove(0);
            let failed_at = cluster.now;
            fail_pod(&mut cluster, &uid, "True");
            cluster.now = cluster.settle().unwrap_or(failed_at);
            cluster.settle();
            cluster.now.duration_since(failed_at).as_secs()
        });
        assert_eq!(delays, [1, 2, 4, 8, 16, 30, 0]);
        assert_eq!(cluster.counts(), (0, 0, 0, 0));
        assert_eq!(cluster.conditions().pop().unwrap(), "Failed/TooManyNodeFaults");
    }
}

#[test]
fn suspension_does_not_give_an_item_its_retries_back() {
    let mut cluster = create_job(Some(1));
    cluster.change_spec(|spec| spec.backoff_limit_per_index = Some(1));
    cluster.settle();
    cluster.finish_all_pods(1);
    cluster.now = cluster.settle().unwrap();
    cluster.settle();
    let retry = cluster.active().remove(0);
    cluster.start(&retry);
    cluster.change_spec(|spec| spec.suspend = Some(true));
    cluster.settle();
    fail_pod(&mut cluster, &retry, "True");
    cluster.crash();
    cluster.settle();
    cluster.change_spec(|spec| spec.suspend = Some(false));
    cluster.settle();
    cluster.finish_all_pods(1);
    cluster.settle();
    assert_eq!(cluster.conditions().pop().unwrap(), "Failed/FailedIndexes");
}

#[test]
fn an_item_that_awaits_a_retry_frees_its_slot_unless_it_could_end_the_job() {
    for (limit, others) in [(None, 1), (Some(1), 1), (Some(0), 0)] {
        let mut cluster = create_job(Some(3));
        cluster.change_spec(|spec| {
            spec.parallelism = Some(1);
            spec.backoff_limit_per_index = Some(1);
            spec.max_failed_indexes = limit;
        });
        cluster.settle();
        cluster.finish_all_pods(1);
        cluster.settle();
        assert_eq!(cluster.active_with_index(1).len(), others, "{limit:?}");
        for _ in 0..4 {
            cluster.finish_all_pods(0);
            cluster.advance(1);
            cluster.settle();
        }
        assert_eq!(cluster.counts(), (3, 1, 0, 0), "{limit:?}");
    }
}
