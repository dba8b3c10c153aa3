//! Lease-based leader election, compatible with client-go.
//!
//! The leader's work is dropped as soon as the Lease may be lost. Candidates measure a record's age
//! with their own monotonic clock, so clock skew between hosts does not matter. Retries have no
//! jitter, which keeps simulations reproducible.

use std::{sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::{
    api::coordination::v1::{Lease, LeaseSpec},
    apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta},
};
use kube::{Client, Error, api::PostParams};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    Api,
    clock::Clock,
    error_log::{RecentErrors, format_api_error, is_stale_cache_error},
};

/// How long candidates wait after the last observed renewal before taking over.
pub const LEASE_DURATION: Duration = Duration::from_secs(15);
/// How long a leader keeps working without a renewal. Shorter than `LEASE_DURATION`, so it stops
/// before a successor starts.
pub const RENEW_DEADLINE: Duration = Duration::from_secs(10);
/// Delay between attempts to acquire or renew the Lease.
pub const RETRY_PERIOD: Duration = Duration::from_secs(2);
/// Timeout for one renewal, short enough to allow a retry after a dead connection.
pub const RENEW_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT_MESSAGE: &str = "request timed out";

/// Election timing. The defaults match those of upstream components.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ElectionTiming {
    /// See [`LEASE_DURATION`]; whole seconds.
    pub lease: Duration,
    /// See [`RENEW_DEADLINE`]; shorter than `lease`.
    pub renew: Duration,
    /// See [`RETRY_PERIOD`].
    pub retry: Duration,
}

impl Default for ElectionTiming {
    fn default() -> Self {
        ElectionTiming { lease: LEASE_DURATION, renew: RENEW_DEADLINE, retry: RETRY_PERIOD }
    }
}

impl ElectionTiming {
    fn lease_seconds(&self) -> i32 {
        i32::try_from(self.lease.as_secs()).unwrap_or(i32::MAX).max(1)
    }
}

/// The last observed Lease record, and when it was first seen on the local monotonic clock.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct LeaseObservation {
    record: Option<LeaseSpec>,
    since: Duration,
}

/// A candidate's next action.
#[derive(Debug, Clone, PartialEq)]
pub enum Claim {
    /// Acquire or renew the Lease by writing this record.
    Hold(LeaseSpec),
    /// Another candidate holds the Lease.
    Wait,
}

impl LeaseObservation {
    /// Records the Lease's state. Any change restarts the expiry timer.
    pub fn observe(&mut self, record: &LeaseSpec, now: Duration) {
        if self.record.as_ref() != Some(record) {
            *self = LeaseObservation { record: Some(record.clone()), since: now };
        }
    }

    /// Decides whether `identity` may hold the Lease for `seconds`.
    ///
    /// `now` uses the same clock as [`Self::observe`]. `time` is only written to the record.
    pub fn claim(&self, identity: &str, seconds: i32, now: Duration, time: Timestamp) -> Claim {
        let hold = |acquired: Option<MicroTime>, transitions: i32| {
            Claim::Hold(LeaseSpec {
                holder_identity: Some(identity.to_owned()),
                lease_duration_seconds: Some(seconds),
                acquire_time: acquired.or(Some(MicroTime(time))),
                renew_time: Some(MicroTime(time)),
                lease_transitions: Some(transitions),
                ..LeaseSpec::default()
            })
        };
        let Some(record) = &self.record else { return hold(None, 0) };
        let transitions = record.lease_transitions.unwrap_or(0);
        let holder = record.holder_identity.as_deref().unwrap_or_default();
        if holder == identity {
            return hold(record.acquire_time.clone(), transitions);
        }
        let lease_duration = Duration::from_secs(
            u64::try_from(record.lease_duration_seconds.unwrap_or(seconds)).unwrap_or(0),
        );
        if !holder.is_empty() && now < self.since.saturating_add(lease_duration) {
            return Claim::Wait;
        }
        hold(None, transitions.saturating_add(1))
    }
}

/// A candidate in a leader election.
pub struct Elector {
    api: Api<Lease>,
    name: String,
    identity: String,
    clock: Arc<dyn Clock>,
    start: Instant,
    timing: ElectionTiming,
    recent_errors: RecentErrors,
}

