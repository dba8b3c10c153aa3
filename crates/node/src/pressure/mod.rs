//! Pressure of the whole node, as upstream's node-pressure eviction: what is scarce, what the Node says of it, which Pod has to leave.
//!
//! In: what the machine has left, thresholds, what Pods use, the time. Out: conditions, Pods in the order in which they leave, messages.
//! Never: I/O or a clock (`eviction::monitor` reads and acts).

pub mod old_logs;
pub mod ranking;
pub mod signal;
pub mod state;
pub mod storage_limits;
pub mod threshold;
