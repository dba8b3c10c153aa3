//! Tests for heartbeat timeouts, taints, tolerations and mass failure protection.
#![allow(clippy::unwrap_used)]

use k8s_openapi::api::core::v1::Toleration;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(1_000_000 + second).unwrap()
}

fn node(name: &str, ready: &str, taints: Value) -> Arc<Node> {
    let condition = |type_: &str, status: &str| {
        json!({
            "type": type_,
            "status": status,
            "reason": "r",
            "message": "m",
            "lastHeartbeatTime": at(0).to_string(),
            "lastTransitionTime": at(0).to_string(),
        })
    };
    let status = if ready.is_empty() {
        json!({})
    } else {
        json!({"conditions": [condition("Ready", ready), condition("MemoryPressure", "False")]})
    };
    Arc::new(
        piecework_codec::from_value(json!({
            "metadata": {"name": name, "uid": name},
            "spec": {"taints": taints},
            "status": status,
        }))
        .unwrap(),
    )
}

fn observed(node: Arc<Node>, silent: i64, pods: Vec<Arc<Pod>>) -> ObservedNode {
    ObservedNode {
        node,
        since_heartbeat: SignedDuration::from_secs(silent),
        observed_for: SignedDuration::MAX,
        pods,
    }
}

fn pod(phase: &str, tolerations: Value) -> Arc<Pod> {
    Arc::new(
        piecework_codec::from_value(json!({
            "metadata": {"name": "p", "uid": "p"},
            "spec": {"containers": [], "tolerations": tolerations},
            "status": {"phase": phase},
        }))
        .unwrap(),
    )
}

/// A healthy second node, so that losing the first is not a full outage.
fn healthy_node() -> ObservedNode {
    observed(node("other", "True", json!([])), 0, vec![])
}

fn describe(plan: &Plan) -> Vec<String> {
    plan.steps
        .iter()
        .map(|step| match step {
            NodeStep::Conditions { node, conditions, was_ready } => {
                let summaries: Vec<String> = conditions
                    .iter()
                    .map(|c| format!("{}={}/{}", c.type_, c.status, c.reason.clone().unwrap()))
                    .collect();
                format!(
                    "{} {}{}",
                    node.name,
                    summaries.join(" "),
                    if *was_ready { " lost" } else { "" }
                )
            }
            NodeStep::Taints { node, taints, starts_eviction } => {
                let summaries: Vec<String> = taints
                    .iter()
                    .map(|taint| {
                        format!("{}:{}", taint.key.rsplit('/').next().unwrap(), taint.effect)
                    })
                    .collect();
                format!(
                    "{} [{}]{}",
                    node.name,
                    summaries.join(" "),
                    if *starts_eviction { " evicting" } else { "" }
                )
            }
            NodeStep::Evict(pod) => format!("evict {}", pod.name),
            NodeStep::Remove { node, pods } => format!("remove {} with {}", node.name, pods.len()),
        })
        .collect()
}

#[test]
fn removes_a_temporary_node_that_has_left_or_is_silent() {
    use piecework_api::node_labels::{DEPARTED_ANNOTATION, TEMPORARY_LABEL};
    for (is_temporary, has_left, silent, is_removed) in [
        (true, false, 49, false),
        (true, false, 50, true),
        (true, true, 0, true),
        (false, true, 0, false),
        (false, false, 5000, false),
    ] {
        let mut node = Arc::unwrap_or_clone(node("n", "True", json!([])));
        let flag = |key: &str| [(key.to_owned(), "true".to_owned())].into();
        node.metadata.labels = is_temporary.then(|| flag(TEMPORARY_LABEL));
        node.metadata.annotations = has_left.then(|| flag(DEPARTED_ANNOTATION));
        let pods = ["Pending", "Running", "Failed", "Succeeded"].map(|phase| pod(phase, json!([])));
        // It is the only node, which for a permanent one would suggest a network outage.
        let nodes = [observed(Arc::new(node), silent, pods.into())];
        let steps = describe(&reconcile(&nodes, DEFAULT_GRACE_PERIOD, None, at(0)));
        assert_eq!(steps == ["remove n with 2"], is_removed, "{steps:?}");
    }
}

fn taint(key: &str, effect: &str, added: i64) -> Value {
    json!({
        "key": format!("node.kubernetes.io/{key}"),
        "effect": effect,
        "timeAdded": at(added).to_string(),
    })
}

