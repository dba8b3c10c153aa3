//! What one sync sees before it writes anything (spec/jobs.md 4.5).
//!
//! In: the Job's Pods, its status, what is known in memory. Out: the Pods by state, and the totals with what is new. Never: a decision.

use super::{
    backoff,
    failure_policy::{self, Verdict},
    index_set::IndexSet,
    indexed::{self, Progress},
    memory::BackoffRecord,
    outcome, per_index,
    pod_summary::{self, Member, State},
    pods,
    sync::Sync,
};
use crate::ownership;
use k8s_openapi::api::core::v1::Pod;
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Seen<'a> {
    pub active: Vec<Member<'a>>,
    pub terminating: Vec<Member<'a>>,
    /// UIDs that the status has noted already.
    pub held: BTreeSet<String>,
    /// Pods that have ended and still have the finalizer.
    pub uncounted: Vec<Member<'a>>,
    /// That of an Indexed Job, with what these Pods add.
    pub progress: Option<Progress>,
    pub succeeded: i64,
    /// Against the limit of retries.
    pub failed: i64,
    pub backoff: BackoffRecord,
    pub active_indexes: IndexSet,
    /// With a limit per index: the failed Pods whose count a replacement is to take over.
    pub waiting: Option<BTreeMap<i32, &'a Pod>>,
}

impl<'a> Seen<'a> {
    pub fn of(sync: &Sync<'a>) -> Self {
        let tally = &sync.tally;
        let in_state = |state| -> Vec<Member<'a>> { sync.mine.iter().copied().filter(|member| member.state == state).collect() };
        let (active, terminating) = (in_state(State::Active), in_state(State::Terminating));
        let held = tally.held();
        let uncounted = pod_summary::in_order(sync.mine.iter().copied().filter(Member::uncounted));
        let ending = outcome::decided(&sync.status).is_some();
        let progress = tally.progress.as_ref().map(|stored| stored.with_pods(sync.spec, &uncounted, &tally.uncounted_failed, ending));
        let fresh = uncounted.iter().filter(|member| !held.contains(member.uid) && (progress.is_none() || member.index.is_some()));
        // Such a success is noted by its index. Were it new for as long as its finalizer stays, it would end every delay.
        let is_noted = |member: &Member<'_>| {
            let stored = tally.progress.as_ref().zip(member.index);
            pods::succeeded(member.pod) && stored.is_some_and(|(stored, index)| stored.completed.contains(index))
        };
        let fresh = fresh.filter(|member| !is_noted(member));
        let (mut new_failed, new_succeeded): (Vec<&Pod>, Vec<&Pod>) = fresh.map(|member| member.pod).partition(|pod| !pods::succeeded(pod));
        let succeeded = match &progress {
            Some(progress) => progress.completed.len(),
            None => tally.succeeded + (new_succeeded.len() + tally.uncounted_succeeded.len()) as i64,
        };
        let ignored = new_failed.iter().filter(|pod| failure_policy::verdict(sync.spec, pod) == Verdict::Ignore);
        let ignored: BTreeSet<String> = ignored.map(|pod| ownership::uid(&pod.metadata).to_owned()).collect();
        let failed = tally.failed + (new_failed.len() - ignored.len() + tally.uncounted_failed.len()) as i64;
        let backoff = match sync.spec.backoff_limit_per_index {
            None => {
                new_failed.retain(|pod| !sync.known.backoff.ignored.contains(ownership::uid(&pod.metadata)));
                new_failed.retain(|pod| !failure_policy::is_ignored_disruption(sync.spec, pod));
                BackoffRecord { ignored, ..backoff::next(&sync.known.backoff, &new_failed, &new_succeeded, sync.now) }
            }
            // The Pods' annotations are the record (4.7.4).
            Some(_) => sync.known.backoff.clone(),
        };
        let active_indexes = indexed::indexes(&active);
        let waiting = match &progress {
            Some(progress) if sync.spec.backoff_limit_per_index.is_some() => {
                Some(per_index::waiting(progress, &uncounted, &active_indexes))
            }
            _ => None,
        };
        Seen { active, terminating, held, uncounted, progress, succeeded, failed, backoff, active_indexes, waiting }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Stage, test_cluster::World};

    #[test]
    fn an_ignored_failure_whose_finalizer_stays_is_one_failure() {
        let policy = serde_json::json!({"rules": [{"action": "Ignore", "onExitCodes": {"operator": "In", "values": [7]}}]});
        let mut world = World::job(|spec| spec.pod_failure_policy = serde_json::from_value(policy).ok());
        world.settle();
        world.end_all(7);
        for _ in 0..3 {
            world.observe_all();
            let plan = world.plan();
            world.apply(&plan, plan.stages.iter().take_while(|stage| !matches!(stage, Stage::RemoveFinalizers(_))).count());
        }
        assert_eq!(world.known.backoff.failures, 1);
    }

    #[test]
    fn a_success_whose_finalizer_stays_ends_no_later_delay() {
        let mut world =
            World::job(|spec| (spec.completions, spec.parallelism, spec.completion_mode) = (Some(2), Some(2), Some("Indexed".into())));
        world.settle();
        for (index, code) in [(0, 0), (1, 1)] {
            world.advance(1);
            world.end(&world.of_index(index)[0], code);
            // Somebody forbids to take finalizers away.
            for _ in 0..3 {
                world.observe_all();
                let plan = world.plan();
                assert!(!plan.stages.iter().any(|stage| matches!(stage, Stage::CreatePods(_))), "{plan:?}");
                world.apply(&plan, plan.stages.iter().take_while(|stage| !matches!(stage, Stage::RemoveFinalizers(_))).count());
            }
        }
    }
}
