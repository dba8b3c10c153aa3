//! Tests of whole rollouts against ReplicaSets that follow their spec at once.
#![allow(clippy::unwrap_used)]

use k8s_openapi::api::apps::v1::ReplicaSetStatus;
use serde_json::{Value, json};

use super::*;

struct Cluster {
    deployment: Deployment,
    /// In order of creation.
    sets: Vec<Arc<ReplicaSet>>,
    second: i64,
    /// The terminating Pods that a changed ReplicaSet reports.
    terminating: i32,
}

impl Cluster {
    fn new(replicas: i32, strategy: Value) -> Self {
        let deployment = json!({
            "metadata": {"name": "web", "uid": "web", "generation": 1},
            "spec": {
                "replicas": replicas,
                "strategy": strategy,
                "progressDeadlineSeconds": 60,
                "selector": {"matchLabels": {"app": "web"}},
                "template": {"metadata": {"labels": {"app": "web"}}},
            },
        });
        let deployment = piecework_codec::from_value(deployment).unwrap();
        let mut cluster = Cluster { deployment, sets: Vec::new(), second: 0, terminating: 0 };
        cluster.deploy("first");
        cluster
    }

    /// Changes the template and settles. Pods of the version `broken` never become available.
    fn deploy(&mut self, version: &str) -> (i64, i64) {
        let meta = self.deployment.spec.template.metadata.as_mut().unwrap();
        meta.labels.as_mut().unwrap().insert("version".into(), version.into());
        *self.deployment.metadata.generation.as_mut().unwrap() += 1;
        self.settle()
    }

    /// Applies plans until one is empty. Returns the most Pods and the fewest available ones.
    fn settle(&mut self) -> (i64, i64) {
        let mut most = 0;
        let mut fewest = i64::MAX;
        for _ in 0..100 {
            let now = Timestamp::from_second(self.second).unwrap();
            let plan = reconcile(&self.deployment, &self.sets, now);
            if plan.is_empty() {
                return (most, fewest);
            }
            let mut changed = Vec::new();
            for mut set in plan.create.into_iter().chain(plan.update.into_iter().map(|u| u.set)) {
                set.metadata.uid = set.metadata.name.clone();
                let index = self.sets.iter().position(|old| old.metadata.uid == set.metadata.uid);
                changed.push(index.unwrap_or(self.sets.len()));
                match index {
                    Some(index) => self.sets[index] = Arc::new(set),
                    None => self.sets.push(Arc::new(set)),
                }
            }
            most = most.max(self.sets.iter().map(|set| count_possible(set)).sum());
            fewest = fewest.min(self.sets.iter().map(|set| count_available(set)).sum());
            changed.into_iter().for_each(|index| self.report_status(index));
            for expired in plan.delete {
                self.sets.retain(|set| ownership::uid(&set.metadata) != expired.uid);
            }
            if let Some(deployment) = plan.status {
                self.deployment = deployment;
            }
        }
        panic!("the rollout does not settle");
    }

    fn report_status(&mut self, index: usize) {
        let set = Arc::make_mut(&mut self.sets[index]);
        let works = set.metadata.labels.as_ref().unwrap()["version"] != "broken";
        set.status = Some(ReplicaSetStatus {
            replicas: set.spec.replicas.unwrap(),
            available_replicas: set.spec.replicas.filter(|_| works),
            terminating_replicas: Some(self.terminating),
            ..ReplicaSetStatus::default()
        });
    }

    fn resize(&mut self, replicas: i32) {
        self.deployment.spec.replicas = Some(replicas);
        self.settle();
    }

    fn sizes(&self) -> Vec<i64> {
        self.sets.iter().map(|set| size(set)).collect()
    }

    fn progress_at(&mut self, second: i64) -> String {
        self.second = second;
        self.settle();
        self.deployment.status.clone().unwrap().conditions.unwrap().remove(1).reason.unwrap()
    }
}

fn rolling(surge: impl Into<Value>, unavailable: impl Into<Value>) -> Value {
    json!({"rollingUpdate": {"maxSurge": surge.into(), "maxUnavailable": unavailable.into()}})
}

