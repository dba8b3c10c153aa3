//! Builds the Node object and its patches (spec/api.md 9).

use std::{collections::BTreeMap, net::IpAddr};

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Node, Taint},
    apimachinery::pkg::api::resource::Quantity,
};
use piecework_api::{
    admission::network_policy::UNSUPPORTED_ANNOTATION, driver_volume::DRIVERS_ANNOTATION,
    huge_pages, time::truncate_to_seconds, version::GIT_VERSION,
};
use piecework_images::Image;
use serde_json::{Value, json};
use tokio::sync::SetOnce;

use crate::{
    host::info::HostInfo,
    limits::{MAX_REPORTED_IMAGE_NAMES, MAX_REPORTED_IMAGES},
    pod::{devices::DeviceCounts, resources::get_quantity},
    pressure::{signal::Pressure, state::Pressures},
};

/// The static information that the agent publishes on its Node.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeInfo {
    pub name: String,
    pub host: HostInfo,
    pub max_pods: u32,
    /// Port of the logs server.
    pub port: u16,
    /// `name://version` of the runtime.
    pub runtime: String,
    /// Address of the logs server, and the gateway through which other nodes reach local Pods.
    pub address: IpAddr,
    /// Labels in addition to the standard ones.
    pub labels: BTreeMap<String, String>,
    /// Applied only when the Node is created.
    pub taints: Vec<Taint>,
    /// See `name_claim::build_identity`.
    pub identity: String,
    /// The storage drivers that are mapped to directories.
    pub volume_drivers: Vec<String>,
    /// Why the node cannot enforce NetworkPolicies. May be set after registration.
    pub policy_unsupported: SetOnce<String>,
}

/// Annotation that identifies which agent owns the Node.
const IDENTITY_ANNOTATION: &str = "piecework.dev/agent";

/// Returns (type, status, reason, message) for each condition, in upstream's order.
fn compute_condition_values<'a>(
    not_ready_reason: Option<&'a str>,
    pressures: &Pressures,
) -> [(&'static str, &'static str, &'static str, &'a str); 4] {
    let is_under = |pressure| pressures.contains(&pressure);
    [
        match is_under(Pressure::Memory) {
            true => (
                "MemoryPressure",
                "True",
                "KubeletHasInsufficientMemory",
                "kubelet has insufficient memory available",
            ),
            false => (
                "MemoryPressure",
                "False",
                "KubeletHasSufficientMemory",
                "kubelet has sufficient memory available",
            ),
        },
        match is_under(Pressure::Disk) {
            true => ("DiskPressure", "True", "KubeletHasDiskPressure", "kubelet has disk pressure"),
            false => (
                "DiskPressure",
                "False",
                "KubeletHasNoDiskPressure",
                "kubelet has no disk pressure",
            ),
        },
        match is_under(Pressure::Pid) {
            true => (
                "PIDPressure",
                "True",
                "KubeletHasInsufficientPID",
                "kubelet has insufficient PID available",
            ),
            false => (
                "PIDPressure",
                "False",
                "KubeletHasSufficientPID",
                "kubelet has sufficient PID available",
            ),
        },
        match not_ready_reason {
            None => ("Ready", "True", "KubeletReady", "kubelet is posting ready status"),
            Some(message) => ("Ready", "False", "KubeletNotReady", message),
        },
    ]
}

impl NodeInfo {
    /// Builds the Node to create.
    pub fn build_node(&self) -> Value {
        json!({
            "apiVersion": "v1",
            "kind": "Node",
            "metadata": self.build_metadata(),
            "spec": {"taints": self.taints},
        })
    }

    /// Builds a metadata patch for an existing Node, preserving other labels and all taints.
    pub fn build_metadata_patch(&self) -> Value {
        let mut metadata = self.build_metadata();
        // Null removes the value of a previous run.
        metadata["annotations"][UNSUPPORTED_ANNOTATION] = json!(self.policy_unsupported.get());
        if self.volume_drivers.is_empty() {
            metadata["annotations"][DRIVERS_ANNOTATION] = Value::Null;
        }
        json!({"metadata": metadata})
    }

