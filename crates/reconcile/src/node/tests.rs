//! Tables of node loss: silence, taints, tolerations, the protection against mass failure.
#![allow(clippy::unwrap_used)]

use super::*;
use k8s_openapi::api::core::v1::Toleration;
use proptest::prelude::*;
use serde_json::{Value, json};

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(1_000_000 + second).unwrap()
}

fn node(name: &str, ready: &str, taints: Value) -> Arc<Node> {
    let condition = |type_: &str, status: &str| json!({"type": type_, "status": status, "reason": "r", "message": "m", "lastHeartbeatTime": at(0).to_string(), "lastTransitionTime": at(0).to_string()});
    let status =
        if ready.is_empty() { json!({}) } else { json!({"conditions": [condition("Ready", ready), condition("MemoryPressure", "False")]}) };
    Arc::new(
        piecework_codec::from_value(json!({"metadata": {"name": name, "uid": name}, "spec": {"taints": taints}, "status": status}))
            .unwrap(),
    )
}

fn seen(node: Arc<Node>, silent: i64, pods: Vec<Arc<Pod>>) -> Seen {
    Seen { node, silent: SignedDuration::from_secs(silent), known: SignedDuration::MAX, pods }
}

fn pod(phase: &str, tolerations: Value) -> Arc<Pod> {
    Arc::new(piecework_codec::from_value(json!({"metadata": {"name": "p", "uid": "p"}, "spec": {"containers": [], "tolerations": tolerations}, "status": {"phase": phase}})).unwrap())
}

/// A second node that is well, so that the first is not an outage.
fn other() -> Seen {
    seen(node("other", "True", json!([])), 0, vec![])
}

fn texts(plan: &Plan) -> Vec<String> {
    plan.steps
        .iter()
        .map(|step| match step {
            Step::Conditions { node, conditions, lost } => {
                let all: Vec<String> =
                    conditions.iter().map(|c| format!("{}={}/{}", c.type_, c.status, c.reason.clone().unwrap())).collect();
                format!("{} {}{}", node.name, all.join(" "), if *lost { " lost" } else { "" })
            }
            Step::Taints { node, taints, given_up } => {
                let all: Vec<String> =
                    taints.iter().map(|taint| format!("{}:{}", taint.key.rsplit('/').next().unwrap(), taint.effect)).collect();
                format!("{} [{}]{}", node.name, all.join(" "), if *given_up { " given up" } else { "" })
            }
            Step::Evict(pod) => format!("evict {}", pod.name),
        })
        .collect()
}

fn taint(key: &str, effect: &str, added: i64) -> Value {
    json!({"key": format!("node.kubernetes.io/{key}"), "effect": effect, "timeAdded": at(added).to_string()})
}

#[test]
fn states_become_conditions_and_taints() {
    let unreachable = || json!([taint("unreachable", "NoSchedule", 0), taint("unreachable", "NoExecute", 0)]);
    let foreign = json!({"key": "gpu", "effect": "NoSchedule"});
    // (Ready, silent seconds, taints, steps)
    let rows = [
        ("True", 49, json!([]), vec![]),
        (
            "True",
            50,
            json!([]),
            vec![
                "n Ready=Unknown/NodeStatusUnknown MemoryPressure=Unknown/NodeStatusUnknown DiskPressure=Unknown/NodeStatusNeverUpdated PIDPressure=Unknown/NodeStatusNeverUpdated lost",
                "n [unreachable:NoSchedule unreachable:NoExecute] given up",
            ],
        ),
        ("Unknown", 500, unreachable(), vec![]),
        // The agent is heard of again, and then says that it is ready.
        ("Unknown", 0, unreachable(), vec![]),
        ("True", 0, unreachable(), vec!["n []"]),
        ("False", 0, json!([foreign]), vec!["n [gpu:NoSchedule not-ready:NoSchedule not-ready:NoExecute] given up"]),
        ("False", 0, unreachable(), vec!["n [not-ready:NoSchedule not-ready:NoExecute] given up"]),
        ("True", 0, json!([foreign]), vec![]),
        ("", 49, json!([]), vec![]),
        (
            "",
            50,
            unreachable(),
            vec![
                "n Ready=Unknown/NodeStatusNeverUpdated MemoryPressure=Unknown/NodeStatusNeverUpdated DiskPressure=Unknown/NodeStatusNeverUpdated PIDPressure=Unknown/NodeStatusNeverUpdated",
            ],
        ),
    ];
    for (ready, silent, taints, expected) in rows {
        let plan = reconcile(&[seen(node("n", ready, taints.clone()), silent, vec![]), other()], SILENCE, None, at(100));
        assert_eq!(texts(&plan), expected, "{ready:?} {silent} {taints}");
    }
}

