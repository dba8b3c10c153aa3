//! Explains Pods that cannot finish because their node has stopped reporting.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use piecework_api::pod::{has_terminated, node};
use piecework_batch_api::{
    attempts::identify_pod,
    items::{
        ItemIndexes,
        batch::{Assignment, Progress},
    },
};
use piecework_reconcile::node::{Readiness, readiness};

use crate::{
    Explanation, JobSnapshot, JobState,
    text::{count, format_list},
};

/// If nodes are unreadable, one counts as lost once a Pod outlasts its grace period by this long.
const OVERDUE_SECONDS: i64 = 30;
const MAX_NAMED_NODES: usize = 5;

pub fn explain(snapshot: &JobSnapshot, explanation: &mut Explanation) {
    let mut held = BTreeMap::<&str, Vec<&Pod>>::new();
    let mut has_other_pods = false;
    for pod in snapshot.pods.iter().filter(|pod| !has_terminated(pod)) {
        match node(pod) {
            Some(name) if is_lost(snapshot, name, pod) => held.entry(name).or_default().push(pod),
            name => has_other_pods |= name.is_some(),
        }
    }
    if held.is_empty() {
        return;
    }
    if explanation.state == JobState::Running && !has_other_pods && !snapshot.has_more_pods {
        explanation.state = JobState::Waiting;
    }
    let mut parts = Vec::new();
    for (&name, pods) in held.iter().take(MAX_NAMED_NODES) {
        parts.push(format!("node {name} is not responding and holds {}", describe_work(pods)));
        explanation.suggest(snapshot.format_command(&["delete", "node", name]));
    }
    if let rest @ 1.. = held.len() - parts.len() {
        parts.push(format!("and {}", count(rest as u64, "more node")));
    }
    explanation.add_cause("NodeLost", parts.join("; "));
    explanation.notes.push(
        "Restart the node's agent, or delete the node to release its work. If its host is still \
         up, that work may then run twice."
            .into(),
    );
}

fn is_lost(snapshot: &JobSnapshot, name: &str, pod: &Pod) -> bool {
    match &snapshot.nodes {
        Some(nodes) => nodes.iter().any(|found| {
            found.metadata.name.as_deref() == Some(name) && readiness(found) == Readiness::Unknown
        }),
        None => (pod.metadata.deletion_timestamp.as_ref())
            .is_some_and(|due| snapshot.now.as_second() - due.0.as_second() > OVERDUE_SECONDS),
    }
}

fn describe_work(pods: &[&Pod]) -> String {
    let items: ItemIndexes = pods.iter().copied().flat_map(list_unfinished_items).collect();
    let (noun, names): (&str, Vec<String>) = match items.is_empty() {
        true => ("Pod", pods.iter().filter_map(|pod| pod.metadata.name.clone()).collect()),
        false => ("item", items.iter().map(|index| index.to_string()).collect()),
    };
    let total = names.len() as u64;
    format!("{}: {}", count(total, noun), format_list(&names, total))
}

fn list_unfinished_items(pod: &Pod) -> Vec<u32> {
    let Some(assigned) = Assignment::read_indexes(pod) else {
        return Vec::from_iter(identify_pod(pod).index);
    };
    let progress = Progress::from_pod(pod).unwrap_or_default();
    let kept = assigned.difference(&progress.released);
    kept.difference(&progress.succeeded).difference(&progress.failed).iter().collect()
}
