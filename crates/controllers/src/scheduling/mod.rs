//! The scheduling loop, which applies the decisions of `piecework-scheduler` (spec/jobs.md 11).
//!
//! Each round handles many pending Pods: it binds them, selects their volumes, preempts for them or
//! marks them unschedulable. Bindings are assumed until the watch confirms them, so no Pod is bound
//! twice.

mod cluster;
mod deferred_reports;
mod fair_share;
mod gangs;
pub(crate) mod metrics;
mod pacing;
mod reports;
mod round;
mod storage;

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicUsize},
    time::Duration,
};

use cluster::ClusterTracker;
use deferred_reports::{DeferredReports, limit_reservation_reports};
use futures::{StreamExt, stream};
use gangs::GangTracker;
use k8s_openapi::api::{
    core::v1::{Binding, Namespace, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod},
    policy::v1::PodDisruptionBudget,
    storage::v1::StorageClass,
};
use kube::{Client, api::PropagationPolicy};
use metrics::SchedulerMetrics;
use pacing::Pacing;
use parking_lot::Mutex;
use piecework_client::{
    Api,
    backoff::{Backoff, RetryLimits},
    clock::Clock,
    informer::{Cache, Delta},
    owner::object_reference,
    patch::{is_conflict, is_not_found},
    path::find,
    recorder::{EventNote, EventType, Recorder},
};
use piecework_reconcile::ownership::{self, ObjectRef};
use piecework_scheduler::{
    FairPolicy, Memory, SCHEDULER_NAME, SchedulingDecision, SchedulingOrder, Snapshot,
    pods::{PlacedPod, PodIndex},
    preemption, schedule,
};
use reports::UnschedulableReport;
use round::Round;
use storage::{VolumeSelector, WriteOverlay};
use tokio::{sync::Notify, time::Instant};

use crate::{Tasks, informers::Informers, limits, metrics::Metrics, writes};

const RETRY: RetryLimits =
    RetryLimits { base: limits::SCHEDULING_RETRY_BASE, cap: limits::SCHEDULING_RETRY_CAP };

/// Starts the scheduler. `host` is the node that provisions `local` volumes.
pub(crate) fn start(
    informers: &mut Informers,
    client: &Client,
    clock: &Arc<dyn Clock>,
    host: Option<String>,
    (order, policy): (SchedulingOrder, FairPolicy),
    all_metrics: &Metrics,
    tasks: &mut Tasks,
) {
    let changed = Arc::new(Notify::new());
    let pods = Arc::new(Mutex::new(PodIndex::default()));
    let metrics =
        Arc::new(SchedulerMetrics::new(pods.clone(), informers.nodes.cache.clone(), clock.clone()));
    all_metrics.attach_scheduler(&metrics);
    let (wake, handler_pods, handler_metrics) = (changed.clone(), pods.clone(), metrics.clone());
    informers.pods.informer.add_batch_handler(move |deltas: &[Delta<Pod>]| {
        let mut pods = handler_pods.lock();
        let mut is_relevant = false;
        for delta in deltas {
            handler_metrics.observe_pod(delta);
            is_relevant |= match delta {
                Delta::Added(pod) | Delta::Updated { new: pod, .. } => pods.update(pod),
                Delta::Deleted(pod) => pods.remove(pod),
            };
        }
        if is_relevant {
            wake.notify_one();
        }
    });
    let mut cluster = ClusterTracker::new(informers, changed.clone());
    let wake = changed.clone();
    informers
        .claims
        .informer
        .add_handler(move |_: &Delta<PersistentVolumeClaim>| wake.notify_one());
    // A Pod may be waiting for a volume or class without any change to its claims.
    let wake = changed.clone();
    informers.volumes.informer.add_handler(move |_: &Delta<PersistentVolume>| wake.notify_one());
    let wake = changed.clone();
    informers
        .storage_classes
        .informer
        .add_handler(move |_: &Delta<StorageClass>| wake.notify_one());
    // Affinities select namespaces by their labels, and an annotation holds the share weight.
    let wake = changed.clone();
    informers.namespaces.informer.add_handler(move |_: &Delta<Namespace>| wake.notify_one());
    let mut scheduler = Scheduler {
        storage: VolumeSelector {
            client: client.clone(),
            claims: informers.claims.cache.clone(),
            volumes: informers.volumes.cache.clone(),
            classes: informers.storage_classes.cache.clone(),
            host,
            written_claims: WriteOverlay::default(),
            written_volumes: WriteOverlay::default(),
        },
        client: client.clone(),
        clock: clock.clone(),
        recorder: Recorder::new(client.clone(), SCHEDULER_NAME, clock.clone()),
        metrics,
        pods,
        pod_cache: informers.pods.cache.clone(),
        namespaces: informers.namespaces.cache.clone(),
        budgets: informers.disruption_budgets.cache.clone(),
        order,
        policy,
        memory: Memory::default(),
        gangs: GangTracker::new(informers, changed.clone()),
        assumed: BTreeMap::new(),
        unconfirmed: BTreeMap::new(),
        reported: BTreeMap::new(),
        deferred_reports: DeferredReports::default(),
        repeats: AtomicUsize::new(0),
        pacing: Pacing::new(),
        backoff: Backoff::new(RETRY),
    };
    let nodes = informers.nodes.cache.clone();
    let jobs = informers.jobs.cache.clone();
    tasks.spawn(async move {
        jobs.synced().await;
        scheduler.pod_cache.synced().await;
        nodes.synced().await;
        scheduler.namespaces.synced().await;
        scheduler.storage.wait_for_caches().await;
        scheduler.budgets.synced().await;
        // Only now is the server known to be ready.
        scheduler.load_usage().await;
        loop {
            let delay = scheduler.run_round(&mut cluster).await;
            let delay = scheduler
                .unconfirmed
                .values()
                .map(|until| until.duration_since(Instant::now()))
                .fold(delay, Duration::min);
            tokio::select! {
                biased;
                () = changed.notified() => scheduler.pacing.restart_reviews(),
                () = tokio::time::sleep(delay) => if delay >= limits::UNSCHEDULABLE_RETRY {
                    scheduler.pacing.restart_reviews();
                },
            }
        }
    });
}

