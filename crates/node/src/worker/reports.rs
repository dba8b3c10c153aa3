//! Reports the exits of a Job's Pod to the history.
//!
//! Until a report is delivered or spooled, no status shows the exit, and nothing removes its record
//! or its log. A restarted agent can therefore rebuild every missing report.

use std::{collections::BTreeMap, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use tokio::time::Instant;

use super::{Worker, completions::Completion, image_pull::PullTimes, sandbox};
use crate::{
    history::{
        Report,
        attempt::{self, ReportedCounts},
        job_pod::{JobPod, find_job_uid},
    },
    host::{
        disk,
        paths::{Paths, build_log_path},
    },
    limits::REMOVED_POD_EXIT_TIMEOUT,
    pod::{observed::SandboxState, step::PodAction, termination::running_attempts},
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
            (self.job_pod, self.is_saved) = (Some(Arc::new(job_pod)), false);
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

    /// Starts reporting new exits, unless a report is in flight. With `should_save`, also saves the
    /// [`JobPod`] of a running Pod. Short Pods finish before that is needed.
    pub(super) fn start_reports(&mut self, now: Timestamp, should_save: bool) {
        let reports = &mut self.reports;
        let Some(job_pod) = reports.job_pod.clone() else { return };
        if reports.is_in_flight || self.observed.discarded {
            return;
        }
        let pod = self.desired.newest();
        let (pod, observed) = (pod.as_deref(), &self.observed);
        let mut attempts =
            attempt::build_unreported(&job_pod, pod, observed, &reports.reported, now);
        for attempt in &mut attempts {
            // A restarted agent accepts the Pod again, after its containers have started.
            let start = attempt.started_at.unwrap_or(attempt.finished_at);
            attempt.accepted_at = Some(observed.accepted_at).filter(|time| *time <= start);
            if let Some(pull) = reports.pulls.remove(&(attempt.container.clone(), attempt.restart))
            {
                attempt.pull_started_at = pull.started_at.get().copied();
                attempt.pull_finished_at = pull.finished_at.get().copied();
            }
            reports.reported.insert(attempt.container.clone(), attempt.restart + 1);
        }
        let should_save =
            should_save && !reports.is_saved && running_attempts(observed).next().is_some();
        if (attempts.is_empty() && !should_save) || self.context.history.is_disabled() {
            return;
        }
        reports.is_saved |= should_save;
        reports.is_in_flight = true;
        let context = Arc::clone(&self.context);
        self.critical.spawn(async move {
            let saved = Arc::clone(&job_pod);
            if should_save && let Ok(Err(error)) = disk::run_blocking(move || saved.save()).await {
                tracing::warn!(pod = job_pod.name, %error, "failed to save the Pod's Job");
            }
            for attempt in attempts {
                let log =
                    build_log_path(&job_pod.log_directory, &attempt.container, attempt.restart);
                let (namespace, job_uid) = (job_pod.namespace.clone(), job_pod.job_uid.clone());
                context.history.report(Report { namespace, job_uid, attempt }, log).await;
            }
            Completion::Reported
        });
    }

    /// Removes the actions that must wait for a report, and returns when to check again.
    pub(super) fn defer_until_reported(
        &mut self,
        actions: &mut Vec<PodAction>,
        now: Instant,
    ) -> Option<Instant> {
        self.reports.job_pod.as_ref()?;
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
