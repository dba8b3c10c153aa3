//! Tests that reconcile claims and volumes to a steady state.
#![allow(clippy::unwrap_used)]

use piecework_api::volume_binding::{NO_PROVISIONER, SELECTED_NODE};
use serde_json::json;

use super::*;

/// A model API server that applies steps.
#[derive(Default)]
struct Cluster {
    claims: Vec<Value>,
    volumes: Vec<Value>,
    classes: Vec<Value>,
    usage: BTreeMap<(String, String), ClaimUsage>,
    events: Vec<String>,
    erased: Vec<String>,
}

fn claim(name: &str, spec: Value) -> Value {
    let mut object = json!({
        "metadata": {
            "name": name,
            "namespace": "n",
            "uid": format!("uid-{name}"),
            "finalizers": [CLAIM_PROTECTION],
        },
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    });
    merge(&mut object["spec"], &spec);
    object
}

fn volume(name: &str, storage: &str, spec: Value) -> Value {
    let mut object = json!({
        "metadata": {
            "name": name,
            "uid": format!("uid-{name}"),
            "finalizers": [VOLUME_PROTECTION],
        },
        "spec": {
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": storage},
            "hostPath": {"path": format!("/{name}")},
            "persistentVolumeReclaimPolicy": "Retain",
        },
    });
    merge(&mut object["spec"], &spec);
    object
}

fn class(name: &str, provisioner: &str, mode: &str) -> Value {
    json!({
        "metadata": {"name": name},
        "provisioner": provisioner,
        "volumeBindingMode": mode,
        "reclaimPolicy": "Delete",
    })
}

fn merge(target: &mut Value, patch: &Value) {
    match (target, patch) {
        (Value::Object(target), Value::Object(patch)) => {
            for (key, value) in patch {
                if value.is_null() {
                    target.remove(key);
                } else {
                    merge(target.entry(key.clone()).or_insert(Value::Null), value);
                }
            }
        }
        (target, patch) => *target = patch.clone(),
    }
}

impl Cluster {
    fn settle(&mut self) {
        for _ in 0..20 {
            let clone_list = |list: &[Value]| list.to_vec();
            let claims: Vec<Arc<PersistentVolumeClaim>> = clone_list(&self.claims)
                .into_iter()
                .map(|value| Arc::new(piecework_codec::from_value(value).unwrap()))
                .collect();
            let volumes: Vec<Arc<PersistentVolume>> = clone_list(&self.volumes)
                .into_iter()
                .map(|value| Arc::new(piecework_codec::from_value(value).unwrap()))
                .collect();
            let classes: Vec<Arc<StorageClass>> = clone_list(&self.classes)
                .into_iter()
                .map(|value| Arc::new(piecework_codec::from_value(value).unwrap()))
                .collect();
            let node = |name: &str| {
                let node =
                    json!({"metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}}});
                Arc::new(piecework_codec::from_value(node).unwrap())
            };
            let nodes: [Arc<Node>; 2] = [node("a"), node("b")];
            let snapshot = StorageSnapshot {
                claims: &claims,
                volumes: &volumes,
                classes: &classes,
                nodes: &nodes,
                host: Some("b"),
                usage: &self.usage,
            };
            let steps = reconcile(&snapshot);
            let mut changed = false;
            for step in steps {
                changed |= self.apply(step);
            }
            self.drop_deleted();
            if !changed {
                return;
            }
        }
        panic!("reconciliation did not converge");
    }

    fn apply(&mut self, step: VolumeStep) -> bool {
        fn find<'a>(list: &'a mut [Value], name: &str) -> &'a mut Value {
            list.iter_mut().find(|object| object["metadata"]["name"] == name).unwrap()
        }
        match step {
            VolumeStep::PatchVolume { volume, patch } => {
                merge(find(&mut self.volumes, &volume.name), &patch)
            }
            VolumeStep::PatchClaim { claim, patch } | VolumeStep::Unprotect { claim, patch } => {
                merge(find(&mut self.claims, &claim.name), &patch)
            }
            VolumeStep::VolumeStatus { volume, status }
            | VolumeStep::Release { volume, status, .. } => {
                merge(find(&mut self.volumes, &volume.name), &json!({"status": status}));
            }
            VolumeStep::ClaimStatus { claim, status } => {
                merge(find(&mut self.claims, &claim.name), &json!({"status": status}))
            }
            VolumeStep::Provision { volume, .. } => {
                let mut created = serde_json::to_value(*volume).unwrap();
                created["spec"]["hostPath"]["path"] =
                    json!(format!("/data/{}", created["metadata"]["name"].as_str().unwrap()));
                self.volumes.push(created);
            }
            VolumeStep::Erase { volume, path, .. } => {
                self.erased.push(path);
                self.volumes
                    .retain(|existing| existing["metadata"]["name"] != volume.name.as_str());
            }
            VolumeStep::EmitEvent { claim, reason, message, .. } => {
                let text = format!("{} {reason}: {message}", claim.name);
                if self.events.contains(&text) {
                    return false;
                }
                self.events.push(text);
            }
        }
        true
    }

