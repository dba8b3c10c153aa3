//! Reclaims node resources by removing unused images and old logs and by evicting Pods.
//!
//! These modules measure and act. The eviction policy is in [`crate::pressure`].

pub mod image_gc;
mod journals;
mod long_logs;
mod members;
pub mod monitor;
pub mod runaways;
pub mod usage;
