//! Runs batches on the model cluster, with a scripted agent.

#![allow(clippy::unwrap_used)]

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::{batch::v1::JobSpec, core::v1::PodCondition};
use piecework_batch_api::items::{
    Inputs, ItemIndexes, MAX_LINE_BYTES,
    batch::{Assignment, PROGRESS_CONDITION, Progress, slots},
    steering::BATCH_DRAIN_ANNOTATION,
};
use proptest::prelude::*;

use crate::job::{
    conditions, extension_tests::annotate, interruption_tests::create_job as create_command, pods,
    test_cluster::TestCluster,
};

/// Creates a Job with two Pods at a time and no retries.
fn create_job(size: &str, items: i32, change: impl FnOnce(&mut JobSpec)) -> TestCluster {
    let mut cluster = TestCluster::with_job(|spec| {
        spec.completion_mode = Some("Indexed".into());
        spec.completions = Some(items);
        spec.parallelism = Some(2);
        spec.backoff_limit = None;
        spec.backoff_limit_per_index = Some(0);
        change(spec);
    });
    annotate(&mut cluster, "batch", size);
    cluster
}

fn read_assignment(cluster: &TestCluster, uid: &str) -> Assignment {
    Assignment::from_pod(&cluster.pods[uid]).unwrap().unwrap()
}

/// Settles the Job, checks the items of its active Pods, and returns their UIDs.
#[track_caller]
fn expect_batches(cluster: &mut TestCluster, expected: &[&str]) -> Vec<String> {
    cluster.settle();
    let active = cluster.active();
    let batches = active.iter().map(|uid| read_assignment(cluster, uid).indexes.to_string());
    assert_eq!(Vec::from_iter(batches), expected);
    active
}

fn report(cluster: &mut TestCluster, uid: &str, progress: &str) {
    cluster.start(uid);
    let mut pod = cluster.pods[uid].clone();
    let condition = PodCondition {
        type_: PROGRESS_CONDITION.into(),
        status: "True".into(),
        message: Some(Progress::parse(progress).unwrap().to_string()),
        ..PodCondition::default()
    };
    pod.status.as_mut().unwrap().conditions = Some(vec![condition]);
    cluster.put(uid, pod);
}

/// Runs the Pod's next item, or ends the Pod if it has none.
fn run_item(cluster: &mut TestCluster, uid: &str, succeeds: impl FnOnce(u32) -> bool) {
    let pod = &cluster.pods[uid];
    if pods::has_terminated(pod) || pod.metadata.deletion_grace_period_seconds == Some(0) {
        return;
    }
    let mut progress = Progress::from_pod(pod).unwrap_or_default();
    let indexes = read_assignment(cluster, uid).indexes.difference(&progress.released);
    let Some(item) = indexes.iter().nth(progress.count_finished() as usize) else {
        return cluster.finish_pod(uid, (!progress.failed.is_empty()).into());
    };
    let results = if succeeds(item) { &mut progress.succeeded } else { &mut progress.failed };
    *results = results.iter().chain([item]).collect();
    progress.running = indexes.iter().nth(progress.count_finished() as usize).into_iter().collect();
    progress.elapsed += Duration::from_millis(10);
    report(cluster, uid, &progress.to_string());
}

/// Releases the items after the running one.
fn release_items(cluster: &mut TestCluster, uid: &str) {
    let pod = &cluster.pods[uid];
    let mut progress = Progress::from_pod(pod).unwrap_or_default();
    if let Some(running) = progress.running.last()
        && pod.metadata.deletion_grace_period_seconds != Some(0)
    {
        let indexes = read_assignment(cluster, uid).indexes;
        progress.released = indexes.iter().filter(|item| *item > running).collect();
        report(cluster, uid, &progress.to_string());
    }
}

/// Creates a host command that is pinned to one node.
fn create_shared(items: i32, parallelism: i32) -> TestCluster {
    let mut cluster = create_command(Some(items));
    cluster.change_spec(|spec| {
        spec.parallelism = Some(parallelism);
        let pod = spec.template.spec.as_mut().unwrap();
        pod.node_selector = Some([("kubernetes.io/hostname".into(), "a".into())].into());
        pod.containers = vec![k8s_openapi::api::core::v1::Container {
            name: "main".into(),
            image: Some(piecework_batch_api::host_process::IMAGE.into()),
            ..Default::default()
        }];
    });
    annotate(&mut cluster, "batch", "auto");
    cluster
}

