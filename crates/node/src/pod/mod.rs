//! The Pod machine: what is known of one Pod on this node, what to do next, and the status that says so.
//!
//! In: the Pod, what was observed, the time. Out: actions and a `PodStatus`, as values.
//! Never: I/O, a clock, randomness, logging. Same input, same output.

pub mod attempt;
pub mod clock_jump;
pub mod condition;
pub mod container_status;
pub mod forced_restart;
pub mod initialization;
#[cfg(test)]
mod lifecycle_tests;
pub mod observed;
pub mod outcome;
pub mod patch;
pub mod probe;
#[cfg(test)]
mod property_tests;
#[cfg(test)]
mod reboot_tests;
pub mod record;
pub mod recovery;
pub mod resources;
pub mod spec;
pub mod status;
#[cfg(test)]
mod status_tests;
pub mod step;
pub mod termination;
