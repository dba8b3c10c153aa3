//! Plans one sync after Pods have been claimed: decide the outcome, stop or scale Pods, count
//! finished ones and write the status.
//!
//! A Pod is always recorded in the status before it is counted, and a failure before its
//! replacement is created.

mod batches;
mod gangs;
mod recording;

use std::collections::BTreeSet;

use jiff::Timestamp;
use k8s_openapi::{
    api::{
        batch::v1::{Job, JobSpec, JobStatus},
        core::v1::Pod,
    },
    apimachinery::pkg::apis::meta::v1::Time,
};
use piecework_api::{gang, time::truncate_to_seconds};
use piecework_batch_api::{attempts::is_command, extensions::JobExtensions};

use super::{
    Plan, Stage, TrackedState, backoff, conditions,
    count::{self, PodTally},
    creation,
    outcome::{self, JobOutcome},
    pod_summary::{self, PodState, PodSummary},
    scaling,
    snapshot::JobSnapshot,
    status::{self, PlannedStatus},
    suspend,
};
use crate::batch::{
    abort, deadlines,
    dependencies::{self, Readiness},
    items,
    node_faults::NodeFaults,
    oom, retry_placement, steering,
};

/// The working state of one sync, which accumulates a [`Plan`].
pub(crate) struct JobSync<'a> {
    job: &'a Job,
    pub spec: &'a JobSpec,
    pub state: &'a TrackedState,
    pub now: Timestamp,
    pub owned: &'a [PodSummary<'a>],
    pub extensions: JobExtensions,
    readiness: Readiness,
    deleting: bool,
    node_faults: NodeFaults<'a>,
    /// Pod counts after the stages planned so far.
    live: LiveCounts,
    pub tally: PodTally,
    /// The desired status.
    pub status: JobStatus,
    planned_status: PlannedStatus,
    /// Whether a planned write already records the finished Pods, so a crash cannot lose their
    /// counts.
    recorded: bool,
    plan: Plan,
}

/// The status counts that are derived from the current Pods. Each counts with its slots.
#[derive(Debug, Clone, Copy)]
struct LiveCounts {
    active: usize,
    ready: usize,
    terminating: usize,
}

/// The decision made in this sync.
#[derive(Default)]
struct SyncDecision {
    /// `None` if the Job keeps running.
    outcome: Option<JobOutcome>,
    creations: Vec<Pod>,
    /// UIDs of surplus Pods that are deleted without being counted.
    surplus_uids: BTreeSet<String>,
    /// The reason and message of a suspend or resume Event.
    event: Option<(&'static str, &'static str)>,
    /// The Event messages for raised memory limits.
    memory_events: Vec<String>,
}

