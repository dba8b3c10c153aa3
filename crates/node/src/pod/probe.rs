//! When a container is probed, and what the answers add up to (API reference, Probe).
//!
//! In: the probe, what is known of it, the time. Out: the next time, and a verdict that changes when a threshold is reached.
//! Never: I/O; a probe before the container's own delay is over; two probes of one kind at a time.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, Probe};

use super::attempt::Attempt;

/// Seconds between two probes, and failures in a row that count, when the Pod does not say (API defaults).
const DEFAULT_PERIOD_SECONDS: i32 = 10;
const DEFAULT_FAILURES: i32 = 3;
const DEFAULT_TIMEOUT_SECONDS: i32 = 1;

/// What a probe is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProbeKind {
    /// Holds the other two back until it succeeds; its failure ends the container.
    Startup,
    /// Its failure ends the container.
    Liveness,
    /// Decides whether the container is ready.
    Readiness,
}

impl ProbeKind {
    pub const ALL: [ProbeKind; 3] = [ProbeKind::Startup, ProbeKind::Liveness, ProbeKind::Readiness];

    /// As Events spell it.
    pub fn title(self) -> &'static str {
        match self {
            ProbeKind::Startup => "Startup",
            ProbeKind::Liveness => "Liveness",
            ProbeKind::Readiness => "Readiness",
        }
    }
}

/// One answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    Success,
    Failure,
    /// The probe itself could not be made; it counts for nothing.
    Unknown,
}

/// What is known of one probe of one run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProbeRecord {
    pub began_at: Option<Timestamp>,
    pub under_way: bool,
    successes: i32,
    failures: i32,
    /// None until a threshold was reached for the first time.
    pub verdict: Option<bool>,
    /// When the verdict became what it is.
    pub since: Option<Timestamp>,
}

/// Answers in a row that change the verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Thresholds {
    pub success: i32,
    pub failure: i32,
}

impl From<&Probe> for Thresholds {
    fn from(probe: &Probe) -> Self {
        Thresholds {
            success: probe.success_threshold.unwrap_or(1).max(1),
            failure: probe.failure_threshold.filter(|failures| *failures > 0).unwrap_or(DEFAULT_FAILURES),
        }
    }
}

impl ProbeRecord {
    /// A probe of an earlier agent had this verdict.
    pub fn remembered(verdict: bool, at: Timestamp) -> Self {
        ProbeRecord { verdict: Some(verdict), since: Some(at), ..ProbeRecord::default() }
    }

    pub fn begin(&mut self, at: Timestamp) {
        self.began_at = Some(at);
        self.under_way = true;
    }

    pub fn take(&mut self, answer: Answer, thresholds: Thresholds, at: Timestamp) {
        self.under_way = false;
        let (reached, verdict) = match answer {
            Answer::Success => {
                self.failures = 0;
                self.successes = self.successes.saturating_add(1);
                (self.successes >= thresholds.success, true)
            }
            Answer::Failure => {
                self.successes = 0;
                self.failures = self.failures.saturating_add(1);
                (self.failures >= thresholds.failure, false)
            }
            Answer::Unknown => return,
        };
        if reached && self.verdict != Some(verdict) {
            self.verdict = Some(verdict);
            self.since = Some(at);
        }
    }
}

/// The probe of this kind, if the container has one.
pub fn of(container: &Container, kind: ProbeKind) -> Option<&Probe> {
    match kind {
        ProbeKind::Startup => container.startup_probe.as_ref(),
        ProbeKind::Liveness => container.liveness_probe.as_ref(),
        ProbeKind::Readiness => container.readiness_probe.as_ref(),
    }
}

/// What the answers of one kind add up to so far.
pub fn verdict(probes: &BTreeMap<ProbeKind, ProbeRecord>, kind: ProbeKind) -> Option<bool> {
    probes.get(&kind).and_then(|record| record.verdict)
}

/// How long one answer may take.
pub fn timeout(probe: &Probe) -> SignedDuration {
    seconds(probe.timeout_seconds.filter(|seconds| *seconds > 0).unwrap_or(DEFAULT_TIMEOUT_SECONDS))
}

/// When this kind of probe is made next; None: it is under way, not wanted now, or will not be made again.
pub fn next(container: &Container, attempt: &Attempt, kind: ProbeKind, stopping: bool) -> Option<Timestamp> {
    let probe = of(container, kind)?;
    let started_at = attempt.running_since()?;
    let record = attempt.probes.get(&kind);
    // Whoever is being ended is asked only whether it is ready.
    let ending = stopping || attempt.termination.is_some();
    if record.is_some_and(|record| record.under_way) || (ending && kind != ProbeKind::Readiness) {
        return None;
    }
    let known = record.and_then(|record| record.verdict);
    let settled = match kind {
        ProbeKind::Startup => known.is_some(),
        ProbeKind::Liveness => known == Some(false),
        ProbeKind::Readiness => false,
    };
    let held_back = kind != ProbeKind::Startup && !attempt.is_started(container);
    if settled || held_back || !attempt.has_passed_post_start(container) {
        return None;
    }
    let first = later(started_at, probe.initial_delay_seconds.unwrap_or(0).max(0));
    Some(record.and_then(|record| record.began_at).map_or(first, |began| later(began, period(probe))))
}

