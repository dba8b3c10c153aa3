//! Combines a [`Backlog`] with the Pods on nodes into a [`QueueView`].

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use piecework_api::{
    pod::{is_ready, node},
    share_weight,
};
use piecework_reconcile::ownership;
use piecework_scheduler::{
    filter::{self, NodeInfo},
    requests::{Amounts, Demand},
    shares,
    taint::DISK_PRESSURE,
};

use super::{
    Backlog, NamespaceUsage, QueueView, Reservation, RunningJob, WaitReason, WaitingJob,
    backlog::{JobEntry, JobSummary},
    devices,
    reason::Wait,
};
use crate::{pace::list_item_starts, scheduling::describe_cordon, startup::has_running_container};

/// What a view needs besides the backlog.
pub struct ClusterObjects<'a> {
    /// The unfinished Pods on nodes.
    pub placed: &'a [Pod],
    /// Empty if unknown.
    pub nodes: &'a [Arc<Node>],
    /// Empty if unknown.
    pub namespaces: &'a [Arc<Namespace>],
}

/// The Pods that a Job has on nodes.
#[derive(Default)]
struct PlacedPods {
    running: usize,
    running_since: Vec<Timestamp>,
    starting: usize,
    /// Why one of them is not running.
    startup: Option<Wait>,
    /// The latest deadline of those that are running. `Timestamp::MAX` stands for none.
    deadline: Timestamp,
}

/// A waiting Job. Only those that are listed are copied.
struct Candidate<'a> {
    namespace: &'a str,
    job: &'a JobSummary,
    entry: &'a JobEntry,
    placed: &'a PlacedPods,
    wait: &'a Wait,
}

type Usages<'a> = BTreeMap<&'a str, NamespaceUsage>;

impl Backlog {
    /// Returns a view without Jobs, at a cost that does not depend on their number.
    pub fn summarize_holdings(
        &self,
        cluster: &ClusterObjects<'_>,
        namespace: Option<&str>,
    ) -> QueueView {
        let reservations = self.describe_reservations(cluster);
        QueueView { reservations, ..Backlog::default().summarize(cluster, namespace, 0) }
    }

    /// Returns the view of one namespace or of all. It lists at most `max_jobs` waiting Jobs, and as
    /// many running ones.
    pub fn summarize(
        &self,
        cluster: &ClusterObjects<'_>,
        namespace: Option<&str>,
        max_jobs: usize,
    ) -> QueueView {
        let is_selected = |name: &str| namespace.is_none_or(|selected| selected == name);
        let (mut usages, by_job) = count_placed(cluster.placed, self);
        let mut running = Vec::new();
        let no_pods = PlacedPods::default();
        let mut groups = Vec::new();
        for (namespace, part) in self.namespaces.iter().filter(|(name, _)| is_selected(name)) {
            if part.unplaced_pods == 0 && part.entries.values().all(|entry| entry.job.is_none()) {
                continue;
            }
            let usage = usages.entry(namespace.as_str()).or_default();
            usage.waiting_pods += part.unplaced_pods;
            let mut by_reason: BTreeMap<WaitReason, Vec<Candidate<'_>>> = BTreeMap::new();
            for (uid, entry) in &part.entries {
                let Some(job) = &entry.job else { continue };
                let placed = by_job.get(&(namespace.as_str(), &**uid)).unwrap_or(&no_pods);
                if placed.running > 0 {
                    usage.running_jobs += 1;
                    running.push(RunningJob {
                        namespace: namespace.clone(),
                        name: job.name.to_string(),
                        created: job.created,
                        priority: job.priority,
                        running_pods: placed.running,
                        running_since: placed.running_since.clone(),
                        deadline: Some(placed.deadline).filter(|time| *time != Timestamp::MAX),
                    });
                }
                if let Some(wait) = find_wait(job, entry, placed) {
                    let candidate = Candidate { namespace, job, entry, placed, wait };
                    by_reason.entry(wait.reason).or_default().push(candidate);
                }
            }
            usage.waiting_for =
                by_reason.iter().map(|(reason, jobs)| (*reason, jobs.len())).collect();
            usage.waiting_jobs = usage.waiting_for.values().sum();
            groups.extend(by_reason.into_values());
        }
        usages.retain(|name, _| is_selected(name));
        let nodes = Vec::from_iter(cluster.nodes.iter().map(|node| NodeInfo::new(node.clone())));
        let order = |job: &RunningJob| Reverse(job.deadline.unwrap_or(Timestamp::MAX));
        running.sort_by_cached_key(|job| (order(job), job.namespace.clone(), job.name.clone()));
        let omitted_running_jobs = running.len().saturating_sub(max_jobs);
        running.truncate(max_jobs);
        let reservations = self.describe_reservations(cluster);
        let describe = |job: &Candidate<'_>| job.describe(&nodes, &reservations);
        QueueView {
            namespaces: add_shares(usages, cluster),
            omitted_jobs: groups.iter().map(Vec::len).sum::<usize>().saturating_sub(max_jobs),
            waiting: select_jobs(groups, max_jobs).iter().map(describe).collect(),
            running,
            omitted_running_jobs,
            reservations,
            devices: devices::summarize(cluster.nodes.iter().map(|node| &**node), cluster.placed),
            allocated_milli: sum_by_node(cluster.placed),
            cpu_holders: sum_cpus_by_owner(cluster.placed),
            notes: crate::describe_unready_nodes(cluster.nodes.iter().map(|node| &**node)),
        }
    }
}

