//! Ranks Pods for eviction and builds eviction messages.
//!
//! As upstream, Pods are ordered by whether usage exceeds requests, then by priority, then by the
//! excess. Critical Pods are exempt, and so are host processes from disk pressure.

use std::cmp::Reverse;

use k8s_openapi::api::core::v1::Pod;
use piecework_api::{
    pod::priority,
    quantity::{Quantity, canonicalize, format_bytes, format_size},
};
use piecework_batch_api::host_process::is_host_pod;

use super::{
    signal::{Pressure, Signal},
    state::Shortage,
};
use crate::{
    host::stats::DiskSpace,
    pod::{
        resources::{compute_pod_requests, get_quantity},
        spec,
    },
};

/// Pods of this priority and above are never evicted (upstream's SystemCriticalPriority).
const CRITICAL_PRIORITY: i32 = 2_000_000_000;
/// A Pod that uses less than the threshold divided by this is not worth evicting.
const MIN_USAGE_DIVISOR: i64 = 100;

/// A Pod that can be evicted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EvictionCandidate {
    pub uid: String,
    pub priority: i32,
    /// Usage of the resource under pressure. Pods with unknown usage are evicted first.
    pub used: Option<i64>,
    /// The Pod's request for that resource, or 0 if it cannot be requested.
    pub requested: i64,
}

impl EvictionCandidate {
    /// Creates a candidate from a Pod and its usage of the resource behind `signal`.
    pub fn new(pod: &Pod, signal: Signal, used: Option<i64>) -> Self {
        let requests = pod.spec.as_ref().map(compute_pod_requests).unwrap_or_default();
        let requested = match signal {
            Signal::MemoryAvailable => requests.memory_bytes,
            Signal::NodeDiskAvailable | Signal::ImageDiskAvailable => requests.storage_bytes,
            // These resources cannot be requested.
            Signal::NodeInodesFree | Signal::ImageInodesFree | Signal::PidsAvailable => 0,
        };
        EvictionCandidate {
            uid: pod.metadata.uid.clone().unwrap_or_default(),
            priority: priority(pod),
            used,
            requested,
        }
    }

    /// Returns whether the Pod is to blame for a disk shortage: it uses more beyond its request than
    /// the node keeps in reserve, and its Job holds half of what was lost since the Pod started.
    pub fn has_caused(&self, shortage: &Shortage, was_available: i64, used_by_job: i64) -> bool {
        let excess = self.used.unwrap_or(0).saturating_sub(self.requested);
        let lost = was_available.saturating_sub(shortage.observed.available);
        shortage.signal.is_disk() && excess >= shortage.threshold && used_by_job >= lost / 2
    }
}

/// Returns `true` if the Pod's priority exempts it from eviction.
fn is_critical(pod: &Pod) -> bool {
    priority(pod) >= CRITICAL_PRIORITY
}

/// Returns `true` if the Pod is neither evicted nor rejected under `pressure`.
pub fn is_exempt(pod: &Pod, pressure: Pressure) -> bool {
    is_critical(pod) || (pressure == Pressure::Disk && pod.spec.as_ref().is_some_and(is_host_pod))
}

/// Keeps the candidates whose eviction helps to end a shortage, which may have other causes.
pub fn retain_effective(candidates: &mut Vec<EvictionCandidate>, shortage: &Shortage) {
    // The runtime does not measure, or a Pod that it has lost track of may be the cause.
    if candidates.iter().any(|candidate| candidate.used.is_none()) {
        return;
    }
    candidates.retain(|candidate| candidate.used > Some(shortage.threshold / MIN_USAGE_DIVISOR));
    let usages = candidates.iter().filter_map(|candidate| candidate.used);
    if usages.fold(shortage.observed.available, i64::saturating_add) < shortage.threshold {
        candidates.clear();
    }
}

