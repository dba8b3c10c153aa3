//! The node-pressure eviction policy, modeled on the kubelet's.
//!
//! These pure functions derive Node conditions, the eviction order and messages from thresholds and
//! measurements. `eviction::monitor` measures and acts.

pub(crate) mod budget;
pub mod old_logs;
pub mod ranking;
pub mod signal;
pub mod spare_memory;
pub mod state;
pub mod storage_limits;
pub mod threshold;