/// Or a node that is silent now and then would keep its Pods for ever.
#[test]
fn tolerations_go_on_when_one_taint_takes_the_place_of_the_other() {
    let before = json!([taint("unreachable", "NoSchedule", 7), taint("unreachable", "NoExecute", 7)]);
    let plan = reconcile(&[seen(node("n", "False", before), 0, vec![]), other()], SILENCE, None, at(200));
    let [Step::Taints { taints, .. }] = &plan.steps[..] else { panic!("{plan:?}") };
    assert_eq!(json!(taints), json!([taint("not-ready", "NoSchedule", 200), taint("not-ready", "NoExecute", 7)]));
}

#[test]
fn a_clock_that_is_set_back_keeps_no_pod_on_a_lost_node() {
    let lost = |since| json!([taint("unreachable", "NoSchedule", since), taint("unreachable", "NoExecute", since)]);
    let mut pod = pod("Running", json!([{"operator": "Exists", "tolerationSeconds": 300}]));
    Arc::make_mut(&mut pod).metadata.creation_timestamp = Some(Time(at(9000)));
    let plan = |since, now| reconcile(&[seen(node("n", "Unknown", lost(since)), 400, vec![pod.clone()]), other()], SILENCE, None, at(now));
    let [Step::Taints { taints, .. }] = &plan(9500, 0).steps[..] else { panic!("the taints keep their time") };
    assert_eq!(json!(taints), lost(0));
    assert_eq!(plan(0, 299).again, Some(at(300)));
    assert_eq!(texts(&plan(0, 300)), ["evict p"]);
}

#[test]
fn time_under_a_taint_that_is_tolerated_for_ever_does_not_count() {
    let swapped = json!([taint("unreachable", "NoSchedule", 600), taint("unreachable", "NoExecute", 0)]);
    let tolerates =
        |key: &str, seconds| json!({"key": format!("node.kubernetes.io/{key}"), "operator": "Exists", "tolerationSeconds": seconds});
    for (not_ready, again) in [(Some(300), None), (None, Some(900))] {
        let pod = pod("Running", json!([tolerates("not-ready", not_ready), tolerates("unreachable", Some(300))]));
        let plan = reconcile(&[seen(node("n", "Unknown", swapped.clone()), 400, vec![pod]), other()], SILENCE, None, at(601));
        assert_eq!((texts(&plan).is_empty(), plan.again), (again.is_some(), again.map(at)), "{not_ready:?}");
    }
}

