//! Job invariants: every Pod is counted once, counters never decrease, and terminal conditions are
//! final.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde_json::Value;

use super::{
    Audit, Violation,
    batches::{ItemResults, has_batches},
    fail_invariant,
    job_policies::{PolicyRecord, select_ttl},
    object::{
        as_i64, as_str, controller_uid, find_true_condition, is_deleting, is_finished, is_indexed,
        to_string_set,
    },
    policy,
};

/// The audited history of one Job.
#[derive(Debug, Clone, Default)]
pub struct JobRecord {
    pub name: String,
    /// The largest `spec.parallelism` ever observed.
    pub max_parallelism: i64,
    /// The smallest `spec.completions` ever observed.
    pub min_completions: i64,
    /// Every UID ever recorded in `uncountedTerminatedPods`, with `true` for succeeded.
    pub recorded: BTreeMap<String, bool>,
    /// UIDs that have been removed from `uncountedTerminatedPods`.
    pub counted: BTreeSet<String>,
    /// Whether the Job still exists in the store.
    pub present: bool,
    /// Whether the Job has ever had a deletion timestamp.
    pub was_deleting: bool,
    pub finished: bool,
    /// Whether the Job has the `Complete` condition.
    pub complete: bool,
    /// The store revision at which the Job was created.
    pub created: u64,
    /// The latest `status.succeeded`.
    pub succeeded: i64,
    /// The latest `status.failed`.
    pub failed: i64,
    /// The status with which it finished, unless it was deleted first.
    pub final_status: Option<Value>,
    pub policies: PolicyRecord,
    /// The results of all its batches.
    pub items: ItemResults,
}

/// The lists in `uncountedTerminatedPods`, with `true` for the one that holds succeeded Pods.
const UNCOUNTED_LISTS: [(&str, bool); 2] = [("succeeded", true), ("failed", false)];

impl Audit {
    pub(super) fn check_job(
        &mut self,
        before: Option<&Value>,
        after: Option<&Value>,
    ) -> Result<(), Violation> {
        let Some(newest) = after.or(before) else { return Ok(()) };
        let uid = as_str(&newest["metadata"]["uid"]).to_owned();
        let name = as_str(&newest["metadata"]["name"]).to_owned();
        let record = self.jobs.entry(uid.clone()).or_default();
        record.name = name;
        if before.is_none() {
            record.created = self.revision;
        }
        record.present = after.is_some();
        let Some(after) = after else { return Ok(()) };
        let parallelism = after["spec"]["parallelism"].as_i64().unwrap_or(1);
        let completions = as_i64(&after["spec"]["completions"]);
        record.max_parallelism = record.max_parallelism.max(parallelism);
        record.min_completions =
            if before.is_none() { completions } else { record.min_completions.min(completions) };
        record.was_deleting |= is_deleting(after);
        record.finished |= is_finished(after);
        if record.finished && !record.was_deleting {
            record.final_status = Some(after["status"].clone());
        }
        record.complete |= find_true_condition(after, "Complete").is_some();
        record.succeeded = as_i64(&after["status"]["succeeded"]);
        record.failed = as_i64(&after["status"]["failed"]);
        if before.is_none() {
            self.check_scheduled_job(after)?;
        }
        let null = Value::Null;
        let before = before.unwrap_or(&null);
        if is_externally_managed(after)
            && after["status"].as_object().is_some_and(|status| !status.is_empty())
        {
            return fail_invariant(
                "externally managed Jobs are not reconciled",
                format!("{}: {}", after["metadata"]["name"], after["status"]),
            );
        }
        self.check_deletion(before, after)?;
        self.check_job_policies(before, after)?;
        if has_batches(after) {
            self.check_item_counters(&uid, before, after)?;
        } else {
            self.check_counters(&uid, before, after)?;
        }
        self.check_index_lists(&uid, before, after)?;
        self.check_job_extensions(before, after)?;
        check_conditions(before, after)
    }