/// Sorts the candidates into eviction order.
pub fn sort(candidates: &mut [EvictionCandidate]) {
    candidates.sort_by_cached_key(|candidate| {
        let excess =
            candidate.used.map_or(i64::MAX, |used| used.saturating_sub(candidate.requested));
        (
            Reverse(candidate.used.is_none()),
            Reverse(excess > 0),
            candidate.priority,
            Reverse(excess),
            candidate.uid.clone(),
        )
    });
}

/// A container's usage of the resource under pressure.
pub struct ContainerUsage<'a> {
    pub container: &'a str,
    pub bytes: i64,
}

/// Builds upstream's eviction message, naming the containers that exceed their requests.
pub fn format_eviction_message(
    pod: &Pod,
    shortage: &Shortage,
    usages: &[ContainerUsage<'_>],
) -> String {
    let resource = shortage.signal.resource();
    let mut message = format!(
        "The node was low on resource: {resource}. Threshold quantity: {}, available: {}. ",
        shortage.signal.format_amount(shortage.threshold),
        shortage.signal.format_amount(shortage.observed.available)
    );
    for usage in usages {
        let requests = spec::find_container(pod, usage.container)
            .and_then(|container| container.resources.as_ref()?.requests.as_ref());
        let requested = get_quantity(requests, resource).unwrap_or_default();
        if Quantity::from_value(usage.bytes) > requested {
            let text = requests
                .and_then(|requests| canonicalize(&requests.get(resource)?.0).ok())
                .unwrap_or_else(|| "0".into());
            message += &format!(
                "Container {} was using {}, request is {text}, has larger consumption of \
                 {resource}. ",
                usage.container,
                format_bytes(usage.bytes)
            );
        }
    }
    message
}

/// Tells a Pod that did not fill the disk what did. `held` is what Pods and members hold, in bytes.
pub fn format_disk_cause(disk: &DiskSpace, held: u64) -> String {
    let outside = disk.capacity.saturating_sub(disk.available()).saturating_sub(held);
    let (cause, bytes, remedy) = if outside >= held {
        ("data outside piecework's Jobs, such as home directories,", outside, "free some space")
    } else {
        ("the data of all Jobs together", held, "see `piecework usage`")
    };
    format!(
        "The node's disk is nearly full, which this Pod did not cause: {cause} takes {} of {}; \
         {remedy}",
        format_size(bytes),
        format_size(disk.capacity)
    )
}

/// Returns the rejection message if node pressure prevents admitting the Pod. Memory pressure alone
/// rejects only BestEffort Pods that do not tolerate it.
pub fn check_admission(pod: &Pod, pressures: &super::state::Pressures) -> Option<String> {
    use k8s_openapi::api::core::v1::Taint;
    use piecework_api::quality_of_service::QualityOfService;

    use crate::pod::resources::compute_qos_class;
    let mut pressures = pressures.clone();
    pressures.retain(|pressure| !is_exempt(pod, *pressure));
    if pressures.is_empty() {
        return None;
    }
    if pressures.iter().eq([&Pressure::Memory]) {
        let has_requests = pod
            .spec
            .as_ref()
            .is_some_and(|spec| compute_qos_class(spec) != QualityOfService::BestEffort);
        let taint = Taint {
            key: "node.kubernetes.io/memory-pressure".into(),
            effect: "NoSchedule".into(),
            ..Taint::default()
        };
        let tolerations =
            pod.spec.as_ref().and_then(|spec| spec.tolerations.as_deref()).unwrap_or_default();
        if has_requests
            || tolerations
                .iter()
                .any(|toleration| piecework_api::toleration::tolerates(toleration, &taint))
        {
            return None;
        }
    }
    let names: Vec<&str> = pressures.iter().map(|pressure| pressure.condition()).collect();
    Some(format!("The node had condition: [{}]. ", names.join(" ")))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::{
        super::signal::{Measurement, Pressure},
        *,
    };

    fn pod(uid: &str, priority: i32, memory: &str) -> Pod {
        let resources =
            if memory.is_empty() { json!({}) } else { json!({"requests": {"memory": memory}}) };
        piecework_codec::from_value(json!({
            "metadata": {"uid": uid},
            "spec": {
                "priority": priority,
                "containers": [{"name": "c", "resources": resources}, {"name": "d"}],
            },
        }))
        .unwrap()
    }

    #[test]
    fn pods_exceeding_requests_are_evicted_first() {
        let memory = Signal::MemoryAvailable;
        let mut candidates = [
            EvictionCandidate::new(&pod("modest", 0, "1Gi"), memory, Some(1 << 29)),
            EvictionCandidate::new(&pod("more-modest", 0, "2Gi"), memory, Some(1 << 29)),
            EvictionCandidate::new(&pod("unimportant", -1, "1Gi"), memory, Some(1)),
            EvictionCandidate::new(&pod("above", 0, "1Mi"), memory, Some(2 << 20)),
            EvictionCandidate::new(&pod("far-above", 0, ""), memory, Some(2 << 20)),
            EvictionCandidate::new(&pod("important-above", 10, ""), memory, Some(1 << 30)),
            EvictionCandidate::new(&pod("unknown", 10, "1Gi"), memory, None),
        ];
        sort(&mut candidates);
        let names: Vec<&str> = candidates.iter().map(|candidate| candidate.uid.as_str()).collect();
        assert_eq!(
            names,
            [
                "unknown",
                "far-above",
                "above",
                "important-above",
                "unimportant",
                "modest",
                "more-modest"
            ]
        );
        // PIDs cannot be requested, so the order is by priority and then by count.
        let pids = Signal::PidsAvailable;
        let pid_candidate = |uid, priority, used| {
            EvictionCandidate::new(&pod(uid, priority, "1Gi"), pids, Some(used))
        };
        let mut candidates = [
            pid_candidate("few", 0, 2),
            pid_candidate("many", 0, 2000),
            pid_candidate("important", 1, 9000),
        ];
        sort(&mut candidates);
        assert_eq!(candidates.map(|candidate| candidate.uid), ["many", "few", "important"]);
        assert!(
            is_critical(&pod("x", CRITICAL_PRIORITY, ""))
                && !is_critical(&pod("x", CRITICAL_PRIORITY - 1, ""))
        );
    }

    #[test]
    fn evicts_only_pods_that_can_end_a_shortage() {
        let observed = Measurement { available: 400, capacity: 50_000 };
        for signal in Signal::ALL {
            for (usages, expected) in [([1, 1, 1], 0), ([1, 1, 500], 0), ([1, 300, 300], 2)] {
                let build = |used| EvictionCandidate::new(&pod("p", 0, ""), signal, Some(used));
                let mut candidates = usages.map(build).to_vec();
                retain_effective(&mut candidates, &Shortage { signal, threshold: 1000, observed });
                assert_eq!(candidates.len(), expected, "{signal:?} {usages:?}");
            }
        }
    }

    #[test]
    fn blames_only_a_pod_that_took_much_more_disk_than_it_requested() {
        let observed = Measurement { available: 990, capacity: 50_000 };
        for (signal, used, requested, expected) in [
            (Signal::NodeDiskAvailable, 30_000, 0, true),
            (Signal::NodeInodesFree, 30_000, 0, true),
            (Signal::NodeDiskAvailable, 30_000, 30_000, false),
            (Signal::NodeDiskAvailable, 500, 0, false),
            (Signal::MemoryAvailable, 30_000, 0, false),
        ] {
            let candidate =
                EvictionCandidate { uid: String::new(), priority: 0, used: Some(used), requested };
            let shortage = Shortage { signal, threshold: 1000, observed };
            assert_eq!(
                candidate.has_caused(&shortage, 40_000, used),
                expected,
                "{signal:?} {used}"
            );
        }
    }

    #[test]
    fn blames_no_job_for_space_that_others_took() {
        let observed = Measurement { available: 0, capacity: 50_000 };
        let shortage = Shortage { signal: Signal::NodeDiskAvailable, threshold: 1000, observed };
        let candidate =
            EvictionCandidate { uid: String::new(), priority: 0, used: Some(5000), requested: 0 };
        assert!(!candidate.has_caused(&shortage, 40_000, 5000));
        assert!(candidate.has_caused(&shortage, 40_000, 35_000));
    }

    #[test]
    fn names_what_fills_the_disk() {
        let disk = DiskSpace { capacity: 4 << 30, ..DiskSpace::default() };
        assert!(format_disk_cause(&disk, 1 << 30).contains("home directories, takes 3Gi of 4Gi"));
        assert!(format_disk_cause(&disk, 3 << 30).contains("all Jobs together takes 3Gi of 4Gi"));
    }

    #[test]
    fn messages_match_upstream() {
        let shortage = |signal, threshold, available| Shortage {
            signal,
            threshold,
            observed: Measurement { available, capacity: 1 << 34 },
        };
        let usages = [
            ContainerUsage { container: "c", bytes: 40 << 20 },
            ContainerUsage { container: "d", bytes: 0 },
        ];
        assert_eq!(
            format_eviction_message(
                &pod("p", 0, "30720Ki"),
                &shortage(Signal::MemoryAvailable, 100 << 20, (99 << 20) + 1024),
                &usages
            ),
            "The node was low on resource: memory. Threshold quantity: 100Mi, available: 101377Ki. \
             Container c was using 40Mi, request is 30Mi, has larger consumption of memory. "
        );
        assert_eq!(
            format_eviction_message(
                &pod("p", 0, "40Mi"),
                &shortage(Signal::MemoryAvailable, 1, 0),
                &usages
            ),
            "The node was low on resource: memory. Threshold quantity: 1, available: 0. "
        );
        assert_eq!(
            format_eviction_message(
                &pod("p", 0, ""),
                &shortage(Signal::PidsAvailable, 2048, 5),
                &[]
            ),
            "The node was low on resource: pids. Threshold quantity: 2048, available: 5. "
        );
        assert!(
            format_eviction_message(
                &pod("p", 0, ""),
                &shortage(Signal::ImageDiskAvailable, 1, 0),
                &usages
            )
            .contains("request is 0, has larger consumption of ephemeral-storage. ")
        );
    }

    #[test]
    fn rejects_pods_under_pressure() {
        let [memory, disk, pid] = [Pressure::Memory, Pressure::Disk, Pressure::Pid];
        let tolerant = |key: &str| -> Value { json!([{"key": key, "operator": "Exists"}]) };
        let with_tolerations = |pod: Pod, tolerations: Value| -> Pod {
            let mut value = serde_json::to_value(pod).unwrap();
            value["spec"]["tolerations"] = tolerations;
            piecework_codec::from_value(value).unwrap()
        };
        let best_effort = || pod("p", 0, "");
        let cases = [
            (vec![], best_effort(), None),
            (vec![memory], best_effort(), Some("The node had condition: [MemoryPressure]. ")),
            (vec![memory], pod("p", 0, "1Mi"), None),
            (
                vec![memory],
                with_tolerations(best_effort(), tolerant("node.kubernetes.io/memory-pressure")),
                None,
            ),
            (
                vec![memory, pid],
                pod("p", 0, "1Mi"),
                Some("The node had condition: [MemoryPressure PIDPressure]. "),
            ),
            (
                vec![disk],
                with_tolerations(pod("p", 0, "1Mi"), tolerant("node.kubernetes.io/disk-pressure")),
                Some("The node had condition: [DiskPressure]. "),
            ),
            (vec![disk], pod("p", CRITICAL_PRIORITY, ""), None),
        ];
        for (pressures, pod, expected) in cases {
            assert_eq!(
                check_admission(&pod, &pressures.iter().copied().collect()).as_deref(),
                expected,
                "{pressures:?}"
            );
        }
    }
}
