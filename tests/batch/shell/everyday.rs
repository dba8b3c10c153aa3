//! Runs everyday commands directly and through `run --host`, and compares all of their effects.

use std::{fs, io::Write, net::TcpListener, os::unix::fs::PermissionsExt};

use piecework_harness::host_test;

use super::{Account, Shell, effects::Effects};

/// Recreates the same files under the same paths for every run.
const SETUP: &str = r#"rm -rf ~/work/case "$OTHER"; mkdir -p ~/work/case/project "$OTHER"
export HOME=~/work/case; cd ~/project; set -o pipefail
seq 3 > a.csv; seq 4 6 > b.csv
printf '../all: a.csv b.csv\n\tcat $^ > $@\n' > Makefile
"#;

const MUST_FAIL: &str = "# fails";

fn compare_with_shell(account: Account, options: &str) {
    let (shell, memory) = (Shell::new(account), tempfile::tempdir_in("/dev/shm").unwrap());
    fs::set_permissions(&memory, fs::Permissions::from_mode(0o777)).unwrap();
    let other = memory.path().join("other");
    let service = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = service.local_addr().unwrap().port();
    std::thread::spawn(move || {
        service.incoming().try_for_each(|client| writeln!(client?, "hello"))
    });
    let observe = |line: &str, prefix: &str| {
        let mut command = shell.enter(account);
        command.env("RUN", prefix).env("OTHER", &other).env("PORT", port.to_string());
        command.args(["bash", "-c", &format!("{SETUP}{line}\nexit")]);
        Effects::observe(command, &[shell.path("home/work"), other.clone()])
    };
    let lines = include_str!("everyday.commands").lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (expected, errors) = observe(line, "");
        let (actual, messages) = observe(line, &format!("piecework run --host {options} --"));
        assert!(expected.has_succeeded != line.ends_with(MUST_FAIL), "{line}\n{errors}");
        assert_eq!(actual, expected, "{line}\n{messages}");
        assert!(
            messages.contains(" created\n") && messages.contains(&errors),
            "{line}\n{errors}\n{messages}"
        );
        let is_expected = |text: &str| text.starts_with("job.batch/") || errors.contains(text);
        assert!(!actual.has_succeeded || messages.lines().all(is_expected), "{line}\n{messages}");
    }
}

#[host_test(Root, Program("git"), Program("make"), Program("/usr/bin/python3"))]
fn same_effects_as_root() {
    compare_with_shell(Account::Root, "");
}

#[host_test(Root, Program("git"), Program("make"), Program("/usr/bin/python3"))]
fn same_effects_as_root_in_a_batch() {
    compare_with_shell(Account::Root, "--array 1 --batch 2");
}

#[host_test(Root, Program("git"), Program("make"), Program("/usr/bin/python3"))]
fn same_effects_without_root() {
    compare_with_shell(Account::Rootless, "");
}

#[host_test(Root, Program("git"), Program("make"), Program("/usr/bin/python3"))]
fn same_effects_without_root_in_a_batch() {
    compare_with_shell(Account::Rootless, "--array 1 --batch 2");
}
