//! Derives failure groups from Pods, for servers without history.

use std::{cmp::Reverse, collections::BTreeMap};

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use piecework_api::{
    history::{Attempt, FailureGroup},
    items::{
        COMPLETION_INDEX_ANNOTATION, INDEX_ANNOTATION, INPUT_ANNOTATION, ItemIndexes,
        batch::{Assignment, Progress},
    },
    pod::is_sidecar,
    quantity::Quantity,
};
use piecework_reconcile::job::pods;

use crate::snapshot::iter_containers;

/// The length of [`FailureGroup::indexes`].
const MAX_INDEXES: usize = 10;

/// Groups the latest failure of each Pod as the history API would, without log lines.
pub fn group_pod_failures(job: &Job, pods: &[Pod]) -> Vec<FailureGroup> {
    let completed = ItemIndexes::completed(job);
    let unresolved = pods
        .iter()
        .flat_map(list_failures)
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
        last_lines: Vec::new(),
    })
}

/// The status of a batch names its failed items, but not their exit codes.
fn list_failures(pod: &Pod) -> Vec<Attempt> {
    let failure = find_failure(pod).filter(|_| !pods::has_succeeded(pod));
    let Ok(Some(assignment)) = Assignment::from_pod(pod) else { return Vec::from_iter(failure) };
    let progress = Progress::from_pod(pod).unwrap_or_default();
    let interrupted = progress.find_interrupted(&assignment.indexes);
    let attempts = assignment.items().filter_map(|item| {
        let attempt = if progress.failed.contains(item.index) {
            let pod = pod.metadata.name.clone()?;
            Attempt { pod, reason: "Error".into(), failed: true, ..Attempt::default() }
        } else {
            failure.as_ref().filter(|_| interrupted == Some(item.index))?.clone()
        };
        Some(Attempt { index: Some(item.index), input: item.input.map(str::to_owned), ..attempt })
    });
    attempts.collect()
}

fn find_failure(pod: &Pod) -> Option<Attempt> {
    let (spec, status) = (pod.spec.as_ref()?, pod.status.as_ref()?);
    let annotation = |key: &str| pod.metadata.annotations.as_ref()?.get(key);
    let index = annotation(INDEX_ANNOTATION).or(annotation(COMPLETION_INDEX_ANNOTATION));
    let attempt = Attempt {
        index: index.and_then(|index| index.parse().ok()),
        input: annotation(INPUT_ANNOTATION).cloned(),
        pod: pod.metadata.name.clone()?,
        finished_at: pods::estimate_finish_time(pod),
        reason: status.reason.clone().unwrap_or_else(|| "Error".into()),
        message: status.message.clone().unwrap_or_default(),
        failed: true,
        ..Attempt::default()
    };
    let failure = iter_containers(pod).find_map(|status| {
        let mut containers = spec.init_containers.iter().flatten().chain(&spec.containers);
        let container = containers.find(|container| container.name == status.name)?;
        let exit = status.state.iter().chain(&status.last_state).flat_map(|s| &s.terminated).next();
        Some((container, exit.filter(|exit| exit.exit_code != 0 && !is_sidecar(container))?))
    });
    let Some((container, exit)) = failure else {
        return (pods::phase(pod) == "Failed").then_some(attempt);
    };
    let limit = container
        .resources
        .as_ref()
        .and_then(|resources| Quantity::parse(&resources.limits.as_ref()?.get("memory")?.0).ok());
    Some(Attempt {
        container: container.name.clone(),
        exit_code: Some(exit.exit_code),
        reason: status.reason.clone().or(exit.reason.clone()).unwrap_or_default(),
        message: status.message.clone().or(exit.message.clone()).unwrap_or_default(),
        memory_limit_bytes: limit.map(|limit| limit.value().unsigned_abs()),
        ..attempt
    })
}
