//! Runs everyday commands directly and through `run --host`, and compares all of their effects.

use std::{fs, io::Write, net::TcpListener, os::unix::fs::PermissionsExt, path::Path};

use piecework_harness::host_test;

use super::{
    Account, Shell,
    copies::{
        self,
        Difference::{self, Equals, Fails},
    },
    effects::Effects,
};

/// Recreates the same files under the same paths for every run.
const SETUP: &str = r#"rm -rf ~/work/case "$OTHER"; mkdir -p ~/work/case/project "$OTHER"
export XDG_CACHE_HOME=~/cache HOME=~/work/case; cd ~/project; set -o pipefail
seq 3 > a.csv; seq 4 6 > b.csv
printf '../all: a.csv b.csv\n\tcat $^ > $@\n' > Makefile
"#;

const MUST_FAIL: &str = "# fails";

const OUTSIDE: Difference = Fails("is outside the item's directory");
const IN_A_COPY: &[(&str, Difference)] = &[
    ("mv a.csv b.csv ..", OUTSIDE),
    ("../results", OUTSIDE),
    ("../hard", OUTSIDE),
    ("-C ..", OUTSIDE),
    ("../bin/tool", OUTSIDE),
    ("../part-", OUTSIDE),
    ("make -j2", OUTSIDE),
    ("cp \"$name\" ..", OUTSIDE),
    ("PATH=..", Fails("use its absolute path")),
    ("../old", Fails("paths start at the directory of --upload")),
    ("dangling", Fails("cannot be collected")),
    ("mkfifo", Fails("cannot be collected")),
    ("private/inner", Fails("wrote no file")),
    ("sed -i", Fails("piecework-conflicts")),
    ("git add", Fails("not a git repository")),
    ("cd /;", Equals("pwd")),
    // The original is never changed.
    ("rm b.csv", Equals("true")),
    ("chgrp", Equals("true")),
    ("gzip -n a.csv", Equals("gzip -nk a.csv")),
    ("echo partial", Fails("piecework-failed")),
];

/// Calls `check` with each line, a function that runs a line with a `$RUN`, and the project's path.
fn visit_lines(
    account: Account,
    mut check: impl FnMut(&str, &dyn Fn(&str, &str) -> (Effects, String), &Path),
) {
    let shell = Shell::new(account);
    let memory = tempfile::tempdir_in("/dev/shm").unwrap();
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
        check(line, &observe, &shell.path("home/work/case/project"));
    }
}

fn compare_copy_with_shell(account: Account, options: &str) {
    let mut differences = String::new();
    visit_lines(account, |line, observe, project| {
        let run = |line: &str, files: &str| {
            let (mut effects, messages) =
                observe(line, &format!("piecework run --host {options} {files} --"));
            effects.stdout = copies::hide_directory(&effects.stdout);
            (effects, messages)
        };
        let (mut expected, _) = observe(line, "");
        expected.stdout = copies::hide_directory(&expected.stdout);
        differences += &copies::compare(line, expected, project, IN_A_COPY, run);
    });
    assert!(differences.is_empty(), "{differences}");
}

fn compare_with_shell(account: Account, options: &str) {
    visit_lines(account, |line, observe, _| {
        let (expected, errors) = observe(line, "");
        let (actual, messages) = observe(line, &format!("piecework run --host {options} --"));
        assert!(expected.has_succeeded != line.ends_with(MUST_FAIL), "{line}\n{errors}");
        assert_eq!(actual, expected, "{line}\n{messages}");
        assert!(
            messages.contains(" created\n") && messages.contains(&errors),
            "{line}\n{errors}\n{messages}"
        );
        let is_expected = |text: &str| text.starts_with("job/") || errors.contains(text);
        assert!(!actual.has_succeeded || messages.lines().all(is_expected), "{line}\n{messages}");
    });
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

#[host_test(Root, Program("git"), Program("make"), Program("/usr/bin/python3"))]
fn same_effects_in_a_copy_without_root() {
    compare_copy_with_shell(Account::Rootless, "");
}

#[host_test(Root, Program("git"), Program("make"), Program("/usr/bin/python3"))]
fn same_effects_in_a_copy_as_root_in_a_batch() {
    compare_copy_with_shell(Account::Root, "--array 1 --batch 2");
}