    /// Returns `true` if another agent has registered `node`.
    pub fn is_owned_by_other(&self, node: &Node) -> bool {
        let owner = node
            .metadata
            .annotations
            .as_ref()
            .and_then(|annotations| annotations.get(IDENTITY_ANNOTATION));
        !self.identity.is_empty() && owner.is_some_and(|owner| *owner != self.identity)
    }

    fn build_metadata(&self) -> Value {
        let mut metadata = json!({"name": self.name, "labels": self.build_labels()});
        if !self.identity.is_empty() {
            metadata["annotations"] = json!({IDENTITY_ANNOTATION: self.identity});
        }
        if let Some(reason) = self.policy_unsupported.get() {
            metadata["annotations"][UNSUPPORTED_ANNOTATION] = json!(reason);
        }
        if !self.volume_drivers.is_empty() {
            metadata["annotations"][DRIVERS_ANNOTATION] = json!(self.volume_drivers.join(","));
        }
        metadata
    }

    fn build_labels(&self) -> Value {
        let mut labels = json!(self.labels);
        let standard = json!({
            "kubernetes.io/hostname": self.name,
            "kubernetes.io/os": "linux",
            "kubernetes.io/arch": self.host.architecture,
            "beta.kubernetes.io/os": "linux",
            "beta.kubernetes.io/arch": self.host.architecture,
        });
        if let (Some(labels), Some(standard)) = (labels.as_object_mut(), standard.as_object()) {
            labels.extend(standard.clone());
        }
        labels
    }

    /// Builds the strategic merge patch for `nodes/status`.
    pub fn build_status_patch(
        &self,
        current: &Node,
        not_ready_reason: Option<&str>,
        pressures: &Pressures,
        now: Timestamp,
    ) -> Value {
        let mut resources = json!({
            "cpu": self.host.cpus.to_string(),
            "memory": format!("{}Ki", self.host.memory_bytes / 1024),
            "pods": self.max_pods.to_string(),
            "ephemeral-storage": format!("{}Ki", self.host.storage_bytes / 1024),
        });
        for (page_bytes, bytes) in &self.host.huge_pages {
            resources[huge_pages::format_resource_name(*page_bytes)] =
                json!(piecework_api::quantity::format_bytes(*bytes));
        }
        let mut allocatable = resources.clone();
        allocatable["memory"] = json!(format!("{}Ki", self.host.allocatable_memory_bytes() / 1024));
        for (name, amount) in diff_extended_resources(current) {
            allocatable[name] = amount;
        }
        json!({
            "status": {
                "capacity": resources,
                "allocatable": allocatable,
                "addresses": [
                    {"type": "InternalIP", "address": self.address},
                    {"type": "Hostname", "address": self.name}
                ],
                "daemonEndpoints": {"kubeletEndpoint": {"Port": self.port}},
                "nodeInfo": {
                    "architecture": self.host.architecture,
                    "bootID": self.host.boot_id,
                    "containerRuntimeVersion": self.runtime,
                    "kernelVersion": self.host.kernel,
                    "kubeProxyVersion": "",
                    "kubeletVersion": GIT_VERSION,
                    "machineID": self.host.machine_id,
                    "operatingSystem": "linux",
                    "osImage": self.host.os_image,
                    "systemUUID": self.host.system_uuid,
                },
                "conditions": build_conditions(current, not_ready_reason, pressures, now),
            },
        })
    }
}

/// Adds CDI devices to the capacity and the allocatable resources in a status patch.
pub fn add_devices(patch: &mut Value, devices: &DeviceCounts) {
    for (kind, count) in devices {
        for list in ["capacity", "allocatable"] {
            patch["status"][list][kind] = json!(count.to_string());
        }
    }
}

/// Returns `true` if the Node's capacity has these numbers of devices.
pub fn advertises_devices(node: &Node, devices: &DeviceCounts) -> bool {
    devices.iter().all(|(kind, count)| get_capacity(node, kind) == Some(*count))
}

/// Returns the Node's capacity of an extended resource.
pub fn get_capacity(node: &Node, resource: &str) -> Option<usize> {
    get_quantity(node.status.as_ref()?.capacity.as_ref(), resource)?.value().try_into().ok()
}

