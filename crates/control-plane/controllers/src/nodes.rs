//! The node lifecycle controller (spec/jobs.md 9.7).
//!
//! Tracks heartbeats on the monotonic clock, and applies the conditions, taints and evictions that
//! `piecework_reconcile::node` plans.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{
    coordination::v1::Lease,
    core::v1::{Node, ObjectReference, Pod},
};
use kube::{Client, Error, api::PropagationPolicy};
use piecework_api::{node_labels::has_departed, node_lease};
use piecework_client::{
    Api,
    clock::Clock,
    informer::{Cache, Delta},
    owner::object_reference,
    patch::{Patch, is_not_found, patch, patch_status},
    recorder::{EventNote, EventType, Recorder},
};
use piecework_reconcile::{
    node::{DEFAULT_GRACE_PERIOD, EVICTION_MESSAGE, NodeStep, ObservedNode, reconcile},
    ownership::ObjectRef,
};
use serde_json::json;
use tokio::{sync::Notify, time::Instant};

use crate::{
    Options, Tasks,
    informers::{BY_NODE, Informers},
    podgc,
    worker::log_sync_error,
    writes::{self, FIELD_MANAGER},
};

/// Source component of Events about nodes.
pub const NODE_COMPONENT: &str = "node-controller";
/// Source component of Events about evicted Pods.
pub const EVICTION_COMPONENT: &str = "taint-eviction-controller";

pub(crate) fn start(
    informers: &mut Informers,
    client: &Client,
    clock: &Arc<dyn Clock>,
    options: &Options,
    tasks: &mut Tasks,
) {
    let changed = Arc::new(Notify::new());
    let wake = changed.clone();
    informers.nodes.informer.add_handler(move |delta: &Delta<Node>| {
        let taints = |node: &Node| node.spec.as_ref().and_then(|spec| spec.taints.clone());
        let is_relevant = match delta {
            Delta::Updated { old, new } => {
                taints(old) != taints(new)
                    || has_departed(new)
                    || piecework_reconcile::node::readiness(old)
                        != piecework_reconcile::node::readiness(new)
                    || piecework_reconcile::node::compute_no_schedule_keys(old)
                        != piecework_reconcile::node::compute_no_schedule_keys(new)
            }
            Delta::Added(_) | Delta::Deleted(_) => true,
        };
        if is_relevant {
            wake.notify_one();
        }
    });
    let mut controller = NodeController {
        client: client.clone(),
        clock: clock.clone(),
        nodes: informers.nodes.cache.clone(),
        leases: informers.leases.cache.clone(),
        pods: informers.pods.cache.clone(),
        node_recorder: Recorder::new(client.clone(), NODE_COMPONENT, clock.clone()),
        pod_recorder: Recorder::new(client.clone(), EVICTION_COMPONENT, clock.clone()),
        heartbeats: BTreeMap::new(),
        last_eviction_taint: None,
        grace: SignedDuration::try_from(options.node_monitor_grace_period)
            .unwrap_or(DEFAULT_GRACE_PERIOD),
        period: options.node_monitor_period,
    };
    tasks.spawn(async move {
        controller.nodes.synced().await;
        controller.leases.synced().await;
        controller.pods.synced().await;
        loop {
            let next_check = controller.sync().await;
            tokio::select! {
                biased;
                () = changed.notified() => {}
                () = tokio::time::sleep(next_check) => {}
            }
        }
    });
}

/// A node's latest heartbeat and when it was first observed.
struct Heartbeat {
    fingerprint: String,
    observed_at: Instant,
    registered_at: Instant,
    node: ObjectReference,
}

struct NodeController {
    client: Client,
    clock: Arc<dyn Clock>,
    nodes: Cache<Node>,
    leases: Cache<Lease>,
    pods: Cache<Pod>,
    node_recorder: Recorder,
    pod_recorder: Recorder,
    /// Keyed by node UID.
    heartbeats: BTreeMap<String, Heartbeat>,
    last_eviction_taint: Option<Timestamp>,
    /// The allowed time between heartbeats.
    grace: SignedDuration,
    /// The interval between periodic checks.
    period: Duration,
}

impl NodeController {
    /// Checks all nodes and returns the delay until the next check.
    async fn sync(&mut self) -> Duration {
        let observed = self.observe_nodes();
        let now = self.clock.now();
        let plan = reconcile(&observed, self.grace, self.last_eviction_taint, now);
        for step in plan.steps {
            let starts_eviction = matches!(step, NodeStep::Taints { starts_eviction: true, .. });
            match self.apply(&step, &observed, now).await {
                Ok(()) if starts_eviction => self.last_eviction_taint = Some(now),
                Ok(()) => {}
                Err(error) if is_not_found(&error) => {}
                Err(error) => log_sync_error("nodes", &step, &error),
            }
        }
        plan.requeue_at
            .and_then(|next_check| Duration::try_from(next_check.duration_since(now)).ok())
            .map_or(self.period, |next_check| next_check.min(self.period))
    }

