//! Packing must free decoded objects and change nothing else.
#![allow(clippy::unwrap_used)]

use std::sync::{Arc, Weak};

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::fake_server::FakeServer;

const POLICY: PackingPolicy<Pod> = PackingPolicy {
    is_packable: |pod| pod.metadata.generation != Some(0),
    recent_objects: 2,
    max_group_size: 2,
};

/// Group 0 is not packable.
fn build_pod(name: usize, group: usize, version: usize) -> Arc<Pod> {
    let name = name.to_string();
    let version = version.to_string();
    let metadata = json!({"name": name, "generation": group, "resourceVersion": version});
    Arc::new(piecework_codec::from_value(json!({"metadata": metadata})).unwrap())
}

fn format_group(pod: &Pod) -> String {
    pod.metadata.generation.unwrap().to_string()
}

fn build_cache(policy: Option<PackingPolicy<Pod>>) -> Cache<Pod> {
    let cache = Cache::new(Arc::default());
    cache.add_index("group".into(), Box::new(|pod: &Pod| vec![format_group(pod)]));
    if let Some(policy) = policy {
        cache.set_packing(policy);
    }
    cache
}

fn count_decoded(pods: &[Weak<Pod>]) -> usize {
    pods.iter().filter(|pod| pod.strong_count() > 0).count()
}

proptest! {
    #[test]
    fn packing_changes_no_read_or_delta(
        steps in prop::collection::vec((0..10, 0..9_usize, 0..4_usize), 0..60),
    ) {
        let plain = build_cache(None);
        let packed = build_cache(Some(POLICY));
        for (version, (operation, name, group)) in steps.into_iter().enumerate() {
            let pod = build_pod(name, group, version);
            let key = name.to_string();
            let group = group.to_string();
            let relisted: Vec<_> = plain.list().into_iter().skip(1).chain([pod.clone()]).collect();
            let [expected, actual] = [&plain, &packed].map(|cache| {
                let deltas = match operation {
                    0 => return Vec::from_iter(cache.get(&key)),
                    1 => return cache.by_index("group", &group),
                    2 => return Vec::from_iter(cache.find_by_index("group", &group, |_| true)),
                    3 => cache.delete(&key),
                    4 => cache.replace(
                        relisted.iter().map(|pod| cache.stage(pod.clone())).collect(),
                    ),
                    _ => cache.put(pod.clone()),
                };
                let states = deltas.iter().map(Delta::old_and_new);
                states.flat_map(|(old, new)| [old, new]).flatten().cloned().collect()
            });
            prop_assert_eq!(actual, expected);
            prop_assert_eq!(packed.list(), plain.list());
            prop_assert_eq!(packed.list_except_packable(), plain.by_index("group", "0"));
            let members = plain.list().into_iter().filter(|pod| format_group(pod) == group);
            let keys: Vec<_> = members.map(|pod| object_key(&pod.metadata)).collect();
            prop_assert_eq!(packed.any_by_index("group", &group), !keys.is_empty());
            prop_assert_eq!(packed.keys_by_index("group", &group), keys);
        }
    }
}

#[test]
fn only_large_lookups_keep_objects_decoded() {
    let cache = build_cache(Some(POLICY));
    let put = |name, group, version| {
        Arc::downgrade(cache.put(build_pod(name, group, version))[0].object())
    };
    let written: Vec<_> = (0..10).map(|name| put(name, 1, 1)).collect();
    assert_eq!(count_decoded(&written), 2);
    let scanned: Vec<_> = cache.scan_index("group", "1").map(|pod| Arc::downgrade(&pod)).collect();
    assert_eq!((scanned.len(), count_decoded(&scanned)), (10, 2));

    let group: Vec<_> = cache.by_index("group", "1").iter().map(Arc::downgrade).collect();
    let others: Vec<_> = (10..20).map(|name| put(name, 2, 1)).collect();
    assert_eq!((count_decoded(&group), count_decoded(&others)), (10, 2));

    let updated: Vec<_> = (0..10).map(|name| put(name, 1, 2)).collect();
    assert_eq!(count_decoded(&updated), 2);
}

#[tokio::test(start_paused = true)]
async fn initial_list_is_never_decoded_all_at_once() {
    let server = FakeServer::default();
    for name in 0..20 {
        server.put("pods", json!({"metadata": {"name": name.to_string(), "namespace": "ns"}}));
    }
    let (mut informer, cache) =
        Informer::new(Api::<Pod>::all(server.client()), ListParams::default());
    informer.set_packing(POLICY);
    let mut delivered = Vec::new();
    let counts = Arc::new(Mutex::new(Vec::new()));
    let handler_counts = Arc::clone(&counts);
    informer.add_handler(move |delta| {
        delivered.push(Arc::downgrade(delta.object()));
        handler_counts.lock().push(count_decoded(&delivered));
    });
    tokio::spawn(informer.run());
    cache.synced().await;
    let counts = counts.lock();
    assert_eq!((cache.len(), counts.len(), counts.iter().max()), (20, 20, Some(&2)));
}
