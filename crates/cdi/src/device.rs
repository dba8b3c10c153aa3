//! An allocatable device and its identity.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use crate::{ContainerEdits, spec::DeviceEntry};

/// Recognizes a device, even after its spec has been rewritten.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceId {
    /// The qualified CDI name, such as `nvidia.com/gpu=0`.
    pub name: String,
    /// The host paths of the device's own nodes.
    pub nodes: BTreeSet<PathBuf>,
}

impl DeviceId {
    /// Returns whether both may be the same hardware. A common node is not enough, because
    /// distinct devices can share a control node such as `/dev/kfd`.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.name == other.name || self.contains(other) || other.contains(self)
    }

    /// Returns whether `other` has nodes, and this device has all of them.
    pub(crate) fn contains(&self, other: &Self) -> bool {
        !other.nodes.is_empty() && other.nodes.is_subset(&self.nodes)
    }
}

/// A device that can be given to one container.
#[derive(Debug, Clone)]
pub struct Device {
    pub id: DeviceId,
    /// Whether new Pods can have it.
    pub is_offered: bool,
    pub(crate) edits: ContainerEdits,
    /// Shared by the devices of one file.
    spec_edits: Arc<ContainerEdits>,
}

impl Device {
    pub(crate) fn new(kind: &str, entry: DeviceEntry, spec_edits: Arc<ContainerEdits>) -> Self {
        let edits = entry.container_edits;
        let nodes = edits.device_nodes.iter().map(|node| node.host_path().to_owned()).collect();
        Self {
            id: DeviceId { name: format!("{kind}={}", entry.name), nodes },
            is_offered: true,
            edits,
            spec_edits,
        }
    }

    /// Returns the nodes that must exist on the host, including those common to its spec.
    pub fn list_host_nodes(&self) -> impl Iterator<Item = &Path> {
        let nodes = self.edits.device_nodes.iter().chain(&self.spec_edits.device_nodes);
        nodes.filter(|node| node.refers_to_host()).map(|node| node.host_path())
    }
}

/// Returns the edits for a container with these devices. The top-level edits of each spec apply
/// once, before those of its first device.
pub fn merge_edits(devices: &[&Device]) -> ContainerEdits {
    let mut merged = ContainerEdits::default();
    for (index, device) in devices.iter().enumerate() {
        if !devices[..index].iter().any(|seen| Arc::ptr_eq(&seen.spec_edits, &device.spec_edits)) {
            merged.append(&device.spec_edits);
        }
        merged.append(&device.edits);
    }
    // Parents must be mounted before their children.
    merged.mounts.sort_by_key(|mount| mount.container_path.components().count());
    merged
}
