//! One Pod's worker: asks `step`, carries out its actions side by side, feeds the results back, until nothing of the Pod is left, or it is
//! over.
//!
//! In: versions of the Pod, the record of an earlier agent. Out: calls, writes, Events. Never: two writes of one Pod's status at a time; a
//! second start while one is under way (each action is marked in `Observed` before it begins).

mod actions;
mod api_writes;
pub mod cancellation;
mod completions;
mod desired;
pub mod exit;
mod image_pull;
mod placement;
pub mod pod_volumes;
mod sandbox;
mod sources;
mod start;
mod volume_refresh;
mod write_gate;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use piecework_runtime::SandboxStatus;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::completions::Done;
use super::context::Context;
use crate::context::events;
use crate::context::status_delay::StatusDelay;
use crate::limits::SHUTDOWN_REPORT_TIMEOUT;
use crate::pod::attempt::AttemptState;
use crate::pod::clock_jump;
use crate::pod::observed::{Evicted, Observation, Observed, Refused, Sandbox};
use crate::pod::outcome;
use crate::pod::record::Record;
use crate::pod::recovery::join;
use crate::pod::spec;
use crate::pod::step::{step, step_in_silence};
use crate::resolve::supported::unsupported_field;
use cancellation::Withdrawal;
use desired::Desired;
use pod_volumes::PodVolumes;
use write_gate::Gate;

/// The reason of a Pod that this node cannot run.
const UNEXPECTED: &str = "UnexpectedAdmissionError";
/// Runs of a container that its status tells of: the newest, and the one before.
const RUNS_TOLD: usize = 2;

/// The state of one worker.
pub struct Worker {
    context: Arc<Context>,
    uid: String,
    updates: watch::Receiver<Option<Arc<Pod>>>,
    evictions: watch::Receiver<BTreeMap<String, Evicted>>,
    desired: Desired,
    observed: Observed,
    /// Actions that must not be cut off half-way when the agent stops.
    making: JoinSet<Done>,
    /// Of those of them that still wait for their turn.
    withdrawal: Withdrawal,
    /// Waits, pulls and writes, which may be.
    waiting: JoinSet<Done>,
    /// The same, but also when the Pod has ended: it may stay for long, and others wait for their turn at the registry.
    pulling: JoinSet<Done>,
    /// Results that needed no task.
    at_once: Vec<Done>,
    followed: BTreeSet<String>,
    signalled: BTreeSet<(String, actions::Signal)>,
    status: Gate,
    /// While it lasts, nothing is told of the Pod but its end.
    status_delay: StatusDelay,
    volumes: Arc<PodVolumes>,
    /// Of the sandbox before it was last made or confirmed; empty before the first.
    earlier_address: String,
    delete: Gate,
    signal: Gate,
    /// One task that keeps files of volumes as they should be, while a container runs.
    refreshing: JoinSet<Done>,
    /// What is on disk of `Record::of(observed)`.
    saved: Record,
    save: Gate,
}

/// Why a worker has ended.
pub enum End {
    /// Nothing of the Pod is left, or the agent stops.
    Gone { uid: String },
    /// The Pod is over and nothing is to be done until somebody deletes it; this is how it was then. A node may have thousands of them.
    Over { uid: String, pod: Arc<Pod>, left: Left },
}

/// What is on this machine of a Pod that is over.
#[derive(Clone, Copy)]
pub enum Left {
    OnlyLogs,
    Unknown,
}

/// What an earlier agent left of a Pod.
#[derive(Default)]
pub struct Remains {
    pub sandbox: Option<SandboxStatus>,
    /// Volumes or a record.
    pub has_files: bool,
    pub record: Record,
}

