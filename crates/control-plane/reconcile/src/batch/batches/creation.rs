//! Divides the waiting items among new Pods.

use std::{collections::BTreeMap, num::NonZeroU32, time::Duration};

use k8s_openapi::api::{
    batch::v1::{Job, JobSpec},
    core::v1::Pod,
};
use piecework_api::{
    index_set::{CompletionIndexes, Position},
    validation::{MANY_COMPLETIONS, MANY_COMPLETIONS_LIMIT},
};
use piecework_batch_api::{
    extensions::JobExtensions,
    items::{
        COMPLETION_INDEX_VARIABLE,
        batch::{
            Assignment, BatchSize, MAX_BATCH_BYTES, MAX_BATCH_ITEMS, slots::BATCH_SLOTS_ANNOTATION,
        },
        steering,
    },
};

use super::{
    BatchPod, ItemLedger,
    sizing::{BatchLimits, MIN_DURATION, Sample},
};
use crate::{
    batch::{items, retry_placement},
    job::{
        indexed,
        observed::LoadedInputs,
        per_index::{self, IndexFailures},
    },
};

/// No item gets its first Pod while this many are being retried. That bounds the Job's status.
const MAX_RETRYING_ITEMS: usize = 10_000;
/// The longest text for one range of consecutive indexes, with its separators.
const MAX_RANGE_BYTES: usize = 22;

/// Builds the Pods of one sync.
pub struct BatchBuilder<'a> {
    pub job: &'a Job,
    pub spec: &'a JobSpec,
    pub extensions: &'a JobExtensions,
    pub inputs: &'a LoadedInputs,
    /// How many items each Pod may run at once.
    pub max_slots: usize,
    /// Set to the first chunk that was needed and is not loaded.
    pub needed_chunk: &'a mut Option<usize>,
}

