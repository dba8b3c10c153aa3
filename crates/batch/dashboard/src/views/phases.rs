//! Divides the life of an attempt into consecutive phases. Pure.

use jiff::Timestamp;
use piecework_batch_api::history::{Attempt, ContainerRole};
use serde::Serialize;

use super::live_attempts::ObservedAttempt;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(test, derive(ts_rs::TS))]
enum PhaseKind {
    BackOff,
    Queued,
    Pulling,
    Starting,
    Running,
}

/// A part of an attempt. It has no end while it lasts.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS), ts(optional_fields))]
pub struct Phase {
    phase: PhaseKind,
    start: Timestamp,
    #[serde(skip_serializing_if = "Option::is_none")]
    end: Option<Timestamp>,
}

/// Returns when the back-off before `attempt` began, which is the end of the attempt that it
/// retries. `finished` has the finished attempts with the same index. `is_one_item` says whether a
/// new Pod retries an earlier Pod's work.
pub fn find_back_off_start(
    attempt: &Attempt,
    finished: &[&Attempt],
    is_one_item: bool,
) -> Option<Timestamp> {
    let mut finished = finished.iter();
    let previous = match attempt.restart.checked_sub(1) {
        Some(restart) => finished.find(|other| {
            (other.restart, &other.pod_uid, &other.container)
                == (restart, &attempt.pod_uid, &attempt.container)
        }),
        None if is_one_item => finished
            .filter(|other| is_in_earlier_pod(other, attempt))
            .filter(|other| other.container_role != ContainerRole::Sidecar)
            .max_by_key(|other| (other.created_at, other.restart, other.failed, other.finished_at))
            .filter(|other| other.failed),
        None => None,
    };
    previous.map(|previous| previous.finished_at)
}

fn is_in_earlier_pod(other: &Attempt, attempt: &Attempt) -> bool {
    // Creation times are whole seconds, and a back-off can be shorter.
    let start = attempt.started_at.unwrap_or(Timestamp::MAX);
    other.pod_uid != attempt.pod_uid
        && (other.created_at, other.finished_at) < (attempt.created_at, start)
}

/// Returns at least one phase. They are adjacent even if the times come from different clocks.
pub fn build_phases(observed: &ObservedAttempt, back_off_start: Option<Timestamp>) -> Vec<Phase> {
    let attempt = &observed.attempt;
    let is_first = attempt.restart == 0;
    let starts = [
        (PhaseKind::BackOff, back_off_start),
        (PhaseKind::Queued, is_first.then_some(attempt.created_at)),
        (PhaseKind::Starting, attempt.accepted_at.filter(|_| is_first)),
        (PhaseKind::Pulling, attempt.pull_started_at),
        (PhaseKind::Starting, attempt.pull_finished_at),
        (PhaseKind::Running, attempt.started_at),
    ];
    let mut end = observed.is_finished().then_some(attempt.finished_at);
    let mut phases = Vec::new();
    // Backwards, so that the running time wins over the less precise times before it.
    for (phase, start) in starts.into_iter().rev() {
        let Some(start) = start else { continue };
        let start = end.map_or(start, |end| start.min(end));
        if phases.is_empty() || end != Some(start) {
            phases.push(Phase { phase, start, end });
        }
        end = Some(start);
    }
    if phases.is_empty() {
        phases.push(Phase {
            phase: PhaseKind::Starting,
            start: end.unwrap_or(attempt.created_at),
            end,
        });
    }
    phases.reverse();
    phases
}

/// Keeps only the running phase of an item that has started in a batch. The earlier phases are its
/// Pod's, and would overlap all the items before it.
pub fn remove_shared_phases(attempt: &Attempt, phases: &mut Vec<Phase>) {
    if attempt.container_role == ContainerRole::Main && attempt.started_at.is_some() {
        phases.retain(|phase| phase.phase == PhaseKind::Running);
    }
}

#[cfg(test)]
mod tests {
    use super::{PhaseKind::*, *};

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn build_attempt(created: i64) -> Attempt {
        Attempt {
            pod_uid: created.to_string(),
            created_at: at(created),
            accepted_at: Some(at(created + 1)),
            started_at: Some(at(created + 4)),
            finished_at: at(created + 5),
            failed: true,
            ..Attempt::default()
        }
    }

    fn summarize(attempt: Attempt, earlier: &[&Attempt]) -> Vec<(PhaseKind, i64)> {
        let back_off = find_back_off_start(&attempt, earlier, true);
        let phases = build_phases(&ObservedAttempt::from_finished(attempt), back_off);
        assert!(phases.windows(2).all(|pair| pair[0].end == Some(pair[1].start)));
        phases.iter().map(|phase| (phase.phase, phase.start.as_second())).collect()
    }

    #[test]
    fn a_new_pod_backs_off_from_the_last_failure() {
        let pull_started_at = Some(at(21));
        let pull_finished_at = Some(at(23));
        let attempt = Attempt { pull_started_at, pull_finished_at, ..build_attempt(20) };
        assert_eq!(
            summarize(attempt, &[0, 10, 30].map(build_attempt).each_ref()),
            [(BackOff, 15), (Queued, 20), (Pulling, 21), (Starting, 23), (Running, 24)]
        );
        let success = Attempt { failed: false, ..build_attempt(10) };
        assert_eq!(summarize(build_attempt(20), &[&build_attempt(0), &success])[0], (Queued, 20));
        assert_eq!(find_back_off_start(&build_attempt(20), &[&build_attempt(0)], false), None);
    }

    #[test]
    fn a_restart_is_not_queued_again() {
        let first = build_attempt(0);
        let second =
            Attempt { restart: 1, started_at: Some(at(8)), finished_at: at(9), ..first.clone() };
        assert_eq!(summarize(second, &[&first]), [(BackOff, 5), (Running, 8)]);
    }

    #[test]
    fn an_item_of_a_batch_has_the_phases_of_its_pod_only_until_it_starts() {
        for (started_at, expected) in [(None, vec![Queued, Starting]), (Some(at(5)), vec![Running])]
        {
            let item = ObservedAttempt::from_finished(Attempt { started_at, ..build_attempt(0) });
            let mut phases = build_phases(&item, None);
            remove_shared_phases(&item.attempt, &mut phases);
            assert_eq!(Vec::from_iter(phases.iter().map(|phase| phase.phase)), expected);
        }
    }

    #[test]
    fn clock_skew_does_not_change_the_running_time() {
        let attempt = Attempt { created_at: at(60), ..build_attempt(0) };
        assert_eq!(summarize(attempt, &[]), [(Starting, 1), (Running, 4)]);
    }
}
