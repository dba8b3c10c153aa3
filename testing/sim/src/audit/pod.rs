//! Pod invariants: terminal phases are final, a Pod is recorded in its Job's status before its
//! finalizer is removed, and parallelism is respected.

use serde_json::Value;

use super::{
    Audit, Violation,
    batches::{count_slots, is_batch_pod},
    fail_invariant,
    job::is_externally_managed,
    job_policies::is_oom_retry,
    object::{
        as_str, completion_index, find_true_condition, is_deleting, is_finished, is_indexed,
        is_terminal, is_tracked, owner_job_uid, parse_indexes, phase,
    },
    policy,
};

/// How a Pod must be counted, decided when its tracking finalizer is removed (spec/jobs.md 4.10).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CountAs {
    Succeeded,
    Failed,
    /// May or may not be counted: its Job was being deleted or had enough successes.
    Optional,
    /// Detached from its Job before it was recorded. It counts only if a sync that still saw it as
    /// the Job's Pod records it afterwards (spec/jobs.md 4.12).
    IfRecordedLater,
    /// Detached from its Job while active. Its own outcome never counts, but a sync that fails the
    /// Job and all its active Pods may still record it.
    IfJobFails,
    /// Must not be counted.
    Ignored,
}

/// The audited history of one Pod.
#[derive(Debug, Clone, Default)]
pub struct PodRecord {
    pub name: String,
    /// The UID of the current or most recent controlling Job.
    pub job: Option<String>,
    /// Whether a Job currently controls the Pod.
    pub controlled: bool,
    /// The completion index, for a Pod of an Indexed Job.
    pub index: Option<i64>,
    /// The store revision at which the Pod was created.
    pub created: u64,
    pub phase: String,
    /// How much of its Job's parallelism it takes.
    pub slots: i64,
    /// Whether the Pod has the tracking finalizer.
    pub tracked: bool,
    /// Whether the Pod has ever had a deletion timestamp.
    pub was_deleting: bool,
    /// Whether the Pod still exists in the store.
    pub present: bool,
    /// One entry per Job that removed its finalizer, since another Job may adopt an orphan.
    pub count_as: Vec<(String, CountAs)>,
}

impl PodRecord {
    /// Resolves [`CountAs::IfRecordedLater`] and [`CountAs::IfJobFails`] when `job` records this
    /// Pod.
    pub(super) fn mark_recorded(&mut self, job: &str, succeeded: bool, job_is_failing: bool) {
        let Some((_, count_as)) = self.count_as.iter_mut().rfind(|(owner_uid, _)| owner_uid == job)
        else {
            return;
        };
        *count_as = match *count_as {
            CountAs::IfRecordedLater if succeeded => CountAs::Succeeded,
            CountAs::IfRecordedLater => CountAs::Failed,
            CountAs::IfJobFails if job_is_failing && !succeeded => CountAs::Failed,
            unchanged => unchanged,
        };
    }
}

impl Audit {
    pub(super) fn check_pod(
        &mut self,
        before: Option<&Value>,
        after: Option<&Value>,
    ) -> Result<(), Violation> {
        let Some(newest) = after.or(before) else { return Ok(()) };
        let uid = as_str(&newest["metadata"]["uid"]).to_owned();
        if let (Some(before), Some(after)) = (before, after)
            && before["metadata"]["uid"] != after["metadata"]["uid"]
        {
            return fail_invariant("a Pod's UID never changes", uid);
        }
        if let Some(before) = before
            && let Some(after) = after
        {
            if is_terminal(before) && phase(before) != phase(after) {
                return fail_invariant(
                    "terminal phases are final",
                    format!(
                        "Pod {} went from {} to {}",
                        as_str(&after["metadata"]["name"]),
                        phase(before),
                        phase(after)
                    ),
                );
            }
            if is_deleting(before) && !is_deleting(after) {
                return fail_invariant(
                    "deletion is irreversible",
                    as_str(&after["metadata"]["name"]),
                );
            }
        }
        if after.is_some() && before.is_none() && self.pods.contains_key(&uid) {
            return fail_invariant("uids are unique", uid);
        }
        self.check_pod_policies(newest, before.is_none())?;
        let finalizer_removed = before.is_some_and(is_tracked) && !after.is_some_and(is_tracked);
        let released = before.is_some_and(|before| owner_job_uid(before).is_some())
            && after.is_some_and(|after| owner_job_uid(after).is_none());
        let count_as = if finalizer_removed && !is_batch_pod(newest) {
            self.classify_pod(&uid, after.unwrap_or(newest), released)?
        } else {
            None
        };
        if before.is_some_and(|before| !is_tracked(before)) && after.is_some_and(is_tracked) {
            self.handle_readoption(&uid, newest);
        }
        let record = self.pods.entry(uid).or_default();
        record.name = as_str(&newest["metadata"]["name"]).to_owned();
        record.job = owner_job_uid(newest).map(str::to_owned).or_else(|| record.job.take());
        if before.is_none() {
            record.created = self.revision;
        }
        record.controlled = owner_job_uid(newest).is_some();
        record.index = completion_index(newest);
        record.slots = count_slots(newest);
        record.phase = phase(newest).to_owned();
        record.was_deleting |= is_deleting(newest);
        record.tracked = after.is_some_and(is_tracked);
        record.present = after.is_some();
        record.count_as.extend(count_as);
        let job = record.job.clone();
        if before.is_none()
            && let Some(job) = job
        {
            self.check_parallelism(&job)?;
            self.check_pod_extensions(&job, newest)?;
        }
        Ok(())
    }