#[test]
fn states_become_conditions_and_taints() {
    let unreachable =
        || json!([taint("unreachable", "NoSchedule", 0), taint("unreachable", "NoExecute", 0)]);
    let foreign = json!({"key": "gpu", "effect": "NoSchedule"});
    // (Ready, seconds since heartbeat, taints, steps)
    let rows = [
        ("True", 49, json!([]), vec![]),
        (
            "True",
            50,
            json!([]),
            vec![
                "n Ready=Unknown/NodeStatusUnknown MemoryPressure=Unknown/NodeStatusUnknown \
                 DiskPressure=Unknown/NodeStatusNeverUpdated \
                 PIDPressure=Unknown/NodeStatusNeverUpdated lost",
                "n [unreachable:NoSchedule unreachable:NoExecute] evicting",
            ],
        ),
        ("Unknown", 500, unreachable(), vec![]),
        // Heartbeats resume, then the agent reports Ready.
        ("Unknown", 0, unreachable(), vec![]),
        ("True", 0, unreachable(), vec!["n []"]),
        (
            "False",
            0,
            json!([foreign]),
            vec!["n [gpu:NoSchedule not-ready:NoSchedule not-ready:NoExecute] evicting"],
        ),
        ("False", 0, unreachable(), vec!["n [not-ready:NoSchedule not-ready:NoExecute] evicting"]),
        ("True", 0, json!([foreign]), vec![]),
        ("", 49, json!([]), vec![]),
        (
            "",
            50,
            unreachable(),
            vec![
                "n Ready=Unknown/NodeStatusNeverUpdated \
                 MemoryPressure=Unknown/NodeStatusNeverUpdated \
                 DiskPressure=Unknown/NodeStatusNeverUpdated \
                 PIDPressure=Unknown/NodeStatusNeverUpdated",
            ],
        ),
    ];
    for (ready, silent, taints, expected) in rows {
        let plan = reconcile(
            &[observed(node("n", ready, taints.clone()), silent, vec![]), healthy_node()],
            DEFAULT_GRACE_PERIOD,
            None,
            at(100),
        );
        assert_eq!(describe(&plan), expected, "{ready:?} {silent} {taints}");
    }
}

/// Otherwise a flapping node would never have its Pods evicted.
#[test]
fn swapping_taints_keeps_time_added() {
    let before =
        json!([taint("unreachable", "NoSchedule", 7), taint("unreachable", "NoExecute", 7)]);
    let plan = reconcile(
        &[observed(node("n", "False", before), 0, vec![]), healthy_node()],
        DEFAULT_GRACE_PERIOD,
        None,
        at(200),
    );
    let [NodeStep::Taints { taints, .. }] = &plan.steps[..] else { panic!("{plan:?}") };
    assert_eq!(
        json!(taints),
        json!([taint("not-ready", "NoSchedule", 200), taint("not-ready", "NoExecute", 7)])
    );
}

#[test]
fn clock_step_back_does_not_block_eviction() {
    let lost = |since| {
        json!([taint("unreachable", "NoSchedule", since), taint("unreachable", "NoExecute", since)])
    };
    let mut pod = pod("Running", json!([{"operator": "Exists", "tolerationSeconds": 300}]));
    Arc::make_mut(&mut pod).metadata.creation_timestamp = Some(Time(at(9000)));
    let plan = |since, now| {
        reconcile(
            &[observed(node("n", "Unknown", lost(since)), 400, vec![pod.clone()]), healthy_node()],
            DEFAULT_GRACE_PERIOD,
            None,
            at(now),
        )
    };
    let [NodeStep::Taints { taints, .. }] = &plan(9500, 0).steps[..] else {
        panic!("timeAdded should have been reset")
    };
    assert_eq!(json!(taints), lost(0));
    assert_eq!(plan(0, 299).requeue_at, Some(at(300)));
    assert_eq!(describe(&plan(0, 300)), ["evict p"]);
}

