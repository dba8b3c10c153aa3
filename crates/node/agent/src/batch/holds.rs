//! Keeps the items of a sweep from starting once its Job is being stopped.
//!
//! A Job's Pods are deleted one by one, which on a busy host takes longer than starting them. The
//! agent therefore watches the Job itself, and locks the control files of all its runners at once.
//! A hold only delays: the Job controller still decides what happens to each Pod.

use std::{
    collections::BTreeMap,
    fs::File,
    sync::{Arc, Weak},
};

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::{ResourceExt, api::ListParams};
use parking_lot::Mutex;
use piecework_api::owner::GroupKind;
use piecework_batch_api::{
    extensions::{JobExtensions, STOP_SIGNAL_ANNOTATION},
    items::{COMPLETION_INDEX_ANNOTATION, batch::is_batch},
};
use piecework_client::{
    Api,
    informer::{Delta, Informer},
};
use tokio::{task::JoinSet, time::sleep};

use super::history::job_pod::find_controller_uid;
use crate::limits::FAILURE_HOLD_TIMEOUT;

/// The sweeps that have Pods on this node.
#[derive(Default)]
pub struct Holds(Mutex<State>);

#[derive(Default)]
struct State {
    holds_all: bool,
    /// By UID.
    jobs: BTreeMap<String, WatchedJob>,
}

#[derive(Default)]
struct WatchedJob {
    is_stopping: bool,
    /// How many failures the Job survives, if each of them is final.
    tolerated_failures: Option<i32>,
    /// The Pods that have failed on this node, which the Job's status shows only later.
    failures: i32,
    /// The control files, by Pod UID.
    controls: BTreeMap<String, File>,
    tasks: JoinSet<()>,
}

impl WatchedJob {
    fn is_held(&self) -> bool {
        self.is_stopping || self.tolerated_failures.is_some_and(|limit| self.failures > limit)
    }

    fn observe(&mut self, job: &Job) {
        let Some(spec) = &job.spec else { return };
        let extensions = JobExtensions::from_job(job);
        let mut conditions = job.status.iter().flat_map(|status| &status.conditions).flatten();
        self.is_stopping = extensions.cancel
            || spec.suspend == Some(true)
            || job.metadata.deletion_timestamp.is_some()
            || job.annotations().contains_key(STOP_SIGNAL_ANNOTATION)
            || conditions.any(|one| one.type_ == "FailureTarget" && one.status == "True");
        let is_final = spec.backoff_limit_per_index == Some(0)
            && spec.pod_failure_policy.is_none()
            && extensions.oom_retry.is_none()
            && extensions.cancelled_items.is_none();
        self.tolerated_failures = spec.max_failed_indexes.filter(|_| is_final);
    }
}

impl Holds {
    /// Holds every sweep for good. This is for a temporary server whose `run` is interrupted.
    pub fn hold_all(&self) {
        let mut state = self.0.lock();
        state.holds_all = true;
        state.jobs.values().flat_map(|job| job.controls.values()).for_each(|file| lock(file, true));
    }

    /// Takes the `control` file of a command's Pod until [`Self::forget`].
    pub(crate) fn add(self: &Arc<Self>, client: &kube::Client, pod: &Pod, control: File) {
        // A single item has no others that its stop would have to queue behind.
        let is_sweep = is_batch(pod) || pod.annotations().contains_key(COMPLETION_INDEX_ANNOTATION);
        let owner = pod.owner_references().iter().find(|owner| GroupKind::JOB.matches(owner));
        let Some(owner) = owner.filter(|_| is_sweep) else { return };
        let state = &mut *self.0.lock();
        let job = state.jobs.entry(owner.uid.clone()).or_default();
        let is_held = state.holds_all || job.is_held();
        lock(job.controls.entry(pod.uid().unwrap_or_default()).or_insert(control), is_held);
        if job.tasks.is_empty() {
            let api = Api::<Job>::namespaced(client.clone(), &pod.namespace().unwrap_or_default());
            let selector = ListParams::default().fields(&format!("metadata.name={}", owner.name));
            let (mut informer, _) = Informer::new(api, selector);
            let holds = Arc::downgrade(self);
            informer.add_handler(move |delta: &Delta<Job>| {
                update(&holds, &delta.object().uid().unwrap_or_default(), |job| match delta {
                    // The Pods may have been orphaned, and must then go on.
                    Delta::Deleted(_) => job.is_stopping = false,
                    _ => job.observe(delta.object()),
                });
            });
            job.tasks.spawn(async move { informer.run().await });
        }
    }

    /// Returns whether the Pod's command must not start now.
    pub(crate) fn is_held(&self, pod: &Pod) -> bool {
        let state = self.0.lock();
        let job = find_controller_uid(pod).and_then(|uid| state.jobs.get(uid));
        job.is_some_and(|job| state.holds_all || job.is_held())
    }

