//! Applies task results and Pod updates to the worker's state.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use piecework_client::{
    error_log::format_api_error,
    patch::{is_conflict, is_not_found},
};
use tokio::{task::JoinError, time::Instant};

use super::{Worker, batch::BatchRead};
use crate::{
    context::events,
    pod::{
        attempt::{AttemptState, ForcedRestart},
        observed::Observation,
        outcome::{self, NextState},
        record::PodRecord,
        spec::{self, EffectiveRestartPolicy, Role},
    },
    records,
};

/// The result of a worker task.
pub(super) enum Completion {
    Observed(Observation),
    /// The Pod before the write, the new status, and the resulting resource version.
    StatusWritten(Arc<Pod>, Box<(PodStatus, Result<Option<String>, kube::Error>)>),
    Nothing,
    /// The history reports in flight were delivered or spooled. A journal's read is returned.
    Reported(Option<Box<BatchRead>>),
    Failed(RetriedOperation, String),
    /// `None` if the record could not be written.
    Saved(Option<PodRecord>),
}

/// An operation that is retried with backoff when it fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RetriedOperation {
    Delete,
    Signal,
}

impl Worker {
    /// Applies all pending updates and results, so that one `step` call covers them.
    pub(super) fn catch_up(&mut self) {
        if self.updates.has_changed().unwrap_or(false) {
            self.handle_update();
        }
        for completion in std::mem::take(&mut self.ready) {
            self.handle_completion(Ok(completion));
        }
        while let Some(completion) =
            self.critical.try_join_next().or_else(|| self.abortable.try_join_next())
        {
            self.handle_completion(completion);
        }
    }

    /// Applies the latest Pod version from the watch.
    pub(super) fn handle_update(&mut self) {
        let newest = self.updates.borrow_and_update().clone();
        self.subscribers.retain(|subscriber| subscriber.send(newest.clone()).is_ok());
        if let (Some(previous), Some(newest)) = (self.desired.last_seen(), &newest) {
            self.reports.update_owner(newest, &self.context.paths);
            for container in spec::find_changed_images(previous, newest) {
                // A kubelet lets a running init container finish.
                if newest
                    .spec
                    .iter()
                    .flat_map(spec::containers_with_roles)
                    .any(|(role, candidate)| candidate.name == container && role != Role::Init)
                {
                    self.observed.apply(Observation::RestartForced {
                        container: container.clone(),
                        cause: ForcedRestart::ImageChanged,
                    });
                }
                self.observed.apply(Observation::ImageChanged { container });
            }
        }
        self.desired.record_watch(newest);
    }

    pub(super) fn handle_completion(&mut self, completion: Result<Completion, JoinError>) {
        let instant = Instant::now();
        match completion {
            Ok(Completion::Observed(observation)) => self.observe(observation),
            Ok(Completion::StatusWritten(before, written)) => match *written {
                (status, Ok(version)) => {
                    self.status_gate.record_success();
                    if version.is_some() {
                        self.desired.record_write(
                            before.metadata.resource_version.as_deref(),
                            version.as_deref(),
                            status,
                        );
                    }
                }
                (_, Err(error)) => {
                    // Expected if the Pod is gone; the watch will report that shortly.
                    let is_expected = is_not_found(&error) || is_conflict(&error);
                    let is_repeated = self.status_gate.opens_at().is_some();
                    let error = format_api_error(&error);
                    if is_expected || is_repeated {
                        tracing::debug!(uid = %self.uid, %error, "failed to update Pod status");
                    } else {
                        tracing::warn!(
                            uid = %self.uid,
                            %error,
                            "failed to update Pod status; retrying"
                        );
                    }
                    self.status_gate.record_failure(instant);
                }
            },
            // On a busy host, the write may land after the Pod's files were removed.
            Ok(Completion::Saved(_)) if self.observed.discarded => {
                if let Err(error) = records::remove(&self.context.paths.record(&self.uid)) {
                    tracing::warn!(
                        uid = %self.uid,
                        %error,
                        "failed to remove Pod record; will retry at the next agent start"
                    );
                }
            }
            Ok(Completion::Saved(None)) => self.save_gate.record_failure(instant),
            Ok(Completion::Saved(Some(record))) => {
                self.save_gate.record_success();
                self.saved = record;
            }
            Ok(Completion::Failed(write, error)) => {
                tracing::warn!(uid = %self.uid, ?write, error, "Pod operation failed; retrying");
                match write {
                    RetriedOperation::Delete => self.delete_gate.record_failure(instant),
                    RetriedOperation::Signal => {
                        self.signalled.clear();
                        self.signal_gate.record_failure(instant);
                    }
                }
            }
            Ok(Completion::Reported(read)) => {
                self.reports.is_in_flight = false;
                if let Some(read) = read {
                    self.finish_batch_read(*read);
                }
            }
            Ok(Completion::Nothing) => {}
            // Propagate panics, or the worker would wait for the result forever (see
            // `Agent::handle_worker_exit`).
            Err(error) => {
                if let Ok(panic) = error.try_into_panic() {
                    std::panic::resume_unwind(panic);
                }
            }
        }
    }

    fn observe(&mut self, observation: Observation) {
        let exited = match &observation {
            Observation::State { container, state: AttemptState::Exited(_), .. } => {
                Some(container.clone())
            }
            _ => None,
        };
        match &observation {
            Observation::FinalDeleteDone => self.delete_gate.record_success(),
            Observation::TerminateSent { .. } | Observation::KillSent { .. } => {
                self.signal_gate.record_success()
            }
            _ => {}
        }
        self.observed.apply(observation);
        if let Some(name) = exited {
            self.report_back_off(&name);
        }
    }

    /// Publishes the BackOff Event for a container in CrashLoopBackOff.
    fn report_back_off(&self, name: &str) {
        let Some(pod) = self.desired.newest() else { return };
        let Some(pod_spec) = pod.spec.as_ref() else { return };
        if outcome::find_stop_reason(&pod, &self.observed, self.context.clock.now()).is_some() {
            return;
        }
        let Some((role, container)) =
            spec::containers_with_roles(pod_spec).find(|(_, container)| container.name == name)
        else {
            return;
        };
        if let NextState::Start { delay_seconds, .. } = outcome::decide_next(
            EffectiveRestartPolicy::new(pod_spec, role, container),
            self.observed.containers.get(name),
        ) && delay_seconds > 0
        {
            events::publish_backoff(&self.context, &pod, name);
        }
    }
}
