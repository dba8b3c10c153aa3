//! Plans one sync of a gang with the disruption mode `all`, until it succeeds (ADR 0059).
//!
//! The Pods with the tracking finalizer are the gang's members. One status write records both that
//! they must stop and the one failure that counts. No Pod is created until none of them is left.

use k8s_openapi::api::core::v1::Pod;
use piecework_api::{
    gang::{FINISHING_CONDITION, STOPPING_CONDITION},
    pod::condition,
};
use piecework_batch_api::attempts::{is_command, is_interrupted};

use super::{JobSync, SyncDecision};
use crate::{
    batch::{dependencies::Readiness, oom},
    job::{
        Plan, Stage, backoff, conditions,
        failure_policy::{self, FailureAction},
        outcome::{self, JobOutcome},
        pod_summary::{self, PodState, PodSummary},
        pods,
        snapshot::JobSnapshot,
        success_policy, suspend,
    },
    ownership,
};

impl<'a> JobSync<'a> {
    /// Returns whether the members have succeeded together, and can be counted as in any Job.
    pub(super) fn has_gang_succeeded(&self, snapshot: &JobSnapshot<'a>) -> bool {
        if let Some(outcome) = outcome::from_conditions(&self.status) {
            return matches!(outcome, JobOutcome::Success { .. });
        }
        let members = self.list_members();
        let meets_policy = snapshot.progress.as_ref().is_some_and(|progress| {
            success_policy::find_matching_rule(self.spec, progress).is_some()
        });
        let is_done = self.is_done(snapshot) && !members.iter().any(|member| member.failed);
        (meets_policy || is_done) && !self.is_stopping() && !members.iter().any(is_disrupted)
    }

    /// Completes and returns the plan.
    pub(super) fn run_gang(mut self, mut snapshot: JobSnapshot<'a>) -> Plan {
        let members = self.list_members();
        self.tally.flush(|uid| members.iter().any(|member| member.uid == uid));
        snapshot.backoff = self.state.backoff.clone();
        let mut decision = SyncDecision::default();
        // Other failures are consequences, so no policy applies to them.
        let mut judged = snapshot.active.clone();
        if let Some(failed) = self.detect_stop(&members) {
            if failure_policy::evaluate(self.spec, failed.pod) != FailureAction::Ignore {
                self.tally.uncounted_failed.push(failed.uid.to_owned());
            }
            snapshot.backoff =
                backoff::compute_next_record(&self.state.backoff, &[failed.pod], &[], self.now);
            decision.memory_events = oom::record_kills(&mut self, &snapshot);
            judged.push(failed);
        }
        if self.is_stopping() {
            snapshot.succeeded = 0;
        }
        let failures = self.tally.failed + self.tally.uncounted_failed.len() as i64;
        let decided = outcome::decide(self.spec, &self.status, &judged, failures, None, self.now);
        if let Some(outcome) = decided.or_else(|| self.decide_by_extensions(&snapshot)) {
            outcome.set_interim_condition(&mut self.status, self.now);
            decision.outcome = Some(outcome);
            self.stop_members(&snapshot, &members);
        } else if self.deleting {
            self.untrack_members(&members);
        } else if self.readiness == Readiness::Waiting {
            decision = self.wait_for_dependencies();
        } else if self.is_stopping() {
            decision.event = suspend::update(self.spec, &mut self.status, self.now);
            if let Some(deadline) = outcome::compute_deadline(self.spec, &self.status) {
                self.plan.requeue(deadline);
            }
            self.stop_members(&snapshot, &members);
        } else {
            if snapshot.succeeded > 0 {
                let status = &mut self.status;
                let now = self.now;
                let message = "Successes are counted once the whole gang has succeeded";
                conditions::set(
                    status,
                    FINISHING_CONDITION,
                    "True",
                    "MemberSucceeded",
                    message,
                    now,
                );
            }
            decision = self.continue_job(&snapshot);
        }
        self.tally.write(&mut self.status);
        self.update_live_counts();
        self.finish_plan(&snapshot, decision, true);
        self.plan
    }

