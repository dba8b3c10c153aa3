//! Converts resource requests and limits to cgroup values and computes the QoS class (API
//! reference, ResourceRequirements). The only implicit limit is the per-Pod PID limit.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::{
    api::core::v1::{Container, PodSpec, ResourceRequirements},
    apimachinery::pkg::api::resource::Quantity as ApiQuantity,
};
use piecework_api::{
    huge_pages::parse_page_size,
    quality_of_service::{QualityOfService, RequestAndLimit},
    quantity::Quantity,
};
use piecework_runtime::Resources;

use super::spec::{Role, all_containers, init_containers, init_role};
use crate::limits::POD_PIDS_LIMIT;

/// cgroup v1 `cpu.shares` for one CPU.
const SHARES_PER_CPU: i64 = 1024;
/// The kernel's minimum for `cpu.shares`.
const MIN_SHARES: i64 = 2;
/// One millicore is 100 µs of the 100 ms CFS period.
const QUOTA_MICROS_PER_MILLI: i64 = 100;
/// The kernel's minimum CFS quota.
const MIN_QUOTA_MICROS: i64 = 1000;
/// The kernel's maximum CFS quota. A typo such as `500M` for `500m` exceeds it.
const MAX_QUOTA_MICROS: i64 = (1 << 44) - 1;
/// The PriorityClass of node-critical Pods.
const NODE_CRITICAL: &str = "system-node-critical";
/// `oom_score_adj` of containers that are OOM-killed last.
const GUARANTEED_OOM_SCORE: i32 = -997;

/// Returns one quantity from a resource list. Invalid quantities, which the API server rejects,
/// count as absent.
pub fn get_quantity(list: Option<&BTreeMap<String, ApiQuantity>>, name: &str) -> Option<Quantity> {
    list?.get(name).and_then(|quantity| Quantity::parse(&quantity.0).ok())
}

/// Returns the request, defaulting to the limit as the API does.
fn get_request(resources: Option<&ResourceRequirements>, name: &str) -> Option<Quantity> {
    let resources = resources?;
    get_quantity(resources.requests.as_ref(), name)
        .or_else(|| get_quantity(resources.limits.as_ref(), name))
}

fn get_limit(resources: Option<&ResourceRequirements>, name: &str) -> Option<Quantity> {
    get_quantity(resources?.limits.as_ref(), name)
}

/// Returns the limit, treating zero as unlimited.
fn get_nonzero_limit(resources: Option<&ResourceRequirements>, name: &str) -> Option<Quantity> {
    get_limit(resources, name).filter(|limit| limit.nano > 0)
}

/// Returns the lower of the container's and the Pod's limit, because applications read their own
/// cgroup to size themselves.
pub fn compute_effective_limit(
    spec: &PodSpec,
    container: &Container,
    name: &str,
) -> Option<Quantity> {
    [&container.resources, &spec.resources]
        .into_iter()
        .filter_map(|resources| get_nonzero_limit(resources.as_ref(), name))
        .min()
}

/// Computes the QoS class from the Pod-level or container resources.
pub fn compute_qos_class(spec: &PodSpec) -> QualityOfService {
    let requested = |resources: Option<&ResourceRequirements>| {
        let requests = resources.and_then(|resources| resources.requests.as_ref());
        ["cpu", "memory"].map(|name| RequestAndLimit {
            request: get_quantity(requests, name),
            limit: get_limit(resources, name),
        })
    };
    QualityOfService::from_resources(
        requested(spec.resources.as_ref()),
        all_containers(spec).flat_map(|container| requested(container.resources.as_ref())),
    )
}

/// The cgroup values of one container. `node_memory_bytes` scales the OOM score of Burstable Pods.
pub fn build_container_resources(
    spec: &PodSpec,
    container: &Container,
    node_memory_bytes: i64,
) -> Resources {
    let resources = container.resources.as_ref();
    Resources {
        cpu_shares: Some(to_cpu_shares(
            get_request(resources, "cpu").map_or(0, |quantity| quantity.milli()),
        )),
        cpu_quota_micros: compute_effective_limit(spec, container, "cpu")
            .map(|quantity| to_cpu_quota(quantity.milli())),
        memory_limit_bytes: compute_effective_limit(spec, container, "memory")
            .map(|quantity| quantity.value()),
        huge_page_limits: compute_pod_huge_pages(spec)
            .into_keys()
            .map(|size| (size, get_huge_page_limit(container, size).unsigned_abs()))
            .collect(),
        pids_limit: None,
        oom_score_adj: Some(compute_container_oom_score(spec, container, node_memory_bytes)),
    }
}

