//! The scheduler's shell: waiting Pods and nodes in, bindings and conditions out (spec/jobs.md 11).
//!
//! In: Pods as they change, the caches of nodes, storage and budgets. Out: POST `pods/binding`, what claims get, PodScheduled=False,
//! Events. Never: decides; binds a Pod twice; polls. One round decides many waiting Pods at once; bindings that the watch has not shown yet
//! are assumed.

mod storage;
mod unreported;

use crate::{
    Tasks,
    informers::Informers,
    limits,
    writes::{self, FIELD_MANAGER},
};
use futures::{StreamExt, stream};
use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::{Binding, Namespace, Node, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod},
    policy::v1::PodDisruptionBudget,
    storage::v1::StorageClass,
};
use kube::{Client, api::PropagationPolicy};
use piecework_api::{pod, strategy::time};
use piecework_client::Api;
use piecework_client::{
    backoff::{Backoff, RetryLimits},
    clock::Clock,
    informer::{Cache, Delta},
    metadata_only,
    owner::object_reference,
    patch::{Patch, is_conflict, is_not_found},
    path::find,
    recorder::{EventNote, EventType, Recorder},
};
use piecework_reconcile::ownership::{self, ObjectRef};
use piecework_scheduler::{
    Decision, SCHEDULER_NAME,
    pods::{Placed, Pods},
    preemption,
    queue::Round,
    schedule,
};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use storage::{Storage, Written};
use tokio::{sync::Notify, time::Instant};
use unreported::Untold;

const RETRY: RetryLimits = RetryLimits { base: limits::SCHEDULING_RETRY_BASE, cap: limits::SCHEDULING_RETRY_CAP };

/// `host`: the node where volumes of the class `local` are made.
pub(crate) fn start(informers: &mut Informers, client: &Client, clock: &Arc<dyn Clock>, host: Option<String>, tasks: &mut Tasks) {
    let changed = Arc::new(Notify::new());
    let pods = Arc::new(Mutex::new(Pods::default()));
    let (wake, seen) = (changed.clone(), pods.clone());
    informers.pods.informer.add_handler_of_all(move |deltas: &[Delta<Pod>]| {
        let mut pods = seen.lock().unwrap_or_else(PoisonError::into_inner);
        let mut moved = false;
        for delta in deltas {
            moved |= match delta {
                Delta::Added(pod) | Delta::Updated { new: pod, .. } => pods.update(pod),
                Delta::Deleted(pod) => pods.remove(pod),
            };
        }
        if moved {
            wake.notify_one();
        }
    });
    let wake = changed.clone();
    informers.nodes.informer.add_handler(move |delta: &Delta<Node>| {
        let matters = match delta {
            Delta::Updated { old, new } => decisive(old) != decisive(new),
            Delta::Added(_) | Delta::Deleted(_) => true,
        };
        if matters {
            wake.notify_one();
        }
    });
    let wake = changed.clone();
    informers.claims.informer.add_handler(move |_: &Delta<PersistentVolumeClaim>| wake.notify_one());
    // A Pod may wait for them before its claims do.
    let wake = changed.clone();
    informers.volumes.informer.add_handler(move |_: &Delta<PersistentVolume>| wake.notify_one());
    let wake = changed.clone();
    informers.storage_classes.informer.add_handler(move |_: &Delta<StorageClass>| wake.notify_one());
    // Affinities select namespaces by their labels.
    let wake = changed.clone();
    informers.namespaces.informer.add_handler(move |_: &Delta<Namespace>| wake.notify_one());
    let mut shell = Shell {
        storage: Storage {
            client: client.clone(),
            claims: informers.claims.cache.clone(),
            volumes: informers.volumes.cache.clone(),
            classes: informers.storage_classes.cache.clone(),
            host,
            written_claims: Written::default(),
            written_volumes: Written::default(),
        },
        client: client.clone(),
        clock: clock.clone(),
        recorder: Recorder::new(client.clone(), SCHEDULER_NAME, clock.clone()),
        pods,
        nodes: informers.nodes.cache.clone(),
        namespaces: informers.namespaces.cache.clone(),
        budgets: informers.disruption_budgets.cache.clone(),
        assumed: BTreeMap::new(),
        doubted: BTreeMap::new(),
        told: BTreeMap::new(),
        untold: Untold::default(),
        repeats: AtomicUsize::new(0),
        tail_waits_until: None,
        backoff: Backoff::new(RETRY),
    };
    let all_pods = informers.pods.cache.clone();
    tasks.spawn(async move {
        all_pods.synced().await;
        shell.nodes.synced().await;
        shell.namespaces.synced().await;
        shell.storage.synced().await;
        shell.budgets.synced().await;
        loop {
            let again = shell.round().await;
            let again = shell.doubted.values().map(|until| until.duration_since(Instant::now())).fold(again, Duration::min);
            tokio::select! {
                biased;
                () = changed.notified() => {}
                () = tokio::time::sleep(again) => {}
            }
        }
    });
}