fn list_slots(cluster: &TestCluster) -> Vec<usize> {
    cluster.active().iter().map(|uid| slots::count_assigned(&cluster.pods[uid])).collect()
}

#[test]
fn one_pod_has_all_slots_and_gives_each_back_with_its_last_item() {
    let mut cluster = create_shared(20, 4);
    let first = &expect_batches(&mut cluster, &["0-19"])[0];
    assert_eq!((list_slots(&cluster), cluster.counts()), (vec![4], (0, 0, 4, 0)));
    report(&mut cluster, first, "released=4-19 running=0-3");
    expect_batches(&mut cluster, &["0-19"]);
    report(&mut cluster, first, "succeeded=0,2,3 released=4-19 running=1 elapsedMs=90000");
    cluster.crash();
    expect_batches(&mut cluster, &["0-19", "4-6"]);
    assert_eq!((list_slots(&cluster), cluster.counts()), (vec![4, 3], (3, 0, 4, 0)));
}

#[test]
fn several_pods_start_with_one_item_for_each_slot() {
    let mut cluster = create_shared(5000, 300);
    expect_batches(&mut cluster, &["0-255", "256-299"]);
    assert_eq!(list_slots(&cluster), [256, 44]);
}

#[test]
fn a_lower_parallelism_waits_until_enough_slots_are_empty() {
    let mut cluster = create_shared(20, 4);
    let first = &expect_batches(&mut cluster, &["0-19"])[0];
    report(&mut cluster, first, "running=0-3");
    cluster.change_spec(|spec| spec.parallelism = Some(2));
    expect_batches(&mut cluster, &["0-19"]);
    let annotations = cluster.pods[first].metadata.annotations.as_ref().unwrap();
    assert!(annotations.contains_key(BATCH_DRAIN_ANNOTATION));
    report(&mut cluster, first, "succeeded=0,1 released=4-19 running=2,3 elapsedMs=90000");
    expect_batches(&mut cluster, &["0-19"]);
    report(&mut cluster, first, "succeeded=0-2 released=4-19 running=3 elapsedMs=90000");
    expect_batches(&mut cluster, &["0-19", "4"]);
}

#[test]
fn requests_that_admission_adds_give_each_item_its_own_slot() {
    let mut cluster = create_shared(2000, 3);
    let first = &expect_batches(&mut cluster, &["0-1001"])[0];
    let mut pod = cluster.pods[first].clone();
    let resources = pod.spec.as_mut().unwrap().containers[0].resources.get_or_insert_default();
    resources.requests = Some([("cpu".into(), Default::default())].into());
    assert_eq!(slots::count_usable(&pod), 1);
    cluster.put(first, pod);
    cluster.advance(1);
    expect_batches(&mut cluster, &["0-1001"]);
    assert_eq!(cluster.counts(), (0, 0, 1, 0));
    report(&mut cluster, first, "released=1-1001 running=0");
    expect_batches(&mut cluster, &["0-1001", "1", "2"]);
}

#[test]
fn a_job_that_can_use_several_nodes_has_a_pod_for_each_slot() {
    let mut cluster = create_shared(20, 3);
    cluster.change_spec(|spec| spec.template.spec.as_mut().unwrap().node_selector = None);
    expect_batches(&mut cluster, &["0", "1", "2"]);
}

#[test]
fn released_items_move_at_once_and_outlive_their_first_pod() {
    let mut cluster = create_job("10", 6, |_| {});
    let first = &expect_batches(&mut cluster, &["0-5"])[0];
    report(&mut cluster, first, "succeeded=0 released=2-5 running=1");
    let second = &expect_batches(&mut cluster, &["0-5", "2-5"])[1];
    report(&mut cluster, second, "succeeded=2 running=3");
    cluster.crash();
    expect_batches(&mut cluster, &["0-5", "2-5"]);
    cluster.delete(first);
    cluster.finish_pod(first, 137);
    expect_batches(&mut cluster, &["2-5", "1"]);
    assert_eq!(cluster.status().failed, None);
}

