//! Laws of Jobs: every Pod is counted once, counters never fall, an end is an end.
//!
//! In: a Job before and after a change. Out: the law that was broken. Never: the product's own arithmetic.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde_json::Value;

use super::{
    Audit, Violation, broken,
    object::{condition, controller, deleting, finished, indexed, number, text, texts},
    policy,
};

#[derive(Debug, Clone, Default)]
pub struct JobRecord {
    pub name: String,
    pub most_parallel: i64,
    /// The smallest `spec.completions` there ever was.
    pub fewest_completions: i64,
    /// Uids ever in `uncountedTerminatedPods`, and whether as succeeded.
    pub noted: BTreeMap<String, bool>,
    /// Uids that have left the lists.
    pub counted: BTreeSet<String>,
    pub present: bool,
    pub was_deleting: bool,
    pub finished: bool,
    pub succeeded: i64,
    pub failed: i64,
}

const LISTS: [(&str, bool); 2] = [("succeeded", true), ("failed", false)];

impl Audit {
    pub(super) fn job(&mut self, before: Option<&Value>, after: Option<&Value>) -> Result<(), Violation> {
        let Some(newest) = after.or(before) else { return Ok(()) };
        let uid = text(&newest["metadata"]["uid"]).to_owned();
        let name = text(&newest["metadata"]["name"]).to_owned();
        let record = self.jobs.entry(uid.clone()).or_default();
        record.name = name;
        record.present = after.is_some();
        let Some(after) = after else { return Ok(()) };
        let (parallelism, completions) = (after["spec"]["parallelism"].as_i64().unwrap_or(1), number(&after["spec"]["completions"]));
        record.most_parallel = record.most_parallel.max(parallelism);
        record.fewest_completions = if before.is_none() { completions } else { record.fewest_completions.min(completions) };
        record.was_deleting |= deleting(after);
        record.finished |= finished(after);
        record.succeeded = number(&after["status"]["succeeded"]);
        record.failed = number(&after["status"]["failed"]);
        if before.is_none() {
            self.child(after)?;
        }
        let nothing = Value::Null;
        let before = before.unwrap_or(&nothing);
        if foreign(after) && after["status"].as_object().is_some_and(|status| !status.is_empty()) {
            return broken("Jobs of other managers are left alone", format!("{}: {}", after["metadata"]["name"], after["status"]));
        }
        self.deletion(before, after)?;
        self.counters(&uid, before, after)?;
        self.index_lists(&uid, before, after)?;
        ends(before, after)
    }

    /// Nobody but its user, or the end of its TTL, deletes a Job (CronJobs have Jobs of their own).
    fn deletion(&self, before: &Value, after: &Value) -> Result<(), Violation> {
        let name = text(&after["metadata"]["name"]);
        if !deleting(after) || deleting(before) || self.was_asked(name) || controller(after, "CronJob").is_some() {
            return Ok(());
        }
        let ttl = after["spec"]["ttlSecondsAfterFinished"].as_i64();
        let ended = condition(after, "Complete").or_else(|| condition(after, "Failed")).map(|ended| text(&ended["lastTransitionTime"]));
        let time = |text: &str| text.parse::<Timestamp>().map(Timestamp::as_second).ok();
        // Two seconds after the creation, whose timestamp is rounded down (spec/jobs.md 6).
        let visible_until = |ended: i64| time(text(&after["metadata"]["creationTimestamp"])).map_or(0, |created| created.min(ended) + 3);
        let due = ended.and_then(time).zip(ttl).map(|(ended, ttl)| (ended + ttl).max(visible_until(ended)));
        match (due, time(text(&after["metadata"]["deletionTimestamp"]))) {
            (Some(due), Some(deleted)) if deleted >= due => Ok(()),
            _ => broken("a Job is deleted only by its user or its TTL", format!("Job {name}: due at {due:?}")),
        }
    }

    /// A uid enters one list once, leaves it when its Pod has lost the finalizer, and raises the counter by exactly one.
    fn counters(&mut self, job: &str, before: &Value, after: &Value) -> Result<(), Violation> {
        let name = text(&after["metadata"]["name"]).to_owned();
        let failing = condition(after, "FailureTarget").is_some();
        let only_terminal = policy::only_terminal(after);
        for (list, succeeded) in LISTS {
            let uncounted = |object: &Value| texts(&object["status"]["uncountedTerminatedPods"][list]);
            let (old, new) = (uncounted(before), uncounted(after));
            let listed = after["status"]["uncountedTerminatedPods"][list].as_array().map_or(0, Vec::len);
            if listed != new.len() {
                return broken("a Pod is counted once", format!("Job {name}: a uid is twice in uncounted {list}"));
            }
            for uid in new.difference(&old) {
                let record = self.jobs.entry(job.to_owned()).or_default();
                if let Some(as_succeeded) = record.noted.insert(uid.clone(), succeeded) {
                    return broken(
                        "a Pod is counted once",
                        format!("Job {name}: Pod {uid} is noted as {list}, and was noted before (succeeded: {as_succeeded})"),
                    );
                }
                let Some(pod) = self.pods.get_mut(uid).filter(|pod| pod.job.as_deref() == Some(job)) else {
                    return broken("only own Pods are counted", format!("Job {name}: {uid} in {list}"));
                };
                let fits = match pod.phase.as_str() {
                    // Decided on when it still ran, it may have succeeded meanwhile (upstream's race too).
                    "Succeeded" => succeeded || failing || pod.was_deleting,
                    "Failed" => !succeeded,
                    // The policy may have changed since; that it waited too long would show at rest.
                    _ => !succeeded && (!pod.present || failing || (pod.was_deleting && !only_terminal)),
                };
                if !fits {
                    return broken(
                        "a Pod is counted for what it is",
                        format!("Job {name}: Pod {} ({}) is noted as {list}", pod.name, pod.phase),
                    );
                }
                pod.mark_noted(job, succeeded, failing);
            }
            let mut left = 0;
            for uid in old.difference(&new) {
                left += 1;
                // One that somebody took from the Job meanwhile is not its concern any more (upstream looks at the Job's own Pods too).
                if self.pods.get(uid).is_some_and(|pod| pod.present && pod.tracked && pod.controlled) {
                    return broken("counters rise after the finalizer is gone", format!("Job {name}: Pod {uid} is still tracked"));
                }
                self.jobs.entry(job.to_owned()).or_default().counted.insert(uid.clone());
            }
            let rise = number(&after["status"][list]) - number(&before["status"][list]);
            if succeeded && indexed(after) {
                // Its successes are counted by index (`index_lists`).
                continue;
            }
            if rise != left {
                return broken("counters rise by what leaves the lists", format!("Job {name}: {list} rose by {rise}, {left} uids left"));
            }
        }
        Ok(())
    }
}

