//! End-to-end tests of the built binary (docs/development/testing.md).
//!
//! The suites share one test binary, so that generic code is compiled and linked once. `cluster`
//! and `multi_node` are separate, because they move their process into a network namespace.
#![allow(clippy::unwrap_used)]

mod batch;
mod control_plane;
mod node;
mod onboarding;

use piecework_fixture::{has_images, has_kubectl};
use piecework_harness::Requirement::Tool;

use crate::{
    batch::shell::{everyday, gnu_parallel},
    control_plane::{acceptance, clients, jobs, kubectl, upstream},
    node::{pods, reboot},
    onboarding::{examples, guide::transcripts},
};

fn main() {
    let tables = [
        acceptance::list_trials(),
        clients::list_trials(),
        everyday::list_trials(),
        examples::list_trials(),
        gnu_parallel::list_trials(),
        jobs::list_trials(),
        kubectl::list_trials(),
        pods::list_trials(),
        reboot::list_trials(),
        transcripts::list_trials(),
        upstream::list_trials(),
    ];
    let requirements = [
        Tool("kubectl (scripts/setup test)", has_kubectl),
        Tool("the test images (scripts/setup test)", has_images),
    ];
    piecework_harness::run_with(tables.into_iter().flatten().collect(), &requirements);
}