    /// Handles a Pod that its Job adopts again after the owner reference was removed. The Job
    /// cannot know that it already counted the Pod, so it counts again (spec/jobs.md 4.4). A Pod
    /// that is still in an uncounted list counts only once.
    fn handle_readoption(&mut self, uid: &str, pod: &Value) {
        let Some((job_uid, job)) =
            owner_job_uid(pod).and_then(|job_uid| Some((job_uid, self.jobs.get_mut(job_uid)?)))
        else {
            return;
        };
        if job.counted.remove(uid) {
            job.recorded.remove(uid);
        } else if let Some(record) = self.pods.get_mut(uid) {
            record.count_as.retain(|(owner_uid, _)| owner_uid != job_uid);
        }
    }

    /// Decides how a Pod whose finalizer was just removed must be counted. A finished Pod must
    /// already be recorded. `released` means that the same write removed its owner.
    fn classify_pod(
        &self,
        uid: &str,
        pod: &Value,
        released: bool,
    ) -> Result<Option<(String, CountAs)>, Violation> {
        let job = owner_job_uid(pod)
            .or_else(|| self.pods.get(uid).and_then(|record| record.job.as_deref()));
        let Some((job_uid, job)) = job.and_then(|uid| Some((uid, self.find_job(uid)?))) else {
            return Ok(None);
        };
        let record = self.jobs.get(job_uid);
        let recorded = record.and_then(|record| record.recorded.get(uid));
        if released || !selects(job, pod) {
            // The Pod was released, possibly by the write that completed its deletion. It may count
            // if it was already recorded.
            let count_as = match recorded {
                Some(_) => CountAs::Optional,
                None if is_terminal(pod) || is_deleting(pod) => CountAs::IfRecordedLater,
                None => CountAs::IfJobFails,
            };
            return Ok(Some((job_uid.to_owned(), count_as)));
        }
        let as_failed = recorded == Some(&false);
        if is_finished(job) {
            let count_as = if recorded.is_some() { CountAs::Optional } else { CountAs::Ignored };
            return Ok(Some((job_uid.to_owned(), count_as)));
        }
        if is_deleting(job) {
            return Ok(Some((job_uid.to_owned(), CountAs::Optional)));
        }
        let failing = find_true_condition(job, "FailureTarget").is_some();
        let criteria_met = find_true_condition(job, "SuccessCriteriaMet").is_some();
        // The index is, or once was, outside the Job's completions.
        let out_of_range = is_indexed(job)
            && completion_index(pod)
                .is_none_or(|index| record.is_none_or(|record| index >= record.min_completions));
        let exempt = out_of_range
            || policy::is_failure_ignored(job, pod)
            || is_oom_retry(job, pod)
            || policy::is_interrupted(pod)
            || policy::is_gang_released(pod);
        let is_gang_stopping = policy::disrupts_all(job)
            && (failing || find_true_condition(job, "piecework.dev/GangStopping").is_some());
        let is_index_listed = |list: &str| {
            completion_index(pod)
                .is_some_and(|index| parse_indexes(&job["status"][list]).contains(&index))
        };
        let has_completed_index = || {
            completion_index(pod).is_some_and(|index| self.ledger.has_succeeded(uid, index))
                && is_index_listed("completedIndexes")
        };
        // `None` means that the Pod should have been recorded but was not.
        let count_as = match phase(pod) {
            // It may have succeeded after the controller counted it as failed (see
            // `check_counters`).
            _ if as_failed => Some(CountAs::Failed),
            // A gang that stops as a whole counts only the failure that was recorded.
            _ if is_gang_stopping => Some(CountAs::Ignored),
            // Once the success criteria are met, remaining Pods only lose their finalizer (4.10.2),
            // even if they have since succeeded.
            "Succeeded" if criteria_met && is_deleting(pod) => Some(CountAs::Optional),
            // An exempt Pod that a failing Job deletes need not count, even if it succeeds
            // afterwards.
            "Succeeded" if failing && is_deleting(pod) && exempt => Some(CountAs::Optional),
            // The controller may have dismissed it while it was still terminating.
            "Succeeded" if policy::is_gang_released(pod) => Some(CountAs::Optional),
            "Succeeded" if is_indexed(job) => (out_of_range
                || is_index_listed("completedIndexes")
                || is_index_listed("failedIndexes"))
            .then_some(CountAs::Optional),
            "Succeeded" => recorded.map(|_| CountAs::Succeeded),
            // Only its record shows the success (see `check_counters`).
            "Failed" if recorded == Some(&true) => Some(CountAs::Succeeded),
            "Failed" if has_completed_index() => Some(CountAs::Ignored),
            "Failed" if criteria_met => Some(CountAs::Optional),
            "Failed" => exempt.then_some(CountAs::Ignored),
            _ if criteria_met => Some(CountAs::Optional),
            _ if is_deleting(pod) || failing => exempt.then_some(CountAs::Ignored),
            // Removed before finishing because the Job scaled down.
            _ => Some(CountAs::Ignored),
        };
        // The owner reference was removed, and no Job adopts a terminating Pod (4.12).
        let is_unadoptable = owner_job_uid(pod).is_none() && is_deleting(pod);
        match count_as.or(is_unadoptable.then_some(CountAs::IfRecordedLater)) {
            Some(count_as) => Ok(Some((job_uid.to_owned(), count_as))),
            None => {
                let name = as_str(&pod["metadata"]["name"]);
                fail_invariant(
                    "a Pod is recorded before finalizer removal",
                    format!("Pod {name} {uid} ({}) lost its finalizer", phase(pod)),
                )
            }
        }
    }

