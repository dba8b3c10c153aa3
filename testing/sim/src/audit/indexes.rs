//! Laws of Indexed Jobs: one counted success per index, by a Pod that has succeeded; what is given up stays so (spec/jobs.md 4.9.1, 4.9.2).
//!
//! In: a Job before and after a change. Out: the law that was broken. Never: the product's own sets of indexes.

use serde_json::Value;

use super::{
    Audit, Violation, broken,
    object::{indexed, indexes, number, text},
};

impl Audit {
    pub(super) fn index_lists(&self, job: &str, before: &Value, after: &Value) -> Result<(), Violation> {
        let name = text(&after["metadata"]["name"]);
        let lists = |object: &Value| (indexes(&object["status"]["completedIndexes"]), indexes(&object["status"]["failedIndexes"]));
        let ((was_completed, was_failed), (completed, failed)) = (lists(before), lists(after));
        if !indexed(after) {
            return if completed.is_empty() && failed.is_empty() { Ok(()) } else { broken("only Indexed Jobs have indexes", name) };
        }
        if before["status"] == after["status"] {
            return Ok(());
        }
        let limit = number(&after["spec"]["completions"]);
        if !completed.is_disjoint(&failed) {
            return broken("an index is completed or failed", format!("Job {name}: {completed:?} and {failed:?}"));
        }
        let succeeded = number(&after["status"]["succeeded"]);
        if succeeded != completed.len() as i64 {
            return broken("one counted success per index", format!("Job {name}: succeeded {succeeded}, completed {completed:?}"));
        }
        // The controller may not have seen the latest size, so all sizes that the Job had are good reasons.
        let smallest = self.jobs.get(job).map_or(limit, |record| record.fewest_completions);
        if let Some(lost) = was_completed.difference(&completed).chain(was_failed.difference(&failed)).find(|index| **index < smallest) {
            return broken("what was reached stays", format!("Job {name} forgot index {lost}"));
        }
        for index in completed.difference(&was_completed) {
            let own = self.pods.values().filter(|pod| pod.job.as_deref() == Some(job) && pod.index == Some(*index));
            if !own.into_iter().any(|pod| pod.phase == "Succeeded") {
                return broken("an index is completed by a Pod that succeeded", format!("Job {name}: index {index}"));
            }
        }
        for index in failed.difference(&was_failed) {
            let own = self.pods.values().filter(|pod| pod.job.as_deref() == Some(job) && pod.index == Some(*index));
            if !own.into_iter().any(|pod| pod.phase == "Failed" || pod.was_deleting || !pod.present) {
                return broken("an index is given up for a Pod that failed", format!("Job {name}: index {index}"));
            }
        }
        Ok(())
    }
}