    fn list_members(&self) -> Vec<PodSummary<'a>> {
        pod_summary::collect_sorted(self.owned.iter().copied().filter(PodSummary::is_tracked))
    }

    fn is_stopping(&self) -> bool {
        conditions::find_true(&self.status, STOPPING_CONDITION).is_some()
    }

    /// Sets [`STOPPING_CONDITION`] if a running gang cannot continue. Returns the member whose
    /// failure is the cause, if any.
    fn detect_stop(&mut self, members: &[PodSummary<'a>]) -> Option<PodSummary<'a>> {
        if self.deleting || self.is_stopping() || outcome::from_conditions(&self.status).is_some() {
            return None;
        }
        // Finish times have whole seconds.
        let first_failed = members.iter().filter(|member| member.failed).min_by_key(|member| {
            (pods::estimate_finish_time(member.pod), ownership::revision(&member.pod.metadata))
        });
        // The peers of a disrupted member usually fail, so a disruption takes precedence.
        let disrupted = members.iter().find(|member| is_disrupted(member));
        let (reason, message) = if let Some(member) = disrupted {
            let cause = find_disruption(member.pod).unwrap_or("deleted or lost");
            ("MemberDisrupted", format!("{} was interrupted ({cause})", describe(member)))
        } else if let Some(member) = first_failed {
            ("MemberFailed", format!("{} failed first", describe(member)))
        } else if suspend::is_suspended(self.spec) && !members.is_empty() {
            ("JobSuspended", "the Job was suspended".to_owned())
        } else {
            return None;
        };
        conditions::set(&mut self.status, STOPPING_CONDITION, "True", reason, &message, self.now);
        first_failed.copied().filter(|_| disrupted.is_none())
    }

    /// Stores the cause, deletes the active members, and untracks those that have ended.
    fn stop_members(&mut self, snapshot: &JobSnapshot<'a>, members: &[PodSummary<'a>]) {
        conditions::clear(&mut self.status, FINISHING_CONDITION, self.now);
        self.tally.write(&mut self.status);
        self.update_live_counts();
        self.planned_status.write_if_changed(
            &mut self.plan,
            &self.status,
            &snapshot.backoff,
            false,
        );
        self.plan_deletions(&pod_summary::collect_sorted(snapshot.active.iter().copied()), false);
        let mut ended = members.to_vec();
        ended.retain(|member| self.deleting || member.is_uncounted());
        self.untrack_members(&ended);
        if ended.len() == members.len() {
            conditions::clear(&mut self.status, STOPPING_CONDITION, self.now);
        }
    }

    fn untrack_members(&mut self, members: &[PodSummary<'a>]) {
        if !members.is_empty() {
            self.plan.stages.push(Stage::RemoveFinalizers(pod_summary::to_references(members)));
            self.tally.flush(|uid| members.iter().all(|member| member.uid != uid));
        }
    }
}

/// Returns whether a member was stopped from outside, even if it then exited with 0.
fn is_disrupted(member: &PodSummary<'_>) -> bool {
    let pod = member.pod;
    match member.state {
        PodState::Active => false,
        PodState::Terminating => true,
        _ if is_command(&pod.metadata) => is_interrupted(pod),
        // A rejection or node pressure can recur in every attempt, so it needs a limit.
        PodState::Failed
            if pods::was_rejected(pod) || find_disruption(pod) == Some("TerminationByKubelet") =>
        {
            false
        }
        PodState::Failed => pods::is_deleting(pod) || find_disruption(pod).is_some(),
        PodState::Succeeded => was_deleted_before_exit(pod) || find_disruption(pod).is_some(),
    }
}

fn was_deleted_before_exit(pod: &Pod) -> bool {
    let grace = pod.metadata.deletion_grace_period_seconds.unwrap_or(0);
    pod.metadata.deletion_timestamp.as_ref().is_some_and(|end| {
        end.0.as_second().saturating_sub(grace) <= pods::estimate_finish_time(pod).as_second()
    })
}

/// Returns the reason of the Pod's `DisruptionTarget` condition.
fn find_disruption(pod: &Pod) -> Option<&str> {
    let target = condition(pod, "DisruptionTarget").filter(|target| target.status == "True")?;
    Some(target.reason.as_deref().unwrap_or(&target.type_))
}

fn describe(member: &PodSummary<'_>) -> String {
    let name = member.pod.metadata.name.as_deref().unwrap_or_default();
    match member.index {
        Some(rank) => format!("rank {rank} (pod/{name})"),
        None => format!("pod/{name}"),
    }
}
