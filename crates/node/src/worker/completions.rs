//! Takes in what has happened.
//!
//! In: ends of tasks, versions of the Pod. Out: what was observed, gates that open, an Event for a back-off. Never: begins anything.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use piecework_client::patch::{is_conflict, is_not_found};
use tokio::task::JoinError;
use tokio::time::Instant;

use super::Worker;
use crate::context::events;
use crate::pod::attempt::AttemptState;
use crate::pod::forced_restart::ForcedRestart;
use crate::pod::observed::Observation;
use crate::pod::outcome::{self, Next};
use crate::pod::record::Record;
use crate::pod::spec::{self, Policy, Role};
use crate::records;

/// What a finished task brings back.
pub(super) enum Done {
    Observed(Observation),
    /// The Pod before, its new status, and its version with that.
    StatusWritten(Arc<Pod>, Box<(PodStatus, Result<Option<String>, kube::Error>)>),
    Nothing,
    Failed(Write, String),
    /// None: it could not be written.
    Saved(Option<Record>),
}

/// Calls without an answer of their own that are tried again after a delay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Write {
    Delete,
    Signal,
}

impl Worker {
    /// Everything that has happened by now: one look serves all of it.
    pub(super) fn catch_up(&mut self) {
        if self.updates.has_changed().unwrap_or(false) {
            self.take_update();
        }
        for done in std::mem::take(&mut self.at_once) {
            self.take(Ok(done));
        }
        while let Some(done) = self.making.try_join_next().or_else(|| self.waiting.try_join_next()) {
            self.take(done);
        }
    }

    /// The newest version that the watch has shown.
    pub(super) fn take_update(&mut self) {
        let newest = self.updates.borrow_and_update().clone();
        if let (Some(known), Some(newest)) = (self.desired.last_seen(), &newest) {
            for container in spec::with_other_images(known, newest) {
                // A kubelet lets a running init container finish.
                if newest.spec.iter().flat_map(spec::roles).any(|(role, own)| own.name == container && role != Role::Init) {
                    self.observed.apply(Observation::RestartForced { container: container.clone(), cause: ForcedRestart::ImageChanged });
                }
                self.observed.apply(Observation::ImageChanged { container });
            }
        }
        self.desired.watched(newest);
    }

    pub(super) fn take(&mut self, done: Result<Done, JoinError>) {
        let instant = Instant::now();
        match done {
            Ok(Done::Observed(observation)) => self.observe(observation),
            Ok(Done::StatusWritten(before, written)) => match *written {
                (status, Ok(version)) => {
                    self.status.succeeded();
                    if version.is_some() {
                        self.desired.written(before.metadata.resource_version.as_deref(), version.as_deref(), status);
                    }
                }
                (_, Err(error)) => {
                    // A Pod that is gone is no news: the watch is about to say so.
                    if is_not_found(&error) || is_conflict(&error) {
                        tracing::debug!(uid = %self.uid, %error, "a Pod's status was not written");
                    } else {
                        tracing::warn!(uid = %self.uid, %error, "a Pod's status was not written; trying again");
                    }
                    self.status.failed(instant);
                }
            },
            // On a busy machine it may have been written after the Pod's files were removed.
            Ok(Done::Saved(_)) if self.observed.discarded => {
                if let Err(error) = records::remove(&self.context.paths.record(&self.uid)) {
                    tracing::warn!(uid = %self.uid, %error, "cannot remove the record of a Pod; the next start of the agent tries again");
                }
            }
            Ok(Done::Saved(None)) => self.save.failed(instant),
            Ok(Done::Saved(Some(record))) => {
                self.save.succeeded();
                self.saved = record;
            }
            Ok(Done::Failed(write, error)) => {
                tracing::warn!(uid = %self.uid, ?write, error, "trying again");
                match write {
                    Write::Delete => self.delete.failed(instant),
                    Write::Signal => {
                        self.signalled.clear();
                        self.signal.failed(instant);
                    }
                }
            }
            Ok(Done::Nothing) => {}
            // What it was to bring back would be waited for without end (see `Agent::finished`).
            Err(error) => {
                if let Ok(panic) = error.try_into_panic() {
                    std::panic::resume_unwind(panic);
                }
            }
        }
    }

    fn observe(&mut self, observation: Observation) {
        let ended = match &observation {
            Observation::State { container, state: AttemptState::Exited(_), .. } => Some(container.clone()),
            _ => None,
        };
        match &observation {
            Observation::FinalDeleteDone => self.delete.succeeded(),
            Observation::TerminateSent { .. } | Observation::KillSent { .. } => self.signal.succeeded(),
            _ => {}
        }
        self.observed.apply(observation);
        if let Some(name) = ended {
            self.tell_back_off(&name);
        }
    }

    /// The Event that goes with CrashLoopBackOff.
    fn tell_back_off(&self, name: &str) {
        let Some(pod) = self.desired.newest() else { return };
        let Some(pod_spec) = pod.spec.as_ref() else { return };
        if outcome::stop(&pod, &self.observed, self.context.clock.now()).is_some() {
            return;
        }
        let Some((role, container)) = spec::roles(pod_spec).find(|(_, container)| container.name == name) else { return };
        if let Next::Start { delay_seconds, .. } = outcome::next(Policy::of(pod_spec, role, container), self.observed.containers.get(name))
            && delay_seconds > 0
        {
            events::back_off(&self.context, &pod, name);
        }
    }
}
