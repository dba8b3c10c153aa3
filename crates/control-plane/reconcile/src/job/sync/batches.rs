//! Plans one sync of a Job whose Pods run batches.
//!
//! Results are stored before a Pod loses its finalizer and before its items get another Pod. A Pod
//! that the controller deletes keeps its finalizer too, since it can still finish items.

use jiff::{SignedDuration, Timestamp};
use piecework_api::pod::node;
use piecework_batch_api::items::batch::{BatchSize, slots};

use super::{JobSync, SyncDecision};
use crate::{
    batch::{
        batches::{self, BatchBuilder, BatchPod, ItemLedger},
        dependencies::Readiness,
        retry_placement, steering,
    },
    job::{
        Plan, Stage, backoff, coalescing,
        conditions::{self, FAILURE_TARGET, SUCCESS_CRITERIA_MET, SUSPENDED},
        count::UNCOUNTED_LIMIT,
        indexed::IndexProgress,
        outcome::{self, JobOutcome},
        pod_summary::{self, PodState},
        pods, replacement, scaling,
        snapshot::JobSnapshot,
        suspend,
    },
};

/// Limits the memory that the assignments in one plan use.
const MAX_BATCHES_PER_SYNC: usize = 64;
/// How long a stopping Job waits for Pods that have reported all their items. Deleting them removes
/// their logs, but a container can forge its reports and keep running.
const FINISH_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);
const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";

impl<'a> JobSync<'a> {
    /// Completes and returns the plan. `stored` is the progress in the Job's status.
    pub(super) fn run_batches(mut self, stored: IndexProgress) -> Plan {
        let batches = self.read_batches();
        let ledger = self.count_items(stored, &batches);
        let holds_new_items = ledger.holds_new_items(self.spec, &batches);
        self.plan.stages.extend(steering::plan_annotations(self.job, &self, holds_new_items));
        let snapshot = JobSnapshot {
            succeeded: ledger.progress.completed.len(),
            backoff: self.state.backoff.clone(),
            ..JobSnapshot::default()
        };
        let decision = match self.decide_by_items(&snapshot, &ledger, &batches) {
            Some(outcome) => {
                outcome.set_interim_condition(&mut self.status, self.now);
                self.store_status();
                self.delete_surplus_batches(&ledger, &batches, 0);
                SyncDecision { outcome: Some(outcome), ..SyncDecision::default() }
            }
            None if self.readiness == Readiness::Waiting => self.wait_for_dependencies(),
            None if self.deleting => SyncDecision::default(),
            None => self.scale_batches(&ledger, &batches),
        };
        let all_counted = self.untrack_batches(&batches);
        if let Some(until) = self.progress_deferred_until(&decision) {
            self.plan.requeue(until);
        } else {
            self.update_live_counts();
            self.finish_plan(&snapshot, decision, all_counted);
        }
        self.plan
    }

