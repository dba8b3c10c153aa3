//! The resources that each namespace has held, with exponential decay (ADR 0049).

use std::{collections::BTreeMap, f64::consts::LN_2, time::Duration};

use jiff::Timestamp;
use piecework_batch_api::usage::ResourceSeconds;

/// The number of namespaces beyond which the one that has been idle longest is forgotten.
const MAX_NAMESPACES: usize = 4096;

/// Decaying resource-seconds by namespace. Idle namespaces cost nothing to keep up to date.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecentUsage(BTreeMap<String, Balance>);

#[derive(Debug, Clone, Default)]
struct Balance {
    at: Timestamp,
    amounts: ResourceSeconds,
}

/// Returns the half-lives from `start` to `end`, or zero if the clock has gone back.
fn count_half_lives(start: Timestamp, end: Timestamp, half_life: Duration) -> f64 {
    end.duration_since(start).as_secs_f64().max(0.0) / half_life.as_secs_f64()
}

impl RecentUsage {
    /// Adds resource-seconds that were used evenly from `start` to `end`.
    pub fn add<'a>(
        &mut self,
        namespace: &str,
        amounts: impl Iterator<Item = (&'a String, f64)>,
        (start, end): (Timestamp, Timestamp),
        half_life: Duration,
    ) {
        let exponent = count_half_lives(start, end, half_life) * LN_2;
        let mean_decay = if exponent > 0.0 { -(-exponent).exp_m1() / exponent } else { 1.0 };
        let balance = self.0.entry(namespace.to_owned()).or_default();
        let decay = (-count_half_lives(balance.at, end, half_life)).exp2();
        balance.at = end;
        balance.amounts.values_mut().for_each(|amount| *amount *= decay);
        for (resource, amount) in amounts {
            *balance.amounts.entry(resource.clone()).or_default() += amount * mean_decay;
        }
        if self.0.len() > MAX_NAMESPACES
            && let Some((idlest, _)) = self.0.iter().min_by_key(|(_, balance)| balance.at)
        {
            self.0.remove(&idlest.clone());
        }
    }

    /// Returns what is left `now` of the namespace's resource-seconds.
    pub fn get(&self, namespace: &str, resource: &str, now: Timestamp, half_life: Duration) -> f64 {
        let Some(balance) = self.0.get(namespace) else { return 0.0 };
        let decay = (-count_half_lives(balance.at, now, half_life)).exp2();
        balance.amounts.get(resource).map_or(0.0, |amount| amount * decay)
    }
}
