//! Why a node cannot take a Pod.
//!
//! In: a Pod, its demand, a node with the room that is left. Out: reasons in upstream's words; none means it fits. Never: a preference.

use crate::{
    pod_affinity, preemption,
    requests::{self, Amounts, Demand},
    taint,
};
use k8s_openapi::api::core::v1::{Node, Pod, Taint};
use piecework_api::{affinity, host_port::HostPort, quantity::Quantity};
use std::sync::Arc;

/// A node and what is taken of it.
#[derive(Clone)]
pub struct Room<'a> {
    pub node: &'a Node,
    pub taints: Vec<Taint>,
    pub allocatable: Amounts,
    /// Also what others were promised.
    pub used: Amounts,
    /// cpu and memory in use by the measure of `Demand::assumed`.
    pub assumed: Amounts,
    pub pods: i64,
    /// Who is there, or will be.
    pub placed: Vec<&'a Arc<Pod>>,
    /// The lowest priority of them.
    pub lowest: i32,
    /// Who will be there when others have left. Nobody can count on being near them.
    promised: Vec<&'a Arc<Pod>>,
    /// Those of both that keep others away.
    pub repelling: Vec<&'a Pod>,
    ports: Vec<HostPort>,
}

pub fn name(node: &Node) -> &str {
    node.metadata.name.as_deref().unwrap_or_default()
}

impl<'a> Room<'a> {
    pub fn of(node: &'a Node) -> Self {
        let allocatable = requests::amounts(node.status.as_ref().and_then(|status| status.allocatable.as_ref()));
        Room {
            node,
            taints: taint::of(node),
            allocatable,
            used: Amounts::new(),
            assumed: Amounts::new(),
            pods: 0,
            placed: Vec::new(),
            lowest: i32::MAX,
            promised: Vec::new(),
            repelling: Vec::new(),
            ports: Vec::new(),
        }
    }

    /// The Pod, which asks for `demand`, is here from now on.
    pub fn place(&mut self, pod: &'a Arc<Pod>, demand: &Demand) {
        self.take(demand);
        self.lowest = self.lowest.min(preemption::priority(pod));
        self.placed.push(pod);
        if pod_affinity::repels(pod) {
            self.repelling.push(pod);
        }
    }

    /// The same for one that waits for somebody to leave.
    pub fn promise(&mut self, pod: &'a Arc<Pod>, demand: &Demand) {
        self.take(demand);
        self.promised.push(pod);
        if pod_affinity::repels(pod) {
            self.repelling.push(pod);
        }
    }

    /// Who is there, or was promised to be.
    pub fn expected(&self) -> impl Iterator<Item = &'a Arc<Pod>> {
        self.placed.iter().chain(&self.promised).copied()
    }

    /// Less room for all others, whether the Pod is here or waits for somebody to leave.
    pub fn take(&mut self, demand: &Demand) {
        requests::add(&mut self.used, &demand.requests);
        for resource in ["cpu", "memory"] {
            requests::add_one(&mut self.assumed, resource, demand.assumed(resource));
        }
        self.ports.extend(demand.ports.iter().cloned());
        self.pods += 1;
    }

    /// The opposite.
    pub fn give_back(&mut self, demand: &Demand) {
        let less = |amount: Quantity| Quantity { nano: -amount.nano };
        for (resource, amount) in &demand.requests {
            requests::add_one(&mut self.used, resource, less(*amount));
        }
        for resource in ["cpu", "memory"] {
            requests::add_one(&mut self.assumed, resource, less(demand.assumed(resource)));
        }
        for port in &demand.ports {
            if let Some(place) = self.ports.iter().position(|taken| taken == port) {
                self.ports.swap_remove(place);
            }
        }
        self.pods -= 1;
    }

    pub fn label(&self, key: &str) -> Option<&'a str> {
        self.node.metadata.labels.as_ref()?.get(key).map(String::as_str)
    }

    fn lacks(&self, resource: &str, asked: Quantity) -> bool {
        let used = self.used.get(resource).copied().unwrap_or_default();
        asked > Quantity::default() && used.plus(asked) > self.allocatable.get(resource).copied().unwrap_or_default()
    }

    fn lacks_port(&self, demand: &Demand) -> bool {
        demand.ports.iter().any(|port| self.ports.iter().any(|taken| taken.collides_with(port)))
    }

    fn lacks_pod(&self) -> bool {
        Quantity::from_value(self.pods + 1) > self.allocatable.get("pods").copied().unwrap_or_default()
    }
}

/// Why a node cannot take a Pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub reasons: Vec<String>,
    /// Whether it can help that other Pods leave.
    pub curable: bool,
}

/// The first filter that refuses says why; the resource filter names every resource that is short.
pub fn refusal(pod: &Pod, demand: &Demand, room: &Room<'_>) -> Option<Refusal> {
    if let Some(reason) = bar(pod, room) {
        return Some(Refusal { reasons: vec![reason], curable: false });
    }
    let reasons = shortages(demand, room);
    if reasons.is_empty() {
        return None;
    }
    let too_large = |(resource, asked): (&String, &Quantity)| {
        *asked > Quantity::default() && *asked > room.allocatable.get(resource).copied().unwrap_or_default()
    };
    let curable = room.lacks_port(demand) || !demand.requests.iter().any(too_large);
    Some(Refusal { reasons, curable })
}

/// Why the node is not for this Pod, whatever else is there.
pub fn bar(pod: &Pod, room: &Room<'_>) -> Option<String> {
    let Some(spec) = pod.spec.as_ref() else { return Some("pod without a spec".into()) };
    let tolerations = spec.tolerations.as_deref().unwrap_or_default();
    let cordoned = room.node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true);
    if cordoned && !taint::tolerated(&taint::cordon(), tolerations) {
        return Some("node(s) were unschedulable".into());
    }
    if spec.node_name.as_deref().is_some_and(|wanted| !wanted.is_empty() && wanted != name(room.node)) {
        return Some("node(s) didn't match the requested node name".into());
    }
    let hard = |taint: &&Taint| matches!(taint.effect.as_str(), "NoSchedule" | "NoExecute");
    // Which one is not said: taints may be nobody else's business.
    if room.taints.iter().filter(hard).any(|taint| !taint::tolerated(taint, tolerations)) {
        return Some("node(s) had untolerated taint(s)".into());
    }
    if !affinity::matches(spec, room.node) {
        return Some("node(s) didn't match Pod's node affinity/selector".into());
    }
    None
}

/// What there is too little of: it may become free.
pub fn shortages(demand: &Demand, room: &Room<'_>) -> Vec<String> {
    if room.lacks_port(demand) {
        return vec!["node(s) didn't have free ports for the requested pod ports".to_owned()];
    }
    let mut short = Vec::new();
    if room.lacks_pod() {
        short.push("Too many pods".to_owned());
    }
    short.extend(
        demand
            .requests
            .iter()
            .filter(|(resource, asked)| room.lacks(resource, **asked))
            .map(|(resource, _)| format!("Insufficient {resource}")),
    );
    short
}

/// A hard constraint that this scheduler does not know, by its field.
pub fn not_built(pod: &Pod) -> Option<&'static str> {
    let spec = pod.spec.as_ref()?;
    spec.resource_claims.iter().flatten().next().is_some().then_some("spec.resourceClaims")
}
