//! The Node object of this machine (spec/api.md 9).
//!
//! In: facts, name, port, the conditions that stand in the API. Out: documents to create and to patch. Never: a request.

use std::collections::BTreeMap;
use std::net::IpAddr;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Taint};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use piecework_api::time::whole_seconds;
use piecework_api::version::GIT_VERSION;
use piecework_images::Image;
use serde_json::{Value, json};

use crate::host::info::Facts;
use crate::limits::{TOLD_IMAGE_NAMES, TOLD_IMAGES};
use crate::pressure::{signal::Pressure, state::Pressures};

/// What the agent announces.
#[derive(Debug, Clone, PartialEq)]
pub struct Announcement {
    pub name: String,
    pub facts: Facts,
    pub max_pods: u32,
    /// Port of the logs server.
    pub port: u16,
    /// `name://version` of the runtime.
    pub runtime: String,
    /// Where the logs server listens, and other machines find Pods.
    pub address: IpAddr,
    /// Labels beside those that every node has.
    pub labels: BTreeMap<String, String>,
    /// Of a new Node; later ones are the administrator's.
    pub taints: Vec<Taint>,
    /// See `name::identity`.
    pub identity: String,
}

/// Whose the Node is, among agents that were given the same name.
const IDENTITY: &str = "piecework.dev/agent";

/// Conditions in upstream's order, each as it is told: type, status, reason, message.
fn told<'a>(obstacle: Option<&'a str>, pressures: &Pressures) -> [(&'static str, &'static str, &'static str, &'a str); 4] {
    let pressed = |pressure| pressures.contains(&pressure);
    [
        match pressed(Pressure::Memory) {
            true => ("MemoryPressure", "True", "KubeletHasInsufficientMemory", "kubelet has insufficient memory available"),
            false => ("MemoryPressure", "False", "KubeletHasSufficientMemory", "kubelet has sufficient memory available"),
        },
        match pressed(Pressure::Disk) {
            true => ("DiskPressure", "True", "KubeletHasDiskPressure", "kubelet has disk pressure"),
            false => ("DiskPressure", "False", "KubeletHasNoDiskPressure", "kubelet has no disk pressure"),
        },
        match pressed(Pressure::Pid) {
            true => ("PIDPressure", "True", "KubeletHasInsufficientPID", "kubelet has insufficient PID available"),
            false => ("PIDPressure", "False", "KubeletHasSufficientPID", "kubelet has sufficient PID available"),
        },
        match obstacle {
            None => ("Ready", "True", "KubeletReady", "kubelet is posting ready status"),
            Some(why) => ("Ready", "False", "KubeletNotReady", why),
        },
    ]
}

impl Announcement {
    /// To create, when there is no such Node.
    pub fn node(&self) -> Value {
        json!({"apiVersion": "v1", "kind": "Node", "metadata": self.metadata(), "spec": {"taints": self.taints}})
    }

    /// To patch into an existing Node; labels and taints of others stay.
    pub fn metadata_patch(&self) -> Value {
        json!({"metadata": self.metadata()})
    }

    /// Whether another agent has announced itself under this name.
    pub fn is_anothers(&self, node: &Node) -> bool {
        let told = node.metadata.annotations.as_ref().and_then(|annotations| annotations.get(IDENTITY));
        !self.identity.is_empty() && told.is_some_and(|told| *told != self.identity)
    }

    fn metadata(&self) -> Value {
        let mut metadata = json!({"name": self.name, "labels": self.labels()});
        if !self.identity.is_empty() {
            metadata["annotations"] = json!({IDENTITY: self.identity});
        }
        metadata
    }

    fn labels(&self) -> Value {
        let mut labels = json!(self.labels);
        let own = json!({
            "kubernetes.io/hostname": self.name,
            "kubernetes.io/os": "linux",
            "kubernetes.io/arch": self.facts.architecture,
            "beta.kubernetes.io/os": "linux",
            "beta.kubernetes.io/arch": self.facts.architecture,
        });
        if let (Some(labels), Some(own)) = (labels.as_object_mut(), own.as_object()) {
            labels.extend(own.clone());
        }
        labels
    }

