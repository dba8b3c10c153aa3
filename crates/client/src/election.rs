//! Leader election over a Lease, as client-go does it: many candidates, at most one works.
//!
//! In: a Lease, an identity that no other candidate has, work. Out: the work, run while the Lease is held and dropped when it may be lost.
//! Never: trusts the clock of another machine; a candidate counts for itself how long a record has not changed. No jitter, so that a run
//! can be replayed.

use std::sync::Arc;
use std::time::Duration;

use crate::Api;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use kube::api::PostParams;
use kube::{Client, Error};
use tokio::time::{Instant, sleep, timeout};

use crate::clock::Clock;
use crate::error_log::{Told, is_ordinary, plain};

/// How long a record that does not change keeps others away.
pub const LEASE_DURATION: Duration = Duration::from_secs(15);
/// A leader that could not renew for so long stops; shorter than `LEASE_DURATION`, so that it has stopped before another begins.
pub const RENEW_DEADLINE: Duration = Duration::from_secs(10);
/// Between two tries of anybody.
pub const RETRY_PERIOD: Duration = Duration::from_secs(2);
/// How long one try to renew may take: a connection that has died silently must leave time for another.
pub const RENEW_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const NO_ANSWER: &str = "no answer in time";

/// How long a candidate waits and holds. `default()` is what everybody uses who contends on a foreign server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// See [`LEASE_DURATION`]; whole seconds.
    pub lease: Duration,
    /// See [`RENEW_DEADLINE`]; shorter than `lease`.
    pub renew: Duration,
    /// See [`RETRY_PERIOD`].
    pub retry: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Timing { lease: LEASE_DURATION, renew: RENEW_DEADLINE, retry: RETRY_PERIOD }
    }
}

impl Timing {
    fn seconds(&self) -> i32 {
        i32::try_from(self.lease.as_secs()).unwrap_or(i32::MAX).max(1)
    }
}

/// What a candidate last saw in the Lease, and since when (by a clock of its own that does not jump).
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Observation {
    record: Option<LeaseSpec>,
    since: Duration,
}

/// What a candidate does about a Lease.
#[derive(Debug, Clone, PartialEq)]
pub enum Claim {
    /// Write this record.
    Hold(LeaseSpec),
    /// Somebody else holds it.
    Wait,
}

impl Observation {
    /// A record that has changed is a sign of life of its holder.
    pub fn see(&mut self, record: &LeaseSpec, now: Duration) {
        if self.record.as_ref() != Some(record) {
            *self = Observation { record: Some(record.clone()), since: now };
        }
    }

    /// `now`: by the same clock as in `see`; `time`: what is written down for people to read.
    pub fn claim(&self, identity: &str, seconds: i32, now: Duration, time: Timestamp) -> Claim {
        let renewed = |acquired: Option<MicroTime>, transitions: i32| {
            Claim::Hold(LeaseSpec {
                holder_identity: Some(identity.to_owned()),
                lease_duration_seconds: Some(seconds),
                acquire_time: acquired.or(Some(MicroTime(time))),
                renew_time: Some(MicroTime(time)),
                lease_transitions: Some(transitions),
                ..LeaseSpec::default()
            })
        };
        let Some(record) = &self.record else { return renewed(None, 0) };
        let transitions = record.lease_transitions.unwrap_or(0);
        let holder = record.holder_identity.as_deref().unwrap_or_default();
        if holder == identity {
            return renewed(record.acquire_time.clone(), transitions);
        }
        let good_for = Duration::from_secs(u64::try_from(record.lease_duration_seconds.unwrap_or(seconds)).unwrap_or(0));
        if !holder.is_empty() && now < self.since.saturating_add(good_for) {
            return Claim::Wait;
        }
        renewed(None, transitions.saturating_add(1))
    }
}

/// One candidate.
pub struct Elector {
    api: Api<Lease>,
    name: String,
    identity: String,
    clock: Arc<dyn Clock>,
    begun: Instant,
    timing: Timing,
    told: Told,
}

impl Elector {
    pub fn new(client: &Client, namespace: &str, name: &str, identity: String, clock: Arc<dyn Clock>) -> Self {
        Elector {
            api: Api::namespaced(client.clone(), namespace),
            name: name.to_owned(),
            identity,
            clock,
            begun: Instant::now(),
            timing: Timing::default(),
            told: Told::default(),
        }
    }

    /// The same with other times; all candidates of a Lease should have the same.
    pub fn with_timing(self, timing: Timing) -> Self {
        Elector { timing, ..self }
    }

