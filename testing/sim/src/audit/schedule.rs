//! CronJob invariants (spec/jobs.md 7): a scheduled time runs once, `Forbid` and `Replace` prevent
//! concurrent Jobs, and `lastScheduleTime` never decreases.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{
    Audit, CRON_JOBS, JOBS, Violation, fail_invariant,
    object::{as_i64, as_str, controller_uid, is_deleting, is_finished},
};

const SCHEDULED_TIME_ANNOTATION: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

impl Audit {
    /// Checks a new Job if a CronJob owns it.
    pub(super) fn check_scheduled_job(&mut self, job: &Value) -> Result<(), Violation> {
        let Some(cron_job) = controller_uid(job, "CronJob") else { return Ok(()) };
        let name = as_str(&job["metadata"]["name"]);
        let scheduled_time = as_str(&job["metadata"]["annotations"][SCHEDULED_TIME_ANNOTATION]);
        if !self.scheduled_runs.insert((cron_job.to_owned(), scheduled_time.to_owned())) {
            return fail_invariant(
                "a scheduled time runs once",
                format!("Job {name} is a duplicate for {scheduled_time}"),
            );
        }
        let Some(owner) =
            self.list(CRON_JOBS).find(|owner| as_str(&owner["metadata"]["uid"]) == cron_job)
        else {
            return Ok(());
        };
        let policy = as_str(&owner["spec"]["concurrencyPolicy"]);
        let is_active_sibling = |other: &&Value| {
            controller_uid(other, "CronJob") == Some(cron_job)
                && !is_finished(other)
                && !is_deleting(other)
        };
        if let Some(other) = self.list(JOBS).find(is_active_sibling).filter(|_| policy != "Allow") {
            return fail_invariant(
                "concurrencyPolicy is respected",
                format!(
                    "Job {name} overlaps {} under {policy}",
                    as_str(&other["metadata"]["name"])
                ),
            );
        }
        Ok(())
    }

    pub(super) fn check_cron_job(
        &self,
        before: Option<&Value>,
        after: Option<&Value>,
    ) -> Result<(), Violation> {
        let (Some(before), Some(after)) = (before, after) else { return Ok(()) };
        let last_schedule_time =
            |object: &Value| as_str(&object["status"]["lastScheduleTime"]).to_owned();
        if last_schedule_time(after) < last_schedule_time(before) {
            return fail_invariant(
                "lastScheduleTime never decreases",
                format!("from {} to {}", last_schedule_time(before), last_schedule_time(after)),
            );
        }
        Ok(())
    }

    /// Describes any cleanup that a CronJob has yet to do.
    pub(super) fn describe_pending_cron_job_cleanup(&self) -> Option<String> {
        let mut kept: BTreeMap<(&str, bool), i64> = BTreeMap::new();
        for job in self.list(JOBS).filter(|job| is_finished(job)) {
            if let Some(owner) = controller_uid(job, "CronJob") {
                let succeeded = super::object::find_true_condition(job, "Complete").is_some();
                *kept.entry((owner, succeeded)).or_default() += 1;
            }
        }
        for owner in self.list(CRON_JOBS) {
            let uid = as_str(&owner["metadata"]["uid"]);
            let name = as_str(&owner["metadata"]["name"]);
            for (succeeded, limit) in
                [(true, "successfulJobsHistoryLimit"), (false, "failedJobsHistoryLimit")]
            {
                let kept = kept.get(&(uid, succeeded)).copied().unwrap_or(0);
                let limit = as_i64(&owner["spec"][limit]);
                if kept > limit {
                    return Some(format!(
                        "CronJob {name} keeps {kept} finished Jobs (succeeded: {succeeded}), \
                         limit {limit}"
                    ));
                }
            }
            if owner["status"]["active"].as_array().is_some_and(|active| !active.is_empty()) {
                return Some(format!("CronJob {name} still lists {}", owner["status"]["active"]));
            }
        }
        None
    }
}
