//! How many Pods a Job wants and tells of, played in the model world: parallelism that changes, numbers at the edges, creations that are
//! refused.

#![allow(clippy::unwrap_used)]

use super::{test_cluster::World, *};
use jiff::SignedDuration;

#[test]
fn parallelism_changes_while_running() {
    let mut world = World::job(|spec| {
        spec.completions = Some(10);
        spec.parallelism = Some(0);
    });
    // (parallelism, active)
    for (parallelism, active) in [(0, 0), (4, 4), (1, 1), (20, 10), (0, 0)] {
        world.change_spec(|spec| spec.parallelism = Some(parallelism));
        world.settle();
        assert_eq!(world.active().len(), active, "parallelism {parallelism}");
        assert_eq!(world.numbers(), (0, 0, active as i32, 0));
    }
    assert!(world.conditions().is_empty());
}

/// A quota may refuse Pods for ever; those that run are told all the same.
#[test]
fn live_numbers_are_written_although_creation_is_refused() {
    let mut world = World::job(|spec| {
        spec.completions = Some(5);
        spec.parallelism = Some(2);
    });
    world.settle();
    world.change_spec(|spec| spec.parallelism = Some(5));
    let running = world.active().pop().unwrap();
    world.start(&running);
    world.observe_all();
    let writes_first = |plan: &Plan| matches!(plan.stages.first(), Some(Stage::WriteStatus(_)));
    assert!(!writes_first(&world.plan()), "nothing but creation is needed");
    world.known.learn(Fact::CreationsAsked { count: 3, at: world.now });
    world.known.learn(Fact::CreationsFailed { count: 3 });
    let plan = world.plan();
    assert!(writes_first(&plan), "{plan:?}");
    world.apply(&plan, 1);
    assert_eq!((world.status().active, world.status().ready), (Some(2), Some(1)));
    world.settle();
    assert_eq!((world.active().len(), world.known.refused), (5, false));
}

/// A quota that had no room is asked again when there is some, not whenever a Pod changes.
#[test]
fn creation_waits_for_room() {
    for per_index in [None, Some(1)] {
        let mut world = World::job(|spec| {
            spec.completions = Some(3);
            spec.parallelism = Some(1);
            if per_index.is_some() {
                spec.completion_mode = Some("Indexed".into());
                spec.backoff_limit_per_index = per_index;
                spec.backoff_limit = Some(i32::MAX);
            }
        });
        world.settle();
        world.change_spec(|spec| spec.parallelism = Some(3));
        let until = world.now.saturating_add(SignedDuration::from_secs(5)).unwrap();
        world.known.no_room_until = Some(until);
        assert_eq!((world.settle(), world.active().len()), (Some(until), 1));
        world.end_all(0);
        assert_eq!(world.settle(), Some(until));
        assert_eq!((world.active().len(), world.numbers()), (0, (1, 0, 0, 0)), "what has ended is counted all the same");
        world.now = until;
        assert_eq!((world.settle(), world.active().len()), (None, 2));
    }
}

/// What has ended is noted by then, so no crash can lose it, and a replacement need not wait for the counters.
#[test]
fn replacements_come_before_the_counters_rise() {
    let mut world = World::job(|spec| spec.completions = Some(3));
    world.settle();
    world.end_all(0);
    world.observe_all();
    let plan = world.plan();
    let stages = plan.stages.iter().map(|stage| match stage {
        Stage::WriteStatus(write) => format!("{} succeeded", write.status.succeeded.unwrap_or(0)),
        Stage::RemoveFinalizers(_) => "finalizers".to_owned(),
        Stage::CreatePods(_) => "Pods".to_owned(),
        other => format!("{other:?}"),
    });
    assert_eq!(stages.collect::<Vec<_>>(), ["0 succeeded", "finalizers", "Pods", "1 succeeded"]);
}

#[test]
fn no_completions_wanted() {
    let mut world = World::job(|spec| spec.completions = Some(0));
    world.settle();
    assert_eq!(world.conditions()[1], "Complete/CompletionsReached");
    assert!(world.created.is_empty());
}

#[test]
fn too_many_succeeded() {
    let mut world = World::job(|spec| {
        spec.completions = Some(2);
        spec.parallelism = Some(2);
    });
    for _ in 0..3 {
        let mut extra = template::pod(&world.job).unwrap();
        extra.metadata.owner_references = None;
        let uid = world.create(extra);
        world.end(&uid, 0);
    }
    world.settle();
    assert_eq!(world.numbers(), (3, 0, 0, 0));
    assert_eq!(world.told, ["TooManySucceededPods", "Completed"]);
}

#[test]
fn large_pods_are_created_a_few_at_a_time() {
    // (mode, parts of a sync's bytes that the template has a little more than, Pods of the first sync)
    for (mode, parts, first) in [("NonIndexed", 4, 3), ("Indexed", 4, 3), ("Indexed", 1, 1)] {
        let mut world = World::job(|spec| {
            (spec.completions, spec.parallelism, spec.completion_mode) = (Some(5), Some(5), Some(mode.into()));
            spec.template.spec.as_mut().unwrap().hostname = Some("x".repeat(scaling::TEMPLATE_BYTES_PER_SYNC / parts));
        });
        let plan = world.plan();
        world.apply(&plan, usize::MAX);
        assert_eq!(world.active().len(), first, "{mode} {parts}");
        world.settle();
        assert_eq!(world.active().len(), 5, "{mode} {parts}");
    }
}
