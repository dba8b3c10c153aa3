//! Sets the memory of new Pods. A limit is never raised to a size at which no Pod could run.

use std::collections::BTreeMap;

use k8s_openapi::{
    api::core::v1::{Container, Pod},
    apimachinery::pkg::api::resource,
};
use piecework_api::{
    admission::{limit_range, pod_resources, quota},
    defaults, kinds,
    quantity::Quantity,
};
use piecework_batch_api::extensions::OomRetry;
use piecework_json::Value;

use super::{
    format_bytes, format_limit,
    raised_limits::{ContainerLimits, RaisedLimits},
};
use crate::{
    batch::oom_kill::NEXT_LIMITS,
    job::{observed::SizeLimits, pods, sync::JobSync},
};

const MEMORY: &str = "memory";
/// Raised limits are rounded up to a multiple of this.
const MEBIBYTE: i64 = 1 << 20;

impl SizeLimits {
    /// Returns whether the Pod could run if nothing else used the quotas and nodes.
    fn admits(&self, pod: &Pod) -> bool {
        let (Some(kind), Ok(mut pod)) =
            (kinds::by_kind("v1", "Pod"), piecework_codec::to_value(pod))
        else {
            return false;
        };
        let ranges: Vec<&Value> = self.limit_ranges.iter().collect();
        defaults::apply(kind, &mut pod);
        limit_range::apply_defaults(&ranges, &mut pod);
        let fits_quota = |quota: &Value| {
            let hard = quota::parse_hard_limits(quota);
            let usage = quota::compute_charged_usage(quota, kind, Some(&pod));
            usage.iter().all(|(name, amount)| hard.get(name).is_none_or(|hard| amount <= hard))
        };
        let request = pod_resources::compute_effective(&pod["spec"], "requests").remove(MEMORY);
        limit_range::find_violations(&ranges, kind, &pod).is_empty()
            && request.zip(self.node_memory).is_none_or(|(request, size)| request.value() <= size)
            && self.quotas.iter().all(fits_quota)
            && fits_pod_resources(&pod["spec"])
    }
}

/// Returns whether the containers' memory is within the Pod-level `spec.resources`.
fn fits_pod_resources(spec: &Value) -> bool {
    let mut containers_only = spec.clone();
    containers_only["resources"] = Value::Null;
    ["requests", "limits"].into_iter().all(|field| {
        let total = pod_resources::compute_effective(&containers_only, field).remove(MEMORY);
        let bound = pod_resources::parse_amounts(&spec["resources"][field]).remove(MEMORY);
        total.zip(bound).is_none_or(|(total, bound)| total <= bound)
    })
}

/// Gives new Pods their raised limits and the [`NEXT_LIMITS`] annotation.
pub(crate) fn resize_pods(sync: &JobSync<'_>, pods: &mut [Pod]) {
    let Some(policy) = &sync.extensions.oom_retry else { return };
    let raised = RaisedLimits::read(sync.spec, &sync.status);
    let bounds = sync.state.size_limits.clone().unwrap_or_default();
    let mut sizes = BTreeMap::new();
    for pod in pods {
        let index =
            pods::index_limit(sync.spec).and_then(|limit| pods::parse_pod_index(pod, limit));
        let wanted = raised.get(index);
        let (limits, next) =
            sizes.entry(wanted).or_insert_with(|| choose_limits(pod, wanted, policy, &bounds));
        apply_limits(pod, limits);
        if !next.is_empty() {
            pod.metadata
                .annotations
                .get_or_insert_default()
                .insert(NEXT_LIMITS.into(), next.clone());
        }
    }
}

/// Returns the admissible limits closest to `wanted`, and the value of [`NEXT_LIMITS`] for them.
fn choose_limits(
    template: &Pod,
    wanted: Option<&ContainerLimits>,
    policy: &OomRetry,
    bounds: &SizeLimits,
) -> (ContainerLimits, String) {
    let grow = |limits: &ContainerLimits, container: &str, target: i64| {
        let current = *limits.get(container)?;
        let largest = find_largest(current, target.min(policy.cap.value()), |bytes| {
            let mut pod = template.clone();
            let mut limits = limits.clone();
            limits.insert(container.to_owned(), bytes);
            apply_limits(&mut pod, &limits);
            bounds.admits(&pod)
        });
        (largest > current).then_some(largest)
    };
    let mut limits: ContainerLimits = iter_containers(template)
        .filter_map(|container| Some((container.name.clone(), read_limit(container)?)))
        .collect();
    for (container, target) in wanted.into_iter().flatten() {
        if let Some(bytes) = grow(&limits, container, *target) {
            limits.insert(container.clone(), bytes);
        }
    }
    let next = limits.iter().filter_map(|(container, bytes)| {
        let mebibytes = (*bytes as f64 * policy.factor / MEBIBYTE as f64).ceil() as i64;
        Some(format_limit(container, grow(&limits, container, mebibytes.saturating_mul(MEBIBYTE))?))
    });
    let next = next.collect::<Vec<_>>().join(",");
    (limits, next)
}

/// Returns the largest value above `low` and up to `high` that fits, or else `low`.
fn find_largest(mut low: i64, mut high: i64, fits: impl Fn(i64) -> bool) -> i64 {
    if high > low && fits(high) {
        return high;
    }
    while high - low > 1 {
        let middle = low + (high - low) / 2;
        if fits(middle) { low = middle } else { high = middle }
    }
    low
}

/// Raises the limits, and the requests in proportion. Requests are rounded up, so the ratio that a
/// LimitRange may bound does not grow.
fn apply_limits(pod: &mut Pod, limits: &ContainerLimits) {
    let Some(spec) = &mut pod.spec else { return };
    for container in spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()) {
        let change = read_limit(container).zip(limits.get(&container.name).copied());
        let Some((old, new)) = change.filter(|(old, new)| new > old) else { continue };
        let resources = container.resources.get_or_insert_default();
        for list in [&mut resources.limits, &mut resources.requests].into_iter().flatten() {
            let Some(bytes) = read_memory(list) else { continue };
            let scaled = (bytes as u128 * new as u128).div_ceil(old as u128);
            let text = format_bytes(i64::try_from(scaled).unwrap_or(new));
            list.insert(MEMORY.into(), resource::Quantity(text));
        }
    }
}

/// Returns the memory limit of the named container in bytes.
pub(super) fn find_limit(pod: &Pod, name: &str) -> Option<i64> {
    read_limit(iter_containers(pod).find(|container| container.name == name)?)
}

fn iter_containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten().chain(&spec.containers))
}

fn read_limit(container: &Container) -> Option<i64> {
    read_memory(container.resources.as_ref()?.limits.as_ref()?)
}

fn read_memory(list: &BTreeMap<String, resource::Quantity>) -> Option<i64> {
    Some(Quantity::parse(&list.get(MEMORY)?.0).ok()?.value()).filter(|bytes| *bytes > 0)
}
