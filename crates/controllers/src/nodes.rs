//! The node controller's shell: who is heard of, and what follows for nodes and their Pods (spec/jobs.md 9.7).
//!
//! In: the Node, Lease and Pod caches, a clock that does not jump. Out: conditions and taints of nodes, evictions, Events. Never: decides.

use crate::{
    Options, Tasks,
    informers::{BY_NODE, Informers},
    worker::complain,
    writes::{self, FIELD_MANAGER},
};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{
    coordination::v1::Lease,
    core::v1::{Node, ObjectReference, Pod},
};
use kube::{Client, Error, api::PropagationPolicy};
use piecework_api::node_lease;
use piecework_client::Api;
use piecework_client::{
    clock::Clock,
    informer::{Cache, Delta},
    owner::object_reference,
    patch::{Patch, is_not_found, patch, patch_status},
    recorder::{EventNote, EventType, Recorder},
};
use piecework_reconcile::{
    node::{EVICTION_MESSAGE, SILENCE, Seen, Step, reconcile},
    ownership::ObjectRef,
};
use serde_json::json;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{sync::Notify, time::Instant};

/// Source component of Events about nodes.
pub const NODE_COMPONENT: &str = "node-controller";
/// Source component of Events about Pods that have to leave.
pub const EVICTION_COMPONENT: &str = "taint-eviction-controller";

pub(crate) fn start(informers: &mut Informers, client: &Client, clock: &Arc<dyn Clock>, options: &Options, tasks: &mut Tasks) {
    let changed = Arc::new(Notify::new());
    let wake = changed.clone();
    informers.nodes.informer.add_handler(move |delta: &Delta<Node>| {
        let taints = |node: &Node| node.spec.as_ref().and_then(|spec| spec.taints.clone());
        let matters = match delta {
            Delta::Updated { old, new } => {
                taints(old) != taints(new)
                    || piecework_reconcile::node::state(old) != piecework_reconcile::node::state(new)
                    || piecework_reconcile::node::closed(old) != piecework_reconcile::node::closed(new)
            }
            Delta::Added(_) | Delta::Deleted(_) => true,
        };
        if matters {
            wake.notify_one();
        }
    });
    let mut shell = Shell {
        client: client.clone(),
        clock: clock.clone(),
        nodes: informers.nodes.cache.clone(),
        leases: informers.leases.cache.clone(),
        pods: informers.pods.cache.clone(),
        node_recorder: Recorder::new(client.clone(), NODE_COMPONENT, clock.clone()),
        pod_recorder: Recorder::new(client.clone(), EVICTION_COMPONENT, clock.clone()),
        heard: BTreeMap::new(),
        given_up: None,
        grace: SignedDuration::try_from(options.node_monitor_grace_period).unwrap_or(SILENCE),
        period: options.node_monitor_period,
    };
    tasks.spawn(async move {
        shell.nodes.synced().await;
        shell.leases.synced().await;
        shell.pods.synced().await;
        loop {
            let again = shell.look().await;
            tokio::select! {
                biased;
                () = changed.notified() => {}
                () = tokio::time::sleep(again) => {}
            }
        }
    });
}

/// The last sign of life of a node, and when it was seen to be new.
struct Heard {
    sign: String,
    at: Instant,
    first_at: Instant,
    node: ObjectReference,
}

struct Shell {
    client: Client,
    clock: Arc<dyn Clock>,
    nodes: Cache<Node>,
    leases: Cache<Lease>,
    pods: Cache<Pod>,
    node_recorder: Recorder,
    pod_recorder: Recorder,
    /// By the UID of the node.
    heard: BTreeMap<String, Heard>,
    given_up: Option<Timestamp>,
    /// How long a node may be silent.
    grace: SignedDuration,
    /// How often to look although nothing changes.
    period: Duration,
}

impl Shell {
    /// Looks at all nodes once; how long to sleep if nothing changes.
    async fn look(&mut self) -> Duration {
        let seen = self.seen();
        let now = self.clock.now();
        let plan = reconcile(&seen, self.grace, self.given_up, now);
        for step in plan.steps {
            let given_up = matches!(step, Step::Taints { given_up: true, .. });
            match self.carry_out(&step, &seen, now).await {
                Ok(()) if given_up => self.given_up = Some(now),
                Ok(()) => {}
                Err(error) if is_not_found(&error) => {}
                Err(error) => complain("nodes", &step, &error),
            }
        }
        plan.again.and_then(|again| Duration::try_from(again.duration_since(now)).ok()).map_or(self.period, |again| again.min(self.period))
    }

