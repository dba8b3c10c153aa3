//! Stores raised memory limits in a Job condition, where they outlive Pods and the controller.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{JobSpec, JobStatus};
use piecework_api::index_set::CompletionIndexes;

use super::format_limit;
use crate::{
    batch::oom_kill::parse_limit,
    job::{conditions, pods},
};

/// The condition whose message lists the raised limits: `main=1Gi`, or for an Indexed Job
/// `main=1Gi for index 0-3,7; main=2Gi for index 4`.
pub const MEMORY_RAISED: &str = "piecework.dev/MemoryRaised";
const ENTRY_SEPARATOR: &str = "; ";
const INDEX_SEPARATOR: &str = " for index ";

/// Memory limits in bytes, by container name.
pub type ContainerLimits = BTreeMap<String, i64>;

/// The raised limits by completion index. `None` stands for all Pods of a NonIndexed Job.
#[derive(Default)]
pub struct RaisedLimits(BTreeMap<Option<i32>, ContainerLimits>);

/// Bounds the entries read from a status, which other clients can write. Only unfinished indexes
/// are listed, and the API limits an Indexed Job's parallelism to a tenth of this.
const MAX_ENTRIES: usize = 1_000_000;

impl RaisedLimits {
    /// Reads the condition, skipping malformed entries.
    pub fn read(spec: &JobSpec, status: &JobStatus) -> Self {
        let mut raised = RaisedLimits::default();
        let message = conditions::find_true(status, MEMORY_RAISED).and_then(|c| c.message.as_ref());
        let mut remaining = MAX_ENTRIES;
        for entry in message.iter().flat_map(|message| message.split(ENTRY_SEPARATOR)) {
            let (limit, indexes) = entry.split_once(INDEX_SEPARATOR).unwrap_or((entry, ""));
            let Some((container, bytes)) = parse_limit(limit) else { continue };
            let Some(completions) = pods::index_limit(spec) else {
                raised.raise(None, container, bytes);
                continue;
            };
            for index in CompletionIndexes::parse(indexes, completions).iter().take(remaining) {
                raised.raise(Some(index), container, bytes);
                remaining -= 1;
            }
        }
        raised
    }

    /// Returns the raised limits of one index.
    pub fn get(&self, index: Option<i32>) -> Option<&ContainerLimits> {
        self.0.get(&index)
    }

    /// Raises a limit to `bytes`. Returns `false` if it was at least that high.
    pub fn raise(&mut self, index: Option<i32>, container: &str, bytes: i64) -> bool {
        let limit = self.0.entry(index).or_default().entry(container.to_owned()).or_default();
        let is_higher = bytes > *limit;
        *limit = bytes.max(*limit);
        is_higher
    }

    /// Drops the indexes that will get no more Pods.
    pub fn retain(&mut self, is_needed: impl Fn(Option<i32>) -> bool) {
        self.0.retain(|index, _| is_needed(*index));
    }

    /// Updates the condition. A Job that never had a raised limit gets none.
    pub fn write(&self, status: &mut JobStatus, now: Timestamp) {
        let mut groups: BTreeMap<(&str, i64), Vec<i32>> = BTreeMap::new();
        for (index, limits) in &self.0 {
            for (container, bytes) in limits {
                groups.entry((container, *bytes)).or_default().extend(index);
            }
        }
        let entries = groups.into_iter().map(|((container, bytes), indexes)| {
            let separator = if indexes.is_empty() { "" } else { INDEX_SEPARATOR };
            format_limit(container, bytes)
                + separator
                + &CompletionIndexes::default().union(indexes).to_string()
        });
        let message = entries.collect::<Vec<_>>().join(ENTRY_SEPARATOR);
        if !message.is_empty() {
            conditions::set(status, MEMORY_RAISED, "True", "OOMKilled", &message, now);
        } else if conditions::find_true(status, MEMORY_RAISED).is_some() {
            conditions::set(status, MEMORY_RAISED, "False", "IndexesFinished", "", now);
        }
    }
}
