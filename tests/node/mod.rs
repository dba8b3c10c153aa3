//! Tests of the node agent and its runtimes.

mod agent;
mod cri;
pub mod pods;
pub mod reboot;
mod rootless;