    fn drop_deleted(&mut self) {
        let exists = |object: &Value| {
            object["metadata"]["deletionTimestamp"].is_null()
                || object["metadata"]["finalizers"]
                    .as_array()
                    .is_some_and(|finalizers| !finalizers.is_empty())
        };
        self.claims.retain(exists);
        self.volumes.retain(exists);
    }

    fn use_claim(&mut self, name: &str, mounted: bool) {
        let node = mounted.then(|| "a".to_owned());
        let unschedulable_pods = if mounted { vec![] } else { vec!["p".into()] };
        self.usage.insert(
            ("n".into(), name.into()),
            ClaimUsage {
                has_scheduled_pod: mounted,
                has_active_pod: true,
                node,
                unschedulable_pods,
            },
        );
    }

    /// Sets the selected-node annotation, as the scheduler does.
    fn select_node(&mut self, name: &str, node: &str) {
        let claim = self.claims.iter_mut().find(|claim| claim["metadata"]["name"] == name).unwrap();
        claim["metadata"]["annotations"][SELECTED_NODE] = json!(node);
    }

    /// Formats the bindings as `claim=volume:phase …; volume:phase …`.
    fn summarize(&self) -> String {
        let text = |value: &Value| value.as_str().unwrap_or("-").to_owned();
        let claims = self.claims.iter().map(|claim| {
            format!(
                "{}={}:{}",
                text(&claim["metadata"]["name"]),
                text(&claim["spec"]["volumeName"]),
                text(&claim["status"]["phase"])
            )
        });
        let volumes = self.volumes.iter().map(|volume| {
            format!("{}:{}", text(&volume["metadata"]["name"]), text(&volume["status"]["phase"]))
        });
        format!(
            "{}; {}",
            claims.collect::<Vec<_>>().join(" "),
            volumes.collect::<Vec<_>>().join(" ")
        )
    }
}

