//! Decides when to read a runner's journal, and passes its progress on to the Pod's status.

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::Pod;
use piecework_api::{admission::quota::QuotaError, reserved::WAITING_TO_STORE_REASON};
use piecework_batch_api::{
    extensions::FAIL_STOPPED_PODS_ANNOTATION,
    history::{Attempt, STOPPED_REASON},
    items::batch::{Progress, slots},
};
use piecework_client::{
    backoff::{Backoff, RetryLimits},
    recorder::WAIT_EVENT_INTERVAL,
};
use piecework_runner::control::Control;
use piecework_runtime::NodeFault;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{Worker, api_writes};
use crate::{
    batch::{
        history::{RequestError, job_pod::JobPod},
        journal::{control, tracker::BatchTracker},
    },
    context::{Context, events},
    host::paths::build_log_path,
    limits::{
        BATCH_POLL_PERIOD, HISTORY_RETRY_CAP, IDLE_BATCH_POLL_PERIOD, SHARED_BATCH_POLL_PERIOD,
        SHUTDOWN_REPORT_TIMEOUT, WAITING_NOTICE_DELAY, WRITE_RETRY_BASE,
    },
    pod::{attempt::AttemptState, observed::ObservedPod, spec},
};

/// The state of a Pod's journal between two reads.
#[derive(Default)]
pub struct BatchPolling {
    tracker: Option<Box<BatchTracker>>,
    notice_at: Option<Instant>,
    /// Set while the runner is running and no read is in flight.
    pub due_at: Option<Instant>,
}

/// A read of the journal.
pub struct BatchRead {
    tracker: Box<BatchTracker>,
    /// The container's exit, or only its identity while it runs.
    container: Attempt,
    is_final: bool,
    /// See [`BatchTracker::finish`].
    has_succeeded: Option<bool>,
    /// When to say why a result is waiting, if it still is.
    notice_at: Option<Instant>,
    /// Whether results were given up.
    is_lost: bool,
}

impl BatchRead {
    /// Reports what the journal has. The final read is repeated until the history has acknowledged
    /// it, the Pod must go, or the agent stops and leaves the journal to the next one.
    pub async fn report(
        &mut self,
        context: &Context,
        job_pod: &JobPod,
        updates: &watch::Receiver<Option<Arc<Pod>>>,
        mut is_exiting: watch::Receiver<bool>,
    ) {
        let shutdown = async {
            drop(is_exiting.wait_for(|is_set| *is_set).await);
            sleep(SHUTDOWN_REPORT_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            () = self.report_until_done(context, job_pod, updates) => {}
            () = shutdown => {}
        }
    }

    async fn report_until_done(
        &mut self,
        context: &Context,
        job_pod: &JobPod,
        updates: &watch::Receiver<Option<Arc<Pod>>>,
    ) {
        let reporter = &context.history;
        let report = job_pod.build_report(self.container.clone());
        if !self.is_final {
            let cause = match self.tracker.poll(reporter, &report).await {
                Ok(false) => return self.notice_at = None,
                Ok(true) => {
                    format!("node {} has no room for more; free some of its disk", job_pod.node)
                }
                Err(error) => error.to_string(),
            };
            let pod = updates.borrow().clone();
            return self.handle_wait(context, pod.as_deref(), &cause).await;
        }
        let log = build_log_path(&job_pod.log_directory, &self.container.container, 0);
        let mut backoff =
            Backoff::new(RetryLimits { base: WRITE_RETRY_BASE, cap: HISTORY_RETRY_CAP });
        loop {
            let start = Instant::now();
            let error = match self.tracker.finish(reporter, &report, self.has_succeeded, &log).await
            {
                Ok(true) => return,
                Ok(false) => break,
                Err(error) => error,
            };
            let Some(pod) = updates.borrow().clone() else { break };
            let grace_period_end = pod.metadata.deletion_timestamp.as_ref();
            // The Pod's own files may be what fills the disk, and they are removed only after this.
            let should_make_room = grace_period_end.is_some()
                || self.container.interrupted
                || context.evictions.borrow().contains_key(&job_pod.uid)
                || (self.container.failed
                    && spec::has_work_directory(&pod, &self.container.container));
            let has_no_room = matches!(error, RequestError::NoRoom(_));
            if has_no_room
                && should_make_room
                && self.container.failed
                && !self.container.interrupted
                && self.tracker.has_reported_finished_items()
            {
                // The item has failed by its own fault, and would only fill the disk again.
                return self.tracker.spool_last(reporter, report).await;
            }
            if (has_no_room && should_make_room)
                || grace_period_end.is_some_and(|end| end.0 <= context.clock.now())
            {
                break;
            }
            self.handle_wait(context, Some(&pod), &error.to_string()).await;
            // A large upload that does not fit takes the disk's free space while it lasts.
            let wasted = if has_no_room { start.elapsed() } else { Duration::ZERO };
            sleep(backoff.record_failure() + wasted).await;
        }
        self.is_lost = true;
        self.tracker.abandon(reporter, report).await;
    }

    /// Says why a result waits. A batch whose member is over the budget could wait for days with
    /// CPUs that others need, so it is deleted. The history then takes its results, and the rest of
    /// its items wait for a new Pod.
    async fn handle_wait(&mut self, context: &Context, pod: Option<&Pod>, cause: &str) {
        let now = Instant::now();
        let due_at = self.notice_at.get_or_insert(now + WAITING_NOTICE_DELAY);
        if let Some(pod) = pod.filter(|_| *due_at <= now) {
            *due_at = now + WAIT_EVENT_INTERVAL.unsigned_abs();
            let message = format!("Failed to store the output; retrying: {cause}");
            events::publish_warning(context, pod, None, WAITING_TO_STORE_REASON, message);
            if QuotaError::parse_over_budget(cause).is_some()
                && let Err(error) = Box::pin(api_writes::delete_within(context, pod, None)).await
            {
                tracing::warn!(%error, "failed to stop a batch that is over its storage budget");
            }
        }
    }
}

impl Worker {
    /// Starts to pass the Pod's instructions on to its runner, once there are both.
    pub(super) fn steer_runner(&mut self, pod: Option<&Pod>) {
        if self.steering.is_empty()
            && let Some(pod) = pod
            && let Some(name) = control::find_container(pod)
            && let Some(container) = self.observed.containers.get(name)
            && container.newest_attempt().is_some_and(|(_, run)| run.running_since().is_some())
            && control::read(pod) != Control::default()
        {
            let updates = self.subscribe();
            self.steering.spawn(control::forward(self.context.paths.batch(&self.uid), updates));
        }
    }