impl Worker {
    /// `refused`: the node has no room for the Pod.
    pub fn new(
        context: Arc<Context>,
        uid: String,
        updates: watch::Receiver<Option<Arc<Pod>>>,
        remains: Remains,
        refused: Option<Refused>,
    ) -> Self {
        let first = updates.borrow().clone();
        let mut observed = join(first.as_deref(), remains.sandbox.as_ref(), &remains.record, context.clock.now());
        if remains.has_files && remains.sandbox.is_none() && first.as_deref().is_some_and(spec::has_ended) {
            // The removal was cut off between the two.
            observed.sandbox = Sandbox::RemoveFailed { failures: 1, at: jiff::Timestamp::UNIX_EPOCH };
        }
        if let Some(address) = context.facts.host_ip {
            observed.host_ip = address;
        }
        let unsupported = first
            .as_deref()
            .filter(|pod| !spec::has_ended(pod) && observed.containers.is_empty())
            .and_then(unsupported_field)
            .map(|field| Refused { reason: UNEXPECTED.into(), message: format!("this node does not support the field {field}") });
        observed.refused = unsupported.or(refused);
        let mut desired = Desired::default();
        desired.watched(first);
        let evictions = context.evictions.subscribe();
        let mut status_delay = StatusDelay::begin(&context.new_pods);
        if desired.last_seen().is_none_or(|pod| spec::has_begun(pod)) {
            status_delay.end();
        }
        Worker {
            context,
            uid,
            updates,
            evictions,
            desired,
            observed,
            making: JoinSet::new(),
            withdrawal: Withdrawal::default(),
            waiting: JoinSet::new(),
            pulling: JoinSet::new(),
            at_once: Vec::new(),
            followed: BTreeSet::new(),
            signalled: BTreeSet::new(),
            status: Gate::new(),
            status_delay,
            volumes: Arc::new(PodVolumes::new(remains.has_files)),
            earlier_address: String::new(),
            delete: Gate::new(),
            signal: Gate::new(),
            refreshing: JoinSet::new(),
            saved: remains.record,
            save: Gate::new(),
        }
    }

    /// To be called for a Pod that is new to this node.
    pub async fn placed(mut self) -> Self {
        if let (None, Some(pod)) = (&self.observed.refused, self.desired.newest()) {
            self.observed.refused = placement::refusal(&self.context, &pod).await;
        }
        self
    }

    /// To be called for a Pod that is not new: messages that containers left only in their logs are in no record of their ends.
    pub async fn recalled(mut self) -> Self {
        let Some(pod) = self.desired.newest().filter(|pod| !spec::has_ended(pod)) else { return self };
        let mut containers = std::mem::take(&mut self.observed.containers);
        for (name, container) in &mut containers {
            let specification = self.described(&pod, name).map(|(specification, _)| specification);
            for (number, attempt) in container.attempts.iter_mut().rev().take(RUNS_TOLD) {
                let AttemptState::Exited(exit) = &mut attempt.state else { continue };
                let log = self.context.paths.log(&pod, name, *number);
                *exit = exit::with_message(exit.clone(), specification.as_ref(), &log).await;
            }
        }
        self.observed.containers = containers;
        self
    }

    /// Works until nothing of the Pod is left or to be done, or until shutdown.
    /// If the host shuts down, terminates the containers first.
    pub async fn run(mut self, mut shutdown: watch::Receiver<bool>) -> End {
        if let (Some(refused), Some(pod)) = (self.observed.refused.clone(), self.desired.newest()) {
            events::warning(&self.context, &pod, None, &refused.reason, refused.message);
        }
        let host_shutdown = self.context.host_shutdown.clone();
        let mut report_deadline = None;
        loop {
            self.catch_up();
            let terminating = self.observe_host_shutdown();
            let (wake, pending) = self.act();
            if !self.at_once.is_empty() {
                continue;
            }
            if self.observed.discarded && self.making.is_empty() {
                return End::Gone { uid: self.uid };
            }
            if let Some(pod) = self.desired.newest().filter(|pod| !pending && wake.is_none() && self.is_over(pod)) {
                // A record that was on its way may have landed after the removal.
                let is_clean = matches!(self.observed.sandbox, Sandbox::Removed) && self.saved.is_empty();
                let left = if is_clean { Left::OnlyLogs } else { Left::Unknown };
                return End::Over { uid: self.uid, pod, left };
            }
            if terminating && self.observed.live().next().is_none() {
                if !pending && self.making.is_empty() {
                    break;
                }
                // The API server may be unreachable. The next agent then reports from the record.
                report_deadline.get_or_insert_with(|| Instant::now() + SHUTDOWN_REPORT_TIMEOUT);
            }
            tokio::select! {
                biased;
                _ = host_shutdown.begun(), if !terminating => {}
                _ = shutdown.wait_for(|stop| *stop), if !terminating => if !host_shutdown.has_begun() { break },
                () = tokio::time::sleep_until(report_deadline.unwrap_or_else(Instant::now)), if report_deadline.is_some() => break,
                changed = self.updates.changed() => match changed {
                    Ok(()) => self.take_update(),
                    Err(_) => break,
                },
                Ok(()) = self.evictions.changed() => self.look_for_eviction(),
                Some(done) = self.making.join_next() => self.take(done),
                Some(done) = self.waiting.join_next() => self.take(done),
                Some(done) = self.pulling.join_next() => self.take(done),
                Some(done) = self.refreshing.join_next() => self.take(done),
                () = tokio::time::sleep_until(wake.unwrap_or_else(Instant::now)), if wake.is_some() => {}
            }
        }
        self.withdrawal.set(true);
        self.waiting.abort_all();
        self.pulling.abort_all();
        self.refreshing.abort_all();
        while let Some(done) = self.making.join_next().await {
            self.take(done);
            self.save(Instant::now());
        }
        End::Gone { uid: self.uid }
    }

