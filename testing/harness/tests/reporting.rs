//! Runs this binary again in a degraded environment, and checks what the harness reports.
#![allow(clippy::unwrap_used)]

use std::{env, path::Path, process::Command};

use piecework_harness::{host_test, main};

const DISABLE_FEATURE: &str = "HARNESS_TEST_DISABLE_FEATURE";
const PANIC: &str = "HARNESS_TEST_PANIC";
const LEAK: &str = "HARNESS_TEST_LEAK";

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

#[host_test(Program("setsid"))]
fn detached_processes_can_be_started() {
    let program = if env::var_os(LEAK).is_some() { "sleep 3600" } else { "true" };
    let script = format!(r#"echo "PID $(setsid -f sh -c 'echo $$; exec {program} >&- 2>&-')""#);
    assert!(Command::new("sh").args(["-c", &script]).status().unwrap().success());
}

#[host_test(Program("setsid"))]
fn a_leaked_process_fails_its_test_and_is_killed() {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", "detached_processes_can_be_started"]);
    let output = command.env(LEAK, "1").env("HARNESS_GRACE_SECONDS", "0").output().unwrap();
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    let pid = stdout.split("PID ").nth(1).and_then(|rest| rest.lines().next()).unwrap();
    assert!(!output.status.success(), "{stdout}{stderr}");
    assert!(stderr.contains("left these processes running"), "{stderr}");
    assert!(stderr.contains(&format!("\n  {pid} ")), "{stderr}");
    assert!(!Path::new("/proc").join(pid).exists());
}