#[test]
fn rolling_update_uses_exactly_its_bounds() {
    for (strategy, bounds) in [
        (rolling("25%", "25%"), (13, 8)),
        (rolling(1, 0), (11, 10)),
        (rolling(0, "1%"), (10, 9)),
        (rolling(i32::MAX, "100%"), (20, 0)),
    ] {
        let mut cluster = Cluster::new(10, strategy);
        assert_eq!(cluster.deploy("second"), bounds);
        assert_eq!(cluster.sizes(), [0, 10]);
    }
}

#[test]
fn stuck_rollout_scales_proportionally_and_can_be_replaced() {
    let mut cluster = Cluster::new(10, rolling(3, 2));
    cluster.deploy("broken");
    assert_eq!(cluster.sizes(), [8, 5]);
    cluster.resize(15);
    assert_eq!(cluster.sizes(), [11, 7]);
    assert_eq!(cluster.deploy("third"), (18, 11));
    assert_eq!(cluster.sizes(), [0, 0, 15]);
}

#[test]
fn recreate_waits_for_terminating_pods() {
    let mut cluster = Cluster::new(2, json!({"type": "Recreate"}));
    cluster.terminating = 1;
    cluster.deploy("second");
    assert_eq!(cluster.sizes(), [0]);
    cluster.terminating = 0;
    cluster.report_status(0);
    cluster.settle();
    assert_eq!(cluster.sizes(), [0, 2]);
}

#[test]
fn paused_deployment_scales_but_keeps_its_template() {
    let mut cluster = Cluster::new(2, rolling(1, 0));
    cluster.deployment.spec.paused = Some(true);
    cluster.deploy("second");
    for replicas in [0, 3] {
        cluster.resize(replicas);
        assert_eq!(cluster.sizes(), [i64::from(replicas)]);
    }
}

#[test]
fn progress_deadline_restarts_after_a_pause() {
    let mut cluster = Cluster::new(2, rolling(1, 0));
    cluster.deploy("broken");
    assert_eq!(cluster.progress_at(60), "ReplicaSetUpdated");
    cluster.deployment.spec.paused = Some(true);
    assert_eq!(cluster.progress_at(500), "DeploymentPaused");
    cluster.deployment.spec.paused = None;
    assert_eq!(cluster.progress_at(1000), "DeploymentResumed");
    assert_eq!(cluster.progress_at(1061), "ProgressDeadlineExceeded");
    cluster.deploy("first");
    assert_eq!(cluster.progress_at(2000), "NewReplicaSetAvailable");
}

#[test]
fn rollback_reuses_a_replica_set_and_history_is_limited() {
    let mut cluster = Cluster::new(1, rolling(1, 0));
    cluster.deployment.spec.revision_history_limit = Some(1);
    for version in ["second", "first", "third"] {
        cluster.deploy(version);
    }
    let revisions: Vec<i64> =
        cluster.sets.iter().map(|set| revision::parse_revision(&set.metadata)).collect();
    assert_eq!(revisions, [3, 4]);
    let annotations = cluster.sets[0].metadata.annotations.as_ref().unwrap();
    assert_eq!(annotations["deployment.kubernetes.io/revision-history"], "1");
}

#[test]
fn selector_may_name_the_hash_label() {
    let mut cluster = Cluster::new(1, rolling(1, 0));
    cluster.sets.clear();
    let spec = &mut cluster.deployment.spec;
    let template = spec.template.metadata.as_mut().unwrap();
    for labels in [&mut spec.selector.match_labels, &mut template.labels] {
        labels.as_mut().unwrap().insert(TEMPLATE_HASH_LABEL.into(), "copied".into());
    }
    cluster.settle();
    assert_eq!(cluster.sizes(), [1]);
}

#[test]
fn revisions_have_64_bits() {
    for (adopted, next) in [(1 << 62, (1 << 62) + 1), (i64::MAX, i64::MAX), (-5, 2)] {
        let mut cluster = Cluster::new(1, rolling(1, 0));
        revision::annotate(&mut Arc::make_mut(&mut cluster.sets[0]).metadata, REVISION, adopted);
        cluster.settle();
        cluster.deploy("second");
        assert_eq!(revision::parse_revision(&cluster.deployment.metadata), next);
    }
}
