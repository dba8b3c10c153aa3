//! Validates ResourceQuotas, LimitRanges, PodDisruptionBudgets and PriorityClasses.

pub mod disruption;
pub mod limits;
pub mod priority_class;
