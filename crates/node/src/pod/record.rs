//! What of a Pod's life must survive the agent and is written nowhere else: hooks that have run, terminations that are under way,
//! and exits that the runtime loses with a reboot or a recreated sandbox.
//!
//! In: `Observed`. Out: a value to keep on disk, and back into `Observed`. Never: what the runtime or the API remembers anyway; I/O.

use std::collections::BTreeMap;

use jiff::Timestamp;
use piecework_runtime::Exit;
use serde::{Deserialize, Serialize};

use super::attempt::{Attempt, AttemptState, Hook, Termination};
use super::forced_restart::ForcedRestart;
use super::observed::{Evicted, Observation, Observed, Volumes};

/// Of one Pod; empty for most.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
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

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct AttemptRecord {
    #[serde(default)]
    post_start: Hook,
    #[serde(default)]
    termination: Option<Termination>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    forced_restart: Option<ForcedRestart>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    checkpoint: Option<Checkpoint>,
}

/// The state of an attempt that must outlive its sandbox.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Checkpoint {
    sandbox_created_at: Timestamp,
    interrupted: bool,
    id: String,
    image: String,
    image_id: String,
    exit: Option<Exit>,
}

impl Checkpoint {
    fn of(attempt: &Attempt) -> Option<Self> {
        Some(Checkpoint {
            sandbox_created_at: attempt.sandbox_created_at?,
            interrupted: attempt.interrupted,
            id: attempt.id.clone(),
            image: attempt.image.clone(),
            image_id: attempt.image_id.clone(),
            exit: if let AttemptState::Exited(exit) = &attempt.state { Some(exit.clone()) } else { None },
        })
    }

    fn restore(&self, observed: &mut Observed, container: &str, number: u32) {
        let Checkpoint { sandbox_created_at, interrupted, id, image, image_id, exit } = self.clone();
        let exited = exit.map(AttemptState::Exited);
        if let Some(state) = exited.clone() {
            // A CRI runtime removes containers together with their sandbox.
            observed.apply(Observation::State { container: container.to_owned(), attempt: number, id, image, image_id, state });
        }
        let Some(attempt) = observed.containers.get_mut(container).and_then(|known| known.attempts.get_mut(&number)) else { return };
        attempt.sandbox_created_at = Some(sandbox_created_at);
        attempt.interrupted = interrupted;
        if let Some(state) = exited {
            // After a reboot the embedded runtime reports every exit as lost.
            attempt.state = state;
        }
    }
}

impl Record {
    pub fn of(observed: &Observed) -> Self {
        let evicted = observed.evicted.as_ref();
        // A Pod that resumes after the reboot must not inherit an expired grace period.
        let keep_grace = observed.shutdown_grace.is_none();
        let mut record = Record {
            stopping_since: observed.stopping_since.filter(|_| keep_grace),
            grace_ends_at: observed.grace_ends_at.filter(|_| keep_grace),
            cut_short: observed.cut_short,
            evicted: evicted.map(|evicted| evicted.message.clone()),
            over_own_limit: evicted.is_some_and(|evicted| !evicted.by_pressure),
            attempts: BTreeMap::new(),
        };
        for (name, container) in &observed.containers {
            for (number, attempt) in &container.attempts {
                let checkpoint = Checkpoint::of(attempt);
                if attempt.post_start.is_over() || attempt.termination.is_some() || attempt.forced_restart.is_some() || checkpoint.is_some()
                {
                    let known = AttemptRecord {
                        post_start: attempt.post_start,
                        termination: attempt.termination.clone(),
                        forced_restart: attempt.forced_restart,
                        checkpoint,
                    };
                    record.attempts.entry(name.clone()).or_default().insert(*number, known);
                }
            }
        }
        record
    }

    /// Whether the record holds state that must survive a reboot.
    pub fn needs_sync(&self) -> bool {
        self.attempts.values().flat_map(BTreeMap::values).any(|attempt| attempt.checkpoint.is_some())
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
            for (number, known) in attempts {
                if let Some(checkpoint) = &known.checkpoint {
                    checkpoint.restore(observed, name, *number);
                }
                let Some(container) = observed.containers.get_mut(name) else { continue };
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