impl Elector {
    /// Creates a candidate for the Lease `namespace/name`. `identity` must be unique among
    /// candidates.
    pub fn new(
        client: &Client,
        namespace: &str,
        name: &str,
        identity: String,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Elector {
            api: Api::namespaced(client.clone(), namespace),
            name: name.to_owned(),
            identity,
            clock,
            start: Instant::now(),
            timing: ElectionTiming::default(),
            recent_errors: RecentErrors::default(),
        }
    }

    /// Overrides the timing. All candidates for a Lease should use the same values.
    pub fn with_timing(self, timing: ElectionTiming) -> Self {
        Elector { timing, ..self }
    }

    /// Acquires the Lease and runs `work` while holding it. If the Lease is lost, drops `work` and
    /// returns `None`.
    pub async fn lead<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut observed = LeaseObservation::default();
        let renewed_at = self.acquire(&mut observed).await;
        tracing::info!(lease = self.name, identity = self.identity, "acquired the leader lease");
        tokio::select! {
            biased;
            () = self.renew_until_lost(&mut observed, renewed_at) => {
                tracing::warn!(
                    lease = self.name,
                    identity = self.identity,
                    "lost the leader lease"
                );
                None
            }
            result = work => Some(result),
        }
    }

    /// Releases the Lease, if still held, so that another candidate can take over immediately. Call
    /// this after the work has stopped.
    ///
    /// # Errors
    ///
    /// Fails if the Lease cannot be read or updated.
    pub async fn release(&self) -> Result<(), Error> {
        let Some(lease) = self.api.get_opt(&self.name).await? else { return Ok(()) };
        let spec = lease.spec.clone().unwrap_or_default();
        if spec.holder_identity.as_deref() != Some(&self.identity) {
            return Ok(());
        }
        let released = LeaseSpec {
            holder_identity: Some(String::new()),
            lease_duration_seconds: Some(1),
            ..spec
        };
        self.api
            .replace(&self.name, &PostParams::default(), &Lease { spec: Some(released), ..lease })
            .await
            .map(drop)
    }

    /// Logs each distinct error once, so that a failing candidate is not mistaken for a standby.
    fn log_error(&self, message: &str) {
        if !is_stale_cache_error(message) && self.recent_errors.insert(message) {
            tracing::warn!(
                lease = self.name,
                "failed to read or update the leader lease; retrying: {message}"
            );
        }
    }

    /// Retries until the Lease is acquired and returns the start time of the successful attempt.
    async fn acquire(&self, observed: &mut LeaseObservation) -> Instant {
        loop {
            let start = Instant::now();
            match timeout(self.timing.renew, self.try_acquire_or_renew(observed)).await {
                Ok(Ok(true)) => return start,
                Ok(Ok(false)) => {}
                Ok(Err(error)) => self.log_error(&format_api_error(&error)),
                Err(_) => self.log_error(TIMEOUT_MESSAGE),
            }
            sleep(self.timing.retry).await;
        }
    }

    /// Renews the Lease, returning as soon as it may be lost.
    async fn renew_until_lost(&self, observed: &mut LeaseObservation, mut renewed_at: Instant) {
        loop {
            let remaining = self.timing.renew.saturating_sub(renewed_at.elapsed());
            if remaining.is_zero() {
                return;
            }
            sleep(self.timing.retry.min(remaining)).await;
            let start = Instant::now();
            let remaining = self.timing.renew.saturating_sub(renewed_at.elapsed());
            match timeout(remaining.min(RENEW_ATTEMPT_TIMEOUT), self.try_acquire_or_renew(observed))
                .await
            {
                Ok(Ok(true)) => renewed_at = start,
                // Another candidate took over.
                Ok(Ok(false)) => return,
                Ok(Err(error)) => self.log_error(&format_api_error(&error)),
                Err(_) => self.log_error(TIMEOUT_MESSAGE),
            }
        }
    }

    /// Makes one attempt and returns `true` if this candidate now holds the Lease.
    async fn try_acquire_or_renew(&self, observed: &mut LeaseObservation) -> Result<bool, Error> {
        let lease = self.api.get_opt(&self.name).await?;
        if let Some(lease) = &lease {
            observed.observe(&lease.spec.clone().unwrap_or_default(), self.start.elapsed());
        } else {
            *observed = LeaseObservation::default();
        }
        let Claim::Hold(spec) = observed.claim(
            &self.identity,
            self.timing.lease_seconds(),
            self.start.elapsed(),
            self.clock.now(),
        ) else {
            return Ok(false);
        };
        let result = match lease {
            Some(lease) => {
                // The resource version ensures that only one concurrent update succeeds.
                self.api
                    .replace(
                        &self.name,
                        &PostParams::default(),
                        &Lease { spec: Some(spec), ..lease },
                    )
                    .await
            }
            None => {
                let metadata =
                    ObjectMeta { name: Some(self.name.clone()), ..ObjectMeta::default() };
                self.api.create(&PostParams::default(), &Lease { metadata, spec: Some(spec) }).await
            }
        };
        match result {
            Ok(stored) => {
                observed.observe(&stored.spec.unwrap_or_default(), self.start.elapsed());
                Ok(true)
            }
            // A conflict may come from this candidate's own delayed request, so let the next read
            // decide.
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;

    use super::*;

    const SECONDS: i32 = 15;

    fn record(holder: &str, seconds: i32, renewed: i64) -> LeaseSpec {
        LeaseSpec {
            holder_identity: Some(holder.into()),
            lease_duration_seconds: Some(seconds),
            acquire_time: Some(MicroTime(Timestamp::UNIX_EPOCH)),
            renew_time: Some(MicroTime(Timestamp::from_second(renewed).unwrap())),
            lease_transitions: Some(3),
            ..LeaseSpec::default()
        }
    }

    #[test]
    fn claims_only_own_free_or_expired_lease() {
        let time = Timestamp::from_second(1000).unwrap();
        // (holder, lease seconds, record age in seconds, expected transitions)
        let rows = [
            (None, 15, 0, Some(0)),
            (Some("me"), 15, 0, Some(3)),
            (Some("me"), 15, 100, Some(3)),
            (Some("other"), 15, 14, None),
            (Some("other"), 15, 15, Some(4)),
            (Some("other"), 60, 59, None),
            (Some(""), 1, 0, Some(4)),
            (Some("other"), -1, 0, Some(4)),
        ];
        for (holder, seconds, age, transitions) in rows {
            let mut observation = LeaseObservation::default();
            if let Some(holder) = holder {
                // The record's timestamp comes from another clock and must be ignored.
                observation.observe(&record(holder, seconds, 5_000_000), Duration::from_secs(100));
            }
            let claim = observation.claim("me", SECONDS, Duration::from_secs(100 + age), time);
            match (&claim, transitions) {
                (Claim::Hold(spec), Some(transitions)) => {
                    assert_eq!(spec.holder_identity.as_deref(), Some("me"));
                    assert_eq!(spec.lease_transitions, Some(transitions));
                    assert_eq!(spec.renew_time, Some(MicroTime(time)));
                    let acquired = if holder == Some("me") { Timestamp::UNIX_EPOCH } else { time };
                    assert_eq!(spec.acquire_time, Some(MicroTime(acquired)));
                }
                (Claim::Wait, None) => {}
                _ => panic!("{holder:?} {seconds} {age}: {claim:?}"),
            }
        }
    }

    proptest! {
        /// Despite lost responses and delays, two candidates are never both within `RENEW_DEADLINE`
        /// of a successful renewal.
        #[test]
        fn never_two_leaders(
            steps in prop::collection::vec((0usize..2, 0u64..6, any::<bool>()), 1..200)
        ) {
            let mut stored = None::<LeaseSpec>;
            let mut version = 0u64;
            let mut now = 0u64;
            let mut observations = [LeaseObservation::default(), LeaseObservation::default()];
            let mut renewed_at: [Option<u64>; 2] = [None, None];
            for (candidate, wait, acknowledged) in steps {
                now += wait;
                let identity = ["a", "b"][candidate];
                let elapsed = Duration::from_secs(now);
                if let Some(record) = &stored {
                    observations[candidate].observe(record, elapsed);
                }
                if let Claim::Hold(spec) = observations[candidate].claim(
                    identity,
                    SECONDS,
                    elapsed,
                    Timestamp::from_second(i64::try_from(version).unwrap()).unwrap(),
                ) {
                    version += 1;
                    stored = Some(spec.clone());
                    if acknowledged {
                        observations[candidate].observe(&spec, elapsed);
                        renewed_at[candidate] = Some(now);
                    }
                } else {
                    renewed_at[candidate] = None;
                }
                let leads = |candidate: usize| {
                    renewed_at[candidate]
                        .is_some_and(|renewed_at| now < renewed_at + RENEW_DEADLINE.as_secs())
                };
                prop_assert!(!(leads(0) && leads(1)), "at {now}: {renewed_at:?} {stored:?}");
            }
        }
    }
}