#[test]
fn a_limit_on_failures_ends_each_batch_at_its_first() {
    for (items, limit, expected) in [
        (20, Some(4), Some(1)),
        (20, Some(20), None),
        (20, None, None),
        (200_000, Some(10_000), Some(10_001)),
    ] {
        let mut cluster = create_job("10", items, |spec| spec.max_failed_indexes = limit);
        for uid in expect_batches(&mut cluster, &["0-9", "10-19"]) {
            assert_eq!(read_assignment(&cluster, &uid).max_fails.map(u32::from), expected);
        }
    }
}

#[test]
fn a_retry_that_could_end_a_command_holds_back_new_items() {
    let mut cluster = create_job("10", 40, |spec| {
        spec.backoff_limit_per_index = Some(1);
        spec.max_failed_indexes = Some(0);
    });
    annotate(&mut cluster, "command", "true");
    let uids = expect_batches(&mut cluster, &["0-9", "10-19"]);
    report(&mut cluster, &uids[0], "failed=0");
    cluster.finish_pod(&uids[0], 1);
    expect_batches(&mut cluster, &["10-19"]);
    let annotations = cluster.pods[&uids[1]].metadata.annotations.as_ref().unwrap();
    assert!(annotations.contains_key(BATCH_DRAIN_ANNOTATION));
    report(&mut cluster, &uids[1], "succeeded=10");
    cluster.finish_pod(&uids[1], 0);
    expect_batches(&mut cluster, &[]);
    cluster.advance(10);
    expect_batches(&mut cluster, &["0", "1-9,11"]);
}

proptest! {
    /// Every attempt fails, in any order and at any time.
    #[test]
    fn a_failing_command_reaches_few_items_whatever_its_retries(
        size in prop::sample::select(&[None, Some("1"), Some("10"), Some("auto")][..]),
        (parallelism, retries, max_fails) in (1..5, 0..4, 1..5),
        steps in prop::collection::vec((any::<prop::sample::Index>(), 0..8i64), 1..20),
    ) {
        let mut cluster = create_command(Some(200));
        cluster.change_spec(|spec| {
            spec.parallelism = Some(parallelism);
            spec.backoff_limit_per_index = Some(retries);
            spec.max_failed_indexes = Some(max_fails - 1);
        });
        size.into_iter().for_each(|size| annotate(&mut cluster, "batch", size));
        let mut reached = BTreeSet::new();
        for (choice, seconds) in steps.iter().cycle().take(500) {
            let wait = cluster.settle();
            if conditions::find_true(&cluster.status(), conditions::FAILURE_TARGET).is_some() {
                break;
            }
            let active = cluster.active();
            if active.is_empty() {
                cluster.now = wait.unwrap();
                continue;
            }
            let first_item = |uid: &String| pods::parse_pod_index(&cluster.pods[uid], 200).unwrap();
            reached.extend(active.iter().map(first_item));
            let uid = choice.get(&active);
            if size.is_some() {
                prop_assert_eq!(read_assignment(&cluster, uid).max_fails.map(u32::from), Some(1));
                let item = read_assignment(&cluster, uid).indexes.iter().next().unwrap();
                report(&mut cluster, uid, &format!("failed={item}"));
            }
            cluster.finish_pod(uid, 1);
            cluster.advance(*seconds);
        }
        let reason = "FailureTarget/MaxFailedIndexesExceeded".to_owned();
        prop_assert!(cluster.conditions().contains(&reason));
        prop_assert!((reached.len() as i32) < parallelism + max_fails, "{reached:?}");
    }
}

#[test]
fn failed_items_are_retried_after_their_delay_while_the_pod_runs() {
    let mut cluster = create_job("10", 6, |spec| spec.backoff_limit_per_index = Some(1));
    let first = &expect_batches(&mut cluster, &["0-5"])[0];
    report(&mut cluster, first, "succeeded=0,2 failed=1,3 running=4");
    assert_eq!(cluster.settle(), Some(cluster.now + Duration::from_secs(10)));
    assert_eq!(cluster.counts(), (2, 2, 1, 0));
    cluster.crash();
    cluster.advance(10);
    let second = &expect_batches(&mut cluster, &["0-5", "1,3"])[1];
    report(&mut cluster, second, "succeeded=1 failed=3");
    report(&mut cluster, first, "succeeded=0,2,4,5 failed=1,3");
    // Deleting these Pods for the Job's failure would remove their logs.
    expect_batches(&mut cluster, &["0-5", "1,3"]);
    cluster.finish_all_pods(1);
    cluster.settle();
    assert_eq!(cluster.counts(), (5, 3, 0, 0));
    assert_eq!(cluster.conditions(), ["FailureTarget/FailedIndexes", "Failed/FailedIndexes"]);
}