fn delete(object: &mut Value) {
    object["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
}

#[test]
fn the_smallest_volume_that_fits_is_bound() {
    let mut cluster = Cluster {
        claims: vec![
            claim("a", json!({})),
            claim("b", json!({"selector": {"matchLabels": {"kind": "fast"}}})),
            claim("c", json!({"storageClassName": "slow"})),
            claim("d", json!({"accessModes": ["ReadWriteMany"]})),
        ],
        volumes: vec![
            volume("huge", "10Gi", json!({})),
            volume("tiny", "1Mi", json!({})),
            volume("right", "2Gi", json!({})),
            volume("classed", "1Gi", json!({"storageClassName": "slow"})),
        ],
        ..Cluster::default()
    };
    cluster.settle();
    assert_eq!(
        cluster.summarize(),
        "a=right:Bound b=-:- c=classed:Bound d=-:-; huge:Available tiny:Available right:Bound \
         classed:Bound"
    );
    assert!(
        cluster.events.contains(
            &"d FailedBinding: no persistent volumes available for this \
         claim and no storage class is set"
                .into()
        )
    );
    assert_eq!(cluster.claims[0]["status"]["capacity"]["storage"], "2Gi");
    cluster.volumes[0]["metadata"]["labels"] = json!({"kind": "fast"});
    cluster.settle();
    assert!(cluster.summarize().contains("b=huge:Bound"), "{}", cluster.summarize());
}

#[test]
fn honors_explicit_bindings() {
    let pre_bound = json!({"claimRef": {"namespace": "n", "name": "later"}});
    let mut cluster = Cluster {
        claims: vec![
            claim("wrong", json!({"volumeName": "small"})),
            claim("right", json!({"volumeName": "own"})),
            claim("z", json!({"volumeName": "own"})),
            claim("none", json!({"volumeName": "absent"})),
        ],
        volumes: vec![
            volume("small", "1Mi", json!({})),
            volume("own", "1Gi", json!({})),
            volume("kept", "1Gi", pre_bound),
        ],
        ..Cluster::default()
    };
    cluster.settle();
    assert_eq!(
        cluster.summarize(),
        "wrong=small:- right=own:Bound z=own:- none=absent:-; \
         small:Available own:Bound kept:Available"
    );
    assert_eq!(
        cluster.events[0],
        "wrong VolumeMismatch: Cannot bind to requested volume \"small\": requested PV is too small"
    );
    assert!(
        cluster
            .events
            .iter()
            .any(|text| text
                == "z FailedBinding: volume \"own\" already bound to a different claim.")
    );
    cluster.claims.push(claim("later", json!({})));
    cluster.settle();
    assert!(cluster.summarize().contains("later=kept:Bound"), "{}", cluster.summarize());
}

#[test]
fn provisions_and_erases_directories() {
    for (mode, binds_immediately) in [("Immediate", true), ("WaitForFirstConsumer", false)] {
        let mut cluster = Cluster {
            claims: vec![claim("a", json!({"storageClassName": "local"}))],
            classes: vec![class("local", PROVISIONER, mode)],
            ..Cluster::default()
        };
        cluster.settle();
        assert_eq!(
            cluster.summarize().contains("a=pvc-uid-a:Bound"),
            binds_immediately,
            "{mode}: {}",
            cluster.summarize()
        );
        cluster.use_claim("a", false);
        cluster.settle();
        assert_eq!(
            cluster.summarize().contains("a=pvc-uid-a:Bound"),
            binds_immediately,
            "{mode}: {}",
            cluster.summarize()
        );
        cluster.select_node("a", "b");
        cluster.settle();
        assert_eq!(cluster.summarize(), "a=pvc-uid-a:Bound; pvc-uid-a:Bound");
        assert_eq!(
            cluster.volumes[0]["spec"]["hostPath"]["type"], "Directory",
            "recreating it would hide data loss"
        );
        cluster.use_claim("a", true);
        delete(&mut cluster.claims[0]);
        cluster.settle();
        assert_eq!(cluster.summarize(), "a=pvc-uid-a:Bound; pvc-uid-a:Bound", "a Pod uses it");
        cluster.usage.insert(
            ("n".into(), "a".into()),
            ClaimUsage { has_scheduled_pod: true, ..ClaimUsage::default() },
        );
        cluster.settle();
        assert_eq!(
            cluster.summarize(),
            "a=pvc-uid-a:Bound; pvc-uid-a:Bound",
            "a terminated Pod still references it"
        );
        cluster.usage.clear();
        cluster.settle();
        assert_eq!(
            (cluster.summarize().as_str(), cluster.erased.as_slice()),
            ("; ", &["/data/pvc-uid-a".to_owned()][..])
        );
    }
}

#[test]
fn erases_directory_when_volume_is_deleted_first() {
    // (node of the directory, whether it is removed)
    for (node, erased) in [("b", true), ("gone", false)] {
        let mut cluster = provisioned_cluster();
        let terms = json!([{
            "matchExpressions": [{
                "key": "kubernetes.io/hostname",
                "operator": "In",
                "values": [node],
            }],
        }]);
        merge(
            &mut cluster.volumes[0],
            &json!({
                "metadata": {"finalizers": [VOLUME_PROTECTION]},
                "spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": terms}}},
            }),
        );
        delete(&mut cluster.volumes[0]);
        cluster.settle();
        assert_eq!(cluster.summarize(), "a=pvc-uid-a:Bound; pvc-uid-a:Bound");
        delete(&mut cluster.claims[0]);
        cluster.settle();
        assert_eq!(
            (cluster.summarize().as_str(), !cluster.erased.is_empty()),
            ("; ", erased),
            "{node}"
        );
    }
}

