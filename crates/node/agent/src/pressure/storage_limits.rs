//! Checks Pods against their ephemeral storage limits (upstream's local storage eviction).
//! Memory-backed volumes are skipped because tmpfs enforces their size.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod, Volume};
use piecework_api::quantity::{Quantity, format_bytes};

use crate::pod::{
    resources::{compute_peak, get_quantity},
    spec,
};

const RESOURCE: &str = "ephemeral-storage";

/// Bytes on disk of one Pod.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StorageUsage {
    /// Writable layer and logs, by container.
    pub containers: BTreeMap<String, u64>,
    /// emptyDir volumes, by name.
    pub volumes: BTreeMap<String, u64>,
}

/// emptyDir volumes that are on disk.
pub fn disk_volumes(pod: &Pod) -> impl Iterator<Item = &Volume> {
    let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default();
    volumes.iter().filter(|volume| {
        volume
            .empty_dir
            .as_ref()
            .is_some_and(|source| source.medium.as_deref().is_none_or(str::is_empty))
    })
}

fn size_limit(volume: &Volume) -> Option<&str> {
    Some(volume.empty_dir.as_ref()?.size_limit.as_ref()?.0.as_str())
}

/// Returns the container's storage limit, parsed and as written.
fn parse_storage_limit(container: &Container) -> Option<(Quantity, &str)> {
    let limits = container.resources.as_ref()?.limits.as_ref();
    Some((get_quantity(limits, RESOURCE)?, limits?.get(RESOURCE)?.0.as_str()))
}

/// Returns `true` if the Pod has any storage limit and therefore needs measuring.
pub fn is_limited(pod: &Pod) -> bool {
    let Some(pod_spec) = pod.spec.as_ref() else { return false };
    disk_volumes(pod).any(|volume| size_limit(volume).is_some())
        || spec::all_containers(pod_spec).any(|container| parse_storage_limit(container).is_some())
}