/// Whether a failure of a probe that begins now counts. In its first period none ends a container: it has `failureThreshold` periods to
/// come up, as the documentation of probes says, although it is asked at once. The periods follow `initialDelaySeconds`.
pub fn may_fail(container: &Container, attempt: &Attempt, kind: ProbeKind, now: Timestamp) -> bool {
    let (Some(probe), Some(started_at)) = (of(container, kind), attempt.running_since()) else { return true };
    kind == ProbeKind::Readiness || later(later(started_at, probe.initial_delay_seconds.unwrap_or(0).max(0)), period(probe)) <= now
}

fn period(probe: &Probe) -> i32 {
    probe.period_seconds.filter(|seconds| *seconds > 0).unwrap_or(DEFAULT_PERIOD_SECONDS)
}

fn seconds(count: i32) -> SignedDuration {
    SignedDuration::from_secs(i64::from(count))
}

fn later(at: Timestamp, count: i32) -> Timestamp {
    at.saturating_add(seconds(count)).unwrap_or(at)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;
    use crate::pod::attempt::{AttemptState, Termination};

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(1_700_000_000 + seconds).unwrap()
    }

    fn container(probes: Value) -> Container {
        let mut value = probes;
        value["name"] = json!("main");
        serde_json::from_value(value).unwrap()
    }

    fn running() -> Attempt {
        Attempt { state: AttemptState::Running { started_at: at(0) }, ..Attempt::starting("id".into()) }
    }

    #[test]
    fn thresholds_decide() {
        use Answer::{Failure, Success, Unknown};
        // success and failure threshold, answers, verdict, index of the answer that made it
        type Case<'a> = (i32, i32, &'a [Answer], Option<bool>, i64);
        let cases: [Case<'_>; 8] = [
            (1, 3, &[Success], Some(true), 0),
            (1, 3, &[Failure, Failure], None, 0),
            (1, 3, &[Failure, Failure, Failure], Some(false), 2),
            (1, 3, &[Failure, Failure, Success, Failure, Failure], Some(true), 2),
            (2, 1, &[Success], None, 0),
            (2, 1, &[Success, Failure, Success], Some(false), 1),
            (2, 1, &[Success, Success, Success, Failure, Success, Success], Some(true), 5),
            (1, 2, &[Failure, Unknown, Failure], Some(false), 2),
        ];
        for (success, failure, answers, verdict, since) in cases {
            let mut record = ProbeRecord::default();
            for (number, answer) in answers.iter().enumerate() {
                record.begin(at(number as i64));
                record.take(*answer, Thresholds { success, failure }, at(number as i64));
            }
            assert_eq!(record.verdict, verdict, "{answers:?}");
            assert_eq!(record.since, verdict.map(|_| at(since)), "{answers:?}");
        }
    }

    #[test]
    fn times() {
        let spec = container(json!({"readinessProbe": {"initialDelaySeconds": 5, "periodSeconds": 2}, "livenessProbe": {},
                                    "startupProbe": {"periodSeconds": 1}}));
        let next = |attempt: &Attempt, kind| next(&spec, attempt, kind, false);
        let mut attempt = running();
        assert_eq!(next(&attempt, ProbeKind::Startup), Some(at(0)));
        assert_eq!(next(&attempt, ProbeKind::Readiness), None, "held back by the startup probe");
        let thresholds = Thresholds { success: 1, failure: 2 };
        let probed = |attempt: &mut Attempt, kind, answer, when| {
            let record = attempt.probes.entry(kind).or_default();
            record.begin(at(when));
            record.take(answer, thresholds, at(when));
        };
        attempt.probes.entry(ProbeKind::Startup).or_default().begin(at(0));
        assert_eq!(next(&attempt, ProbeKind::Startup), None, "under way");
        probed(&mut attempt, ProbeKind::Startup, Answer::Failure, 0);
        assert_eq!(next(&attempt, ProbeKind::Startup), Some(at(1)));
        probed(&mut attempt, ProbeKind::Startup, Answer::Success, 1);
        assert_eq!(next(&attempt, ProbeKind::Startup), None, "it succeeded once and for all");
        assert_eq!(next(&attempt, ProbeKind::Readiness), Some(at(5)));
        assert_eq!(next(&attempt, ProbeKind::Liveness), Some(at(0)));
        probed(&mut attempt, ProbeKind::Liveness, Answer::Success, 3);
        assert_eq!(next(&attempt, ProbeKind::Liveness), Some(at(13)));
        probed(&mut attempt, ProbeKind::Liveness, Answer::Failure, 13);
        probed(&mut attempt, ProbeKind::Liveness, Answer::Failure, 23);
        assert_eq!(next(&attempt, ProbeKind::Liveness), None, "its failure ended the container");
        attempt.termination = Some(Termination::new(at(23), Some(30)));
        assert_eq!(next(&attempt, ProbeKind::Readiness), Some(at(5)), "still asked while it ends");
    }

    #[test]
    fn nothing_is_probed_before_the_post_start_hook_is_over() {
        let spec = container(json!({"livenessProbe": {}, "lifecycle": {"postStart": {"sleep": {"seconds": 1}}}}));
        let mut attempt = running();
        assert_eq!(next(&spec, &attempt, ProbeKind::Liveness, false), None);
        attempt.post_start = super::super::attempt::Hook::Done;
        assert_eq!(next(&spec, &attempt, ProbeKind::Liveness, false), Some(at(0)));
        assert_eq!(next(&spec, &attempt, ProbeKind::Liveness, true), None, "the Pod stops");
    }
}
