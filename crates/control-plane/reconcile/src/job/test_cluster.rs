//! A model cluster for testing `reconcile`, with an in-memory API server, lagging caches, scripted
//! Pods and a manual clock.
//!
//! It panics if a write violates the API's status rules (3.4) or counts a Pod twice.

#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use jiff::SignedDuration;
use k8s_openapi::{
    api::{
        batch::v1::{JobSpec, JobStatus},
        core::v1::{
            ContainerState, ContainerStateTerminated, ContainerStatus, PodCondition, PodSpec,
            PodStatus, PodTemplateSpec,
        },
    },
    apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta, Time},
};

use super::{failure_policy::FailureAction, plan::Stage, *};
use crate::ownership::{self, TRACKING_FINALIZER};

pub const GRACE_PERIOD_SECONDS: i64 = 30;

/// One Job and its Pods, both as stored and as the controller's caches show them.
#[derive(Clone)]
pub struct TestCluster {
    pub job: Job,
    pub pods: BTreeMap<String, Pod>,
    pub state: TrackedState,
    pub now: Timestamp,
    pub event_reasons: Vec<String>,
    /// The creation time of every Pod.
    pub created: Vec<Timestamp>,
    pub max_active: usize,
    pub max_uncounted: usize,
    pub counted: BTreeSet<String>,
    /// Pods that reached a terminal phase with the tracking finalizer on.
    pub terminated: BTreeMap<String, Pod>,
    /// The lowest value `completions` has had. Higher indexes may have been scaled away.
    pub min_completions: i32,
    /// Enables status coalescing. If false, each write is backdated so that none is deferred.
    pub coalesces: bool,
    job_changes: VecDeque<Job>,
    pod_changes: VecDeque<(String, Option<Pod>)>,
    cached_job: Job,
    cached_pods: BTreeMap<String, Pod>,
    serial: u64,
}

impl TestCluster {
    /// Creates a cluster with a single-completion Job, after applying `change` to its spec.
    pub fn with_job(change: impl FnOnce(&mut JobSpec)) -> TestCluster {
        let labels: BTreeMap<String, String> = [("app".to_owned(), "pi".to_owned())].into();
        let mut spec = JobSpec {
            parallelism: Some(1),
            completions: Some(1),
            backoff_limit: Some(6),
            selector: Some(LabelSelector {
                match_labels: Some(labels.clone()),
                ..LabelSelector::default()
            }),
            template: PodTemplateSpec {
                metadata: Some(ObjectMeta { labels: Some(labels), ..ObjectMeta::default() }),
                spec: Some(PodSpec { restart_policy: Some("Never".into()), ..PodSpec::default() }),
            },
            ..JobSpec::default()
        };
        change(&mut spec);
        let min_completions = spec.completions.unwrap_or(0);
        let metadata = ObjectMeta {
            name: Some("pi".into()),
            namespace: Some("default".into()),
            uid: Some("job-uid".into()),
            resource_version: Some("1".into()),
            ..ObjectMeta::default()
        };
        let job = Job { metadata, spec: Some(spec), status: None };
        TestCluster {
            cached_job: job.clone(),
            job,
            pods: BTreeMap::new(),
            state: TrackedState::default(),
            now: Timestamp::from_second(1_000_000).unwrap(),
            event_reasons: Vec::new(),
            created: Vec::new(),
            max_active: 0,
            max_uncounted: 0,
            counted: BTreeSet::new(),
            terminated: BTreeMap::new(),
            min_completions,
            coalesces: false,
            job_changes: VecDeque::new(),
            pod_changes: VecDeque::new(),
            cached_pods: BTreeMap::new(),
            serial: 1,
        }
    }

    pub fn status(&self) -> JobStatus {
        self.job.status.clone().unwrap_or_default()
    }

