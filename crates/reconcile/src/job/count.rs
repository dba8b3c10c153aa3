//! Exactly-once counting with tracking finalizers (spec/jobs.md 4.10).
//!
//! In: the status and the Pods. Out: the status with UIDs noted, whose finalizers may go, and the status once they are gone. Never: counts
//! a Pod whose UID is not in the stored status.

use super::{
    failure_policy::{self, Verdict},
    indexed::Progress,
    outcome::Outcome,
    pod_summary::{Member, State},
    pods,
};
use crate::ownership::ObjectRef;
use k8s_openapi::api::batch::v1::{JobSpec, JobStatus, UncountedTerminatedPods};
use std::collections::BTreeSet;

/// Most UIDs held in `status.uncountedTerminatedPods` and indexes completed in one sync, together (spec/jobs.md appendix B).
pub const UNCOUNTED_LIMIT: usize = 500;

/// `status.uncountedTerminatedPods` and the counters it feeds.
#[derive(Debug, Clone, Default)]
pub struct Tally {
    pub succeeded: i64,
    pub failed: i64,
    pub uncounted_succeeded: Vec<String>,
    pub uncounted_failed: Vec<String>,
    /// Of an Indexed Job: `succeeded` follows from it.
    pub progress: Option<Progress>,
}

impl Tally {
    pub fn of(spec: &JobSpec, status: &JobStatus) -> Self {
        let lists = status.uncounted_terminated_pods.clone().unwrap_or_default();
        Tally {
            succeeded: i64::from(status.succeeded.unwrap_or(0)),
            failed: i64::from(status.failed.unwrap_or(0)),
            uncounted_succeeded: lists.succeeded.unwrap_or_default(),
            uncounted_failed: lists.failed.unwrap_or_default(),
            progress: Progress::stored(spec, status),
        }
    }

    /// The UIDs in either list.
    pub fn held(&self) -> BTreeSet<String> {
        self.uncounted_succeeded.iter().chain(&self.uncounted_failed).cloned().collect()
    }

    pub fn uncounted(&self) -> usize {
        self.uncounted_succeeded.len() + self.uncounted_failed.len()
    }

    /// Steps 1 and 6: a UID whose finalizer is gone is worth one count.
    pub fn flush(&mut self, has_finalizer: impl Fn(&str) -> bool) {
        let before = self.uncounted_succeeded.len();
        self.uncounted_succeeded.retain(|uid| has_finalizer(uid));
        self.succeeded += (before - self.uncounted_succeeded.len()) as i64;
        let before = self.uncounted_failed.len();
        self.uncounted_failed.retain(|uid| has_finalizer(uid));
        self.failed += (before - self.uncounted_failed.len()) as i64;
    }

    pub fn write(&self, status: &mut JobStatus) {
        if let Some(progress) = &self.progress {
            progress.write(status);
        }
        status.succeeded = counter(self.progress.as_ref().map_or(self.succeeded, |progress| progress.completed.len()));
        status.failed = counter(self.failed);
        status.uncounted_terminated_pods = Some(UncountedTerminatedPods {
            succeeded: (!self.uncounted_succeeded.is_empty()).then(|| self.uncounted_succeeded.clone()),
            failed: (!self.uncounted_failed.is_empty()).then(|| self.uncounted_failed.clone()),
        });
    }
}

/// A counter as the API prints it: zero is left out.
pub fn counter(value: i64) -> Option<i32> {
    i32::try_from(value).ok().filter(|value| *value != 0)
}

#[derive(Debug, Default)]
pub struct Noted {
    pub strip: Vec<ObjectRef>,
    /// The limit was reached; more are left for the next sync.
    pub limited: bool,
}

/// Step 2: notes UIDs and completed indexes of Pods whose finalizers may go in the tally, and says whose will.
pub fn note(tally: &mut Tally, free: &[Member<'_>], spec: &JobSpec, outcome: Option<&Outcome>) -> Noted {
    let failing = matches!(outcome, Some(Outcome::Failure { .. }));
    let early = outcome.is_some_and(Outcome::early);
    let held = tally.held();
    let mut completed = BTreeSet::new();
    let mut noted = Noted::default();
    for member in free {
        let (uid, pod) = (member.uid, member.pod);
        let full = tally.uncounted() + completed.len() >= UNCOUNTED_LIMIT;
        let entry = if held.contains(uid) {
            None
        } else if member.state == State::Succeeded {
            Some(Entry::Succeeded)
        } else {
            // Also of a Pod that still runs while its Job fails: a disruption that is to be ignored is not counted then either.
            let ignored = failure_policy::verdict(spec, pod) == Verdict::Ignore;
            // What an early success stops has not failed, also when a crash lets this sync see it stopping or stopped (4.9.4).
            let stopped = early && pods::deleting(pod);
            ((member.failed || failing) && !ignored && !stopped).then_some(Entry::Failed)
        };
        // Indexed: a Pod without a good index counts for nothing, and a success counts once per index.
        let adds = match (entry, &tally.progress, member.index) {
            (None, ..) | (_, Some(_), None) => None,
            (Some(Entry::Succeeded), Some(progress), Some(index)) => {
                (progress.open(index) && !completed.contains(&index)).then_some(Entry::Succeeded)
            }
            (entry, ..) => entry,
        };
        if adds.is_some() && full {
            noted.limited = true;
            continue;
        }
        match (adds, member.index) {
            (Some(Entry::Succeeded), Some(index)) => {
                completed.insert(index);
            }
            (Some(Entry::Succeeded), None) => tally.uncounted_succeeded.push(uid.to_owned()),
            (Some(Entry::Failed), _) => tally.uncounted_failed.push(uid.to_owned()),
            (None, _) => {}
        }
        noted.strip.push(ObjectRef::of(&pod.metadata));
    }
    if let Some(progress) = tally.progress.as_mut() {
        progress.completed = progress.completed.with(completed);
    }
    noted
}

#[derive(Debug, Clone, Copy)]
enum Entry {
    Succeeded,
    Failed,
}