    /// Checks that a Job's active Pods do not exceed its parallelism, allowing for lost responses.
    fn check_parallelism(&self, job: &str) -> Result<(), Violation> {
        let (Some(record), Some(stored)) = (self.jobs.get(job), self.find_job(job)) else {
            return Ok(());
        };
        if is_externally_managed(stored) {
            return fail_invariant(
                "externally managed Jobs are not reconciled",
                format!("Job {} got a Pod", record.name),
            );
        }
        // A manual selector may match any number of Pods.
        if stored["spec"]["manualSelector"] == true {
            return Ok(());
        }
        let owned = self
            .pods
            .values()
            .filter(|pod| pod.job.as_deref() == Some(job) && pod.controlled && pod.present);
        let includes_terminating = policy::counts_only_terminal_pods(stored);
        // A Pod whose creation was hidden can have had all slots.
        let is_pinned = stored["spec"]["template"]["spec"]["nodeSelector"].is_object();
        let hidden_slots = if is_pinned { record.max_parallelism } else { 1 };
        let active: i64 = owned
            .filter(|pod| {
                (includes_terminating || !pod.was_deleting)
                    && pod.phase != "Succeeded"
                    && pod.phase != "Failed"
            })
            .map(|pod| pod.slots)
            .sum();
        let allowed = record.max_parallelism + self.allowed_extra_pods * hidden_slots;
        if active > allowed {
            return fail_invariant(
                "active Pods are at most parallelism",
                format!(
                    "Job {} has {active} active Pods, parallelism was at most {allowed}",
                    record.name
                ),
            );
        }
        Ok(())
    }

    /// Counts the slots of a Job's active Pods in the store.
    pub(super) fn count_active_pods(&self, job: &Value) -> i64 {
        let uid = as_str(&job["metadata"]["uid"]);
        let pods = self.list(super::PODS).filter(|pod| {
            owner_job_uid(pod) == Some(uid) && !is_terminal(pod) && !is_deleting(pod)
        });
        pods.map(count_slots).sum()
    }
}

/// Returns whether the Job's selector matches the Pod.
pub(super) fn selects(job: &Value, pod: &Value) -> bool {
    let match_labels = job["spec"]["selector"]["matchLabels"].as_object();
    match_labels
        .into_iter()
        .flatten()
        .all(|(label, value)| pod["metadata"]["labels"][label] == *value)
}
