//! Invariants of Indexed Jobs (spec/jobs.md 4.9.1, 4.9.2).
//!
//! Each index counts at most one success, backed by a succeeded Pod, and finished indexes stay
//! finished.

use serde_json::Value;

use super::{
    Audit, Violation,
    batches::has_batches,
    fail_invariant,
    object::{as_i64, as_str, is_indexed, parse_indexes},
};

impl Audit {
    pub(super) fn check_index_lists(
        &self,
        job: &str,
        before: &Value,
        after: &Value,
    ) -> Result<(), Violation> {
        let name = as_str(&after["metadata"]["name"]);
        let parse_lists = |object: &Value| {
            (
                parse_indexes(&object["status"]["completedIndexes"]),
                parse_indexes(&object["status"]["failedIndexes"]),
            )
        };
        let ((was_completed, was_failed), (completed, failed)) =
            (parse_lists(before), parse_lists(after));
        if !is_indexed(after) {
            return if completed.is_empty() && failed.is_empty() {
                Ok(())
            } else {
                fail_invariant("only Indexed Jobs have indexes", name)
            };
        }
        if before["status"] == after["status"] {
            return Ok(());
        }
        let completions = as_i64(&after["spec"]["completions"]);
        if !completed.is_disjoint(&failed) {
            return fail_invariant(
                "no index is both completed and failed",
                format!("Job {name}: {completed:?} and {failed:?}"),
            );
        }
        let succeeded = as_i64(&after["status"]["succeeded"]);
        if succeeded != completed.len() as i64 {
            return fail_invariant(
                "one counted success per index",
                format!("Job {name}: succeeded {succeeded}, completed {completed:?}"),
            );
        }
        // The controller may act on a stale spec, so any past `completions` value can justify
        // dropping an index.
        let min_completions =
            self.jobs.get(job).map_or(completions, |record| record.min_completions);
        if let Some(lost) = was_completed
            .difference(&completed)
            .chain(was_failed.difference(&failed))
            .find(|index| **index < min_completions)
        {
            return fail_invariant(
                "finished indexes stay finished",
                format!("Job {name} lost index {lost}"),
            );
        }
        if has_batches(after) {
            // `check_item_counters` matches these lists with the progress of the Pods.
            return Ok(());
        }
        for index in completed.difference(&was_completed) {
            let mut owned = self
                .pods
                .iter()
                .filter(|(_, pod)| pod.job.as_deref() == Some(job) && pod.index == Some(*index));
            // A command's Pod can be lost between its record and its status.
            let has_succeeded = owned.any(|(uid, pod)| {
                pod.phase == "Succeeded"
                    || (pod.phase == "Failed" && self.ledger.has_succeeded(uid, *index))
            });
            if !has_succeeded {
                return fail_invariant(
                    "an index is completed by a Pod that succeeded",
                    format!("Job {name}: index {index}"),
                );
            }
        }
        for index in failed.difference(&was_failed) {
            let owned = self
                .pods
                .values()
                .filter(|pod| pod.job.as_deref() == Some(job) && pod.index == Some(*index));
            if !owned
                .into_iter()
                .any(|pod| pod.phase == "Failed" || pod.was_deleting || !pod.present)
            {
                return fail_invariant(
                    "a failed index has a failed Pod",
                    format!("Job {name}: index {index}"),
                );
            }
        }
        Ok(())
    }
}