/// Returns the Pod's effective total of `value_of`: the larger of all app containers plus sidecars,
/// and any init container plus the sidecars before it. Returns `None` if `value_of` does for any
/// container.
pub fn compute_peak(spec: &PodSpec, value_of: impl Fn(&Container) -> Option<i64>) -> Option<i64> {
    let (mut sidecars, mut peak): (i64, i64) = (0, 0);
    for container in init_containers(spec) {
        let with_sidecars = sidecars.saturating_add(value_of(container)?);
        peak = peak.max(with_sidecars);
        if init_role(container) == Role::Sidecar {
            sidecars = with_sidecars;
        }
    }
    let mut sum = sidecars;
    for container in &spec.containers {
        sum = sum.saturating_add(value_of(container)?);
    }
    Some(sum.max(peak))
}

/// Computes the Pod's cgroup values. A resource is limited if the Pod or every container sets a
/// limit.
pub fn build_pod_resources(spec: &PodSpec) -> Resources {
    let pod_limit = |name: &str, unit: fn(Quantity) -> i64| {
        let pod_level = get_nonzero_limit(spec.resources.as_ref(), name).map(unit);
        let overhead = get_quantity(spec.overhead.as_ref(), name).map_or(0, unit);
        let limit = pod_level.or_else(|| {
            compute_peak(spec, |container| {
                get_nonzero_limit(container.resources.as_ref(), name).map(unit)
            })
        });
        limit.map(|limit| limit.saturating_add(overhead))
    };
    Resources {
        cpu_shares: Some(to_cpu_shares(compute_pod_requests(spec).cpu_millis)),
        cpu_quota_micros: pod_limit("cpu", |limit| limit.milli()).map(to_cpu_quota),
        memory_limit_bytes: pod_limit("memory", |limit| limit.value()),
        huge_page_limits: compute_pod_huge_pages(spec),
        pids_limit: Some(POD_PIDS_LIMIT),
        oom_score_adj: None,
    }
}

/// Returns the bytes of huge pages that the Pod may use, by page size in bytes.
pub fn compute_pod_huge_pages(spec: &PodSpec) -> BTreeMap<u64, u64> {
    let sizes: BTreeSet<u64> =
        all_containers(spec).flat_map(list_huge_page_limits).map(|(size, _)| size).collect();
    let total = |size| compute_peak(spec, |container| Some(get_huge_page_limit(container, size)));
    sizes.into_iter().map(|size| (size, total(size).unwrap_or(0).unsigned_abs())).collect()
}

fn get_huge_page_limit(container: &Container, page_bytes: u64) -> i64 {
    list_huge_page_limits(container)
        .find(|(size, _)| *size == page_bytes)
        .map_or(0, |(_, bytes)| bytes)
}

fn list_huge_page_limits(container: &Container) -> impl Iterator<Item = (u64, i64)> {
    let limits = container.resources.iter().flat_map(|resources| resources.limits.iter().flatten());
    limits.filter_map(|(name, limit)| {
        Some((parse_page_size(name)?, Quantity::parse(&limit.0).ok()?.value()))
    })
}

/// The total resource requests of a Pod.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Requests {
    pub cpu_millis: i64,
    pub memory_bytes: i64,
    pub storage_bytes: i64,
}

impl Requests {
    /// Adds the requests for each resource, saturating on overflow.
    pub fn plus(self, other: Self) -> Self {
        Requests {
            cpu_millis: self.cpu_millis.saturating_add(other.cpu_millis),
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
            storage_bytes: self.storage_bytes.saturating_add(other.storage_bytes),
        }
    }

    /// Subtracts the requests for each resource, saturating on overflow.
    pub fn minus(self, other: Self) -> Self {
        Requests {
            cpu_millis: self.cpu_millis.saturating_sub(other.cpu_millis),
            memory_bytes: self.memory_bytes.saturating_sub(other.memory_bytes),
            storage_bytes: self.storage_bytes.saturating_sub(other.storage_bytes),
        }
    }

    fn max(self, other: Self) -> Self {
        Requests {
            cpu_millis: self.cpu_millis.max(other.cpu_millis),
            memory_bytes: self.memory_bytes.max(other.memory_bytes),
            storage_bytes: self.storage_bytes.max(other.storage_bytes),
        }
    }
}

