//! Tests of manifests and charts that were written for other clusters.
#![allow(clippy::unwrap_used)]

mod blockers;
mod cases;
mod deployments;
#[path = "../fixture/etcd.rs"]
#[allow(dead_code)]
mod etcd_fixture;
mod fields;
#[path = "../fixture/mod.rs"]
mod fixture;
mod helm;
mod inputs;
mod kinds;
mod network_policy;
mod stateful_sets;
mod workload_commands;

use piecework_harness::main;
