//! Gives the scheduler the quorum of each gang, and releases stalled gangs (spec/scheduling.md).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use parking_lot::Mutex;
use piecework_api::{
    gang::{RELEASE_REASON, compute_quorum, job_uid, min_count},
    pod::phase,
};
use piecework_client::{
    informer::Delta,
    owner::object_reference,
    recorder::{EventNote, EventType},
};
use piecework_reconcile::{
    job::{conditions::is_finished, suspend::is_suspended},
    ownership::{controller, uid},
};
use piecework_scheduler::{GangQuorums, SCHEDULER_NAME, SchedulingDecision, Snapshot, gang};
use tokio::{sync::Notify, time::Instant};

use super::{
    Scheduler,
    writer::{PodAction, PodWriter},
};
use crate::{informers::Informers, limits};

/// The gangs that want Pods.
pub(super) struct GangTracker {
    /// The Jobs and their quorums, by UID.
    jobs: Arc<Mutex<BTreeMap<String, TrackedGang>>>,
    /// When to release each stalled gang, by Job UID.
    release_times: BTreeMap<String, Instant>,
}

struct TrackedGang {
    job: Arc<Job>,
    quorum: usize,
    /// Counted from the Pods, because the Job's status lags behind their replacement.
    successes: i32,
}

fn count_successes(job: &Job) -> i32 {
    job.status.as_ref().and_then(|status| status.succeeded).unwrap_or(0)
}

impl GangTracker {
    /// Watches Jobs, and notifies `changed` when a quorum changes.
    pub(super) fn new(informers: &mut Informers, changed: Arc<Notify>) -> Self {
        let tracker = GangTracker { jobs: Arc::default(), release_times: BTreeMap::new() };
        let jobs = tracker.jobs.clone();
        informers.jobs.informer.add_handler(move |delta: &Delta<Job>| {
            let (old, new) = delta.old_and_new();
            let mut jobs = jobs.lock();
            let previous = old.and_then(|job| jobs.remove(uid(&job.metadata)));
            let current = new
                .filter(|job| !is_finished(job) && !job.spec.as_ref().is_some_and(is_suspended))
                .and_then(|job| {
                    let successes =
                        previous.as_ref().map_or(count_successes(job), |gang| gang.successes);
                    Some(TrackedGang { quorum: compute_quorum(job)?, job: job.clone(), successes })
                });
            if previous.map(|gang| gang.quorum) != current.as_ref().map(|gang| gang.quorum) {
                changed.notify_one();
            }
            jobs.extend(current.map(|gang| (uid(&gang.job.metadata).to_owned(), gang)));
        });
        let jobs = tracker.jobs.clone();
        informers.pods.informer.add_handler(move |delta: &Delta<Pod>| {
            if let Delta::Updated { old, new } = delta
                && phase(new) == "Succeeded"
                && phase(old) != "Succeeded"
                && let Some(job) = job_uid(new)
                && let Some(gang) = jobs.lock().get_mut(job)
            {
                gang.successes += 1;
            }
        });
        tracker
    }

    /// Returns the quorums of the gangs to which `pods` belong.
    pub(super) fn collect_quorums(&self, pods: &[Arc<Pod>]) -> GangQuorums {
        let jobs = self.jobs.lock();
        let gangs =
            pods.iter().filter_map(|pod| jobs.get_key_value(&controller(&pod.metadata)?.uid));
        gangs.map(|(uid, gang)| (uid.clone(), gang.quorum)).collect()
    }

    /// Returns [`Snapshot::wave_remainders`] for the gangs to which `pods` belong.
    pub(super) fn collect_wave_remainders(&self, pods: &[Arc<Pod>]) -> BTreeMap<String, usize> {
        let jobs = self.jobs.lock();
        let remainders = pods.iter().filter_map(|pod| {
            let (uid, gang) = jobs.get_key_value(job_uid(pod)?)?;
            let successes = gang.successes.max(count_successes(&gang.job));
            let remainder = (-successes).checked_rem_euclid(min_count(gang.job.spec.as_ref()?)?)?;
            Some((uid.clone(), usize::try_from(remainder).ok()?))
        });
        remainders.collect()
    }

    /// Stops the release timers, because no Pod is pending.
    pub(super) fn clear_timers(&mut self) {
        self.release_times.clear();
    }

    fn get_job(&self, uid: &str) -> Option<Arc<Job>> {
        Some(self.jobs.lock().get(uid)?.job.clone())
    }

    /// Returns whether the Job has more completions than `minCount`, and some have succeeded.
    fn runs_in_waves(&self, uid: &str) -> bool {
        self.get_job(uid).is_some_and(|job| {
            count_successes(&job) > 0
                && job.spec.as_ref().is_some_and(|spec| spec.completions > min_count(spec))
        })
    }
}

impl Scheduler {
    /// Adds `actions` that release the gangs that have been stalled for too long, and returns the
    /// longest acceptable delay until the next round.
    pub(super) fn release_stalled_gangs(
        &mut self,
        snapshot: &Snapshot<'_>,
        actions: &mut Vec<(Arc<Pod>, PodAction)>,
    ) -> Duration {
        let previous = std::mem::take(&mut self.gangs.release_times);
        let mut delay = limits::UNSCHEDULABLE_RETRY;
        if snapshot.quorums.is_empty() {
            return delay;
        }
        let is_new_member =
            |pod: &Arc<Pod>| job_uid(pod).is_some() && gang::is_new(pod, snapshot.now);
        if snapshot.pending.iter().any(is_new_member) {
            delay = gang::CREATION_GRACE.unsigned_abs();
        }
        let now = Instant::now();
        let later = now + limits::GANG_RELEASE_DELAY;
        let stalled = gang::find_stalled(snapshot, |uid| self.gangs.runs_in_waves(uid));
        for gang in stalled {
            let mut due = previous.get(&gang.job_uid).copied().unwrap_or(later);
            if due <= now {
                actions
                    .extend(gang.bound.into_iter().map(|pod| (pod, PodAction::ReleaseGangMember)));
                // If an eviction failed, the gang stays stalled and is released again.
                due = later;
            }
            delay = delay.min(due - now);
            self.gangs.release_times.insert(gang.job_uid, due);
        }
        delay
    }

    /// Repeats on the Job what its Pods are about to report if their gang can never fit.
    pub(super) fn report_oversized_gangs(&self, decisions: &[SchedulingDecision]) {
        let mut diagnoses = BTreeMap::new();
        for decision in decisions {
            if let SchedulingDecision::Unschedulable { pod, diagnosis, .. } = decision
                && let Some(job) = job_uid(pod).filter(|_| diagnosis.never_fits())
                && self
                    .reported
                    .get(uid(&pod.metadata))
                    .is_none_or(|last| !last.has_message(&diagnosis.to_string()))
            {
                diagnoses.insert(job, diagnosis);
            }
        }
        for (job, diagnosis) in diagnoses {
            let Some(job) = self.gangs.get_job(job) else { continue };
            self.writer.recorder.publish(EventNote {
                object: object_reference(&*job),
                event_type: EventType::Warning,
                reason: "FailedScheduling".into(),
                message: diagnosis.to_string(),
            });
        }
    }
}

impl PodWriter {
    pub(super) async fn release_member(&self, pod: &Pod) -> kube::Result<()> {
        let message = format!("{SCHEDULER_NAME}: the rest of the pod's gang cannot be placed");
        if self.evict(pod, RELEASE_REASON, &message).await? {
            self.publish_event(pod, EventType::Warning, "GangReleased", message);
        }
        Ok(())
    }
}
