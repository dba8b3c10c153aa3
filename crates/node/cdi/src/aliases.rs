//! Reduces the names of one kind to devices that can be allocated independently.

use crate::Device;

/// Removes aliases, groups of devices and partitioned devices. Of several aliases, the first stays.
pub(crate) fn select_distinct(mut named: Vec<Device>) -> Vec<Device> {
    // Under WSL, `all` is the only name.
    if named.len() > 1 {
        named.retain(|device| !device.id.name.ends_with("=all"));
    }
    let mut devices: Vec<Device> = Vec::new();
    for device in &named {
        if !devices.iter().any(|seen| is_alias(seen, device)) {
            devices.push(device.clone());
        }
    }
    let singles: Vec<&Device> =
        devices.iter().filter(|device| !is_group(device, &devices)).collect();
    let is_partitioned = |device: &Device| {
        singles.iter().any(|other| other.id != device.id && other.id.contains(&device.id))
            || (named.iter())
                .any(|alias| is_alias(alias, device) && has_named_partition(alias, &named))
    };
    singles.iter().copied().filter(|device| !is_partitioned(device)).cloned().collect()
}

fn is_alias(left: &Device, right: &Device) -> bool {
    left.id.nodes == right.id.nodes && (!left.id.nodes.is_empty() || left.edits == right.edits)
}

/// Returns whether `device` contains two independent devices.
fn is_group(device: &Device, all: &[Device]) -> bool {
    let members = || all.iter().map(|other| &other.id).filter(|id| device.id.contains(id));
    members().any(|left| members().any(|right| !left.overlaps(right)))
}

/// Returns whether there is a partition such as the MIG instance `0:1` of GPU `0`, which has only
/// some of its parent's nodes.
fn has_named_partition(parent: &Device, all: &[Device]) -> bool {
    all.iter().any(|other| {
        other.id.name.rsplit_once(':').is_some_and(|(prefix, _)| prefix == parent.id.name)
            && !other.id.nodes.is_disjoint(&parent.id.nodes)
            && !parent.id.contains(&other.id)
    })
}