    /// Notes that an item of the Job has failed by its own fault.
    pub(crate) fn count_failure(self: &Arc<Self>, job_uid: &str) {
        let holds = Arc::downgrade(self);
        update(&holds, job_uid, |job| {
            job.failures += 1;
            if job.tolerated_failures == Some(job.failures - 1) {
                let holds = holds.clone();
                let uid = job_uid.to_owned();
                job.tasks.spawn(async move {
                    sleep(FAILURE_HOLD_TIMEOUT).await;
                    update(&holds, &uid, |job| job.failures = 0);
                });
            }
        });
    }

    /// Drops a finished or deleted Pod, and with the last one the watch of its Job.
    pub(crate) fn forget(&self, pod_uid: &str) {
        self.0.lock().jobs.retain(|_, job| {
            job.controls.remove(pod_uid);
            !job.controls.is_empty()
        });
    }
}

fn update(holds: &Weak<Holds>, job_uid: &str, change: impl FnOnce(&mut WatchedJob)) {
    let Some(holds) = holds.upgrade() else { return };
    let state = &mut *holds.0.lock();
    let Some(job) = state.jobs.get_mut(job_uid) else { return };
    let was_held = job.is_held();
    change(job);
    if !state.holds_all && job.is_held() != was_held {
        job.controls.values().for_each(|file| lock(file, !was_held));
    }
}

fn lock(control: &File, is_held: bool) {
    // After a failure, only the deletion of its Pod stops the runner.
    let _ = piecework_runner::control::set_held(control, is_held);
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A node with one Pod of the sweep `job`, on a server that never answers.
    struct Node {
        holds: Arc<Holds>,
        pod: Pod,
        control: tempfile::NamedTempFile,
    }

    impl Node {
        fn new(holds: Arc<Holds>) -> Self {
            let owner = json!({
                "apiVersion": "batch/v1", "kind": "Job", "name": "a", "uid": "job", "controller": true
            });
            let annotations = json!({COMPLETION_INDEX_ANNOTATION: "0"});
            let metadata =
                json!({"uid": "pod", "ownerReferences": [owner], "annotations": annotations});
            let pod = piecework_codec::from_value(json!({"metadata": metadata})).unwrap();
            let server = axum::Router::new().fallback(std::future::pending::<()>);
            let control = tempfile::NamedTempFile::new().unwrap();
            holds.add(&kube::Client::new(server, "default"), &pod, control.reopen().unwrap());
            Self { holds, pod, control }
        }

        fn observe(&self, mut job: Value) {
            job["spec"]["template"] = json!({});
            let job: Job = piecework_codec::from_value(job).unwrap();
            update(&Arc::downgrade(&self.holds), "job", |watched| watched.observe(&job));
        }

        /// Also checks that the Pod's runner sees the same.
        fn is_held(&self) -> bool {
            let is_locked = piecework_runner::control::is_held(&self.control.reopen().unwrap());
            assert_eq!(self.holds.is_held(&self.pod), is_locked);
            is_locked
        }
    }

    #[tokio::test]
    async fn every_way_to_stop_a_job_holds_its_items_while_it_lasts() {
        let node = Node::new(Arc::default());
        for stop in [
            json!({"metadata": {"annotations": {"piecework.dev/cancel": "true"}}}),
            json!({"metadata": {"annotations": {STOP_SIGNAL_ANNOTATION: "SIGINT"}}}),
            json!({"metadata": {"deletionTimestamp": "2030-01-01T00:00:00Z"}}),
            json!({"spec": {"suspend": true}}),
            json!({"status": {"conditions": [{"type": "FailureTarget", "status": "True"}]}}),
        ] {
            node.observe(stop.clone());
            assert!(node.is_held(), "{stop}");
            node.observe(json!({}));
            assert!(!node.is_held(), "{stop}");
        }
    }

    #[tokio::test]
    async fn an_interrupt_holds_present_and_later_pods() {
        let node = Node::new(Arc::default());
        node.holds.hold_all();
        node.observe(json!({}));
        assert!(node.is_held());
        node.holds.forget("pod");
        assert!(node.holds.0.lock().jobs.is_empty());
        assert!(Node::new(node.holds).is_held());
    }

    #[tokio::test(start_paused = true)]
    async fn too_many_final_failures_hold_the_rest_until_the_controller_decides() {
        let node = Node::new(Arc::default());
        node.observe(json!({"spec": {"backoffLimitPerIndex": 0, "maxFailedIndexes": 1}}));
        node.holds.count_failure("job");
        assert!(!node.is_held());
        node.holds.count_failure("job");
        assert!(node.is_held());
        sleep(FAILURE_HOLD_TIMEOUT * 2).await;
        assert!(!node.is_held());

        node.observe(json!({"spec": {"backoffLimitPerIndex": 1, "maxFailedIndexes": 1}}));
        (0..3).for_each(|_| node.holds.count_failure("job"));
        assert!(!node.is_held());
    }
}
