//! Scenarios that apply the plans to a snapshot.
#![allow(clippy::unwrap_used)]

use jiff::SignedDuration;
use k8s_openapi::{Metadata, apimachinery::pkg::apis::meta::v1::Time};
use serde_json::{Value, json};

use super::*;
use crate::ownership::build_controller_reference;

struct Cluster {
    set: StatefulSet,
    snapshot: Snapshot,
    now: Timestamp,
}

fn edit<'a, K: Metadata<Ty = ObjectMeta> + Clone>(all: &'a mut [Arc<K>], key: &str) -> &'a mut K {
    Arc::make_mut(all.iter_mut().find(|object| name(object.metadata()) == key).unwrap())
}

impl Cluster {
    fn new(mut spec: Value) -> Self {
        spec["selector"] = json!({"matchLabels": {"app": "db"}});
        spec["template"] = json!({
            "metadata": {"labels": {"app": "db"}},
            "spec": {
                "containers": [{"name": "c", "image": "a"}],
                "volumes": [{"name": "data", "emptyDir": {}}],
            },
        });
        let set = json!({"metadata": {"name": "db", "uid": "set"}, "spec": spec});
        let set = piecework_codec::from_value(set).unwrap();
        Cluster { set, snapshot: Snapshot::default(), now: Timestamp::UNIX_EPOCH }
    }

    fn start(spec: Value) -> Self {
        let mut cluster = Self::new(spec);
        cluster.roll_out();
        cluster
    }

    fn start_with_claims(policy: Value) -> Self {
        Self::start(json!({
            "replicas": 2,
            "volumeClaimTemplates": [{"metadata": {"name": "data"}}],
            "persistentVolumeClaimRetentionPolicy": policy,
        }))
    }

    fn plan(&self) -> Plan {
        reconcile(&self.set, &self.snapshot, self.now)
    }

    /// Applies plans until none is left. Returns the created and deleted Pods and claims.
    fn sync(&mut self) -> String {
        let mut log = Vec::new();
        for _ in 0..20 {
            let plan = self.plan();
            if plan.actions.is_empty() && plan.status.is_none() {
                return log.join(" ");
            }
            self.set.status = plan.status.or(self.set.status.take());
            plan.actions.into_iter().for_each(|action| self.apply(action, &mut log));
        }
        panic!("the reconciler keeps writing: {:?}", self.plan());
    }

    fn apply(&mut self, action: Action, log: &mut Vec<String>) {
        let Snapshot { pods, claims, revisions } = &mut self.snapshot;
        match action {
            Action::CreateRevision(revision) => revisions.push(revision.into()),
            Action::RenumberRevision(revision, number) => {
                edit(revisions, &revision.name).revision = Some(number);
            }
            Action::DeleteRevision(old) => {
                revisions.retain(|kept| name(&kept.metadata) != old.name)
            }
            Action::CreateClaim(claim) => {
                log.push(format!("+{}", name(&claim.metadata)));
                claims.push(claim.into());
            }
            Action::SetClaimOwners(claim, owners) => {
                edit(claims, &claim.name).metadata.owner_references = Some(owners);
            }
            Action::CreatePod(mut pod) => {
                log.push(format!("+{}", name(&pod.metadata)));
                pod.metadata.creation_timestamp = Some(Time(self.now));
                pod.status.get_or_insert_default().phase = Some("Pending".into());
                pods.push(pod.into());
            }
            Action::DeletePod(pod) => {
                log.push(format!("-{}", pod.name));
                edit(pods, &pod.name).metadata.deletion_timestamp = Some(Time(self.now));
            }
            other => panic!("unexpected {other:?}"),
        }
    }