/// Returns the Pod-level requests, falling back to the total of its containers, plus overhead.
pub fn compute_pod_requests(spec: &PodSpec) -> Requests {
    let pod_level = |name| get_request(spec.resources.as_ref(), name);
    let total = sum_container_requests(spec);
    let overhead = |name| get_quantity(spec.overhead.as_ref(), name).unwrap_or_default();
    let requests = Requests {
        cpu_millis: pod_level("cpu").map_or(total.cpu_millis, |quantity| quantity.milli()),
        memory_bytes: pod_level("memory").map_or(total.memory_bytes, |quantity| quantity.value()),
        ..total
    };
    requests.plus(Requests {
        cpu_millis: overhead("cpu").milli(),
        memory_bytes: overhead("memory").value(),
        storage_bytes: overhead("ephemeral-storage").value(),
    })
}

/// Totals the container requests in the same way as [`compute_peak`].
fn sum_container_requests(spec: &PodSpec) -> Requests {
    let value_of = |container: &Container| {
        let requested =
            |name: &str| get_request(container.resources.as_ref(), name).unwrap_or_default();
        Requests {
            cpu_millis: requested("cpu").milli(),
            memory_bytes: requested("memory").value(),
            storage_bytes: requested("ephemeral-storage").value(),
        }
    };
    let mut sidecars = Requests::default();
    let mut peak = Requests::default();
    for container in init_containers(spec) {
        let with_sidecars = sidecars.plus(value_of(container));
        peak = peak.max(with_sidecars);
        if init_role(container) == Role::Sidecar {
            sidecars = with_sidecars;
        }
    }
    spec.containers.iter().fold(sidecars, |sum, container| sum.plus(value_of(container))).max(peak)
}

/// Converts millicores to cgroup v1 shares.
pub fn to_cpu_shares(milli: i64) -> u64 {
    u64::try_from((milli.saturating_mul(SHARES_PER_CPU) / 1000).max(MIN_SHARES)).unwrap_or(2)
}

fn to_cpu_quota(milli: i64) -> i64 {
    milli.saturating_mul(QUOTA_MICROS_PER_MILLI).clamp(MIN_QUOTA_MICROS, MAX_QUOTA_MICROS)
}

/// Computes `oom_score_adj`. Node-critical Pods are killed last, and a sidecar is at least as
/// protected as any app container.
fn compute_container_oom_score(spec: &PodSpec, container: &Container, node_memory: i64) -> i32 {
    if spec.priority_class_name.as_deref() == Some(NODE_CRITICAL) {
        return GUARANTEED_OOM_SCORE;
    }
    let class = compute_qos_class(spec);
    // Pod-level memory requests beyond the containers' total are split evenly among them.
    let surplus = get_request(spec.resources.as_ref(), "memory")
        .map_or(0, |quantity| quantity.value() - sum_container_requests(spec).memory_bytes);
    let share = surplus.max(0) / all_containers(spec).count().max(1) as i64;
    let score = |container: &Container| {
        let requested = get_request(container.resources.as_ref(), "memory")
            .map_or(0, |quantity| quantity.value());
        compute_oom_score(class, requested.saturating_add(share), node_memory)
    };
    let sidecar = init_role(container) == Role::Sidecar
        && init_containers(spec).iter().any(|init| init.name == container.name);
    let lowest_app_score = spec.containers.iter().map(score).min().filter(|_| sidecar);
    lowest_app_score
        .map_or(score(container), |lowest_app_score| lowest_app_score.min(score(container)))
}