#[test]
fn a_failed_pod_fails_only_its_running_or_first_item() {
    let mut cluster = create_job("5", 10, |_| {});
    let uids = expect_batches(&mut cluster, &["0-4", "5-9"]);
    // Item 9 belongs to the other Pod.
    report(&mut cluster, &uids[0], "succeeded=0,1,9 running=2");
    cluster.finish_all_pods(137);
    expect_batches(&mut cluster, &["3,4,6-8", "9"]);
    assert_eq!(cluster.status().failed_indexes.unwrap(), "2,5");
}

#[test]
fn a_silent_deleted_pod_is_abandoned_only_if_the_policy_allows() {
    for (policy, expected) in [("TerminatingOrFailed", &["2-4"][..]), ("Failed", &[])] {
        let mut cluster =
            create_job("5", 5, |spec| spec.pod_replacement_policy = Some(policy.into()));
        let uid = &expect_batches(&mut cluster, &["0-4"])[0];
        report(&mut cluster, uid, "succeeded=0,1 running=2");
        cluster.delete(uid);
        expect_batches(&mut cluster, &[]);
        cluster.now = cluster.settle().unwrap_or(cluster.now + Duration::from_secs(3600));
        expect_batches(&mut cluster, expected);
        assert_eq!(cluster.status().failed, None);
    }
}

#[test]
fn items_that_finish_during_cancellation_are_counted() {
    let mut cluster = create_job("5", 5, |_| {});
    let uid = &expect_batches(&mut cluster, &["0-4"])[0];
    cluster.start(uid);
    annotate(&mut cluster, "cancel", "true");
    expect_batches(&mut cluster, &[]);
    report(&mut cluster, uid, "succeeded=0-2 running=3");
    cluster.finish_pod(uid, 143);
    cluster.settle();
    assert_eq!(cluster.counts(), (3, 0, 0, 0));
    assert_eq!(cluster.conditions().pop().unwrap(), "Failed/Cancelled");
}

#[test]
fn a_pod_that_outlives_its_items_is_deleted_when_the_job_stops() {
    let stops: [fn(&mut TestCluster); 3] = [
        |cluster| annotate(cluster, "cancel", "true"),
        |cluster| cluster.change_spec(|spec| spec.suspend = Some(true)),
        |cluster| cluster.change_spec(|spec| spec.completions = Some(5)),
    ];
    for stop in stops {
        let mut cluster = create_job("5", 10, |spec| spec.parallelism = Some(1));
        let uid = &expect_batches(&mut cluster, &["0-4"])[0];
        report(&mut cluster, uid, "succeeded=0-4");
        stop(&mut cluster);
        expect_batches(&mut cluster, &["0-4"]);
        cluster.now = cluster.settle().unwrap();
        expect_batches(&mut cluster, &[]);
    }
}

#[test]
fn a_node_that_ignores_batches_fails_the_job() {
    let mut cluster = create_job("5", 20, |_| {});
    cluster.settle();
    cluster.finish_all_pods(0);
    cluster.settle();
    assert_eq!(cluster.conditions().pop().unwrap(), "Failed/BatchUnsupported");
    assert_eq!(cluster.status().succeeded, None);
}

#[test]
fn conflicts_fail_a_job_that_was_not_validated() {
    let mut cluster = create_job("5", 5, |spec| spec.pod_failure_policy = Some(Default::default()));
    expect_batches(&mut cluster, &[]);
    assert_eq!(cluster.conditions().pop().unwrap(), "Failed/InvalidAnnotation");
}

#[test]
fn duplicate_and_scaled_away_batches_are_deleted() {
    let mut cluster = create_job("5", 5, |_| {});
    let uids = expect_batches(&mut cluster, &["0-4"]);
    cluster.create(cluster.pods[&uids[0]].clone());
    cluster.start(&uids[0]);
    assert_eq!(expect_batches(&mut cluster, &["0-4"]), uids);
    cluster.change_spec(|spec| spec.completions = Some(3));
    expect_batches(&mut cluster, &[]);
    cluster.finish_all_pods(143);
    expect_batches(&mut cluster, &["0-2"]);
}