/// Returns `true` if the extended resources in `capacity` and `allocatable` differ.
pub fn has_new_resources(node: &Node) -> bool {
    !diff_extended_resources(node).is_empty()
}

/// Returns the changes that copy extended resources (`example.com/gpu`) from `capacity`, where
/// other clients write them, to `allocatable`.
fn diff_extended_resources(node: &Node) -> BTreeMap<String, Value> {
    let status = node.status.as_ref();
    let extended = |amounts: Option<&BTreeMap<String, Quantity>>| -> BTreeMap<String, Quantity> {
        let named = amounts.into_iter().flatten().filter(|(name, _)| name.contains('/'));
        named.map(|(name, amount)| (name.clone(), amount.clone())).collect()
    };
    let capacity = extended(status.and_then(|status| status.capacity.as_ref()));
    let allocatable = extended(status.and_then(|status| status.allocatable.as_ref()));
    let removed = allocatable
        .keys()
        .filter(|name| !capacity.contains_key(*name))
        .map(|name| (name.clone(), Value::Null));
    let new = capacity.iter().filter(|(name, amount)| allocatable.get(*name) != Some(*amount));
    removed.chain(new.map(|(name, amount)| (name.clone(), json!(amount)))).collect()
}

/// Builds `status.images` from the largest images.
pub fn build_image_list(mut images: Vec<Image>) -> Value {
    images.sort_by(|left, right| {
        right.size_bytes.cmp(&left.size_bytes).then_with(|| left.id.cmp(&right.id))
    });
    let reported =
        images.into_iter().filter(|image| !image.references.is_empty()).take(MAX_REPORTED_IMAGES);
    let names = |image: &Image| -> Vec<String> {
        image
            .digests
            .iter()
            .chain(&image.references)
            .take(MAX_REPORTED_IMAGE_NAMES)
            .cloned()
            .collect()
    };
    reported.map(|image| json!({"names": names(&image), "sizeBytes": image.size_bytes})).collect()
}

fn build_conditions(
    current: &Node,
    not_ready_reason: Option<&str>,
    pressures: &Pressures,
    now: Timestamp,
) -> Vec<Value> {
    let existing =
        current.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    compute_condition_values(not_ready_reason, pressures)
        .into_iter()
        .map(|(type_, status, reason, message)| {
            let transition = existing
                .iter()
                .find(|condition| condition.type_ == type_ && condition.status == status)
                .and_then(|condition| condition.last_transition_time.as_ref())
                .map_or_else(|| truncate_to_seconds(now), |time| time.0);
            json!({
                "type": type_,
                "status": status,
                "reason": reason,
                "message": message,
                "lastHeartbeatTime": truncate_to_seconds(now).to_string(),
                "lastTransitionTime": transition.to_string(),
            })
        })
        .collect()
}