/// What of a node scheduling depends on; heartbeats change nothing.
fn decisive(node: &Node) -> Value {
    let status = node.status.as_ref();
    let ready = status.and_then(|status| {
        status.conditions.as_ref()?.iter().find(|condition| condition.type_ == "Ready").map(|ready| ready.status.clone())
    });
    let pressures: Vec<&str> = piecework_api::toleration::pressures(node).collect();
    json!([node.metadata.labels, node.spec, status.and_then(|status| status.allocatable.clone()), ready, pressures])
}

struct Shell {
    client: Client,
    clock: Arc<dyn Clock>,
    recorder: Recorder,
    /// Locked only for moments: the informer waits.
    pods: Arc<Mutex<Pods>>,
    nodes: Cache<Node>,
    namespaces: Cache<Namespace>,
    storage: Storage,
    budgets: Cache<PodDisruptionBudget>,
    /// Pods by UID as bound, until the watch shows it.
    assumed: BTreeMap<String, Arc<Placed>>,
    /// Those of them whose binding got no answer, and until when the watch is waited for.
    doubted: BTreeMap<String, Instant>,
    /// What each Pod that could not be placed was told last.
    told: BTreeMap<String, Told>,
    untold: Untold,
    /// Pods that were told the same again in this round.
    repeats: AtomicUsize,
    /// Until then only the head of the queue is decided: thousands that wait for room would be decided anew for each Pod that ends.
    tail_waits_until: Option<Instant>,
    backoff: Backoff,
}

impl Shell {
    /// Decides what waits; how long to sleep if nothing changes.
    async fn round(&mut self) -> Duration {
        self.settle_doubts().await;
        let tail_waits_until = self.tail_waits_until.filter(|until| *until > Instant::now());
        let (waiting, placed) = self.look(tail_waits_until.is_some());
        if waiting.pods.is_empty() {
            (self.told, self.untold) = Default::default();
            return limits::UNSCHEDULABLE_RETRY;
        }
        let (namespaces, claims, budgets) = (self.namespaces.list(), self.storage.look(&waiting.pods), self.budgets.list());
        let decisions = waiting.certain(schedule(&self.nodes.list(), &placed, &waiting.pods, &namespaces, &claims, &budgets));
        let left = decisions.iter().filter(|decision| matches!(decision, Decision::Unschedulable { .. })).count();
        let decisions = self.untold.portion(
            decisions,
            |uid, message| self.told.get(uid).is_some_and(|told| told.message == message),
            |uid| self.pods.lock().unwrap_or_else(PoisonError::into_inner).waiting.contains_key(uid),
        );
        *self.repeats.get_mut() = 0;
        let shell = &*self;
        let outcomes: Vec<Outcome> =
            stream::iter(decisions).map(|decision| shell.carry_out(decision)).buffered(limits::BINDING_WORKERS).collect().await;
        let mut failed = false;
        for outcome in outcomes {
            match outcome {
                Outcome::Bound(placed) => {
                    self.assumed.insert(ownership::uid(&placed.pod.metadata).to_owned(), placed);
                }
                Outcome::Doubted(placed) => {
                    let uid = ownership::uid(&placed.pod.metadata).to_owned();
                    self.doubted.insert(uid.clone(), Instant::now() + limits::BINDING_DOUBT);
                    self.assumed.insert(uid, placed);
                }
                Outcome::Told { pod_uid, told } => {
                    self.told.insert(pod_uid, told);
                }
                Outcome::Unchanged => {}
                Outcome::Failed => failed = true,
            }
        }
        if left > limits::QUEUE_HEAD && tail_waits_until.is_none() {
            self.tail_waits_until = Some(Instant::now() + limits::QUEUE_TAIL_PAUSE * u32::try_from(left).unwrap_or(u32::MAX));
        }
        let again = tail_waits_until.map_or(limits::UNSCHEDULABLE_RETRY, |until| until.duration_since(Instant::now()));
        if failed {
            return self.backoff.fail().min(again);
        }
        self.backoff.reset();
        if self.untold.is_empty() { again } else { Duration::ZERO }
    }