    /// Checks that a Job is deleted only by a user or by its TTL. Jobs owned by a CronJob or
    /// a Job are exempt.
    fn check_deletion(&self, before: &Value, after: &Value) -> Result<(), Violation> {
        let name = as_str(&after["metadata"]["name"]);
        if !is_deleting(after)
            || is_deleting(before)
            || self.is_deletion_expected(name)
            || controller_uid(after, "CronJob").or(controller_uid(after, "Job")).is_some()
        {
            return Ok(());
        }
        let ttl = select_ttl(after);
        let finished_at = find_true_condition(after, "Complete")
            .or_else(|| find_true_condition(after, "Failed"))
            .map(|finished_at| as_str(&finished_at["lastTransitionTime"]));
        let parse_seconds = |text: &str| text.parse::<Timestamp>().map(Timestamp::as_second).ok();
        // A Job stays visible for two seconds after creation, plus one because the timestamp is
        // truncated (spec/jobs.md 6).
        let visible_until = |finished_at: i64| {
            parse_seconds(as_str(&after["metadata"]["creationTimestamp"]))
                .map_or(0, |created| created.min(finished_at) + 3)
        };
        let expires_at = finished_at
            .and_then(parse_seconds)
            .zip(ttl)
            .map(|(finished_at, ttl)| (finished_at + ttl).max(visible_until(finished_at)));
        match (expires_at, parse_seconds(as_str(&after["metadata"]["deletionTimestamp"]))) {
            (Some(expires_at), Some(deleted)) if deleted >= expires_at => Ok(()),
            _ => fail_invariant(
                "a Job is deleted only by its user or its TTL",
                format!("Job {name}: due at {expires_at:?}"),
            ),
        }
    }

    /// Checks that a UID enters one uncounted list once, leaves it after the Pod's finalizer is
    /// removed, and then increments the counter by exactly one.
    fn check_counters(
        &mut self,
        job: &str,
        before: &Value,
        after: &Value,
    ) -> Result<(), Violation> {
        let name = as_str(&after["metadata"]["name"]).to_owned();
        let failing = find_true_condition(after, "FailureTarget").is_some();
        let only_terminal = policy::counts_only_terminal_pods(after);
        for (list, succeeded) in UNCOUNTED_LISTS {
            let uncounted =
                |object: &Value| to_string_set(&object["status"]["uncountedTerminatedPods"][list]);
            let old = uncounted(before);
            let new = uncounted(after);
            let listed =
                after["status"]["uncountedTerminatedPods"][list].as_array().map_or(0, Vec::len);
            if listed != new.len() {
                return fail_invariant(
                    "a Pod is counted once",
                    format!("Job {name}: duplicate UID in uncounted {list}"),
                );
            }
            for uid in new.difference(&old) {
                let record = self.jobs.entry(job.to_owned()).or_default();
                if let Some(as_succeeded) = record.recorded.insert(uid.clone(), succeeded) {
                    return fail_invariant(
                        "a Pod is counted once",
                        format!(
                            "Job {name}: Pod {uid} is recorded as {list} but was already recorded \
                             (succeeded: {as_succeeded})"
                        ),
                    );
                }
                let Some(pod) =
                    self.pods.get_mut(uid).filter(|pod| pod.job.as_deref() == Some(job))
                else {
                    return fail_invariant(
                        "only owned Pods are counted",
                        format!("Job {name}: {uid} in {list}"),
                    );
                };
                let is_valid = match pod.phase.as_str() {
                    // The Pod may have succeeded after the controller decided to count it as
                    // failed. Upstream has the same race.
                    "Succeeded" => succeeded || failing || pod.was_deleting,
                    // A command's Pod can be lost between its record and its status.
                    "Failed" => !succeeded || self.ledger.has_succeeded(uid, 0),
                    // The policy may have changed since. Counting too late is caught by the final
                    // checks.
                    _ => {
                        !succeeded
                            && (!pod.present || failing || (pod.was_deleting && !only_terminal))
                    }
                };
                if !is_valid {
                    return fail_invariant(
                        "a Pod is counted according to its phase",
                        format!(
                            "Job {name}: Pod {} ({}) is recorded as {list}",
                            pod.name, pod.phase
                        ),
                    );
                }
                pod.mark_recorded(job, succeeded, failing);
            }
            let mut removed = 0;
            for uid in old.difference(&new) {
                removed += 1;
                // Like upstream, ignore Pods that the Job no longer controls.
                if self
                    .pods
                    .get(uid)
                    .is_some_and(|pod| pod.present && pod.tracked && pod.controlled)
                {
                    return fail_invariant(
                        "counters increase after finalizer removal",
                        format!("Job {name}: Pod {uid} is still tracked"),
                    );
                }
                self.jobs.entry(job.to_owned()).or_default().counted.insert(uid.clone());
            }
            let increase = as_i64(&after["status"][list]) - as_i64(&before["status"][list]);
            if succeeded && is_indexed(after) {
                // Successes of Indexed Jobs are checked in `check_index_lists`.
                continue;
            }
            if increase != removed {
                return fail_invariant(
                    "counters increase by the UIDs removed",
                    format!(
                        "Job {name}: {list} increased by {increase}, {removed} UIDs were removed"
                    ),
                );
            }
        }
        Ok(())
    }
}

