//! Registers the Node and keeps its status and Lease up to date.

pub mod heartbeat;
mod lease;
pub mod name_claim;
pub mod node;
pub mod readiness;
pub mod self_check;
