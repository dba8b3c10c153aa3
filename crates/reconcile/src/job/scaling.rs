//! How many Pods the Job should have, which are too many, how many are missing (spec/jobs.md 4.8).
//!
//! In: the Job, its active Pods, totals, the back-off record or the failed Pods of each index. Out: Pods to delete uncounted or what to
//! create. Never: both in one sync.

use super::{
    backoff,
    index_set::IndexSet,
    indexed::{self, Progress},
    memory::{BackoffRecord, Settings},
    per_index,
    pod_summary::Member,
    pods, replacement, suspend,
};
use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::JobSpec, core::v1::Pod};
use std::collections::BTreeMap;

/// Most Pods created or deleted in one sync (spec/jobs.md appendix B).
pub const PODS_PER_SYNC: usize = 500;
/// Most bytes of templates, as JSON, in the Pods that one sync creates; one Pod at least. A Plan holds them all, decoded: 500 Pods of a
/// thousand volumes would take 1.6 GB before the API server could refuse the first.
pub const TEMPLATE_BYTES_PER_SYNC: usize = 256 << 10;

#[derive(Debug, Default)]
pub struct Changes<'a> {
    pub delete: Vec<Member<'a>>,
    pub create: Creations,
    /// Creation waits for the back-off delay, or for room, until then.
    pub delayed_until: Option<Timestamp>,
    /// A limit cut this sync: go on at once.
    pub cut: bool,
}

/// The Pods that are missing.
#[derive(Debug, PartialEq, Eq)]
pub enum Creations {
    /// That many, all alike.
    Alike(usize),
    /// One for each of these indexes.
    Indexes(Vec<i32>),
}

impl Default for Creations {
    fn default() -> Self {
        Creations::Alike(0)
    }
}

/// The indexes of an Indexed Job and who works on them.
pub struct Indexes<'a> {
    /// With what this sync's Pods add.
    pub progress: &'a Progress,
    /// Those that have an active Pod.
    pub active: &'a IndexSet,
    /// The failed Pods whose counts their replacements take over; None without `backoffLimitPerIndex`.
    pub waiting: Option<&'a BTreeMap<i32, &'a Pod>>,
}

pub struct Situation<'a> {
    pub spec: &'a JobSpec,
    pub active: &'a [Member<'a>],
    pub terminating: &'a [Member<'a>],
    pub succeeded: i64,
    pub indexes: Option<Indexes<'a>>,
    pub backoff: &'a BackoffRecord,
    pub settings: &'a Settings,
    /// See `Known`.
    pub no_room_until: Option<Timestamp>,
    pub now: Timestamp,
}

pub fn manage<'a>(situation: &Situation<'a>) -> Changes<'a> {
    let active = situation.active.len();
    if suspend::suspended(situation.spec) {
        return delete(situation.active, None, active);
    }
    let want = wanted(situation.spec, active, situation.succeeded);
    // Fewer open indexes than Pods: some have a bad one, share one, or work on one that is completed or given up. Such a Pod can add
    // nothing, and would keep the place of one that can.
    let surplus = situation.indexes.as_ref().filter(|indexes| indexes.progress.open_among(indexes.active) < active as i64);
    if active > want || surplus.is_some() {
        return delete(situation.active, surplus.map(|indexes| indexes.progress), active.saturating_sub(want));
    }
    // With the replacement policy `Failed` Pods on their way out hold their places.
    let ending = if replacement::only_terminal(situation.spec) { situation.terminating } else { &[] };
    let missing = want.saturating_sub(active + ending.len());
    if missing == 0 {
        return Changes::default();
    }
    let no_room_until = situation.no_room_until.filter(|until| *until > situation.now);
    if no_room_until.is_some() {
        return Changes { delayed_until: no_room_until, ..Changes::default() };
    }
    let now = at_once(situation.spec, missing);
    let waiting = situation.indexes.as_ref().and_then(|indexes| indexes.waiting);
    if waiting.is_none()
        && let Some(until) = backoff::waits_until(situation.backoff, situation.settings, situation.now)
    {
        return Changes { delayed_until: Some(until), ..Changes::default() };
    }
    let Some(indexes) = situation.indexes.as_ref() else {
        return Changes { create: Creations::Alike(now), cut: missing > now, ..Changes::default() };
    };
    // An index that waits for its next try leaves its place to others: the delays are its own (4.9.2).
    let (resting, delayed_until) =
        waiting.map(|waiting| per_index::resting(situation.spec, waiting, situation.settings, situation.now)).unwrap_or_default();
    let busy = indexes.active.with(ending.iter().filter_map(|member| member.index).chain(resting));
    let create = indexes.progress.pending(&busy, now);
    let cut = missing > now && create.len() == now;
    Changes { cut, create: Creations::Indexes(create), delayed_until, ..Changes::default() }
}

