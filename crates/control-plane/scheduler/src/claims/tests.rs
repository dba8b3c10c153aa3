//! Tests node and volume selection for Pods with claims.
#![allow(clippy::unwrap_used)]

use piecework_api::volume_binding::SELECTED_NODE;
use serde_json::{Value, json};

use super::*;
use crate::{SchedulingDecision, tests::schedule_with as schedule};

const NO_MATCHING_VOLUME: &str = "node(s) didn't find available persistent volumes to bind";

fn storage_with_claim(claim: Value) -> Claims {
    let mut object = json!({
        "metadata": {"name": "c", "namespace": "n"},
        "spec": {"volumeName": "v"},
        "status": {"phase": "Bound"},
    });
    object.as_object_mut().unwrap().extend(claim.as_object().unwrap().clone());
    let affinity = json!({
        "required": {
            "nodeSelectorTerms": [{
                "matchExpressions": [{"key": "disk", "operator": "In", "values": ["yes"]}],
            }],
        },
    });
    let volume = json!({"metadata": {"name": "v"}, "spec": {"nodeAffinity": affinity}});
    let class = |name: &str, provisioner: &str| {
        let class = json!({
            "metadata": {"name": name},
            "provisioner": provisioner,
            "volumeBindingMode": "WaitForFirstConsumer",
        });
        Arc::new(piecework_codec::from_value(class).unwrap())
    };
    Claims::new(
        vec![Arc::new(piecework_codec::from_value(object).unwrap())],
        vec![Arc::new(piecework_codec::from_value(volume).unwrap())],
        &[class("late", "p"), class("manual", NO_PROVISIONER)],
        None,
    )
}

fn pod(name: &str, claim: &str, node: Value) -> Arc<Pod> {
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]);
    let value = json!({
        "metadata": {"name": name, "namespace": "n"},
        "spec": {"containers": [], "nodeName": node, "volumes": volumes},
    });
    Arc::new(piecework_codec::from_value(value).unwrap())
}

#[test]
fn pods_wait_for_their_storage() {
    let status =
        json!({"conditions": [{"type": "Ready", "status": "True"}], "allocatable": {"pods": "9"}});
    let node = json!({"metadata": {"name": "a", "labels": {"disk": "yes"}}, "status": status});
    let bare = json!({"metadata": {"name": "b"}, "status": status});
    let both = [
        Arc::new(piecework_codec::from_value(node).unwrap()),
        Arc::new(piecework_codec::from_value(bare).unwrap()),
    ];
    let node = &both[..1];
    let bare = &both[1..];
    let pending = json!({"phase": "Pending"});
    let exclusive = json!({"accessModes": ["ReadWriteOncePod"], "volumeName": "v"});
    // (claim overrides, claim name in the Pod, claim already in use, nodes, outcome)
    let cases = [
        (json!({}), "c", false, node, "a"),
        (json!({}), "c", true, node, "a"),
        (
            json!({}),
            "c",
            false,
            bare,
            "0/1 nodes are available: 1 node(s) didn't match PersistentVolume's node affinity.",
        ),
        (
            json!({}),
            "none",
            false,
            node,
            "0/1 nodes are available: persistentvolumeclaim \"none\" not found.",
        ),
        (
            json!({"status": pending, "spec": {}}),
            "c",
            false,
            node,
            "0/1 nodes are available: pod has unbound immediate PersistentVolumeClaims.",
        ),
        (
            json!({"status": pending, "spec": {"storageClassName": "late"}}),
            "c",
            false,
            node,
            "a selected",
        ),
        (
            json!({
                "status": pending,
                "spec": {"storageClassName": "late"},
                "metadata": {"name": "c", "namespace": "n", "annotations": {SELECTED_NODE: "a"}},
            }),
            "c",
            false,
            node,
            "waits",
        ),
        (
            json!({"status": pending, "spec": {"storageClassName": "manual"}}),
            "c",
            false,
            node,
            "0/1 nodes are available: 1 node(s) didn't find available persistent volumes to bind.",
        ),
        (
            json!({"status": {"phase": "Lost"}}),
            "c",
            false,
            node,
            "0/1 nodes are available: persistentvolumeclaim \"c\" bound to non-existent \
             persistentvolume \"v\".",
        ),
        (json!({"spec": exclusive.clone()}), "c", false, node, "a"),
        (
            json!({"spec": exclusive}),
            "c",
            true,
            &both[..],
            "0/2 nodes are available: 2 node has pod using PersistentVolumeClaim with the same \
             name and ReadWriteOncePod access mode.",
        ),
    ];
    for (claim, name, occupied, nodes, expected) in cases {
        let existing = if occupied { vec![pod("first", "c", json!("a"))] } else { vec![] };
        let decisions = schedule(
            nodes,
            &crate::tests::placed(&existing),
            &[pod("p", name, Value::Null)],
            &[],
            &storage_with_claim(claim.clone()),
            &[],
        );
        let actual = match decisions.first() {
            Some(SchedulingDecision::Bind { node, .. }) => node.clone(),
            Some(SchedulingDecision::Select { node, .. }) => format!("{node} selected"),
            Some(SchedulingDecision::Unschedulable { diagnosis, .. }) => {
                crate::tests::strip_preemption(diagnosis)
            }
            Some(other) => format!("{other:?}"),
            None => "waits".into(),
        };
        assert_eq!(actual, expected, "{claim}");
    }
}

