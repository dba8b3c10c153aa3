//! Corrects a Pod's observed timestamps after the host clock moves backwards, so that delays
//! measured from them are not prolonged.

use jiff::Timestamp;

use super::{
    attempt::AttemptState,
    observed::{ImageState, ObservedPod, SandboxState},
};
use crate::limits::MAX_CLOCK_SKEW;

/// Clamps timestamps that are more than `MAX_CLOCK_SKEW` in the future to `now`.
pub fn adjust(observed: &mut ObservedPod, now: Timestamp) {
    let clamp = |at: &mut Timestamp| {
        if at.duration_since(now) > MAX_CLOCK_SKEW {
            *at = now;
        }
    };
    observed.stopping_since.iter_mut().for_each(clamp);
    if let SandboxState::Failed { at, .. } | SandboxState::RemoveFailed { at, .. } =
        &mut observed.sandbox
    {
        clamp(at);
    }
    for container in observed.containers.values_mut() {
        if let ImageState::Failed { at, .. } = &mut container.image {
            clamp(at);
        }
        container.start_failure.iter_mut().for_each(|failure| clamp(&mut failure.at));
        for attempt in container.attempts.values_mut() {
            match &mut attempt.state {
                AttemptState::Starting => {}
                AttemptState::Running { started_at } => clamp(started_at),
                AttemptState::Exited(exit) => {
                    exit.started_at.iter_mut().chain([&mut exit.finished_at]).for_each(clamp)
                }
            }
            attempt
                .probes
                .values_mut()
                .filter_map(|record| record.began_at.as_mut())
                .for_each(clamp);
            if let Some(termination) = &mut attempt.termination {
                termination
                    .signalled_at
                    .iter_mut()
                    .chain([&mut termination.began_at])
                    .for_each(clamp);
            }
        }
    }
}