    /// Asks the server about bindings that the watch has not shown in time: it may only be behind.
    async fn settle_doubts(&mut self) {
        let now = Instant::now();
        let due: Vec<String> = self.doubted.iter().filter(|(_, until)| **until <= now).map(|(uid, _)| uid.clone()).collect();
        for uid in due {
            self.doubted.remove(&uid);
            let Some(placed) = self.assumed.get(&uid) else { continue };
            let pod = ObjectRef::of(&placed.pod.metadata);
            match find(&Api::<Pod>::namespaced(self.client.clone(), &pod.namespace), &pod.name).await {
                Ok(Some(found)) if piecework_scheduler::waits(&found) => drop(self.assumed.remove(&uid)),
                // Bound or gone, as the watch will say.
                Ok(_) => {}
                // Nor would it answer for the others.
                Err(_) => {
                    self.doubted.insert(uid, now);
                    return self.doubted.values_mut().for_each(|until| *until = Instant::now() + limits::BINDING_DOUBT);
                }
            }
        }
    }

    /// Who waits, and, if anybody does, who takes room, both at one moment.
    fn look(&mut self, only_head: bool) -> (Round, Vec<Arc<Placed>>) {
        let pods = self.pods.lock().unwrap_or_else(PoisonError::into_inner);
        self.assumed.retain(|uid, _| pods.waiting.contains_key(uid));
        self.doubted.retain(|uid, _| self.assumed.contains_key(uid));
        if !only_head {
            self.told.retain(|uid, _| pods.waiting.contains_key(uid));
        }
        let is_unbound = |pod: &Pod| !self.assumed.contains_key(ownership::uid(&pod.metadata));
        let waiting = if only_head { pods.queue.head(limits::QUEUE_HEAD, is_unbound) } else { pods.queue.whole(is_unbound) };
        let placed =
            if waiting.pods.is_empty() { Vec::new() } else { pods.placed.values().chain(self.assumed.values()).cloned().collect() };
        (waiting, placed)
    }

    async fn carry_out(&self, decision: Decision) -> Outcome {
        let pod = decision.pod().clone();
        let outcome = match decision {
            Decision::Bind { pod, node } => self.bind(pod, node).await,
            Decision::Select { node, claims, .. } => self.storage.select(&node, &claims).await.map(|()| Outcome::Unchanged),
            Decision::Unschedulable { pod, message, keeps_promise } => self.tell(pod, message, (!keeps_promise).then_some("")).await,
            Decision::Preempt { pod, node, victims, message } => self.preempt(pod, node, &victims, message).await,
        };
        match outcome {
            Ok(outcome) => outcome,
            // Deleted, or bound by somebody else: the watch will say so.
            Err(error) if is_not_found(&error) || is_conflict(&error) => Outcome::Unchanged,
            Err(error) => {
                crate::worker::complain("scheduling", &pod.metadata.name, &error);
                Outcome::Failed
            }
        }
    }

    async fn bind(&self, pod: Arc<Pod>, node: String) -> Result<Outcome, kube::Error> {
        let namespace = pod.metadata.namespace.clone().unwrap_or_default();
        let name = pod.metadata.name.clone().unwrap_or_default();
        let api: Api<Pod> = Api::namespaced(self.client.clone(), &namespace);
        let mut binding = Binding {
            target: ObjectReference {
                kind: Some("Node".into()),
                api_version: Some("v1".into()),
                name: Some(node.clone()),
                ..ObjectReference::default()
            },
            ..Binding::default()
        };
        binding.metadata.name = Some(name.clone());
        binding.metadata.namespace = Some(namespace.clone());
        binding.metadata.uid = pod.metadata.uid.clone();
        match api.create_subresource::<serde_json::Value>("binding", &name, &writes::parameters(), &binding).await {
            Ok(_) => {}
            // If its room went to another Pod, the node would fail one of the two.
            Err(error) if writes::may_have_happened(&error) => {
                crate::worker::complain("scheduling", &name, &error);
                return Ok(Outcome::Doubted(Arc::new(Placed::on(node, pod))));
            }
            Err(error) => return Err(error),
        }
        self.note(&pod, EventType::Normal, "Scheduled", format!("Successfully assigned {namespace}/{name} to {node}"));
        Ok(Outcome::Bound(Arc::new(Placed::on(node, pod))))
    }

    /// Asks the victims to leave. The Pod is told first that room is promised to it: were it the other way round, somebody else could take
    /// the room.
    async fn preempt(&self, pod: Arc<Pod>, node: String, victims: &[Arc<Pod>], message: String) -> Result<Outcome, kube::Error> {
        let outcome = self.tell(pod.clone(), message, Some(&node)).await?;
        let why = format!("{SCHEDULER_NAME}: preempting to accommodate a higher priority pod");
        for victim in victims.iter().filter(|victim| victim.metadata.deletion_timestamp.is_none()) {
            let api: Api<Pod> = Api::namespaced(self.client.clone(), victim.metadata.namespace.as_deref().unwrap_or_default());
            let leaving = ObjectRef::of(&victim.metadata);
            let target = writes::disruption_target(victim.metadata.generation, preemption::REASON, &why, self.clock.now());
            match writes::disrupt(&api, &leaving, target).await {
                Ok(true) => {}
                // Its room is free, as the watch will say.
                Ok(false) => continue,
                Err(error) if is_not_found(&error) || is_conflict(&error) => continue,
                Err(error) => return Err(error),
            }
            writes::delete(&api, &leaving, PropagationPolicy::Background).await?;
            let by = pod.metadata.uid.as_deref().unwrap_or_default();
            self.note(victim, EventType::Normal, "Preempted", format!("Preempted by pod {by} on node {node}"));
        }
        Ok(outcome)
    }

