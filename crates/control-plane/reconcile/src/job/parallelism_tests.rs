//! Tests for parallelism changes, boundary values and rejected Pod creations.

#![allow(clippy::unwrap_used)]

use jiff::SignedDuration;

use super::{test_cluster::TestCluster, *};

#[test]
fn parallelism_changes_while_running() {
    let mut cluster = TestCluster::with_job(|spec| {
        spec.completions = Some(10);
        spec.parallelism = Some(0);
    });
    // (parallelism, active)
    for (parallelism, active) in [(0, 0), (4, 4), (1, 1), (20, 10), (0, 0)] {
        cluster.change_spec(|spec| spec.parallelism = Some(parallelism));
        cluster.settle();
        assert_eq!(cluster.active().len(), active, "parallelism {parallelism}");
        assert_eq!(cluster.counts(), (0, 0, active as i32, 0));
    }
    assert!(cluster.conditions().is_empty());
}

/// A quota may reject Pods indefinitely, but running Pods must still be reported.
#[test]
fn writes_live_counts_when_creation_is_rejected() {
    let mut cluster = TestCluster::with_job(|spec| {
        spec.completions = Some(5);
        spec.parallelism = Some(2);
    });
    cluster.settle();
    cluster.change_spec(|spec| spec.parallelism = Some(5));
    let running = cluster.active().pop().unwrap();
    cluster.start(&running);
    cluster.observe_all();
    let writes_first = |plan: &Plan| matches!(plan.stages.first(), Some(Stage::WriteStatus(_)));
    assert!(!writes_first(&cluster.plan()), "nothing but creation is needed");
    cluster.state.record(Observation::CreationsRequested { count: 3, at: cluster.now });
    cluster.state.record(Observation::CreationsFailed { count: 3 });
    let plan = cluster.plan();
    assert!(writes_first(&plan), "{plan:?}");
    cluster.apply(&plan, 1);
    assert_eq!((cluster.status().active, cluster.status().ready), (Some(2), Some(1)));
    cluster.settle();
    assert_eq!((cluster.active().len(), cluster.state.creation_rejected), (5, false));
}

/// Pod changes must not trigger retries against an exhausted quota.
#[test]
fn creation_waits_for_quota() {
    for per_index in [None, Some(1)] {
        let mut cluster = TestCluster::with_job(|spec| {
            spec.completions = Some(3);
            spec.parallelism = Some(1);
            if per_index.is_some() {
                spec.completion_mode = Some("Indexed".into());
                spec.backoff_limit_per_index = per_index;
                spec.backoff_limit = Some(i32::MAX);
            }
        });
        cluster.settle();
        cluster.change_spec(|spec| spec.parallelism = Some(3));
        let until = cluster.now.saturating_add(SignedDuration::from_secs(5)).unwrap();
        cluster.state.quota_blocked_until = Some(until);
        assert_eq!((cluster.settle(), cluster.active().len()), (Some(until), 1));
        cluster.finish_all_pods(0);
        assert_eq!(cluster.settle(), Some(until));
        assert_eq!(
            (cluster.active().len(), cluster.counts()),
            (0, (1, 0, 0, 0)),
            "finished Pods must still be counted"
        );
        cluster.now = until;
        assert_eq!((cluster.settle(), cluster.active().len()), (None, 2));
    }
}

/// Once a finished Pod's UID is stored, a crash cannot lose it, so its replacement can be created.
#[test]
fn creates_replacements_before_updating_counters() {
    let mut cluster = TestCluster::with_job(|spec| spec.completions = Some(3));
    cluster.settle();
    cluster.finish_all_pods(0);
    cluster.observe_all();
    let plan = cluster.plan();
    let stages = plan.stages.iter().map(|stage| match stage {
        Stage::WriteStatus(write) => format!("{} succeeded", write.status.succeeded.unwrap_or(0)),
        Stage::RemoveFinalizers(_) => "finalizers".to_owned(),
        Stage::CreatePods(_) => "Pods".to_owned(),
        other => format!("{other:?}"),
    });
    assert_eq!(stages.collect::<Vec<_>>(), ["0 succeeded", "finalizers", "Pods", "1 succeeded"]);
}

#[test]
fn zero_completions_completes_immediately() {
    let mut cluster = TestCluster::with_job(|spec| spec.completions = Some(0));
    cluster.settle();
    assert_eq!(cluster.conditions()[1], "Complete/CompletionsReached");
    assert!(cluster.created.is_empty());
}

#[test]
fn too_many_succeeded() {
    let mut cluster = TestCluster::with_job(|spec| {
        spec.completions = Some(2);
        spec.parallelism = Some(2);
    });
    for _ in 0..3 {
        let mut extra = template::build_pod(&cluster.job).unwrap();
        extra.metadata.owner_references = None;
        let uid = cluster.create(extra);
        cluster.finish_pod(&uid, 0);
    }
    cluster.settle();
    assert_eq!(cluster.counts(), (3, 0, 0, 0));
    assert_eq!(cluster.event_reasons, ["TooManySucceededPods", "Completed"]);
}

#[test]
fn large_pods_are_created_a_few_at_a_time() {
    // (mode, N such that the template just exceeds 1/N of the byte limit, Pods in the first sync)
    for (mode, parts, first) in [("NonIndexed", 4, 3), ("Indexed", 4, 3), ("Indexed", 1, 1)] {
        let mut cluster = TestCluster::with_job(|spec| {
            spec.completions = Some(5);
            spec.parallelism = Some(5);
            spec.completion_mode = Some(mode.into());
            spec.template.spec.as_mut().unwrap().hostname =
                Some("x".repeat(scaling::MAX_TEMPLATE_BYTES_PER_SYNC / parts));
        });
        let plan = cluster.plan();
        cluster.apply(&plan, usize::MAX);
        assert_eq!(cluster.active().len(), first, "{mode} {parts}");
        cluster.settle();
        assert_eq!(cluster.active().len(), 5, "{mode} {parts}");
    }
}
