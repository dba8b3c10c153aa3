//! Laws of CronJobs: a planned time runs once, `Forbid` and `Replace` never two at a time, the last planned time never goes back
//! (spec/jobs.md 7).
//!
//! In: CronJobs and their Jobs before and after a change. Out: the law that was broken. Never: the product's own schedule.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{
    Audit, CRON_JOBS, JOBS, Violation, broken,
    object::{controller, deleting, finished, number, text},
};

const PLANNED: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

impl Audit {
    /// A Job that a CronJob has just made.
    pub(super) fn child(&mut self, job: &Value) -> Result<(), Violation> {
        let Some(cron_job) = controller(job, "CronJob") else { return Ok(()) };
        let (name, planned) = (text(&job["metadata"]["name"]), text(&job["metadata"]["annotations"][PLANNED]));
        if !self.planned.insert((cron_job.to_owned(), planned.to_owned())) {
            return broken("a planned time runs once", format!("Job {name} is another one for {planned}"));
        }
        let Some(owner) = self.present(CRON_JOBS).find(|owner| text(&owner["metadata"]["uid"]) == cron_job) else { return Ok(()) };
        let policy = text(&owner["spec"]["concurrencyPolicy"]);
        let running = |other: &&Value| controller(other, "CronJob") == Some(cron_job) && !finished(other) && !deleting(other);
        if let Some(other) = self.present(JOBS).find(running).filter(|_| policy != "Allow") {
            return broken("no two at a time", format!("Job {name} began beside {} under {policy}", text(&other["metadata"]["name"])));
        }
        Ok(())
    }

    pub(super) fn cron_job(&self, before: Option<&Value>, after: Option<&Value>) -> Result<(), Violation> {
        let (Some(before), Some(after)) = (before, after) else { return Ok(()) };
        let last = |object: &Value| text(&object["status"]["lastScheduleTime"]).to_owned();
        if last(after) < last(before) {
            return broken("the last planned time never goes back", format!("from {} to {}", last(before), last(after)));
        }
        Ok(())
    }

    /// What a CronJob still has to clean up.
    pub(super) fn history(&self) -> Option<String> {
        let mut kept: BTreeMap<(&str, bool), i64> = BTreeMap::new();
        for job in self.present(JOBS).filter(|job| finished(job)) {
            if let Some(owner) = controller(job, "CronJob") {
                let well = super::object::condition(job, "Complete").is_some();
                *kept.entry((owner, well)).or_default() += 1;
            }
        }
        for owner in self.present(CRON_JOBS) {
            let (uid, name) = (text(&owner["metadata"]["uid"]), text(&owner["metadata"]["name"]));
            for (well, limit) in [(true, "successfulJobsHistoryLimit"), (false, "failedJobsHistoryLimit")] {
                let (kept, limit) = (kept.get(&(uid, well)).copied().unwrap_or(0), number(&owner["spec"][limit]));
                if kept > limit {
                    return Some(format!("CronJob {name} keeps {kept} finished Jobs (well: {well}) of {limit}"));
                }
            }
            if owner["status"]["active"].as_array().is_some_and(|active| !active.is_empty()) {
                return Some(format!("CronJob {name} still lists {}", owner["status"]["active"]));
            }
        }
        None
    }
}