#[test]
fn time_under_a_taint_that_is_tolerated_for_ever_does_not_count() {
    let swapped =
        json!([taint("unreachable", "NoSchedule", 600), taint("unreachable", "NoExecute", 0)]);
    let tolerates = |key: &str, seconds| {
        json!({
            "key": format!("node.kubernetes.io/{key}"),
            "operator": "Exists",
            "tolerationSeconds": seconds,
        })
    };
    for (not_ready, requeue_at) in [(Some(300), None), (None, Some(900))] {
        let pod = pod(
            "Running",
            json!([tolerates("not-ready", not_ready), tolerates("unreachable", Some(300))]),
        );
        let plan = reconcile(
            &[observed(node("n", "Unknown", swapped.clone()), 400, vec![pod]), healthy_node()],
            DEFAULT_GRACE_PERIOD,
            None,
            at(601),
        );
        assert_eq!(
            (describe(&plan).is_empty(), plan.requeue_at),
            (requeue_at.is_some(), requeue_at.map(at)),
            "{not_ready:?}"
        );
    }
}

#[test]
fn tolerations_determine_eviction_time() {
    let both = json!([taint("unreachable", "NoSchedule", 0), taint("unreachable", "NoExecute", 0)]);
    let tolerates = |seconds: Option<i64>| {
        json!({
            "key": "node.kubernetes.io/unreachable",
            "operator": "Exists",
            "effect": "NoExecute",
            "tolerationSeconds": seconds,
        })
    };
    // (tolerations, phase, seconds since the taint, evicted, requeue)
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
        (
            json!([{"key": "node.kubernetes.io/not-ready", "operator": "Exists"}]),
            "Running",
            0,
            true,
            None,
        ),
        (json!([tolerates(Some(-5))]), "Running", 0, true, None),
    ];
    for (tolerations, phase, seconds, evicted, requeue_at) in rows {
        let lost = observed(
            node("n", "Unknown", both.clone()),
            400,
            vec![pod(phase, tolerations.clone())],
        );
        let plan = reconcile(&[lost, healthy_node()], DEFAULT_GRACE_PERIOD, None, at(seconds));
        assert_eq!(
            describe(&plan),
            if evicted { vec!["evict p"] } else { vec![] },
            "{tolerations} {phase} {seconds}"
        );
        assert_eq!(plan.requeue_at, requeue_at.map(at), "{tolerations}");
    }
    // The whole cluster restarts after a long downtime.
    let returning = ObservedNode {
        observed_for: SignedDuration::ZERO,
        ..observed(node("n", "Unknown", both.clone()), 0, vec![pod("Running", json!([]))])
    };
    assert_eq!(
        describe(&reconcile(&[returning, healthy_node()], DEFAULT_GRACE_PERIOD, None, at(9000))),
        [""; 0]
    );
    // A Pod bound after the taint gets its full toleration period. (created, conditions, now,
    // requeue)
    let bound = |second: i64| {
        json!([{
            "type": "PodScheduled",
            "status": "True",
            "lastTransitionTime": at(second).to_string(),
        }])
    };
    for (created, conditions, now, requeue_at) in [
        (1000, json!([]), 1200, 1300),
        (1000, bound(1010), 1200, 1310),
        (-50, bound(-40), 100, 300),
    ] {
        let mut late = pod("Running", json!([tolerates(Some(300))]));
        let changed = Arc::make_mut(&mut late);
        changed.metadata.creation_timestamp = Some(Time(at(created)));
        changed.status.as_mut().unwrap().conditions = serde_json::from_value(conditions).unwrap();
        let lost = observed(node("n", "Unknown", both.clone()), 2000, vec![late]);
        let plan = reconcile(&[lost, healthy_node()], DEFAULT_GRACE_PERIOD, None, at(now));
        assert_eq!((describe(&plan), plan.requeue_at), (vec![], Some(at(requeue_at))), "{created}");
    }
    // User taints also evict, and each needs a toleration.
    let added = at(0).to_string();
    let two = json!([
        {"key": "a", "effect": "NoExecute", "timeAdded": added},
        {"key": "b", "value": "x", "effect": "NoExecute", "timeAdded": added}
    ]);
    for (tolerations, evicted) in [
        (json!([{"key": "a", "operator": "Exists"}]), true),
        (json!([{"key": "a", "operator": "Exists"}, {"key": "b", "value": "x"}]), false),
        (json!([{"key": "a", "operator": "Exists"}, {"key": "b", "value": "y"}]), true),
    ] {
        let plan = reconcile(
            &[observed(node("n", "True", two.clone()), 0, vec![pod("Running", tolerations)])],
            DEFAULT_GRACE_PERIOD,
            None,
            at(0),
        );
        assert_eq!(!plan.steps.is_empty(), evicted);
    }
    // A taint without a time gets one, and counts from then on.
    let undated = reconcile(
        &[observed(
            node("n", "True", json!([{"key": "a", "effect": "NoExecute"}])),
            0,
            vec![pod("Running", json!([]))],
        )],
        DEFAULT_GRACE_PERIOD,
        None,
        at(7),
    );
    assert_eq!(describe(&undated), ["n [a:NoExecute]"]);
    assert!(matches!(
        &undated.steps[0],
        NodeStep::Taints {
            taints,
            starts_eviction: false,
            ..
        } if taints[0].time_added == Some(Time(at(7)))
    ));
}

