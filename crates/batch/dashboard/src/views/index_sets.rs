//! Groups the items of an Indexed sweep by the states that `piecework results` gives them.
//!
//! The status of a Job decides most items, however many there are. Rows are read only for the rest.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use piecework_api::pod::container_statuses;
use piecework_batch_api::{
    history::JobOutcome,
    items::{ItemIndexes, ItemOutcome, Position, batch::Progress, steering},
};
use piecework_explain::JobSnapshot;
use piecework_jobs::{
    object::fields::has_retries,
    results::source::Patience,
    sweep::{ItemList, Sweep},
};
use piecework_reconcile::job::pods::{self, parse_pod_index};
use serde::Serialize;

use super::job_ref::ResolvedJob;
use crate::{ApiError, Gateway, blocking::run_on_thread};

/// How many undecided items of a run are read. Items start in order, so the others have not.
const MAX_UNDECIDED_ROWS: usize = 20_000;

/// The `state` of an item in `piecework results`. Those that need attention come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub enum ItemState {
    Failed,
    Cancelled,
    Stopped,
    Running,
    Pending,
    NotStarted,
    Succeeded,
}

impl From<ItemOutcome> for ItemState {
    fn from(outcome: ItemOutcome) -> Self {
        match outcome {
            ItemOutcome::Succeeded => Self::Succeeded,
            ItemOutcome::Failed => Self::Failed,
            ItemOutcome::Pending => Self::Pending,
            ItemOutcome::Stopped => Self::Stopped,
            ItemOutcome::NotStarted => Self::NotStarted,
            ItemOutcome::Cancelled => Self::Cancelled,
        }
    }
}

/// Sets of the sweep's indexes, such as `0-9,17,20-80:10`, where `:10` is a step.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub struct IndexSets {
    all: String,
    /// Disjoint, and never empty.
    states: BTreeMap<ItemState, String>,
    /// The state of the items that are not in `states`.
    others: ItemState,
    /// Those of the others that wait for a retry.
    retrying: String,
}

/// Disjoint sets of items.
#[derive(Clone, Default)]
pub struct ItemStates(BTreeMap<ItemState, ItemIndexes>);

impl ItemStates {
    /// Returns what the status of a Job has decided, under its own indexes.
    fn from_status(job: &Job) -> Self {
        let all = ItemIndexes::from_job(job).unwrap_or_default();
        let positions = job.status.as_ref().and_then(|status| status.completed_indexes.as_deref());
        // Mapping completion indexes to items visits each one.
        let succeeded = match all.last() == all.len().checked_sub(1) {
            true => positions.unwrap_or_default().parse().unwrap_or_default(),
            false => ItemIndexes::completed(job),
        };
        let unsuccessful = ItemIndexes::failed(job);
        let failed = unsuccessful.difference(&steering::list_cancelled(&job.metadata));
        Self(BTreeMap::from([
            (ItemState::Succeeded, succeeded),
            (ItemState::Cancelled, unsuccessful.difference(&failed)),
            (ItemState::Failed, failed),
        ]))
    }

    fn contains(&self, index: u32) -> bool {
        self.0.values().any(|set| set.contains(index))
    }

    /// Adds the `indexes` that have no state yet.
    fn add(&mut self, state: ItemState, indexes: impl IntoIterator<Item = u32>) {
        let new = Vec::from_iter(indexes.into_iter().filter(|index| !self.contains(*index)));
        if !new.is_empty() {
            let set = self.0.entry(state).or_default();
            *set = set.iter().chain(new).collect();
        }
    }
}

/// Returns the states that the status of the newest run does not have: those of earlier runs, and
/// those that only attempts tell.
pub(super) async fn find_recorded_states(
    gateway: &Gateway,
    job: &ResolvedJob,
) -> Result<Arc<ItemStates>, ApiError> {
    let run = &job.run;
    // The Pods of a Job that exists tell what its status does not.
    let is_live = run.is_active() && run.exists;
    let is_evident = is_live || run.outcome == JobOutcome::Complete;
    let is_alone = run.continuation.count_other_items() == 0;
    if (is_evident && is_alone) || ItemIndexes::from_job(&run.job).is_none() {
        return Ok(Arc::default());
    }
    let key = format!("{}/{:?}", run.uid(), (!is_live).then(|| job.format_version()));
    let sweep = job.sweep.clone();
    let read = run_on_thread(async move || read_states(&sweep, is_live).await);
    gateway.caches.throttle().read_once(key, read).await
}

async fn read_states(sweep: &Sweep, skips_newest: bool) -> Result<ItemStates, ApiError> {
    let (all, mut parts) = sweep.read_parts().await?;
    let mut states = ItemStates::default();
    if sweep.newest.continuation.has_only_successes() {
        // These items have lost their records.
        let is_recorded = |index: &u32| parts.iter().any(|part| part.indexes.contains(*index));
        states.add(ItemState::Succeeded, all.iter().filter(|index| !is_recorded(index)));
    }
    parts.drain(..usize::from(skips_newest).min(parts.len()));
    for part in &mut parts {
        for (state, own) in ItemStates::from_status(&part.run.job).0 {
            states.add(state, part.select(&own).iter());
        }
        let undecided = part.indexes.iter().filter(|index| !states.contains(*index));
        *part = part.restrict(&undecided.take(MAX_UNDECIDED_ROWS).collect());
    }
    let mut rows = sweep.open_rows(&parts, Patience::None).await?;
    let mut found = BTreeMap::<ItemState, Vec<u32>>::new();
    let reading = async {
        for index in rows.list_indexes().iter() {
            if let Some((_, row)) = rows.read(index).await?.pop() {
                found.entry(row.outcome.into()).or_default().push(index);
            }
        }
        Ok::<_, ApiError>(())
    };
    let result = reading.await;
    rows.release().await;
    found.into_iter().for_each(|(state, indexes)| states.add(state, indexes));
    result.map(|()| states)
}

