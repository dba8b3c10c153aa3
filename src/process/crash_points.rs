//! Kills the process between two stages of a plan, for `testing/crash`.
//!
//! Compiled only with the `crash-points` feature. `PIECEWORK_DIES_AFTER_STAGE="3 WriteStatus"`
//! raises SIGKILL at the third log event for that stage, before the logging thread continues.
//! `RUST_LOG` must enable those events.

use std::{
    fmt::Debug,
    sync::atomic::{AtomicU32, Ordering},
};

use nix::sys::signal::{Signal, raise};
use tracing::{Event, Subscriber, field::Field};
use tracing_subscriber::layer::{Context, Layer};

/// A `tracing` layer that kills the process at the configured stage.
pub struct CrashPoint {
    /// The stage name, quoted as in the log.
    stage: String,
    remaining: AtomicU32,
}

impl CrashPoint {
    /// Reads the crash point from the environment, if one is set.
    pub fn from_environment() -> Option<Self> {
        let setting = std::env::var("PIECEWORK_DIES_AFTER_STAGE").ok()?;
        let (count, stage) = setting.split_once(' ')?;
        Some(CrashPoint {
            stage: format!("{stage:?}"),
            remaining: AtomicU32::new(count.parse().ok()?),
        })
    }
}

impl<S: Subscriber> Layer<S> for CrashPoint {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        event.record(&mut |field: &Field, value: &dyn Debug| {
            if field.name() == "stage"
                && format!("{value:?}") == self.stage
                && self.remaining.fetch_sub(1, Ordering::Relaxed) == 1
            {
                // SIGKILL terminates the process before `raise` returns.
                let _ = raise(Signal::SIGKILL);
            }
        });
    }
}
