//! Requests and limits as cgroup values; the Pod's quality of service class (API reference, ResourceRequirements).
//!
//! In: the resources of containers. Out: `Resources` for a container and for the whole Pod.
//! Never: a limit that nobody asked for, except the number of processes of a Pod.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, PodSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use piecework_api::quality_of_service::{Asked, QualityOfService};
use piecework_api::quantity::Quantity;
use piecework_runtime::Resources;

use super::spec::{Role, all_containers, init_containers, init_role};
use crate::limits::POD_PIDS_LIMIT;

/// cgroup v1 `cpu.shares` of one CPU, and the least the kernel takes.
const SHARES_PER_CPU: i64 = 1024;
const LEAST_SHARES: i64 = 2;
/// CFS period of the quota: 100 ms; a thousandth of a CPU is 100 µs of it. The kernel takes no quota below 1 ms.
const QUOTA_MICROS_PER_MILLI: i64 = 100;
const LEAST_QUOTA_MICROS: i64 = 1000;
/// Nor one above this, as that of `500M` where `500m` was meant.
const MOST_QUOTA_MICROS: i64 = (1 << 44) - 1;
/// The PriorityClass of Pods without which a node does not work.
const NODE_CRITICAL: &str = "system-node-critical";
/// `oom_score_adj` of containers that die last.
const LAST_OOM_SCORE: i32 = -997;

/// One resource of one list; an unreadable quantity counts as absent (the API server refuses them).
pub fn amount(list: Option<&BTreeMap<String, ApiQuantity>>, name: &str) -> Option<Quantity> {
    list?.get(name).and_then(|quantity| Quantity::parse(&quantity.0).ok())
}

/// What a container asks for; a limit stands in for a missing request, as API defaulting does.
fn request(resources: Option<&ResourceRequirements>, name: &str) -> Option<Quantity> {
    let resources = resources?;
    amount(resources.requests.as_ref(), name).or_else(|| amount(resources.limits.as_ref(), name))
}

fn limit(resources: Option<&ResourceRequirements>, name: &str) -> Option<Quantity> {
    amount(resources?.limits.as_ref(), name)
}

/// Zero is no limit.
fn real_limit(resources: Option<&ResourceRequirements>, name: &str) -> Option<Quantity> {
    limit(resources, name).filter(|limit| limit.nano > 0)
}

/// A container's own limit or its Pod's, whichever is less: programs look in their own cgroup to learn how much they have.
pub fn limit_of(spec: &PodSpec, container: &Container, name: &str) -> Option<Quantity> {
    [&container.resources, &spec.resources].into_iter().filter_map(|resources| real_limit(resources.as_ref(), name)).min()
}

/// The class of a Pod, by what it or all its containers ask for.
pub fn quality_of_service(spec: &PodSpec) -> QualityOfService {
    let asked = |resources: Option<&ResourceRequirements>| {
        let requests = resources.and_then(|resources| resources.requests.as_ref());
        ["cpu", "memory"].map(|name| Asked { request: amount(requests, name), limit: limit(resources, name) })
    };
    QualityOfService::of(asked(spec.resources.as_ref()), all_containers(spec).flat_map(|container| asked(container.resources.as_ref())))
}

/// The cgroup values of one container. `node_memory_bytes` scales the OOM score of Burstable Pods.
pub fn container_resources(spec: &PodSpec, container: &Container, node_memory_bytes: i64) -> Resources {
    let resources = container.resources.as_ref();
    Resources {
        cpu_shares: Some(shares(request(resources, "cpu").map_or(0, |quantity| quantity.milli()))),
        cpu_quota_micros: limit_of(spec, container, "cpu").map(|quantity| quota(quantity.milli())),
        memory_limit_bytes: limit_of(spec, container, "memory").map(|quantity| quantity.value()),
        pids_limit: None,
        oom_score_adj: Some(container_oom_score(spec, container, node_memory_bytes)),
    }
}

/// What the containers of a Pod come to: its app containers and sidecars together, or an init container beside the sidecars before it,
/// whichever is more. `None`: `of` has no answer for one of them.
pub fn peak(spec: &PodSpec, of: impl Fn(&Container) -> Option<i64>) -> Option<i64> {
    let (mut sidecars, mut peak): (i64, i64) = (0, 0);
    for container in init_containers(spec) {
        let own = sidecars.saturating_add(of(container)?);
        peak = peak.max(own);
        if init_role(container) == Role::Sidecar {
            sidecars = own;
        }
    }
    let mut sum = sidecars;
    for container in &spec.containers {
        sum = sum.saturating_add(of(container)?);
    }
    Some(sum.max(peak))
}

/// The cgroup values of the whole Pod; limited if it says so itself, or every container does.
pub fn pod_resources(spec: &PodSpec) -> Resources {
    let most = |name: &str, unit: fn(Quantity) -> i64| {
        let own = real_limit(spec.resources.as_ref(), name).map(unit);
        own.or_else(|| peak(spec, |container| real_limit(container.resources.as_ref(), name).map(unit)))
    };
    Resources {
        cpu_shares: Some(shares(pod_requests(spec).cpu_millis)),
        cpu_quota_micros: most("cpu", |limit| limit.milli()).map(quota),
        memory_limit_bytes: most("memory", |limit| limit.value()),
        pids_limit: Some(POD_PIDS_LIMIT),
        oom_score_adj: None,
    }
}

