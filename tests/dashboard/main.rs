//! Tests of the dashboard and of resource metrics.
#![allow(clippy::unwrap_used)]

mod attempts;
#[path = "../fixture/mod.rs"]
mod fixture;
mod gateway;
mod metrics;
mod views;

use piecework_harness::main;