impl BatchBuilder<'_> {
    /// Builds up to `count` Pods for the `free` slots, starting with the items that have failed
    /// most often.
    pub fn build_pods(
        mut self,
        count: usize,
        free: usize,
        ledger: &ItemLedger,
        batches: &[BatchPod<'_>],
    ) -> Vec<Pod> {
        let live = batches.iter().filter(|batch| !batch.has_ended);
        let busy = CompletionIndexes::default()
            .union(live.flat_map(|batch| batch.remaining.iter().copied()));
        let mut free = free.min(count * self.max_slots);
        let BatchLimits { size, time_slice } = self.choose_limits(ledger, batches, &busy, free);
        let mut pods = Vec::new();
        let max_fails = self.limit_failures(ledger);
        let new_items = if ledger.holds_new_items(self.spec, batches) { 0 } else { free * size };
        for (failures, indexes) in group_waiting(ledger, &busy, new_items).into_iter().rev() {
            // Each item may have to avoid another device.
            let is_alone = retry_placement::is_last_on_devices(self.spec, failures);
            let size = if is_alone { 1 } else { size };
            let mut rest = &indexes[..];
            while pods.len() < count && free > 0 {
                let slots = free.min(self.max_slots);
                let length = (size * slots).min(MAX_BATCH_ITEMS as usize).min(rest.len());
                // With a time slice, a node that uses only one of the slots gives the others back.
                let time_slice = time_slice.or((slots.min(length) > 1).then_some(MIN_DURATION));
                let Some(assignment) = self.assign(&rest[..length], max_fails, time_slice) else {
                    break;
                };
                let first = rest[0];
                let length = assignment.indexes.len() as usize;
                let slots = slots.min(length);
                rest = &rest[length..];
                free -= slots;
                pods.extend(self.build_pod(first, failures, assignment, slots));
            }
        }
        // A node that ignores the assignment then runs one valid item, and not a command whose
        // placeholders are empty.
        items::assign(self.job, self.extensions, self.inputs, &mut pods);
        pods
    }

    /// Returns how many items may fail in one Pod, or `None` if they cannot exceed
    /// `maxFailedIndexes`. Items with retries left count too, because they can hold back new ones.
    ///
    /// A Pod knows nothing of the failures in others, so it ends at its first. The exception is the
    /// limit that the API requires of a very large Job, which would cost thousands of Pods.
    fn limit_failures(&self, ledger: &ItemLedger) -> Option<NonZeroU32> {
        let limit = i64::from(self.spec.max_failed_indexes?);
        let items = i64::from(ledger.progress.limit);
        if items <= MANY_COMPLETIONS || limit < MANY_COMPLETIONS_LIMIT {
            return (limit < items).then_some(NonZeroU32::MIN);
        }
        let left = limit + 1 - ledger.progress.count_own_failures();
        NonZeroU32::new(u32::try_from(left).ok()?)
    }

    fn choose_limits(
        &self,
        ledger: &ItemLedger,
        batches: &[BatchPod<'_>],
        busy: &CompletionIndexes,
        free: usize,
    ) -> BatchLimits {
        if let Some(BatchSize::Fixed(size)) = self.extensions.batch {
            return BatchLimits { size: size as usize, time_slice: None };
        }
        if batches.is_empty() && (2..=self.max_slots).contains(&free) {
            return BatchLimits::for_first_shared(free);
        }
        let progress = &ledger.progress;
        let unfinished =
            i64::from(progress.limit) - progress.completed.len() - progress.failed.len();
        let [unassigned, unfinished, parallelism] =
            [unfinished - busy.len(), unfinished, self.spec.parallelism.unwrap_or(1).into()]
                .map(|count| usize::try_from(count).unwrap_or(0));
        Sample::collect(batches).choose_limits(unassigned, unfinished, parallelism)
    }

    /// Takes as many of the first `candidates` as fit in a Pod and have their input loaded. Returns
    /// `None` if there are none.
    fn assign(
        &mut self,
        candidates: &[i32],
        max_fails: Option<NonZeroU32>,
        time_slice: Option<Duration>,
    ) -> Option<Assignment> {
        let mut items = Vec::<u32>::new();
        let mut text = String::new();
        let mut bytes = 0;
        for position in candidates.iter().copied().map(Position) {
            let item = self.extensions.find_item(position)?;
            let mut line = None;
            if let Some(inputs) = &self.extensions.inputs {
                let number = inputs.find_chunk(item)?;
                line = self.inputs.chunks.get(&number).and_then(|chunk| chunk.line(item));
                if line.is_none() {
                    self.needed_chunk.get_or_insert(number);
                    break;
                }
            }
            bytes += line.map_or(0, |line| line.len() + 1);
            if items.last().is_none_or(|previous| previous + 1 != item) {
                bytes += MAX_RANGE_BYTES;
            }
            if bytes > MAX_BATCH_BYTES {
                break;
            }
            items.push(item);
            text.extend(line.into_iter().flat_map(|line| [line, "\n"]));
        }
        (!items.is_empty()).then(|| Assignment {
            indexes: items.into_iter().collect(),
            inputs: self.extensions.inputs.is_some().then_some(text),
            timeout: steering::find_timeout(self.job),
            max_fails,
            time_slice,
        })
    }

    fn build_pod(
        &self,
        first: i32,
        failures: i32,
        assignment: Assignment,
        slots: usize,
    ) -> Option<Pod> {
        let mut pod = indexed::build_pod(self.job, first)?;
        let spec = pod.spec.as_mut()?;
        spec.active_deadline_seconds = None;
        // Init containers and sidecars serve all items.
        for variables in spec.init_containers.iter_mut().flatten().flat_map(|init| &mut init.env) {
            variables.retain(|variable| variable.name != COMPLETION_INDEX_VARIABLE);
        }
        per_index::annotate(&mut pod, IndexFailures { counted: failures, ..Default::default() });
        assignment.annotate(&mut pod);
        if slots > 1 {
            let annotations = pod.metadata.annotations.get_or_insert_default();
            annotations.insert(BATCH_SLOTS_ANNOTATION.into(), slots.to_string());
        }
        Some(pod)
    }
}

/// Groups the items that can start by their failures so far. Includes up to `limit` without any.
fn group_waiting(
    ledger: &ItemLedger,
    busy: &CompletionIndexes,
    limit: usize,
) -> BTreeMap<i32, Vec<i32>> {
    let mut groups: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for (index, retry) in &ledger.retries {
        if retry.after.is_none() && !busy.contains(*index) {
            groups.entry(retry.failures).or_default().push(*index);
        }
    }
    if ledger.retries.len() < MAX_RETRYING_ITEMS {
        let started = busy.union(ledger.retries.keys().copied());
        groups.insert(0, ledger.progress.find_pending(&started, limit));
    }
    groups
}
