//! Retries per index: how often an index has failed, when it is given up, when it may try again (spec/jobs.md 4.9.2, 4.7.4).
//!
//! In: the spec, failed Pods of an Indexed Job. Out: indexes given up, Pods whose finalizer hands the count over, delays. Never: memory;
//! the counts are annotations of the Pods, so a restart of the controller loses none.

use super::{
    backoff,
    failure_policy::{self, Verdict},
    index_set::IndexSet,
    indexed::Progress,
    memory::Settings,
    pod_summary::{Member, State},
    pods,
};
use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::JobSpec, core::v1::Pod};
use std::collections::BTreeMap;

/// Annotation: failures of this index before the Pod was made.
pub const FAILURE_COUNT: &str = "batch.kubernetes.io/job-index-failure-count";
/// Annotation: failures of this index that the failure policy ignored; absent while there are none.
pub const IGNORED_FAILURE_COUNT: &str = "batch.kubernetes.io/job-index-ignored-failure-count";
/// Annotation: how many of the ignored failures were disruptions; absent while there are none.
pub const DISRUPTION_COUNT: &str = "piecework.dev/job-index-disruption-count";

/// Failures of one index before a Pod of it was made.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Failures {
    pub counted: i32,
    pub ignored: i32,
    /// The part of `ignored` that does not lengthen the back-off delay.
    pub disruptions: i32,
}

impl Failures {
    pub fn of(pod: &Pod) -> Self {
        let annotations = pod.metadata.annotations.as_ref();
        let number =
            |name: &str| annotations.and_then(|all| all.get(name)).and_then(|text| text.parse().ok()).filter(|number| *number >= 0);
        let [counted, ignored, disruptions] =
            [FAILURE_COUNT, IGNORED_FAILURE_COUNT, DISRUPTION_COUNT].map(|name| number(name).unwrap_or(0));
        Failures { counted, ignored, disruptions }
    }

    /// For the Pod that replaces this failed one.
    pub fn after(spec: &JobSpec, pod: &Pod) -> Self {
        let before = Failures::of(pod);
        match failure_policy::verdict(spec, pod) {
            Verdict::Ignore => Failures {
                ignored: before.ignored.saturating_add(1),
                disruptions: before.disruptions.saturating_add(failure_policy::is_ignored_disruption(spec, pod).into()),
                ..before
            },
            _ => Failures { counted: before.counted.saturating_add(1), ..before },
        }
    }

    fn without_disruptions(self) -> u32 {
        self.total().saturating_sub(self.disruptions.unsigned_abs())
    }

    fn total(self) -> u32 {
        u32::try_from(i64::from(self.counted) + i64::from(self.ignored)).unwrap_or(u32::MAX)
    }
}

/// Whether this failed Pod was the last try of its index.
pub fn gives_up(spec: &JobSpec, pod: &Pod) -> bool {
    spec.backoff_limit_per_index.is_some_and(|limit| match failure_policy::verdict(spec, pod) {
        Verdict::Count | Verdict::FailJob(_) => Failures::of(pod).counted >= limit,
        Verdict::FailIndex => true,
        Verdict::Ignore => false,
    })
}

/// The failed Pods that keep their finalizer until a replacement carries their count, by index.
pub fn waiting<'a>(progress: &Progress, uncounted: &[Member<'a>], active: &IndexSet) -> BTreeMap<i32, &'a Pod> {
    let open = |index: &i32| progress.open(*index) && !active.contains(*index);
    let failed = uncounted.iter().filter(|member| member.failed);
    let mut ranked: Vec<(i32, u32, Timestamp, &'a str, &'a Pod)> = failed
        .filter_map(|member| {
            let index = member.index.filter(open)?;
            Some((index, Failures::of(member.pod).total(), pods::finish_time(member.pod), member.uid, member.pod))
        })
        .collect();
    ranked.sort_unstable_by_key(|(index, failures, end, uid, _)| (*index, *failures, *end, *uid));
    // Of each index the last one stays.
    ranked.into_iter().map(|(index, .., pod)| (index, pod)).collect()
}

/// The indexes whose next try is not due yet, and when the first of them is.
pub fn resting(spec: &JobSpec, waiting: &BTreeMap<i32, &Pod>, settings: &Settings, now: Timestamp) -> (Vec<i32>, Option<Timestamp>) {
    let due = |pod: &Pod| {
        if failure_policy::is_ignored_disruption(spec, pod) {
            return now;
        }
        let delay = backoff::delay(Failures::of(pod).without_disruptions().saturating_add(1), settings);
        // By the clock of its node. Where that is ahead by more than the delay, only the Pod's creation is known; where that is too,
        // the clock here was set back.
        let ended = [pods::finish_time(pod), pods::created(pod)].into_iter().find(|at| at.duration_since(now) <= delay);
        ended.map_or(now, |ended| ended.saturating_add(delay).unwrap_or(Timestamp::MAX))
    };
    let later: Vec<(i32, Timestamp)> = waiting.iter().map(|(index, pod)| (*index, due(pod))).filter(|(_, at)| *at > now).collect();
    let earliest = later.iter().map(|(_, at)| *at).min();
    (later.into_iter().map(|(index, _)| index).collect(), earliest)
}

