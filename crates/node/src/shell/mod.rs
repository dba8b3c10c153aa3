//! The imperative half of the agent: follows Pods, carries out what `pod::step` asks for, feeds back what happened.
//!
//! In: watch events, ends of containers, timers. Out: calls of the runtime, patches, Events, files.
//! Never: a decision about a Pod; a write that `step` did not ask for.

pub mod admission;
pub mod agent;
pub mod atomic_files;
mod authority;
pub mod context;
pub mod deletion;
pub mod desired;
pub mod disk;
mod env_files;
pub mod events;
pub(crate) mod follow;
mod gate;
pub mod handler;
pub mod hook;
mod host_paths;
pub mod image;
pub mod image_garbage;
pub mod images;
#[cfg(test)]
mod lifecycle_tests;
mod log_removal;
pub mod memory;
mod mount_points;
mod ownership;
pub mod paths;
mod placement;
pub mod pod_volumes;
pub mod pressure;
pub mod probe;
pub mod records;
pub mod refresh;
pub mod sandbox;
mod shared_reads;
pub mod signal;
pub mod sources;
mod spare_volumes;
pub mod start;
mod status_delay;
#[cfg(test)]
mod tests;
mod tree_size;
mod turns;
pub mod usage;
pub mod volume;
mod withdrawal;
pub mod worker;
