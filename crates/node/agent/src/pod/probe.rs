//! Probe scheduling and threshold tracking (API reference, Probe). At most one probe of each kind
//! runs per container at a time.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, Probe};

use super::attempt::Attempt;

/// API default for `periodSeconds`.
const DEFAULT_PERIOD_SECONDS: i32 = 10;
const DEFAULT_FAILURE_THRESHOLD: i32 = 3;
const DEFAULT_TIMEOUT_SECONDS: i32 = 1;

/// The kind of a container probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProbeKind {
    /// Blocks the other probes until it succeeds. Failure stops the container.
    Startup,
    /// Failure stops the container.
    Liveness,
    /// Decides whether the container is ready.
    Readiness,
}

impl ProbeKind {
    /// All probe kinds.
    pub const ALL: [ProbeKind; 3] = [ProbeKind::Startup, ProbeKind::Liveness, ProbeKind::Readiness];

    /// Returns the name used in Event messages.
    pub fn title(self) -> &'static str {
        match self {
            ProbeKind::Startup => "Startup",
            ProbeKind::Liveness => "Liveness",
            ProbeKind::Readiness => "Readiness",
        }
    }
}

/// The result of one probe execution.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeResult {
    Success,
    Failure,
    /// The probe could not be executed. The result is ignored.
    Unknown,
}

/// The state of one probe for one attempt.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProbeRecord {
    pub began_at: Option<Timestamp>,
    pub in_flight: bool,
    successes: i32,
    failures: i32,
    /// `Some(true)` while passing and `Some(false)` while failing. `None` until a threshold is
    /// first reached.
    pub verdict: Option<bool>,
    /// When the verdict last changed.
    pub since: Option<Timestamp>,
}

/// Consecutive results needed to change the verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbeThresholds {
    pub success: i32,
    pub failure: i32,
}

impl From<&Probe> for ProbeThresholds {
    fn from(probe: &Probe) -> Self {
        ProbeThresholds {
            success: probe.success_threshold.unwrap_or(1).max(1),
            failure: probe
                .failure_threshold
                .filter(|failures| *failures > 0)
                .unwrap_or(DEFAULT_FAILURE_THRESHOLD),
        }
    }
}

impl ProbeRecord {
    /// Creates a record with a verdict from a previous agent process.
    pub fn with_verdict(verdict: bool, at: Timestamp) -> Self {
        ProbeRecord { verdict: Some(verdict), since: Some(at), ..ProbeRecord::default() }
    }

    /// Records that a probe execution started at `at`.
    pub fn begin(&mut self, at: Timestamp) {
        self.began_at = Some(at);
        self.in_flight = true;
    }

    /// Records a result and updates the verdict if a threshold is reached.
    pub fn finish(&mut self, result: ProbeResult, thresholds: ProbeThresholds, at: Timestamp) {
        self.in_flight = false;
        let (reached, verdict) = match result {
            ProbeResult::Success => {
                self.failures = 0;
                self.successes = self.successes.saturating_add(1);
                (self.successes >= thresholds.success, true)
            }
            ProbeResult::Failure => {
                self.successes = 0;
                self.failures = self.failures.saturating_add(1);
                (self.failures >= thresholds.failure, false)
            }
            ProbeResult::Unknown => return,
        };
        if reached && self.verdict != Some(verdict) {
            self.verdict = Some(verdict);
            self.since = Some(at);
        }
    }
}

/// The probe of this kind, if the container has one.
pub fn get(container: &Container, kind: ProbeKind) -> Option<&Probe> {
    match kind {
        ProbeKind::Startup => container.startup_probe.as_ref(),
        ProbeKind::Liveness => container.liveness_probe.as_ref(),
        ProbeKind::Readiness => container.readiness_probe.as_ref(),
    }
}

/// Returns the current verdict of the probe of this kind.
pub fn get_verdict(probes: &BTreeMap<ProbeKind, ProbeRecord>, kind: ProbeKind) -> Option<bool> {
    probes.get(&kind).and_then(|record| record.verdict)
}

/// Returns the timeout for one execution.
pub fn timeout(probe: &Probe) -> SignedDuration {
    seconds(probe.timeout_seconds.filter(|seconds| *seconds > 0).unwrap_or(DEFAULT_TIMEOUT_SECONDS))
}

/// Returns when the probe is next due, or `None` if it is in flight, blocked or finished.
pub fn compute_due_time(
    container: &Container,
    attempt: &Attempt,
    kind: ProbeKind,
    stopping: bool,
) -> Option<Timestamp> {
    let probe = get(container, kind)?;
    let started_at = attempt.running_since()?;
    let record = attempt.probes.get(&kind);
    // Only readiness probes run during termination.
    let terminating = stopping || attempt.termination.is_some();
    if record.is_some_and(|record| record.in_flight)
        || (terminating && kind != ProbeKind::Readiness)
    {
        return None;
    }
    let current = record.and_then(|record| record.verdict);
    let is_decided = match kind {
        ProbeKind::Startup => current.is_some(),
        ProbeKind::Liveness => current == Some(false),
        ProbeKind::Readiness => false,
    };
    let blocked = kind != ProbeKind::Startup && !attempt.is_started(container);
    if is_decided || blocked || !attempt.has_passed_post_start(container) {
        return None;
    }
    let first = add_seconds(started_at, probe.initial_delay_seconds.unwrap_or(0).max(0));
    Some(
        record
            .and_then(|record| record.began_at)
            .map_or(first, |began| add_seconds(began, period(probe))),
    )
}