#[test]
fn assignments_have_inputs_of_limited_size_and_the_timeout() {
    let mut cluster = create_job("9", 4, |spec| {
        spec.template.spec.as_mut().unwrap().active_deadline_seconds = Some(7);
    });
    let long = "x".repeat(MAX_LINE_BYTES);
    let (inputs, objects) = Inputs::split("in", ["a", "b", &long, &long, ""]).unwrap();
    annotate(&mut cluster, "inputs", &inputs.to_string());
    annotate(&mut cluster, "indexes", "1-4");
    expect_batches(&mut cluster, &[]);
    assert_eq!(cluster.plan().needed_chunk, Some(0));
    cluster.state.inputs.chunks.insert(0, Arc::new(inputs.decode_chunk(0, &objects[0]).unwrap()));
    let uid = &expect_batches(&mut cluster, &["1,2", "3,4"])[0];
    let assignment = read_assignment(&cluster, uid);
    assert_eq!(assignment.inputs, Some(format!("b\n{long}\n")));
    assert_eq!(assignment.timeout, Some(Duration::from_secs(7)));
    assert_eq!(cluster.pods[uid].spec.as_ref().unwrap().active_deadline_seconds, None);
}

#[test]
fn automatic_batches_need_few_pods_and_keep_them_busy() {
    let mut cluster = create_job("auto", 600, |_| {});
    expect_batches(&mut cluster, &["0", "1"]);
    for _ in 0..320 {
        cluster.active().iter().for_each(|uid| run_item(&mut cluster, uid, |_| true));
        cluster.settle();
    }
    assert_eq!(cluster.counts(), (600, 0, 0, 0));
    assert!(cluster.created.len() <= 8, "{}", cluster.created.len());
}

/// Something that happens to the Job. The operand selects a Pod or an amount.
#[derive(Debug, Clone, Copy)]
enum Step {
    RunItem,
    Release,
    DeletePod,
    KillPod,
    Sync,
    ObserveJob,
    ObservePods,
    Restart,
    Suspend,
    Scale,
    Wait,
}

fn generate_step() -> impl Strategy<Value = (Step, usize)> {
    use Step::*;
    let step = prop_oneof![
        4 => prop::sample::select(vec![RunItem, Sync, ObserveJob, ObservePods]),
        1 => prop::sample::select(vec![Release, DeletePod, KillPod, Restart, Suspend, Scale, Wait]),
    ];
    (step, 0..12usize)
}

fn apply_step(
    cluster: &mut TestCluster,
    (step, operand): (Step, usize),
    succeeds: impl FnOnce(u32) -> bool,
) {
    let live = cluster.pods.iter().filter(|(_, pod)| !pods::has_terminated(pod));
    match (step, live.cycle().nth(operand).map(|(uid, _)| uid.clone())) {
        (Step::RunItem | Step::Release | Step::DeletePod | Step::KillPod, None) => {}
        (Step::RunItem, Some(uid)) => run_item(cluster, &uid, succeeds),
        (Step::Release, Some(uid)) => release_items(cluster, &uid),
        (Step::DeletePod, Some(uid)) => cluster.delete(&uid),
        (Step::KillPod, Some(uid)) => {
            cluster.delete(&uid);
            cluster.finish_pod(&uid, 137);
        }
        (Step::Sync, _) => _ = cluster.apply(&cluster.plan(), operand),
        (Step::ObserveJob, _) => cluster.observe(operand, 0),
        (Step::ObservePods, _) => cluster.observe(0, operand),
        (Step::Restart, _) => cluster.crash(),
        (Step::Suspend, _) => cluster.change_spec(|spec| spec.suspend = Some(operand < 4)),
        (Step::Scale, _) => cluster.change_spec(|spec| spec.parallelism = Some(operand as i32 / 3)),
        (Step::Wait, _) => cluster.advance(operand as i64),
    }
}

