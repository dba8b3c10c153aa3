//! Admission rules that depend on other objects, such as LimitRanges, quotas and PriorityClasses.
//!
//! These functions are pure: the API server looks up the governing objects and passes them in.
//! Rules that need only the object itself are in `validation`.

pub mod limit_range;
pub mod network_policy;
pub mod pod_resources;
pub mod pod_security;
pub mod priority;
pub mod quota;
pub mod runtime_class;
pub mod storage_class;