#[test]
fn reserves_capacity_during_provisioning() {
    let status =
        json!({"conditions": [{"type": "Ready", "status": "True"}], "allocatable": {"pods": "1"}});
    let node = Arc::new(
        piecework_codec::from_value(json!({"metadata": {"name": "a"}, "status": status})).unwrap(),
    );
    let metadata = json!({"name": "c", "namespace": "n", "annotations": {SELECTED_NODE: "a"}});
    let claims = storage_with_claim(json!({
        "metadata": metadata,
        "status": {"phase": "Pending"},
        "spec": {"storageClassName": "late"},
    }));
    let other_pod = Arc::new(
        piecework_codec::from_value(
            json!({"metadata": {"name": "z", "namespace": "n"}, "spec": {"containers": []}}),
        )
        .unwrap(),
    );
    let pending = [other_pod, pod("p", "c", Value::Null), pod("q", "c", Value::Null)];
    let decisions = schedule(&[node], &[], &pending, &[], &claims, &[]);
    // The node has capacity for only one of them.
    assert!(
        decisions
            .iter()
            .all(|decision| matches!(decision, SchedulingDecision::Unschedulable { .. })),
        "{decisions:?}"
    );
    assert_eq!(
        decisions
            .iter()
            .filter_map(|decision| decision.pod().metadata.name.as_deref())
            .collect::<Vec<_>>(),
        ["q", "z"]
    );
}

/// Two nodes with one local volume each.
#[test]
fn selects_node_with_matching_volume() {
    let class = json!({
        "metadata": {"name": "disks"},
        "provisioner": NO_PROVISIONER,
        "volumeBindingMode": "WaitForFirstConsumer",
    });
    let claim = |name: &str| {
        let spec =
            json!({"storageClassName": "disks", "resources": {"requests": {"storage": "1Gi"}}});
        Arc::new(
            piecework_codec::from_value(
                json!({"metadata": {"name": name, "namespace": "n"}, "spec": spec}),
            )
            .unwrap(),
        )
    };
    let volume = |node: &str, size: &str| {
        let terms =
            json!([{"matchExpressions": [{"key": "name", "operator": "In", "values": [node]}]}]);
        let spec = json!({
            "storageClassName": "disks",
            "capacity": {"storage": size},
            "nodeAffinity": {"required": {"nodeSelectorTerms": terms}},
        });
        Arc::new(
            piecework_codec::from_value(json!({
                "metadata": {"name": format!("on-{node}")},
                "spec": spec,
                "status": {"phase": "Available"},
            }))
            .unwrap(),
        )
    };
    let node = |name: &str| {
        let status = json!({
            "conditions": [{"type": "Ready", "status": "True"}],
            "allocatable": {"pods": "9"},
        });
        let node = json!({"metadata": {"name": name, "labels": {"name": name}}, "status": status});
        Arc::new(piecework_codec::from_value(node).unwrap())
    };
    const NO_VOLUME: &str = "node(s) didn't find available persistent volumes to bind";
    const SELECTOR_MISMATCH: &str = "node(s) didn't match Pod's node affinity/selector";
    // (size of the volume on b, claims, node selector, outcome)
    let rows = [
        ("1Gi", "c", json!({}), "a for c".to_owned()),
        ("1Gi", "c", json!({"name": "b"}), "b for c".to_owned()),
        (
            "1Mi",
            "c",
            json!({"name": "b"}),
            format!("0/2 nodes are available: 1 {NO_VOLUME}, 1 {SELECTOR_MISMATCH}."),
        ),
        ("1Gi", "c d", json!({}), format!("0/2 nodes are available: 2 {NO_VOLUME}.")),
    ];
    for (size, names, selector, expected) in rows {
        let storage = Claims::new(
            vec![claim("c"), claim("d")],
            vec![volume("a", "1Gi"), volume("b", size)],
            &[Arc::new(piecework_codec::from_value(class.clone()).unwrap())],
            None,
        );
        let volumes: Vec<Value> = names
            .split(' ')
            .map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}))
            .collect();
        let spec = json!({"containers": [], "volumes": volumes, "nodeSelector": selector});
        let pod = Arc::new(
            piecework_codec::from_value(
                json!({"metadata": {"name": "p", "namespace": "n"}, "spec": spec}),
            )
            .unwrap(),
        );
        let actual = match schedule(&[node("a"), node("b")], &[], &[pod], &[], &storage, &[])
            .remove(0)
        {
            SchedulingDecision::Select { node, claims, .. } => {
                let names: Vec<String> =
                    claims.iter().filter_map(|(claim, _)| claim.metadata.name.clone()).collect();
                format!("{node} for {}", names.join(","))
            }
            SchedulingDecision::Unschedulable { diagnosis, .. } => {
                crate::tests::strip_preemption(&diagnosis)
            }
            other => format!("{other:?}"),
        };
        assert_eq!(actual, expected, "{size} {names} {selector}");
    }
}

