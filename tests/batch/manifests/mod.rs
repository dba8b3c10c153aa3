//! Tests of manifests and charts that were written for other clusters.

mod blockers;
mod cases;
mod custom_resources;
mod deployments;
mod fields;
mod helm;
mod inputs;
mod kinds;
mod kubectl;
mod network_policy;
mod remedies;
pub mod run;
mod selection;
mod stateful_sets;
mod verdict;
mod volumes;
mod workload_commands;