impl<'a> JobSync<'a> {
    /// Starts a sync of the `owned` Pods. `plan` holds the adoptions and releases planned so far.
    pub fn new(
        job: &'a Job,
        spec: &'a JobSpec,
        owned: &'a [PodSummary<'a>],
        state: &'a TrackedState,
        now: Timestamp,
        plan: Plan,
    ) -> Self {
        let stored = status::normalize(job.status.clone().unwrap_or_default());
        let mut status = stored.clone();
        let readiness = dependencies::update(job, &state.dependencies, &mut status, now);
        if status.start_time.is_none()
            && readiness == Readiness::Ready
            && !suspend::is_suspended(spec)
        {
            status.start_time = Some(Time(truncate_to_seconds(
                state.status_deferred_since.map_or(now, |since| since.min(now)),
            )));
        }
        let extensions = JobExtensions::from_job(job);
        let mut tally = PodTally::from_status(spec, &status);
        if let Some(progress) = &mut tally.progress {
            progress.cancelled = steering::find_cancelled(&extensions);
        }
        let count = |pod_state| {
            pod_summary::count_slots(
                owned.iter().copied().filter(|summary| summary.state == pod_state),
            )
        };
        JobSync {
            job,
            spec,
            state,
            now,
            owned,
            extensions,
            readiness,
            deleting: job.metadata.deletion_timestamp.is_some(),
            node_faults: NodeFaults::collect(owned),
            live: LiveCounts {
                active: count(PodState::Active),
                ready: pod_summary::count_slots(
                    owned.iter().copied().filter(|summary| summary.ready),
                ),
                terminating: count(PodState::Terminating),
            },
            tally,
            status,
            planned_status: PlannedStatus(stored),
            recorded: false,
            plan,
        }
    }

    /// Completes and returns the plan.
    pub fn run(mut self) -> Plan {
        if self.extensions.batch.is_some()
            && let Some(stored) = self.tally.progress.take()
        {
            return self.run_batches(stored);
        }
        self.plan.stages.extend(steering::plan_annotations(self.job, &self, false));
        let snapshot = JobSnapshot::new(&self);
        if gang::disrupts_all(self.spec) {
            if !self.has_gang_succeeded(&snapshot) {
                return self.run_gang(snapshot);
            }
            conditions::clear(&mut self.status, gang::FINISHING_CONDITION, self.now);
        }
        let decided = outcome::decide(
            self.spec,
            &self.status,
            self.owned,
            snapshot.failed,
            snapshot.progress.as_ref(),
            self.now,
        );
        let decision = match decided.or_else(|| self.decide_by_extensions(&snapshot)) {
            Some(outcome) => self.stop_pods(&snapshot, outcome),
            None if self.readiness == Readiness::Waiting => self.wait_for_dependencies(),
            None => self.continue_job(&snapshot),
        };
        if let Some(until) = self.status_deferred_until(&snapshot, &decision) {
            self.plan.requeue(until);
            self.plan.stages.extend(
                (!decision.creations.is_empty()).then_some(Stage::CreatePods(decision.creations)),
            );
            return self.plan;
        }
        let all_counted = self.count_finished_pods(&snapshot, &decision);
        self.finish_plan(&snapshot, decision, all_counted);
        self.plan
    }

    /// Returns the failure that an extension demands, unless the Job has already done its work.
    fn decide_by_extensions(&mut self, snapshot: &JobSnapshot<'a>) -> Option<JobOutcome> {
        match &self.readiness {
            Readiness::Never(failure) => Some(failure.clone()),
            Readiness::Ready if self.is_done(snapshot) => None,
            _ => abort::decide(self.job, &self.extensions, &self.state.inputs)
                .or_else(|| self.node_faults.check_limit())
                .or_else(|| self.check_deadlines()),
        }
    }

    /// Returns the failure for an expired start or run deadline, or schedules the next check.
    fn check_deadlines(&mut self) -> Option<JobOutcome> {
        let deadline = deadlines::update(self)?;
        // Store a new timer first, so that the status explains the failure.
        if deadline.at <= self.now && self.status.conditions == self.planned_status.0.conditions {
            return Some(deadline.outcome);
        }
        self.plan.requeue(deadline.at);
        None
    }

    /// Returns whether enough Pods have succeeded and none is active.
    fn is_done(&self, snapshot: &JobSnapshot<'a>) -> bool {
        snapshot.succeeded >= i64::from(self.spec.completions.unwrap_or(1)) && self.live.active == 0
    }

    /// Keeps the `Suspended` condition current without starting the Job.
    fn wait_for_dependencies(&mut self) -> SyncDecision {
        let had_started = self.status.start_time.is_some();
        let event = suspend::update(self.spec, &mut self.status, self.now);
        self.status.start_time.take_if(|_| !had_started);
        SyncDecision { event, ..SyncDecision::default() }
    }

    /// Records the outcome and deletes the active Pods.
    fn stop_pods(&mut self, snapshot: &JobSnapshot<'a>, outcome: JobOutcome) -> SyncDecision {
        if !snapshot.active.is_empty() {
            // Store the outcome first. Otherwise a later sync could mistake the terminating Pods
            // for failures and decide differently.
            let mut interim_status = self.planned_status.0.clone();
            // The earlier failures go with it, since no later sync could tell a Pod that someone
            // else has deleted from those that are stopped now.
            if outcome::from_conditions(&self.status).is_none() {
                let mut failed = snapshot.uncounted.clone();
                failed.retain(|summary| summary.failed);
                count::record_pods(&mut self.tally, &failed, self.spec, None, false);
            }
            // Drop indexes beyond a reduced `completions`.
            self.tally.write(&mut interim_status);
            outcome.set_interim_condition(&mut interim_status, self.now);
            if let Some(progress) = &snapshot.progress {
                progress.write_failed(&mut interim_status);
            }
            self.planned_status.write_if_changed(
                &mut self.plan,
                &interim_status,
                &self.state.backoff,
                false,
            );
        }
        self.plan_deletions(&pod_summary::collect_sorted(snapshot.active.iter().copied()), false);
        SyncDecision { outcome: Some(outcome), ..SyncDecision::default() }
    }

    /// Scales a Job that has no outcome yet, and completes it if enough Pods have succeeded.
    fn continue_job(&mut self, snapshot: &JobSnapshot<'a>) -> SyncDecision {
        let deadline = outcome::compute_deadline(self.spec, &self.status);
        let mut decision =
            if self.deleting { SyncDecision::default() } else { self.scale(snapshot) };
        self.plan.needed_chunk =
            items::assign(self.job, &self.extensions, &self.state.inputs, &mut decision.creations);
        oom::resize_pods(self, &mut decision.creations);
        self.node_faults.mark_last_attempts(self.spec, &mut decision.creations);
        retry_placement::annotate(self.job, self.owned, &mut decision.creations);
        // A work queue that is paused or still has Pods to create is not done; creations are empty
        // after a success.
        if self.is_done(snapshot) && decision.creations.is_empty() {
            decision.outcome = Some(JobOutcome::completions_reached());
            return decision;
        }
        if !self.deleting {
            decision.event = suspend::update(self.spec, &mut self.status, self.now);
        }
        if let Some(deadline) = deadline {
            self.plan.requeue(deadline);
        }
        decision
    }

    fn scale(&mut self, snapshot: &JobSnapshot<'a>) -> SyncDecision {
        let memory_events = oom::record_kills(self, snapshot);
        let settings = backoff::resolve_settings(self.job, &self.state.settings);
        let changes = scaling::plan_changes(&scaling::ScalingInput {
            spec: self.spec,
            is_command: is_command(&self.job.metadata),
            spares_bound_pods: steering::spares_bound_pods(self.job),
            active: &snapshot.active,
            terminating: &snapshot.terminating,
            succeeded: snapshot.succeeded,
            indexes: snapshot.progress.as_ref().map(|progress| scaling::IndexState {
                progress,
                active: &snapshot.active_indexes,
                waiting: snapshot.waiting.as_ref(),
            }),
            backoff: &snapshot.backoff,
            settings: &settings,
            blocked_until: self.find_creation_delay(),
            quota_hold: self.state.quota_hold.as_ref(),
            now: self.now,
        });
        if changes.is_held {
            self.report_quota_hold();
        }
        // Adoption changes a Pod's resourceVersion, so leave deletions to the sync that it
        // triggers.
        let adopts = self.plan.stages.iter().any(|stage| matches!(stage, Stage::AdoptPods(_)));
        let surplus = if adopts { Vec::new() } else { changes.delete };
        // A command may already have exited, so its Pod stays tracked until the node has reported.
        let (commands, surplus): (Vec<PodSummary>, Vec<_>) =
            surplus.into_iter().partition(|summary| is_command(&summary.pod.metadata));
        self.plan_deletions(&commands, false);
        self.plan_deletions(&surplus, true);
        if let Some(until) = changes.delayed_until {
            self.plan.requeue(until);
        }
        if changes.truncated {
            self.plan.requeue(self.now);
        }
        SyncDecision {
            creations: creation::build_pods(self.job, &changes.create, snapshot.waiting.as_ref()),
            memory_events,
            surplus_uids: surplus.iter().map(|summary| summary.uid.to_owned()).collect(),
            ..SyncDecision::default()
        }
    }

    fn report_quota_hold(&mut self) {
        if let Some(hold) = &self.state.quota_hold {
            let message = format!("Error creating: a new pod is forbidden: {}", hold.message);
            self.plan.push_event(true, "FailedCreate", &message);
        }
    }

    /// Returns until when a quota or a node fault holds back all new Pods.
    fn find_creation_delay(&self) -> Option<Timestamp> {
        let settings = backoff::resolve_settings(self.job, &self.state.settings);
        let quota = self.state.quota_blocked_until.filter(|until| *until > self.now);
        quota.max(self.node_faults.find_retry_time(&settings, self.now))
    }

    fn plan_deletions(&mut self, victims: &[PodSummary<'_>], uncounted: bool) {
        if victims.is_empty() {
            return;
        }
        let slots = pod_summary::count_slots(victims.iter().copied());
        self.live.active -= slots;
        self.live.ready -=
            pod_summary::count_slots(victims.iter().copied().filter(|summary| summary.ready));
        self.live.terminating += slots;
        self.plan
            .stages
            .push(Stage::DeletePods { pods: pod_summary::to_references(victims), uncounted });
    }
}