/// Returns `true` if a failure of a probe that starts at `now` counts.
///
/// The first probe runs right after `initialDelaySeconds`, so startup and liveness failures in the
/// first period are ignored. This gives the container the documented `failureThreshold` periods to
/// come up.
pub fn should_count_failure(
    container: &Container,
    attempt: &Attempt,
    kind: ProbeKind,
    now: Timestamp,
) -> bool {
    let (Some(probe), Some(started_at)) = (get(container, kind), attempt.running_since()) else {
        return true;
    };
    kind == ProbeKind::Readiness
        || add_seconds(
            add_seconds(started_at, probe.initial_delay_seconds.unwrap_or(0).max(0)),
            period(probe),
        ) <= now
}

fn period(probe: &Probe) -> i32 {
    probe.period_seconds.filter(|seconds| *seconds > 0).unwrap_or(DEFAULT_PERIOD_SECONDS)
}

fn seconds(count: i32) -> SignedDuration {
    SignedDuration::from_secs(i64::from(count))
}

fn add_seconds(at: Timestamp, count: i32) -> Timestamp {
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
        Attempt {
            state: AttemptState::Running { started_at: at(0) },
            ..Attempt::starting("id".into())
        }
    }

    #[test]
    fn verdict_changes_at_thresholds() {
        use ProbeResult::{Failure, Success, Unknown};
        // (success threshold, failure threshold, results, verdict, index of the deciding result)
        type Case<'a> = (i32, i32, &'a [ProbeResult], Option<bool>, i64);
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
        for (success, failure, results, verdict, since) in cases {
            let mut record = ProbeRecord::default();
            for (number, result) in results.iter().enumerate() {
                record.begin(at(number as i64));
                record.finish(*result, ProbeThresholds { success, failure }, at(number as i64));
            }
            assert_eq!(record.verdict, verdict, "{results:?}");
            assert_eq!(record.since, verdict.map(|_| at(since)), "{results:?}");
        }
    }

    #[test]
    fn schedules_probes() {
        let spec = container(json!({
            "readinessProbe": {"initialDelaySeconds": 5, "periodSeconds": 2},
            "livenessProbe": {},
            "startupProbe": {"periodSeconds": 1},
        }));
        let next = |attempt: &Attempt, kind| compute_due_time(&spec, attempt, kind, false);
        let mut attempt = running();
        assert_eq!(next(&attempt, ProbeKind::Startup), Some(at(0)));
        assert_eq!(next(&attempt, ProbeKind::Readiness), None, "held back by the startup probe");
        let thresholds = ProbeThresholds { success: 1, failure: 2 };
        let probed = |attempt: &mut Attempt, kind, result, when| {
            let record = attempt.probes.entry(kind).or_default();
            record.begin(at(when));
            record.finish(result, thresholds, at(when));
        };
        attempt.probes.entry(ProbeKind::Startup).or_default().begin(at(0));
        assert_eq!(next(&attempt, ProbeKind::Startup), None, "in flight");
        probed(&mut attempt, ProbeKind::Startup, ProbeResult::Failure, 0);
        assert_eq!(next(&attempt, ProbeKind::Startup), Some(at(1)));
        probed(&mut attempt, ProbeKind::Startup, ProbeResult::Success, 1);
        assert_eq!(
            next(&attempt, ProbeKind::Startup),
            None,
            "a startup probe stops after it succeeds"
        );
        assert_eq!(next(&attempt, ProbeKind::Readiness), Some(at(5)));
        assert_eq!(next(&attempt, ProbeKind::Liveness), Some(at(0)));
        probed(&mut attempt, ProbeKind::Liveness, ProbeResult::Success, 3);
        assert_eq!(next(&attempt, ProbeKind::Liveness), Some(at(13)));
        probed(&mut attempt, ProbeKind::Liveness, ProbeResult::Failure, 13);
        probed(&mut attempt, ProbeKind::Liveness, ProbeResult::Failure, 23);
        assert_eq!(
            next(&attempt, ProbeKind::Liveness),
            None,
            "a liveness probe stops after it fails"
        );
        attempt.termination = Some(Termination::new(at(23), Some(30)));
        assert_eq!(
            next(&attempt, ProbeKind::Readiness),
            Some(at(5)),
            "readiness is still probed during termination"
        );
    }

    #[test]
    fn probes_wait_for_post_start_hook() {
        let spec = container(
            json!({"livenessProbe": {}, "lifecycle": {"postStart": {"sleep": {"seconds": 1}}}}),
        );
        let mut attempt = running();
        assert_eq!(compute_due_time(&spec, &attempt, ProbeKind::Liveness, false), None);
        attempt.post_start = super::super::attempt::HookState::Done;
        assert_eq!(compute_due_time(&spec, &attempt, ProbeKind::Liveness, false), Some(at(0)));
        assert_eq!(
            compute_due_time(&spec, &attempt, ProbeKind::Liveness, true),
            None,
            "the Pod stops"
        );
    }
}