/// What the Pods that are still there say of indexes that nobody waits to hand over: the Pod that had the count was taken away when the Job
/// was suspended or scaled down, and the tries before do not start anew with that (4.9.2, 4.11). They do after the last one: an index
/// that has failed or succeeded is open again only when it was cut off and added again (4.9.1).
pub fn before(spec: &JobSpec, indexes: &[i32], mine: &[Member<'_>]) -> BTreeMap<i32, Failures> {
    let asked = || mine.iter().filter_map(|member| Some((member.index.filter(|index| indexes.binary_search(index).is_ok())?, member)));
    let own_end = |member: &Member<'_>| member.state == State::Failed && !pods::deleting(member.pod);
    // A Pod that is taken away may end well without completing its index.
    let completes = |member: &Member<'_>| member.state == State::Succeeded && !pods::deleting(member.pod);
    let mut last_tries: BTreeMap<i32, Timestamp> = BTreeMap::new();
    for (index, member) in asked().filter(|(_, member)| completes(member) || (own_end(member) && gives_up(spec, member.pod))) {
        let newest = last_tries.entry(index).or_insert(Timestamp::MIN);
        *newest = pods::created(member.pod).max(*newest);
    }
    let mut known: BTreeMap<i32, Failures> = BTreeMap::new();
    for (index, member) in asked().filter(|(index, member)| last_tries.get(index).is_none_or(|last| pods::created(member.pod) > *last)) {
        let failures = if own_end(member) { Failures::after(spec, member.pod) } else { Failures::of(member.pod) };
        let most = known.entry(index).or_default();
        if failures.total() > most.total() {
            *most = failures;
        }
    }
    known
}

/// Writes the count that a new Pod starts with.
pub fn annotate(pod: &mut Pod, failures: Failures) {
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.insert(FAILURE_COUNT.into(), failures.counted.to_string());
    if failures.ignored > 0 {
        annotations.insert(IGNORED_FAILURE_COUNT.into(), failures.ignored.to_string());
    }
    if failures.disruptions > 0 {
        annotations.insert(DISRUPTION_COUNT.into(), failures.disruptions.to_string());
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::json;

    fn pod(counted: &str, ignored: &str, code: i32) -> Pod {
        piecework_codec::from_value(json!({"metadata": {"annotations": {FAILURE_COUNT: counted, IGNORED_FAILURE_COUNT: ignored}}, "status": {"phase": "Failed",
            "containerStatuses": [{"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": {"terminated": {"exitCode": code}}}]}}))
        .unwrap()
    }

    fn spec(limit: Option<i32>) -> JobSpec {
        let rule = |action: &str, code: i32| json!({"action": action, "onExitCodes": {"operator": "In", "values": [code]}});
        let rules = json!({"rules": [rule("FailIndex", 42), rule("Ignore", 7), rule("FailJob", 9)]});
        JobSpec { backoff_limit_per_index: limit, pod_failure_policy: serde_json::from_value(rules).unwrap(), ..JobSpec::default() }
    }

    #[test]
    fn when_an_index_is_given_up() {
        // (limit, failures before, exit code, given up)
        let rows = [
            (None, "9", 1, false),
            (Some(0), "0", 1, true),
            (Some(2), "1", 1, false),
            (Some(2), "2", 1, true),
            (Some(2), "x", 1, false),
            (Some(2), "-5", 1, false),
            (Some(9), "0", 42, true),
            (Some(0), "5", 7, false),
            (Some(0), "5", 9, true),
            (Some(1), "0", 9, false),
        ];
        for (limit, before, code, expected) in rows {
            assert_eq!(gives_up(&spec(limit), &pod(before, "0", code)), expected, "{limit:?} {before} {code}");
        }
    }

    #[test]
    fn a_node_whose_clock_is_ahead_holds_no_index_back() {
        let at = |second: i64| Timestamp::from_second(second).unwrap();
        let ended = |second: i64| -> Pod {
            let state = json!({"terminated": {"exitCode": 1, "finishedAt": at(second).to_string()}});
            piecework_codec::from_value(json!({"metadata": {"creationTimestamp": at(100).to_string()}, "status": {"phase": "Failed",
                "containerStatuses": [{"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state}]}}))
            .unwrap()
        };
        for (finished, due) in [(103, 113), (106, 116), (3700, 110)] {
            let pod = ended(finished);
            assert_eq!(resting(&spec(Some(1)), &[(0, &pod)].into(), &Settings::default(), at(104)), (vec![0], Some(at(due))), "{finished}");
        }
        assert_eq!(
            resting(&spec(Some(1)), &[(0, &ended(103))].into(), &Settings::default(), at(0)),
            (vec![], None),
            "the clock here was set back"
        );
    }

    #[test]
    fn counts_are_handed_over() {
        // (failure count, ignored count, exit code) -> (failure count, ignored count) of the replacement
        let rows = [("0", "0", 1, "1", None), ("2", "1", 1, "3", Some("1")), ("2", "1", 7, "2", Some("2")), ("x", "-1", 7, "0", Some("1"))];
        for (counted, ignored, code, next, next_ignored) in rows {
            let mut replacement = Pod::default();
            annotate(&mut replacement, Failures::after(&spec(Some(5)), &pod(counted, ignored, code)));
            let annotations = replacement.metadata.annotations.unwrap();
            assert_eq!(
                (annotations[FAILURE_COUNT].as_str(), annotations.get(IGNORED_FAILURE_COUNT).map(String::as_str)),
                (next, next_ignored)
            );
        }
    }
}