/// What a Pod asks for together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Requests {
    pub cpu_millis: i64,
    pub memory_bytes: i64,
    pub storage_bytes: i64,
}

impl Requests {
    pub fn plus(self, other: Self) -> Self {
        Requests {
            cpu_millis: self.cpu_millis.saturating_add(other.cpu_millis),
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
            storage_bytes: self.storage_bytes.saturating_add(other.storage_bytes),
        }
    }

    pub fn minus(self, other: Self) -> Self {
        Requests {
            cpu_millis: self.cpu_millis.saturating_sub(other.cpu_millis),
            memory_bytes: self.memory_bytes.saturating_sub(other.memory_bytes),
            storage_bytes: self.storage_bytes.saturating_sub(other.storage_bytes),
        }
    }

    fn most(self, other: Self) -> Self {
        Requests {
            cpu_millis: self.cpu_millis.max(other.cpu_millis),
            memory_bytes: self.memory_bytes.max(other.memory_bytes),
            storage_bytes: self.storage_bytes.max(other.storage_bytes),
        }
    }
}

/// The requests of the whole Pod: its own, or else its containers'.
pub fn pod_requests(spec: &PodSpec) -> Requests {
    let (own, together) = (|name| request(spec.resources.as_ref(), name), container_requests(spec));
    Requests {
        cpu_millis: own("cpu").map_or(together.cpu_millis, |own| own.milli()),
        memory_bytes: own("memory").map_or(together.memory_bytes, |own| own.value()),
        ..together
    }
}

/// By the rule of `peak`.
fn container_requests(spec: &PodSpec) -> Requests {
    let of = |container: &Container| {
        let asked = |name: &str| request(container.resources.as_ref(), name).unwrap_or_default();
        Requests {
            cpu_millis: asked("cpu").milli(),
            memory_bytes: asked("memory").value(),
            storage_bytes: asked("ephemeral-storage").value(),
        }
    };
    let (mut sidecars, mut peak) = (Requests::default(), Requests::default());
    for container in init_containers(spec) {
        let own = sidecars.plus(of(container));
        peak = peak.most(own);
        if init_role(container) == Role::Sidecar {
            sidecars = own;
        }
    }
    spec.containers.iter().fold(sidecars, |sum, container| sum.plus(of(container))).most(peak)
}

fn shares(milli: i64) -> u64 {
    u64::try_from((milli.saturating_mul(SHARES_PER_CPU) / 1000).max(LEAST_SHARES)).unwrap_or(2)
}

fn quota(milli: i64) -> i64 {
    milli.saturating_mul(QUOTA_MICROS_PER_MILLI).clamp(LEAST_QUOTA_MICROS, MOST_QUOTA_MICROS)
}

/// A sidecar dies no earlier than the app container that would die last; what the node cannot do without dies last, whatever it asks for.
fn container_oom_score(spec: &PodSpec, container: &Container, node_memory: i64) -> i32 {
    if spec.priority_class_name.as_deref() == Some(NODE_CRITICAL) {
        return LAST_OOM_SCORE;
    }
    let class = quality_of_service(spec);
    // What the Pod asks for beyond its containers is shared among them.
    let beyond = request(spec.resources.as_ref(), "memory").map_or(0, |own| own.value() - container_requests(spec).memory_bytes);
    let share = beyond.max(0) / all_containers(spec).count().max(1) as i64;
    let score = |container: &Container| {
        let own = request(container.resources.as_ref(), "memory").map_or(0, |quantity| quantity.value());
        oom_score(class, own.saturating_add(share), node_memory)
    };
    let sidecar = init_role(container) == Role::Sidecar && init_containers(spec).iter().any(|known| known.name == container.name);
    let last = spec.containers.iter().map(score).min().filter(|_| sidecar);
    last.map_or(score(container), |last| last.min(score(container)))
}

