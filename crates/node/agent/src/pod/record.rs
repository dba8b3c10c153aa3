//! The Pod state that must survive an agent restart and that neither the runtime nor the API
//! stores.
//!
//! It covers completed hooks, terminations in progress, and exits that the runtime loses on a
//! reboot or when the sandbox is recreated.

use std::collections::BTreeMap;

use jiff::Timestamp;
use piecework_runtime::Exit;
use serde::{Deserialize, Serialize};

use super::{
    attempt::{Attempt, AttemptState, ForcedRestart, HookState, Termination},
    observed::{Observation, ObservedPod, PodEviction, VolumeState},
};

/// The persistent state of one Pod. Empty for most Pods.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct PodRecord {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stopping_since: Option<Timestamp>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    grace_ends_at: Option<Timestamp>,
    #[serde(rename = "cut_short", default, skip_serializing_if = "std::ops::Not::not")]
    deadline_exceeded: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    evicted: Option<String>,
    /// The Pod was evicted for exceeding its own limit. If absent, the eviction counts as a
    /// disruption.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    over_own_limit: bool,
    /// By container, for those whose image was changed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    first_attempts_of_images: BTreeMap<String, u32>,
    /// By container and attempt.
    #[serde(default)]
    attempts: BTreeMap<String, BTreeMap<u32, AttemptRecord>>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct AttemptRecord {
    #[serde(default)]
    post_start: HookState,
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
    fn from_attempt(attempt: &Attempt) -> Option<Self> {
        Some(Checkpoint {
            sandbox_created_at: attempt.sandbox_created_at?,
            interrupted: attempt.interrupted,
            id: attempt.id.clone(),
            image: attempt.image.clone(),
            image_id: attempt.image_id.clone(),
            exit: if let AttemptState::Exited(exit) = &attempt.state {
                Some(exit.clone())
            } else {
                None
            },
        })
    }

    fn restore(&self, observed: &mut ObservedPod, container: &str, number: u32) {
        let Checkpoint { sandbox_created_at, interrupted, id, image, image_id, exit } =
            self.clone();
        let exited = exit.map(AttemptState::Exited);
        if let Some(state) = exited.clone() {
            // A CRI runtime removes containers together with their sandbox.
            observed.apply(Observation::State {
                container: container.to_owned(),
                attempt: number,
                id,
                image,
                image_id,
                state,
            });
        }
        let Some(attempt) = observed
            .containers
            .get_mut(container)
            .and_then(|entry| entry.attempts.get_mut(&number))
        else {
            return;
        };
        attempt.sandbox_created_at = Some(sandbox_created_at);
        attempt.interrupted = interrupted;
        if let Some(state) = exited {
            // After a reboot the embedded runtime reports every exit as lost.
            attempt.state = state;
        }
    }
}

impl PodRecord {
    /// Extracts the persistent part of `observed`.
    pub fn from_observed(observed: &ObservedPod) -> Self {
        let evicted = observed.evicted.as_ref();
        // A Pod that resumes after the reboot must not inherit an expired grace period.
        let keep_grace = observed.shutdown_grace.is_none();
        let mut record = PodRecord {
            stopping_since: observed.stopping_since.filter(|_| keep_grace),
            grace_ends_at: observed.grace_ends_at.filter(|_| keep_grace),
            deadline_exceeded: observed.deadline_exceeded,
            evicted: evicted.map(|evicted| evicted.message.clone()),
            over_own_limit: evicted.is_some_and(|evicted| !evicted.by_pressure),
            first_attempts_of_images: BTreeMap::new(),
            attempts: BTreeMap::new(),
        };
        for (name, container) in &observed.containers {
            if let first @ 1.. = container.first_attempt_of_image {
                record.first_attempts_of_images.insert(name.clone(), first);
            }
            for (number, attempt) in &container.attempts {
                let checkpoint = Checkpoint::from_attempt(attempt);
                if attempt.post_start.is_finished()
                    || attempt.termination.is_some()
                    || attempt.forced_restart.is_some()
                    || checkpoint.is_some()
                {
                    let entry = AttemptRecord {
                        post_start: attempt.post_start,
                        termination: attempt.termination.clone(),
                        forced_restart: attempt.forced_restart,
                        checkpoint,
                    };
                    record.attempts.entry(name.clone()).or_default().insert(*number, entry);
                }
            }
        }
        record
    }

    /// Returns whether the record holds state that must survive a reboot.
    pub fn needs_sync(&self) -> bool {
        self.attempts
            .values()
            .flat_map(BTreeMap::values)
            .any(|attempt| attempt.checkpoint.is_some())
    }

    /// Returns `true` if there is nothing to persist.
    pub fn is_empty(&self) -> bool {
        *self == PodRecord::default()
    }

    /// Restores the record into `observed`. Hooks that were running are run again, since their
    /// result is unknown.
    pub fn restore(&self, observed: &mut ObservedPod) {
        for (name, first) in &self.first_attempts_of_images {
            observed.containers.entry(name.clone()).or_default().first_attempt_of_image = *first;
        }
        observed.stopping_since = self.stopping_since;
        observed.grace_ends_at = self.grace_ends_at;
        observed.deadline_exceeded = self.deadline_exceeded;
        observed.evicted = self
            .evicted
            .clone()
            .map(|message| PodEviction { message, by_pressure: !self.over_own_limit });
        observed.volumes =
            if self.evicted.is_some() { VolumeState::RemovalRequested } else { VolumeState::Kept };
        for (name, attempts) in &self.attempts {
            for (number, entry) in attempts {
                if let Some(checkpoint) = &entry.checkpoint {
                    checkpoint.restore(observed, name, *number);
                }
                let Some(container) = observed.containers.get_mut(name) else { continue };
                let Some(attempt) = container.attempts.get_mut(number) else { continue };
                attempt.forced_restart = entry.forced_restart;
                attempt.post_start = reset_if_unfinished(entry.post_start);
                attempt.termination = entry.termination.clone().map(|entry| Termination {
                    pre_stop: reset_if_unfinished(entry.pre_stop),
                    ..entry
                });
            }
        }
    }
}

fn reset_if_unfinished(hook: HookState) -> HookState {
    if hook.is_finished() { hook } else { HookState::Due }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn eviction_reason_round_trips() {
        let restored = |record: &PodRecord| {
            let mut observed = ObservedPod::new(Timestamp::UNIX_EPOCH);
            record.restore(&mut observed);
            observed
        };
        for by_pressure in [true, false] {
            let mut observed = restored(&PodRecord::default());
            observed.evicted = Some(PodEviction { message: "m".into(), by_pressure });
            let decoded: PodRecord = serde_json::from_value(
                serde_json::to_value(PodRecord::from_observed(&observed)).unwrap(),
            )
            .unwrap();
            assert_eq!(restored(&decoded).evicted, observed.evicted);
        }
        let older: PodRecord =
            serde_json::from_value(json!({"evicted": "m", "attempts": {}})).unwrap();
        assert_eq!(
            restored(&older).evicted,
            Some(PodEviction { message: "m".into(), by_pressure: true })
        );
    }
}
