//! A gang with the disruption mode `all` stops, restarts and succeeds as a whole (ADR 0059).
#![allow(clippy::unwrap_used)]

use piecework_api::gang::{compute_quorum, find_last_stop};
use serde_json::{from_value, json};

use super::test_cluster::TestCluster;

fn create_gang(retries: i32) -> TestCluster {
    TestCluster::with_job(|spec| {
        let scheduling = json!({"schedulingPolicy": {"gang": {}}, "disruptionMode": {"all": {}}});
        spec.scheduling = from_value(scheduling).unwrap();
        spec.completion_mode = Some("Indexed".into());
        spec.pod_replacement_policy = Some("Failed".into());
        spec.completions = Some(3);
        spec.parallelism = Some(3);
        spec.backoff_limit = Some(retries);
    })
}

/// Starts all three ranks, and returns their UIDs.
fn start_ranks(cluster: &mut TestCluster) -> [String; 3] {
    cluster.settle();
    assert_eq!(compute_quorum(&cluster.job), Some(3));
    let uids = [0, 1, 2].map(|rank| cluster.active_with_index(rank).remove(0));
    uids.iter().for_each(|uid| cluster.start(uid));
    uids
}

#[test]
fn a_failure_counts_once_and_restarts_every_rank_despite_a_crash() {
    for stages in 0..=4 {
        let mut cluster = create_gang(1);
        let ranks = start_ranks(&mut cluster);
        cluster.finish_pod(&ranks[0], 0);
        cluster.settle();
        assert_eq!(cluster.counts(), (0, 0, 2, 0));
        assert_eq!(compute_quorum(&cluster.job), Some(0));

        cluster.finish_pod(&ranks[2], 1);
        cluster.observe_all();
        assert!(cluster.apply(&cluster.plan(), stages));
        cluster.crash();
        cluster.advance(60);
        cluster.settle();
        assert_eq!(cluster.counts(), (0, 1, 0, 1));

        cluster.finish_pod(&ranks[1], 1);
        start_ranks(&mut cluster);
        cluster.finish_all_pods(0);
        cluster.settle();
        assert_eq!(cluster.counts(), (3, 1, 0, 0));
        assert_eq!(cluster.conditions().pop().unwrap(), "Complete/CompletionsReached");
    }
}

#[test]
fn a_failed_gang_has_no_successes_and_names_the_first_failure() {
    let mut cluster = create_gang(0);
    let ranks = start_ranks(&mut cluster);
    for (rank, code) in [(0, 0), (2, 1), (1, 1)] {
        cluster.finish_pod(&ranks[rank], code);
    }
    cluster.settle();
    assert_eq!(cluster.counts(), (0, 1, 0, 0));
    assert_eq!(cluster.conditions().pop().unwrap(), "Failed/BackoffLimitExceeded");
    let message = find_last_stop(&cluster.job).unwrap().message.as_ref().unwrap();
    assert!(message.starts_with("rank 2 "), "{message}");
}

#[test]
fn a_disruption_is_neither_a_success_nor_a_failure() {
    let mut cluster = create_gang(0);
    for code in [0, 1] {
        let ranks = start_ranks(&mut cluster);
        cluster.disrupt(&ranks[1]);
        cluster.delete(&ranks[1]);
        ranks.iter().for_each(|uid| cluster.finish_pod(uid, code));
        cluster.settle();
        assert_eq!(cluster.counts(), (0, 0, 3, 0));
    }
}

#[test]
fn resuming_repeats_a_rank_that_had_succeeded() {
    let mut cluster = create_gang(0);
    let ranks = start_ranks(&mut cluster);
    cluster.finish_pod(&ranks[0], 0);
    cluster.change_spec(|spec| spec.suspend = Some(true));
    cluster.settle();
    ranks.iter().for_each(|uid| cluster.finish_pod(uid, 1));
    cluster.change_spec(|spec| spec.suspend = Some(false));
    cluster.settle();
    assert_eq!(cluster.counts(), (0, 0, 3, 0));
}

#[test]
fn a_success_policy_completes_the_gang() {
    let mut cluster = create_gang(0);
    let policy = from_value(json!({"rules": [{"succeededIndexes": "0"}]})).unwrap();
    cluster.change_spec(|spec| spec.success_policy = policy);
    for (uid, code) in start_ranks(&mut cluster).iter().zip([0, 143, 143]) {
        cluster.finish_pod(uid, code);
        cluster.settle();
    }
    assert_eq!(cluster.counts(), (1, 0, 0, 0));
    assert_eq!(cluster.conditions().pop().unwrap(), "Complete/SuccessPolicy");
}

#[test]
fn only_a_deletion_before_the_exit_cancels_a_success() {
    for (deleted_after, counts) in [(-1, (0, 0, 3, 0)), (1, (3, 0, 0, 0))] {
        let mut cluster = create_gang(0);
        let ranks = start_ranks(&mut cluster);
        cluster.finish_all_pods(0);
        cluster.advance(deleted_after);
        cluster.delete(&ranks[1]);
        cluster.settle();
        assert_eq!(cluster.counts(), counts);
    }
}

#[test]
fn an_eviction_by_the_node_counts_as_a_failure() {
    let mut cluster = create_gang(0);
    let ranks = start_ranks(&mut cluster);
    let mut pod = cluster.pods[&ranks[0]].clone();
    let target =
        json!({"type": "DisruptionTarget", "status": "True", "reason": "TerminationByKubelet"});
    pod.status.as_mut().unwrap().conditions = Some(vec![from_value(target).unwrap()]);
    cluster.put(&ranks[0], pod);
    cluster.finish_all_pods(137);
    cluster.settle();
    assert_eq!(cluster.counts(), (0, 1, 0, 0));
}
