//! End-to-end tests of the built binary (docs/testing.md).
//!
//! The suites share one test binary, so that generic code is compiled and linked once. `cluster`
//! and `multi_node` are separate, because they move their process into a network namespace.
#![allow(clippy::unwrap_used)]

mod acceptance;
mod batch;
mod clients;
mod crash;
mod cri;
mod cron_jobs;
mod dashboard;
mod examples;
mod high_availability;
mod job_scenarios;
mod jobs;
mod kubectl;
mod manifests;
mod node;
mod onboarding;
mod pods;
mod reboot;
mod rootless;
mod run;
mod server;
mod sharing;
mod team;
mod upstream;

fn main() {
    let tables = [
        acceptance::list_trials(),
        clients::list_trials(),
        examples::list_trials(),
        job_scenarios::list_trials(),
        jobs::list_trials(),
        kubectl::list_trials(),
        pods::list_trials(),
        reboot::list_trials(),
        upstream::list_trials(),
    ];
    piecework_harness::run_with(tables.into_iter().flatten().collect());
}