    /// Waits for the Lease, then runs the work for as long as it is held. None: it was lost, and the work was dropped.
    pub async fn lead<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut observed = Observation::default();
        let held = self.acquire(&mut observed).await;
        tracing::info!(lease = self.name, identity = self.identity, "leading");
        tokio::select! {
            biased;
            () = self.hold(&mut observed, held) => {
                tracing::warn!(lease = self.name, identity = self.identity, "the lease is lost");
                None
            }
            result = work => Some(result),
        }
    }

    /// Gives the Lease to the next candidate at once, if it is still this one's. For a leader that ends in good order, after its work has.
    pub async fn release(&self) -> Result<(), Error> {
        let Some(lease) = self.api.get_opt(&self.name).await? else { return Ok(()) };
        let spec = lease.spec.clone().unwrap_or_default();
        if spec.holder_identity.as_deref() != Some(&self.identity) {
            return Ok(());
        }
        let free = LeaseSpec { holder_identity: Some(String::new()), lease_duration_seconds: Some(1), ..spec };
        self.api.replace(&self.name, &PostParams::default(), &Lease { spec: Some(free), ..lease }).await.map(drop)
    }

    /// Without rights, or without a server, a candidate would look like one that waits for its turn.
    fn tell(&self, line: &str) {
        if !is_ordinary(line) && self.told.is_news(line) {
            tracing::warn!(lease = self.name, "the lease cannot be read or written; trying again: {line}");
        }
    }

    /// Out: when the request that won was begun.
    async fn acquire(&self, observed: &mut Observation) -> Instant {
        loop {
            let begun = Instant::now();
            match timeout(self.timing.renew, self.contend(observed)).await {
                Ok(Ok(true)) => return begun,
                Ok(Ok(false)) => {}
                Ok(Err(error)) => self.tell(&plain(&error)),
                Err(_) => self.tell(NO_ANSWER),
            }
            sleep(self.timing.retry).await;
        }
    }

    /// Returns when the Lease may be lost.
    async fn hold(&self, observed: &mut Observation, mut held: Instant) {
        loop {
            let left = self.timing.renew.saturating_sub(held.elapsed());
            if left.is_zero() {
                return;
            }
            sleep(self.timing.retry.min(left)).await;
            let begun = Instant::now();
            let left = self.timing.renew.saturating_sub(held.elapsed());
            match timeout(left.min(RENEW_ATTEMPT_TIMEOUT), self.contend(observed)).await {
                Ok(Ok(true)) => held = begun,
                // Another one has it.
                Ok(Ok(false)) => return,
                Ok(Err(error)) => self.tell(&plain(&error)),
                Err(_) => self.tell(NO_ANSWER),
            }
        }
    }

    /// Reads the Lease and writes it if it is this candidate's to write. Out: whether it holds it now.
    async fn contend(&self, observed: &mut Observation) -> Result<bool, Error> {
        let lease = self.api.get_opt(&self.name).await?;
        if let Some(lease) = &lease {
            observed.see(&lease.spec.clone().unwrap_or_default(), self.begun.elapsed());
        } else {
            *observed = Observation::default();
        }
        let Claim::Hold(spec) = observed.claim(&self.identity, self.timing.seconds(), self.begun.elapsed(), self.clock.now()) else {
            return Ok(false);
        };
        let written = match lease {
            Some(lease) => {
                // On the resourceVersion that was read: of two that try at the same time one fails.
                self.api.replace(&self.name, &PostParams::default(), &Lease { spec: Some(spec), ..lease }).await
            }
            None => {
                let metadata = ObjectMeta { name: Some(self.name.clone()), ..ObjectMeta::default() };
                self.api.create(&PostParams::default(), &Lease { metadata, spec: Some(spec) }).await
            }
        };
        match written {
            Ok(stored) => {
                observed.see(&stored.spec.unwrap_or_default(), self.begun.elapsed());
                Ok(true)
            }
            // A conflict is not a loss yet: perhaps it was this candidate's own earlier request that came late. The next read tells.
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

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
    fn who_may_write() {
        let time = Timestamp::from_second(1000).unwrap();
        // (holder, its seconds, seconds since the record changed, transitions of what is written)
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
            let mut observation = Observation::default();
            if let Some(holder) = holder {
                // The time in the record is of another clock and counts for nothing.
                observation.see(&record(holder, seconds, 5_000_000), Duration::from_secs(100));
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
        /// Two candidates, writes conditional on what was read, answers that get lost, reads that are far apart: while one believes that it
        /// leads (it renewed less than `RENEW_DEADLINE` ago), the other never does.
        #[test]
        fn never_two_leaders(steps in prop::collection::vec((0usize..2, 0u64..6, any::<bool>()), 1..200)) {
            let (mut stored, mut version, mut now) = (None::<LeaseSpec>, 0u64, 0u64);
            let mut seen = [Observation::default(), Observation::default()];
            let mut held: [Option<u64>; 2] = [None, None];
            for (who, wait, answered) in steps {
                now += wait;
                let (identity, at) = (["a", "b"][who], Duration::from_secs(now));
                if let Some(record) = &stored {
                    seen[who].see(record, at);
                }
                if let Claim::Hold(spec) = seen[who].claim(identity, SECONDS, at, Timestamp::from_second(i64::try_from(version).unwrap()).unwrap()) {
                    version += 1;
                    stored = Some(spec.clone());
                    if answered {
                        seen[who].see(&spec, at);
                        held[who] = Some(now);
                    }
                } else {
                    held[who] = None;
                }
                let leads = |who: usize| held[who].is_some_and(|held| now < held + RENEW_DEADLINE.as_secs());
                prop_assert!(!(leads(0) && leads(1)), "at {now}: {held:?} {stored:?}");
            }
        }
    }
}