    /// Removes terminating Pods and makes pending ones ready.
    fn run_node(&mut self) {
        let ready =
            json!({"type": "Ready", "status": "True", "lastTransitionTime": Time(self.now)});
        let running = json!({"status": {"phase": "Running", "conditions": [ready]}});
        let running: Pod = piecework_codec::from_value(running).unwrap();
        self.snapshot.pods.retain(|pod| pod.metadata.deletion_timestamp.is_none());
        for pod in &mut self.snapshot.pods {
            if piecework_api::pod::phase(pod) == "Pending" {
                Arc::make_mut(pod).status.clone_from(&running.status);
            }
        }
    }

    /// Alternates between the reconciler and the node. Returns the writes of each round.
    fn roll_out(&mut self) -> Vec<String> {
        let run_round = || {
            let writes = self.sync();
            self.run_node();
            (!writes.is_empty()).then_some(writes)
        };
        std::iter::from_fn(run_round).take(20).collect()
    }

    fn set_image(&mut self, image: &str) {
        self.set.spec.template.spec.as_mut().unwrap().containers[0].image = Some(image.into());
    }

    fn pod(&mut self, name: &str) -> &mut Pod {
        edit(&mut self.snapshot.pods, name)
    }

    fn list_claim_owners(&self) -> Vec<&str> {
        let claims = self.snapshot.claims.iter();
        let owners = claims.map(|claim| crate::ownership::controller(&claim.metadata));
        owners.map(|owner| owner.map_or("", |owner| owner.name.as_str())).collect()
    }
}

#[test]
fn scaling_follows_the_pod_management_policy() {
    for (policy, up, down) in [
        ("OrderedReady", &["+db-9", "+db-10"][..], &["-db-10", "-db-9"][..]),
        ("Parallel", &["+db-9 +db-10"], &["-db-10 -db-9"]),
    ] {
        let spec = json!({"replicas": 2, "ordinals": {"start": 9}, "podManagementPolicy": policy});
        let mut cluster = Cluster::new(spec);
        assert_eq!(cluster.roll_out(), up);
        cluster.set.spec.replicas = Some(0);
        assert_eq!(cluster.roll_out(), down);
    }
}

#[test]
fn plans_are_bounded() {
    let mut cluster =
        Cluster::start(json!({"podManagementPolicy": "Parallel", "ordinals": {"start": i32::MAX}}));
    cluster.set.spec.replicas = Some(i32::MAX);
    assert_eq!(cluster.plan().actions.len(), replicas::MAX_WRITES_PER_SYNC);
}

#[test]
fn the_next_pod_waits_for_min_ready_seconds() {
    let mut cluster = Cluster::new(json!({"replicas": 2, "minReadySeconds": 30}));
    assert_eq!(cluster.roll_out(), ["+db-0"]);
    cluster.now = cluster.plan().requeue_at.unwrap();
    assert_eq!(cluster.now.as_second(), 30);
    assert_eq!(cluster.roll_out(), ["+db-1"]);
    let status = cluster.set.status.unwrap();
    assert_eq!((status.ready_replicas, status.available_replicas), (Some(2), Some(1)));
}

#[test]
fn updates_follow_the_strategy() {
    let rolling = |options: Value| json!({"rollingUpdate": options});
    for (strategy, rounds) in [
        (json!({}), "-db-2, +db-2, -db-1, +db-1, -db-0, +db-0"),
        (rolling(json!({"maxUnavailable": "50%"})), "-db-2 -db-1, +db-1 +db-2, -db-0, +db-0"),
        (rolling(json!({"maxUnavailable": 2, "partition": 2})), "-db-2, +db-2"),
        (rolling(json!({"partition": 7})), ""),
        (json!({"type": "OnDelete"}), ""),
    ] {
        let mut cluster = Cluster::start(
            json!({"replicas": 3, "podManagementPolicy": "Parallel", "updateStrategy": strategy}),
        );
        cluster.set_image("b");
        assert_eq!(cluster.roll_out().join(", "), rounds, "{strategy}");
        let status = cluster.set.status.unwrap();
        assert_eq!(status.current_revision == status.update_revision, rounds.ends_with("db-0"));
    }
}