    fn read_batches(&self) -> Vec<BatchPod<'a>> {
        let owned = self.owned.iter().copied();
        let relevant =
            owned.filter(|summary| summary.is_tracked() || !pods::has_terminated(summary.pod));
        pod_summary::collect_sorted(relevant)
            .into_iter()
            .map(|summary| BatchPod::read(summary, self.spec, &self.extensions, self.now))
            .collect()
    }

    /// Adds new results to the desired status.
    fn count_items(&mut self, stored: IndexProgress, batches: &[BatchPod<'a>]) -> ItemLedger {
        let settings = backoff::resolve_settings(self.job, &self.state.settings);
        let mut ledger = ItemLedger::read(stored, &self.status);
        self.tally.failed += ledger.record(batches, self.spec, &settings, self.now);
        self.tally.progress = Some(ledger.progress.clone());
        self.tally.write(&mut self.status);
        ledger.write_retries(&mut self.status, self.now);
        ledger
    }

    fn decide_by_items(
        &mut self,
        snapshot: &JobSnapshot<'a>,
        ledger: &ItemLedger,
        batches: &[BatchPod<'a>],
    ) -> Option<JobOutcome> {
        let failed = self.tally.failed;
        let progress = Some(&ledger.progress);
        let is_complete = self.readiness == Readiness::Ready
            && snapshot.succeeded >= i64::from(ledger.progress.limit);
        outcome::from_conditions(&self.status)
            .or_else(|| batches.iter().find_map(BatchPod::check_node_support))
            .or_else(|| outcome::decide(self.spec, &self.status, &[], failed, progress, self.now))
            .or_else(|| is_complete.then(JobOutcome::completions_reached))
            .or_else(|| self.decide_by_extensions(snapshot))
    }

    fn scale_batches(&mut self, ledger: &ItemLedger, batches: &[BatchPod<'a>]) -> SyncDecision {
        let event = suspend::update(self.spec, &mut self.status, self.now);
        let mut decision = SyncDecision { event, ..SyncDecision::default() };
        let deadline = outcome::compute_deadline(self.spec, &self.status);
        let next_retry = ledger.find_next_retry();
        let delay = self.find_creation_delay();
        for at in [deadline, next_retry, delay].into_iter().flatten() {
            self.plan.requeue(at);
        }
        let desired = match suspend::is_suspended(self.spec) {
            true => 0,
            false => usize::try_from(self.spec.parallelism.unwrap_or(1)).unwrap_or(0),
        };
        let spares_bound =
            steering::spares_bound_pods(self.job) && !suspend::is_suspended(self.spec);
        let bound = batches.iter().filter(|batch| {
            let is_working = batch.summary.state == PodState::Active && !batch.is_finishing();
            is_working && node(batch.summary.pod).is_some()
        });
        let bound = pod_summary::count_slots(bound.map(|batch| batch.summary));
        let is_held = self.state.quota_hold.is_some();
        let limit = if spares_bound { desired.max(bound) } else { desired };
        let limit = if is_held { limit.min(bound) } else { limit };
        let has_surplus = self.delete_surplus_batches(ledger, batches, limit);
        let waits_for_terminating = replacement::requires_terminal_phase(self.spec);
        let occupied = batches.iter().filter(|batch| {
            batch.summary.state == PodState::Active || (waits_for_terminating && !batch.has_ended)
        });
        let occupied = pod_summary::count_slots(occupied.map(|batch| batch.summary));
        let missing = desired.saturating_sub(occupied);
        // Items that share `backoffLimit` also share their back-off.
        let is_backing_off = next_retry.is_some() && self.spec.backoff_limit_per_index.is_none();
        if missing > 0 {
            self.report_quota_hold();
        }
        // Later items must not overtake those that a Pod is about to give back.
        let awaits_release = batches.iter().any(|batch| {
            let pod = batch.summary.pod;
            let lacks_slots = slots::count_usable(pod) < slots::count_assigned(pod);
            lacks_slots && !batch.has_ended && batch.remaining.len() > 1
        });
        if awaits_release {
            return decision;
        }
        if missing == 0 || has_surplus || is_backing_off || is_held || delay.is_some() {
            return decision;
        }
        let builder = BatchBuilder {
            max_slots: if self.shares_pods(batches) { slots::MAX_SLOTS } else { 1 },
            job: self.job,
            spec: self.spec,
            extensions: &self.extensions,
            inputs: &self.state.inputs,
            needed_chunk: &mut self.plan.needed_chunk,
        };
        // If more are missing, the new Pods trigger the next sync.
        let count = scaling::compute_batch_size(self.spec, missing.min(MAX_BATCHES_PER_SYNC));
        decision.creations = builder.build_pods(count, missing, ledger, batches);
        self.node_faults.mark_last_attempts(self.spec, &mut decision.creations);
        retry_placement::annotate(self.job, self.owned, &mut decision.creations);
        decision
    }

    /// Returns whether a new Pod may have several slots. The Pods of a Job that can use several
    /// nodes must be free to spread, and a fault is traced to its item by running each alone.
    fn shares_pods(&self, batches: &[BatchPod<'a>]) -> bool {
        let Some(template) = &self.spec.template.spec else { return false };
        let is_unchanged = |batch: &BatchPod<'a>| {
            let pod = batch.summary.pod;
            pod.spec.iter().all(|spec| slots::can_share_pod(&pod.metadata, spec))
        };
        self.extensions.batch == Some(BatchSize::Auto)
            && slots::can_share_pod(&self.job.metadata, template)
            && template.node_selector.iter().any(|labels| labels.contains_key(HOSTNAME_LABEL))
            && self.node_faults.is_empty()
            && batches.iter().all(is_unchanged)
    }

    /// Returns whether any Pod is deleted.
    fn delete_surplus_batches(
        &mut self,
        ledger: &ItemLedger,
        batches: &[BatchPod<'a>],
        limit: usize,
    ) -> bool {
        let deadline = self.find_finish_deadline();
        let keep_finishing = deadline.is_none_or(|at| at > self.now);
        if let Some(at) = deadline
            && keep_finishing
            && batches.iter().any(|batch| !batch.has_ended && batch.is_finishing())
        {
            self.plan.requeue(at);
        }
        let surplus = batches::select_surplus(batches, &ledger.progress, limit, keep_finishing);
        self.plan_deletions(&surplus, false);
        !surplus.is_empty()
    }

    /// Returns when [`FINISH_TIMEOUT`] expires, if the Job has an outcome or is suspended.
    fn find_finish_deadline(&self) -> Option<Timestamp> {
        let condition = [FAILURE_TARGET, SUCCESS_CRITERIA_MET, SUSPENDED]
            .into_iter()
            .find_map(|type_| conditions::find_true(&self.status, type_))?;
        condition.last_transition_time.as_ref()?.0.checked_add(FINISH_TIMEOUT).ok()
    }

    /// Removes the finalizer from Pods that have ended. Returns `false` if some are left.
    fn untrack_batches(&mut self, batches: &[BatchPod<'a>]) -> bool {
        let mut ended = Vec::new();
        for batch in batches {
            if batch.has_ended || self.deleting {
                ended.extend(batch.summary.is_tracked().then_some(batch.summary));
            } else if let Some(at) = batch.abandon_at {
                self.plan.requeue(at);
            }
        }
        let all_counted = ended.len() <= UNCOUNTED_LIMIT;
        ended.truncate(UNCOUNTED_LIMIT);
        if !ended.is_empty() {
            self.store_status();
            self.plan.stages.push(Stage::RemoveFinalizers(pod_summary::to_references(&ended)));
        }
        all_counted
    }

    fn store_status(&mut self) {
        self.update_live_counts();
        let backoff = &self.state.backoff;
        self.planned_status.write_if_changed(&mut self.plan, &self.status, backoff, false);
    }

    /// The progress of running Pods shares status writes, unless the sync has other work to do.
    fn progress_deferred_until(&self, decision: &SyncDecision) -> Option<Timestamp> {
        let is_only_progress = decision.outcome.is_none()
            && decision.creations.is_empty()
            && self.plan.stages.is_empty()
            && self.status.conditions == self.planned_status.0.conditions;
        coalescing::compute_period_end(self.state.written_at?, self.now)
            .filter(|_| is_only_progress)
    }
}
