//! Tables of decisions, and the law that no node is ever over-committed.

#![allow(clippy::unwrap_used)]

use super::{schedule as schedule_with, *};
use k8s_openapi::api::core::v1::Namespace;
use proptest::prelude::*;
use serde_json::{Value, json};

pub(crate) fn node(name: &str, cpu: &str, memory: &str, pods: u32, more: Value) -> Arc<Node> {
    let mut value = json!({"metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}}, "spec": {},
        "status": {"conditions": [{"type": "Ready", "status": "True"}], "allocatable": {"cpu": cpu, "memory": memory, "pods": pods.to_string()}}});
    merge(&mut value, more);
    Arc::new(piecework_codec::from_value(value).unwrap())
}

pub(crate) fn pod(name: &str, cpu: &str, memory: &str, more: Value) -> Arc<Pod> {
    let mut value = json!({"metadata": {"name": name, "namespace": "default"},
        "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": cpu, "memory": memory}}}]}});
    merge(&mut value, more);
    Arc::new(piecework_codec::from_value(value).unwrap())
}

fn merge(into: &mut Value, more: Value) {
    match (into, more) {
        (Value::Object(into), Value::Object(more)) => {
            for (key, value) in more {
                merge(into.entry(key).or_insert(Value::Null), value);
            }
        }
        (_, Value::Null) => {}
        (into, more) => *into = more,
    }
}

/// The Pods that take room.
pub(crate) fn placed(there: &[Arc<Pod>]) -> Vec<Arc<Placed>> {
    there.iter().filter_map(Placed::of).map(Arc::new).collect()
}

/// Without storage.
pub(crate) fn schedule(nodes: &[Arc<Node>], there: &[Arc<Pod>], pending: &[Arc<Pod>], namespaces: &Namespaces) -> Vec<Decision> {
    schedule_with(nodes, &placed(there), pending, namespaces, &Claims::default(), &[])
}

fn none() -> [Arc<Namespace>; 0] {
    []
}

/// What is wrong with the nodes, without what is said of preemption.
pub(crate) fn without_preemption(message: &str) -> String {
    message.split(" preemption: ").next().unwrap_or_default().to_owned()
}

pub(crate) fn told(decisions: &[Decision]) -> Vec<String> {
    decisions
        .iter()
        .map(|decision| match decision {
            Decision::Bind { pod, node } | Decision::Select { pod, node, .. } => {
                format!("{} on {node}", pod.metadata.name.clone().unwrap())
            }
            Decision::Unschedulable { message, .. } => without_preemption(message),
            Decision::Preempt { pod, node, victims, .. } => {
                let names: Vec<String> = victims.iter().filter_map(|victim| victim.metadata.name.clone()).collect();
                format!("{} on {node} without {}", pod.metadata.name.clone().unwrap(), names.join(","))
            }
        })
        .collect()
}

