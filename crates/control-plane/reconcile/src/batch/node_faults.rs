//! Delays and limits the repetitions of commands that their nodes fail to run (ADR 0055).
//!
//! The Pods of such attempts are not deleted, so they serve as the count.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{batch::v1::JobSpec, core::v1::Pod};
use piecework_api::pod::{condition, node};
use piecework_batch_api::{
    attempts::{FAIL_ON_FAULT_ANNOTATION, is_interrupted},
    extensions::reason,
};

use crate::job::{
    Settings, backoff,
    outcome::JobOutcome,
    pod_summary::{self, PodState, PodSummary},
    pods,
};

/// The faults that fail an item or its Job. The delays between them add up to a minute.
const MAX_FAULTS_PER_ITEM: u32 = 7;
/// Upper bounds on the Job's back-off, whose defaults would pause all items for ten minutes.
const MAX_FIRST_DELAY: SignedDuration = SignedDuration::from_secs(1);
const MAX_DELAY: SignedDuration = SignedDuration::from_secs(30);
/// If more items than this keep meeting faults, they are unlikely to be the cause.
const MAX_BLAMED_ITEMS: usize = 5;

/// The number of faults and the latest affected Pod, by completion index.
pub(crate) struct NodeFaults<'a>(BTreeMap<Option<i32>, (u32, &'a Pod)>);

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

    /// Returns whether the Job has met no fault.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns until when the Job creates no Pods. Other items would meet the same fault.
    pub fn find_retry_time(&self, settings: &Settings, now: Timestamp) -> Option<Timestamp> {
        let mut settings = settings.clone();
        settings.backoff_base = settings.backoff_base.min(MAX_FIRST_DELAY);
        settings.backoff_cap = settings.backoff_cap.min(MAX_DELAY);
        let times = self.0.values().filter_map(|&(count, pod)| {
            let delay = backoff::compute_delay(count, &settings);
            // The node's clock can be ahead.
            let times = [pods::estimate_finish_time(pod), pods::creation_time(pod)];
            times.into_iter().find(|at| at.duration_since(now) <= delay)?.checked_add(delay).ok()
        });
        times.max().filter(|at| *at > now)
    }

    /// Lets the last fault fail only its item, which may itself be filling the disk.
    pub fn mark_last_attempts(&self, spec: &JobSpec, creations: &mut [Pod]) {
        let is_last = |count: u32| count + 1 >= MAX_FAULTS_PER_ITEM;
        let items = spec.completions.unwrap_or(1);
        let blamed = self.0.values().filter(|(count, _)| is_last(*count)).count();
        if items == 1 || blamed > MAX_BLAMED_ITEMS {
            return;
        }
        for pod in creations {
            let faults = self.0.get(&pods::parse_pod_index(pod, items));
            if faults.is_some_and(|(count, _)| is_last(*count)) {
                let annotations = pod.metadata.annotations.get_or_insert_default();
                annotations.insert(FAIL_ON_FAULT_ANNOTATION.into(), "true".into());
            }
        }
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
