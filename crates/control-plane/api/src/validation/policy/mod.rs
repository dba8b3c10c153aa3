//! Validates the kinds that govern Pods: quotas, limits, budgets, classes and autoscalers.

pub mod autoscaler;
pub mod disruption;
pub mod limits;
pub mod priority_class;
pub mod runtime_class;
