//! Property tests that `reconcile` is idempotent, order-independent, monotonic, bounded and safe
//! with stale caches.
//!
//! The model cluster asserts monotonicity, bounds and exactly-once counting on every write.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;

use k8s_openapi::{
    api::batch::v1::{SuccessPolicy, SuccessPolicyRule},
    apimachinery::pkg::apis::meta::v1::Time,
};
use proptest::prelude::*;
use serde_json::json;

use super::{test_cluster::TestCluster, *};
use crate::ownership;

#[derive(Debug, Clone)]
enum Step {
    /// Reconcile from the current caches and apply this many stages.
    Sync(usize),
    Observe {
        job: usize,
        pods: usize,
    },
    Start(usize),
    End(usize, i32),
    Delete(usize),
    Advance(i64),
    Crash,
    Parallelism(i32),
    /// Set both `completions` and `parallelism` of an Indexed Job.
    Resize(i32),
    Suspend(bool),
    /// The Pod is marked as disrupted.
    Disrupt(usize),
    DeleteJob,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0usize..8).prop_map(
            |stages| Step::Sync(if stages > 4 { usize::MAX } else { stages })
        ),
        6 => (0usize..3, 0usize..6).prop_map(|(job, pods)| Step::Observe { job, pods }),
        2 => (0usize..8).prop_map(Step::Start),
        6 => (
            0usize..8,
            prop::sample::select(&[0, 0, 0, 0, 1, 1, 1, 7, 7, 42, 9][..])
        ).prop_map(|(pod, code)| Step::End(pod, code)),
        1 => (0usize..8).prop_map(Step::Delete),
        3 => (0i64..60).prop_map(Step::Advance),
        1 => Just(Step::Crash),
        1 => (0i32..6).prop_map(Step::Parallelism),
        1 => (0i32..7).prop_map(Step::Resize),
        1 => any::<bool>().prop_map(Step::Suspend),
        1 => (0usize..8).prop_map(Step::Disrupt),
        1 => Just(Step::DeleteJob).prop_filter("seldom", |_| true),
    ]
}

#[derive(Debug, Clone)]
struct JobConfig {
    completions: Option<i32>,
    parallelism: i32,
    backoff_limit: i32,
    deadline: Option<i64>,
    only_terminal: bool,
    suspended: bool,
    failure_policy: bool,
    coalesces: bool,
    indexed: Option<IndexedPolicies>,
}