    /// The strategic patch for `nodes/status`. `obstacle`: why the node is not ready.
    pub fn status_patch(&self, current: &Node, obstacle: Option<&str>, pressures: &Pressures, now: Timestamp) -> Value {
        let resources = json!({
            "cpu": self.facts.cpus.to_string(),
            "memory": format!("{}Ki", self.facts.memory_bytes / 1024),
            "pods": self.max_pods.to_string(),
            "ephemeral-storage": format!("{}Ki", self.facts.storage_bytes / 1024),
        });
        let mut allocatable = resources.clone();
        for (name, amount) in extended_changes(current) {
            allocatable[name] = amount;
        }
        json!({"status": {
            "capacity": resources,
            "allocatable": allocatable,
            "addresses": [{"type": "InternalIP", "address": self.address}, {"type": "Hostname", "address": self.name}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": self.port}},
            "nodeInfo": {
                "architecture": self.facts.architecture,
                "bootID": self.facts.boot_id,
                "containerRuntimeVersion": self.runtime,
                "kernelVersion": self.facts.kernel,
                "kubeProxyVersion": "",
                "kubeletVersion": GIT_VERSION,
                "machineID": self.facts.machine_id,
                "operatingSystem": "linux",
                "osImage": self.facts.os_image,
                "systemUUID": self.facts.system_uuid,
            },
            "conditions": conditions(current, obstacle, pressures, now),
        }})
    }
}

/// Whether somebody wrote resources into the capacity, or took them out, that the scheduler does not count yet.
pub fn has_new_resources(node: &Node) -> bool {
    !extended_changes(node).is_empty()
}

/// What to write to `allocatable` so that it has the extended resources (`example.com/gpu`) of `capacity`, which others write there.
fn extended_changes(node: &Node) -> BTreeMap<String, Value> {
    let status = node.status.as_ref();
    let extended = |amounts: Option<&BTreeMap<String, Quantity>>| -> BTreeMap<String, Quantity> {
        let named = amounts.into_iter().flatten().filter(|(name, _)| name.contains('/'));
        named.map(|(name, amount)| (name.clone(), amount.clone())).collect()
    };
    let capacity = extended(status.and_then(|status| status.capacity.as_ref()));
    let allocatable = extended(status.and_then(|status| status.allocatable.as_ref()));
    let gone = allocatable.keys().filter(|name| !capacity.contains_key(*name)).map(|name| (name.clone(), Value::Null));
    let new = capacity.iter().filter(|(name, amount)| allocatable.get(*name) != Some(*amount));
    gone.chain(new.map(|(name, amount)| (name.clone(), json!(amount)))).collect()
}

/// `status.images`: the largest ones, as the scheduler of a cluster and people want to know.
pub fn images(mut images: Vec<Image>) -> Value {
    images.sort_by(|one, other| other.size_bytes.cmp(&one.size_bytes).then_with(|| one.id.cmp(&other.id)));
    let told = images.into_iter().filter(|image| !image.references.is_empty()).take(TOLD_IMAGES);
    let names = |image: &Image| -> Vec<String> { image.digests.iter().chain(&image.references).take(TOLD_IMAGE_NAMES).cloned().collect() };
    told.map(|image| json!({"names": names(&image), "sizeBytes": image.size_bytes})).collect()
}

fn conditions(current: &Node, obstacle: Option<&str>, pressures: &Pressures, now: Timestamp) -> Vec<Value> {
    let known = current.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    told(obstacle, pressures)
        .into_iter()
        .map(|(type_, status, reason, message)| {
            let transition = known
                .iter()
                .find(|condition| condition.type_ == type_ && condition.status == status)
                .and_then(|condition| condition.last_transition_time.as_ref())
                .map_or_else(|| whole_seconds(now), |time| time.0);
            json!({
                "type": type_, "status": status, "reason": reason, "message": message,
                "lastHeartbeatTime": whole_seconds(now).to_string(), "lastTransitionTime": transition.to_string(),
            })
        })
        .collect()
}

#[cfg(test)]
pub(super) mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    pub(crate) fn announcement() -> Announcement {
        let facts = Facts { cpus: 2, memory_bytes: 4096, storage_bytes: 8192, architecture: "amd64", ..Facts::default() };
        Announcement {
            identity: "a".into(),
            name: "n".into(),
            facts,
            max_pods: 1000,
            port: 4242,
            runtime: "piecework://0.1.0".into(),
            address: "10.0.0.7".parse().unwrap(),
            labels: BTreeMap::from([("disk".into(), "ssd".into())]),
            taints: Vec::new(),
        }
    }

