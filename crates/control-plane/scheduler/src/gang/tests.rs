//! Tests gang placement and release. Every Pod requests one CPU.
#![allow(clippy::unwrap_used)]

use k8s_openapi::api::core::v1::Node;
use piecework_api::gang::MIN_COUNT_ANNOTATION;
use serde_json::{Value, json};

use super::*;
use crate::{ClusterState, GangQuorums, Memory, claims::Claims, tests};

const EPOCH: &str = "1970-01-01T00:00:00Z";

#[derive(Default)]
struct Cluster {
    nodes: Vec<Arc<Node>>,
    pods: Vec<Arc<Pod>>,
    quorums: GangQuorums,
    wave_remainders: BTreeMap<String, usize>,
    claims: Claims,
    now: Timestamp,
}

impl Cluster {
    /// Creates nodes named `0`, `1`, ... with the given CPUs.
    fn new(cpus: &[u8]) -> Self {
        let nodes = cpus.iter().enumerate().map(|(index, cpus)| {
            tests::node(&index.to_string(), &cpus.to_string(), "1Gi", 99, Value::Null)
        });
        Cluster { nodes: nodes.collect(), ..Cluster::default() }
    }

    /// Adds a Job with a Pod for each character of `nodes`, where `-` is pending. A quorum of zero
    /// makes it an ordinary Job.
    fn add(self, job: &str, quorum: usize, nodes: &str) -> Self {
        self.add_with(job, quorum, nodes, &json!({}))
    }

    fn add_with(mut self, job: &str, quorum: usize, nodes: &str, spec: &Value) -> Self {
        for (index, node) in nodes.chars().enumerate() {
            let owner = json!({
                "apiVersion": "batch/v1",
                "kind": "Job",
                "name": job,
                "uid": job,
                "controller": true,
            });
            let metadata = json!({"ownerReferences": [owner], "creationTimestamp": EPOCH});
            let mut pod = json!({"metadata": metadata, "spec": spec});
            pod["spec"]["restartPolicy"] = json!("Never");
            if quorum > 0 {
                pod["metadata"]["annotations"] = json!({MIN_COUNT_ANNOTATION: quorum.to_string()});
                self.quorums.insert(job.to_owned(), quorum);
            }
            if node != '-' {
                pod["spec"]["nodeName"] = json!(node);
            }
            self.pods.push(tests::pod(&format!("{job}{index}"), "1", "0", pod));
        }
        self
    }

