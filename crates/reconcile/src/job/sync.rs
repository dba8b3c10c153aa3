//! Plans one sync after Pods have been claimed: decide the outcome, stop or scale Pods, count
//! finished ones and write the status.
//!
//! A Pod is always recorded in the status before it is counted, and a failure before its
//! replacement is created.

use std::collections::BTreeSet;

use jiff::Timestamp;
use k8s_openapi::{
    api::{
        batch::v1::{Job, JobSpec, JobStatus},
        core::v1::Pod,
    },
    apimachinery::pkg::apis::meta::v1::Time,
};
use piecework_api::time::truncate_to_seconds;

use super::{
    Plan, Stage, TrackedState, backoff, coalescing, count,
    count::PodTally,
    creation,
    outcome::{self, JobOutcome},
    pod_summary::{self, PodState, PodSummary},
    scaling,
    snapshot::JobSnapshot,
    status::{self, PlannedStatus},
    suspend,
};
use crate::ownership;

/// The working state of one sync, which accumulates a [`Plan`].
pub(super) struct JobSync<'a> {
    job: &'a Job,
    pub spec: &'a JobSpec,
    pub state: &'a TrackedState,
    pub now: Timestamp,
    pub owned: &'a [PodSummary<'a>],
    deleting: bool,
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

/// The status counts that are derived from the current Pods.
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
        if status.start_time.is_none() && !suspend::is_suspended(spec) {
            status.start_time = Some(Time(truncate_to_seconds(
                state.status_deferred_since.map_or(now, |since| since.min(now)),
            )));
        }
        let count = |pod_state| owned.iter().filter(|summary| summary.state == pod_state).count();
        JobSync {
            job,
            spec,
            state,
            now,
            owned,
            deleting: job.metadata.deletion_timestamp.is_some(),
            live: LiveCounts {
                active: count(PodState::Active),
                ready: owned.iter().filter(|summary| summary.ready).count(),
                terminating: count(PodState::Terminating),
            },
            tally: PodTally::from_status(spec, &status),
            status,
            planned_status: PlannedStatus(stored),
            recorded: false,
            plan,
        }
    }

    /// Completes and returns the plan.
    pub fn run(mut self) -> Plan {
        let snapshot = JobSnapshot::new(&self);
        let decided = outcome::decide(
            self.spec,
            &self.status,
            self.owned,
            snapshot.failed,
            snapshot.progress.as_ref(),
            self.now,
        );
        let decision = match decided {
            Some(outcome) => self.stop_pods(&snapshot, outcome),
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

    /// A status write can only be deferred if the sync does nothing but create Pods.
    fn status_deferred_until(
        &self,
        snapshot: &JobSnapshot<'a>,
        decision: &SyncDecision,
    ) -> Option<Timestamp> {
        if decision.outcome.is_some()
            || decision.event.is_some()
            || self.deleting
            || !self.plan.stages.is_empty()
        {
            None
        } else if self.planned_status.0 == JobStatus::default() {
            coalescing::defer_first_status_until(
                self.owned,
                !decision.creations.is_empty(),
                self.state,
                self.now,
            )
        } else {
            coalescing::defer_counting_until(snapshot, &self.status, self.state, self.now)
                .filter(|_| self.status == self.planned_status.0)
        }
    }

    /// Records the outcome and deletes the active Pods.
    fn stop_pods(&mut self, snapshot: &JobSnapshot<'a>, outcome: JobOutcome) -> SyncDecision {
        if !snapshot.active.is_empty() {
            // Store the outcome first. Otherwise a later sync could mistake the terminating Pods
            // for failures and decide differently.
            let mut interim_status = self.planned_status.0.clone();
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
        let done = match self.spec.completions {
            None => snapshot.succeeded > 0 && self.live.active == 0,
            Some(completions) => {
                snapshot.succeeded >= i64::from(completions) && self.live.active == 0
            }
        };
        // A work queue that is paused or still has Pods to create is not done; creations are empty
        // after a success.
        if done && decision.creations.is_empty() {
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
        let settings = backoff::resolve_settings(self.job, &self.state.settings);
        let changes = scaling::plan_changes(&scaling::ScalingInput {
            spec: self.spec,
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
            quota_blocked_until: self.state.quota_blocked_until,
            now: self.now,
        });
        // Adoption changes a Pod's resourceVersion, so leave deletions to the sync that it
        // triggers.
        let adopts = self.plan.stages.iter().any(|stage| matches!(stage, Stage::AdoptPods(_)));
        let surplus = if adopts { Vec::new() } else { changes.delete };
        self.plan_deletions(&surplus, true);
        if let Some(until) = changes.delayed_until {
            self.plan.requeue(until);
        }
        if changes.truncated {
            self.plan.requeue(self.now);
        }
        SyncDecision {
            creations: creation::build_pods(
                self.job,
                &changes.create,
                snapshot.waiting.as_ref(),
                self.owned,
            ),
            surplus_uids: surplus.iter().map(|summary| summary.uid.to_owned()).collect(),
            ..SyncDecision::default()
        }
    }

    /// Counts recorded Pods whose finalizer is gone, then newly finished ones (4.10). Returns
    /// `false` if the batch limit was reached.
    fn count_finished_pods(&mut self, snapshot: &JobSnapshot<'a>, decision: &SyncDecision) -> bool {
        let is_tracked = |summary: &PodSummary<'_>| {
            !decision.surplus_uids.contains(summary.uid) && summary.is_tracked()
        };
        let recorded_pods = self
            .owned
            .iter()
            .filter(|summary| snapshot.recorded_uids.contains(summary.uid) && is_tracked(summary));
        let still_tracked: BTreeSet<&str> = recorded_pods.map(|summary| summary.uid).collect();
        self.tally.flush(|uid| still_tracked.contains(uid));
        if let (Some(stored), Some(progress)) = (self.tally.progress.as_mut(), &snapshot.progress) {
            stored.failed = progress.failed.clone();
        }
        // A finishing Job untracks all Pods. Otherwise only finished Pods are untracked, except
        // those whose failure count awaits a replacement (4.9.2).
        let candidates = if self.deleting || decision.outcome.is_some() {
            pod_summary::collect_sorted(self.owned.iter().copied().filter(is_tracked))
        } else {
            let waiting: BTreeSet<&str> = snapshot
                .waiting
                .iter()
                .flatten()
                .map(|(_, pod)| ownership::uid(&pod.metadata))
                .collect();
            snapshot
                .uncounted
                .iter()
                .copied()
                .filter(|summary| !waiting.contains(summary.uid))
                .collect()
        };
        let recorded =
            count::record_pods(&mut self.tally, &candidates, self.spec, decision.outcome.as_ref());
        if recorded.limited {
            self.plan.requeue(self.now);
        }
        self.tally.write(&mut self.status);
        self.update_live_counts();
        if let Some(outcome) = &decision.outcome {
            outcome.set_interim_condition(&mut self.status, self.now);
        }
        if !recorded.untrack.is_empty() {
            if self.planned_status.0 == self.status && snapshot.backoff != self.state.backoff {
                // An ignored failure does not change the status, but the write commits the back-off
                // record before the finalizer is removed.
                self.plan.push_status_write(&self.status, &snapshot.backoff, false);
            }
            self.planned_status.write_if_changed(
                &mut self.plan,
                &self.status,
                &snapshot.backoff,
                false,
            );
            self.recorded = true;
            let untracked: BTreeSet<&str> =
                recorded.untrack.iter().map(|pod| pod.uid.as_str()).collect();
            self.tally.flush(|uid| !untracked.contains(uid));
            self.tally.write(&mut self.status);
            self.plan.stages.push(Stage::RemoveFinalizers(recorded.untrack));
        }
        !recorded.limited
    }

    /// Plans the status write, Events and Pod creations.
    fn finish_plan(
        &mut self,
        snapshot: &JobSnapshot<'a>,
        decision: SyncDecision,
        all_counted: bool,
    ) {
        let is_drained = all_counted
            && self.tally.uncounted_len() == 0
            && self.live.terminating == 0
            && self.live.active == 0;
        let terminal = decision.outcome.filter(|_| is_drained);
        if let Some(outcome) = &terminal {
            outcome.finish(&mut self.status, self.now);
        }
        // Write before creating Pods only if something could be lost, or if creation was rejected
        // (by a quota, say) and the later write may never happen.
        let creates = !decision.creations.is_empty();
        let has_unsaved_changes = !self.recorded
            && status::without_derived_fields(&self.planned_status.0)
                != status::without_derived_fields(&self.status);
        if !creates || self.state.creation_rejected || has_unsaved_changes {
            self.planned_status.write_if_changed(
                &mut self.plan,
                &self.status,
                &snapshot.backoff,
                terminal.is_some(),
            );
        }
        if let Some(outcome) = &terminal {
            self.push_terminal_events(outcome);
        }
        if let Some((reason, message)) = decision.event {
            self.plan.push_event(false, reason, message);
        }
        if creates {
            self.live.active += decision.creations.len();
            self.plan.stages.push(Stage::CreatePods(decision.creations));
            self.update_live_counts();
            self.planned_status.write_if_changed(
                &mut self.plan,
                &self.status,
                &snapshot.backoff,
                false,
            );
        }
    }

    fn plan_deletions(&mut self, victims: &[PodSummary<'_>], uncounted: bool) {
        if victims.is_empty() {
            return;
        }
        self.live.active -= victims.len();
        self.live.ready -= victims.iter().filter(|summary| summary.ready).count();
        self.live.terminating += victims.len();
        self.plan
            .stages
            .push(Stage::DeletePods { pods: pod_summary::to_references(victims), uncounted });
    }

    fn update_live_counts(&mut self) {
        self.status.active = count::to_status_counter(self.live.active as i64);
        self.status.ready = Some(self.live.ready as i32);
        self.status.terminating = Some(self.live.terminating as i32);
    }

    fn push_terminal_events(&mut self, outcome: &JobOutcome) {
        match outcome {
            JobOutcome::Failure { reason, message } => self.plan.push_event(true, reason, message),
            JobOutcome::Success { .. } => {
                if self
                    .spec
                    .completions
                    .is_some_and(|completions| self.status.succeeded.unwrap_or(0) > completions)
                {
                    self.plan.push_event(
                        true,
                        "TooManySucceededPods",
                        "Too many succeeded pods running after completion count reached",
                    );
                }
                self.plan.push_event(false, "Completed", "Job completed");
            }
        }
    }
}
