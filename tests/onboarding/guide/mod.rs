//! Tests of the README and the user guide.

mod commands;
mod links;
pub mod page;
pub mod transcripts;

use std::{fs, process::Command};

use piecework_fixture::repository;
use piecework_harness::host_test;

#[host_test(Program("python3"))]
fn chart_matches_benchmark_results() {
    let output = Command::new(repository().join("scripts/chart")).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let committed = fs::read(repository().join("docs/images/latency.svg")).unwrap();
    assert!(output.stdout == committed, "the chart is out of date: run `make chart`");
}