/// BestEffort Pods are killed first and Guaranteed Pods last. Burstable Pods are protected in
/// proportion to their memory request.
fn compute_oom_score(class: QualityOfService, memory_request: i64, node_memory: i64) -> i32 {
    match class {
        QualityOfService::Guaranteed => GUARANTEED_OOM_SCORE,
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
            (
                json!({"requests": {"cpu": "1"}, "limits": {"cpu": "500M"}}),
                1024,
                Some(MAX_QUOTA_MICROS),
                None,
                999,
            ),
            (json!({"limits": {"cpu": "1m"}}), 2, Some(1000), None, 999),
            (
                json!({"limits": {"cpu": "1", "memory": "256Mi"}}),
                1024,
                Some(100_000),
                Some(256 << 20),
                -997,
            ),
            (
                json!({"requests": {"cpu": "1", "memory": "256Mi"}, "limits": {"memory": "512Mi"}}),
                1024,
                None,
                Some(512 << 20),
                750,
            ),
            (json!({"requests": {"memory": "4Gi"}}), 2, None, None, 3),
            (
                json!({"limits": {"cpu": "0.1", "memory": "100M"}}),
                102,
                Some(10_000),
                Some(100_000_000),
                -997,
            ),
        ];
        for (resources, shares, quota, memory, score) in cases {
            let spec = pod(json!([{"name": "a", "resources": resources}]));
            let actual = build_container_resources(&spec, &spec.containers[0], gibibyte);
            assert_eq!(
                (
                    actual.cpu_shares,
                    actual.cpu_quota_micros,
                    actual.memory_limit_bytes,
                    actual.oom_score_adj
                ),
                (Some(shares), quota, memory, Some(score)),
                "{resources}"
            );
        }
    }

    #[test]
    fn node_critical_pods_are_oom_killed_last() {
        for (class, expected) in [("system-node-critical", -997), ("system-cluster-critical", 1000)]
        {
            let mut spec = pod(json!([{"name": "a"}]));
            spec.priority_class_name = Some(class.into());
            assert_eq!(
                build_container_resources(&spec, &spec.containers[0], 1 << 30).oom_score_adj,
                Some(expected),
                "{class}"
            );
        }
    }

    #[test]
    fn pod_limits_only_when_every_container_is_limited() {
        let spec =
            pod(json!([{"name": "a", "resources": {"limits": {"memory": "1Mi", "cpu": "1"}}},
                              {"name": "b", "resources": {"limits": {"memory": "2Mi"}}}]));
        let actual = build_pod_resources(&spec);
        assert_eq!((actual.memory_limit_bytes, actual.cpu_quota_micros), (Some(3 << 20), None));
        assert_eq!(actual.pids_limit, Some(POD_PIDS_LIMIT));
    }

    #[test]
    fn pod_limit_includes_sidecars_and_init_peak() {
        let memory =
            |amount: &str| json!({"limits": {"memory": amount}, "requests": {"memory": amount}});
        let container =
            |name: &str, amount: &str| json!({"name": name, "resources": memory(amount)});
        let mut sidecar = container("s", "2Mi");
        sidecar["restartPolicy"] = json!("Always");
        // init containers, app containers, limit of the Pod in MiB
        let cases = [
            (json!([container("i", "9Mi")]), json!([container("a", "1Mi")]), 9),
            (json!([sidecar, container("i", "9Mi")]), json!([container("a", "1Mi")]), 11),
            (json!([container("i", "9Mi"), sidecar]), json!([container("a", "8Mi")]), 10),
            (json!([sidecar]), json!([container("a", "1Mi"), container("b", "1Mi")]), 4),
        ];
        for (init, containers, expected) in cases {
            let spec: PodSpec = piecework_codec::from_value(
                json!({"initContainers": init, "containers": containers}),
            )
            .unwrap();
            assert_eq!(
                build_pod_resources(&spec).memory_limit_bytes,
                Some(expected << 20),
                "{spec:?}"
            );
        }
        let spec: PodSpec = piecework_codec::from_value(
            json!({"initContainers": [{"name": "s", "restartPolicy": "Always"}],
            "containers": [{"name": "a", "resources": {"requests": {"memory": "512Mi"}}}]}),
        )
        .unwrap();
        let value_of = |container: &Container| {
            build_container_resources(&spec, container, 1 << 30).oom_score_adj
        };
        assert_eq!(
            (value_of(&spec.init_containers.as_ref().unwrap()[0]), value_of(&spec.containers[0])),
            (Some(500), Some(500))
        );
    }

    #[test]
    fn computes_qos_class() {
        let cases = [
            (json!([{"name": "a"}]), "BestEffort"),
            (json!([{"name": "a", "resources": {"requests": {"cpu": "0"}}}]), "BestEffort"),
            (json!([{"name": "a", "resources": {"requests": {"cpu": "1"}}}]), "Burstable"),
            (
                json!([{"name": "a", "resources": {"limits": {"cpu": "1", "memory": "1Gi"}}}]),
                "Guaranteed",
            ),
            (
                json!([
                    {"name": "a", "resources": {"limits": {"cpu": "1", "memory": "1Gi"}}},
                    {"name": "b"}
                ]),
                "Burstable",
            ),
            (
                json!([{
                    "name": "a",
                    "resources": {
                        "limits": {"cpu": "1", "memory": "1Gi"},
                        "requests": {"cpu": "1000m", "memory": "1024Mi"},
                    },
                }]),
                "Guaranteed",
            ),
            (
                json!([{
                    "name": "a",
                    "resources": {
                        "limits": {"cpu": "1", "memory": "1Gi"},
                        "requests": {"cpu": "1m"},
                    },
                }]),
                "Burstable",
            ),
        ];
        for (containers, expected) in cases {
            assert_eq!(
                compute_qos_class(&pod(containers.clone())).as_str(),
                expected,
                "{containers}"
            );
        }
    }
}