#[test]
fn an_unready_pod_is_updated_first_and_uses_up_the_budget() {
    let mut cluster = Cluster::start(json!({"replicas": 2, "podManagementPolicy": "Parallel"}));
    cluster.pod("db-0").status.as_mut().unwrap().conditions = None;
    cluster.set_image("b");
    assert_eq!(cluster.roll_out(), ["-db-0", "+db-0", "-db-1", "+db-1"]);
}

#[test]
fn a_failed_pod_below_the_partition_returns_with_its_old_template() {
    let mut cluster =
        Cluster::start(json!({"updateStrategy": {"rollingUpdate": {"partition": 1}}}));
    let spec = cluster.pod("db-0").spec.clone();
    cluster.set_image("b");
    cluster.pod("db-0").status.as_mut().unwrap().phase = Some("Failed".into());
    assert_eq!(cluster.sync(), "");
    cluster.now += SignedDuration::from_secs(2);
    assert_eq!(cluster.roll_out(), ["-db-0", "+db-0"]);
    assert_eq!(cluster.pod("db-0").spec, spec);
}

#[test]
fn rollbacks_reuse_revisions_and_old_ones_are_pruned() {
    let mut cluster = Cluster::start(json!({"revisionHistoryLimit": 1}));
    for (image, expected) in [("b", [1, 2]), ("a", [3, 2]), ("c", [3, 4])] {
        cluster.set_image(image);
        cluster.roll_out();
        let revisions = cluster.snapshot.revisions.iter();
        assert_eq!(revisions.filter_map(|kept| kept.revision).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn a_taken_revision_name_raises_the_collision_count() {
    let mut cluster = Cluster::new(json!({}));
    let mut other = ControllerRevision::default();
    other.metadata.name = Some(revisions::format_name(&cluster.set));
    cluster.snapshot.revisions.push(other.into());
    assert_eq!(cluster.sync(), "+db-0");
    assert_eq!(cluster.set.status.unwrap().collision_count, Some(1));
}

#[test]
fn only_pods_with_the_sets_names_are_adopted() {
    for (name, is_adopted) in [("db-7", true), ("db-07", false), ("db-a-0", false), ("db", false)] {
        let mut cluster = Cluster::start(json!({}));
        let mut pod = cluster.pod("db-0").clone();
        pod.metadata.name = Some(name.into());
        pod.metadata.owner_references = None;
        let expected = is_adopted.then(|| Action::AdoptPod(ObjectRef::from_meta(&pod.metadata)));
        cluster.snapshot.pods.push(pod.into());
        assert_eq!(cluster.plan().actions, expected.as_slice(), "{name}");
    }
}

#[test]
fn edited_labels_are_restored_or_release_the_pod() {
    let mut cluster = Cluster::start(json!({}));
    cluster.pod("db-0").metadata.labels.as_mut().unwrap().retain(|key, _| !key.contains('/'));
    assert!(
        matches!(&cluster.plan().actions[..], [Action::LabelPod(_, added)] if added.len() == 2)
    );
    cluster.pod("db-0").metadata.labels = None;
    assert!(matches!(cluster.plan().actions[..], [Action::ReleasePod(_)]));
}

#[test]
fn a_deleted_set_creates_nothing() {
    let mut cluster = Cluster::start(json!({}));
    cluster.set.metadata.deletion_timestamp = Some(Time(cluster.now));
    cluster.snapshot.pods.clear();
    assert_eq!(cluster.sync(), "");
    cluster.snapshot.revisions.clear();
    assert_eq!(cluster.plan(), Plan::default());
}

#[test]
fn a_claim_template_overrides_the_volume_of_the_same_name() {
    let mut cluster = Cluster::start_with_claims(json!({}));
    assert_eq!(
        json!(cluster.pod("db-1").spec.as_ref().unwrap().volumes),
        json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data-db-1"}}])
    );
}

#[test]
fn claim_owners_follow_the_retention_policy() {
    for (policy, owners) in [
        (json!({}), ["", ""]),
        (json!({"whenDeleted": "Delete"}), ["db", "db"]),
        (json!({"whenScaled": "Delete"}), ["", "db-1"]),
        (json!({"whenDeleted": "Delete", "whenScaled": "Delete"}), ["db", "db-1"]),
    ] {
        let mut cluster = Cluster::start_with_claims(policy);
        cluster.set.spec.replicas = Some(1);
        cluster.set_image("b");
        cluster.roll_out();
        assert_eq!(cluster.list_claim_owners(), owners);
        cluster.set.spec.persistent_volume_claim_retention_policy = None;
        cluster.sync();
        assert!(!cluster.list_claim_owners().contains(&"db"));
    }
}

#[test]
fn a_claim_of_another_controller_keeps_its_owner() {
    let mut cluster = Cluster::start_with_claims(json!({"whenDeleted": "Delete"}));
    let owner = OwnerReference { name: "other".into(), ..build_controller_reference(&cluster.set) };
    edit(&mut cluster.snapshot.claims, "data-db-0").metadata.owner_references = Some(vec![owner]);
    assert_eq!(cluster.plan(), Plan::default());
}

#[test]
fn a_new_pod_never_gets_a_claim_that_awaits_deletion() {
    let mut cluster = Cluster::start_with_claims(json!({"whenScaled": "Delete"}));
    cluster.set.spec.replicas = Some(1);
    cluster.roll_out();
    cluster.set.spec.replicas = Some(2);
    assert_eq!(cluster.sync(), "");
    cluster.snapshot.claims.pop();
    assert_eq!(cluster.sync(), "+data-db-1 +db-1");
    cluster.snapshot.claims.pop();
    assert_eq!(cluster.sync(), "+data-db-1");
}

#[test]
fn an_unready_surplus_pod_waits_for_lower_ordinals() {
    for (unready, deleted) in
        [(&["db-2"][..], "-db-2"), (&["db-0", "db-1"], "-db-2"), (&["db-0", "db-2"], "")]
    {
        let mut cluster = Cluster::start(json!({"replicas": 3}));
        for name in unready {
            cluster.pod(name).status.as_mut().unwrap().conditions = None;
        }
        cluster.set.spec.replicas = Some(0);
        assert_eq!(cluster.sync(), deleted, "{unready:?}");
        assert_eq!(cluster.plan().warning.is_some(), deleted.is_empty());
    }
}

#[test]
fn an_outdated_unready_pod_is_replaced_if_it_never_started_and_else_named() {
    let exit = |reason: &str| json!({"terminated": {"exitCode": 1, "reason": reason}});
    for (init, last_state, deleted) in [
        (exit("Completed"), json!({}), "-db-0"),
        (exit("Error"), json!({}), "-db-0"),
        (exit("Completed"), exit("StartError"), "-db-0"),
        (exit("Completed"), exit("Error"), ""),
        (json!({"running": {}}), json!({}), ""),
    ] {
        let mut cluster = Cluster::start(json!({"replicas": 2}));
        let stuck = json!({
            "metadata": cluster.pod("db-0").metadata.clone(),
            "spec": {"initContainers": [{"name": "i"}], "containers": [{"name": "c"}]},
            "status": {
                "initContainerStatuses": [{"name": "i", "state": init}],
                "containerStatuses": [{"name": "c", "lastState": last_state}],
            },
        });
        *cluster.pod("db-0") = piecework_codec::from_value(stuck).unwrap();
        assert_eq!((cluster.sync(), cluster.plan().warning), (String::new(), None));
        cluster.set_image("b");
        assert_eq!(cluster.sync(), deleted, "{init} {last_state}");
        assert_eq!(cluster.plan().warning.is_some(), deleted.is_empty());
    }
}