/// Returns nodes labeled with their names.
fn nodes(names: &[&str]) -> Vec<Arc<Node>> {
    let node = |name: &&str| {
        let status = json!({
            "conditions": [{"type": "Ready", "status": "True"}],
            "allocatable": {"pods": "9"},
        });
        Arc::new(
            piecework_codec::from_value(
                json!({"metadata": {"name": name, "labels": {"name": name}}, "status": status}),
            )
            .unwrap(),
        )
    };
    names.iter().map(node).collect()
}

fn claim(name: &str, spec: Value, overrides: Value) -> Arc<PersistentVolumeClaim> {
    let mut object = json!({
        "metadata": {"name": name, "namespace": "n", "uid": name},
        "spec": spec,
        "status": {"phase": "Pending"},
    });
    object["metadata"]
        .as_object_mut()
        .unwrap()
        .extend(overrides.as_object().cloned().unwrap_or_default());
    Arc::new(piecework_codec::from_value(object).unwrap())
}

fn volume(name: &str, size: &str, modes: &[&str], node: &str) -> Arc<PersistentVolume> {
    let terms =
        json!([{"matchExpressions": [{"key": "name", "operator": "In", "values": [node]}]}]);
    let spec = json!({
        "storageClassName": "disks",
        "capacity": {"storage": size},
        "accessModes": modes,
        "nodeAffinity": {"required": {"nodeSelectorTerms": terms}},
    });
    Arc::new(
        piecework_codec::from_value(
            json!({"metadata": {"name": name}, "spec": spec, "status": {"phase": "Available"}}),
        )
        .unwrap(),
    )
}

fn classes() -> Vec<Arc<StorageClass>> {
    let class = |(name, provisioner): (&str, &str)| {
        let class = json!({
            "metadata": {"name": name},
            "provisioner": provisioner,
            "volumeBindingMode": "WaitForFirstConsumer",
        });
        Arc::new(piecework_codec::from_value::<StorageClass>(class).unwrap())
    };
    [("disks", NO_PROVISIONER), ("local", PROVISIONER), ("cloud", "example.com/disk")]
        .map(class)
        .into()
}

/// A Pod with these claims, in this order.
fn pod_with_claims(name: &str, claims: &[&str], overrides: Value) -> Arc<Pod> {
    let volumes: Vec<Value> = claims
        .iter()
        .map(|claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}}))
        .collect();
    let mut spec = json!({"containers": [], "volumes": volumes});
    spec.as_object_mut().unwrap().extend(overrides.as_object().cloned().unwrap_or_default());
    Arc::new(
        piecework_codec::from_value(
            json!({"metadata": {"name": name, "namespace": "n"}, "spec": spec}),
        )
        .unwrap(),
    )
}

