//! Tests of the dashboard and of resource metrics.

mod attempts;
mod gateway;
mod metrics;
mod views;
