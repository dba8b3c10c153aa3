//! Scenarios for devices, fair share and gangs, observed at the runtime.
//!
//! Each check also runs on a cluster that lacks the feature, to show that it can fail.
#![allow(clippy::unwrap_used)]

mod devices;
mod fair_share;
mod gangs;
mod scenario;
mod starvation;
