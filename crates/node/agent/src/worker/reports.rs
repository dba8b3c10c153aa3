//! Reports the exits of a Job's Pod to the history.
//!
//! Until a report is delivered or spooled, no status shows the exit, and nothing removes its record
//! or its log. A restarted agent can therefore rebuild every missing report.

use std::{collections::BTreeMap, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use piecework_batch_api::{files::stores_files, history::Attempt};
use piecework_runner::handover;
use tokio::time::Instant;

use super::{Worker, completions::Completion, image_pull::PullTimes, sandbox};
use crate::{
    batch::{
        files::salvage,
        history::{
            attempt::{self, ReportedCounts},
            job_pod::{JobPod, find_job_uid},
        },
    },
    host::{
        disk,
        paths::{Paths, build_log_path},
    },
    limits::REMOVED_POD_EXIT_TIMEOUT,
    pod::{
        action::PodAction,
        devices,
        observed::{ObservedPod, SandboxState, VolumeState},
        spec,
        termination::running_attempts,
    },
};

/// The reporting progress of one Pod.
#[derive(Default)]
pub struct PodReports {
    /// Kept when the Pod loses its owner, so that an orphaned Pod stays in its Job's history.
    job_pod: Option<Arc<JobPod>>,
    is_saved: bool,
    reported: ReportedCounts,
    /// The image pulls of unreported attempts, by container name and attempt number.
    pulls: BTreeMap<(String, u32), Arc<PullTimes>>,
    pub is_in_flight: bool,
    /// When to stop waiting for the killed containers of a removed Pod.
    exit_deadline: Option<Instant>,
}

impl PodReports {
    /// Starts after the exits that the Pod's status already shows.
    pub fn new(pod: Option<&Pod>, paths: &Paths) -> Self {
        PodReports {
            job_pod: pod.and_then(|pod| JobPod::from_pod(pod, paths)).map(Arc::new),
            reported: pod.map(attempt::count_published).unwrap_or_default(),
            ..PodReports::default()
        }
    }

    /// Follows the Pod's adoption by a Job.
    pub fn update_owner(&mut self, pod: &Pod, paths: &Paths) {
        if find_job_uid(pod) != self.job_pod.as_ref().map(|known| &*known.job_uid)
            && let Some(job_pod) = JobPod::from_pod(pod, paths)
        {
            self.job_pod = Some(Arc::new(job_pod));
            self.is_saved = false;
        }
    }

    /// Adds the attempt's image, devices and startup times.
    fn add_startup(&self, attempt: &mut Attempt, pod: Option<&Pod>, observed: &ObservedPod) {
        if let Some(spec) = pod.and_then(|pod| pod.spec.as_ref()) {
            let own = devices::select_for_container(spec, &attempt.container, &observed.devices);
            attempt.devices = own.into_values().flatten().map(|device| device.name).collect();
        }
        let container = observed.containers.get(&attempt.container);
        let run = container.and_then(|container| container.attempts.get(&attempt.restart));
        attempt.image = run
            .filter(|run| {
                !run.image_id.is_empty() && !piecework_images::host::is_reserved(&run.image)
            })
            .map(|run| run.image_id.clone());
        // A restarted agent accepts the Pod again, after its containers have started.
        let start = attempt.started_at.unwrap_or(attempt.finished_at);
        attempt.accepted_at = Some(observed.accepted_at).filter(|time| *time <= start);
        if let Some(pull) = self.pulls.get(&(attempt.container.clone(), attempt.restart)) {
            attempt.pull_started_at = pull.started_at.get().copied();
            attempt.pull_finished_at = pull.finished_at.get().copied();
        }
    }
}

impl Worker {
    /// Reads the Job of a recovered Pod from disk if the Pod object no longer names it.
    pub async fn restore_job(mut self) -> Self {
        if self.reports.job_pod.is_none()
            && matches!(self.observed.sandbox, SandboxState::Ready { .. })
        {
            let directories = match self.desired.last_seen() {
                Some(pod) => vec![self.context.paths.pod_logs(pod)],
                None => sandbox::find_log_directories(&self.context, &self.uid).await,
            };
            let load = move || directories.iter().find_map(|directory| JobPod::load(directory));
            self.reports.job_pod = disk::run_blocking(load).await.ok().flatten().map(Arc::new);
            self.reports.is_saved = true;
        }
        self
    }

    /// Returns where to record the image pull for the next attempt of `container`.
    pub(super) fn track_pull(&mut self, container: &str) -> Arc<PullTimes> {
        if self.reports.job_pod.is_none() {
            return Arc::default();
        }
        let state = self.observed.containers.get(container);
        let newest = state.and_then(|state| state.attempts.keys().next_back());
        let key = (container.to_owned(), newest.map_or(0, |number| number + 1));
        Arc::clone(self.reports.pulls.entry(key).or_default())
    }

    /// Describes the first attempt of a container that is still running.
    pub(super) fn describe_running(
        &self,
        job_pod: &JobPod,
        name: &str,
        started_at: Timestamp,
    ) -> Option<Attempt> {
        let mut attempt = attempt::build_identity(job_pod, name, job_pod.containers.get(name)?, 0);
        attempt.started_at = Some(started_at);
        self.reports.add_startup(&mut attempt, self.desired.newest().as_deref(), &self.observed);
        Some(attempt)
    }

    /// Starts reporting new exits, unless a report is in flight. With `should_save`, also saves the
    /// [`JobPod`] of a running Pod. Short Pods finish before that is needed.
    pub(super) fn start_reports(&mut self, now: Timestamp, should_save: bool) {
        let reports = &mut self.reports;
        let Some(job_pod) = reports.job_pod.clone() else { return };
        if reports.is_in_flight || self.observed.discarded {
            return;
        }
        let pod = self.desired.newest();
        let pod = pod.as_deref();
        let observed = &self.observed;
        let mut attempts =
            attempt::build_unreported(&job_pod, pod, observed, &reports.reported, now);
        for attempt in &mut attempts {
            reports.add_startup(attempt, pod, observed);
            let samples = self.context.gpu_meter.share(&self.uid, &attempt.container);
            samples.add_peak(attempt);
            // The items of a runner have yet to take their own peaks.
            if !job_pod.is_runner(attempt) {
                samples.discard_until(attempt.finished_at);
            }
            reports.pulls.remove(&(attempt.container.clone(), attempt.restart));
            reports.reported.insert(attempt.container.clone(), attempt.restart + 1);
        }
        // The file also tells that the history has a member's logs, which may then be reclaimed.
        let releases_logs = !attempts.is_empty() && pod.is_some_and(spec::belongs_to_member);
        let should_save = !reports.is_saved
            && (releases_logs || (should_save && running_attempts(observed).next().is_some()));
        let collects = |name: &str| pod.is_some_and(|pod| spec::collects_files(pod, name));
        let should_salvage = attempts.iter().any(|attempt| collects(&attempt.container))
            && !observed.live_attempts().any(|(name, ..)| collects(name))
            && observed.volumes == VolumeState::Kept;
        let batch = self.take_batch_read(&job_pod, &mut attempts);
        let has_reports = !attempts.is_empty() || should_save;
        if batch.is_none() && (!has_reports || self.context.history.is_disabled()) {
            return;
        }
        self.reports.is_saved |= should_save;
        self.reports.is_in_flight = true;
        let context = Arc::clone(&self.context);
        let last_seen = self.desired.last_seen().cloned();
        let is_exiting = self.is_exiting.subscribe();
        let updates = self.updates.clone();
        self.critical.spawn(async move {
            let saved = Arc::clone(&job_pod);
            if should_save && let Ok(Err(error)) = disk::run_blocking(move || saved.save()).await {
                tracing::warn!(pod = job_pod.name, %error, "failed to save the Pod's Job");
            }
            if should_salvage && let Some(pod) = &last_seen {
                Box::pin(salvage::store_remains(&context, pod, is_exiting.clone())).await;
            }
            let find_log = |attempt: &Attempt| {
                build_log_path(&job_pod.log_directory, &attempt.container, attempt.restart)
            };
            for mut attempt in attempts {
                if last_seen
                    .as_ref()
                    .is_some_and(|pod| spec::collects_files(pod, &attempt.container))
                {
                    attempt.files =
                        handover::find_stored(&context.paths.batch(&job_pod.uid), attempt.restart);
                }
                let log = find_log(&attempt);
                context.history.report(job_pod.build_report(attempt), log).await;
            }
            let Some(mut read) = batch else { return Completion::Reported(None) };
            Box::pin(read.report(&context, &job_pod, &updates, is_exiting)).await;
            Completion::Reported(Some(Box::new(read)))
        });
    }

    /// Removes the actions that must wait for a report, and returns when to check again.
    pub(super) fn defer_until_reported(
        &mut self,
        actions: &mut Vec<PodAction>,
        now: Instant,
    ) -> Option<Instant> {
        let collects = |pod: &Arc<Pod>| stores_files(|key| spec::find_annotation(pod, key));
        let has_results = self.reports.job_pod.as_ref()?.find_runner().is_some()
            || self.desired.last_seen().is_some_and(collects);
        // Removing the sandbox of a force-deleted Pod would kill its containers without recording
        // their exits.
        let is_running = running_attempts(&self.observed).next().is_some();
        let mut deadline = None;
        if is_running && actions.contains(&PodAction::RemoveSandbox) {
            let time = *self.reports.exit_deadline.get_or_insert(now + REMOVED_POD_EXIT_TIMEOUT);
            deadline = (time > now).then_some(time);
            actions.extend(running_attempts(&self.observed).map(|(name, attempt, state)| {
                PodAction::Kill { container: name.to_owned(), attempt, id: state.id.clone() }
            }));
        }
        let is_in_flight = self.reports.is_in_flight;
        actions.retain(|action| match action {
            PodAction::RemoveSandbox => !is_in_flight && deadline.is_none(),
            PodAction::Discard => !is_in_flight && !is_running,
            // The journal and the response are removed with the volumes.
            PodAction::RemoveVolumes if has_results => !is_in_flight,
            // A restart prunes earlier logs, and a new sandbox has no exit records.
            PodAction::StartContainer { attempt: 1.., .. }
            | PodAction::CreateSandbox
            | PodAction::UpdateStatus(_)
            | PodAction::FinalDelete => !is_in_flight,
            _ => true,
        });
        deadline
    }
}