    /// All nodes in the order of their names, with the time since their last sign of life.
    fn seen(&mut self) -> Vec<Seen> {
        let nodes = self.nodes.list();
        let now = Instant::now();
        let mut heard = BTreeMap::new();
        let mut seen: Vec<Seen> = Vec::new();
        for node in nodes {
            let name = node.metadata.name.clone().unwrap_or_default();
            let sign = sign_of_life(&node, self.leases.get(&format!("{}/{name}", node_lease::NAMESPACE)).as_deref());
            let uid = node.metadata.uid.clone().unwrap_or_default();
            let last = match self.heard.remove(&uid) {
                Some(last) if last.sign == sign => last,
                Some(last) => Heard { sign, at: now, ..last },
                None => {
                    let node = object_reference(&*node);
                    self.tell(&node, "RegisteredNode", format!("Registered Node {name} in Controller"));
                    Heard { sign, at: now, first_at: now, node }
                }
            };
            let [silent, known] = [last.at, last.first_at].map(|at| SignedDuration::try_from(now - at).unwrap_or(SignedDuration::MAX));
            heard.insert(uid, last);
            seen.push(Seen { node, silent, known, pods: self.pods.by_index(BY_NODE, &name) });
        }
        for gone in std::mem::replace(&mut self.heard, heard).into_values() {
            self.tell(
                &gone.node,
                "RemovingNode",
                format!("Removing Node {} from Controller", gone.node.name.as_deref().unwrap_or_default()),
            );
        }
        seen.sort_by(|one, other| one.node.metadata.name.cmp(&other.node.metadata.name));
        seen
    }

    fn tell(&self, node: &ObjectReference, reason: &str, what: String) {
        let message = format!("Node {} event: {what}", node.name.as_deref().unwrap_or_default());
        self.node_recorder.publish(EventNote { object: node.clone(), event_type: EventType::Normal, reason: reason.into(), message });
    }

    async fn carry_out(&self, step: &Step, seen: &[Seen], now: Timestamp) -> Result<(), Error> {
        let nodes: Api<Node> = Api::all(self.client.clone());
        match step {
            Step::Conditions { node, conditions, lost } => {
                let document = json!({"metadata": {"uid": node.uid}, "status": {"conditions": conditions}});
                patch_status::<Node>(&nodes, &node.name, FIELD_MANAGER, &Patch::Strategic(document)).await?;
                if let Some(seen) = seen.iter().find(|seen| *lost && seen.node.metadata.uid.as_deref() == Some(&node.uid)) {
                    let message = format!("Node {} status is now: NodeNotReady", node.name);
                    let object = object_reference(&*seen.node);
                    self.node_recorder.publish(EventNote { object, event_type: EventType::Normal, reason: "NodeNotReady".into(), message });
                    // Their status stays as their node has last told it.
                    for object in seen.pods.iter().map(|pod| object_reference(&**pod)) {
                        let (reason, message) = ("NodeNotReady".into(), "Node is not ready".into());
                        self.node_recorder.publish(EventNote { object, event_type: EventType::Warning, reason, message });
                    }
                }
                Ok(())
            }
            Step::Taints { node, taints, .. } => {
                let document = json!({"metadata": {"uid": node.uid, "resourceVersion": node.resource_version}, "spec": {"taints": taints}});
                patch::<Node>(&nodes, &node.name, FIELD_MANAGER, &Patch::Merge(document)).await.map(drop)
            }
            Step::Evict(pod) => self.evict(pod, seen, now).await,
        }
    }

    async fn evict(&self, pod: &ObjectRef, seen: &[Seen], now: Timestamp) -> Result<(), Error> {
        let api: Api<Pod> = Api::namespaced(self.client.clone(), &pod.namespace);
        let mut shown = seen.iter().flat_map(|seen| &seen.pods).filter(|shown| shown.metadata.uid.as_deref() == Some(&pod.uid));
        let generation = shown.next().and_then(|shown| shown.metadata.generation);
        if !writes::disrupt(&api, pod, writes::disruption_target(generation, "DeletionByTaintManager", EVICTION_MESSAGE, now)).await? {
            return Ok(());
        }
        writes::delete(&api, pod, PropagationPolicy::Background).await?;
        if let Some(pod) = seen.iter().flat_map(|seen| &seen.pods).find(|shown| shown.metadata.uid.as_deref() == Some(&pod.uid)) {
            let name = pod.metadata.name.as_deref().unwrap_or_default();
            let message = format!("Marking for deletion Pod {}/{name}", pod.metadata.namespace.as_deref().unwrap_or_default());
            let object = object_reference(&**pod);
            self.pod_recorder.publish(EventNote { object, event_type: EventType::Normal, reason: "TaintManagerEviction".into(), message });
        }
        Ok(())
    }
}

/// What changes whenever the agent says anything: the renewal of its Lease, the heartbeat in its Ready condition.
fn sign_of_life(node: &Node, lease: Option<&Lease>) -> String {
    let renewed = lease.and_then(|lease| lease.spec.as_ref()?.renew_time.clone()).map(|time| time.0.to_string());
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let ready = conditions.iter().find(|condition| condition.type_ == "Ready");
    let reported = ready.and_then(|ready| ready.last_heartbeat_time.clone()).map(|time| time.0.to_string());
    format!("{} {}", renewed.unwrap_or_default(), reported.unwrap_or_default())
}