/// Nodes are tainted one at a time, and not at all during a full outage.
#[test]
fn rate_limits_mass_failures() {
    let lost = |name: &str| {
        observed(node(name, "Unknown", json!([taint("unreachable", "NoSchedule", 0)])), 60, vec![])
    };
    let healthy = |name: &str| observed(node(name, "True", json!([])), 0, vec![]);
    let names: Vec<String> = (0..60).map(|number| format!("n{number}")).collect();
    // (lost, healthy, seconds since the last eviction, nodes tainted, requeue)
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
    for (lost_count, healthy_count, since, expected, requeue_at) in rows {
        let mut nodes: Vec<ObservedNode> =
            names[..lost_count].iter().map(|name| lost(name)).collect();
        nodes
            .extend(names[lost_count..lost_count + healthy_count].iter().map(|name| healthy(name)));
        let plan = reconcile(
            &nodes,
            DEFAULT_GRACE_PERIOD,
            since.map(|seconds: i64| at(1000 - seconds)),
            at(1000),
        );
        assert_eq!(
            plan.steps
                .iter()
                .filter(|step| matches!(step, NodeStep::Taints { starts_eviction: true, .. }))
                .count(),
            expected,
            "{lost_count} {healthy_count} {since:?}"
        );
        assert_eq!(
            plan.requeue_at,
            requeue_at.map(|seconds| at(1000 + seconds)),
            "{lost_count} {healthy_count} {since:?}"
        );
    }
    // A full outage removes existing `NoExecute` taints.
    let eviction_taints =
        json!([taint("unreachable", "NoSchedule", 0), taint("unreachable", "NoExecute", 0)]);
    let plan = reconcile(
        &[observed(node("n", "Unknown", eviction_taints), 60, vec![])],
        DEFAULT_GRACE_PERIOD,
        None,
        at(1000),
    );
    assert_eq!(describe(&plan), ["n [unreachable:NoSchedule]"]);
}

fn toleration() -> impl Strategy<Value = Toleration> {
    let text = |values: &'static [&'static str]| {
        prop::option::of(prop::sample::select(values).prop_map(str::to_owned))
    };
    let key = text(&["", "node.kubernetes.io/unreachable", "node.kubernetes.io/not-ready", "a"]);
    (
        key,
        text(&["Exists", "Equal"]),
        text(&["", "NoExecute", "NoSchedule"]),
        prop::option::of(0i64..400),
    )
        .prop_map(|(key, operator, effect, toleration_seconds)| Toleration {
            key,
            operator,
            effect,
            toleration_seconds,
            value: None,
        })
}

