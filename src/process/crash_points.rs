//! Dying between two stages of a plan, for `testing/crash`: no library from outside can tell that moment, and the program that is tried
//! should be the one that is shipped.
//!
//! In: `PIECEWORK_DIES_AFTER_STAGE`, such as `3 WriteStatus`; lines of the log that name a stage, if `RUST_LOG` asks for them. Out: SIGKILL
//! at the third of these, before the thread that logs it goes on. Never: any effect without that variable.

use std::{
    fmt::Debug,
    sync::atomic::{AtomicU32, Ordering},
};

use nix::sys::signal::{Signal, raise};
use tracing::{Event, Subscriber, field::Field};
use tracing_subscriber::layer::{Context, Layer};

pub struct CrashPoint {
    /// As the log shows it: in quotes.
    stage: String,
    left: AtomicU32,
}

impl CrashPoint {
    pub fn from_environment() -> Option<Self> {
        let wish = std::env::var("PIECEWORK_DIES_AFTER_STAGE").ok()?;
        let (number, stage) = wish.split_once(' ')?;
        Some(CrashPoint { stage: format!("{stage:?}"), left: AtomicU32::new(number.parse().ok()?) })
    }
}

impl<S: Subscriber> Layer<S> for CrashPoint {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        event.record(&mut |field: &Field, value: &dyn Debug| {
            if field.name() == "stage" && format!("{value:?}") == self.stage && self.left.fetch_sub(1, Ordering::Relaxed) == 1 {
                // It does not return.
                let _ = raise(Signal::SIGKILL);
            }
        });
    }
}
