//! `--gpus`: chooses a kind of GPU and adds it to a Job's resources.

use std::{collections::BTreeMap, str::FromStr};

use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{Container, Node},
};
use piecework_api::{InvalidValue, names, quantity::Quantity};
use piecework_batch_api::usage::is_gpu;
use piecework_client::untyped::Failure;

use super::gang;
use crate::object::access::{iter_limits, pod_spec, pod_spec_mut, set_resource};

/// The kind that is assumed if the nodes are unknown.
pub const DEFAULT_KIND: &str = "nvidia.com/gpu";

/// The value of `--gpus`.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct GpuRequest {
    /// An extended resource, such as `amd.com/gpu`.
    pub kind: Option<String>,
    pub count: u16,
}

impl FromStr for GpuRequest {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (kind, count) = text.split_once('=').map_or((None, text), |(k, n)| (Some(k), n));
        let is_valid =
            |kind: &str| kind.contains('/') && names::validate_qualified_name(kind).is_empty();
        match count.parse() {
            Ok(count) if kind.is_none_or(is_valid) => {
                Ok(Self { kind: kind.map(str::to_owned), count })
            }
            _ => Err(InvalidValue::new(
                "expected a whole number or KIND=N, such as 1 or amd.com/gpu=2",
            )),
        }
    }
}

/// The largest number of devices on one node, by kind.
#[derive(Debug, Default)]
pub struct DeviceSupply(BTreeMap<String, i64>);

impl DeviceSupply {
    /// Adds the extended resources of a node.
    pub fn add_node(&mut self, node: &Node) {
        for (kind, amount) in node.status.iter().flat_map(|status| &status.allocatable).flatten() {
            let count = Quantity::parse(&amount.0).map_or(0, |amount| amount.value());
            if kind.contains('/') && count > self.count(kind) {
                self.0.insert(kind.clone(), count);
            }
        }
    }

    /// Returns the largest number of devices of this kind that a Pod can get.
    pub fn count(&self, kind: &str) -> i64 {
        self.0.get(kind).copied().unwrap_or(0)
    }

    /// Returns whether any node has a GPU.
    pub fn has_gpus(&self) -> bool {
        self.0.keys().any(|kind| is_gpu(kind))
    }

    /// Returns the only kind of GPU. `owner` is the subject of error messages.
    ///
    /// # Errors
    ///
    /// Fails if there are no GPUs, or several kinds.
    pub fn choose_kind(&self, owner: &str, count: u16) -> Result<String, Failure> {
        let (gpus, others): (Vec<&str>, Vec<&str>) =
            self.0.keys().map(String::as_str).partition(|kind| is_gpu(kind));
        let format_choices = |kinds: &[&str]| {
            Vec::from_iter(kinds.iter().map(|kind| format!("--gpus {kind}={count}"))).join(" or ")
        };
        let problem = match gpus[..] {
            [kind] => return Ok(kind.to_owned()),
            [] if others.is_empty() => "no GPUs; list them in its CUDA_VISIBLE_DEVICES or \
                ROCR_VISIBLE_DEVICES, or unset those, generate a CDI spec with `nvidia-ctk cdi \
                generate` or `amd-ctk cdi generate`, and check --cdi-spec-dir"
                .to_owned(),
            [] => format!("no GPUs; for its other devices, use {}", format_choices(&others)),
            _ => format!("several kinds of GPU; use {}", format_choices(&gpus)),
        };
        Err(Failure::usage(format!("--gpus {count}: {owner} has {problem}")))
    }
}

/// Returns the kind of GPU that a Job already requests.
pub fn find_kind(job: &Job) -> Option<String> {
    pod_spec(job).containers.iter().flat_map(iter_limits).find(|kind| is_gpu(kind)).cloned()
}

/// Replaces the GPUs of the main containers that have any, or else gives them to the first one.
pub fn apply(job: &mut Job, kind: &str, count: u16) {
    gang::update_variable(job, gang::SLOTS_VARIABLE, count.max(1));
    let containers = &mut pod_spec_mut(job).containers;
    let is_replaced = |name: &String| name == kind || is_gpu(name);
    let has_gpus = |container: &Container| iter_limits(container).any(is_replaced);
    let fallback = (!containers.iter().any(has_gpus)).then_some(0);
    for (index, container) in containers.iter_mut().enumerate() {
        if !has_gpus(container) && fallback != Some(index) {
            continue;
        }
        if let Some(resources) = &mut container.resources {
            for amounts in resources.requests.iter_mut().chain(&mut resources.limits) {
                amounts.retain(|name, _| !is_replaced(name));
            }
        }
        if count > 0 {
            set_resource(container, kind, &count.to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rejects_malformed_gpu_requests() {
        for text in ["", "all", "0.5", "-1", "cpu=1", "=1", "amd.com/gpu", "a b/gpu=1"] {
            assert!(text.parse::<GpuRequest>().is_err(), "{text}");
        }
    }

    #[test]
    fn chooses_the_only_gpu_kind() {
        for (allocatable, expected) in [
            (json!({"a.io/gpu": "0", "b.io/gpu": "1", "c.io/fpga": "1"}), "chose b.io/gpu"),
            (json!({"cpu": "2"}), "no GPUs; list them in its CUDA_VISIBLE_DEVICES"),
            (json!({"c.io/fpga": "1"}), "other devices, use --gpus c.io/fpga=2"),
            (json!({"a.io/gpu": "1", "b.io/gpu": "1"}), "--gpus a.io/gpu=2 or --gpus b.io/gpu=2"),
        ] {
            let mut supply = DeviceSupply::default();
            let node = json!({"status": {"allocatable": allocatable}});
            supply.add_node(&crate::object::requests::decode(&node).unwrap());
            let text = (supply.choose_kind("it", 2))
                .map_or_else(|error| error.to_string(), |kind| format!("chose {kind}"));
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn replaces_gpus_without_adding_them_to_other_containers() {
        let build = |resources: serde_json::Value| -> Job {
            let containers = json!([{}, {"resources": resources}]);
            let job = json!({"spec": {"template": {"spec": {"containers": containers}}}});
            crate::object::requests::decode(&job).unwrap()
        };
        let mut job = build(json!({"limits": {"a.io/gpu": "1"}}));
        apply(&mut job, "b.io/gpu", 2);
        assert_eq!(job, build(json!({"limits": {"b.io/gpu": "2"}, "requests": {"b.io/gpu": "2"}})));
        apply(&mut job, DEFAULT_KIND, 0);
        assert_eq!(find_kind(&job), None);
    }
}
