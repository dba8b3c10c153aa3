//! Runs this binary again in a degraded environment, and checks what the harness reports.
#![allow(clippy::unwrap_used)]

use std::{env, process::Command};

use piecework_harness::{host_test, main};

const DISABLE_FEATURE: &str = "HARNESS_TEST_DISABLE_FEATURE";
const PANIC: &str = "HARNESS_TEST_PANIC";

const PASSED: &str = "ok. 1 passed; 0 failed; 0 ignored";
const FAILED: &str = "FAILED. 0 passed; 1 failed; 0 ignored";
const IGNORED: &str = "ok. 0 passed; 0 failed; 1 ignored";

#[host_test(
    Root,
    Program("unshare"),
    Feature("a sample feature", || env::var_os(DISABLE_FEATURE).is_none())
)]
fn root_can_create_namespaces() {
    assert!(Command::new("unshare").args(["--uts", "true"]).status().unwrap().success());
    assert!(env::var_os(PANIC).is_none(), "deliberate failure");
}

#[host_test(Root, Program("unshare"), Program("setpriv"))]
fn a_test_that_did_not_run_never_passes() {
    let cases = [
        ("env".to_owned(), PASSED, PASSED, "root_can_create_namespaces"),
        (format!("env {PANIC}=1"), FAILED, FAILED, "deliberate failure"),
        (
            "setpriv --bounding-set=-sys_admin --inh-caps=-all".to_owned(),
            IGNORED,
            FAILED,
            "requires root",
        ),
        ("env PATH=/nonexistent".to_owned(), IGNORED, FAILED, "requires the program unshare"),
        (format!("env {DISABLE_FEATURE}=1"), IGNORED, IGNORED, "requires a sample feature"),
    ];
    for (wrapper, locally, in_ci, message) in cases {
        for (ci, expected) in [("", locally), ("true", in_ci)] {
            let script =
                format!(r#"{wrapper} "$0" --color never --exact root_can_create_namespaces 2>&1"#);
            let output = Command::new("sh")
                .args(["-c", &script])
                .arg(env::current_exe().unwrap())
                .env("CI", ci)
                .output()
                .unwrap();
            let text = String::from_utf8_lossy(&output.stdout);
            assert!(text.contains(expected) && text.contains(message), "CI={ci} {wrapper}: {text}");
            assert_eq!(output.status.success(), expected != FAILED, "CI={ci} {wrapper}: {text}");
        }
    }
}