    /// (succeeded, failed, active, terminating)
    pub fn counts(&self) -> (i32, i32, i32, i32) {
        let status = self.status();
        (
            status.succeeded.unwrap_or(0),
            status.failed.unwrap_or(0),
            status.active.unwrap_or(0),
            status.terminating.unwrap_or(0),
        )
    }

    /// `Type/Reason` of the conditions that are True, in order.
    pub fn conditions(&self) -> Vec<String> {
        let status = self.status();
        status
            .conditions
            .iter()
            .flatten()
            .filter(|c| c.status == "True")
            .map(|c| format!("{}/{}", c.type_, c.reason.clone().unwrap_or_default()))
            .collect()
    }

    pub fn is_indexed(&self) -> bool {
        pods::is_indexed(self.job.spec.as_ref().unwrap())
    }

    fn has_batches(&self) -> bool {
        piecework_batch_api::items::batch::BatchSize::from_job(&self.job).is_some()
    }

    /// Returns whether the status accounts for a Pod that terminated with the finalizer.
    pub fn is_accounted_for(&self, uid: &str, pod: &Pod) -> bool {
        let spec = self.job.spec.as_ref().unwrap();
        if self.counted.contains(uid)
            || failure_policy::evaluate(spec, pod) == FailureAction::Ignore
        {
            return true;
        }
        if !self.is_indexed() {
            return false;
        }
        let status = self.status();
        let early = conditions::find_true(&status, conditions::COMPLETE)
            .is_some_and(|complete| complete.reason.as_deref() == Some("SuccessPolicy"));
        if early && pods::is_deleting(pod) {
            return true;
        }
        let marked = |index: i32| {
            [&status.completed_indexes, &status.failed_indexes]
                .iter()
                .any(|text| index_audit::parse_indexes(text.as_deref()).contains(&index))
        };
        index_audit::parse_pod_index(pod).is_none_or(|index| {
            index >= self.min_completions || (pods::has_succeeded(pod) && marked(index))
        })
    }

    /// UIDs of the active Pods of an index.
    pub fn active_with_index(&self, index: i32) -> Vec<String> {
        self.active()
            .into_iter()
            .filter(|uid| index_audit::parse_pod_index(&self.pods[uid]) == Some(index))
            .collect()
    }

    /// Returns the UIDs of the Job's active Pods.
    pub fn active(&self) -> Vec<String> {
        let is_owned = |pod: &Pod| {
            ownership::controller(&pod.metadata).is_some_and(|owner| owner.uid == "job-uid")
        };
        self.pods
            .iter()
            .filter(|(_, pod)| pods::is_active(pod) && is_owned(pod))
            .map(|(uid, _)| uid.clone())
            .collect()
    }

    /// Reconciles from the caches without applying the plan.
    pub fn plan(&self) -> Plan {
        let pods: Vec<Arc<Pod>> = self.cached_pods.values().cloned().map(Arc::new).collect();
        reconcile(&self.cached_job, &pods, &self.state, self.now)
    }

    /// Returns the cached Job and Pods.
    pub fn cached(&self) -> (Job, Vec<Arc<Pod>>) {
        (self.cached_job.clone(), self.cached_pods.values().cloned().map(Arc::new).collect())
    }

    /// Reconciles with fresh caches until the plan is empty, and returns its requeue time.
    pub fn settle(&mut self) -> Option<Timestamp> {
        for _ in 0..100 {
            self.observe_all();
            let plan = self.plan();
            assert!(plan.problems.is_empty(), "{:?}", plan.problems);
            if plan.is_empty() {
                return plan.requeue_at;
            }
            assert!(self.apply(&plan, usize::MAX), "unexpected write conflict: {plan:?}");
        }
        panic!("does not settle: {:?}", self.plan());
    }

    /// Moves the clock, backwards if `seconds` is negative.
    pub fn advance(&mut self, seconds: i64) {
        self.now = self.now.saturating_add(SignedDuration::from_secs(seconds)).unwrap();
    }

