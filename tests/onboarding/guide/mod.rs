//! Tests of the README and the user guide.

mod commands;
mod links;
pub mod page;
pub mod transcripts;

use std::process::Command;

use piecework_fixture::repository;
use piecework_harness::host_test;

#[host_test(Program("python3"))]
fn chart_and_table_match_benchmark_results() {
    let output = Command::new(repository().join("scripts/chart")).arg("--check").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
