//! Tests that the check passes exactly those manifests whose work can run.

use piecework_harness::host_test;

use super::{
    blockers::build,
    cases::{Case, assert_blocked, assert_prints},
};

#[host_test]
fn work_of_an_unknown_kind_is_not_adapted_away() {
    let beside = |kind: &str| {
        let head = format!("apiVersion: example.com/v1\nkind: {kind}\nmetadata: {{name: fit}}\n");
        Case::new(&(head + &build("Job", "a", [""; 3]))).invoke("--check --adapt")
    };
    assert_blocked(&beside("TrainJob"), &["--skip trainjob/fit"]);
    assert_blocked(&beside("Job"), &["--skip job/fit"]);
    assert_prints(&beside("Dashboard"), "no blockers");
}