/// The policies of an Indexed Job.
#[derive(Debug, Clone)]
struct IndexedPolicies {
    per_index: Option<i32>,
    max_failed: Option<i32>,
    /// Indexes and count of a success rule.
    success: Option<(Option<&'static str>, Option<i32>)>,
}

fn job_config() -> impl Strategy<Value = JobConfig> {
    let numbers =
        (prop::option::of(0i32..7), 0i32..6, 0i32..5, prop::option::weighted(0.2, 0i64..200));
    let switches =
        (any::<bool>(), prop::bool::weighted(0.1), prop::bool::weighted(0.3), any::<bool>());
    (numbers, switches, prop::option::of(indexed())).prop_map(
        |(
            (completions, parallelism, backoff_limit, deadline),
            (only_terminal, suspended, failure_policy, coalesces),
            indexed,
        )| JobConfig {
            completions: if indexed.is_some() { completions.or(Some(5)) } else { completions },
            parallelism,
            backoff_limit,
            deadline,
            only_terminal,
            suspended,
            failure_policy,
            coalesces,
            indexed,
        },
    )
}

fn indexed() -> impl Strategy<Value = IndexedPolicies> {
    let rule = (
        prop::option::of(prop::sample::select(&["", "1", "0,2", "1-3"][..])),
        prop::option::of(0i32..4),
    );
    (prop::option::of(0i32..3), prop::option::of(0i32..4), prop::option::weighted(0.3, rule))
        .prop_map(|(per_index, max_failed, success)| IndexedPolicies {
            per_index,
            max_failed: max_failed.filter(|_| per_index.is_some()),
            success,
        })
}

fn build_cluster(config: &JobConfig) -> TestCluster {
    let mut cluster = TestCluster::with_job(|spec| {
        spec.completions = config.completions;
        spec.parallelism = Some(config.parallelism);
        spec.backoff_limit = Some(config.backoff_limit);
        spec.active_deadline_seconds = config.deadline;
        spec.suspend = Some(config.suspended);
        spec.pod_replacement_policy =
            Some(if config.only_terminal { "Failed" } else { "TerminatingOrFailed" }.into());
        let per_index = config.indexed.as_ref().and_then(|indexed| indexed.per_index);
        if config.failure_policy {
            let rule = |action: &str, code: i32| {
                json!({
                    "action": action,
                    "onExitCodes": {"operator": "In", "values": [code]},
                })
            };
            let disrupted = json!({
                "action": "Ignore",
                "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}],
            });
            let fatal = if per_index.is_some() { "FailIndex" } else { "Count" };
            let rules = json!({
                "rules": [disrupted, rule("Ignore", 7), rule(fatal, 42), rule("FailJob", 9)],
            });
            spec.pod_failure_policy = serde_json::from_value(rules).unwrap();
        }
        if let Some(indexed) = &config.indexed {
            spec.completion_mode = Some("Indexed".into());
            spec.backoff_limit_per_index = per_index;
            spec.max_failed_indexes = indexed.max_failed;
            if per_index.is_some() {
                spec.backoff_limit = Some(i32::MAX);
            }
            if let Some((indexes, count)) = indexed.success {
                let rule = SuccessPolicyRule {
                    succeeded_indexes: indexes.map(str::to_owned),
                    succeeded_count: count,
                };
                spec.success_policy = Some(SuccessPolicy { rules: vec![rule] });
            }
        }
    });
    cluster.coalesces = config.coalesces;
    cluster.state.is_under_load = config.coalesces;
    cluster
}

fn nth_pod(cluster: &TestCluster, index: usize) -> Option<String> {
    let uids: Vec<&String> = cluster.pods.keys().collect();
    (!uids.is_empty()).then(|| uids[index % uids.len()].clone())
}

fn apply_step(cluster: &mut TestCluster, step: &Step) {
    match step {
        Step::Sync(stages) => {
            let plan = cluster.plan();
            cluster.apply(&plan, *stages);
        }
        Step::Observe { job, pods } => cluster.observe(*job, *pods),
        Step::Advance(seconds) => cluster.advance(*seconds),
        Step::Crash => cluster.crash(),
        Step::Resize(size) => {
            if cluster.is_indexed() {
                cluster.change_spec(|spec| {
                    (spec.completions, spec.parallelism) = (Some(*size), Some(*size))
                });
            }
        }
        Step::Suspend(suspend) => cluster.change_spec(|spec| spec.suspend = Some(*suspend)),
        Step::Disrupt(index) => {
            if let Some(uid) = nth_pod(cluster, *index) {
                cluster.disrupt(&uid);
            }
        }
        Step::Parallelism(parallelism) => {
            cluster.change_spec(|spec| spec.parallelism = Some(*parallelism))
        }
        Step::DeleteJob => {
            // Keep this rare, because a terminating Job masks most other behaviour.
            if cluster.created.len() > 6 && cluster.job.metadata.deletion_timestamp.is_none() {
                cluster.job.metadata.deletion_timestamp = Some(Time(cluster.now));
                cluster.touch_job();
            }
        }
        Step::Start(index) => {
            if let Some(uid) = nth_pod(cluster, *index) {
                cluster.start(&uid);
            }
        }
        Step::End(index, code) => {
            if let Some(uid) = nth_pod(cluster, *index) {
                cluster.finish_pod(&uid, *code);
            }
        }
        Step::Delete(index) => {
            if let Some(uid) = nth_pod(cluster, *index) {
                cluster.delete(&uid);
            }
        }
    }
}

/// Lets every Pod succeed and advances time until the Job settles.
fn run_to_completion(cluster: &mut TestCluster) {
    let spec = cluster.job.spec.as_ref().unwrap();
    if spec.parallelism == Some(0) || spec.suspend == Some(true) {
        cluster.change_spec(|spec| {
            spec.suspend = Some(false);
            spec.parallelism = spec.parallelism.filter(|parallelism| *parallelism > 0).or(Some(2));
        });
    }
    for _ in 0..50 {
        let wait = cluster.settle();
        if conditions::is_finished(&cluster.job)
            || cluster.job.metadata.deletion_timestamp.is_some()
        {
            break;
        }
        if let Some(at) = wait {
            cluster.now = cluster.now.max(at);
        }
        cluster.finish_all_pods(0);
    }
    cluster.finish_all_pods(0);
    cluster.settle();
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 600, ..ProptestConfig::default() })]

    /// Invariants hold despite stale caches, partial plans and crashes, and the Job eventually
    /// settles.
    #[test]
    fn every_history_settles_with_exact_counts(
        config in job_config(),
        steps in prop::collection::vec(step(), 0..80)
    ) {
        let mut cluster = build_cluster(&config);
        for step in &steps {
            apply_step(&mut cluster, step);
        }
        run_to_completion(&mut cluster);
        let deleting = cluster.job.metadata.deletion_timestamp.is_some();
        prop_assert!(
            deleting || conditions::is_finished(&cluster.job),
            "{:?} {:?}",
            cluster.status(),
            cluster.plan()
        );
        let uncounted: Vec<&String> = cluster
            .terminated
            .iter()
            .filter(|(uid, pod)| !cluster.is_accounted_for(uid, pod))
            .map(|(uid, _)| uid)
            .collect();
        prop_assert!(uncounted.is_empty(), "terminated Pods were never counted: {uncounted:?}");
        for pod in cluster.pods.values() {
            prop_assert!(!ownership::has_finalizer(
                &pod.metadata,
                crate::ownership::TRACKING_FINALIZER
            ));
        }
        if let Some(complete) = conditions::find_true(&cluster.status(), conditions::COMPLETE) {
            let early = complete.reason.as_deref() == Some("SuccessPolicy");
            let required = if config.completions.is_some() { cluster.min_completions } else { 1 };
            prop_assert!(early || deleting || cluster.counts().0 >= required);
            // A Job that completed while scaled down stays complete.
            let resized =
                config.completions.is_some_and(|completions| cluster.min_completions < completions);
            let failed = cluster.status().failed_indexes.unwrap_or_default();
            prop_assert!(failed.is_empty() || early || resized, "{failed}");
        }
    }

    /// Once a plan is applied and observed, the next one is empty unless a batch limit was hit.
    /// Pods that disappear as a result of the plan may cause one more status write.
    #[test]
    fn applied_plans_leave_nothing_to_do(
        config in job_config(),
        steps in prop::collection::vec(step(), 0..60)
    ) {
        let mut cluster = build_cluster(&config);
        for step in &steps {
            apply_step(&mut cluster, step);
        }
        cluster.observe_all();
        let plan = cluster.plan();
        let mut seen: BTreeSet<String> = cluster.pods.keys().cloned().collect();
        prop_assert!(cluster.apply(&plan, usize::MAX), "{plan:?}");
        cluster.observe_all();
        let mut next = cluster.plan();
        // Indexed Jobs need an extra sync to create Pods after deleting surplus ones, and to remove
        // a failed Pod's finalizer once its replacement exists.
        let removed = plan
            .stages
            .iter()
            .any(|stage| matches!(stage, Stage::DeletePods { uncounted: true, .. }));
        for allowed in [
            removed && cluster.is_indexed(),
            config.indexed.as_ref().is_some_and(|indexed| indexed.per_index.is_some()),
        ] {
            let creates = next.stages.iter().any(|stage| matches!(stage, Stage::CreatePods(_)));
            if allowed && (removed || !creates) {
                prop_assert!(
                    !next.stages.iter().any(|stage| matches!(stage, Stage::DeletePods { .. })),
                    "{plan:#?}\nthen\n{next:#?}"
                );
                seen.extend(cluster.pods.keys().cloned());
                prop_assert!(cluster.apply(&next, usize::MAX));
                cluster.observe_all();
                next = cluster.plan();
            }
        }
        let vanished = seen.iter().any(|uid| !cluster.pods.contains_key(uid))
            && next.stages.iter().all(|stage| matches!(stage, Stage::WriteStatus(_)));
        prop_assert!(
            next.is_empty() || vanished || plan.requeue_at.is_some_and(|at| at <= cluster.now),
            "{plan:#?}\nthen\n{next:#?}"
        );
    }

    #[test]
    fn the_order_of_pods_does_not_matter(
        config in job_config(),
        steps in prop::collection::vec(step(), 0..60),
        rotation in 0usize..7
    ) {
        let mut cluster = build_cluster(&config);
        for step in &steps {
            apply_step(&mut cluster, step);
        }
        let (job, mut pods) = cluster.cached();
        let plan = reconcile(&job, &pods, &cluster.state, cluster.now);
        pods.reverse();
        let offset = if pods.is_empty() { 0 } else { rotation % pods.len() };
        pods.rotate_left(offset);
        prop_assert_eq!(plan, reconcile(&job, &pods, &cluster.state, cluster.now));
    }
}
