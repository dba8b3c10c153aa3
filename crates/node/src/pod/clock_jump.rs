//! What is known of a Pod after the machine's clock was set back.
//!
//! In: what was observed, the time. Out: the same, with nothing that has happened in the future, so that every delay which counts from
//! there is at most as long as it is meant to be. Never: a change while the clock goes forward.

use jiff::Timestamp;

use super::attempt::AttemptState;
use super::observed::{Image, Observed, Sandbox};
use crate::limits::CLOCK_SET_BACK;

/// Takes what seems to have happened after `now` to have happened now.
pub fn adjust(observed: &mut Observed, now: Timestamp) {
    let past = |at: &mut Timestamp| {
        if at.duration_since(now) > CLOCK_SET_BACK {
            *at = now;
        }
    };
    observed.stopping_since.iter_mut().for_each(past);
    if let Sandbox::Failed { at, .. } | Sandbox::RemoveFailed { at, .. } = &mut observed.sandbox {
        past(at);
    }
    for container in observed.containers.values_mut() {
        if let Image::Failed { at, .. } = &mut container.image {
            past(at);
        }
        container.refusal.iter_mut().for_each(|refusal| past(&mut refusal.at));
        for attempt in container.attempts.values_mut() {
            match &mut attempt.state {
                AttemptState::Starting => {}
                AttemptState::Running { started_at } => past(started_at),
                AttemptState::Exited(exit) => exit.started_at.iter_mut().chain([&mut exit.finished_at]).for_each(past),
            }
            attempt.probes.values_mut().filter_map(|record| record.began_at.as_mut()).for_each(past);
            if let Some(termination) = &mut attempt.termination {
                termination.signalled_at.iter_mut().chain([&mut termination.began_at]).for_each(past);
            }
        }
    }
}