/// Conditions, completion time, and what must not change after the end.
fn ends(before: &Value, after: &Value) -> Result<(), Violation> {
    let name = text(&after["metadata"]["name"]);
    let has = |object: &Value, kind: &str| condition(object, kind).is_some();
    let (complete, failed) = (has(after, "Complete"), has(after, "Failed"));
    if complete && failed {
        return broken("a Job ends one way", format!("Job {name} is Complete and Failed"));
    }
    for kind in ["Complete", "Failed", "SuccessCriteriaMet", "FailureTarget"] {
        if has(before, kind) && !has(after, kind) {
            return broken("terminal conditions are permanent", format!("Job {name} lost {kind}"));
        }
    }
    for (terminal, interim) in [("Complete", "SuccessCriteriaMet"), ("Failed", "FailureTarget")] {
        if has(after, terminal) && !has(after, interim) {
            return broken("the interim condition comes first", format!("Job {name} is {terminal} without {interim}"));
        }
    }
    if complete != after["status"]["completionTime"].is_string() {
        return broken("completionTime exactly when Complete", format!("Job {name}"));
    }
    for time in ["startTime", "completionTime"] {
        let (was, is) = (&before["status"][time], &after["status"][time]);
        if was.is_string() && was != is && !(time == "startTime" && after["spec"]["suspend"] == true) {
            return broken("times of a Job stay", format!("Job {name}: {time} went from {was} to {is}"));
        }
    }
    enough(before, after)?;
    if !(complete || failed) {
        return Ok(());
    }
    let status = &after["status"];
    for number_ in ["active", "terminating"] {
        if number(&status[number_]) != 0 {
            return broken("a finished Job has no Pods under way", format!("Job {name}: {number_} is {}", status[number_]));
        }
    }
    if LISTS.iter().any(|(list, _)| !texts(&status["uncountedTerminatedPods"][list]).is_empty()) {
        return broken("a finished Job has counted everything", format!("Job {name}"));
    }
    if finished(before) {
        for counter in ["succeeded", "failed"] {
            if before["status"][counter] != status[counter] {
                return broken("counters of a finished Job stay", format!("Job {name}: {counter}"));
            }
        }
    }
    let reason = condition(after, "Failed").map_or("", |failed| text(&failed["reason"]));
    if failed && !REASONS.contains(&reason) {
        return broken("Failed has a reason", format!("Job {name}: {reason:?}"));
    }
    Ok(())
}

/// Success by number is decided when there are enough: with the interim condition, which stays although an elastic Job may grow until its
/// end.
fn enough(before: &Value, after: &Value) -> Result<(), Violation> {
    let (name, status) = (text(&after["metadata"]["name"]), &after["status"]);
    let new = |kind: &str| condition(after, kind).filter(|_| condition(before, kind).is_none());
    let by_number = |condition: &Value| text(&condition["reason"]) != "SuccessPolicy";
    let wanted = after["spec"]["completions"].as_i64().unwrap_or(1);
    let succeeded = number(&status["succeeded"]);
    if new("SuccessCriteriaMet").is_some_and(by_number) {
        let noted = texts(&status["uncountedTerminatedPods"]["succeeded"]).len() as i64;
        if succeeded + noted < wanted {
            return broken("success means enough successes", format!("Job {name}: {succeeded} and {noted} of {wanted}"));
        }
    }
    if new("Complete").is_some_and(by_number) && !indexed(after) && succeeded < wanted {
        return broken("Complete means enough successes", format!("Job {name}: {succeeded} of {wanted}"));
    }
    Ok(())
}

/// Why a Job may fail (spec/jobs.md 3.2).
const REASONS: [&str; 5] = ["BackoffLimitExceeded", "DeadlineExceeded", "PodFailurePolicy", "FailedIndexes", "MaxFailedIndexesExceeded"];

/// Another controller manages this Job.
pub(super) fn foreign(job: &Value) -> bool {
    job["spec"]["managedBy"].as_str().is_some_and(|manager| manager != "kubernetes.io/job-controller")
}