    /// `nominated`: the node where room is promised, "" for none; None leaves it as it is.
    async fn tell(&self, pod: Arc<Pod>, message: String, nominated: Option<&str>) -> Result<Outcome, kube::Error> {
        let pod_uid = ownership::uid(&pod.metadata).to_owned();
        let nominated = nominated.filter(|node| preemption::nominated(&pod).unwrap_or_default() != *node);
        let (before, now) = (self.told.get(&pod_uid), self.clock.now());
        let same = before.filter(|told| told.message == message && nominated.is_none());
        if same.is_some_and(|told| !told.is_old(now) || self.repeats.fetch_add(1, Ordering::Relaxed) >= limits::REPEATS_PER_ROUND) {
            return Ok(Outcome::Unchanged);
        }
        if same.is_none() {
            let api: Api<Pod> = Api::namespaced(self.client.clone(), pod.metadata.namespace.as_deref().unwrap_or_default());
            let condition = unschedulable(&pod, before.is_some(), &message, now);
            let mut document = json!({"metadata": {"uid": pod_uid}, "status": {"conditions": [condition]}});
            if let Some(node) = nominated {
                document["status"]["nominatedNodeName"] = if node.is_empty() { Value::Null } else { json!(node) };
            }
            let name = pod.metadata.name.as_deref().unwrap_or_default();
            metadata_only::patch_status(&api, name, FIELD_MANAGER, &Patch::Strategic(document)).await?;
        }
        self.note(&pod, EventType::Warning, "FailedScheduling", message.clone());
        Ok(Outcome::Told { pod_uid, told: Told { message, at: now } })
    }

    fn note(&self, pod: &Pod, event_type: EventType, reason: &str, message: String) {
        self.recorder.publish(EventNote { object: object_reference(pod), event_type, reason: reason.to_owned(), message });
    }
}

/// `told`: it was written before, though the cache may not show it yet. The time stays that of the first one, also when another scheduler
/// wrote it.
fn unschedulable(pod: &Pod, told: bool, message: &str, now: Timestamp) -> Value {
    let mut condition = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": message});
    if !told && pod::condition(pod, "PodScheduled").is_none_or(|shown| shown.status != "False") {
        condition["lastTransitionTime"] = Value::from(time(now));
    }
    condition
}

/// Why a Pod could not be placed, and when it was told so.
struct Told {
    message: String,
    at: Timestamp,
}

impl Told {
    /// Whether to tell the same again: Events are forgotten after an hour, and `kubectl describe pod` would show no reason.
    fn is_old(&self, now: Timestamp) -> bool {
        now.duration_since(self.at).unsigned_abs() >= limits::UNSCHEDULABLE_RETRY
    }
}

enum Outcome {
    Bound(Arc<Placed>),
    Doubted(Arc<Placed>),
    Told { pod_uid: String, told: Told },
    Unchanged,
    Failed,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_same_is_told_again_after_a_while() {
        let told = Told { message: "no room".into(), at: Timestamp::from_second(10_000).unwrap() };
        // The last one: the clock was set back.
        for (second, expected) in [(10_000, false), (10_299, false), (10_300, true), (20_000, true), (0, true)] {
            assert_eq!(told.is_old(Timestamp::from_second(second).unwrap()), expected, "{second}");
        }
    }

    /// A scheduler that has just started remembers nothing; `kubectl` would show Pods that wait for days as if they had begun to.
    #[test]
    fn a_pod_waits_since_it_was_told_first() {
        let shown = |status: &str| json!([{"type": "PodScheduled", "status": status, "lastTransitionTime": "2026-01-01T00:00:00Z"}]);
        // (conditions of the Pod, told by this scheduler, the time is set)
        let rows = [
            (json!([]), false, true),
            (json!([]), true, false),
            (shown("False"), false, false),
            (shown("False"), true, false),
            (shown("Unknown"), false, true),
        ];
        for (conditions, told, expected) in rows {
            let pod: Pod = piecework_codec::from_value(json!({"status": {"conditions": conditions}})).unwrap();
            let condition = unschedulable(&pod, told, "no room", Timestamp::UNIX_EPOCH);
            let time = condition.get("lastTransitionTime");
            assert_eq!(time, expected.then_some(&json!("1970-01-01T00:00:00Z")), "{pod:?} {told}");
        }
    }
}
