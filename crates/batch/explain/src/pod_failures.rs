//! Derives failure groups from Pods, for servers without history.

use std::{cmp::Reverse, collections::BTreeMap};

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use piecework_batch_api::{
    attempts::{ItemState, PodItems, derive_attempts, identify_pod, is_injected, is_interrupted},
    history::{Attempt, FailureGroup},
    items::ItemIndexes,
};
use piecework_reconcile::job::pods;

/// The length of [`FailureGroup::indexes`].
const MAX_INDEXES: usize = 10;

/// Groups the latest failure of each Pod by reason and exit code, without log lines.
pub fn group_pod_failures(job: &Job, pods: &[Pod]) -> Vec<FailureGroup> {
    let completed = ItemIndexes::completed(job);
    let unresolved = pods
        .iter()
        .flat_map(|pod| list_failures(job, pod))
        .filter(|attempt| attempt.index.is_none_or(|index| !completed.contains(index)));
    let mut by_cause: BTreeMap<_, Vec<Attempt>> = BTreeMap::new();
    for attempt in unresolved {
        by_cause.entry((attempt.reason.clone(), attempt.exit_code)).or_default().push(attempt);
    }
    let mut groups: Vec<FailureGroup> = by_cause.into_values().filter_map(build_group).collect();
    groups.sort_by_key(|group| Reverse(group.attempts));
    groups
}

fn build_group(attempts: Vec<Attempt>) -> Option<FailureGroup> {
    let indexes: ItemIndexes = attempts.iter().filter_map(|attempt| attempt.index).collect();
    Some(FailureGroup {
        attempts: attempts.len() as u64,
        items: indexes.len().into(),
        indexes: indexes.iter().take(MAX_INDEXES).collect(),
        all_indexes: indexes.to_string(),
        example: attempts.into_iter().max_by_key(|attempt| attempt.finished_at)?,
        ..FailureGroup::default()
    })
}

/// The status of a batch names its failed items, but not their exit codes.
fn list_failures(job: &Job, pod: &Pod) -> Vec<Attempt> {
    let failure =
        find_failure(job, pod).filter(|_| !pods::has_succeeded(pod) && !is_interrupted(pod));
    let Some(items) = PodItems::from_pod(pod) else { return Vec::from_iter(failure) };
    items.build_attempts(|state| match state {
        ItemState::Succeeded => None,
        ItemState::Failed => Some(build_unknown_failure(pod)),
        ItemState::Current => failure.clone(),
    })
}

fn build_unknown_failure(pod: &Pod) -> Attempt {
    Attempt { reason: "Error".into(), failed: true, ..identify_pod(pod) }
}

fn find_failure(job: &Job, pod: &Pod) -> Option<Attempt> {
    let status = pod.status.as_ref()?;
    let attempts = derive_attempts(pod).into_iter().map(|found| found.attempt);
    let exits = Vec::from_iter(attempts.filter(|attempt| attempt.exit_code.is_some()));
    let latest = exits.chunk_by(|a, b| a.container == b.container).filter_map(<[_]>::last);
    let attempt = latest
        .filter(|attempt| attempt.failed)
        .min_by_key(|attempt| is_injected(job, &attempt.container))
        .cloned()
        .or_else(|| (pods::phase(pod) == "Failed").then(|| build_unknown_failure(pod)))?;
    Some(Attempt {
        finished_at: pods::estimate_finish_time(pod),
        reason: status.reason.clone().unwrap_or(attempt.reason),
        message: status.message.clone().unwrap_or(attempt.message),
        ..attempt
    })
}
