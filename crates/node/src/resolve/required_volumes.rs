//! Volumes that have to be there before the first container of a Pod starts, also when it does not mount them.
//!
//! In: the Pod's containers and volumes. Out: volumes, by the container that mounts them first. Never: one that every container mounts, or
//! that can always be made: a container's own start sees to those.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{PodSpec, Volume};

use crate::pod::spec::all_containers;

/// Each volume once. A Pod with one container has none.
pub fn awaited(spec: &PodSpec) -> Vec<Vec<&Volume>> {
    if all_containers(spec).nth(1).is_none() {
        return Vec::new();
    }
    let mounted: Vec<BTreeSet<&str>> =
        all_containers(spec).map(|container| container.volume_mounts.iter().flatten().map(|mount| mount.name.as_str()).collect()).collect();
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for name in mounted.iter().flatten().copied() {
        *counts.entry(name).or_default() += 1;
    }
    let by_some = |name: &str| counts.get(name).is_some_and(|count| *count < mounted.len());
    let volumes = spec.volumes.iter().flatten().filter(|volume| volume.empty_dir.is_none() && by_some(&volume.name));
    let mut left: BTreeMap<&str, &Volume> = volumes.map(|volume| (volume.name.as_str(), volume)).collect();
    let mut awaited = Vec::new();
    for names in &mounted {
        let first_here: Vec<&Volume> = names.iter().filter_map(|name| left.remove(name)).collect();
        if !first_here.is_empty() {
            awaited.push(first_here);
        }
    }
    awaited
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn what_only_some_containers_mount() {
        // Mounts of init containers, mounts of the others, what is awaited.
        let cases = [
            (vec![], vec!["a b"], vec![]),
            (vec!["a b"], vec!["b a"], vec![]),
            (vec!["a"], vec!["a b", "a b c"], vec!["b", "c"]),
            (vec![], vec!["", "c empty a"], vec!["a c"]),
        ];
        for (init, others, wanted) in cases {
            let container = |names: &&str| -> Value {
                let mounts: Vec<Value> = names.split_whitespace().map(|name| json!({"name": name, "mountPath": name})).collect();
                json!({"name": "x", "volumeMounts": mounts})
            };
            let mut volumes: Vec<Value> = ["a", "b", "c", "unused"].map(|name| json!({"name": name, "configMap": {"name": name}})).into();
            volumes.push(json!({"name": "empty", "emptyDir": {}}));
            let spec: PodSpec = piecework_codec::from_value(json!({
                "initContainers": init.iter().map(container).collect::<Vec<_>>(),
                "containers": others.iter().map(container).collect::<Vec<_>>(),
                "volumes": volumes,
            }))
            .unwrap();
            let got: Vec<String> = awaited(&spec)
                .into_iter()
                .map(|volumes| volumes.into_iter().map(|volume| volume.name.as_str()).collect::<Vec<_>>().join(" "))
                .collect();
            assert_eq!(got, wanted, "{init:?} {others:?}");
        }
    }
}