/// Returns the eviction message if the Pod exceeds a limit.
pub fn check(pod: &Pod, usage: &StorageUsage) -> Option<String> {
    let pod_spec = pod.spec.as_ref()?;
    let exceeds =
        |used: u64, limit: Quantity| i64::try_from(used).unwrap_or(i64::MAX) > limit.value();
    for volume in disk_volumes(pod) {
        let Some(text) = size_limit(volume) else { continue };
        let used = usage.volumes.get(&volume.name).copied().unwrap_or(0);
        if Quantity::parse(text).is_ok_and(|limit| limit.value() > 0 && exceeds(used, limit)) {
            return Some(format!(
                "Usage of EmptyDir volume {:?} exceeds the limit {text:?}. ",
                volume.name
            ));
        }
    }
    let used = usage
        .containers
        .values()
        .chain(usage.volumes.values())
        .fold(0_u64, |sum, bytes| sum.saturating_add(*bytes));
    // The Pod has a limit if any container does. Containers without one contribute zero.
    if let Some((_, text)) = spec::all_containers(pod_spec).find_map(parse_storage_limit)
        && let Some(total) = compute_peak(pod_spec, |container| {
            Some(parse_storage_limit(container).map_or(0, |(limit, _)| limit.value()))
        })
        && exceeds(used, Quantity::from_value(total))
    {
        let total = if text.ends_with('i') {
            format_bytes(total)
        } else {
            Quantity::from_value(total).to_string()
        };
        return Some(format!(
            "Pod ephemeral local storage usage exceeds the total limit of containers {total}. "
        ));
    }
    // As upstream, init containers and sidecars are held to the Pod's limit only.
    for container in &pod_spec.containers {
        let Some((limit, text)) =
            parse_storage_limit(container).filter(|(limit, _)| limit.value() != 0)
        else {
            continue;
        };
        if exceeds(usage.containers.get(&container.name).copied().unwrap_or(0), limit) {
            return Some(format!(
                "Container {} exceeded its local ephemeral storage limit {text:?}. ",
                container.name
            ));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn detects_exceeded_limits() {
        let limited = |limit: &str| json!({"limits": {"ephemeral-storage": limit}});
        let pod =
            |a: serde_json::Value, b: serde_json::Value, empty_dir: serde_json::Value| -> Pod {
                piecework_codec::from_value(json!({
                "spec": {
                    "containers": [{"name": "a", "resources": a}, {"name": "b", "resources": b}],
                    "volumes": [{"name": "v", "emptyDir": empty_dir}],
                },
            }))
            .unwrap()
            };
        let none = || json!({});
        // Pod, bytes of container a and of volume v, message
        let cases = [
            (pod(none(), none(), none()), 1 << 40, 1 << 40, None),
            (pod(none(), none(), json!({"sizeLimit": "1Mi"})), 0, 1 << 20, None),
            (
                pod(none(), none(), json!({"sizeLimit": "1Mi"})),
                0,
                (1 << 20) + 1,
                Some("Usage of EmptyDir volume \"v\" exceeds the limit \"1Mi\". "),
            ),
            (
                pod(none(), none(), json!({"sizeLimit": "1Mi", "medium": "Memory"})),
                0,
                2 << 20,
                None,
            ),
            (pod(limited("1Mi"), none(), none()), 1 << 20, 0, None),
            (
                pod(limited("1Mi"), none(), none()),
                1 << 19,
                1 << 20,
                Some(
                    "Pod ephemeral local storage usage exceeds the total limit of containers 1Mi. ",
                ),
            ),
            (
                pod(limited("1Mi"), limited("4Mi"), none()),
                2 << 20,
                0,
                Some("Container a exceeded its local ephemeral storage limit \"1Mi\". "),
            ),
        ];
        for (pod, container, volume, expected) in cases {
            let usage = StorageUsage {
                containers: [("a".to_owned(), container)].into(),
                volumes: [("v".to_owned(), volume)].into(),
            };
            assert_eq!(check(&pod, &usage).as_deref(), expected, "{container} {volume}");
        }
        assert!(
            !is_limited(&pod(none(), none(), none()))
                && is_limited(&pod(none(), limited("1"), none()))
        );
    }

    #[test]
    fn limits_of_init_containers_and_sidecars_count() {
        let container = |name: &str, limit: &str| {
            json!({
                "name": name,
                "resources": {"limits": {"ephemeral-storage": limit}},
            })
        };
        let mut sidecar = container("side", "2Mi");
        sidecar["restartPolicy"] = json!("Always");
        // init containers, MiB of container app and of container side, message
        let cases = [
            (json!([sidecar]), 0, 3, None),
            (
                json!([sidecar]),
                2,
                0,
                Some("Container app exceeded its local ephemeral storage limit \"1Mi\". "),
            ),
            (
                json!([sidecar]),
                0,
                4,
                Some(
                    "Pod ephemeral local storage usage exceeds the total limit of containers 3Mi. ",
                ),
            ),
            (json!([container("init", "8Mi")]), 1, 7, None),
            (json!([sidecar, container("init", "8Mi")]), 1, 9, None),
            (
                json!([sidecar, container("init", "8Mi")]),
                1,
                10,
                Some(
                    "Pod ephemeral local storage usage exceeds the total limit of containers \
                     10Mi. ",
                ),
            ),
        ];
        for (init, app, side, expected) in cases {
            let spec = json!({"initContainers": init, "containers": [container("app", "1Mi")]});
            let pod: Pod = piecework_codec::from_value(json!({"spec": spec})).unwrap();
            let usage = StorageUsage {
                containers: [("app".to_owned(), app << 20), ("side".to_owned(), side << 20)].into(),
                ..StorageUsage::default()
            };
            assert_eq!(check(&pod, &usage).as_deref(), expected, "{init} {app} {side}");
        }
    }
}
