//! Limits the memory and PIDs of each team member's Pods, and evicts those that take too much.
//!
//! The policy for memory is in [`crate::pressure::spare_memory`].

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::core::v1::Pod;
use piecework_api::quantity::format_bytes;
use piecework_runtime::{Error, Resources, SandboxUsage, pids};
use tokio::{
    sync::{Mutex, Notify},
    time::{sleep, timeout},
};

use crate::{
    context::Context,
    host::stats,
    limits::{MEMBER_CHECK_PERIOD, MEMBER_PID_DIVISOR, MEMBER_START_WAIT},
    pod::{
        observed::PodEviction,
        resources::{Requests, compute_pod_requests, to_cpu_shares},
        spec,
    },
    pressure::spare_memory::{Demand, SpareMemory},
};

/// Coordinates the periodic checks with those before a Pod starts.
#[derive(Default)]
pub struct RunawayChecks {
    running: Mutex<()>,
    pod_started: Notify,
}

#[derive(PartialEq)]
enum Outcome {
    NoMembers,
    NoEviction,
    Evicting,
}

/// The active Pods of one member, or all that belong to none.
#[derive(Default)]
struct PodGroup {
    pods: Vec<Arc<Pod>>,
    requests: Requests,
    usage: SandboxUsage,
}

impl PodGroup {
    fn demand(&self) -> Demand {
        Demand { requested: self.requests.memory_bytes, used: self.usage.unreclaimable_bytes }
    }

    async fn measure_pods(&self, context: &Context) -> Vec<(&Pod, SandboxUsage)> {
        let mut usages = Vec::new();
        for pod in &self.pods {
            let usage = context.runtime.usage(pod.metadata.uid.as_deref().unwrap_or_default());
            usages.extend(usage.await.ok().flatten().map(|usage| (&**pod, usage)));
        }
        usages
    }
}

/// Checks periodically while members have Pods on the node.
pub async fn run(context: &Context) -> ! {
    context.network.pods.synced().await;
    loop {
        match check(context).await {
            Outcome::NoMembers => context.runaway_checks.pod_started.notified().await,
            _ => sleep(MEMBER_CHECK_PERIOD).await,
        }
    }
}

/// Before a member's Pod starts, takes its request out of the other members' limits.
pub async fn make_room(context: &Context, pod: &Pod) {
    if spec::find_member(pod).is_none() {
        return;
    }
    context.runaway_checks.pod_started.notify_one();
    if check(context).await == Outcome::Evicting {
        let evicted = async {
            while check(context).await == Outcome::Evicting {
                sleep(MEMBER_CHECK_PERIOD).await;
            }
        };
        let _ = timeout(MEMBER_START_WAIT, evicted).await;
    }
}

async fn check(context: &Context) -> Outcome {
    let _running = context.runaway_checks.running.lock().await;
    enforce(context).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to measure the Pods of members; will retry");
        Outcome::NoEviction
    })
}

async fn enforce(context: &Context) -> Result<Outcome, Error> {
    let mut groups = BTreeMap::<Option<u32>, PodGroup>::new();
    for pod in context.network.pods.list().into_iter().filter(|pod| !spec::has_terminated(pod)) {
        let group = groups.entry(spec::find_member(&pod)).or_default();
        group.requests = group.requests.plus(read_requests(&pod));
        group.pods.push(pod);
    }
    if groups.keys().all(Option::is_none) {
        return Ok(Outcome::NoMembers);
    }
    for (member, usage) in context.runtime.usage_by_member().await? {
        groups.entry(member).or_default().usage = usage;
    }
    let allocatable = context.allocatable_memory_bytes;
    let available = stats::read_memory().map_or(allocatable, |memory| memory.available);
    let demands = Vec::from_iter(groups.values().map(PodGroup::demand));
    let spare = SpareMemory::new(allocatable, available, &demands);
    let greediest = groups.keys().max_by_key(|member| groups[member].demand().excess());
    let pids_limit = pids::read_capacity().map(|capacity| capacity / MEMBER_PID_DIVISOR);

    let memory_limit_bytes = Some(spare.total_limit);
    set_limits(context, None, Resources { memory_limit_bytes, ..Resources::default() }).await;
    let mut outcome = Outcome::NoEviction;
    for (member, group) in groups.iter().filter(|(member, _)| member.is_some()) {
        let is_evicted = spare.free < 0
            && greediest == Some(member)
            && evict_for_memory(context, group, spare).await;
        if is_evicted {
            outcome = Outcome::Evicting;
        }
        if let Some(limit) = pids_limit {
            evict_for_pids(context, group, limit).await;
        }
        let limits = Resources {
            // Otherwise CPU time would be divided equally among members, not by requests.
            cpu_shares: Some(to_cpu_shares(group.requests.cpu_millis)),
            memory_limit_bytes: Some(spare.compute_limit(group.demand(), is_evicted)),
            pids_limit,
            ..Resources::default()
        };
        set_limits(context, *member, limits).await;
    }
    Ok(outcome)
}

async fn set_limits(context: &Context, member: Option<u32>, limits: Resources) {
    if let Err(error) = context.runtime.limit_total(member, limits).await {
        // This is expected while the usage is above a new limit.
        tracing::debug!(member, %error, "failed to change the limits of Pods; will retry");
    }
}

/// Returns whether any Pod is being evicted.
async fn evict_for_memory(context: &Context, group: &PodGroup, spare: SpareMemory) -> bool {
    let pods = group.measure_pods(context).await.into_iter().map(|(pod, usage)| {
        let requested = read_requests(pod).memory_bytes;
        (pod, Demand { requested, used: usage.unreclaimable_bytes })
    });
    let victims = spare.select_victims(group.demand(), pods.collect());
    for (pod, demand) in &victims {
        let message = format!(
            "The Pod used {}Mi of memory but requested {}, and the node has no more to spare. \
             Request what it needs with --memory or resources.requests.memory.",
            demand.used >> 20,
            format_bytes(demand.requested)
        );
        evict(context, pod, message);
    }
    !victims.is_empty()
}

/// Evicts the member's largest Pod at nine tenths of the limit, since processes that keep ending
/// and forking rarely stay at the limit itself.
async fn evict_for_pids(context: &Context, group: &PodGroup, limit: i64) {
    let threshold = limit / 10 * 9;
    if group.usage.processes < threshold {
        return;
    }
    let pods = group.measure_pods(context).await;
    // The runaway may have ended since the group was measured.
    let total: i64 = pods.iter().map(|(_, usage)| usage.processes).sum();
    if let Some((pod, usage)) = pods.iter().max_by_key(|(_, usage)| usage.processes)
        && total >= threshold
    {
        let message = format!(
            "The Pod had {} processes and threads, and all Pods of a member must stay below \
             {threshold} on this node. Start fewer, or run fewer items at once with -j.",
            usage.processes
        );
        evict(context, pod, message);
    }
}

fn evict(context: &Context, pod: &Pod, message: String) {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    context.evict(uid, PodEviction { message, by_pressure: false });
}

fn read_requests(pod: &Pod) -> Requests {
    pod.spec.as_ref().map(compute_pod_requests).unwrap_or_default()
}
