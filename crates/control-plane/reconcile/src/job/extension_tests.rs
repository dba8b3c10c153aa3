//! Tests of items, dependencies and cancellation.

use std::{collections::BTreeMap, sync::Arc};

use piecework_batch_api::items::Inputs;

use super::{observed::DependencyState, test_cluster::TestCluster};
use crate::batch::dependencies::find_cycle;

pub(crate) fn annotate(cluster: &mut TestCluster, name: &str, value: &str) {
    let annotations = cluster.job.metadata.annotations.get_or_insert_default();
    annotations.insert(format!("piecework.dev/{name}"), value.into());
    cluster.touch_job();
}

fn with_annotation(name: &str, value: &str) -> TestCluster {
    let mut cluster = TestCluster::with_job(|_| {});
    annotate(&mut cluster, name, value);
    cluster
}

fn observe(cluster: &mut TestCluster, name: &str, state: DependencyState) {
    cluster.state.dependencies.states.insert(name.into(), state);
    cluster.settle();
}

fn last_condition(cluster: &TestCluster) -> String {
    cluster.conditions().pop().unwrap_or_default()
}

#[test]
fn dependency_outcome_decides_whether_the_job_starts() {
    use DependencyState::*;
    let met = "piecework.dev/DependenciesMet/DependenciesMet";
    for (annotation, state, expected) in [
        ("after-success", Complete, met),
        ("after-success", Failed, "Failed/DependencyFailed"),
        ("after-failure", Failed, met),
        ("after-failure", Complete, "Failed/DependencyFailed"),
        ("after-any", Complete, met),
        ("after-any", Failed, met),
        ("after-any", Interrupted, "Failed/DependencyMissing"),
        ("after-any", Missing(String::new()), "Failed/DependencyMissing"),
        ("after-any", Unfinished, ""),
        ("after-any", Unknown, ""),
    ] {
        let mut cluster = with_annotation(annotation, "a");
        observe(&mut cluster, "a", state.clone());
        assert_eq!(last_condition(&cluster), expected, "{annotation} {state:?}");
        assert_eq!(cluster.pods.len(), usize::from(expected == met));
    }
}

#[test]
fn satisfied_dependency_is_remembered_across_restarts() {
    let mut cluster = with_annotation("after-success", "a,b");
    observe(&mut cluster, "a", DependencyState::Complete);
    cluster.crash();
    observe(&mut cluster, "a", DependencyState::Missing(String::new()));
    assert!(cluster.pods.is_empty());
    assert_eq!(cluster.conditions(), ["piecework.dev/DependenciesPartlyMet/PartlyMet"]);
    observe(&mut cluster, "b", DependencyState::Complete);
    observe(&mut cluster, "b", DependencyState::Failed);
    assert_eq!(cluster.active().len(), 1);
    assert_eq!(cluster.conditions(), ["piecework.dev/DependenciesMet/DependenciesMet"]);
}

#[test]
fn resuming_a_waiting_job_does_not_start_it() {
    let mut cluster = with_annotation("after-any", "a");
    for suspend in [true, false] {
        cluster.change_spec(|spec| spec.suspend = Some(suspend));
        cluster.settle();
        assert_eq!((cluster.status().start_time, cluster.pods.len()), (None, 0));
    }
    cluster.advance(60);
    observe(&mut cluster, "a", DependencyState::Failed);
    assert_eq!(cluster.status().start_time.map(|time| time.0), Some(cluster.now));
}

#[test]
fn only_members_of_a_cycle_are_in_it() {
    let edges = BTreeMap::from([("a", "x,b"), ("b", "c"), ("c", "a"), ("outside", "a")]);
    let get = |name: &str| Some(Arc::new(with_annotation("after-any", edges.get(name)?).job));
    assert_eq!(find_cycle("a", get).unwrap(), ["a", "b", "c", "a"]);
    assert_eq!(find_cycle("outside", get), None);
}

#[test]
fn cancellation_does_not_discard_a_success() {
    let mut cluster = TestCluster::with_job(|_| {});
    cluster.settle();
    cluster.finish_all_pods(0);
    annotate(&mut cluster, "cancel", "true");
    cluster.settle();
    assert_eq!(last_condition(&cluster), "Complete/CompletionsReached");
}

#[test]
fn invalid_annotation_fails_a_new_job() {
    for (name, value) in [("indexes", "1-5"), ("after-any", "a b")] {
        let mut cluster = with_annotation(name, value);
        cluster.settle();
        assert_eq!(last_condition(&cluster), "Failed/InvalidAnnotation");
    }
}

#[test]
fn pods_wait_for_their_input_chunk() {
    let mut cluster = TestCluster::with_job(|spec| {
        spec.completions = Some(2);
        spec.parallelism = Some(2);
        spec.completion_mode = Some("Indexed".into());
    });
    annotate(&mut cluster, "indexes", "1,4");
    annotate(&mut cluster, "inputs", "in:2,2,1");
    let inputs = Inputs::parse("in:2,2,1").unwrap();
    for (created, number, text) in [(0, 0, "a\nb\n"), (1, 2, "e\n")] {
        cluster.settle();
        assert_eq!((cluster.pods.len(), cluster.plan().needed_chunk), (created, Some(number)));
        let chunk = inputs.decode_chunk(number, &inputs.build_chunk(number, text.into())).unwrap();
        cluster.state.inputs.chunks = [(number, Arc::new(chunk))].into();
    }
    cluster.settle();
    for (position, input) in [(0, "b"), (1, "e")] {
        let pod = &cluster.pods[&cluster.active_with_index(position)[0]];
        let annotations = pod.metadata.annotations.as_ref().unwrap();
        assert_eq!(annotations["piecework.dev/input"], input);
        assert!(!annotations.contains_key("piecework.dev/input-stem"));
    }
}

#[test]
fn a_rerun_without_items_completes_without_reading_its_inputs() {
    for is_batched in [false, true] {
        let mut cluster = TestCluster::with_job(|spec| {
            spec.completion_mode = Some("Indexed".into());
            spec.completions = Some(0);
            spec.backoff_limit_per_index = Some(0);
        });
        annotate(&mut cluster, "rerun-of", "original");
        annotate(&mut cluster, "inputs", "lines:2");
        if is_batched {
            annotate(&mut cluster, "batch", "auto");
        }
        cluster.settle();
        assert_eq!(last_condition(&cluster), "Complete/CompletionsReached");
        assert!(cluster.pods.is_empty());
    }
}