    /// Simulates a controller restart: drops the in-memory state and refreshes the caches.
    pub fn crash(&mut self) {
        self.observe_all();
        self.state = TrackedState::new(self.state.settings.clone());
    }

    /// Applies up to `stages` stages the way the applier does; false when one failed.
    pub fn apply(&mut self, plan: &Plan, stages: usize) -> bool {
        let mut version = self.cached_job.metadata.resource_version.clone();
        for (index, stage) in plan.stages.iter().enumerate().take(stages) {
            if !self.apply_stage(stage, &mut version) {
                return false;
            }
            self.event_reasons.extend(
                plan.events
                    .iter()
                    .filter(|event| event.after_stage == Some(index))
                    .map(|event| event.reason.clone()),
            );
        }
        true
    }

    fn apply_stage(&mut self, stage: &Stage, version: &mut Option<String>) -> bool {
        match stage {
            Stage::AdoptPods(list) | Stage::ReleasePods(list) => {
                for reference in list {
                    let Some(pod) = self.pods.get(&reference.uid).cloned() else { return false };
                    if pod.metadata.resource_version.as_deref() != Some(&reference.resource_version)
                    {
                        return false;
                    }
                    let adopt = matches!(stage, Stage::AdoptPods(_));
                    let pod = if adopt { adopt_pod(&self.job, &pod) } else { release_pod(pod) };
                    self.put(&reference.uid, pod);
                }
            }
            Stage::AnnotatePods(list) => {
                for (reference, changes) in list {
                    let Some(mut pod) = self.pods.get(&reference.uid).cloned() else { continue };
                    let changes =
                        changes.iter().map(|(name, value)| ((*name).into(), value.clone()));
                    pod.metadata.annotations.get_or_insert_default().extend(changes);
                    self.put(&reference.uid, pod);
                }
            }
            Stage::DeletePods { pods, uncounted } => {
                assert!(pods.len() <= scaling::MAX_PODS_PER_SYNC || !uncounted);
                for pod in pods {
                    if *uncounted {
                        let is_unchanged = |stored: &Pod| {
                            stored.metadata.resource_version.as_deref()
                                == Some(&pod.resource_version)
                        };
                        if self.pods.get(&pod.uid).is_some_and(|stored| !is_unchanged(stored)) {
                            return false;
                        }
                        self.remove_finalizer(&pod.uid);
                    }
                    if self.pods.contains_key(&pod.uid) {
                        self.state.record(Observation::DeletionRequested {
                            pod_uid: pod.uid.clone(),
                            at: self.now,
                        });
                        self.delete(&pod.uid);
                    }
                }
            }
            Stage::WriteStatus(write) => {
                if *version != self.job.metadata.resource_version {
                    return false;
                }
                self.audit(&write.status);
                self.job.status = Some(write.status.clone());
                self.touch_job();
                *version = self.job.metadata.resource_version.clone();
                self.state.record(Observation::StatusWritten {
                    job_uid: "job-uid".into(),
                    resource_version: version.clone().unwrap(),
                    backoff: write.backoff.clone(),
                    terminal: write.terminal,
                    at: if self.coalesces { self.now } else { Timestamp::UNIX_EPOCH },
                });
            }
            Stage::RemoveFinalizers(list) => {
                for pod in list {
                    // A Pod untracked while still running (its Job succeeded or is being deleted)
                    // need not be counted.
                    if self
                        .cached_pods
                        .get(&pod.uid)
                        .is_some_and(|is_unchanged| !pods::has_terminated(is_unchanged))
                    {
                        self.terminated.remove(&pod.uid);
                    }
                    self.remove_finalizer(&pod.uid);
                    self.state.record(Observation::FinalizerRemoved { pod_uid: pod.uid.clone() });
                }
            }
            Stage::CreatePods(list) => {
                let parallelism = self.cached_job.spec.as_ref().unwrap().parallelism.unwrap();
                assert!(list.len() <= scaling::MAX_PODS_PER_SYNC);
                assert!(
                    self.active().len() + list.len() <= parallelism as usize,
                    "more Pods than parallelism"
                );
                self.state.record(Observation::CreationsRequested {
                    count: list.len() as u32,
                    at: self.now,
                });
                for pod in list {
                    if self.is_indexed() && !self.has_batches() {
                        // A stale `completions` is fine, since surplus Pods are deleted once the
                        // change is observed.
                        let completions =
                            self.cached_job.spec.as_ref().and_then(|spec| spec.completions);
                        index_audit::check_creation(&self.job, completions, &self.pods, pod);
                    }
                    self.create(pod.clone());
                }
                self.max_active = self.max_active.max(self.active().len());
            }
        }
        true
    }

