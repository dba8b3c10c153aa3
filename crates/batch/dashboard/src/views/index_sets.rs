//! Groups the items of an Indexed Job by state.

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use piecework_api::pod::container_statuses;
use piecework_batch_api::items::{ItemIndexes, Position, batch::Progress};
use piecework_explain::JobSnapshot;
use piecework_reconcile::job::pods::{self, parse_pod_index};
use serde::Serialize;

use super::runs::EarlierItems;

/// Sets of item indexes, such as `0-9,17,20-80:10`, where `:10` is a step. All but `all` are
/// disjoint. Items in none of those have not started.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub struct IndexSets {
    all: String,
    succeeded: String,
    failed: String,
    running: String,
    retrying: String,
}

/// What Pods and the history say about items, beyond the Job's status.
#[derive(Default)]
pub struct ItemActivity {
    running: ItemIndexes,
    with_failures: ItemIndexes,
}

impl ItemActivity {
    /// Collects the items that are running or have failed attempts.
    pub fn new(snapshot: &JobSnapshot) -> Self {
        let all = ItemIndexes::from_job(&snapshot.job).unwrap_or_default();
        let find_item = |pod| match Progress::from_pod(pod) {
            Some(progress) => progress.running,
            None => all.nth(Position(parse_pod_index(pod, i32::MAX)?)),
        };
        let groups: Vec<ItemIndexes> =
            snapshot.failures.iter().filter_map(|group| group.all_indexes.parse().ok()).collect();
        // Lowering `completions` removes items.
        let failed = groups.iter().flat_map(ItemIndexes::iter).filter(|item| all.contains(*item));
        Self {
            running: snapshot
                .pods
                .iter()
                .filter(|pod| is_running(pod))
                .filter_map(find_item)
                .collect(),
            with_failures: failed.collect(),
        }
    }
}

fn is_running(pod: &Pod) -> bool {
    let mut states = container_statuses(pod).flat_map(|container| &container.state);
    pods::is_active(pod) && states.any(|state| state.running.is_some())
}

impl IndexSets {
    /// Returns `None` unless the Job is Indexed. Once it `has_ended`, items that would have been
    /// retried count as failed.
    pub fn new(
        job: &Job,
        activity: &ItemActivity,
        earlier: &EarlierItems,
        has_ended: bool,
    ) -> Option<Self> {
        let spec =
            job.spec.as_ref().filter(|spec| spec.completion_mode.as_deref() == Some("Indexed"))?;
        let all = ItemIndexes::from_job(job).unwrap_or_default();
        let status = job.status.clone().unwrap_or_default();
        let succeeded = select_items(&all, &status.completed_indexes.unwrap_or_default());
        let mut failed = select_items(&all, &status.failed_indexes.unwrap_or_default());
        let running = activity.running.difference(&succeeded).difference(&failed);
        let mut retrying =
            activity.with_failures.difference(&failed).difference(&succeeded).difference(&running);
        let is_final = spec.backoff_limit_per_index == Some(0) && spec.pod_failure_policy.is_none();
        if (has_ended || is_final) && !retrying.is_empty() {
            failed = failed.iter().chain(std::mem::take(&mut retrying).iter()).collect();
        }
        Some(Self {
            all: if earlier.all.is_empty() { all.to_string() } else { earlier.all.to_string() },
            succeeded: format_union(&succeeded, &earlier.succeeded),
            failed: format_union(&failed, &earlier.failed),
            running: running.to_string(),
            retrying: retrying.to_string(),
        })
    }
}

fn format_union(own: &ItemIndexes, earlier: &ItemIndexes) -> String {
    if earlier.is_empty() {
        return own.to_string();
    }
    own.iter().chain(earlier.iter()).collect::<ItemIndexes>().to_string()
}

/// Maps completion indexes to item indexes, without visiting each one if they are the same.
fn select_items(all: &ItemIndexes, completion_indexes: &str) -> ItemIndexes {
    if all.last() == all.len().checked_sub(1) {
        completion_indexes.parse().unwrap_or_default()
    } else {
        all.select(completion_indexes)
    }
}

#[cfg(test)]
mod tests {
    use piecework_batch_api::items::INDEXES_ANNOTATION;
    use serde_json::json;

    use super::*;

    fn build_job(items: &str, completed: &str) -> Job {
        let job = json!({
            "metadata": {"annotations": {INDEXES_ANNOTATION: items}},
            "spec": {"completionMode": "Indexed", "template": {}},
            "status": {"completedIndexes": completed},
        });
        piecework_jobs::object::requests::decode(&job).unwrap()
    }

    #[test]
    fn puts_each_item_in_one_set() {
        let job = build_job("10-50:10", "0");
        let activity = ItemActivity {
            running: [10, 20].into_iter().collect(),
            with_failures: [10, 20, 30].into_iter().collect(),
        };
        let sets = IndexSets::new(&job, &activity, &EarlierItems::default(), false).unwrap();
        assert_eq!(
            [sets.succeeded, sets.running, sets.retrying, sets.failed],
            ["10", "20", "30", ""]
        );
        let sets = IndexSets::new(&job, &activity, &EarlierItems::default(), true).unwrap();
        assert_eq!([sets.retrying, sets.failed], ["", "30"]);
    }

    #[test]
    fn keeps_large_ranges_compact() {
        let job = build_job("0-1999999999", "0-999999999");
        let sets =
            IndexSets::new(&job, &ItemActivity::default(), &EarlierItems::default(), true).unwrap();
        assert_eq!([sets.all, sets.succeeded], ["0-1999999999", "0-999999999"]);
    }
}
