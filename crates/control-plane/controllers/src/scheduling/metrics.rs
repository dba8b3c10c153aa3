//! Metrics of the scheduler, its queue and the capacity of nodes.
//!
//! Names are those of kube-scheduler and kube-state-metrics where the meaning is the same. Gauges
//! are computed when they are scraped.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::Mutex;
use piecework_api::{pod, quantity::Quantity};
use piecework_client::{
    clock::Clock,
    informer::{Cache, Delta},
};
use piecework_reconcile::ownership;
use piecework_scheduler::{
    SCHEDULER_NAME, needs_scheduling,
    pods::PodIndex,
    requests::{self, Amounts},
};
use piecework_telemetry::metrics::{encode, register};
use prometheus_client::{
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::Registry,
};

type Gauges = Family<Vec<(&'static str, String)>, Gauge<f64, AtomicU64>>;

/// The metrics of a running scheduler.
pub(crate) struct SchedulerMetrics {
    registry: Registry,
    attempts: Family<[(&'static str, &'static str); 2], Counter>,
    preemptions: Counter,
    round_duration: Histogram,
    queue_wait: Histogram,
    /// The waiting Pods by UID.
    waiting: Mutex<BTreeMap<Box<str>, WaitingPod>>,
    pods: Arc<Mutex<PodIndex>>,
    nodes: Cache<Node>,
    clock: Arc<dyn Clock>,
}

struct WaitingPod {
    since: Timestamp,
    is_unschedulable: bool,
}

impl SchedulerMetrics {
    pub(super) fn new(
        pods: Arc<Mutex<PodIndex>>,
        nodes: Cache<Node>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let mut registry = Registry::default();
        Self {
            attempts: register(
                &mut registry,
                "scheduler_schedule_attempts",
                "Attempts to place a Pod, by result",
                Family::default(),
            ),
            preemptions: register(
                &mut registry,
                "scheduler_preemption_attempts",
                "Decisions to evict Pods for one of higher priority",
                Counter::default(),
            ),
            round_duration: register(
                &mut registry,
                "piecework_scheduler_round_duration_seconds",
                "Time to place a batch of waiting Pods and write the results",
                Histogram::new(exponential_buckets(0.001, 2.0, 15)),
            ),
            queue_wait: register(
                &mut registry,
                "scheduler_pod_scheduling_sli_duration_seconds",
                "Queue wait: time from a Pod entering the queue to its binding",
                // Upstream's buckets, continued to about two days for batch queues.
                Histogram::new(exponential_buckets(0.01, 2.0, 25)),
            ),
            waiting: Mutex::default(),
            registry,
            pods,
            nodes,
            clock,
        }
    }

    /// `result` is `scheduled`, `unschedulable` or `error`.
    pub(super) fn record_attempts(&self, result: &'static str, count: usize) {
        let labels = [("profile", SCHEDULER_NAME), ("result", result)];
        self.attempts.get_or_create(&labels).inc_by(count as u64);
    }

    pub(super) fn record_preemption(&self) {
        self.preemptions.inc();
    }

    pub(super) fn record_round(&self, duration: Duration) {
        self.round_duration.observe(duration.as_secs_f64());
    }

    /// Tracks a Pod's time in the queue.
    pub(super) fn observe_pod(&self, delta: &Delta<Pod>) {
        let mut waiting = self.waiting.lock();
        let pod = delta.object();
        let uid = ownership::uid(&delta.object().metadata);
        if needs_scheduling(pod) && !matches!(delta, Delta::Deleted(_)) {
            let since =
                waiting.get(uid).map_or_else(|| self.estimate_queue_entry(delta), |pod| pod.since);
            let is_unschedulable = pod::condition(pod, "PodScheduled")
                .is_some_and(|condition| condition.reason.as_deref() == Some("Unschedulable"));
            waiting.insert(uid.into(), WaitingPod { since, is_unschedulable });
        } else if let Some(WaitingPod { since, .. }) = waiting.remove(uid)
            && pod::node(pod).is_some()
        {
            self.queue_wait.observe(self.seconds_since(since));
        }
    }

    fn estimate_queue_entry(&self, delta: &Delta<Pod>) -> Timestamp {
        let now = self.clock.now();
        match (delta, &delta.object().metadata.creation_timestamp) {
            // The Pod may predate this scheduler. Its timestamp is truncated to seconds.
            (Delta::Added(_), Some(created)) => {
                created.0.checked_add(SignedDuration::from_secs(1)).unwrap_or(now).min(now)
            }
            _ => now,
        }
    }

    fn seconds_since(&self, time: Timestamp) -> f64 {
        self.clock.now().duration_since(time).as_secs_f64().max(0.0)
    }

    /// Encodes all metrics in the Prometheus text format.
    pub(crate) fn encode(&self) -> String {
        let mut gauges = Registry::default();
        self.measure_queue(&mut gauges);
        self.measure_nodes(&mut gauges);
        encode(&self.registry) + &encode(&gauges)
    }

    fn measure_queue(&self, registry: &mut Registry) {
        let mut gauge = |name, help| register(registry, name, help, Gauges::default());
        let waiting = self.waiting.lock();
        let oldest = waiting.values().map(|pod| pod.since).min();
        let wait = gauge("piecework_queue_longest_wait_seconds", "Wait of the oldest queued Pod");
        set(&wait, &[], oldest.map_or(0.0, |since| self.seconds_since(since)));

        let pending = gauge("scheduler_pending_pods", "Pods that are waiting for a node");
        let unschedulable = waiting.values().filter(|pod| pod.is_unschedulable).count();
        set(&pending, &[("queue", "active")], (waiting.len() - unschedulable) as f64);
        set(&pending, &[("queue", "unschedulable")], unschedulable as f64);
    }

    fn measure_nodes(&self, registry: &mut Registry) {
        let mut gauge = |name, help| register(registry, name, help, Gauges::default());
        let conditions = gauge("kube_node_status_condition", "1 for each condition's status");
        let allocatable = gauge("kube_node_status_allocatable", "Resources that Pods can request");
        let requested = gauge("piecework_node_requested", "Requests of a node's unfinished Pods");
        let mut totals: BTreeMap<String, Amounts> = BTreeMap::new();
        for placed in self.pods.lock().placed.values() {
            let total = totals.entry(placed.node.clone()).or_default();
            requests::add(total, &placed.demand.requests);
            requests::add_resource(total, "pods", Quantity::from_value(1));
        }
        for node in self.nodes.list() {
            let (Some(name), Some(status)) = (node.metadata.name.as_deref(), &node.status) else {
                continue;
            };
            for condition in status.conditions.iter().flatten() {
                for value in ["true", "false", "unknown"] {
                    let labels =
                        [("condition", &*condition.type_), ("node", name), ("status", value)];
                    set(&conditions, &labels, condition.status.eq_ignore_ascii_case(value).into());
                }
            }
            for (resource, amount) in requests::parse_amounts(status.allocatable.as_ref()) {
                let labels = [("node", name), ("resource", &*resource)];
                let total = totals.get(name).and_then(|total| total.get(&resource));
                set(&allocatable, &labels, amount.milli() as f64 / 1000.0);
                set(&requested, &labels, total.map_or(0, Quantity::milli) as f64 / 1000.0);
            }
        }
    }
}

fn set(family: &Gauges, labels: &[(&'static str, &str)], value: f64) {
    let labels = labels.iter().map(|&(name, value)| (name, value.to_owned())).collect();
    family.get_or_create(&labels).set(value);
}