/// Returns a cluster with a claim `a` bound to a provisioned volume.
fn provisioned_cluster() -> Cluster {
    let claims = vec![claim("a", json!({"storageClassName": "local"}))];
    let classes = vec![class("local", PROVISIONER, "Immediate")];
    let mut cluster = Cluster { claims, classes, ..Cluster::default() };
    cluster.settle();
    cluster
}

#[test]
fn binds_reserved_terminating_volume() {
    let mut cluster = provisioned_cluster();
    cluster.claims[0] = claim("a", json!({"storageClassName": "local"}));
    cluster.volumes[0]["metadata"]["finalizers"] = json!([VOLUME_PROTECTION]);
    delete(&mut cluster.volumes[0]);
    cluster.settle();
    assert_eq!(cluster.summarize(), "a=pvc-uid-a:Bound; pvc-uid-a:Bound");
}

#[test]
fn reclaiming_copy_keeps_shared_directory() {
    let mut cluster = provisioned_cluster();
    let mut copy = cluster.volumes[0].clone();
    merge(
        &mut copy,
        &json!({
            "metadata": {"name": "copy"},
            "spec": {"claimRef": {"name": "gone", "uid": "gone"}},
        }),
    );
    cluster.volumes.push(copy);
    cluster.settle();
    assert_eq!(
        (cluster.summarize().as_str(), cluster.erased.len()),
        ("a=pvc-uid-a:Bound; pvc-uid-a:Bound copy:Failed", 0)
    );
}

#[test]
fn provisions_only_on_provisioner_node() {
    let mut cluster = Cluster {
        claims: vec![claim("a", json!({"storageClassName": "local"}))],
        classes: vec![class("local", PROVISIONER, "WaitForFirstConsumer")],
        ..Cluster::default()
    };
    cluster.use_claim("a", false);
    cluster.select_node("a", "a");
    cluster.settle();
    assert_eq!(cluster.summarize(), "a=-:-; ");
    assert!(
        cluster.claims[0]["metadata"]["annotations"][SELECTED_NODE].is_null(),
        "the scheduler picks again"
    );
}

#[test]
fn assigns_default_class_retroactively() {
    let mut cluster = Cluster {
        claims: vec![claim("a", json!({})), claim("b", json!({"storageClassName": ""}))],
        ..Cluster::default()
    };
    cluster.settle();
    assert_eq!(cluster.summarize(), "a=-:- b=-:-; ");
    let mut default = class("late", PROVISIONER, "Immediate");
    default["metadata"]["annotations"] =
        json!({"storageclass.kubernetes.io/is-default-class": "true"});
    cluster.classes.push(default);
    cluster.settle();
    assert_eq!(cluster.summarize(), "a=pvc-uid-a:Bound b=-:-; pvc-uid-a:Bound");
    assert_eq!(cluster.claims[0]["spec"]["storageClassName"], "late");
}

/// Without the reservations, the first claim would take the only volume that fits the second.
#[test]
fn binds_volumes_reserved_by_scheduler() {
    let both = json!(["ReadWriteOnce", "ReadWriteMany"]);
    let mut cluster = Cluster {
        claims: vec![
            claim("a", json!({"storageClassName": "disks"})),
            claim("b", json!({"storageClassName": "disks", "accessModes": ["ReadWriteMany"]})),
        ],
        volumes: vec![
            volume("x", "1Gi", json!({"storageClassName": "disks", "accessModes": both})),
            volume("y", "2Gi", json!({"storageClassName": "disks"})),
        ],
        classes: vec![class("disks", NO_PROVISIONER, "WaitForFirstConsumer")],
        ..Cluster::default()
    };
    for (claim, volume) in [(0, 1), (1, 0)] {
        let claim_json = cluster.claims[claim].clone();
        let volume_json = cluster.volumes[volume].clone();
        let patch = build_reservation_patch(
            &piecework_codec::from_value(claim_json).unwrap(),
            &piecework_codec::from_value(volume_json).unwrap(),
            true,
        );
        merge(&mut cluster.volumes[volume], &patch);
    }
    // The scheduler has not set the selected node yet.
    cluster.settle();
    assert_eq!(cluster.summarize(), "a=y:Bound b=x:Bound; x:Bound y:Bound");
}

