//! Scenarios for devices, fair share, gangs, interruptions and retirement, observed at the runtime.
//!
//! Each check of sharing also runs on a cluster that lacks the feature, to show that it can fail.
#![allow(clippy::unwrap_used)]

mod devices;
mod fair_share;
mod fractions;
mod gangs;
mod interruptions;
mod retirement;
mod scenario;
mod starvation;