struct Scheduler {
    client: Client,
    clock: Arc<dyn Clock>,
    recorder: Recorder,
    metrics: Arc<SchedulerMetrics>,
    /// Hold this lock briefly, because it blocks the informer.
    pods: Arc<Mutex<PodIndex>>,
    pod_cache: Cache<Pod>,
    namespaces: Cache<Namespace>,
    storage: VolumeSelector,
    budgets: Cache<PodDisruptionBudget>,
    order: SchedulingOrder,
    policy: FairPolicy,
    memory: Memory,
    gangs: GangTracker,
    /// Bound Pods that the watch has not confirmed yet, by UID.
    assumed: BTreeMap<String, Arc<PlacedPod>>,
    /// Assumed Pods whose binding has an unknown outcome, with the time at which to query the
    /// server.
    unconfirmed: BTreeMap<String, Instant>,
    /// The last reported reason for each unschedulable Pod.
    reported: BTreeMap<String, UnschedulableReport>,
    deferred_reports: DeferredReports,
    /// The number of repeated reports in this round.
    repeats: AtomicUsize,
    pacing: Pacing,
    backoff: Backoff,
}

impl Scheduler {
    /// Runs one scheduling round and returns the delay until the next.
    async fn run_round(&mut self, cluster: &mut ClusterTracker) -> Duration {
        self.verify_unconfirmed_bindings(cluster).await;
        let Some(round) = self.prepare_round(cluster) else { return limits::UNSCHEDULABLE_RETRY };
        let started_at = Instant::now();
        let (namespaces, claims, budgets) =
            (self.namespaces.list(), self.storage.snapshot(&round.pods), self.budgets.list());
        let snapshot = Snapshot {
            now: self.clock.now(),
            order: self.order,
            policy: self.policy,
            cluster: &cluster.state,
            pending: &round.pods,
            frontier: &round.frontier,
            namespaces: &namespaces,
            claims: &claims,
            budgets: &budgets,
            quorums: &self.gangs.collect_quorums(&round.pods),
            wave_remainders: &self.gangs.collect_wave_remainders(&round.pods),
        };
        let gang_delay = self.release_stalled_gangs(&snapshot).await;
        let mut decisions = schedule(&snapshot, &mut self.memory);
        let mut failed = self.evict_overdue_backfill(snapshot.now).await.is_err();
        let timer = self.memory.find_next_round(snapshot.now);
        let next_round_at = self.finish_round(&round, &decisions);
        let unschedulable_count = decisions
            .iter()
            .filter(|decision| matches!(decision, SchedulingDecision::Unschedulable { .. }))
            .count();
        self.postpone_rewrites(&round, &mut decisions);
        limit_reservation_reports(&mut decisions, |uid| {
            self.reported.get(uid).is_some_and(|reported| !reported.is_due(snapshot.now))
        });
        let decisions = self.deferred_reports.next_batch(
            decisions,
            |uid, message| {
                self.reported.get(uid).is_some_and(|reported| reported.has_message(message))
            },
            |uid| self.pods.lock().queue.contains(uid),
        );
        self.report_oversized_gangs(&decisions);
        *self.repeats.get_mut() = 0;
        let scheduler = &*self;
        let outcomes: Vec<DecisionOutcome> = stream::iter(decisions)
            .map(|decision| scheduler.apply(decision, &round))
            .buffered(limits::BINDING_WORKERS)
            .collect()
            .await;
        self.metrics.record_round(started_at.elapsed());
        self.metrics.record_attempts("unschedulable", unschedulable_count);
        for outcome in outcomes {
            match outcome {
                DecisionOutcome::Bound(placed) => {
                    self.metrics.record_attempts("scheduled", 1);
                    self.assume(placed, cluster);
                }
                DecisionOutcome::Unconfirmed(placed) => {
                    self.metrics.record_attempts("error", 1);
                    let uid = ownership::uid(&placed.pod.metadata).to_owned();
                    self.unconfirmed
                        .insert(uid, Instant::now() + limits::UNCONFIRMED_BINDING_TIMEOUT);
                    self.assume(placed, cluster);
                }
                DecisionOutcome::Reported { pod_uid, reported } => {
                    self.reported.insert(pod_uid, reported);
                }
                DecisionOutcome::Unchanged => {}
                DecisionOutcome::Failed => {
                    self.metrics.record_attempts("error", 1);
                    failed = true;
                }
            }
        }
        let delay = next_round_at
            .map_or(limits::UNSCHEDULABLE_RETRY, |until| until.duration_since(Instant::now()))
            .min(gang_delay);
        let delay = timer.map_or(delay, |time| {
            delay.min(Duration::try_from(time.duration_since(self.clock.now())).unwrap_or_default())
        });
        if failed {
            self.pacing.restart_reviews();
            return self.backoff.record_failure().min(delay);
        }
        self.backoff.reset();
        if self.deferred_reports.is_empty() { delay } else { Duration::ZERO }
    }

