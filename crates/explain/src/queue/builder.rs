//! Accumulates Pods, Events and Jobs into a [`QueueView`].

use std::{collections::BTreeMap, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::{
    api::{
        batch::v1::Job,
        core::v1::{Event, Namespace, Node, Pod},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use piecework_api::{
    extensions::SUBMITTER_ANNOTATION,
    pod::{has_terminated, is_ready, node},
    share_weight,
};
use piecework_reconcile::{job::conditions, ownership};
use piecework_scheduler::{
    filter::NodeInfo,
    requests::{Amounts, Demand},
    shares,
};

use super::{NamespaceUsage, QueueView, WaitReason, WaitingJob, devices, reason::Wait};
use crate::{needs_pods, startup::has_running_container};

/// Builds a [`QueueView`]. Of the objects that it is given, it keeps only the Pods on nodes.
#[derive(Default)]
pub struct QueueBuilder {
    max_jobs: usize,
    namespaces: BTreeMap<String, NamespaceUsage>,
    placed: Vec<Pod>,
    /// By the UID of the Job.
    activities: BTreeMap<String, JobActivity>,
    /// With the requests for which there was no room.
    waiting: Vec<(WaitingJob, Amounts)>,
}

/// What the Pods and Events of a Job show.
#[derive(Default)]
struct JobActivity {
    running_pods: usize,
    waiting_pods: usize,
    /// The most specific reason among the waiting Pods.
    wait: Option<Wait>,
    /// Why a Pod on a node is not running.
    startup: Option<Wait>,
    /// The latest failure to create a Pod.
    rejection: Option<Wait>,
    rejected_at: Option<Timestamp>,
}

impl QueueBuilder {
    /// Creates a builder whose view lists at most `max_jobs` waiting Jobs.
    pub fn new(max_jobs: usize) -> Self {
        Self { max_jobs, ..Self::default() }
    }

    /// Adds a Pod. Finished ones are ignored.
    pub fn add_pod(&mut self, pod: &Pod) {
        let is_placed = node(pod).is_some();
        if has_terminated(pod) || (!is_placed && pod.metadata.deletion_timestamp.is_some()) {
            return;
        }
        self.placed.extend(is_placed.then(|| pod.clone()));
        let is_stopping = pod.metadata.deletion_timestamp.is_some();
        let is_running = is_stopping || is_ready(pod) || has_running_container(pod);
        if is_running {
            self.usage_mut(&pod.metadata).running_pods += 1;
        } else {
            self.usage_mut(&pod.metadata).waiting_pods += 1;
        }
        let Some(owner) = ownership::controller(&pod.metadata) else { return };
        let activity = self.activities.entry(owner.uid.clone()).or_default();
        if is_running {
            activity.running_pods += 1;
        } else if is_placed {
            activity.waiting_pods += 1;
            activity.startup.get_or_insert_with(|| Wait::from_starting_pod(pod));
        } else {
            activity.waiting_pods += 1;
            let waits = activity.wait.take().into_iter().chain([Wait::from_pod(pod)]);
            activity.wait = waits.min_by_key(|wait| wait.reason);
        }
    }

    /// Adds an Event. Only those with the reason `FailedCreate` matter.
    pub fn add_event(&mut self, event: &Event) {
        let (Some("FailedCreate"), Some(uid), Some(message)) =
            (event.reason.as_deref(), &event.involved_object.uid, &event.message)
        else {
            return;
        };
        let activity = self.activities.entry(uid.clone()).or_default();
        let time = event.last_timestamp.as_ref().map(|time| time.0);
        if time >= activity.rejected_at {
            (activity.rejection, activity.rejected_at) =
                (Some(Wait::from_rejection(message)), time);
        }
    }

    /// Adds a Job after its Pods and Events. Finished ones are ignored.
    pub fn add_job(&mut self, job: &Job) {
        let JobActivity { running_pods, waiting_pods, wait, startup, rejection, .. } =
            self.activities.remove(ownership::uid(&job.metadata)).unwrap_or_default();
        if conditions::is_finished(job) {
            return;
        }
        let usage = self.usage_mut(&job.metadata);
        usage.running_jobs += usize::from(running_pods > 0);
        let is_idle = running_pods == 0 && needs_pods(job);
        let wait = Wait::from_hold(job)
            .or(startup.filter(|_| running_pods == 0))
            // A rejected Pod explains why the rest of its gang waits.
            .or(rejection.filter(|_| needs_pods(job)))
            .or(wait)
            .or_else(|| is_idle.then(|| Wait::from_idle_job(job)));
        let Some(Wait { reason, message, shortages }) = wait.filter(|_| !is_ending(job)) else {
            return;
        };
        usage.waiting_jobs += 1;
        *usage.waiting_for.entry(reason).or_default() += 1;
        let waiting = WaitingJob {
            namespace: usage.name.clone(),
            name: job.metadata.name.clone().unwrap_or_default(),
            owner: (job.metadata.annotations.as_ref())
                .and_then(|all| all.get(SUBMITTER_ANNOTATION).cloned()),
            created: job.metadata.creation_timestamp.as_ref().map(|time| time.0),
            running_pods,
            waiting_pods,
            reason,
            message,
        };
        self.waiting.push((waiting, shortages));
    }

    /// Returns the view. `nodes` and `namespaces` are empty if they are unknown.
    pub fn finish(mut self, nodes: &[Arc<Node>], namespaces: &[Arc<Namespace>]) -> QueueView {
        let mut shares = shares::compute(nodes, &self.placed, namespaces);
        for (name, usage) in &mut self.namespaces {
            let held = shares.remove(name);
            usage.share = (!nodes.is_empty()).then(|| held.as_ref().map_or(0.0, |held| held.share));
            usage.dominant_resource = held.and_then(|held| held.dominant_resource);
        }
        for namespace in namespaces {
            let name = namespace.metadata.name.as_deref().unwrap_or_default();
            if let Some(usage) = self.namespaces.get_mut(name) {
                usage.weight = Some(share_weight::from_namespace(namespace));
            }
        }
        let sizes =
            Vec::from_iter(nodes.iter().map(|node| NodeInfo::new(node.clone()).allocatable));
        let omitted_jobs = self.waiting.len().saturating_sub(self.max_jobs);
        let jobs = self.waiting.into_iter().map(|(mut job, shortages)| {
            let fits = |size: &Amounts| shortages.iter().all(|(name, n)| size.get(name) >= Some(n));
            if !sizes.is_empty() && !sizes.iter().any(fits) {
                job.message += " (more than any node has)";
            }
            job
        });
        QueueView {
            namespaces: self.namespaces.into_values().collect(),
            waiting: select_jobs(jobs.collect(), self.max_jobs),
            omitted_jobs,
            devices: devices::summarize(nodes.iter().map(|node| &**node), &self.placed),
            allocated_milli: sum_by_node(&self.placed),
            notes: Vec::new(),
        }
    }

    fn usage_mut(&mut self, metadata: &ObjectMeta) -> &mut NamespaceUsage {
        (self.namespaces.entry(metadata.namespace.clone().unwrap_or_default()))
            .or_insert_with_key(|name| NamespaceUsage { name: name.clone(), ..Default::default() })
    }
}

fn sum_by_node(pods: &[Pod]) -> BTreeMap<String, BTreeMap<String, i64>> {
    let mut totals: BTreeMap<&str, Amounts> = BTreeMap::new();
    for pod in pods {
        Demand::from_pod(pod).add_to(totals.entry(node(pod).unwrap_or_default()).or_default());
    }
    let totals = totals.into_iter().map(|(node, amounts)| {
        let amounts = amounts.into_iter().map(|(name, amount)| (name, amount.milli()));
        (node.to_owned(), amounts.collect())
    });
    totals.collect()
}

/// Returns whether the Job only waits for its Pods to stop.
fn is_ending(job: &Job) -> bool {
    job.metadata.deletion_timestamp.is_some()
        || [conditions::FAILURE_TARGET, conditions::SUCCESS_CRITERIA_MET].iter().any(|type_| {
            job.status.as_ref().is_some_and(|status| conditions::find_true(status, type_).is_some())
        })
}

/// Takes the oldest Jobs of each namespace and reason in turn, so that a backlog hides no others.
fn select_jobs(mut jobs: Vec<WaitingJob>, limit: usize) -> Vec<WaitingJob> {
    let order = |job: &WaitingJob| (job.namespace.clone(), job.created, job.name.clone());
    jobs.sort_by_cached_key(order);
    let mut counts: BTreeMap<(String, WaitReason), usize> = BTreeMap::new();
    let mut ranked = Vec::from_iter(jobs.into_iter().map(|job| {
        let rank = counts.entry((job.namespace.clone(), job.reason)).or_default();
        *rank += 1;
        (*rank, job)
    }));
    ranked.sort_by_key(|(rank, job)| (*rank, job.created));
    let mut selected = Vec::from_iter(ranked.into_iter().take(limit).map(|(_, job)| job));
    selected.sort_by_cached_key(order);
    selected
}
