//! The second half of a sync: counts finished Pods, and orders the status writes, Events and Pod
//! creations that follow from the decision.

use std::collections::BTreeSet;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::JobStatus;
use piecework_batch_api::{attempts::is_command, items::batch::slots};

use super::{JobSync, SyncDecision};
use crate::{
    batch::oom,
    job::{
        Stage, coalescing, count,
        outcome::{self, JobOutcome},
        pod_summary::{self, PodSummary},
        snapshot::JobSnapshot,
        status,
    },
    ownership,
};

impl<'a> JobSync<'a> {
    /// A status write can only be deferred if the sync does nothing but create Pods.
    pub(super) fn status_deferred_until(
        &self,
        snapshot: &JobSnapshot<'a>,
        decision: &SyncDecision,
    ) -> Option<Timestamp> {
        if decision.outcome.is_some()
            || decision.event.is_some()
            || self.deleting
            || self.status.conditions != self.planned_status.0.conditions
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

    /// Counts recorded Pods whose finalizer is gone, then newly finished ones (4.10). Returns
    /// `false` if the batch limit was reached.
    pub(super) fn count_finished_pods(
        &mut self,
        snapshot: &JobSnapshot<'a>,
        decision: &SyncDecision,
    ) -> bool {
        let is_tracked = |summary: &PodSummary<'_>| {
            !decision.surplus_uids.contains(summary.uid) && summary.is_tracked()
        };
        let recorded_uids = self.tally.uncounted_uids();
        let recorded_pods = self
            .owned
            .iter()
            .filter(|summary| recorded_uids.contains(summary.uid) && is_tracked(summary));
        let still_tracked: BTreeSet<&str> = recorded_pods.map(|summary| summary.uid).collect();
        self.tally.flush(|uid| still_tracked.contains(uid));
        if let (Some(stored), Some(progress)) = (self.tally.progress.as_mut(), &snapshot.progress) {
            stored.failed = progress.failed.clone();
        }
        // A finishing Job untracks all Pods. Otherwise only finished Pods are untracked, except
        // those whose failure count awaits a replacement (4.9.2).
        let candidates = if self.deleting || decision.outcome.is_some() {
            // A command can still end by itself, so it waits for its node's decision.
            let tracked = self.owned.iter().copied().filter(is_tracked);
            pod_summary::collect_sorted(tracked.filter(|summary| {
                self.deleting || summary.is_uncounted() || !is_command(&summary.pod.metadata)
            }))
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
        let is_stopping = outcome::from_conditions(&self.status).is_some();
        let outcome = decision.outcome.as_ref();
        let recorded =
            count::record_pods(&mut self.tally, &candidates, self.spec, outcome, is_stopping);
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
    pub(super) fn finish_plan(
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
        for message in &decision.memory_events {
            self.plan.push_event(false, oom::EVENT_REASON, message);
        }
        if let Some((reason, message)) = decision.event {
            self.plan.push_event(false, reason, message);
        }
        if creates {
            self.live.active += decision.creations.iter().map(slots::count_occupied).sum::<usize>();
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

    pub(super) fn update_live_counts(&mut self) {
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