    /// Queries the server for overdue unconfirmed bindings, since the watch may just be lagging.
    async fn verify_unconfirmed_bindings(&mut self, cluster: &mut ClusterTracker) {
        let now = Instant::now();
        let overdue_uids: Vec<String> = self
            .unconfirmed
            .iter()
            .filter(|(_, until)| **until <= now)
            .map(|(uid, _)| uid.clone())
            .collect();
        for uid in overdue_uids {
            self.unconfirmed.remove(&uid);
            let Some(placed) = self.assumed.get(&uid) else { continue };
            let pod = ObjectRef::from_meta(&placed.pod.metadata);
            match find(&Api::<Pod>::namespaced(self.client.clone(), &pod.namespace), &pod.name)
                .await
            {
                Ok(Some(current)) if piecework_scheduler::needs_scheduling(&current) => {
                    self.assumed.remove(&uid);
                    cluster.set_pod(&uid, None);
                }
                // The Pod is bound or deleted, and the watch will report it.
                Ok(_) => {}
                // The other lookups would likely fail too, so postpone them all.
                Err(_) => {
                    self.unconfirmed.insert(uid, now);
                    return self.unconfirmed.values_mut().for_each(|until| {
                        *until = Instant::now() + limits::UNCONFIRMED_BINDING_TIMEOUT
                    });
                }
            }
        }
    }

    fn assume(&mut self, placed: Arc<PlacedPod>, cluster: &mut ClusterTracker) {
        let uid = ownership::uid(&placed.pod.metadata).to_owned();
        cluster.set_pod(&uid, Some(&placed));
        self.assumed.insert(uid, placed);
    }

