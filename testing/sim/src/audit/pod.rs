//! Laws of Pods: terminal phases are final, no Pod is freed before it is counted, no more run than the Job allows.
//!
//! In: a Pod before and after a change. Out: the law that was broken; what each Pod has to count for. Never: the product's own notion of
//! these.

use serde_json::Value;

use super::{
    Audit, Violation, broken,
    job::foreign,
    object::{condition, deleting, finished, index, indexed, indexes, owner, phase, terminal, text, tracked},
    policy,
};

/// What a Pod has to count for, decided when its tracking finalizer goes (spec/jobs.md 4.10).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Counts {
    Succeeded,
    Failed,
    /// Either is right: its Job was going away, or had enough already.
    Perhaps,
    /// Taken from its Job before it was noted. It counts only if a sync that still saw it as the
    /// Job's Pod notes it afterwards (spec/jobs.md 4.12).
    IfNotedLater,
    /// Taken from its Job while it was active. Its own outcome never counts; only a sync that
    /// fails the Job, and with it all active Pods, may still note it.
    IfJobFails,
    No,
}

#[derive(Debug, Clone, Default)]
pub struct PodRecord {
    pub name: String,
    /// The Job that controls it, or did last.
    pub job: Option<String>,
    /// A Job controls it now.
    pub controlled: bool,
    pub index: Option<i64>,
    pub phase: String,
    pub tracked: bool,
    pub was_deleting: bool,
    pub present: bool,
    /// For each Job that freed it: an orphan may be adopted by another one.
    pub counts: Vec<(String, Counts)>,
}

impl PodRecord {
    /// Resolves [`Counts::IfNotedLater`] and [`Counts::IfJobFails`] when `job` notes this Pod.
    pub(super) fn mark_noted(&mut self, job: &str, succeeded: bool, job_is_failing: bool) {
        let Some((_, counts)) = self.counts.iter_mut().rfind(|(by, _)| by == job) else { return };
        *counts = match *counts {
            Counts::IfNotedLater if succeeded => Counts::Succeeded,
            Counts::IfNotedLater => Counts::Failed,
            Counts::IfJobFails if job_is_failing && !succeeded => Counts::Failed,
            unchanged => unchanged,
        };
    }
}

impl Audit {
    pub(super) fn pod(&mut self, before: Option<&Value>, after: Option<&Value>) -> Result<(), Violation> {
        let Some(newest) = after.or(before) else { return Ok(()) };
        let uid = text(&newest["metadata"]["uid"]).to_owned();
        if let (Some(before), Some(after)) = (before, after)
            && before["metadata"]["uid"] != after["metadata"]["uid"]
        {
            return broken("a name changes hands only through a deletion", uid);
        }
        if let Some(before) = before
            && let Some(after) = after
        {
            if terminal(before) && phase(before) != phase(after) {
                return broken(
                    "terminal phases are final",
                    format!("Pod {} went from {} to {}", text(&after["metadata"]["name"]), phase(before), phase(after)),
                );
            }
            if deleting(before) && !deleting(after) {
                return broken("a deletion is not taken back", text(&after["metadata"]["name"]));
            }
        }
        if after.is_some() && before.is_none() && self.pods.contains_key(&uid) {
            return broken("uids are unique", uid);
        }
        let freed = before.is_some_and(tracked) && !after.is_some_and(tracked);
        let released = before.is_some_and(|before| owner(before).is_some()) && after.is_some_and(|after| owner(after).is_none());
        let counts = if freed { self.counts_for(&uid, after.unwrap_or(newest), released)? } else { None };
        if before.is_some_and(|before| !tracked(before)) && after.is_some_and(tracked) {
            self.adopted_again(&uid, newest);
        }
        let record = self.pods.entry(uid).or_default();
        record.name = text(&newest["metadata"]["name"]).to_owned();
        record.job = owner(newest).map(str::to_owned).or_else(|| record.job.take());
        record.controlled = owner(newest).is_some();
        record.index = index(newest);
        record.phase = phase(newest).to_owned();
        record.was_deleting |= deleting(newest);
        record.tracked = after.is_some_and(tracked);
        record.present = after.is_some();
        record.counts.extend(counts);
        let job = record.job.clone();
        if before.is_none()
            && let Some(job) = job
        {
            self.active_bound(&job)?;
        }
        Ok(())
    }

    /// One that its Job adopts again, after somebody took its owner away, counts again (spec/jobs.md 4.4): nobody knows that it did before.
    /// Unless it is noted still: then it is freed a second time, and counts once.
    fn adopted_again(&mut self, uid: &str, pod: &Value) {
        let Some((name, job)) = owner(pod).and_then(|name| Some((name, self.jobs.get_mut(name)?))) else { return };
        if job.counted.remove(uid) {
            job.noted.remove(uid);
        } else if let Some(record) = self.pods.get_mut(uid) {
            record.counts.retain(|(by, _)| by != name);
        }
    }