proptest! {
    /// Item `3 * n` fails its first `failures[n]` attempts.
    #[test]
    fn every_attempt_runs_and_counts_exactly_once(
        size in prop::sample::select(vec!["1", "3", "7", "auto"]),
        retries in 0..3i32,
        failures in prop::collection::vec(prop_oneof![Just(0), 0..4i32], 1..16),
        steps in prop::collection::vec(generate_step(), 0..150),
        coalesces in any::<bool>(),
    ) {
        let mut cluster = create_job(size, failures.len() as i32, |spec| {
            spec.backoff_limit_per_index = Some(retries);
            spec.pod_replacement_policy = Some("Failed".into());
        });
        cluster.coalesces = coalesces;
        let failures: BTreeMap<u32, i32> = (0..).step_by(3).zip(failures).collect();
        let items: ItemIndexes = failures.keys().copied().collect();
        annotate(&mut cluster, "indexes", &items.to_string());
        annotate(&mut cluster, "backoff-base", "1s");
        cluster.observe_all();
        let mut runs = BTreeMap::<u32, i32>::new();
        let mut succeeds = |item: u32| {
            *runs.entry(item).or_default() += 1;
            runs[&item] > failures[&item]
        };
        for step in steps {
            apply_step(&mut cluster, step, &mut succeeds);
        }
        cluster.change_spec(|spec| (spec.suspend, spec.parallelism) = (None, Some(3)));
        for round in 0.. {
            prop_assert!(round < 200, "{:?}", cluster.status());
            cluster.observe_all();
            cluster.advance(300);
            cluster.settle();
            if conditions::is_finished(&cluster.job) {
                break;
            }
            for pod in 0..6 {
                apply_step(&mut cluster, (Step::RunItem, pod), &mut succeeds);
            }
        }
        for (item, failures) in &failures {
            prop_assert_eq!(runs[item], retries.min(*failures) + 1, "item {}", item);
        }
        let failed: ItemIndexes = items.iter().filter(|item| failures[item] > retries).collect();
        prop_assert_eq!(ItemIndexes::completed(&cluster.job), items.difference(&failed));
        prop_assert_eq!(ItemIndexes::failed(&cluster.job), failed);
        let (succeeded, failed, ..) = cluster.counts();
        prop_assert_eq!(succeeded + failed, runs.values().sum::<i32>());
    }
}

#[test]
fn only_the_retry_of_a_failed_item_avoids_its_node() {
    let mut cluster = create_job("2", 6, |spec| spec.backoff_limit_per_index = Some(1));
    annotate(&mut cluster, "command", "true");
    let first = expect_batches(&mut cluster, &["0,1", "2,3"]);
    report(&mut cluster, &first[0], "failed=0 running=1 elapsedMs=1");
    cluster.settle();
    cluster.advance(60);
    cluster.change_spec(|spec| spec.parallelism = Some(4));
    let active = expect_batches(&mut cluster, &["0,1", "2,3", "0", "4,5"]);
    let count =
        |uid| piecework_batch_api::attempts::FailedPlacement::read_all(&cluster.pods[uid]).len();
    assert_eq!(Vec::from_iter(active.iter().map(count)), [0, 0, 1, 0]);
}

#[test]
fn last_retries_on_devices_are_marked_and_run_alone() {
    let mut cluster = create_job("2", 4, |spec| {
        spec.backoff_limit_per_index = Some(1);
        let limits = serde_json::json!({"example.com/gpu": "1"});
        let pod = serde_json::json!({
            "restartPolicy": "Never",
            "containers": [{"name": "main", "resources": {"limits": limits}}],
        });
        spec.template.spec = Some(piecework_codec::from_value(pod).unwrap());
    });
    annotate(&mut cluster, "command", "true");
    let first = expect_batches(&mut cluster, &["0,1", "2,3"]);
    report(&mut cluster, &first[0], "failed=0,1 elapsedMs=1");
    cluster.settle();
    cluster.advance(60);
    cluster.change_spec(|spec| spec.parallelism = Some(4));
    let active = expect_batches(&mut cluster, &["0,1", "2,3", "0", "1"]);
    let is_last =
        |uid| piecework_batch_api::attempts::LastRetry::from_pod(&cluster.pods[uid]).is_some();
    assert_eq!(Vec::from_iter(active.iter().map(is_last)), [false, false, true, true]);
}
