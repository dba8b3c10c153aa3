//! Tests of the dashboard and of resource metrics.
#![allow(clippy::unwrap_used)]

mod attempts;
mod gateway;
mod metrics;
mod views;

use piecework_harness::main;
