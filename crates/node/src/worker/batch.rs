//! Decides when to read the journal of a batch, and passes its progress on to the Pod's status.

use k8s_openapi::api::core::v1::Pod;
use piecework_api::{
    extensions::FAIL_STOPPED_PODS_ANNOTATION,
    history::{Attempt, STOPPED_REASON},
    items::batch::Progress,
};
use tokio::time::Instant;

use super::Worker;
use crate::{
    batch::tracker::BatchTracker,
    history::job_pod::JobPod,
    limits::{BATCH_POLL_PERIOD, IDLE_BATCH_POLL_PERIOD},
    pod::{observed::ObservedPod, spec},
};

/// The state of a Pod's batch between two reads of its journal.
#[derive(Default)]
pub struct BatchPolling {
    tracker: Option<Box<BatchTracker>>,
    /// Set while the runner is running and no read is in flight.
    pub due_at: Option<Instant>,
}

/// A read of the journal that is due.
pub struct BatchRead {
    pub tracker: Box<BatchTracker>,
    /// The container's exit, or only its identity while it runs.
    pub container: Attempt,
    pub is_final: bool,
    /// See [`BatchTracker::finish`].
    pub has_succeeded: Option<bool>,
}

impl Worker {
    /// Returns the read that is due, if any. The runner's exit is moved there from `attempts`.
    pub(super) fn take_batch_read(
        &mut self,
        job_pod: &JobPod,
        attempts: &mut Vec<Attempt>,
    ) -> Option<BatchRead> {
        let name = job_pod.batch_container.as_ref()?;
        let due_at = self.batch.due_at.take();
        let exit = attempts.iter().position(|attempt| job_pod.is_runner(attempt));
        let mut container = match exit {
            Some(position) => attempts.remove(position),
            None => {
                let started_at =
                    self.observed.containers.get(name)?.attempts.get(&0)?.running_since()?;
                let now = Instant::now();
                self.batch.due_at = due_at.or(Some(now + BATCH_POLL_PERIOD));
                self.batch.due_at.take_if(|time| *time <= now)?;
                self.describe_running(job_pod, name, started_at)?
            }
        };
        let open = || Box::new(BatchTracker::new(self.context.paths.batch(&self.uid)));
        let pod = self.desired.newest();
        let has_succeeded =
            pod.and_then(|pod| decide_last_result(&pod, &self.observed, &container));
        if has_succeeded == Some(true) && container.reason == STOPPED_REASON {
            (container.failed, container.reason) = (false, "Completed".to_owned());
        }
        Some(BatchRead {
            tracker: self.batch.tracker.take().unwrap_or_else(open),
            has_succeeded,
            container,
            is_final: exit.is_some(),
        })
    }

    /// Takes the progress of a finished read, and schedules the next one.
    pub(super) fn finish_batch_read(&mut self, tracker: Box<BatchTracker>) {
        let mut progress = tracker.to_progress();
        // The journal is not synced, so after a power failure it can be behind the status.
        let published = || Progress::from_pod(self.desired.last_seen()?);
        let known = self.observed.batch_progress.clone().or_else(published);
        if let Some(known) = known.as_ref().filter(|_| progress.released.is_empty()) {
            progress.released = known.released.clone();
        }
        let rank = |progress: &Progress| {
            (progress.count_finished(), progress.running.is_some(), progress.released.len())
        };
        let has_advanced = known.is_none_or(|known| rank(&progress) > rank(&known));
        if has_advanced {
            self.observed.batch_progress = Some(progress);
        }
        let is_busy = has_advanced || tracker.may_release();
        let period = if is_busy { BATCH_POLL_PERIOD } else { IDLE_BATCH_POLL_PERIOD };
        self.batch = BatchPolling { tracker: Some(tracker), due_at: Some(Instant::now() + period) };
    }
}

/// Returns whether the item that ended with the container has succeeded, or `None` if it was
/// stopped or interrupted.
fn decide_last_result(pod: &Pod, observed: &ObservedPod, exit: &Attempt) -> Option<bool> {
    if exit.interrupted {
        return None;
    }
    let run = observed.containers.get(&exit.container)?.attempts.get(&0)?;
    let has_stopped_cleanly = exit.reason == STOPPED_REASON
        && exit.exit_code == Some(0)
        && !spec::has_flag(pod, FAIL_STOPPED_PODS_ANNOTATION);
    if !exit.failed || has_stopped_cleanly {
        return Some(true);
    }
    (!run.was_stopped()).then_some(false)
}
