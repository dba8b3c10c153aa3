//! What of a Pod's life must survive the agent and is written nowhere else: hooks that have run, terminations that are under way.
//!
//! In: `Observed`. Out: a value to keep on disk, and back into `Observed`. Never: what the runtime or the API remembers anyway; I/O.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::attempt::{Hook, Termination};
use super::forced_restart::ForcedRestart;
use super::observed::{Evicted, Observed, Volumes};

/// Of one Pod; empty for most.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stopping_since: Option<Timestamp>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    grace_ends_at: Option<Timestamp>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    cut_short: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    evicted: Option<String>,
    /// That was for a limit of its own. Agents that did not write this took every eviction for a disruption.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    over_own_limit: bool,
    /// By container and attempt.
    #[serde(default)]
    attempts: BTreeMap<String, BTreeMap<u32, AttemptRecord>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct AttemptRecord {
    #[serde(default)]
    post_start: Hook,
    #[serde(default)]
    termination: Option<Termination>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    forced_restart: Option<ForcedRestart>,
}

impl Record {
    pub fn of(observed: &Observed) -> Self {
        let evicted = observed.evicted.as_ref();
        let mut record = Record {
            stopping_since: observed.stopping_since,
            grace_ends_at: observed.grace_ends_at,
            cut_short: observed.cut_short,
            evicted: evicted.map(|evicted| evicted.message.clone()),
            over_own_limit: evicted.is_some_and(|evicted| !evicted.by_pressure),
            attempts: BTreeMap::new(),
        };
        for (name, container) in &observed.containers {
            for (number, attempt) in &container.attempts {
                if attempt.post_start.is_over() || attempt.termination.is_some() || attempt.forced_restart.is_some() {
                    let known = AttemptRecord {
                        post_start: attempt.post_start,
                        termination: attempt.termination.clone(),
                        forced_restart: attempt.forced_restart,
                    };
                    record.attempts.entry(name.clone()).or_default().insert(*number, known);
                }
            }
        }
        record
    }

    pub fn is_empty(&self) -> bool {
        *self == Record::default()
    }

    /// A hook that was running when the agent went is run again: whether it came to its end is not known.
    pub fn restore(&self, observed: &mut Observed) {
        observed.stopping_since = self.stopping_since;
        observed.grace_ends_at = self.grace_ends_at;
        observed.cut_short = self.cut_short;
        observed.evicted = self.evicted.clone().map(|message| Evicted { message, by_pressure: !self.over_own_limit });
        observed.volumes = if self.evicted.is_some() { Volumes::Unwanted } else { Volumes::Kept };
        for (name, attempts) in &self.attempts {
            let Some(container) = observed.containers.get_mut(name) else { continue };
            for (number, known) in attempts {
                let Some(attempt) = container.attempts.get_mut(number) else { continue };
                attempt.forced_restart = known.forced_restart;
                attempt.post_start = over(known.post_start);
                attempt.termination = known.termination.clone().map(|known| Termination { pre_stop: over(known.pre_stop), ..known });
            }
        }
    }
}

fn over(hook: Hook) -> Hook {
    if hook.is_over() { hook } else { Hook::Due }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn why_a_pod_was_evicted_is_remembered() {
        let restored = |record: &Record| {
            let mut observed = Observed::new(Timestamp::UNIX_EPOCH);
            record.restore(&mut observed);
            observed
        };
        for by_pressure in [true, false] {
            let mut observed = restored(&Record::default());
            observed.evicted = Some(Evicted { message: "m".into(), by_pressure });
            let kept: Record = serde_json::from_value(serde_json::to_value(Record::of(&observed)).unwrap()).unwrap();
            assert_eq!(restored(&kept).evicted, observed.evicted);
        }
        let older: Record = serde_json::from_value(json!({"evicted": "m", "attempts": {}})).unwrap();
        assert_eq!(restored(&older).evicted, Some(Evicted { message: "m".into(), by_pressure: true }));
    }
}
