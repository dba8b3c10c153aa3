//! Delays and limits the repetitions of commands that their nodes fail to run (ADR 0055).
//!
//! The Pods of such attempts are not deleted, so they serve as the count.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use piecework_api::{
    attempts::is_interrupted,
    extensions::reason,
    pod::{condition, node},
};

use super::{
    Settings, backoff,
    outcome::JobOutcome,
    pod_summary::{self, PodState, PodSummary},
    pods,
};

/// The faults of one item that fail its Job. With the delays of a command they take a minute.
const MAX_FAULTS_PER_ITEM: u32 = 7;

/// The number of faults and the latest affected Pod, by completion index.
pub(super) struct NodeFaults<'a>(BTreeMap<Option<i32>, (u32, &'a Pod)>);

impl<'a> NodeFaults<'a> {
    /// Finds the Pods that were interrupted without being deleted.
    pub fn collect(owned: &[PodSummary<'a>]) -> Self {
        let affected = owned.iter().copied().filter(|summary| {
            summary.state == PodState::Failed
                && !pods::is_deleting(summary.pod)
                && is_interrupted(summary.pod)
        });
        let mut faults = BTreeMap::new();
        for summary in pod_summary::collect_sorted(affected) {
            let entry = faults.entry(summary.index).or_insert((0u32, summary.pod));
            *entry = (entry.0 + 1, summary.pod);
        }
        NodeFaults(faults)
    }

    /// Returns until when the Job creates no Pods. Other items would meet the same fault.
    pub fn find_retry_time(&self, settings: &Settings, now: Timestamp) -> Option<Timestamp> {
        let times = self.0.values().filter_map(|&(count, pod)| {
            let delay = backoff::compute_delay(count, settings);
            // The node's clock can be ahead.
            let times = [pods::estimate_finish_time(pod), pods::creation_time(pod)];
            times.into_iter().find(|at| at.duration_since(now) <= delay)?.checked_add(delay).ok()
        });
        times.max().filter(|at| *at > now)
    }

    /// Returns the Job's failure if an item has reached the limit.
    pub fn check_limit(&self) -> Option<JobOutcome> {
        let &(count, pod) = self.0.values().find(|(count, _)| *count >= MAX_FAULTS_PER_ITEM)?;
        let cause = condition(pod, "DisruptionTarget")
            .and_then(|target| target.message.as_deref().or(target.reason.as_deref()));
        let message = format!(
            "An item was interrupted {count} times, last in Pod {} on node {} ({}): check the \
             node and how much the item writes, then rerun the Job",
            pod.metadata.name.as_deref().unwrap_or_default(),
            node(pod).unwrap_or_default(),
            cause.unwrap_or("its container was stopped or lost"),
        );
        Some(JobOutcome::failure(reason::TOO_MANY_NODE_FAULTS, &message))
    }
}
