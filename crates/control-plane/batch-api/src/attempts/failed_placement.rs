//! Where a Pod's items have failed before. The scheduler and the device allocator prefer others.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use piecework_api::{
    pod::{container_statuses, node},
    strategy::CONTROLLER_UID_LABELS,
};
use serde::{Deserialize, Serialize};

/// On the Pod of a retry: a JSON list of [`FailedPlacement`]s, newest first.
pub const FAILED_PLACEMENTS_ANNOTATION: &str = "piecework.dev/failed-placements";
/// On a Pod with devices: `true` if its item has no further retry, so that it may wait for devices
/// on which it has not failed.
pub const LAST_RETRY_ANNOTATION: &str = "piecework.dev/last-retry";
/// The scheduler's reason for keeping a last retry off a node.
pub const FAILED_DEVICES_REASON: &str = "node(s) had only devices on which the item has failed";
const MAX_PLACEMENTS: usize = 16;
/// How long a last retry waits for devices that its own Job is not using.
const MAX_WAIT_FOR_OTHER_JOBS: SignedDuration = SignedDuration::from_mins(10);

/// The node and devices of a failed attempt.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FailedPlacement {
    pub node: String,
    /// CDI names, such as `nvidia.com/gpu=0`.
    pub devices: Vec<String>,
}

impl FailedPlacement {
    /// Reads a Pod's annotation. An invalid one counts as empty.
    pub fn read_all(pod: &Pod) -> Vec<Self> {
        let annotations = pod.metadata.annotations.as_ref();
        let text = annotations.and_then(|all| all.get(FAILED_PLACEMENTS_ANNOTATION));
        let mut all: Vec<Self> =
            text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        all.truncate(MAX_PLACEMENTS);
        all
    }

    /// Returns the devices of `node` on which the Pod's items have failed, once for each failure.
    pub fn list_devices(pod: &Pod, node: &str) -> Vec<String> {
        let on_node = Self::read_all(pod).into_iter().filter(|failed| failed.node == node);
        on_node.flat_map(|failed| failed.devices).collect()
    }

    /// Annotates `retry` with the placements of the `failed` Pods, which are newest first.
    pub fn annotate<'a>(retry: &mut Pod, failed: impl Iterator<Item = &'a Pod>) {
        let all = Vec::from_iter(failed.filter_map(Self::from_pod).take(MAX_PLACEMENTS));
        if !all.is_empty() {
            let text = serde_json::to_string(&all).expect("strings serialize to JSON");
            let annotations = retry.metadata.annotations.get_or_insert_default();
            annotations.insert(FAILED_PLACEMENTS_ANNOTATION.into(), text);
        }
    }

    /// Returns the node and devices that a Pod has or had.
    pub fn from_pod(pod: &Pod) -> Option<Self> {
        let devices = container_statuses(pod)
            .flat_map(|status| status.allocated_resources_status.iter().flatten())
            .flat_map(|allocation| allocation.resources.iter().flatten())
            .map(|device| device.resource_id.clone());
        Some(Self { node: node(pod)?.to_owned(), devices: devices.collect() })
    }
}

/// The last retry of an item, which must not be spent on a device that may be faulty.
pub struct LastRetry<'a>(&'a Pod);

impl<'a> LastRetry<'a> {
    /// Returns `None` for any other Pod.
    pub fn from_pod(pod: &'a Pod) -> Option<Self> {
        let value = pod.metadata.annotations.as_ref()?.get(LAST_RETRY_ANNOTATION)?;
        (value == "true").then_some(Self(pod))
    }

    /// Returns whether `other` belongs to the same Job.
    pub fn is_sibling(&self, other: &Pod) -> bool {
        let [own, others] =
            [self.0, other].map(|pod| pod.metadata.labels.as_ref()?.get(CONTROLLER_UID_LABELS[0]));
        own.is_some() && own == others
    }

    /// Returns whether it still waits for devices that other Jobs hold, which may never end.
    pub fn waits_for_other_jobs(&self, now: Timestamp) -> bool {
        self.find_wait_end().is_some_and(|end| now < end)
    }

    /// Returns when it stops waiting for devices that other Jobs hold.
    pub fn find_wait_end(&self) -> Option<Timestamp> {
        self.0.metadata.creation_timestamp.as_ref()?.0.checked_add(MAX_WAIT_FOR_OTHER_JOBS).ok()
    }
}
