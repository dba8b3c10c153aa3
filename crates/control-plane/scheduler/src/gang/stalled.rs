//! Finds the partly bound gangs that must give up their nodes.
//!
//! The bound Pods of such a gang may wait for the missing ones forever. Like services, they are
//! assumed not to end until the gang is complete. All other Pods are assumed to end.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use piecework_api::{gang::annotated_min_count, pod::node};

use super::{form_units, group_bound, key, trial};
use crate::{
    Snapshot, lifetime,
    placer::{Placer, Preemption},
    queue::QueuePosition,
    unit::job_key,
};

/// A gang to release unless it recovers soon.
#[derive(Debug)]
pub struct StalledGang {
    pub job_uid: String,
    /// The Pods to evict.
    pub bound: Vec<Arc<Pod>>,
}

struct PartialGang<'a> {
    bound: Vec<&'a Arc<Pod>>,
    missing: Vec<&'a Arc<Pod>>,
}

/// Returns the gangs whose missing Pods do not fit now.
///
/// A gang that `runs_in_waves`, given its Job's UID, makes room by itself. It is only stalled if
/// waiting cannot complete it. Of gangs that block each other, the lowest priority and then the
/// latest loses.
pub fn find_stalled(
    snapshot: &Snapshot<'_>,
    runs_in_waves: impl Fn(&str) -> bool,
) -> Vec<StalledGang> {
    let (mut stalled, mut waiting): (Vec<_>, Vec<_>) =
        list_partial(snapshot).into_iter().partition(|gang| {
            (!runs_in_waves(gang.job_uid()) && !gang.fits_now(snapshot))
                || !gang.fits_beside(std::slice::from_ref(gang), snapshot)
        });
    while !waiting.is_empty() {
        match waiting.iter().position(|gang| gang.fits_beside(&waiting, snapshot)) {
            Some(index) => drop(waiting.remove(index)),
            None => stalled.extend(waiting.pop()),
        }
    }
    let describe = |gang: PartialGang<'_>| StalledGang {
        job_uid: gang.job_uid().to_owned(),
        bound: gang.bound.into_iter().cloned().collect(),
    };
    stalled.into_iter().map(describe).collect()
}

/// Lists the partly bound gangs that have all their Pods, by priority and age.
fn list_partial<'a>(snapshot: &Snapshot<'a>) -> Vec<PartialGang<'a>> {
    let mut bound = group_bound(snapshot);
    let mut queue =
        Vec::from_iter(snapshot.pending.iter().filter(|pod| bound.contains_key(&key(pod))));
    queue.sort_by_cached_key(|pod| QueuePosition::from_pod(pod));
    let gangs = form_units(snapshot, queue).into_iter().filter_map(|unit| {
        let bound = bound.remove(&key(unit.first()))?;
        // Raising `minCount` never evicts Pods that were placed under the old value.
        let sizes = bound.iter().filter_map(|pod| annotated_min_count(pod));
        let quorum = sizes.fold(*snapshot.quorums.get(job_key(unit.first()))?, usize::min);
        let missing = unit.pods.get(..unit.required)?.to_vec();
        // Evicting Pods from cordoned nodes would help nobody.
        (bound.len() < quorum && !bound.iter().all(|pod| is_on_cordoned_node(pod, snapshot)))
            .then_some(PartialGang { bound, missing })
    });
    let mut gangs = Vec::from_iter(gangs);
    gangs
        .sort_by_cached_key(|gang| gang.bound.iter().map(|pod| QueuePosition::from_pod(pod)).min());
    gangs
}

fn is_on_cordoned_node(pod: &Pod, snapshot: &Snapshot<'_>) -> bool {
    let nodes = snapshot.cluster.view();
    let host = node(pod).and_then(|name| nodes.get(name));
    host.and_then(|host| host.node.spec.as_ref()?.unschedulable) == Some(true)
}

impl<'a> PartialGang<'a> {
    fn job_uid(&self) -> &'a str {
        job_key(self.missing[0])
    }

    fn fits_now(&self, snapshot: &Snapshot<'a>) -> bool {
        let nodes = snapshot.cluster.view_filtered(|pod| pod.metadata.deletion_timestamp.is_none());
        let mut placer = Placer::new(snapshot, nodes);
        trial::place_all(&self.missing, &mut placer, Preemption::Forbidden).is_ok()
    }

    /// Returns whether the gang can be completed once only services and `gangs` are left.
    fn fits_beside(&self, gangs: &[PartialGang<'a>], snapshot: &Snapshot<'a>) -> bool {
        let stays = |pod: &Pod| {
            let is_member = gangs.iter().any(|gang| key(gang.missing[0]) == key(pod));
            lifetime::is_service(pod) || (is_member && pod.metadata.deletion_timestamp.is_none())
        };
        trial::find_lasting_obstacle(&self.missing, snapshot, stays).is_none()
    }
}