#[test]
fn tolerations_say_when_a_pod_leaves() {
    let both = json!([taint("unreachable", "NoSchedule", 0), taint("unreachable", "NoExecute", 0)]);
    let tolerates = |seconds: Option<i64>| json!({"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds});
    // (tolerations, phase, seconds since the taint, evicted, look again)
    let rows = [
        (json!([]), "Running", 0, true, None),
        (json!([tolerates(Some(300))]), "Running", 299, false, Some(300)),
        (json!([tolerates(Some(300))]), "Running", 300, true, None),
        (json!([tolerates(None)]), "Running", 100_000, false, None),
        // The first one that covers the taint counts, as upstream.
        (json!([tolerates(Some(300)), tolerates(Some(5))]), "Pending", 5, false, Some(300)),
        (json!([tolerates(Some(5)), tolerates(Some(300))]), "Pending", 5, true, None),
        (json!([{"operator": "Exists"}]), "Running", 100_000, false, None),
        (json!([]), "Succeeded", 9, false, None),
        (json!([{"key": "node.kubernetes.io/not-ready", "operator": "Exists"}]), "Running", 0, true, None),
        (json!([tolerates(Some(-5))]), "Running", 0, true, None),
    ];
    for (tolerations, phase, seconds, evicted, again) in rows {
        let lost = seen(node("n", "Unknown", both.clone()), 400, vec![pod(phase, tolerations.clone())]);
        let plan = reconcile(&[lost, other()], SILENCE, None, at(seconds));
        assert_eq!(texts(&plan), if evicted { vec!["evict p"] } else { vec![] }, "{tolerations} {phase} {seconds}");
        assert_eq!(plan.again, again.map(at), "{tolerations}");
    }
    // Everything was off for long.
    let returning = Seen { known: SignedDuration::ZERO, ..seen(node("n", "Unknown", both.clone()), 0, vec![pod("Running", json!([]))]) };
    assert_eq!(texts(&reconcile(&[returning, other()], SILENCE, None, at(9000))), [""; 0]);
    // A Pod that came to a node with an old taint has its full time. (created, conditions, now, look again)
    let bound = |second: i64| json!([{"type": "PodScheduled", "status": "True", "lastTransitionTime": at(second).to_string()}]);
    for (created, conditions, now, again) in [(1000, json!([]), 1200, 1300), (1000, bound(1010), 1200, 1310), (-50, bound(-40), 100, 300)] {
        let mut late = pod("Running", json!([tolerates(Some(300))]));
        let changed = Arc::make_mut(&mut late);
        changed.metadata.creation_timestamp = Some(Time(at(created)));
        changed.status.as_mut().unwrap().conditions = serde_json::from_value(conditions).unwrap();
        let lost = seen(node("n", "Unknown", both.clone()), 2000, vec![late]);
        let plan = reconcile(&[lost, other()], SILENCE, None, at(now));
        assert_eq!((texts(&plan), plan.again), (vec![], Some(at(again))), "{created}");
    }
    // Taints of users move Pods too, and one toleration is not enough for two taints.
    let added = at(0).to_string();
    let two = json!([{"key": "a", "effect": "NoExecute", "timeAdded": added}, {"key": "b", "value": "x", "effect": "NoExecute", "timeAdded": added}]);
    for (tolerations, evicted) in [
        (json!([{"key": "a", "operator": "Exists"}]), true),
        (json!([{"key": "a", "operator": "Exists"}, {"key": "b", "value": "x"}]), false),
        (json!([{"key": "a", "operator": "Exists"}, {"key": "b", "value": "y"}]), true),
    ] {
        let plan = reconcile(&[seen(node("n", "True", two.clone()), 0, vec![pod("Running", tolerations)])], SILENCE, None, at(0));
        assert_eq!(!plan.steps.is_empty(), evicted);
    }
    // A taint without a time gets one, and counts from then on.
    let undated = reconcile(
        &[seen(node("n", "True", json!([{"key": "a", "effect": "NoExecute"}])), 0, vec![pod("Running", json!([]))])],
        SILENCE,
        None,
        at(7),
    );
    assert_eq!(texts(&undated), ["n [a:NoExecute]"]);
    assert!(matches!(&undated.steps[0], Step::Taints { taints, given_up: false, .. } if taints[0].time_added == Some(Time(at(7)))));
}

/// The machine-wide protection: a controller that hears nobody gives nobody up, and nodes are given up one after the other.
#[test]
fn mass_failures_are_taken_slowly() {
    let lost = |name: &str| seen(node(name, "Unknown", json!([taint("unreachable", "NoSchedule", 0)])), 60, vec![]);
    let well = |name: &str| seen(node(name, "True", json!([])), 0, vec![]);
    let names: Vec<String> = (0..60).map(|number| format!("n{number}")).collect();
    // (lost, well, seconds since the last loss, nodes given up, look again)
    let rows = [
        (1, 1, None, 1, None),
        (2, 1, None, 1, Some(10)),
        (2, 1, Some(9), 0, Some(1)),
        (2, 1, Some(10), 1, Some(10)),
        (2, 1, Some(-50), 1, Some(10)),
        (1, 0, None, 0, None),
        (3, 0, None, 0, None),
        (3, 2, None, 0, None),
        (3, 3, None, 1, Some(10)),
        (40, 20, None, 1, Some(100)),
    ];
    for (lost_count, well_count, since, expected, again) in rows {
        let mut all: Vec<Seen> = names[..lost_count].iter().map(|name| lost(name)).collect();
        all.extend(names[lost_count..lost_count + well_count].iter().map(|name| well(name)));
        let plan = reconcile(&all, SILENCE, since.map(|seconds: i64| at(1000 - seconds)), at(1000));
        assert_eq!(
            plan.steps.iter().filter(|step| matches!(step, Step::Taints { given_up: true, .. })).count(),
            expected,
            "{lost_count} {well_count} {since:?}"
        );
        assert_eq!(plan.again, again.map(|seconds| at(1000 + seconds)), "{lost_count} {well_count} {since:?}");
    }
    // With the last of the others gone too, Pods stay where they are.
    let given_up = json!([taint("unreachable", "NoSchedule", 0), taint("unreachable", "NoExecute", 0)]);
    let plan = reconcile(&[seen(node("n", "Unknown", given_up), 60, vec![])], SILENCE, None, at(1000));
    assert_eq!(texts(&plan), ["n [unreachable:NoSchedule]"]);
}

fn toleration() -> impl Strategy<Value = Toleration> {
    let text = |values: &'static [&'static str]| prop::option::of(prop::sample::select(values).prop_map(str::to_owned));
    let key = text(&["", "node.kubernetes.io/unreachable", "node.kubernetes.io/not-ready", "a"]);
    (key, text(&["Exists", "Equal"]), text(&["", "NoExecute", "NoSchedule"]), prop::option::of(0i64..400))
        .prop_map(|(key, operator, effect, toleration_seconds)| Toleration { key, operator, effect, toleration_seconds, value: None })
}

proptest! {
    /// Applied plans leave nothing to do: taints and conditions that were written are not written again, and a Pod that is going is not
    /// evicted again.
    #[test]
    fn a_second_look_changes_nothing(
        nodes in prop::collection::vec((prop::sample::select(&["True", "False", "Unknown", ""][..]), 0i64..100, any::<bool>()), 1..6),
        tolerations in prop::collection::vec(toleration(), 0..4),
    ) {
        let mut all: Vec<Seen> = nodes.iter().enumerate().map(|(number, (ready, silent, tainted))| {
            let taints = if *tainted { json!([taint("unreachable", "NoExecute", 0)]) } else { json!([]) };
            let tolerations = serde_json::to_value(&tolerations).unwrap();
            seen(node(&number.to_string(), ready, taints), *silent, vec![pod("Running", tolerations)])
        }).collect();
        // What waits for the budget is left over: time passes until all had their turn.
        let mut last = None;
        for round in 0i64..8 {
            let now = at(1000 + round * 100);
            let plan = reconcile(&all, SILENCE, last, now);
            for step in plan.steps {
                match step {
                    Step::Conditions { node, conditions, .. } => {
                        let seen = all.iter_mut().find(|seen| seen.node.metadata.name.as_deref() == Some(&node.name)).unwrap();
                        let status = Arc::make_mut(&mut seen.node).status.get_or_insert_default();
                        let list = status.conditions.get_or_insert_default();
                        list.retain(|old| conditions.iter().all(|new| new.type_ != old.type_));
                        list.extend(conditions);
                    }
                    Step::Taints { node, taints, given_up } => {
                        let seen = all.iter_mut().find(|seen| seen.node.metadata.name.as_deref() == Some(&node.name)).unwrap();
                        Arc::make_mut(&mut seen.node).spec.get_or_insert_default().taints = Some(taints);
                        if given_up {
                            last = Some(now);
                        }
                    }
                    Step::Evict(_) => {}
                }
            }
            for seen in &mut all {
                let taints: Vec<Taint> = current(&seen.node).into_iter().filter(|taint| taint.effect == NO_EXECUTE).collect();
                let leaving = !taints.is_empty() && leaves(&seen.pods[0], &taints, &taints, now).is_some_and(|at| at <= now);
                if leaving {
                    Arc::make_mut(&mut seen.pods[0]).metadata.deletion_timestamp = Some(Time(now));
                }
            }
        }
        let plan = reconcile(&all, SILENCE, last, at(1700));
        prop_assert!(plan.steps.is_empty(), "{:?}", plan.steps);
    }
}

#[test]
fn pressures_keep_further_pods_away() {
    let pressed = |memory: &str, disk: &str, taints: Value| {
        let condition = |type_: &str, status: &str| json!({"type": type_, "status": status});
        let conditions = json!([condition("Ready", "True"), condition("MemoryPressure", memory), condition("DiskPressure", disk)]);
        let node = json!({"metadata": {"name": "n", "uid": "n"}, "spec": {"taints": taints}, "status": {"conditions": conditions}});
        texts(&reconcile(&[seen(Arc::new(piecework_codec::from_value(node).unwrap()), 0, vec![]), other()], SILENCE, None, at(0)))
    };
    let memory = || taint("memory-pressure", "NoSchedule", 0);
    let cases = [
        ("False", "False", json!([]), vec![]),
        ("True", "False", json!([]), vec!["n [memory-pressure:NoSchedule]"]),
        ("True", "True", json!([memory()]), vec!["n [memory-pressure:NoSchedule disk-pressure:NoSchedule]"]),
        ("True", "False", json!([memory()]), vec![]),
        ("Unknown", "False", json!([memory(), taint("mine", "NoSchedule", 0)]), vec!["n [mine:NoSchedule]"]),
        ("False", "False", json!([taint("memory-pressure", "NoExecute", 0)]), vec![]),
    ];
    for (memory, disk, taints, wanted) in cases {
        assert_eq!(pressed(memory, disk, taints.clone()), wanted, "{memory} {disk} {taints}");
    }
}

#[test]
fn a_cordoned_node_has_its_taint() {
    let look = |cordoned: bool, taints: Value| {
        let mut node = node("n", "True", taints);
        Arc::make_mut(&mut node).spec.as_mut().unwrap().unschedulable = Some(cordoned);
        texts(&reconcile(&[seen(node, 0, vec![]), other()], SILENCE, None, at(0)))
    };
    let written = || json!([taint("unschedulable", "NoSchedule", 0)]);
    assert_eq!(look(true, json!([])), ["n [unschedulable:NoSchedule]"]);
    assert!(look(true, written()).is_empty());
    assert_eq!(look(false, written()), ["n []"]);
}