    /// What a Pod that is freed now has to count for; one that has ended must have been noted before. `released`: the same write let it go.
    fn counts_for(&self, uid: &str, pod: &Value, released: bool) -> Result<Option<(String, Counts)>, Violation> {
        let job = owner(pod).or_else(|| self.pods.get(uid).and_then(|record| record.job.as_deref()));
        let Some((job_uid, job)) = job.and_then(|uid| Some((uid, self.present_job(uid)?))) else { return Ok(None) };
        let record = self.jobs.get(job_uid);
        let noted = record.and_then(|record| record.noted.get(uid));
        if released || !selects(job, pod) {
            // Let go, which may be the same write as the last of its deletion. What was noted before may count.
            let counts = match noted {
                Some(_) => Counts::Perhaps,
                None if terminal(pod) || deleting(pod) => Counts::IfNotedLater,
                None => Counts::IfJobFails,
            };
            return Ok(Some((job_uid.to_owned(), counts)));
        }
        let as_failed = noted == Some(&false);
        if finished(job) {
            let counts = if noted.is_some() { Counts::Perhaps } else { Counts::No };
            return Ok(Some((job_uid.to_owned(), counts)));
        }
        if deleting(job) {
            return Ok(Some((job_uid.to_owned(), Counts::Perhaps)));
        }
        let failing = condition(job, "FailureTarget").is_some();
        let early = condition(job, "SuccessCriteriaMet").is_some();
        // Of an index that the Job has not, or had not for a while.
        let beyond = indexed(job) && index(pod).is_none_or(|index| record.is_none_or(|record| index >= record.fewest_completions));
        let exempt = beyond || policy::ignored(job, pod);
        let by_index = |list: &str| index(pod).is_some_and(|index| indexes(&job["status"][list]).contains(&index));
        // Whether it left its mark before it was freed, and what for.
        let counts = match phase(pod) {
            // It may have succeeded after its Job, or its deletion, was decided on (see `counters`).
            _ if as_failed => Some(Counts::Failed),
            // Of a Job that has enough, what is left just loses its finalizer (4.10.2), and may have succeeded since that was decided.
            "Succeeded" if early && deleting(pod) => Some(Counts::Perhaps),
            // What a failing Job stops while a disruption excuses it counts for nothing, also when it succeeds after that was decided.
            "Succeeded" if failing && deleting(pod) && exempt => Some(Counts::Perhaps),
            "Succeeded" if indexed(job) => (beyond || by_index("completedIndexes") || by_index("failedIndexes")).then_some(Counts::Perhaps),
            "Succeeded" => noted.map(|_| Counts::Succeeded),
            "Failed" if early => Some(Counts::Perhaps),
            "Failed" => exempt.then_some(Counts::No),
            _ if early => Some(Counts::Perhaps),
            _ if deleting(pod) || failing => exempt.then_some(Counts::No),
            // Taken away before its end because fewer are wanted.
            _ => Some(Counts::No),
        };
        // Somebody has taken its owner away, and no Job adopts a Pod that is being deleted (4.12).
        let is_nobodys = owner(pod).is_none() && deleting(pod);
        match counts.or(is_nobodys.then_some(Counts::IfNotedLater)) {
            Some(counts) => Ok(Some((job_uid.to_owned(), counts))),
            None => {
                let name = text(&pod["metadata"]["name"]);
                broken("a Pod is noted before it is freed", format!("Pod {name} {uid} ({}) lost its finalizer", phase(pod)))
            }
        }
    }

    /// Pods that run for a Job are never more than it allows, except where an answer was lost.
    fn active_bound(&self, job: &str) -> Result<(), Violation> {
        let (Some(record), Some(stored)) = (self.jobs.get(job), self.present_job(job)) else { return Ok(()) };
        if foreign(stored) {
            return broken("Jobs of other managers are left alone", format!("Job {} got a Pod", record.name));
        }
        // A selector of its own may find any number of Pods.
        if stored["spec"]["manualSelector"] == true {
            return Ok(());
        }
        let own = self.pods.values().filter(|pod| pod.job.as_deref() == Some(job) && pod.controlled && pod.present);
        let waits = policy::only_terminal(stored);
        let active = own.filter(|pod| (waits || !pod.was_deleting) && pod.phase != "Succeeded" && pod.phase != "Failed").count();
        let allowed = record.most_parallel + self.surplus;
        if active as i64 > allowed {
            return broken(
                "active Pods are at most parallelism",
                format!("Job {} has {active} active Pods, parallelism was at most {allowed}", record.name),
            );
        }
        Ok(())
    }

    /// Active Pods of a Job as the store has them.
    pub(super) fn active(&self, job: &Value) -> i64 {
        let uid = text(&job["metadata"]["uid"]);
        let pods = self.present(super::PODS).filter(|pod| owner(pod) == Some(uid) && !terminal(pod) && !deleting(pod));
        i64::try_from(pods.count()).unwrap_or(i64::MAX)
    }
}

/// Whether the Pod has the labels by which the Job finds its Pods.
fn selects(job: &Value, pod: &Value) -> bool {
    let wanted = job["spec"]["selector"]["matchLabels"].as_object();
    wanted.into_iter().flatten().all(|(label, value)| pod["metadata"]["labels"][label] == *value)
}
