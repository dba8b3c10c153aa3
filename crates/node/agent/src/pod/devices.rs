//! A Pod's requests for extended resources, and the division of its devices among its containers.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, PodSpec, ResourceHealth, ResourceStatus};
use piecework_cdi::DeviceId;

use super::{
    resources::{compute_peak, get_quantity},
    spec::{Role, all_containers, containers_with_roles},
};

/// Amounts by resource name.
pub type DeviceCounts = BTreeMap<String, usize>;

/// Devices by resource name.
pub type Allocation = BTreeMap<String, Vec<DeviceId>>;

/// Returns the Pod's nonzero effective requests for extended resources, as the scheduler counts
/// them.
pub fn compute_requests(spec: &PodSpec) -> DeviceCounts {
    let mut requests = DeviceCounts::new();
    let limits =
        all_containers(spec).filter_map(|container| container.resources.as_ref()?.limits.as_ref());
    for name in limits.flat_map(BTreeMap::keys).filter(|name| name.contains('/')) {
        requests.entry(name.clone()).or_insert_with(|| {
            let peak = compute_peak(spec, |container| Some(get_request(container, name)));
            usize::try_from(peak.unwrap_or(0)).unwrap_or(0)
        });
    }
    requests.retain(|_, count| *count > 0);
    requests
}

/// The API requires a limit for an extended resource, and the request equals it.
fn get_request(container: &Container, resource: &str) -> i64 {
    let limits = container.resources.as_ref().and_then(|resources| resources.limits.as_ref());
    get_quantity(limits, resource).map_or(0, |quantity| quantity.value())
}

/// Returns the part of a Pod's allocation that belongs to the container `name`. Later containers
/// reuse the devices of an init container, but not those of a sidecar.
pub fn select_for_container(spec: &PodSpec, name: &str, allocation: &Allocation) -> Allocation {
    let mut selected = Allocation::new();
    for (resource, devices) in allocation {
        let mut remaining = devices.as_slice();
        for (role, container) in containers_with_roles(spec) {
            let count = usize::try_from(get_request(container, resource)).unwrap_or(0);
            let (own, rest) = remaining.split_at(count.min(remaining.len()));
            if container.name == name && !own.is_empty() {
                selected.insert(resource.clone(), own.to_vec());
            }
            if role != Role::Init {
                remaining = rest;
            }
        }
    }
    selected
}

/// Builds the `allocatedResourcesStatus` of the container `name`.
pub fn build_status(
    spec: &PodSpec,
    name: &str,
    allocation: &Allocation,
) -> Option<Vec<ResourceStatus>> {
    let describe = |device: DeviceId| ResourceHealth {
        resource_id: device.name,
        health: Some("Unknown".into()),
        ..ResourceHealth::default()
    };
    let statuses: Vec<_> = select_for_container(spec, name, allocation)
        .into_iter()
        .map(|(name, devices)| ResourceStatus {
            name,
            resources: Some(devices.into_iter().map(describe).collect()),
        })
        .collect();
    (!statuses.is_empty()).then_some(statuses)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn only_containers_that_never_overlap_share_devices() {
        let container = |name: &str, count: &str| {
            let limits = json!({"a.io/gpu": count, "a.io/unused": "0", "cpu": "1"});
            json!({"name": name, "resources": {"limits": limits}})
        };
        let mut sidecar = container("sidecar", "1");
        sidecar["restartPolicy"] = json!("Always");
        let spec: PodSpec = piecework_codec::from_value(json!({
            "initContainers": [container("early", "2"), sidecar, container("late", "3")],
            "containers": [container("a", "1"), container("none", "0"), container("b", "1")],
        }))
        .unwrap();
        assert_eq!(compute_requests(&spec), [("a.io/gpu".to_owned(), 4)].into());

        let ids = (0..4).map(|index| DeviceId { name: index.to_string(), nodes: [].into() });
        let allocation = Allocation::from([("a.io/gpu".to_owned(), ids.collect())]);
        let selected = ["early", "sidecar", "late", "a", "none", "b", "debugger"].map(|name| {
            let own = select_for_container(&spec, name, &allocation);
            own.into_values().flatten().map(|id| id.name).collect::<String>()
        });
        assert_eq!(selected, ["01", "0", "123", "1", "", "2", ""]);
    }
}
