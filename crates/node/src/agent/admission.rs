//! What the Pods of this node ask for together, ports too, so that one that does not fit is turned away (spec/jobs.md 9.5; upstream's fit
//! predicates).
//!
//! In: versions of Pods as the agent sees them, what the node is short of. Out: a refusal or none. Never: a refusal of a Pod that an
//! earlier agent had taken in; overcommitted requests.
//!
//! The scheduler has seen to it that Pods fit; what reaches this are Pods bound by somebody else, and races between schedulers.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use piecework_api::host_port::{self, HostPort};

use crate::pod::observed::Refused;
use crate::pod::resources::{Requests, pod_requests};
use crate::pod::spec;
use crate::pressure::{ranking, state::Pressures};

/// The machine and who is on it.
#[derive(Debug)]
pub struct Admission {
    capacity: Requests,
    max_pods: i64,
    /// By uid.
    taken: BTreeMap<String, Asked>,
    /// Of all requests.
    total: Requests,
}

/// What one Pod takes.
#[derive(Debug, Default)]
struct Asked {
    requests: Requests,
    ports: Vec<HostPort>,
}

impl Admission {
    pub fn new(capacity: Requests, max_pods: u32) -> Self {
        Admission { capacity, max_pods: i64::from(max_pods), taken: BTreeMap::new(), total: Requests::default() }
    }

    /// Takes in a Pod that has begun already, or fits.
    pub fn admit(&mut self, uid: &str, pod: &Pod, begun: bool, pressures: &Pressures) -> Option<Refused> {
        if spec::has_ended(pod) || self.taken.contains_key(uid) {
            return None;
        }
        let asked = pod.spec.as_ref().map(|spec| Asked { requests: pod_requests(spec), ports: host_port::of(spec) }).unwrap_or_default();
        let pressed = || {
            let message = ranking::refusal(pod, pressures)?;
            Some(Refused { reason: "Evicted".into(), message })
        };
        let refused =
            if begun { None } else { pressed().or_else(|| self.shortage(asked.requests)).or_else(|| self.collision(&asked.ports)) };
        if refused.is_none() {
            self.total = self.total.plus(asked.requests);
            self.taken.insert(uid.to_owned(), asked);
        }
        refused
    }

    /// The Pod has ended or is gone: its room is free.
    pub fn release(&mut self, uid: &str) {
        if let Some(asked) = self.taken.remove(uid) {
            self.total = self.total.minus(asked.requests);
        }
    }

    fn shortage(&self, asked: Requests) -> Option<Refused> {
        let pods = i64::try_from(self.taken.len()).unwrap_or(i64::MAX);
        let rows = [
            ("pods", 1, pods, self.max_pods),
            ("cpu", asked.cpu_millis, self.total.cpu_millis, self.capacity.cpu_millis),
            ("memory", asked.memory_bytes, self.total.memory_bytes, self.capacity.memory_bytes),
            ("ephemeral-storage", asked.storage_bytes, self.total.storage_bytes, self.capacity.storage_bytes),
        ];
        let (name, asked, used, capacity) =
            rows.into_iter().find(|(_, asked, used, capacity)| *asked > 0 && used.saturating_add(*asked) > *capacity)?;
        let message = format!("Node didn't have enough resource: {name}, requested: {asked}, used: {used}, capacity: {capacity}");
        Some(Refused { reason: format!("OutOf{name}"), message })
    }

    fn collision(&self, ports: &[HostPort]) -> Option<Refused> {
        let is_taken = |port: &HostPort| self.taken.values().flat_map(|other| &other.ports).any(|other| other.collides_with(port));
        ports.iter().any(is_taken).then(|| Refused {
            reason: "NodePorts".into(),
            message: "Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports".into(),
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;
    use crate::pressure::signal::Pressure;

    fn pod(cpu: &str, memory: &str, phase: &str) -> Pod {
        let requests = json!({"requests": {"cpu": cpu, "memory": memory}});
        piecework_codec::from_value(json!({"spec": {"containers": [{"name": "c", "resources": requests}]}, "status": {"phase": phase}}))
            .unwrap()
    }

    #[test]
    fn only_what_fits_is_taken_in() {
        let capacity = Requests { cpu_millis: 2000, memory_bytes: 1 << 30, storage_bytes: 1 << 40 };
        let mut admission = Admission::new(capacity, 3);
        let mut admit = |uid: &str, pod: &Pod, begun: bool| {
            admission.admit(uid, pod, begun, &Pressures::new()).map(|refused| (refused.reason, refused.message))
        };
        assert_eq!(admit("a", &pod("1500m", "1Mi", "Pending"), false), None);
        assert_eq!(admit("a", &pod("1500m", "1Mi", "Pending"), false), None, "once");
        let (reason, message) = admit("b", &pod("1", "1Mi", "Pending"), false).unwrap();
        assert_eq!(reason, "OutOfcpu");
        assert_eq!(message, "Node didn't have enough resource: cpu, requested: 1000, used: 1500, capacity: 2000");
        assert_eq!(admit("c", &pod("0", "2Gi", "Pending"), false).unwrap().0, "OutOfmemory");
        assert_eq!(admit("d", &pod("9", "9Gi", "Succeeded"), false), None, "it takes no room");
        assert_eq!(admit("e", &pod("9", "1Mi", "Running"), true), None, "it was here before");
        assert_eq!(admit("f", &pod("0", "0", "Pending"), false), None, "asking for nothing always fits");
        assert_eq!(admit("g", &pod("0", "0", "Pending"), false).unwrap().0, "OutOfpods");
        admission.release("e");
        admission.release("a");
        let disk = Pressures::from([Pressure::Disk]);
        let refused = admission.admit("b", &pod("2", "1Mi", "Pending"), false, &disk).unwrap();
        assert_eq!((refused.reason.as_str(), refused.message.as_str()), ("Evicted", "The node had condition: [DiskPressure]. "));
        assert_eq!(admission.admit("b", &pod("2", "1Mi", "Pending"), false, &Pressures::new()), None);
    }

    #[test]
    fn a_port_is_given_once() {
        let pod = |port: &Value, of_network: bool| -> Pod {
            let containers = json!([{"name": "c", "ports": [port]}]);
            piecework_codec::from_value(json!({"spec": {"containers": containers, "hostNetwork": of_network}})).unwrap()
        };
        let plain = json!({"containerPort": 80, "hostPort": 8080});
        // Port of the second Pod, whether it is on the machine's network, whether it gets the port.
        let cases = [
            (plain.clone(), false, false),
            (json!({"containerPort": 8080}), false, true),
            (json!({"containerPort": 8080}), true, false),
            (json!({"containerPort": 80, "hostPort": 8081}), false, true),
            (json!({"containerPort": 80, "hostPort": 8080, "protocol": "UDP"}), false, true),
            (json!({"containerPort": 80, "hostPort": 8080, "hostIP": "192.0.2.1"}), false, false),
        ];
        for (port, of_network, fits) in cases {
            let mut admission = Admission::new(Requests::default(), 9);
            let mut admit = |uid: &str, pod: &Pod, begun: bool| admission.admit(uid, pod, begun, &Pressures::new());
            assert_eq!(admit("first", &pod(&plain, false), false), None);
            let second = pod(&port, of_network);
            assert_eq!(admit("second", &second, false).map(|refused| refused.reason), (!fits).then(|| "NodePorts".to_owned()), "{port}");
            assert_eq!(admit("runs", &second, true), None, "it was here before");
            admission.release("first");
            admission.release("runs");
            assert_eq!(admission.admit("second", &second, false, &Pressures::new()), None, "{port}");
        }
    }
}
