//! Tests of the dashboard and of resource metrics.

mod agreement;
mod attempts;
mod gateway;
mod metrics;
mod views;