    #[test]
    fn a_name_belongs_to_one_agent() {
        let node = |identity: &str| -> Node {
            piecework_codec::from_value(Announcement { identity: identity.into(), ..announcement() }.node()).unwrap()
        };
        let own = announcement();
        assert!(own.is_anothers(&node("b")));
        assert!(!own.is_anothers(&node("a")) && !own.is_anothers(&node("")), "its own, or of nobody who said so");
        assert!(!Announcement { identity: String::new(), ..announcement() }.is_anothers(&node("b")), "who has no identity asks nobody");
    }

    #[test]
    fn extended_resources_of_the_capacity_become_allocatable() {
        // capacity, allocatable, what is written to allocatable beside our own
        let cases = [
            (json!({"cpu": "2"}), json!({"cpu": "1"}), json!({})),
            (json!({"example.com/dongle": "4"}), json!({}), json!({"example.com/dongle": "4"})),
            (json!({"example.com/dongle": "4"}), json!({"example.com/dongle": "4"}), json!({})),
            (json!({"example.com/dongle": "3"}), json!({"example.com/dongle": "4"}), json!({"example.com/dongle": "3"})),
            (json!({}), json!({"example.com/dongle": "4"}), json!({"example.com/dongle": null})),
        ];
        for (capacity, allocatable, wanted) in cases {
            let node: Node = piecework_codec::from_value(json!({"status": {"capacity": capacity, "allocatable": allocatable}})).unwrap();
            assert_eq!(has_new_resources(&node), wanted != json!({}), "{capacity} {allocatable}");
            let patch = announcement().status_patch(&node, None, &Pressures::new(), Timestamp::UNIX_EPOCH);
            let mut written = patch["status"]["allocatable"].clone();
            written.as_object_mut().unwrap().retain(|name, _| name.contains('/'));
            assert_eq!(written, wanted, "{capacity} {allocatable}");
        }
    }

    #[test]
    fn a_node_says_what_it_was_told() {
        let taint = Taint { key: "k".into(), effect: "NoSchedule".into(), ..Taint::default() };
        let node: Node = piecework_codec::from_value(Announcement { taints: vec![taint.clone()], ..announcement() }.node()).unwrap();
        assert_eq!(node.spec.unwrap().taints, Some(vec![taint]));
        let labels = node.metadata.labels.unwrap();
        assert_eq!((labels["disk"].as_str(), labels["kubernetes.io/hostname"].as_str()), ("ssd", "n"));
        let status = announcement().status_patch(&Node::default(), None, &Pressures::new(), Timestamp::UNIX_EPOCH);
        assert_eq!(status["status"]["addresses"][0]["address"], "10.0.0.7");
    }

    #[test]
    fn a_transition_keeps_its_time_until_the_next() {
        let first: Timestamp = "2024-01-01T00:00:00.7Z".parse().unwrap();
        let later: Timestamp = "2024-01-01T00:05:00Z".parse().unwrap();
        let patch = announcement().status_patch(&Node::default(), None, &Pressures::new(), first);
        let mut node = announcement().node();
        node["status"] = patch["status"].clone();
        let node: Node = piecework_codec::from_value(node).unwrap();
        let again = announcement().status_patch(&node, None, &Pressures::from([Pressure::Disk]), later);
        let ready = &again["status"]["conditions"][3];
        assert_eq!(ready["lastTransitionTime"], "2024-01-01T00:00:00Z");
        assert_eq!(ready["lastHeartbeatTime"], "2024-01-01T00:05:00Z");
        let disk = &again["status"]["conditions"][1];
        assert_eq!((&disk["status"], &disk["reason"]), (&json!("True"), &json!("KubeletHasDiskPressure")));
        assert_eq!(disk["lastTransitionTime"], "2024-01-01T00:05:00Z");
        let stopped = announcement().status_patch(&node, Some("stopped"), &Pressures::new(), later);
        assert_eq!(stopped["status"]["conditions"][3]["status"], "False");
        assert_eq!(stopped["status"]["conditions"][3]["lastTransitionTime"], "2024-01-01T00:05:00Z");
        assert_eq!(stopped["status"]["conditions"][0]["lastTransitionTime"], "2024-01-01T00:00:00Z");
        assert_eq!(node.status.unwrap().daemon_endpoints.unwrap().kubelet_endpoint.unwrap().port, 4242);
    }
}
