//! Where a Pod's items have failed before. The scheduler and the device allocator prefer others.

use k8s_openapi::api::core::v1::Pod;
use piecework_api::pod::{container_statuses, node};
use serde::{Deserialize, Serialize};

/// On the Pod of a retry: a JSON list of [`FailedPlacement`]s, newest first.
pub const FAILED_PLACEMENTS_ANNOTATION: &str = "piecework.dev/failed-placements";
const MAX_PLACEMENTS: usize = 16;

/// The node and devices of a failed attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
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

    /// Annotates `retry` with the placements of the `failed` Pods, which are newest first.
    pub fn annotate<'a>(retry: &mut Pod, failed: impl Iterator<Item = &'a Pod>) {
        let all = Vec::from_iter(failed.filter_map(Self::from_pod).take(MAX_PLACEMENTS));
        if !all.is_empty() {
            let text = serde_json::to_string(&all).expect("strings serialize to JSON");
            let annotations = retry.metadata.annotations.get_or_insert_default();
            annotations.insert(FAILED_PLACEMENTS_ANNOTATION.into(), text);
        }
    }

    fn from_pod(pod: &Pod) -> Option<Self> {
        let devices = container_statuses(pod)
            .flat_map(|status| status.allocated_resources_status.iter().flatten())
            .flat_map(|allocation| allocation.resources.iter().flatten())
            .map(|device| device.resource_id.clone());
        Some(Self { node: node(pod)?.to_owned(), devices: devices.collect() })
    }
}