/// Checks conditions, timestamps and the fields that are frozen once a Job has finished.
fn check_conditions(before: &Value, after: &Value) -> Result<(), Violation> {
    let name = as_str(&after["metadata"]["name"]);
    let has_condition = |object: &Value, kind: &str| find_true_condition(object, kind).is_some();
    let complete = has_condition(after, "Complete");
    let failed = has_condition(after, "Failed");
    if complete && failed {
        return fail_invariant(
            "a Job has one terminal condition",
            format!("Job {name} is Complete and Failed"),
        );
    }
    for kind in ["Complete", "Failed", "SuccessCriteriaMet", "FailureTarget"] {
        if has_condition(before, kind) && !has_condition(after, kind) {
            return fail_invariant(
                "terminal conditions are permanent",
                format!("Job {name} lost {kind}"),
            );
        }
    }
    for (terminal, interim) in [("Complete", "SuccessCriteriaMet"), ("Failed", "FailureTarget")] {
        if has_condition(after, terminal) && !has_condition(after, interim) {
            return fail_invariant(
                "the interim condition comes first",
                format!("Job {name} is {terminal} without {interim}"),
            );
        }
    }
    if complete != after["status"]["completionTime"].is_string() {
        return fail_invariant("completionTime exactly when Complete", format!("Job {name}"));
    }
    for time in ["startTime", "completionTime"] {
        let old = &before["status"][time];
        let new = &after["status"][time];
        if old.is_string()
            && old != new
            && !(time == "startTime" && after["spec"]["suspend"] == true)
        {
            return fail_invariant(
                "Job timestamps do not change",
                format!("Job {name}: {time} went from {old} to {new}"),
            );
        }
    }
    check_success_count(before, after)?;
    if !(complete || failed) {
        return Ok(());
    }
    let status = &after["status"];
    for field in ["active", "terminating"] {
        if as_i64(&status[field]) != 0 {
            return fail_invariant(
                "a finished Job has no unfinished Pods",
                format!("Job {name}: {field} is {}", status[field]),
            );
        }
    }
    if UNCOUNTED_LISTS
        .iter()
        .any(|(list, _)| !to_string_set(&status["uncountedTerminatedPods"][list]).is_empty())
    {
        return fail_invariant("a finished Job has counted everything", format!("Job {name}"));
    }
    if is_finished(before) {
        for counter in ["succeeded", "failed"] {
            if before["status"][counter] != status[counter] {
                return fail_invariant(
                    "counters of a finished Job do not change",
                    format!("Job {name}: {counter}"),
                );
            }
        }
    }
    let reason =
        find_true_condition(after, "Failed").map_or("", |failed| as_str(&failed["reason"]));
    if failed && !FAILURE_REASONS.contains(&reason) {
        return fail_invariant("Failed has a reason", format!("Job {name}: {reason:?}"));
    }
    Ok(())
}

/// Checks that count-based success has enough successes when `SuccessCriteriaMet` is added. The
/// condition remains even if an elastic Job grows afterwards.
fn check_success_count(before: &Value, after: &Value) -> Result<(), Violation> {
    let name = as_str(&after["metadata"]["name"]);
    let status = &after["status"];
    let find_new_condition = |kind: &str| {
        find_true_condition(after, kind).filter(|_| find_true_condition(before, kind).is_none())
    };
    let is_count_based = |condition: &Value| as_str(&condition["reason"]) != "SuccessPolicy";
    let completions = after["spec"]["completions"].as_i64().unwrap_or(1);
    let succeeded = as_i64(&status["succeeded"]);
    if find_new_condition("SuccessCriteriaMet").is_some_and(is_count_based) {
        let recorded = to_string_set(&status["uncountedTerminatedPods"]["succeeded"]).len() as i64;
        if succeeded + recorded < completions {
            return fail_invariant(
                "SuccessCriteriaMet requires enough successes",
                format!("Job {name}: {succeeded} and {recorded} of {completions}"),
            );
        }
    }
    if find_new_condition("Complete").is_some_and(is_count_based)
        && !is_indexed(after)
        && succeeded < completions
    {
        return fail_invariant(
            "Complete requires enough successes",
            format!("Job {name}: {succeeded} of {completions}"),
        );
    }
    Ok(())
}

/// Valid reasons of the `Failed` condition (spec/jobs.md 3.2).
const FAILURE_REASONS: &[&str] = &[
    "BackoffLimitExceeded",
    "DeadlineExceeded",
    "StartDeadlineExceeded",
    "RunDeadlineExceeded",
    "PodFailurePolicy",
    "FailedIndexes",
    "MaxFailedIndexesExceeded",
    "Cancelled",
    "DependencyCycle",
    "DependencyFailed",
    "DependencyMissing",
    "InputsUnavailable",
];

/// Returns whether another controller manages the Job.
pub(super) fn is_externally_managed(job: &Value) -> bool {
    job["spec"]["managedBy"]
        .as_str()
        .is_some_and(|manager| manager != "kubernetes.io/job-controller")
}
