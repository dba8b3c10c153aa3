//! Tests of single ReplicaSet reconciliations.
#![allow(clippy::unwrap_used)]

use piecework_codec::from_value;
use serde_json::{Value, json};

use super::*;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn build_set(replicas: i32) -> ReplicaSet {
    from_value(json!({
        "metadata": {"name": "web", "uid": "web"},
        "spec": {
            "replicas": replicas,
            "minReadySeconds": 10,
            "selector": {"matchLabels": {"app": "web"}},
        },
    }))
    .unwrap()
}

/// Builds a Pod that has been ready on its own node since time zero, with one field replaced.
fn build_pod(name: &str, pointer: &str, value: Value) -> Arc<Pod> {
    let mut pod = json!({
        "metadata": {
            "name": name,
            "labels": {"app": "web"},
            "annotations": null,
            "creationTimestamp": Time(at(0)),
            "deletionTimestamp": null,
            "ownerReferences": [crate::ownership::build_controller_reference(&build_set(0))],
        },
        "spec": {"nodeName": name, "containers": []},
        "status": {
            "phase": "Running",
            "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": Time(at(0))}],
        },
    });
    *pod.pointer_mut(pointer).unwrap() = value;
    Arc::new(from_value(pod).unwrap())
}

fn names(pods: &[ObjectRef]) -> Vec<&str> {
    pods.iter().map(|pod| pod.name.as_str()).collect()
}

#[test]
fn counts_only_active_selected_pods() {
    let pods = [
        build_pod("orphan", "/metadata/ownerReferences", Value::Null),
        build_pod("relabeled", "/metadata/labels/app", json!("debug")),
        build_pod("foreign", "/metadata/ownerReferences/0/uid", json!("other")),
        build_pod("failed", "/status/phase", json!("Failed")),
        build_pod("terminating", "/metadata/deletionTimestamp", json!(Time(at(1)))),
    ];
    let mut set = build_set(3);
    let plan = reconcile(&set, &pods, at(5));
    assert_eq!((names(&plan.adopt), names(&plan.release)), (vec!["orphan"], vec!["relabeled"]));
    assert_eq!((plan.create, plan.status.terminating_replicas), (2, Some(1)));
    assert_eq!((plan.status.available_replicas, plan.requeue_at), (None, Some(at(10))));
    assert_eq!(reconcile(&set, &pods, at(10)).status.available_replicas, Some(1));

    set.metadata.deletion_timestamp = Some(Time(at(5)));
    assert!(!reconcile(&set, &pods, at(5)).changes_pods());
    assert_eq!(reconcile(&build_set(i32::MAX), &[], at(0)).create, MAX_PODS_PER_SYNC);
}

#[test]
fn deletes_least_valuable_pods_first() {
    let cost = json!({"controller.kubernetes.io/pod-deletion-cost": "-1"});
    let pods = [
        build_pod("cheap", "/metadata/annotations", cost),
        build_pod("unbound", "/spec/nodeName", Value::Null),
        build_pod("young", "/metadata/creationTimestamp", json!(Time(at(1)))),
        build_pod("unready", "/status/conditions/0/status", json!("False")),
        build_pod("kept", "/spec/nodeName", json!("shared")),
        build_pod("pending", "/status/phase", json!("Pending")),
        build_pod("colocated", "/spec/nodeName", json!("shared")),
        build_pod("unavailable", "/status/conditions/0/lastTransitionTime", json!(Time(at(95)))),
    ];
    assert_eq!(
        names(&reconcile(&build_set(1), &pods, at(100)).delete),
        ["unbound", "pending", "unready", "unavailable", "cheap", "colocated", "young"]
    );
}

#[test]
fn backs_off_when_new_pods_fail() {
    for (failures, end) in [(1, 1), (3, 4), (100, 60)] {
        let pods = vec![build_pod("rejected", "/status/phase", json!("Failed")); failures];
        let waiting = reconcile(&build_set(1), &pods, at(0));
        assert_eq!((waiting.create, waiting.requeue_at), (0, Some(at(end))));
        assert_eq!(reconcile(&build_set(1), &pods, at(end)).create, 1);
    }
}
