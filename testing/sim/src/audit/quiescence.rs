//! Invariants at quiescence: once faults have stopped, every Job finishes and its counters are
//! correct.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{
    Audit, JOBS, PODS, Violation,
    batches::has_batches,
    fail_invariant,
    job::is_externally_managed,
    job_policies::{awaits_webhook, select_ttl},
    object::{
        as_i64, as_str, is_deleting, is_finished, is_indexed, is_terminal, is_tracked,
        owner_job_uid,
    },
    pod::CountAs,
};

impl Audit {
    /// Describes some outstanding work, or returns `None` at quiescence.
    pub fn describe_pending_work(&self) -> Option<String> {
        for job in self.list(JOBS) {
            let name = as_str(&job["metadata"]["name"]);
            if is_deleting(job) {
                return Some(format!(
                    "Job {name} is being deleted: {}",
                    job["metadata"]["finalizers"]
                ));
            }
            if is_externally_managed(job) {
                continue;
            }
            if is_finished(job) && awaits_webhook(job) {
                return Some(format!("Job {name} is waiting for its webhook or notice"));
            }
            if is_finished(job) && select_ttl(job).is_some() {
                return Some(format!("Job {name} is waiting for its TTL to expire"));
            }
            if !is_finished(job) {
                return Some(format!(
                    "Job {name} has not finished: {} {}",
                    job["spec"]["parallelism"], job["status"]
                ));
            }
        }
        let jobs: BTreeSet<&str> =
            self.list(JOBS).map(|job| as_str(&job["metadata"]["uid"])).collect();
        for pod in self.list(PODS) {
            let name = as_str(&pod["metadata"]["name"]);
            if is_tracked(pod) {
                return Some(format!(
                    "Pod {name} still has the tracking finalizer ({})",
                    as_str(&pod["status"]["phase"])
                ));
            }
            if is_deleting(pod) {
                return Some(format!("Pod {name} is being deleted"));
            }
            // An ownerless Pod need not finish: with OnFailure it may restart forever.
            if !is_terminal(pod) && owner_job_uid(pod).is_some() {
                return Some(format!("Pod {name} has not finished"));
            }
            if owner_job_uid(pod).is_some_and(|job| !jobs.contains(job)) {
                return Some(format!("Pod {name} has outlived its Job"));
            }
        }
        self.describe_pending_cron_job_cleanup().or_else(|| self.describe_pending_rollout())
    }

    /// Checks Job counters against Pod outcomes, and the runtime's container IDs against the stored
    /// Pods.
    ///
    /// # Errors
    ///
    /// Returns the first violated invariant.
    pub fn check_final_state(
        &self,
        starts: &[String],
        running: &[String],
    ) -> Result<(), Violation> {
        for (uid, job) in &self.jobs {
            // Items are checked on every write.
            let counts_items = self.find_job(uid).is_some_and(has_batches);
            if counts_items || !job.finished || job.was_deleting || !job.present {
                continue;
            }
            let mut succeeded = 0;
            let mut failed = 0;
            let mut optional = 0;
            for (_, count_as) in
                self.pods.values().flat_map(|pod| &pod.count_as).filter(|(job, _)| job == uid)
            {
                match count_as {
                    CountAs::Succeeded => succeeded += 1,
                    CountAs::Failed => failed += 1,
                    CountAs::Optional => optional += 1,
                    CountAs::Ignored | CountAs::IfRecordedLater | CountAs::IfJobFails => {}
                }
            }
            let is_in_range =
                |counter: i64, expected: i64| counter >= expected && counter <= expected + optional;
            // Successes of Indexed Jobs are checked per index on every write.
            let by_index = self.find_job(uid).is_some_and(is_indexed);
            if !(by_index || is_in_range(job.succeeded, succeeded))
                || !is_in_range(job.failed, failed)
            {
                return fail_invariant(
                    "counters match Pod outcomes",
                    format!(
                        "Job {}: succeeded {} failed {}, expected {succeeded} and {failed} (plus \
                         up to {optional})",
                        job.name, job.succeeded, job.failed
                    ),
                );
            }
        }
        let mut seen = BTreeMap::new();
        for id in starts {
            if seen.insert(id, ()).is_some() {
                return fail_invariant("no attempt starts twice", id.clone());
            }
        }
        let alive: BTreeSet<&str> = self
            .list(PODS)
            .filter(|pod| !is_terminal(pod))
            .map(|pod| as_str(&pod["metadata"]["uid"]))
            .collect();
        for id in running {
            if !alive.iter().any(|uid| !uid.is_empty() && id.starts_with(uid)) {
                return fail_invariant("nothing runs without a Pod", id.clone());
            }
        }
        for job in self.list(JOBS) {
            let live = self.count_active_pods(job);
            if live != as_i64(&job["status"]["active"]) {
                return fail_invariant(
                    "status.active is accurate at quiescence",
                    format!("Job {}", as_str(&job["metadata"]["name"])),
                );
            }
        }
        Ok(())
    }

    /// Returns one line per Job for a failure report.
    pub fn summarize_jobs(&self) -> Vec<String> {
        self.list(JOBS)
            .map(|job: &Value| format!("{} {}", as_str(&job["metadata"]["name"]), job["status"]))
            .collect()
    }
}