    fn inspect<T>(&self, read: impl FnOnce(&Snapshot<'_>) -> T) -> T {
        let pending = self.pods.iter().filter(|pod| crate::needs_scheduling(pod));
        read(&Snapshot {
            now: self.now,
            cluster: &ClusterState::new(&self.nodes, &tests::placed(&self.pods)),
            pending: &Vec::from_iter(pending.cloned()),
            quorums: &self.quorums,
            wave_remainders: &self.wave_remainders,
            claims: &self.claims,
            ..Snapshot::default()
        })
    }

    fn decide(&self) -> Vec<SchedulingDecision> {
        self.inspect(|snapshot| crate::schedule(snapshot, &mut Memory::default()))
    }

    fn list_placements(&self) -> Vec<String> {
        let mut decisions = self.decide();
        decisions.retain(|decision| !matches!(decision, SchedulingDecision::Unschedulable { .. }));
        tests::describe(&decisions)
    }

    fn list_stalled(&self, runs_in_waves: bool) -> Vec<String> {
        let stalled = self.inspect(|snapshot| find_stalled(snapshot, |_| runs_in_waves));
        stalled.into_iter().map(|gang| gang.job_uid).collect()
    }
}

#[test]
fn places_a_whole_quorum_or_nothing() {
    let cluster = Cluster::new(&[3]).add("a", 2, "--").add("b", 2, "--");
    assert_eq!(cluster.list_placements(), ["a0 on 0", "a1 on 0"]);
    let message = tests::describe(&cluster.decide()).pop().unwrap();
    assert_eq!(Diagnosis::parse(&message).gang, Some(GangWait::Capacity(2)), "{message}");
}

#[test]
fn pods_beyond_the_quorum_are_placed_individually() {
    assert_eq!(Cluster::new(&[3]).add("a", 2, "----").list_placements().len(), 2);
    assert_eq!(Cluster::new(&[3]).add("a", 2, "00--").list_placements(), ["a2 on 0"]);
}

#[test]
fn waits_for_missing_pods_and_unknown_jobs() {
    let mut cluster = Cluster::new(&[9]).add("a", 2, "-");
    assert!(cluster.decide().is_empty());
    cluster.now += CREATION_GRACE;
    let diagnosis = Diagnosis::parse(&tests::describe(&cluster.decide())[0]);
    assert!(matches!(diagnosis.gang, Some(GangWait::Pods(_))), "{diagnosis}");
    cluster.quorums.clear();
    assert!(cluster.decide().is_empty());
}

#[test]
fn completes_a_partly_bound_gang_first() {
    let cluster = Cluster::new(&[3]).add("a", 2, "--").add("b", 2, "0-");
    assert_eq!(cluster.list_placements(), ["b1 on 0"]);
}

#[test]
fn gang_cannot_grow_ahead_of_the_queue() {
    let mut raised = Cluster::new(&[3]).add("a", 2, "00-").add("b", 0, "-");
    raised.quorums.insert("a".into(), 3);
    assert_eq!(raised.list_placements(), ["b0 on 0"]);
    let larger = json!({"overhead": {"cpu": "1"}});
    let mixed = Cluster::new(&[3]).add("a", 2, "0").add_with("a", 2, "-", &larger).add("b", 0, "-");
    assert_eq!(mixed.list_placements(), ["b0 on 0"]);
}

#[test]
fn next_wave_waits_for_its_turn() {
    let mut cluster = Cluster::new(&[3]).add("a", 3, "00-").add("b", 0, "-");
    cluster.wave_remainders.insert("a".into(), 2);
    assert_eq!(cluster.list_placements(), ["b0 on 0"]);
    // One of the bound Pods already belongs to the next wave.
    cluster.wave_remainders.insert("a".into(), 1);
    assert_eq!(cluster.list_placements(), ["a2 on 0"]);
}

#[test]
fn reserves_several_nodes_only_if_it_can_fit() {
    let build = |pods: &str| {
        Cluster::new(&[2, 2]).add("a", pods.len(), pods).add("b", 0, "01").add("c", 0, "-")
    };
    assert!(build("----").list_placements().is_empty());
    assert_eq!(build("-----").list_placements(), ["c0 on 0"]);
    assert!(Diagnosis::parse(&tests::describe(&build("-----").decide())[0]).never_fits());
}

#[test]
fn preempts_only_if_the_whole_gang_then_fits() {
    let urgent = json!({"priority": 5});
    let place = |pods: &str| {
        let cluster = Cluster::new(&[3]).add("v", 0, "0").add_with("p", 0, "0", &urgent);
        cluster.add_with("a", pods.len(), pods, &urgent).list_placements()
    };
    assert_eq!(place("--"), ["a0 on 0 without ", "a1 on 0 without v0"]);
    assert!(place("---").is_empty());
}

#[test]
fn a_replacement_leaves_the_room_to_its_preemptor() {
    let mut cluster =
        Cluster::new(&[2]).add_with("p", 0, "-", &json!({"priority": 5})).add("a", 2, "0-");
    let preemptor = Arc::make_mut(&mut cluster.pods[0]);
    preemptor.status.get_or_insert_default().nominated_node_name = Some("0".into());
    assert_eq!(cluster.list_placements(), ["p0 on 0"]);
}

#[test]
fn provisions_a_shared_volume_where_all_members_fit() {
    let spec = json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]});
    let mut cluster = Cluster::new(&[2, 8]).add("b", 0, "11111").add_with("a", 3, "---", &spec);
    let claim = json!({
        "metadata": {"name": "c", "namespace": "default"},
        "spec": {"storageClassName": "late"},
    });
    let class = json!({
        "metadata": {"name": "late"},
        "provisioner": "p",
        "volumeBindingMode": "WaitForFirstConsumer",
    });
    let claims = vec![Arc::new(piecework_codec::from_value(claim).unwrap())];
    let classes = [Arc::new(piecework_codec::from_value(class).unwrap())];
    cluster.claims = Claims::new(claims, Vec::new(), &classes, None);
    let decisions = cluster.decide();
    assert!(matches!(&decisions[..], [SchedulingDecision::Select { node, .. }] if node == "1"));
}

#[test]
fn releases_the_later_of_two_deadlocked_gangs() {
    let build = |cpus| Cluster::new(&[cpus]).add("a", 4, "00--").add("b", 4, "00--");
    assert_eq!(build(4).list_stalled(true), ["b"]);
    assert!(build(6).list_stalled(true).is_empty());
}

#[test]
fn only_a_gang_that_runs_in_waves_waits_for_other_pods() {
    let cluster = Cluster::new(&[2]).add("a", 2, "0-").add("b", 0, "0");
    assert!(cluster.list_stalled(true).is_empty());
    assert_eq!(cluster.list_stalled(false), ["a"]);
}

#[test]
fn a_raised_quorum_evicts_nothing() {
    let mut cluster = Cluster::new(&[2]).add("a", 2, "00-");
    cluster.quorums.insert("a".into(), 3);
    assert!(cluster.list_stalled(true).is_empty());
    assert_eq!(Cluster::new(&[2]).add("a", 3, "00-").list_stalled(true), ["a"]);
}