    /// Returns all nodes sorted by name, with the time since their last heartbeat.
    fn observe_nodes(&mut self) -> Vec<ObservedNode> {
        let nodes = self.nodes.list();
        let now = Instant::now();
        let mut heartbeats = BTreeMap::new();
        let mut observed: Vec<ObservedNode> = Vec::new();
        for node in nodes {
            let name = node.metadata.name.clone().unwrap_or_default();
            let fingerprint = compute_heartbeat_fingerprint(
                &node,
                self.leases.get(&format!("{}/{name}", node_lease::NAMESPACE)).as_deref(),
            );
            let uid = node.metadata.uid.clone().unwrap_or_default();
            let last = match self.heartbeats.remove(&uid) {
                Some(last) if last.fingerprint == fingerprint => last,
                Some(last) => Heartbeat { fingerprint, observed_at: now, ..last },
                None => {
                    let node = object_reference(&*node);
                    self.publish_event(
                        &node,
                        "RegisteredNode",
                        format!("Registered Node {name} in Controller"),
                    );
                    Heartbeat { fingerprint, observed_at: now, registered_at: now, node }
                }
            };
            let [since_heartbeat, observed_for] =
                [last.observed_at, last.registered_at].map(|observed_at| {
                    SignedDuration::try_from(now - observed_at).unwrap_or(SignedDuration::MAX)
                });
            heartbeats.insert(uid, last);
            observed.push(ObservedNode {
                node,
                since_heartbeat,
                observed_for,
                pods: self.pods.by_index(BY_NODE, &name),
            });
        }
        for removed in std::mem::replace(&mut self.heartbeats, heartbeats).into_values() {
            self.publish_event(
                &removed.node,
                "RemovingNode",
                format!(
                    "Removing Node {} from Controller",
                    removed.node.name.as_deref().unwrap_or_default()
                ),
            );
        }
        observed.sort_by(|left, right| left.node.metadata.name.cmp(&right.node.metadata.name));
        observed
    }

    fn publish_event(&self, node: &ObjectReference, reason: &str, detail: String) {
        let message = format!("Node {} event: {detail}", node.name.as_deref().unwrap_or_default());
        self.node_recorder.publish(EventNote {
            object: node.clone(),
            event_type: EventType::Normal,
            reason: reason.into(),
            message,
        });
    }

    async fn apply(
        &self,
        step: &NodeStep,
        observed: &[ObservedNode],
        now: Timestamp,
    ) -> Result<(), Error> {
        let nodes: Api<Node> = Api::all(self.client.clone());
        match step {
            NodeStep::Conditions { node, conditions, was_ready } => {
                let document =
                    json!({"metadata": {"uid": node.uid}, "status": {"conditions": conditions}});
                patch_status::<Node>(
                    &nodes,
                    &node.name,
                    FIELD_MANAGER,
                    &Patch::Strategic(document),
                )
                .await?;
                if let Some(observed) = observed.iter().find(|observed| {
                    *was_ready && observed.node.metadata.uid.as_deref() == Some(&node.uid)
                }) {
                    let message = format!("Node {} status is now: NodeNotReady", node.name);
                    let object = object_reference(&*observed.node);
                    self.node_recorder.publish(EventNote {
                        object,
                        event_type: EventType::Normal,
                        reason: "NodeNotReady".into(),
                        message,
                    });
                    // The Pods keep the status that the node last reported.
                    for object in observed.pods.iter().map(|pod| object_reference(&**pod)) {
                        let reason = "NodeNotReady".into();
                        let message = "Node is not ready".into();
                        self.node_recorder.publish(EventNote {
                            object,
                            event_type: EventType::Warning,
                            reason,
                            message,
                        });
                    }
                }
                Ok(())
            }
            NodeStep::Taints { node, taints, .. } => {
                let document = json!({
                    "metadata": {"uid": node.uid, "resourceVersion": node.resource_version},
                    "spec": {"taints": taints},
                });
                patch::<Node>(&nodes, &node.name, FIELD_MANAGER, &Patch::Merge(document))
                    .await
                    .map(drop)
            }
            NodeStep::Evict(pod) => self.evict(pod, observed, now).await,
            NodeStep::Remove { node, pods } => {
                for pod in pods {
                    podgc::remove_from_lost_node(&self.client, pod, now).await?;
                }
                writes::delete(&nodes, node, PropagationPolicy::Background).await.map(drop)
            }
        }
    }

    async fn evict(
        &self,
        pod: &ObjectRef,
        observed: &[ObservedNode],
        now: Timestamp,
    ) -> Result<(), Error> {
        let api: Api<Pod> = Api::namespaced(self.client.clone(), &pod.namespace);
        let mut cached = observed
            .iter()
            .flat_map(|observed| &observed.pods)
            .filter(|cached| cached.metadata.uid.as_deref() == Some(&pod.uid));
        let generation = cached.next().and_then(|cached| cached.metadata.generation);
        if !writes::mark_disrupted(
            &api,
            pod,
            writes::build_disruption_target(
                generation,
                "DeletionByTaintManager",
                EVICTION_MESSAGE,
                now,
            ),
        )
        .await?
        {
            return Ok(());
        }
        writes::delete(&api, pod, PropagationPolicy::Background).await?;
        if let Some(pod) = observed
            .iter()
            .flat_map(|observed| &observed.pods)
            .find(|cached| cached.metadata.uid.as_deref() == Some(&pod.uid))
        {
            let name = pod.metadata.name.as_deref().unwrap_or_default();
            let message = format!(
                "Marking for deletion Pod {}/{name}",
                pod.metadata.namespace.as_deref().unwrap_or_default()
            );
            let object = object_reference(&**pod);
            self.pod_recorder.publish(EventNote {
                object,
                event_type: EventType::Normal,
                reason: "TaintManagerEviction".into(),
                message,
            });
        }
        Ok(())
    }
}

/// Returns a value that changes with every Lease renewal or Ready heartbeat.
fn compute_heartbeat_fingerprint(node: &Node, lease: Option<&Lease>) -> String {
    let renewed = lease
        .and_then(|lease| lease.spec.as_ref()?.renew_time.clone())
        .map(|time| time.0.to_string());
    let conditions =
        node.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let ready = conditions.iter().find(|condition| condition.type_ == "Ready");
    let reported =
        ready.and_then(|ready| ready.last_heartbeat_time.clone()).map(|time| time.0.to_string());
    format!("{} {}", renewed.unwrap_or_default(), reported.unwrap_or_default())
}