    /// Passes a host shutdown on to the Pod state, and returns whether one is in progress.
    fn observe_host_shutdown(&mut self) -> bool {
        let Some(deadline) = self.context.host_shutdown.deadline() else { return false };
        if self.observed.shutdown_grace.is_none() {
            let grace = deadline.saturating_duration_since(Instant::now()).try_into().unwrap_or(jiff::SignedDuration::MAX);
            self.observed.apply(Observation::HostShutdown { grace });
        }
        true
    }

    fn is_over(&self, pod: &Pod) -> bool {
        spec::has_ended(pod)
            && !spec::is_deleted(pod)
            && self.desired.shows_what_was_written()
            && matches!(self.observed.sandbox, Sandbox::Absent | Sandbox::Removed)
            && self.making.is_empty()
            && self.waiting.is_empty()
            // Something that was not looked at yet, as the Pod's deletion.
            && !self.updates.has_changed().unwrap_or(false)
    }

    fn look_for_eviction(&mut self) {
        let asked = self.evictions.borrow_and_update().get(&self.uid).cloned();
        let (Some(evicted), Some(pod)) = (asked, self.desired.newest()) else { return };
        if self.observed.evicted.is_none() && !spec::has_ended(&pod) {
            for observation in outcome::on_eviction(&pod, &self.observed, evicted) {
                if let Observation::Evicted(evicted) = &observation {
                    events::warning(&self.context, &pod, None, "Evicted", evicted.message.clone());
                }
                self.observed.apply(observation);
            }
        }
    }

    /// Begins everything that is due. Out: the time of the next look, and whether anything is to be done now.
    fn act(&mut self) -> (Option<Instant>, bool) {
        let now = self.context.clock.now();
        clock_jump::adjust(&mut self.observed, now);
        let instant = Instant::now();
        let pod = self.desired.newest();
        self.withdrawal.set(pod.as_deref().is_none_or(|pod| outcome::stop(pod, &self.observed, now).is_some()));
        if !self.pulling.is_empty() && pod.as_deref().is_some_and(spec::has_ended) {
            self.pulling = JoinSet::new();
        }
        let mut wake: Option<Instant> = None;
        // Asked once: who holds a status back must also wake up for it.
        let silent_until = self.status_delay.until().filter(|time| *time > instant);
        let actions = match silent_until {
            Some(_) => step_in_silence(pod.as_deref(), &self.observed, now),
            None => step(pod.as_deref(), &self.observed, now),
        };
        let pending = !actions.is_empty();
        for action in actions {
            self.begin(action, pod.as_ref(), now, instant, &mut wake);
        }
        self.follow_running(pod.as_ref());
        self.refresh_volumes(pod.as_ref());
        self.save(instant);
        let gates = [&self.status, &self.delete, &self.signal, &self.save].map(Gate::opens_at);
        for time in gates.into_iter().chain([silent_until]) {
            if let Some(time) = time.filter(|time| *time > instant) {
                wake = Some(wake.map_or(time, |earlier| earlier.min(time)));
            }
        }
        (wake, pending)
    }
}
