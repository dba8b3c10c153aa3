//! The Pod state machine.
//!
//! Given a Pod, its observed state and the current time, [`step`] computes the next actions and
//! [`status`] computes the `PodStatus`. Both are deterministic and perform no I/O.
//!
//! The Pod's worker executes the actions and feeds their results back as observations, which update
//! the state in [`observed`]. After an agent restart, [`recovery`] rebuilds that state from the
//! runtime, the Pod's API status and its on-disk [`record`].

pub mod action;
pub mod attempt;
pub mod clock_jump;
pub mod condition;
pub mod container_status;
pub mod devices;
pub mod fault;
pub mod forced_restart;
pub mod initialization;
pub mod interruption;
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
