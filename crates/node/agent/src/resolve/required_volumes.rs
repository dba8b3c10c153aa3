//! Finds the volumes that must be available before a Pod's first container starts, even if that
//! container does not mount them.
//!
//! `emptyDir` volumes and volumes that every container mounts are excluded, since each container's
//! start covers them.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{PodSpec, Volume};

use crate::pod::spec::all_containers;

/// Returns the required volumes, grouped by the first container that mounts them. Empty for
/// single-container Pods.
pub fn find_required_volumes(spec: &PodSpec) -> Vec<Vec<&Volume>> {
    if all_containers(spec).nth(1).is_none() {
        return Vec::new();
    }
    let mounted: Vec<BTreeSet<&str>> = all_containers(spec)
        .map(|container| {
            container.volume_mounts.iter().flatten().map(|mount| mount.name.as_str()).collect()
        })
        .collect();
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for name in mounted.iter().flatten().copied() {
        *counts.entry(name).or_default() += 1;
    }
    let is_partly_mounted =
        |name: &str| counts.get(name).is_some_and(|count| *count < mounted.len());
    let volumes = spec
        .volumes
        .iter()
        .flatten()
        .filter(|volume| volume.empty_dir.is_none() && is_partly_mounted(&volume.name));
    let mut remaining: BTreeMap<&str, &Volume> =
        volumes.map(|volume| (volume.name.as_str(), volume)).collect();
    let mut groups = Vec::new();
    for names in &mounted {
        let group: Vec<&Volume> = names.iter().filter_map(|name| remaining.remove(name)).collect();
        if !group.is_empty() {
            groups.push(group);
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn finds_volumes_mounted_by_some_containers() {
        // (init container mounts, app container mounts, expected groups)
        let cases = [
            (vec![], vec!["a b"], vec![]),
            (vec!["a b"], vec!["b a"], vec![]),
            (vec!["a"], vec!["a b", "a b c"], vec!["b", "c"]),
            (vec![], vec!["", "c empty a"], vec!["a c"]),
        ];
        for (init, others, expected) in cases {
            let container = |names: &&str| -> Value {
                let mounts: Vec<Value> = names
                    .split_whitespace()
                    .map(|name| json!({"name": name, "mountPath": name}))
                    .collect();
                json!({"name": "x", "volumeMounts": mounts})
            };
            let mut volumes: Vec<Value> = ["a", "b", "c", "unused"]
                .map(|name| json!({"name": name, "configMap": {"name": name}}))
                .into();
            volumes.push(json!({"name": "empty", "emptyDir": {}}));
            let spec: PodSpec = piecework_codec::from_value(json!({
                "initContainers": init.iter().map(container).collect::<Vec<_>>(),
                "containers": others.iter().map(container).collect::<Vec<_>>(),
                "volumes": volumes,
            }))
            .unwrap();
            let actual: Vec<String> = find_required_volumes(&spec)
                .into_iter()
                .map(|volumes| {
                    volumes
                        .into_iter()
                        .map(|volume| volume.name.as_str())
                        .collect::<Vec<_>>()
                        .join(" ")
                })
                .collect();
            assert_eq!(actual, expected, "{init:?} {others:?}");
        }
    }
}
