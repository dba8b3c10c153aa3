//! Runs everyday commands directly and through `run --host`, and compares all of their effects.

use std::{fs, io::Write, net::TcpListener, os::unix::fs::PermissionsExt};

use libtest_mimic::Trial;
use piecework_harness::{
    Requirement::{Program, Root},
    Tier, Variant, build_variants,
};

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

const IN_A_BATCH: &str = "--array 1 --batch 2";

/// The account and the options with which piecework runs a line.
#[derive(Clone, Copy)]
struct InPlace(Account, &'static str);

impl Variant for InPlace {
    const ALL: &[(&str, Self)] = &[
        ("root", Self(Account::Root, "")),
        ("root_in_a_batch", Self(Account::Root, IN_A_BATCH)),
        ("rootless", Self(Account::Rootless, "")),
        ("rootless_in_a_batch", Self(Account::Rootless, IN_A_BATCH)),
    ];
}

/// The same for a line that works in an uploaded copy of the directory.
#[derive(Clone, Copy)]
struct InCopy(Account, &'static str);

impl Variant for InCopy {
    const ALL: &[(&str, Self)] = &[
        ("root_in_a_batch_in_a_copy", Self(Account::Root, IN_A_BATCH)),
        ("rootless_in_a_copy", Self(Account::Rootless, "")),
    ];
}

/// Returns a test for each line of `everyday.commands` in each variant.
pub fn list_trials() -> Vec<Trial> {
    let requirements = [Root, Program("git"), Program("make"), Program("/usr/bin/python3")];
    let mut trials = Vec::new();
    let rows = include_str!("everyday.commands").lines();
    for row in rows.filter(|row| !row.is_empty() && !row.starts_with('#')) {
        let (name, line) = row.split_once(": ").unwrap();
        let name = format!("batch::shell::everyday::{name}");
        let in_place = move |variant| compare_with_shell(line, variant);
        trials.extend(build_variants(&name, Tier::Smoke, &requirements, in_place));
        // Many lines are meant to differ in a copy, so it cannot stand in for the other variants.
        let in_copy = move |variant| compare_copy_with_shell(line, variant);
        trials.extend(build_variants(&name, Tier::Full, &requirements, in_copy));
    }
    trials
}

/// A shell with the second filesystem and the TCP service that some lines use.
struct Testbed {
    shell: Shell,
    memory: tempfile::TempDir,
    port: u16,
}

impl Testbed {
    fn new(account: Account) -> Self {
        let memory = tempfile::tempdir_in("/dev/shm").unwrap();
        fs::set_permissions(&memory, fs::Permissions::from_mode(0o777)).unwrap();
        let service = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = service.local_addr().unwrap().port();
        std::thread::spawn(move || {
            service.incoming().try_for_each(|client| writeln!(client?, "hello"))
        });
        Self { shell: Shell::new(account), memory, port }
    }

    /// Runs `line` with `$RUN` set to `prefix`, and returns its effects and its stderr.
    fn observe(&self, line: &str, prefix: &str) -> (Effects, String) {
        let other = self.memory.path().join("other");
        let mut command = self.shell.enter(self.shell.account);
        command.env("RUN", prefix).env("OTHER", &other).env("PORT", self.port.to_string());
        command.args(["bash", "-c", &format!("{SETUP}{line}\nexit")]);
        Effects::observe(command, &[self.shell.path("home/work"), other])
    }
}

fn compare_copy_with_shell(line: &str, InCopy(account, options): InCopy) {
    let testbed = Testbed::new(account);
    let run = |line: &str, files: &str| {
        let (mut effects, messages) =
            testbed.observe(line, &format!("piecework run --host {options} {files} --"));
        effects.stdout = copies::hide_directory(&effects.stdout);
        (effects, messages)
    };
    let (mut expected, _) = testbed.observe(line, "");
    expected.stdout = copies::hide_directory(&expected.stdout);
    let project = testbed.shell.path("home/work/case/project");
    copies::compare(line, expected, &project, IN_A_COPY, run);
}

fn compare_with_shell(line: &str, InPlace(account, options): InPlace) {
    let testbed = Testbed::new(account);
    let (expected, errors) = testbed.observe(line, "");
    let (actual, messages) = testbed.observe(line, &format!("piecework run --host {options} --"));
    assert!(expected.has_succeeded != line.ends_with(MUST_FAIL), "{line}\n{errors}");
    assert_eq!(actual, expected, "{line}\n{messages}");
    assert!(
        messages.contains(" created\n") && messages.contains(&errors),
        "{line}\n{errors}\n{messages}"
    );
    let is_expected = |text: &str| text.starts_with("job/") || errors.contains(text);
    assert!(!actual.has_succeeded || messages.lines().all(is_expected), "{line}\n{messages}");
}