    /// Asserts the invariants of a status write (3.4, 4.10).
    fn audit(&mut self, new: &JobStatus) {
        let old = self.status();
        let number = |value: Option<i32>| value.unwrap_or(0);
        assert!(!conditions::is_finished(&self.job), "a finished Job is never written again");
        assert!(number(new.failed) >= number(old.failed), "status.failed decreased");
        assert!(
            self.is_indexed() || number(new.succeeded) >= number(old.succeeded),
            "status.succeeded decreased"
        );
        if self.is_indexed() && !self.has_batches() {
            index_audit::check_status_write(&self.job, &self.pods, new);
        }
        let lists = |status: &JobStatus| {
            let lists = status.uncounted_terminated_pods.clone().unwrap_or_default();
            (lists.succeeded.unwrap_or_default(), lists.failed.unwrap_or_default())
        };
        let before = lists(&old);
        let after = lists(new);
        for (counter, before, after, old, new) in [
            ("succeeded", before.0, after.0.clone(), old.succeeded, new.succeeded),
            ("failed", before.1, after.1.clone(), old.failed, new.failed),
        ] {
            let dropped: Vec<&String> = before.iter().filter(|uid| !after.contains(uid)).collect();
            // Successes of an Indexed Job are audited by index, and batches by their own tests.
            if (self.is_indexed() && counter == "succeeded") || self.has_batches() {
                continue;
            }
            assert_eq!(number(new) - number(old), dropped.len() as i32, "one count per UID");
            for uid in dropped {
                assert!(self.counted.insert(uid.clone()), "{uid} counted twice");
                let finalizer = self
                    .pods
                    .get(uid)
                    .is_some_and(|pod| ownership::has_finalizer(&pod.metadata, TRACKING_FINALIZER));
                assert!(!finalizer, "{uid} counted before its finalizer was gone");
            }
        }
        let uncounted: Vec<&String> = after.0.iter().chain(&after.1).collect();
        let distinct: BTreeSet<&&String> = uncounted.iter().collect();
        assert_eq!(distinct.len(), uncounted.len(), "duplicate uncounted UID");
        assert!(
            uncounted.iter().all(|uid| !self.counted.contains(*uid)),
            "a counted UID came back"
        );
        self.max_uncounted = self.max_uncounted.max(uncounted.len());
        assert!(uncounted.len() <= count::UNCOUNTED_LIMIT);
        assert!(number(new.ready) <= number(new.active));
        let job = Job { status: Some(new.clone()), ..Job::default() };
        if conditions::is_finished(&job) {
            assert!(
                uncounted.is_empty()
                    && number(new.active) == 0
                    && number(new.terminating) == 0
                    && new.start_time.is_some()
            );
            assert_eq!(
                new.completion_time.is_some(),
                conditions::find_true(new, conditions::COMPLETE).is_some()
            );
        }
        for interim in [conditions::FAILURE_TARGET, conditions::SUCCESS_CRITERIA_MET] {
            assert!(
                conditions::find_true(&old, interim).is_none()
                    || conditions::find_true(new, interim).is_some()
            );
        }
    }