/// What Pods and the history say about the items of a run that is in progress.
#[derive(Default)]
pub struct ItemActivity {
    running: ItemIndexes,
    with_failures: ItemIndexes,
}

impl ItemActivity {
    /// Collects the items that are running or have failed attempts.
    pub fn new(snapshot: &JobSnapshot) -> Self {
        let all = ItemIndexes::from_job(&snapshot.job).unwrap_or_default();
        let find_items = |pod| match Progress::from_pod(pod) {
            Some(progress) => Vec::from_iter(progress.running.iter()),
            None => {
                Vec::from_iter(parse_pod_index(pod, i32::MAX).and_then(|at| all.nth(Position(at))))
            }
        };
        let groups: Vec<ItemIndexes> =
            snapshot.failures.iter().filter_map(|group| group.all_indexes.parse().ok()).collect();
        // Lowering `completions` removes items.
        let failed = groups.iter().flat_map(ItemIndexes::iter).filter(|item| all.contains(*item));
        let running = snapshot.pods.iter().filter(|pod| is_running(pod));
        Self {
            running: running.flat_map(find_items).collect(),
            with_failures: failed.filter(|_| has_retries(&snapshot.job)).collect(),
        }
    }
}

fn is_running(pod: &Pod) -> bool {
    let mut states = container_statuses(pod).flat_map(|container| &container.state);
    pods::is_active(pod) && states.any(|state| state.running.is_some())
}

impl IndexSets {
    /// Returns `None` unless the newest run of `job` is Indexed.
    pub(super) fn from_run(
        job: &ResolvedJob,
        recorded: &ItemStates,
        activity: &ItemActivity,
    ) -> Option<Self> {
        ItemIndexes::from_job(&job.run.job)?;
        let all = ItemList::from_run(&job.run).indexes;
        Some(Self::new(&all, &job.run.job, recorded, job.run.is_active().then_some(activity)))
    }

    /// `activity` is `None` once the Job has ended.
    fn new(
        all: &ItemIndexes,
        job: &Job,
        recorded: &ItemStates,
        activity: Option<&ItemActivity>,
    ) -> Self {
        let mut states = ItemStates::from_status(job);
        recorded.0.iter().for_each(|(state, set)| states.add(*state, set.iter()));
        states.add(ItemState::Running, activity.iter().flat_map(|live| live.running.iter()));
        let others = if activity.is_some() { ItemState::Pending } else { ItemState::NotStarted };
        states.0.retain(|state, set| *state != others && !set.is_empty());
        let failures = activity.iter().flat_map(|live| live.with_failures.iter());
        let retrying: ItemIndexes = failures.filter(|index| !states.contains(*index)).collect();
        Self {
            all: all.to_string(),
            states: states.0.iter().map(|(state, set)| (*state, set.to_string())).collect(),
            others,
            retrying: retrying.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use piecework_batch_api::items::{INDEXES_ANNOTATION, steering::CANCELLED_ITEMS_ANNOTATION};
    use serde_json::{Value, json};

    use super::*;

    fn group(
        items: &str,
        status: Value,
        recorded: &ItemStates,
        live: Option<&ItemActivity>,
    ) -> Value {
        let annotations = json!({INDEXES_ANNOTATION: items, CANCELLED_ITEMS_ANNOTATION: "50"});
        let job = json!({
            "metadata": {"annotations": annotations},
            "spec": {"completionMode": "Indexed", "template": {}},
            "status": status,
        });
        let job = piecework_jobs::object::requests::decode(&job).unwrap();
        json!(IndexSets::new(&items.parse().unwrap(), &job, recorded, live))
    }

    #[test]
    fn a_running_job_has_each_item_in_one_set() {
        let status = json!({"completedIndexes": "0", "failedIndexes": "3,4"});
        let activity = ItemActivity {
            running: [10, 20].into_iter().collect(),
            with_failures: [10, 20, 30, 40].into_iter().collect(),
        };
        let sets = group("10-60:10", status, &ItemStates::default(), Some(&activity));
        let states = json!({"Succeeded": "10", "Running": "20", "Failed": "40", "Cancelled": "50"});
        assert_eq!(sets["states"], states);
        assert_eq!([&sets["retrying"], &sets["others"]], ["30", "Pending"]);
    }

    #[test]
    fn rows_tell_stopped_items_from_those_that_never_started() {
        let mut recorded = ItemStates::default();
        recorded.add(ItemState::Stopped, [1]);
        recorded.add(ItemState::NotStarted, [2]);
        let sets = group("0-9", json!({"completedIndexes": "0"}), &recorded, None);
        assert_eq!(sets["states"], json!({"Succeeded": "0", "Stopped": "1"}));
        assert_eq!(sets["others"], "NotStarted");
    }

    #[test]
    fn keeps_large_ranges_compact() {
        let status = json!({"completedIndexes": "0-999999999"});
        let sets = group("0-1999999999", status, &ItemStates::default(), None);
        assert_eq!([&sets["all"], &sets["states"]["Succeeded"]], ["0-1999999999", "0-999999999"]);
    }
}
