//! The Pod machine: what is known of one Pod on this node, what to do next, and the status that says so.
//!
//! In: the Pod, what was observed, the time. Out: actions and a `PodStatus`, as values.
//! Never: I/O, a clock, randomness, logging. Same input, same output.

pub mod attempt;
pub mod condition;
pub mod container_status;
pub mod forced_restart;
pub mod initialization;
pub mod join;
pub mod observed;
pub mod outcome;
pub mod patch;
pub mod probe;
pub mod record;
pub mod set_back;
pub mod spec;
pub mod status;
pub mod step;
pub mod storage_limits;
pub mod termination;

#[cfg(test)]
mod cases;
#[cfg(test)]
mod laws;
#[cfg(test)]
mod lifecycle_cases;
#[cfg(test)]
mod reboot_cases;