    /// Bumps the Job's resourceVersion and queues the change for the cache.
    pub fn touch_job(&mut self) {
        self.serial += 1;
        self.job.metadata.resource_version = Some(self.serial.to_string());
        self.job_changes.push_back(self.job.clone());
    }

    pub fn change_spec(&mut self, change: impl FnOnce(&mut JobSpec)) {
        let spec = self.job.spec.as_mut().unwrap();
        change(spec);
        self.min_completions = self.min_completions.min(spec.completions.unwrap_or(0));
        self.touch_job();
    }

    /// Stores the Pod, or removes it if its deletion is complete, and queues the change for the
    /// cache.
    pub fn put(&mut self, uid: &str, mut pod: Pod) {
        self.serial += 1;
        pod.metadata.resource_version = Some(self.serial.to_string());
        if pods::has_terminated(&pod) && ownership::has_finalizer(&pod.metadata, TRACKING_FINALIZER)
        {
            self.terminated.insert(uid.to_owned(), pod.clone());
        }
        let is_removed = pod.metadata.deletion_grace_period_seconds == Some(0)
            && pod.metadata.finalizers.iter().flatten().next().is_none();
        if is_removed {
            self.pods.remove(uid);
        } else {
            self.pods.insert(uid.to_owned(), pod.clone());
        }
        self.pod_changes.push_back((uid.to_owned(), (!is_removed).then_some(pod)));
    }

    /// Stores a new Pending Pod and returns its UID.
    pub fn create(&mut self, mut pod: Pod) -> String {
        let uid = format!("pod-{:05}", self.serial);
        pod.metadata.uid = Some(uid.clone());
        pod.metadata.name = Some(uid.clone());
        pod.metadata.creation_timestamp = Some(Time(self.now));
        pod.status = Some(PodStatus { phase: Some("Pending".into()), ..PodStatus::default() });
        self.created.push(self.now);
        self.put(&uid, pod);
        uid
    }

    fn remove_finalizer(&mut self, uid: &str) {
        if let Some(mut pod) = self.pods.get(uid).cloned() {
            pod.metadata
                .finalizers
                .get_or_insert_default()
                .retain(|finalizer| finalizer != TRACKING_FINALIZER);
            self.put(uid, pod);
        }
    }