/// Guaranteed Pods die last, BestEffort ones first; between them, who asked for more memory dies later.
fn oom_score(class: QualityOfService, memory_request: i64, node_memory: i64) -> i32 {
    match class {
        QualityOfService::Guaranteed => LAST_OOM_SCORE,
        QualityOfService::BestEffort => 1000,
        QualityOfService::Burstable => {
            let share = i128::from(memory_request) * 1000 / i128::from(node_memory.max(1));
            i32::try_from((1000 - share).clamp(3, 999)).unwrap_or(999)
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    fn pod(containers: serde_json::Value) -> PodSpec {
        piecework_codec::from_value(json!({"containers": containers})).unwrap()
    }

    #[test]
    fn cgroup_values() {
        let gibibyte = 1 << 30;
        // resources, shares, quota, memory, oom_score_adj
        let cases = [
            (json!({}), 2, None, None, 1000),
            (json!({"requests": {"cpu": "100m"}}), 102, None, None, 999),
            (json!({"limits": {"cpu": "500m"}}), 512, Some(50_000), None, 999),
            (json!({"requests": {"cpu": "1"}, "limits": {"cpu": "500M"}}), 1024, Some(MOST_QUOTA_MICROS), None, 999),
            (json!({"limits": {"cpu": "1m"}}), 2, Some(1000), None, 999),
            (json!({"limits": {"cpu": "1", "memory": "256Mi"}}), 1024, Some(100_000), Some(256 << 20), -997),
            (json!({"requests": {"cpu": "1", "memory": "256Mi"}, "limits": {"memory": "512Mi"}}), 1024, None, Some(512 << 20), 750),
            (json!({"requests": {"memory": "4Gi"}}), 2, None, None, 3),
            (json!({"limits": {"cpu": "0.1", "memory": "100M"}}), 102, Some(10_000), Some(100_000_000), -997),
        ];
        for (resources, shares, quota, memory, score) in cases {
            let spec = pod(json!([{"name": "a", "resources": resources}]));
            let got = container_resources(&spec, &spec.containers[0], gibibyte);
            assert_eq!(
                (got.cpu_shares, got.cpu_quota_micros, got.memory_limit_bytes, got.oom_score_adj),
                (Some(shares), quota, memory, Some(score)),
                "{resources}"
            );
        }
    }

    #[test]
    fn what_the_node_needs_dies_last_whatever_it_asks_for() {
        for (class, wanted) in [("system-node-critical", -997), ("system-cluster-critical", 1000)] {
            let mut spec = pod(json!([{"name": "a"}]));
            spec.priority_class_name = Some(class.into());
            assert_eq!(container_resources(&spec, &spec.containers[0], 1 << 30).oom_score_adj, Some(wanted), "{class}");
        }
    }

    #[test]
    fn pod_limits_only_when_every_container_is_limited() {
        let spec = pod(json!([{"name": "a", "resources": {"limits": {"memory": "1Mi", "cpu": "1"}}},
                              {"name": "b", "resources": {"limits": {"memory": "2Mi"}}}]));
        let got = pod_resources(&spec);
        assert_eq!((got.memory_limit_bytes, got.cpu_quota_micros), (Some(3 << 20), None));
        assert_eq!(got.pids_limit, Some(POD_PIDS_LIMIT));
    }

    #[test]
    fn sidecars_count_beside_the_others_and_init_containers_at_their_peak() {
        let memory = |amount: &str| json!({"limits": {"memory": amount}, "requests": {"memory": amount}});
        let container = |name: &str, amount: &str| json!({"name": name, "resources": memory(amount)});
        let mut sidecar = container("s", "2Mi");
        sidecar["restartPolicy"] = json!("Always");
        // init containers, app containers, limit of the Pod in MiB
        let cases = [
            (json!([container("i", "9Mi")]), json!([container("a", "1Mi")]), 9),
            (json!([sidecar, container("i", "9Mi")]), json!([container("a", "1Mi")]), 11),
            (json!([container("i", "9Mi"), sidecar]), json!([container("a", "8Mi")]), 10),
            (json!([sidecar]), json!([container("a", "1Mi"), container("b", "1Mi")]), 4),
        ];
        for (init, containers, wanted) in cases {
            let spec: PodSpec = piecework_codec::from_value(json!({"initContainers": init, "containers": containers})).unwrap();
            assert_eq!(pod_resources(&spec).memory_limit_bytes, Some(wanted << 20), "{spec:?}");
        }
        let spec: PodSpec = piecework_codec::from_value(json!({"initContainers": [{"name": "s", "restartPolicy": "Always"}],
            "containers": [{"name": "a", "resources": {"requests": {"memory": "512Mi"}}}]}))
        .unwrap();
        let of = |container: &Container| container_resources(&spec, container, 1 << 30).oom_score_adj;
        assert_eq!((of(&spec.init_containers.as_ref().unwrap()[0]), of(&spec.containers[0])), (Some(500), Some(500)));
    }

    #[test]
    fn classes() {
        let cases = [
            (json!([{"name": "a"}]), "BestEffort"),
            (json!([{"name": "a", "resources": {"requests": {"cpu": "0"}}}]), "BestEffort"),
            (json!([{"name": "a", "resources": {"requests": {"cpu": "1"}}}]), "Burstable"),
            (json!([{"name": "a", "resources": {"limits": {"cpu": "1", "memory": "1Gi"}}}]), "Guaranteed"),
            (json!([{"name": "a", "resources": {"limits": {"cpu": "1", "memory": "1Gi"}}}, {"name": "b"}]), "Burstable"),
            (
                json!([{"name": "a", "resources": {"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "1000m", "memory": "1024Mi"}}}]),
                "Guaranteed",
            ),
            (json!([{"name": "a", "resources": {"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "1m"}}}]), "Burstable"),
        ];
        for (containers, wanted) in cases {
            assert_eq!(quality_of_service(&pod(containers.clone())).as_str(), wanted, "{containers}");
        }
    }
}