#[test]
fn binds_volume_on_selected_node() {
    let spec_on_node = |node: &str| {
        let terms = json!([{
            "matchExpressions": [{
                "key": "kubernetes.io/hostname",
                "operator": "In",
                "values": [node],
            }],
        }]);
        json!({
            "storageClassName": "disks",
            "nodeAffinity": {"required": {"nodeSelectorTerms": terms}},
        })
    };
    let mut cluster = Cluster {
        claims: vec![
            claim("first", json!({"storageClassName": "disks"})),
            claim("second", json!({"storageClassName": "disks"})),
        ],
        volumes: vec![
            volume("on-a", "1Gi", spec_on_node("a")),
            volume("on-b", "2Gi", spec_on_node("b")),
        ],
        classes: vec![class("disks", NO_PROVISIONER, "WaitForFirstConsumer")],
        ..Cluster::default()
    };
    cluster.use_claim("first", false);
    cluster.settle();
    assert_eq!(
        cluster.summarize(),
        "first=-:- second=-:-; on-a:Available on-b:Available",
        "no node is selected yet"
    );
    cluster.select_node("first", "b");
    cluster.settle();
    assert_eq!(cluster.summarize(), "first=on-b:Bound second=-:-; on-a:Available on-b:Bound");
    // The only volume on this node is taken, so the scheduler must select again.
    cluster.select_node("second", "b");
    cluster.settle();
    assert!(cluster.claims[1]["metadata"]["annotations"][SELECTED_NODE].is_null());
    // A missing node is cleared too. A manually assigned Pod then determines the node.
    cluster.select_node("second", "gone");
    cluster.settle();
    assert!(cluster.claims[1]["metadata"]["annotations"][SELECTED_NODE].is_null());
    cluster.use_claim("second", true);
    cluster.settle();
    assert_eq!(cluster.summarize(), "first=on-b:Bound second=on-a:Bound; on-a:Bound on-b:Bound");
}

#[test]
fn reports_provisioning_and_reclaim_failures() {
    let mut cluster = Cluster {
        claims: vec![
            claim("a", json!({})),
            claim("b", json!({"storageClassName": "none"})),
            claim("c", json!({"storageClassName": "absent"})),
            claim("d", json!({"storageClassName": "other"})),
            claim("f", json!({"storageClassName": "late"})),
        ],
        volumes: vec![
            volume("v", "1Gi", json!({})),
            volume("w", "1Gi", json!({"persistentVolumeReclaimPolicy": "Delete"})),
        ],
        classes: vec![
            class("none", "kubernetes.io/no-provisioner", "Immediate"),
            class("late", "kubernetes.io/no-provisioner", "WaitForFirstConsumer"),
            class("other", "example.com/disk", "Immediate"),
        ],
        ..Cluster::default()
    };
    cluster.claims.push(claim("e", json!({"volumeName": "w"})));
    cluster.use_claim("f", false);
    cluster.settle();
    assert!(
        cluster.summarize().starts_with("a=v:Bound b=-:- c=-:- d=-:- f=-:- e=w:Bound"),
        "{}",
        cluster.summarize()
    );
    for part in [
        "b ProvisioningFailed: no volume plugin matched name: kubernetes.io/no-provisioner",
        "c ProvisioningFailed: storageclass.storage.k8s.io \"absent\" not found",
        "d ExternalProvisioning: Waiting for a volume",
        "f WaitForPodScheduled: waiting for pod p to be scheduled",
    ] {
        assert!(
            cluster.events.iter().any(|text| text.starts_with(part)),
            "{part}: {:?}",
            cluster.events
        );
    }
    delete(&mut cluster.volumes[0]);
    cluster.settle();
    assert_eq!(cluster.volumes.len(), 2, "a bound volume is protected");
    cluster.claims.clear();
    cluster.settle();
    assert_eq!(cluster.summarize(), "; w:Failed", "a static volume must not be deleted");
    assert!(cluster.erased.is_empty());
}

#[test]
fn claim_is_lost_when_volume_disappears() {
    let mut cluster = Cluster {
        claims: vec![claim("a", json!({}))],
        volumes: vec![volume("v", "1Gi", json!({}))],
        ..Cluster::default()
    };
    cluster.settle();
    cluster.volumes.clear();
    cluster.settle();
    assert_eq!(cluster.summarize(), "a=v:Lost; ");
}