    async fn apply(&self, decision: SchedulingDecision, round: &Round) -> DecisionOutcome {
        let pod = decision.pod().clone();
        let outcome = match decision {
            SchedulingDecision::Bind { pod, node } => self.bind(pod, node).await,
            SchedulingDecision::Select { node, claims, .. } => {
                self.storage.select(&node, &claims).await.map(|()| DecisionOutcome::Unchanged)
            }
            SchedulingDecision::Unschedulable { pod, diagnosis, keeps_nomination } => {
                let message = diagnosis.to_string();
                let nominated = (!keeps_nomination).then_some("");
                self.report_unschedulable(&pod, message, nominated, round.gets_events(&pod)).await
            }
            SchedulingDecision::Preempt { pod, node, victims, diagnosis } => {
                self.metrics.record_preemption();
                self.preempt(pod, node, &victims, diagnosis.to_string()).await
            }
        };
        match outcome {
            Ok(outcome) => outcome,
            // The Pod was deleted or bound by another client, and the watch will report it.
            Err(error) if is_not_found(&error) || is_conflict(&error) => DecisionOutcome::Unchanged,
            Err(error) => {
                crate::worker::log_sync_error("scheduling", &pod.metadata.name, &error);
                DecisionOutcome::Failed
            }
        }
    }

    async fn bind(&self, pod: Arc<Pod>, node: String) -> Result<DecisionOutcome, kube::Error> {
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
        match api
            .create_subresource::<serde_json::Value>(
                "binding",
                &name,
                &writes::post_params(),
                &binding,
            )
            .await
        {
            Ok(_) => {}
            // Keep the capacity reserved, or the node could be overcommitted and reject a Pod.
            Err(error) if writes::has_unknown_outcome(&error) => {
                crate::worker::log_sync_error("scheduling", &name, &error);
                return Ok(DecisionOutcome::Unconfirmed(Arc::new(PlacedPod::new(node, pod))));
            }
            Err(error) => return Err(error),
        }
        self.publish_event(
            &pod,
            EventType::Normal,
            "Scheduled",
            format!("Successfully assigned {namespace}/{name} to {node}"),
        );
        Ok(DecisionOutcome::Bound(Arc::new(PlacedPod::new(node, pod))))
    }

    /// Nominates `node` for the Pod, then evicts the victims. This order keeps other Pods from
    /// taking the freed capacity.
    async fn preempt(
        &self,
        pod: Arc<Pod>,
        node: String,
        victims: &[Arc<Pod>],
        message: String,
    ) -> Result<DecisionOutcome, kube::Error> {
        let outcome = self.report_unschedulable(&pod, message, Some(&node), true).await?;
        let explanation =
            format!("{SCHEDULER_NAME}: preempting to accommodate a higher priority pod");
        for victim in victims.iter().filter(|victim| victim.metadata.deletion_timestamp.is_none()) {
            if !self.evict(victim, preemption::REASON, &explanation).await? {
                continue;
            }
            let preemptor_uid = pod.metadata.uid.as_deref().unwrap_or_default();
            self.publish_event(
                victim,
                EventType::Normal,
                "Preempted",
                format!("Preempted by pod {preemptor_uid} on node {node}"),
            );
        }
        Ok(outcome)
    }

    /// Marks a Pod as disrupted and deletes it. Returns `false` if it has finished or is gone.
    async fn evict(&self, pod: &Pod, reason: &str, message: &str) -> Result<bool, kube::Error> {
        let reference = ObjectRef::from_meta(&pod.metadata);
        let api: Api<Pod> = Api::namespaced(self.client.clone(), &reference.namespace);
        let (generation, now) = (pod.metadata.generation, self.clock.now());
        let target = writes::build_disruption_target(generation, reason, message, now);
        match writes::mark_disrupted(&api, &reference, target).await {
            Ok(true) => {}
            Err(error) if is_not_found(&error) || is_conflict(&error) => return Ok(false),
            other => return other,
        }
        writes::delete(&api, &reference, PropagationPolicy::Background).await?;
        Ok(true)
    }

    fn publish_event(&self, pod: &Pod, event_type: EventType, reason: &str, message: String) {
        self.recorder.publish(EventNote {
            object: object_reference(pod),
            event_type,
            reason: reason.to_owned(),
            message,
        });
    }
}

enum DecisionOutcome {
    Bound(Arc<PlacedPod>),
    Unconfirmed(Arc<PlacedPod>),
    Reported { pod_uid: String, reported: UnschedulableReport },
    Unchanged,
    Failed,
}