/// How many of the missing Pods one sync creates.
fn at_once(spec: &JobSpec, missing: usize) -> usize {
    if missing <= 1 {
        return missing;
    }
    let bytes = piecework_codec::Codec::to_json(&spec.template).map_or(1, |json| json.len());
    missing.min((TEMPLATE_BYTES_PER_SYNC / bytes).clamp(1, PODS_PER_SYNC))
}

fn wanted(spec: &JobSpec, active: usize, succeeded: i64) -> usize {
    let parallelism = i64::from(spec.parallelism.unwrap_or(1)).max(0);
    let want = match spec.completions {
        // Work queue: after the first success nothing is started, and nothing running is disturbed.
        None if succeeded > 0 => return active,
        None => parallelism,
        Some(completions) => (i64::from(completions) - succeeded).clamp(0, parallelism),
    };
    usize::try_from(want).unwrap_or(0)
}

/// `count` Pods in removal order; with `surplus` all whose index is bad, taken or not open, and others only as far as those do not suffice.
fn delete<'a>(active: &[Member<'a>], surplus: Option<&Progress>, count: usize) -> Changes<'a> {
    let mut order = active.to_vec();
    order.sort_by_cached_key(removal_rank);
    let (mut go, stay) = match surplus {
        Some(progress) => indexed::surplus(order, progress),
        None => (Vec::new(), order),
    };
    let more = count.saturating_sub(go.len());
    go.extend(stay.into_iter().take(more));
    let cut = go.len() > PODS_PER_SYNC;
    go.truncate(PODS_PER_SYNC);
    Changes { cut, delete: go, ..Changes::default() }
}

/// The smallest goes first: untracked (its removal was cut off before the DELETE, and nobody would count it), unassigned, Pending, not
/// Ready, Ready for a shorter time, more restarts, newer; the UID breaks ties.
fn removal_rank<'a>(member: &Member<'a>) -> impl Ord + use<'a> {
    let pod = member.pod;
    let assigned = pod.spec.as_ref().is_some_and(|spec| spec.node_name.as_deref().is_some_and(|node| !node.is_empty()));
    let phase = match pods::phase(pod) {
        "Pending" => 0,
        "Running" => 2,
        _ => 1,
    };
    let ready_since = pods::ready_condition(pod).filter(|(status, _)| *status == "True").map(|(_, since)| since);
    let newest_first = std::cmp::Reverse;
    (
        member.tracked(),
        assigned,
        phase,
        ready_since.is_some(),
        newest_first(ready_since.flatten()),
        std::cmp::Reverse(pods::restarts(pod)),
        std::cmp::Reverse(pods::created(pod)),
        member.uid,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{job::memory::Known, ownership::TRACKING_FINALIZER};
    use k8s_openapi::api::core::v1::PodStatus;

    #[test]
    fn wanted_pods() {
        // (completions, parallelism, active, succeeded, want)
        let rows = [
            (Some(7), 3, 0, 0, 3),
            (Some(7), 3, 2, 5, 2),
            (Some(7), 3, 1, 7, 0),
            (Some(7), 3, 1, 9, 0),
            (Some(0), 3, 0, 0, 0),
            (Some(5), 0, 3, 0, 0),
            (None, 4, 0, 0, 4),
            (None, 4, 3, 1, 3),
            (None, 0, 3, 0, 0),
        ];
        for (completions, parallelism, active, succeeded, want) in rows {
            let spec = JobSpec { completions, parallelism: Some(parallelism), ..JobSpec::default() };
            assert_eq!(wanted(&spec, active, succeeded), want, "{completions:?} {parallelism} {active} {succeeded}");
        }
    }

    #[test]
    fn removal_order() {
        let pod = |name: &str, node: &str, phase: &str, created: i64| {
            let mut pod = Pod::default();
            pod.metadata.uid = Some(name.into());
            pod.metadata.finalizers = (name != "half removed").then(|| vec![TRACKING_FINALIZER.into()]);
            pod.metadata.creation_timestamp =
                Timestamp::from_second(created).ok().map(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time);
            pod.spec.get_or_insert_default().node_name = Some(node.into());
            pod.status = Some(PodStatus { phase: Some(phase.into()), ..PodStatus::default() });
            pod
        };
        let pods = [
            pod("old", "n", "Running", 1),
            pod("new", "n", "Running", 2),
            pod("pending", "n", "Pending", 1),
            pod("unbound", "", "Pending", 0),
            pod("half removed", "n", "Running", 0),
        ];
        let (spec, known) = (JobSpec::default(), Known::default());
        let members: Vec<Member<'_>> = pods.iter().map(|pod| Member::of(pod, false, &spec, &known)).collect();
        let order: Vec<&str> = delete(&members, None, 5).delete.iter().map(|member| member.uid).collect();
        assert_eq!(order, ["half removed", "unbound", "pending", "new", "old"]);
    }
}