#[cfg(test)]
pub(super) mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    pub(crate) fn node_info() -> NodeInfo {
        let host = HostInfo {
            cpus: 2,
            memory_bytes: 4096,
            storage_bytes: 8192,
            architecture: "amd64",
            ..HostInfo::default()
        };
        NodeInfo {
            identity: "a".into(),
            volume_drivers: Vec::new(),
            policy_unsupported: SetOnce::new(),
            name: "n".into(),
            host,
            max_pods: 1000,
            port: 4242,
            runtime: "piecework://0.1.0".into(),
            address: "10.0.0.7".parse().unwrap(),
            labels: BTreeMap::from([("disk".into(), "ssd".into())]),
            taints: Vec::new(),
        }
    }

    #[test]
    fn detects_node_owned_by_other_agent() {
        let node = |identity: &str| -> Node {
            piecework_codec::from_value(
                NodeInfo { identity: identity.into(), ..node_info() }.build_node(),
            )
            .unwrap()
        };
        let local = node_info();
        assert!(local.is_owned_by_other(&node("b")));
        assert!(
            !local.is_owned_by_other(&node("a")) && !local.is_owned_by_other(&node("")),
            "same or missing identity"
        );
        assert!(
            !NodeInfo { identity: String::new(), ..node_info() }.is_owned_by_other(&node("b")),
            "an empty identity disables the check"
        );
    }

    #[test]
    fn extended_resources_of_the_capacity_become_allocatable() {
        // (capacity, allocatable, expected extended resources in the patch)
        let cases = [
            (json!({"cpu": "2"}), json!({"cpu": "1"}), json!({})),
            (json!({"example.com/dongle": "4"}), json!({}), json!({"example.com/dongle": "4"})),
            (json!({"example.com/dongle": "4"}), json!({"example.com/dongle": "4"}), json!({})),
            (
                json!({"example.com/dongle": "3"}),
                json!({"example.com/dongle": "4"}),
                json!({"example.com/dongle": "3"}),
            ),
            (json!({}), json!({"example.com/dongle": "4"}), json!({"example.com/dongle": null})),
        ];
        for (capacity, allocatable, expected) in cases {
            let node: Node = piecework_codec::from_value(
                json!({"status": {"capacity": capacity, "allocatable": allocatable}}),
            )
            .unwrap();
            assert_eq!(has_new_resources(&node), expected != json!({}), "{capacity} {allocatable}");
            let patch = node_info().build_status_patch(
                &node,
                None,
                &Pressures::new(),
                Timestamp::UNIX_EPOCH,
            );
            let mut written = patch["status"]["allocatable"].clone();
            written.as_object_mut().unwrap().retain(|name, _| name.contains('/'));
            assert_eq!(written, expected, "{capacity} {allocatable}");
        }
    }

    #[test]
    fn node_has_configured_taints_labels_and_address() {
        let taint = Taint { key: "k".into(), effect: "NoSchedule".into(), ..Taint::default() };
        let node: Node = piecework_codec::from_value(
            NodeInfo { taints: vec![taint.clone()], ..node_info() }.build_node(),
        )
        .unwrap();
        assert_eq!(node.spec.unwrap().taints, Some(vec![taint]));
        let labels = node.metadata.labels.unwrap();
        assert_eq!(
            (labels["disk"].as_str(), labels["kubernetes.io/hostname"].as_str()),
            ("ssd", "n")
        );
        let status = node_info().build_status_patch(
            &Node::default(),
            None,
            &Pressures::new(),
            Timestamp::UNIX_EPOCH,
        );
        assert_eq!(status["status"]["addresses"][0]["address"], "10.0.0.7");
    }

    #[test]
    fn transition_time_changes_only_with_status() {
        let first: Timestamp = "2024-01-01T00:00:00.7Z".parse().unwrap();
        let later: Timestamp = "2024-01-01T00:05:00Z".parse().unwrap();
        let patch =
            node_info().build_status_patch(&Node::default(), None, &Pressures::new(), first);
        let mut node = node_info().build_node();
        node["status"] = patch["status"].clone();
        let node: Node = piecework_codec::from_value(node).unwrap();
        let again =
            node_info().build_status_patch(&node, None, &Pressures::from([Pressure::Disk]), later);
        let ready = &again["status"]["conditions"][3];
        assert_eq!(ready["lastTransitionTime"], "2024-01-01T00:00:00Z");
        assert_eq!(ready["lastHeartbeatTime"], "2024-01-01T00:05:00Z");
        let disk = &again["status"]["conditions"][1];
        assert_eq!(
            (&disk["status"], &disk["reason"]),
            (&json!("True"), &json!("KubeletHasDiskPressure"))
        );
        assert_eq!(disk["lastTransitionTime"], "2024-01-01T00:05:00Z");
        let stopped =
            node_info().build_status_patch(&node, Some("stopped"), &Pressures::new(), later);
        assert_eq!(stopped["status"]["conditions"][3]["status"], "False");
        assert_eq!(
            stopped["status"]["conditions"][3]["lastTransitionTime"],
            "2024-01-01T00:05:00Z"
        );
        assert_eq!(
            stopped["status"]["conditions"][0]["lastTransitionTime"],
            "2024-01-01T00:00:00Z"
        );
        assert_eq!(
            node.status.unwrap().daemon_endpoints.unwrap().kubelet_endpoint.unwrap().port,
            4242
        );
    }
}