/// Formats each decision as `pod on node: claim=volume …`, with `+` for provisioning, or as its
/// failure message.
fn summarize(decisions: &[SchedulingDecision]) -> Vec<String> {
    let describe = |decision: &SchedulingDecision| match decision {
        SchedulingDecision::Select { pod, node, claims } => {
            let name = |name: &Option<String>| name.clone().unwrap();
            let volume_label = |volume: &Option<Arc<PersistentVolume>>| {
                volume.as_ref().map_or("+".to_owned(), |volume| name(&volume.metadata.name))
            };
            let choices: Vec<String> = claims
                .iter()
                .map(|(claim, volume)| {
                    format!("{}={}", name(&claim.metadata.name), volume_label(volume))
                })
                .collect();
            format!("{} on {node}: {}", name(&pod.metadata.name), choices.join(" "))
        }
        SchedulingDecision::Unschedulable { diagnosis, .. } => {
            crate::tests::strip_preemption(diagnosis)
        }
        other => format!("{other:?}"),
    };
    decisions.iter().map(describe).collect()
}

const DISK_SIZE: &str = "1Gi";

fn disk(modes: &[&str]) -> Value {
    json!({
        "storageClassName": "disks",
        "accessModes": modes,
        "resources": {"requests": {"storage": DISK_SIZE}},
    })
}

#[test]
fn assigns_distinct_volumes_to_claims() {
    let volumes = vec![
        volume("x", "1Gi", &["ReadWriteOnce", "ReadWriteMany"], "one"),
        volume("y", "2Gi", &["ReadWriteOnce"], "one"),
    ];
    let claims = vec![
        claim("b", disk(&["ReadWriteOnce"]), json!({})),
        claim("a", disk(&["ReadWriteMany"]), json!({})),
    ];
    let storage = Claims::new(claims, volumes, &classes(), None);
    for order in [["a", "b"], ["b", "a"]] {
        let decisions = schedule(
            &nodes(&["one"]),
            &[],
            &[pod_with_claims("p", &order, json!({}))],
            &[],
            &storage,
            &[],
        );
        assert_eq!(summarize(&decisions), ["p on one: a=x b=y"], "{order:?}");
    }
}

#[test]
fn assigns_distinct_volumes_within_a_round() {
    let volume_on = |name: &str, node: &str| volume(name, DISK_SIZE, &["ReadWriteOnce"], node);
    let volumes = vec![
        volume_on("1", "one"),
        volume_on("2", "one"),
        volume_on("3", "one"),
        volume_on("4", "two"),
        volume_on("5", "two"),
    ];
    let claims =
        ["a", "b", "c", "d"].map(|name| claim(name, disk(&["ReadWriteOnce"]), json!({}))).to_vec();
    let storage = Claims::new(claims, volumes, &classes(), None);
    let pods = [
        pod_with_claims("p", &["a", "b"], json!({})),
        pod_with_claims("q", &["c", "d"], json!({})),
    ];
    let decisions =
        |names: &[&str]| summarize(&schedule(&nodes(names), &[], &pods, &[], &storage, &[]));
    assert_eq!(decisions(&["one", "two"]), ["p on one: a=1 b=2", "q on two: c=4 d=5"]);
    assert_eq!(
        decisions(&["one"]),
        [
            "p on one: a=1 b=2".to_owned(),
            format!("0/1 nodes are available: 1 {NO_MATCHING_VOLUME}.")
        ]
    );
}

/// As in a parallel Job, the other Pods wait for the first one's choice instead of being marked
/// unschedulable.
#[test]
fn pods_that_share_a_claim_wait_for_one_choice() {
    let volumes =
        ["1", "2"].map(|name| volume(name, DISK_SIZE, &["ReadWriteOnce"], "one")).to_vec();
    let storage = Claims::new(
        vec![claim("a", disk(&["ReadWriteOnce"]), json!({}))],
        volumes,
        &classes(),
        None,
    );
    let pods = ["p", "q", "r"].map(|name| pod_with_claims(name, &["a"], json!({})));
    assert_eq!(
        summarize(&schedule(&nodes(&["one"]), &[], &pods, &[], &storage, &[])),
        ["p on one: a=1"]
    );
}