    /// Returns the read that is due, if any. The runner's exit is moved there from `attempts`.
    pub(super) fn take_batch_read(
        &mut self,
        job_pod: &JobPod,
        attempts: &mut Vec<Attempt>,
    ) -> Option<BatchRead> {
        let name = job_pod.find_runner()?;
        let due_at = self.batch.due_at.take();
        let exit = attempts.iter().position(|attempt| job_pod.is_runner(attempt));
        let mut container = match exit {
            Some(position) => attempts.remove(position),
            None => {
                let started_at =
                    self.observed.containers.get(name)?.attempts.get(&0)?.running_since()?;
                let now = Instant::now();
                let is_shared =
                    self.desired.newest().is_some_and(|pod| slots::count_assigned(&pod) > 1);
                let period = if is_shared { SHARED_BATCH_POLL_PERIOD } else { BATCH_POLL_PERIOD };
                self.batch.due_at = due_at.or(Some(now + period));
                self.batch.due_at.take_if(|time| *time <= now)?;
                self.describe_running(job_pod, name, started_at)?
            }
        };
        let open = || {
            let tracker = job_pod.track(&self.context.paths).with_clock(self.context.clock.clone());
            Box::new(tracker.with_gpu_samples(self.context.gpu_meter.share(&self.uid, name)))
        };
        let pod = self.desired.newest();
        let has_succeeded =
            pod.and_then(|pod| decide_last_result(&pod, &self.observed, &container));
        if has_succeeded == Some(false) && exit.is_some() {
            self.context.holds.count_failure(&job_pod.job_uid);
        }
        if has_succeeded == Some(true) && container.reason == STOPPED_REASON {
            container.failed = false;
            container.reason = "Completed".to_owned();
        }
        Some(BatchRead {
            tracker: self.batch.tracker.take().unwrap_or_else(open),
            has_succeeded,
            container,
            is_final: exit.is_some(),
            notice_at: self.batch.notice_at,
            is_lost: false,
        })
    }

    /// Takes the progress of a finished read, and schedules the next one.
    pub(super) fn finish_batch_read(&mut self, read: BatchRead) {
        let BatchRead { tracker, container, notice_at, is_lost, .. } = read;
        if is_lost
            && let Some(state) = self.observed.containers.get_mut(&container.container)
            && let Some(run) = state.attempts.get_mut(&0)
            && let AttemptState::Exited(exit) = &mut run.state
        {
            // No status has shown this exit yet. As a fault, it makes the items run again.
            exit.exit_code = exit.exit_code.max(1);
            exit.fault.get_or_insert(NodeFault::OutputLost);
        }
        let has_advanced = tracker.to_progress().is_some_and(|progress| self.advance(progress));
        let period = if tracker.has_several_busy_slots() {
            SHARED_BATCH_POLL_PERIOD
        } else if has_advanced || tracker.may_release() {
            BATCH_POLL_PERIOD
        } else {
            IDLE_BATCH_POLL_PERIOD
        };
        let due_at = Some(Instant::now() + period);
        self.batch = BatchPolling { tracker: Some(tracker), notice_at, due_at };
    }

    /// Takes a batch's progress if it is new, and returns whether it is.
    fn advance(&mut self, progress: Progress) -> bool {
        // Journals are not synced, so after a power failure they can be behind the status.
        let published = || Progress::from_pod(self.desired.last_seen()?);
        let known = self.observed.batch_progress.clone().or_else(published);
        let progress = known.as_ref().map(|known| known.merge(&progress)).unwrap_or(progress);
        let has_advanced = known.as_ref() != Some(&progress);
        if has_advanced {
            self.observed.batch_progress = Some(progress);
        }
        has_advanced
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