proptest! {
    #[test]
    fn reconciliation_is_idempotent(
        nodes in prop::collection::vec(
            (
                prop::sample::select(&["True", "False", "Unknown", ""][..]),
                0i64..100,
                any::<bool>()
            ),
            1..6
        ),
        tolerations in prop::collection::vec(toleration(), 0..4),
    ) {
        let mut all: Vec<ObservedNode> = nodes
            .iter()
            .enumerate()
            .map(|(number, (ready, silent, tainted))| {
                let taints = if *tainted {
                    json!([taint("unreachable", "NoExecute", 0)])
                } else {
                    json!([])
                };
                let tolerations = serde_json::to_value(&tolerations).unwrap();
                observed(
                    node(&number.to_string(), ready, taints),
                    *silent,
                    vec![pod("Running", tolerations)],
                )
            })
            .collect();
        // Advance time until the rate limiter has admitted every node.
        let mut last = None;
        for round in 0i64..8 {
            let now = at(1000 + round * 100);
            let plan = reconcile(&all, DEFAULT_GRACE_PERIOD, last, now);
            for step in plan.steps {
                match step {
                    NodeStep::Conditions { node, conditions, .. } => {
                        let observed = all
                            .iter_mut()
                            .find(|observed| {
                                observed.node.metadata.name.as_deref() == Some(&node.name)
                            })
                            .unwrap();
                        let status =
                            Arc::make_mut(&mut observed.node).status.get_or_insert_default();
                        let list = status.conditions.get_or_insert_default();
                        list.retain(|old| conditions.iter().all(|new| new.type_ != old.type_));
                        list.extend(conditions);
                    }
                    NodeStep::Taints { node, taints, starts_eviction } => {
                        let observed = all
                            .iter_mut()
                            .find(|observed| {
                                observed.node.metadata.name.as_deref() == Some(&node.name)
                            })
                            .unwrap();
                        Arc::make_mut(&mut observed.node).spec.get_or_insert_default().taints =
                            Some(taints);
                        if starts_eviction {
                            last = Some(now);
                        }
                    }
                    NodeStep::Evict(_) | NodeStep::Remove { .. } => {}
                }
            }
            for observed in &mut all {
                let taints: Vec<Taint> = current_taints(&observed.node)
                    .into_iter()
                    .filter(|taint| taint.effect == NO_EXECUTE)
                    .collect();
                let is_evicted = !taints.is_empty()
                    && compute_eviction_time(&observed.pods[0], &taints, &taints, now)
                        .is_some_and(|at| at <= now);
                if is_evicted {
                    Arc::make_mut(&mut observed.pods[0]).metadata.deletion_timestamp =
                        Some(Time(now));
                }
            }
        }
        let plan = reconcile(&all, DEFAULT_GRACE_PERIOD, last, at(1700));
        prop_assert!(plan.steps.is_empty(), "{:?}", plan.steps);
    }
}

#[test]
fn pressure_conditions_add_no_schedule_taints() {
    let steps_for = |memory: &str, disk: &str, taints: Value| {
        let condition = |type_: &str, status: &str| json!({"type": type_, "status": status});
        let conditions = json!([
            condition("Ready", "True"),
            condition("MemoryPressure", memory),
            condition("DiskPressure", disk)
        ]);
        let node = json!({
            "metadata": {"name": "n", "uid": "n"},
            "spec": {"taints": taints},
            "status": {"conditions": conditions},
        });
        describe(&reconcile(
            &[
                observed(Arc::new(piecework_codec::from_value(node).unwrap()), 0, vec![]),
                healthy_node(),
            ],
            DEFAULT_GRACE_PERIOD,
            None,
            at(0),
        ))
    };
    let memory = || taint("memory-pressure", "NoSchedule", 0);
    let cases = [
        ("False", "False", json!([]), vec![]),
        ("True", "False", json!([]), vec!["n [memory-pressure:NoSchedule]"]),
        (
            "True",
            "True",
            json!([memory()]),
            vec!["n [memory-pressure:NoSchedule disk-pressure:NoSchedule]"],
        ),
        ("True", "False", json!([memory()]), vec![]),
        (
            "Unknown",
            "False",
            json!([memory(), taint("mine", "NoSchedule", 0)]),
            vec!["n [mine:NoSchedule]"],
        ),
        ("False", "False", json!([taint("memory-pressure", "NoExecute", 0)]), vec![]),
    ];
    for (memory, disk, taints, expected) in cases {
        assert_eq!(steps_for(memory, disk, taints.clone()), expected, "{memory} {disk} {taints}");
    }
}

#[test]
fn a_cordoned_node_has_its_taint() {
    let steps_for = |cordoned: bool, taints: Value| {
        let mut node = node("n", "True", taints);
        Arc::make_mut(&mut node).spec.as_mut().unwrap().unschedulable = Some(cordoned);
        describe(&reconcile(
            &[observed(node, 0, vec![]), healthy_node()],
            DEFAULT_GRACE_PERIOD,
            None,
            at(0),
        ))
    };
    let cordon_taint = || json!([taint("unschedulable", "NoSchedule", 0)]);
    assert_eq!(steps_for(true, json!([])), ["n [unschedulable:NoSchedule]"]);
    assert!(steps_for(true, cordon_taint()).is_empty());
    assert_eq!(steps_for(false, cordon_taint()), ["n []"]);
}