#[test]
fn one_pod_on_one_node() {
    let none = Value::Null;
    let affinity = |operator: &str, values: Value| {
        json!({"spec": {"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [
            {"matchExpressions": [{"key": "size", "operator": operator, "values": values}]}]}}}}})
    };
    let tainted = json!({"spec": {"taints": [{"key": "k", "value": "v", "effect": "NoSchedule"}]}});
    let tolerating = |toleration: Value| json!({"spec": {"tolerations": [toleration]}});
    let labelled = json!({"metadata": {"labels": {"size": "7"}}});
    let not_ready = json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}});
    const AFFINITY: &str = "0/1 nodes are available: 1 node(s) didn't match Pod's node affinity/selector.";
    const TAINT: &str = "0/1 nodes are available: 1 node(s) had untolerated taint(s).";
    let rows: Vec<(&str, &str, Value, Value, &str)> = vec![
        ("1", "1Gi", none.clone(), none.clone(), "p on n"),
        ("2", "1Gi", none.clone(), none.clone(), "p on n"),
        ("2001m", "1Gi", none.clone(), none.clone(), "0/1 nodes are available: 1 Insufficient cpu."),
        ("3", "5Gi", none.clone(), none.clone(), "0/1 nodes are available: 1 Insufficient cpu, 1 Insufficient memory."),
        ("1", "1", none.clone(), json!({"status": {"allocatable": {"pods": "0"}}}), "0/1 nodes are available: 1 Too many pods."),
        ("1", "1", none.clone(), json!({"spec": {"unschedulable": true}}), "0/1 nodes are available: 1 node(s) were unschedulable."),
        ("1", "1", json!({"spec": {"nodeSelector": {"size": "7"}}}), none.clone(), AFFINITY),
        ("1", "1", json!({"spec": {"nodeSelector": {"size": "7"}}}), labelled.clone(), "p on n"),
        ("1", "1", affinity("In", json!(["6", "7"])), labelled.clone(), "p on n"),
        ("1", "1", affinity("NotIn", json!(["7"])), labelled.clone(), AFFINITY),
        ("1", "1", affinity("Gt", json!(["6"])), labelled.clone(), "p on n"),
        ("1", "1", affinity("Lt", json!(["6"])), labelled.clone(), AFFINITY),
        ("1", "1", affinity("DoesNotExist", json!([])), none.clone(), "p on n"),
        ("1", "1", none.clone(), tainted.clone(), TAINT),
        ("1", "1", tolerating(json!({"key": "k", "value": "v"})), tainted.clone(), "p on n"),
        ("1", "1", tolerating(json!({"key": "k", "value": "w"})), tainted.clone(), TAINT),
        ("1", "1", tolerating(json!({"key": "k", "operator": "Exists", "effect": "NoExecute"})), tainted.clone(), TAINT),
        ("1", "1", tolerating(json!({"operator": "Exists"})), tainted.clone(), "p on n"),
        ("1", "1", none.clone(), json!({"spec": {"taints": [{"key": taint::CORDONED, "effect": "NoSchedule"}]}}), "p on n"),
        ("1", "1", none.clone(), not_ready, "0/1 nodes are available: 1 node(s) had untolerated taint(s)."),
        (
            "1",
            "1",
            json!({"spec": {"topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "k", "whenUnsatisfiable": "DoNotSchedule"}]}}),
            none.clone(),
            "0/1 nodes are available: 1 node(s) didn't match pod topology spread constraints (missing required label).",
        ),
        (
            "1",
            "1",
            json!({"spec": {"initContainers": [{"name": "i", "resources": {"requests": {"cpu": "3"}}}]}}),
            none.clone(),
            "0/1 nodes are available: 1 Insufficient cpu.",
        ),
        (
            "1",
            "1",
            json!({"spec": {"initContainers": [{"name": "i", "restartPolicy": "Always", "resources": {"requests": {"cpu": "1100m"}}}]}}),
            none.clone(),
            "0/1 nodes are available: 1 Insufficient cpu.",
        ),
    ];
    for (cpu, memory, pod_more, node_more, expected) in rows {
        let decisions = schedule(&[node("n", "2", "4Gi", 10, node_more.clone())], &[], &[pod("p", cpu, memory, pod_more.clone())], &[]);
        assert_eq!(told(&decisions), [expected], "{pod_more} {node_more}");
    }
}

#[test]
fn no_nodes() {
    assert_eq!(told(&schedule(&[], &[], &[pod("p", "1", "1", Value::Null)], &none())), ["no nodes available to schedule pods"]);
}

#[test]
fn pods_that_do_not_wait_get_no_decision() {
    let nodes = [node("n", "2", "4Gi", 10, Value::Null)];
    for more in [
        json!({"spec": {"nodeName": "n"}}),
        json!({"spec": {"schedulingGates": [{"name": "g"}]}}),
        json!({"spec": {"schedulerName": "mine"}}),
        json!({"status": {"phase": "Failed"}}),
        json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
    ] {
        assert!(schedule(&nodes, &[], &[pod("p", "1", "1", more.clone())], &none()).is_empty(), "{more}");
    }
}

#[test]
fn spreads_to_the_least_allocated_and_breaks_ties_by_name() {
    let nodes = [node("b", "4", "8Gi", 10, Value::Null), node("a", "4", "8Gi", 10, Value::Null)];
    let pending = [pod("1", "1", "1Gi", Value::Null), pod("2", "1", "1Gi", Value::Null), pod("3", "1", "1Gi", Value::Null)];
    assert_eq!(told(&schedule(&nodes, &[], &pending, &none())), ["1 on a", "2 on b", "3 on a"]);
}

#[test]
fn priority_goes_first_and_ended_pods_take_no_room() {
    let nodes = [node("n", "2", "8Gi", 10, Value::Null)];
    let ended = pod("ended", "2", "1Gi", json!({"spec": {"nodeName": "n"}, "status": {"phase": "Succeeded"}}));
    let pending = [pod("low", "2", "1", Value::Null), pod("high", "2", "1", json!({"spec": {"priority": 5}}))];
    assert_eq!(told(&schedule(&nodes, &[ended], &pending, &none())), ["high on n", "0/1 nodes are available: 1 Insufficient cpu."]);
}

/// Upstream sees them in the order in which the Job controller made them.
#[test]
fn pods_of_an_indexed_job_go_in_the_order_of_their_indexes() {
    let nodes = [node("n", "2", "8Gi", 10, Value::Null)];
    let pending = ["j-10-aaaaa", "j-2-zzzzz", "j-1-mmmmm"].map(|name| pod(name, "1", "1", Value::Null));
    let decisions = told(&schedule(&nodes, &[], &pending, &none()));
    assert_eq!(decisions, ["j-1-mmmmm on n", "j-2-zzzzz on n", "0/1 nodes are available: 1 Insufficient cpu."]);
}

proptest! {
    /// Whatever asks, no node is given more than it has, and the order of the input does not matter.
    #[test]
    fn never_over_commits(cpus in prop::collection::vec(1u32..8, 1..5), asks in prop::collection::vec(1u32..5, 0..20)) {
        let nodes: Vec<_> = cpus.iter().enumerate().map(|(i, cpu)| node(&format!("n{i}"), &cpu.to_string(), "64Gi", 4, Value::Null)).collect();
        let mut pending: Vec<_> = asks.iter().enumerate().map(|(i, cpu)| pod(&format!("p{i:02}"), &cpu.to_string(), "1", Value::Null)).collect();
        let decisions = schedule(&nodes, &[], &pending, &none());
        prop_assert_eq!(decisions.len(), asks.len());
        for (i, cpu) in cpus.iter().enumerate() {
            let name = format!("n{i}");
            let mine: Vec<&Arc<Pod>> = decisions.iter().filter_map(|d| match d { Decision::Bind { pod, node } if *node == name => Some(pod), _ => None }).collect();
            let taken: u32 = mine.iter().map(|pod| asks[pod.metadata.name.as_ref().unwrap()[1..].parse::<usize>().unwrap()]).sum();
            prop_assert!(taken <= *cpu && mine.len() <= 4);
        }
        pending.reverse();
        prop_assert_eq!(told(&decisions), told(&schedule(&nodes, &[], &pending, &none())));
    }
}

/// A Pod with labels on a node.
fn labelled(name: &str, app: &str, node: Value, more: Value) -> Arc<Pod> {
    let mut value = json!({"metadata": {"labels": {"app": app}}, "spec": {"nodeName": node}});
    merge(&mut value, more);
    pod(name, "100m", "1", value)
}

fn zones() -> [Arc<Node>; 3] {
    let zone = |name: &str, zone: &str| node(name, "4", "8Gi", 20, json!({"metadata": {"labels": {"zone": zone}}}));
    [zone("a1", "a"), zone("a2", "a"), zone("b1", "b")]
}

#[test]
fn pods_near_and_away_from_each_other() {
    let term = |app: &str, key: &str| json!({"labelSelector": {"matchLabels": {"app": app}}, "topologyKey": key});
    let with = |kind: &str, term: Value| json!({"spec": {"affinity": {kind: {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}}});
    let other_namespace = |mut term: Value| {
        term["namespaces"] = json!(["other"]);
        term
    };
    let selected = |mut term: Value| {
        term["namespaceSelector"] = json!({"matchLabels": {"team": "x"}});
        term
    };
    let namespaces = [("a", "y"), ("default", "x"), ("z", "y")]
        .map(|(name, team)| Arc::new(piecework_codec::from_value(json!({"metadata": {"name": name, "labels": {"team": team}}})).unwrap()));
    let db = || vec![labelled("db", "db", json!("b1"), Value::Null)];
    let hermit = || vec![labelled("hermit", "hermit", json!("a1"), with("podAntiAffinity", term("web", "zone")))];
    const NEAR: &str = "0/3 nodes are available: 3 node(s) didn't match pod affinity rules.";
    // (Pods that are there, the newcomer web, decision)
    let rows: Vec<(Vec<Arc<Pod>>, Value, &str)> = vec![
        (db(), with("podAffinity", term("db", "zone")), "web on b1"),
        (vec![], with("podAffinity", term("db", "zone")), NEAR),
        (vec![], with("podAffinity", term("web", "zone")), "web on a1"),
        (vec![], with("podAffinity", term("web", "rack")), NEAR),
        (db(), with("podAffinity", other_namespace(term("db", "zone"))), NEAR),
        (db(), with("podAffinity", selected(term("db", "zone"))), "web on b1"),
        (vec![labelled("db", "db", json!("a1"), Value::Null)], with("podAntiAffinity", term("db", "zone")), "web on b1"),
        (vec![labelled("db", "db", json!("a1"), Value::Null)], with("podAntiAffinity", term("db", "kubernetes.io/hostname")), "web on a2"),
        (hermit(), Value::Null, "web on b1"),
        (
            db(),
            json!({"spec": {"affinity": {"podAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 5, "podAffinityTerm": term("db", "zone")}]}}}}),
            "web on b1",
        ),
    ];
    for (there, more, expected) in rows {
        let newcomer = labelled("web", "web", Value::Null, more.clone());
        assert_eq!(told(&schedule(&zones(), &there, &[newcomer], &namespaces)), [expected], "{more}");
    }
}

#[test]
fn pods_spread_over_zones() {
    let constraint = |skew: i32, when: &str, more: Value| {
        let mut constraint =
            json!({"maxSkew": skew, "topologyKey": "zone", "whenUnsatisfiable": when, "labelSelector": {"matchLabels": {"app": "web"}}});
        merge(&mut constraint, more);
        json!({"spec": {"topologySpreadConstraints": [constraint]}})
    };
    let there = |places: &[&str]| -> Vec<Arc<Pod>> {
        places.iter().enumerate().map(|(number, place)| labelled(&format!("w{number}"), "web", json!(place), Value::Null)).collect()
    };
    const UNEVEN: &str = "0/3 nodes are available: 3 node(s) didn't match pod topology spread constraints.";
    let rows = [
        (there(&["a1"]), constraint(1, "DoNotSchedule", Value::Null), "web on b1"),
        (there(&["a1", "b1"]), constraint(1, "DoNotSchedule", Value::Null), "web on a2"),
        (there(&["a1", "a2"]), constraint(3, "DoNotSchedule", json!({"minDomains": 1})), "web on b1"),
        (there(&["a1", "b1"]), constraint(1, "DoNotSchedule", json!({"minDomains": 3})), UNEVEN),
        (there(&["a1", "a2"]), constraint(1, "ScheduleAnyway", Value::Null), "web on b1"),
    ];
    for (there, more, expected) in rows {
        let newcomer = labelled("web", "web", Value::Null, more.clone());
        assert_eq!(told(&schedule(&zones(), &there, &[newcomer], &none())), [expected], "{more}");
    }
    // A cordoned node is a place without Pods, unless taints are honoured.
    let mut nodes = zones();
    nodes[2] = node("b1", "4", "8Gi", 20, json!({"metadata": {"labels": {"zone": "b"}}, "spec": {"unschedulable": true}}));
    const STUCK: &str = "0/3 nodes are available: 1 node(s) were unschedulable, 2 node(s) didn't match pod topology spread constraints.";
    for (policy, expected) in [("Ignore", STUCK), ("Honor", "web on a2")] {
        let newcomer = labelled("web", "web", Value::Null, constraint(1, "DoNotSchedule", json!({"nodeTaintsPolicy": policy})));
        assert_eq!(told(&schedule(&nodes, &there(&["a1"]), &[newcomer], &none())), [expected], "{policy}");
    }
    // Six that come together end up three and three.
    let pending: Vec<_> =
        (0..6).map(|n| labelled(&format!("web{n}"), "web", Value::Null, constraint(1, "DoNotSchedule", Value::Null))).collect();
    let decisions = told(&schedule(&zones(), &[], &pending, &none()));
    assert_eq!(decisions.iter().filter(|decision| decision.ends_with("b1")).count(), 3, "{decisions:?}");
}

#[test]
fn ports_of_the_node_are_given_once() {
    let nodes = [node("n", "4", "8Gi", 10, Value::Null)];
    let port = |name: &str, ip: Value, protocol: &str| {
        pod(
            name,
            "1",
            "1",
            json!({"spec": {"containers": [{"name": "c", "ports": [{"containerPort": 80, "hostPort": 80, "hostIP": ip, "protocol": protocol}]}]}}),
        )
    };
    let told_of = |first: Value, second: Value, protocol: &str| {
        told(&schedule(&nodes, &[], &[port("1", first, "TCP"), port("2", second, protocol)], &none()))
    };
    const TAKEN: &str = "0/1 nodes are available: 1 node(s) didn't have free ports for the requested pod ports.";
    assert_eq!(told_of(Value::Null, json!("127.0.0.1"), "TCP"), ["1 on n", TAKEN]);
    assert_eq!(told_of(Value::Null, Value::Null, "UDP"), ["1 on n", "2 on n"]);
    assert_eq!(told_of(json!("127.0.0.1"), json!("127.0.0.2"), "TCP"), ["1 on n", "2 on n"]);
    // A sidecar keeps its port while the Pod runs; another init container has ended by then.
    for (policy, second) in [(json!("Always"), TAKEN), (Value::Null, "2 on n")] {
        let first = json!({"name": "s", "restartPolicy": policy, "ports": [{"containerPort": 80, "hostPort": 80}]});
        let first = pod("1", "1", "1", json!({"spec": {"containers": [{"name": "c"}], "initContainers": [first]}}));
        assert_eq!(told(&schedule(&nodes, &[], &[first, port("2", Value::Null, "TCP")], &none())), ["1 on n", second]);
    }
}

#[test]
fn messages_say_why_nobody_has_to_leave() {
    let nodes = [
        node("a", "4", "8Gi", 10, json!({"spec": {"taints": [{"key": "k", "effect": "NoSchedule"}]}})),
        node("b", "4", "8Gi", 10, Value::Null),
        node("c", "2", "8Gi", 10, Value::Null),
        node("d", "4", "8Gi", 10, Value::Null),
    ];
    let on = |name: &str, node: &str, priority: i32| pod(name, "2", "1", json!({"spec": {"nodeName": node, "priority": priority}}));
    let there = [on("b1", "b", 5), on("d1", "d", 5), on("d2", "d", 1)];
    let port = json!({"spec": {"containers": [{"name": "c", "ports": [{"containerPort": 80, "hostPort": 80}]}]}});
    let message = |there: &[Arc<Pod>], newcomer: Arc<Pod>| match schedule(&nodes, there, &[newcomer], &none()).remove(0) {
        Decision::Unschedulable { message, .. } | Decision::Preempt { message, .. } => message,
        Decision::Bind { node, .. } | Decision::Select { node, .. } => node,
    };
    let with = |more: Value| {
        let mut value = json!({"spec": {"priority": 5}});
        merge(&mut value, more);
        pod("new", "3", "1", value)
    };
    const NODES: &str = "0/4 nodes are available: 1 node(s) had untolerated taint(s), 3 Insufficient cpu.";
    let told = " preemption: 0/4 nodes are available: 1 Insufficient cpu, 1 No preemption victims found for incoming pod, 2 Preemption is not helpful \
                for scheduling.";
    assert_eq!(message(&there, with(Value::Null)), format!("{NODES}{told}"));
    let never = with(json!({"spec": {"preemptionPolicy": "Never"}}));
    assert_eq!(message(&there, never), format!("{NODES} preemption: not eligible due to preemptionPolicy=Never."));
    // Somebody leaves: there is nothing to explain.
    let high = with(json!({"spec": {"priority": 6}}));
    assert_eq!(message(&there, high), NODES);
    // The first filter that refuses speaks alone.
    let taken = pod("taken", "2", "1", port.clone());
    let mut second = port;
    merge(&mut second, json!({"spec": {"nodeSelector": {"kubernetes.io/hostname": "b"}}}));
    let mut first = (*taken).clone();
    first.spec.as_mut().unwrap().node_name = Some("b".into());
    let full = message(&[Arc::new(first), on("b2", "b", 0)], pod("new", "3", "1", second));
    let expected = "0/4 nodes are available: 1 node(s) didn't have free ports for the requested pod ports, 1 node(s) had untolerated taint(s), 2 node(s) \
                    didn't match Pod's node affinity/selector.";
    assert_eq!(without_preemption(&full), expected);
}

#[test]
fn important_pods_take_the_room_of_others() {
    let nodes = [node("a", "4", "8Gi", 10, Value::Null), node("b", "4", "8Gi", 10, Value::Null)];
    let on = |name: &str, node: &str, cpu: &str, priority: i32, more: Value| {
        let mut value = json!({"spec": {"nodeName": node, "priority": priority}});
        merge(&mut value, more);
        pod(name, cpu, "1", value)
    };
    let full = [on("a1", "a", "2", 1, Value::Null), on("a2", "a", "2", 2, Value::Null), on("b1", "b", "4", 3, Value::Null)];
    let newcomer = |cpu: &str, priority: i32, more: Value| {
        let mut value = json!({"spec": {"priority": priority}});
        merge(&mut value, more);
        [pod("new", cpu, "1", value)]
    };
    const FULL: &str = "0/2 nodes are available: 2 Insufficient cpu.";
    // (cpu, priority, more, decision)
    let rows = [
        ("2", 5, Value::Null, "new on a without a1"),
        ("3", 5, Value::Null, "new on a without a2,a1"),
        ("2", 1, Value::Null, FULL),
        ("5", 5, Value::Null, FULL),
        ("2", 5, json!({"spec": {"preemptionPolicy": "Never"}}), FULL),
        ("2", 5, json!({"spec": {"nodeSelector": {"kubernetes.io/hostname": "b"}}}), "new on b without b1"),
    ];
    for (cpu, priority, more, expected) in rows {
        let decisions = told(&schedule(&nodes, &full, &newcomer(cpu, priority, more.clone()), &none()));
        let expected = if expected.starts_with("new on b") { "new on b without b1" } else { expected };
        assert!(decisions[0] == expected || (expected == FULL && decisions[0].starts_with("0/2 nodes")), "{more}: {decisions:?}");
    }
    // As few as possible, also among Pods that count for less than nothing.
    let unimportant = [on("a1", "a", "2", -10, Value::Null), on("a2", "a", "2", -10, Value::Null), on("b1", "b", "4", -10, Value::Null)];
    assert_eq!(told(&schedule(&nodes, &unimportant, &newcomer("4", 0, Value::Null), &none())), ["new on b without b1"]);
    // While the victim leaves, nobody else is chosen, and nobody behind takes its room.
    let deleted = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
    let mut preempted = deleted.clone();
    preempted["status"] = json!({"conditions": [{"type": "DisruptionTarget", "status": "True", "reason": preemption::REASON}]});
    let leaving = on("a1", "a", "2", 1, preempted);
    let waiting = newcomer("2", 5, json!({"status": {"nominatedNodeName": "a"}}))[0].clone();
    let there = [leaving, full[1].clone(), full[2].clone()];
    assert_eq!(told(&schedule(&nodes, &there, std::slice::from_ref(&waiting), &none())), [FULL]);
    // Unless the node can no longer be had, or the Pod that leaves does not do so for another.
    let mut cordoned = nodes.clone();
    cordoned[0] = node("a", "4", "8Gi", 10, json!({"spec": {"unschedulable": true}}));
    assert_eq!(told(&schedule(&cordoned, &there, std::slice::from_ref(&waiting), &none())), ["new on b without b1"]);
    let by_hand = [on("a1", "a", "2", 1, deleted), full[1].clone(), full[2].clone()];
    assert_eq!(told(&schedule(&nodes, &by_hand, std::slice::from_ref(&waiting), &none())), ["new on a without a1"]);
    // When others have taken the room, the promise is void.
    let void = schedule(&nodes, &full, &newcomer("2", 1, json!({"status": {"nominatedNodeName": "a"}})), &none());
    assert!(matches!(void[0], Decision::Unschedulable { keeps_promise: false, .. }), "{void:?}");
    let small = pod("small", "1", "1", Value::Null);
    let decisions = told(&schedule(&nodes, &there[1..], &[small, waiting], &none()));
    assert_eq!(decisions, ["new on a", "0/2 nodes are available: 2 Insufficient cpu."]);
}

#[test]
fn who_began_last_makes_room() {
    let nodes = [node("a", "4", "8Gi", 10, Value::Null), node("b", "4", "8Gi", 10, Value::Null)];
    // (when a1, a2, b1 and b2 began, 0: not yet; decision)
    let rows = [([1, 2, 3, 1], "new on b without b1"), ([3, 2, 1, 2], "new on a without a1"), ([1, 2, 0, 1], "new on b without b1")];
    for (hours, expected) in rows {
        let on = |(name, hour): (&str, i32)| {
            let start = if hour == 0 { Value::Null } else { json!(format!("2026-01-01T{hour:02}:00:00Z")) };
            pod(name, "2", "1", json!({"spec": {"nodeName": &name[..1]}, "status": {"startTime": start}}))
        };
        let there: Vec<_> = ["a1", "a2", "b1", "b2"].into_iter().zip(hours).map(on).collect();
        let newcomer = pod("new", "2", "1", json!({"spec": {"priority": 5}}));
        assert_eq!(told(&schedule(&nodes, &there, &[newcomer], &none())), [expected], "{hours:?}");
    }
}

#[test]
fn what_a_victim_had_is_promised_to_one_pod() {
    let nodes = [node("n", "4", "8Gi", 10, Value::Null)];
    let with = |name: &str, node: Value, priority: i32, port: i32| {
        let ports = json!([{"containerPort": 80, "hostPort": port}]);
        let container = json!({"name": "c", "ports": ports, "resources": {"requests": {"cpu": "1"}}});
        pod(name, "1", "1", json!({"spec": {"nodeName": node, "priority": priority, "containers": [container]}}))
    };
    let there = [with("old", json!("n"), 1, 80), with("other", json!("n"), 2, 81)];
    let pending = [with("1", Value::Null, 5, 80), with("2", Value::Null, 5, 80)];
    const TAKEN: &str = "0/1 nodes are available: 1 node(s) didn't have free ports for the requested pod ports.";
    assert_eq!(told(&schedule(&nodes, &there, &pending, &none())), ["1 on n without old", TAKEN]);
}

#[test]
fn nobody_leaves_for_a_pod_that_must_keep_away_from_the_one_before() {
    let nodes = [node("n", "200m", "8Gi", 10, Value::Null)];
    let there = ["a", "b"].map(|name| labelled(name, "x", json!("n"), Value::Null));
    let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "web"}}});
    let alone =
        json!({"spec": {"priority": 5, "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}}});
    let pending = ["1", "2"].map(|name| labelled(name, "web", Value::Null, alone.clone()));
    assert_eq!(told(&schedule(&nodes, &there, &pending, &none())), ["1 on n without b", "0/1 nodes are available: 1 Insufficient cpu."]);
}

#[test]
fn who_is_leaving_anyway_is_the_first_victim() {
    let nodes = [node("n", "200m", "8Gi", 10, Value::Null)];
    let leaving = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}, "spec": {"priority": 1}});
    let there = [labelled("leaving", "x", json!("n"), leaving), labelled("running", "x", json!("n"), Value::Null)];
    let pending = [labelled("p", "x", Value::Null, json!({"spec": {"priority": 5}}))];
    assert_eq!(told(&schedule(&nodes, &there, &pending, &none())), ["p on n without leaving"]);
}

#[test]
fn a_pressure_counts_before_its_taint_is_written() {
    let conditions = json!([{"type": "Ready", "status": "True"}, {"type": "DiskPressure", "status": "True"}]);
    let nodes = [node("n", "4", "8Gi", 10, json!({"status": {"conditions": conditions}}))];
    let decisions = told(&schedule(&nodes, &[], &[pod("p", "1", "1", Value::Null)], &none()));
    assert!(decisions[0].contains("untolerated taint"), "{decisions:?}");
}

#[test]
fn each_victim_is_named_once() {
    let nodes = [node("n", "2", "8Gi", 10, Value::Null)];
    let there = ["a", "b"].map(|name| pod(name, "1", "1", json!({"spec": {"nodeName": "n"}})));
    let pending = ["1", "2", "3", "4"].map(|name| pod(name, "1", "1", json!({"spec": {"priority": 5}})));
    const FULL: &str = "0/1 nodes are available: 1 Insufficient cpu.";
    assert_eq!(told(&schedule(&nodes, &there, &pending, &none())), ["1 on n without b", "2 on n without a", FULL, FULL]);
}

fn near(app: &str, key: &str) -> Value {
    let term = json!({"topologyKey": key, "labelSelector": {"matchLabels": {"app": app}}});
    json!({"spec": {"priority": 5, "affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}}})
}

#[test]
fn who_is_needed_nearby_is_no_victim() {
    let nodes = [node("n", "200m", "8Gi", 10, Value::Null)];
    let there = [labelled("cache", "cache", json!("n"), Value::Null), labelled("other", "x", json!("n"), json!({"spec": {"priority": 1}}))];
    let pending = [labelled("p", "web", Value::Null, near("cache", "kubernetes.io/hostname"))];
    assert_eq!(told(&schedule(&nodes, &there, &pending, &none())), ["p on n without other"]);
    let nodes = ["a1", "a2"].map(|name| node(name, "100m", "8Gi", 10, json!({"metadata": {"labels": {"zone": "a"}}})));
    let there = [labelled("one", "cache", json!("a1"), Value::Null), labelled("two", "cache", json!("a2"), Value::Null)];
    let pending = [labelled("p", "web", Value::Null, near("cache", "zone"))];
    assert_eq!(told(&schedule(&nodes, &there, &pending, &none())), ["p on a1 without one"]);
    // The last one stays, whether the other leaves in this round or since an earlier one.
    let both = ["p", "q"].map(|name| labelled(name, "web", Value::Null, near("cache", "zone")));
    assert_eq!(told(&schedule(&nodes, &there, &both, &none())), ["p on a1 without one", "0/2 nodes are available: 2 Insufficient cpu."]);
    let deleted = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 600}});
    let there = [there[0].clone(), labelled("two", "cache", json!("a2"), deleted)];
    assert_eq!(told(&schedule(&nodes, &there, &pending, &none())), ["p on a2 without two"]);
}

#[test]
fn its_own_kind_is_needed_while_the_group_is_also_elsewhere() {
    let zone = |name: &str, cpu: &str| node(name, cpu, "8Gi", 10, json!({"metadata": {"labels": {"zone": name}}}));
    let nodes = [zone("a", "200m"), zone("b", "100m")];
    let on = |name: &str, app: &str, node: &str, priority: i32| labelled(name, app, json!(node), json!({"spec": {"priority": priority}}));
    let pending = [labelled("p", "web", Value::Null, near("web", "zone"))];
    for (elsewhere, expected) in [("web", "p on a without other"), ("x", "p on a without kin")] {
        let there = [on("kin", "web", "a", 0), on("other", "x", "a", 1), on("far", elsewhere, "b", 9)];
        assert_eq!(told(&schedule(&nodes, &there, &pending, &none())), [expected]);
    }
}

#[test]
fn a_group_begins_although_one_of_it_is_in_no_zone() {
    let nodes = [zones()[0].clone(), node("nowhere", "4", "8Gi", 10, Value::Null)];
    let there = [labelled("old", "web", json!("nowhere"), Value::Null)];
    assert_eq!(told(&schedule(&nodes, &there, &[labelled("p", "web", Value::Null, near("web", "zone"))], &none())), ["p on a1"]);
}

#[test]
fn budgets_are_kept_if_they_can_be() {
    let nodes = [node("a", "4", "8Gi", 10, Value::Null), node("b", "4", "8Gi", 10, Value::Null)];
    let on = |name: &str, node: &str, app: &str, priority: i32| {
        pod(name, "2", "1", json!({"metadata": {"labels": {"app": app}}, "spec": {"nodeName": node, "priority": priority}}))
    };
    let there = [on("a1", "a", "db", 1), on("a2", "a", "db", 2), on("b1", "b", "web", 3), on("b2", "b", "db", 1)];
    let newcomer = |cpu: &str| [pod("new", cpu, "1", json!({"spec": {"priority": 5}}))];
    // (disruptions of db that are allowed, Pods that may be evicted already, cpu, decision)
    let rows = [
        (2, json!({}), "2", "new on a without a1"),
        (0, json!({}), "2", "new on b without b1"),
        (0, json!({"a1": "2026-01-01T00:00:00Z"}), "2", "new on a without a1"),
        (0, json!({}), "4", "new on b without b1,b2"),
        (1, json!({}), "4", "new on b without b1,b2"),
        (2, json!({}), "4", "new on a without a2,a1"),
    ];
    for (allowed, disrupted, cpu, expected) in rows {
        let status =
            json!({"disruptionsAllowed": allowed, "disruptedPods": disrupted, "currentHealthy": 3, "desiredHealthy": 3, "expectedPods": 3});
        let budget = |namespace: &str| {
            let spec = json!({"selector": {"matchLabels": {"app": "db"}}});
            Arc::new(
                piecework_codec::from_value(json!({"metadata": {"name": "db", "namespace": namespace}, "spec": spec, "status": status}))
                    .unwrap(),
            )
        };
        let decide = |namespace: &str| {
            told(&schedule_with(&nodes, &placed(&there), &newcomer(cpu), &none(), &Claims::default(), &[budget(namespace)]))
        };
        assert_eq!(decide("default"), [expected], "{allowed} {cpu}");
        assert!(decide("other")[0].starts_with("new on a"), "budgets are for their namespace");
    }
}
