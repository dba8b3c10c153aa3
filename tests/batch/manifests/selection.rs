//! Tests of `--only` and `--skip`.

use piecework_harness::host_test;

use super::{
    blockers::build,
    cases::{Case, assert_blocked, assert_prints},
};

#[host_test(Root)]
fn a_selected_pod_runs_without_the_job_beside_it() {
    let pod = "apiVersion: v1\nkind: Pod\nmetadata: {name: probe}
spec: {restartPolicy: Never, containers: [{name: a, image: busybox, command: [echo, probed]}]}\n";
    let output = Case::new(&[pod, &build("Job", "a", [""; 3])].concat()).run("--only pod/probe");
    assert_prints(&output, "--only leaves out job/a");
    assert_prints(&output, "probed\n");
}

#[host_test]
fn a_skipped_name_matches_before_and_after_its_variable_is_filled() {
    let blocked =
        build("Job", "b", ["", "nodeName: absent", ""]).replace("{name: b}", "{name: b-$N}");
    let case = Case::new(&(build("Job", "a", [""; 3]) + &blocked));
    assert_blocked(&case.invoke("--check --var N=1"), &["job/b-1: there is no node absent"]);
    for flags in ["job/b-$N", "job/b-$N --var N=1", "job/b-1 --var N=1"] {
        assert_prints(&case.invoke(&format!("--check --skip {flags}")), "no blockers found");
    }
}