    /// DELETE: graceful for a bound Pod that has not ended.
    pub fn delete(&mut self, uid: &str) {
        let Some(mut pod) = self.pods.get(uid).cloned() else { return };
        let bound = pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_some());
        let grace = if bound && !pods::has_terminated(&pod) { GRACE_PERIOD_SECONDS } else { 0 };
        if pod.metadata.deletion_timestamp.is_none() {
            pod.metadata.deletion_timestamp =
                Some(Time(self.now.saturating_add(SignedDuration::from_secs(grace)).unwrap()));
            pod.metadata.deletion_grace_period_seconds = Some(grace);
            self.put(uid, pod);
        }
    }

    /// Binds the Pod and marks it running and ready.
    pub fn start(&mut self, uid: &str) {
        let Some(mut pod) = self.pods.get(uid).filter(|pod| pods::is_active(pod)).cloned() else {
            return;
        };
        pod.spec.get_or_insert_default().node_name = Some("node".into());
        let ready = PodCondition {
            type_: "Ready".into(),
            status: "True".into(),
            last_transition_time: Some(Time(self.now)),
            ..PodCondition::default()
        };
        pod.status = Some(PodStatus {
            phase: Some("Running".into()),
            conditions: Some(vec![ready]),
            ..PodStatus::default()
        });
        self.put(uid, pod);
    }

    /// Terminates the Pod with this exit code. If it is being deleted, it is removed once it has no
    /// finalizers.
    pub fn finish_pod(&mut self, uid: &str, code: i32) {
        let Some(mut pod) = self.pods.get(uid).filter(|pod| !pods::has_terminated(pod)).cloned()
        else {
            return;
        };
        pod.spec.get_or_insert_default().node_name = Some("node".into());
        let terminated = ContainerStateTerminated {
            exit_code: code,
            finished_at: Some(Time(self.now)),
            ..ContainerStateTerminated::default()
        };
        let container = ContainerStatus {
            state: Some(ContainerState {
                terminated: Some(terminated),
                ..ContainerState::default()
            }),
            ..ContainerStatus::default()
        };
        let phase = if code == 0 { "Succeeded" } else { "Failed" };
        let conditions = pod.status.take().and_then(|status| status.conditions).unwrap_or_default();
        let conditions =
            conditions.into_iter().filter(|condition| condition.type_ != "Ready").collect();
        let containers = Some(vec![container]);
        pod.status = Some(PodStatus {
            phase: Some(phase.into()),
            container_statuses: containers,
            conditions: Some(conditions),
            ..PodStatus::default()
        });
        if pods::is_deleting(&pod) {
            pod.metadata.deletion_grace_period_seconds = Some(0);
        }
        self.put(uid, pod);
    }

    /// Adds the `DisruptionTarget` condition.
    pub fn disrupt(&mut self, uid: &str) {
        let Some(mut pod) = self.pods.get(uid).filter(|pod| !pods::has_terminated(pod)).cloned()
        else {
            return;
        };
        let target = PodCondition {
            type_: "DisruptionTarget".into(),
            status: "True".into(),
            ..PodCondition::default()
        };
        pod.status.get_or_insert_default().conditions.get_or_insert_default().push(target);
        self.put(uid, pod);
    }

    pub fn set_restart_count(&mut self, uid: &str, restarts: i32) {
        let mut pod = self.pods[uid].clone();
        let container = ContainerStatus { restart_count: restarts, ..ContainerStatus::default() };
        pod.status.as_mut().unwrap().container_statuses = Some(vec![container]);
        self.put(uid, pod);
    }

    pub fn finish_all_pods(&mut self, code: i32) {
        let running: Vec<String> = self
            .pods
            .iter()
            .filter(|(_, pod)| !pods::has_terminated(pod))
            .map(|(uid, _)| uid.clone())
            .collect();
        for uid in running {
            self.finish_pod(&uid, code);
        }
    }

    /// Brings the caches up to date.
    pub fn observe_all(&mut self) {
        self.observe(usize::MAX, usize::MAX);
    }

    /// Delivers up to this many pending Job and Pod changes to the caches and the tracked state.
    pub fn observe(&mut self, job_changes: usize, pod_changes: usize) {
        for _ in 0..job_changes {
            let Some(job) = self.job_changes.pop_front() else { break };
            self.cached_job = job;
        }
        for _ in 0..pod_changes {
            let Some((uid, new)) = self.pod_changes.pop_front() else { break };
            let old = self.cached_pods.get(&uid);
            for observation in state::derive_observations(old, new.as_ref(), self.now) {
                self.state.record(observation);
            }
            match new {
                Some(pod) => self.cached_pods.insert(uid, pod),
                None => self.cached_pods.remove(&uid),
            };
        }
    }
}

/// The Pod as it is after the adoption patch.
pub fn adopt_pod(job: &Job, pod: &Pod) -> Pod {
    let mut pod = pod.clone();
    pod.metadata.owner_references.get_or_insert_default().push(claim::build_owner_reference(job));
    if !ownership::has_finalizer(&pod.metadata, TRACKING_FINALIZER) {
        pod.metadata.finalizers.get_or_insert_default().push(TRACKING_FINALIZER.into());
    }
    pod
}

fn release_pod(mut pod: Pod) -> Pod {
    pod.metadata.owner_references.get_or_insert_default().retain(|owner| owner.uid != "job-uid");
    pod.metadata
        .finalizers
        .get_or_insert_default()
        .retain(|finalizer| finalizer != TRACKING_FINALIZER);
    pod
}