impl Candidate<'_> {
    fn describe(&self, nodes: &[NodeInfo], reservations: &[Reservation]) -> WaitingJob {
        let Wait { reason, mut message, shortages } = self.wait.clone();
        if reason == WaitReason::Maintenance
            && let Some(cordon) = describe_cordon(nodes.iter().map(|info| &*info.node))
        {
            message = cordon;
        }
        if let (WaitReason::Reservation, [only]) = (reason, reservations) {
            message = format!("room reserved for {}", only.holder);
        }
        let fits = |size: &Amounts| shortages.iter().all(|(name, n)| size.get(name) >= Some(n));
        if !nodes.is_empty() && !nodes.iter().any(|node| fits(&node.allocatable)) {
            message += " (more than any node has)";
        }
        let is_low = |node: &NodeInfo| node.taints.iter().any(|taint| taint.key == DISK_PRESSURE);
        if reason == WaitReason::Placement
            && let Some(node) = nodes.iter().find(|node| is_low(node))
        {
            message += &format!(" (disk pressure on {})", filter::name(&node.node));
        }
        let unplaced: usize = self.entry.waits.iter().map(|(_, pods)| pods).sum();
        WaitingJob {
            namespace: self.namespace.to_owned(),
            name: self.job.name.to_string(),
            owner: self.job.submitter.as_deref().map(str::to_owned),
            priority: self.job.priority,
            created: self.job.created,
            running_pods: self.placed.running,
            waiting_pods: self.placed.starting + unplaced,
            reason,
            message,
        }
    }
}

/// Counts Pods by namespace, and by the namespace and UID of their Job.
fn count_placed<'a>(
    pods: &'a [Pod],
    backlog: &Backlog,
) -> (Usages<'a>, BTreeMap<(&'a str, &'a str), PlacedPods>) {
    let mut usages = Usages::new();
    let mut by_job = BTreeMap::<_, PlacedPods>::new();
    for pod in pods {
        let is_stopping = pod.metadata.deletion_timestamp.is_some();
        let is_running = is_stopping || is_ready(pod) || has_running_container(pod);
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let usage = usages.entry(namespace).or_default();
        usage.running_pods += usize::from(is_running);
        usage.waiting_pods += usize::from(!is_running);
        let Some(owner) = ownership::controller(&pod.metadata) else { continue };
        let placed = by_job.entry((namespace, owner.uid.as_str())).or_default();
        if is_running {
            placed.running += 1;
            placed.running_since.extend(list_item_starts(pod));
            placed.deadline =
                placed.deadline.max(backlog.find_deadline(pod).unwrap_or(Timestamp::MAX));
        } else {
            placed.starting += 1;
            placed.startup.get_or_insert_with(|| Wait::from_starting_pod(pod));
        }
    }
    (usages, by_job)
}

fn find_wait<'a>(
    job: &'a JobSummary,
    entry: &'a JobEntry,
    placed: &'a PlacedPods,
) -> Option<&'a Wait> {
    let rejection = entry.rejections.values().next_back().map(|wait| &**wait);
    // Among equal reasons, a message with a suffix, such as a reservation, sorts last.
    let unplaced = entry.waits.iter().rev().map(|(wait, _)| &**wait).min_by_key(|wait| wait.reason);
    (job.hold.as_deref())
        .or(placed.startup.as_ref().filter(|_| placed.running == 0))
        // A rejected Pod explains why the rest of its gang waits.
        .or(rejection.filter(|_| job.idle.is_some()))
        .or(unplaced)
        .or(job.idle.as_deref().filter(|_| placed.running == 0))
        .filter(|_| !job.is_ending)
}

fn add_shares(mut usages: Usages<'_>, cluster: &ClusterObjects<'_>) -> Vec<NamespaceUsage> {
    let ClusterObjects { placed, nodes, namespaces } = *cluster;
    let mut shares = shares::compute(nodes, placed, namespaces);
    for (&name, usage) in &mut usages {
        let held = shares.remove(name);
        usage.name = name.to_owned();
        usage.share = (!nodes.is_empty()).then(|| held.as_ref().map_or(0.0, |held| held.share));
        usage.dominant_resource = held.and_then(|held| held.dominant_resource);
    }
    for namespace in namespaces {
        if let Some(usage) = usages.get_mut(namespace.metadata.name.as_deref().unwrap_or_default())
        {
            usage.weight = Some(share_weight::from_namespace(namespace));
        }
    }
    usages.into_values().collect()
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

fn sum_cpus_by_owner(pods: &[Pod]) -> BTreeMap<String, i64> {
    let mut totals = BTreeMap::<String, i64>::new();
    for pod in pods {
        let Some(cpus) = Demand::from_pod(pod).requests.remove("cpu") else { continue };
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let (_, name) = devices::identify_holder(pod);
        let total = totals.entry(format!("{namespace}/{name}")).or_default();
        *total = total.saturating_add(cpus.milli());
    }
    totals
}

/// Takes the first Jobs of each namespace and reason in turn, so that a backlog hides no others.
fn select_jobs<'a>(groups: Vec<Vec<Candidate<'a>>>, limit: usize) -> Vec<Candidate<'a>> {
    let place = |&Candidate { job, .. }: &Candidate<'a>| {
        (Reverse(job.priority), job.created, job.submitted, &*job.name)
    };
    let mut ranked = Vec::new();
    for mut group in groups {
        if group.len() > limit {
            group.select_nth_unstable_by_key(limit, place);
            group.truncate(limit);
        }
        group.sort_unstable_by_key(place);
        ranked.extend(group.into_iter().enumerate());
    }
    ranked.sort_unstable_by_key(|(rank, candidate)| {
        (*rank, candidate.job.created, place(candidate), candidate.namespace)
    });
    let mut selected = Vec::from_iter(ranked.into_iter().take(limit).map(|(_, job)| job));
    selected.sort_unstable_by_key(|candidate| (candidate.namespace, place(candidate)));
    selected
}