#[test]
fn local_provisioner_requires_the_server_node() {
    let volumes = vec![
        volume("on-one", DISK_SIZE, &["ReadWriteOnce"], "one"),
        volume("on-srv", DISK_SIZE, &["ReadWriteOnce"], "srv"),
    ];
    let claims = vec![
        claim("l", json!({"storageClassName": "local"}), json!({})),
        claim("s", disk(&["ReadWriteOnce"]), json!({})),
    ];
    // (provisioner's node, decision)
    let rows = [
        (Some("srv"), "p on srv: l=+ s=on-srv".to_owned()),
        (Some("gone"), format!("0/2 nodes are available: 2 {NO_MATCHING_VOLUME}.")),
        (None, format!("0/2 nodes are available: 2 {NO_MATCHING_VOLUME}.")),
    ];
    for (host, expected) in rows {
        let storage = Claims::new(claims.clone(), volumes.clone(), &classes(), host);
        let decisions = schedule(
            &nodes(&["one", "srv"]),
            &[],
            &[pod_with_claims("p", &["l", "s"], json!({}))],
            &[],
            &storage,
            &[],
        );
        assert_eq!(summarize(&decisions), [expected], "{host:?}");
    }
    // No preemption on a node that cannot have the volume.
    let storage = Claims::new(claims, volumes, &classes(), Some("srv"));
    let existing: Vec<Arc<Pod>> =
        (0..9).map(|number| pod(&format!("old-{number}"), "none", json!("one"))).collect();
    let important =
        pod_with_claims("p", &["l"], json!({"priority": 5, "nodeSelector": {"name": "one"}}));
    let decisions = schedule(
        &nodes(&["one", "srv"]),
        &crate::tests::placed(&existing),
        &[important],
        &[],
        &storage,
        &[],
    );
    assert!(matches!(&decisions[..], [SchedulingDecision::Unschedulable { .. }]), "{decisions:?}");
}

#[test]
fn reports_claims_that_cannot_be_satisfied() {
    let selected = json!({"annotations": {SELECTED_NODE: "one"}});
    const SELECTOR_MISMATCH: &str = "node(s) didn't match Pod's node affinity/selector";
    // (claim, the Pod's node, decisions)
    let rows = [
        (claim("c", json!({"storageClassName": "cloud"}), selected.clone()), "one", vec![]),
        (
            claim("c", json!({"storageClassName": "cloud"}), selected),
            "two",
            vec![format!(
                "0/2 nodes are available: 1 {NO_MATCHING_VOLUME}, 1 {SELECTOR_MISMATCH}."
            )],
        ),
        (
            claim("c", json!({"storageClassName": "cloud", "volumeName": "another"}), json!({})),
            "one",
            vec![
                "0/2 nodes are available: pod has unbound immediate PersistentVolumeClaims."
                    .to_owned(),
            ],
        ),
    ];
    for (claim, node, expected) in rows {
        let storage = Claims::new(vec![claim], vec![], &classes(), None);
        let pod = pod_with_claims("p", &["c"], json!({"nodeSelector": {"name": node}}));
        assert_eq!(
            summarize(&schedule(&nodes(&["one", "two"]), &[], &[pod], &[], &storage, &[])),
            expected,
            "{node}"
        );
    }
}

#[test]
fn does_not_provision_claims_with_a_selector() {
    let with_selector = claim(
        "c",
        json!({"storageClassName": "local", "selector": {"matchLabels": {"a": "b"}}}),
        json!({}),
    );
    let claims = Claims::new(vec![with_selector], Vec::new(), &classes(), Some("one"));
    assert_eq!(
        claims.find_volumes(
            &pod_with_claims("p", &["c"], json!({})),
            &nodes(&["one"])[0],
            &BTreeSet::new()
        ),
        Err(Rejection::NoMatchingVolume)
    );
}

#[test]
fn preempts_user_of_read_write_once_pod_claim() {
    let claims = storage_with_claim(
        json!({"spec": {"accessModes": ["ReadWriteOncePod"], "volumeName": "anywhere"}}),
    );
    let placed = crate::tests::placed(&[pod_with_claims("low", &["c"], json!({"nodeName": "a"}))]);
    let decisions = schedule(
        &nodes(&["a", "b"]),
        &placed,
        &[pod_with_claims("high", &["c"], json!({"priority": 1}))],
        &[],
        &claims,
        &[],
    );
    assert_eq!(crate::tests::describe(&decisions), ["high on a without low"]);
}
