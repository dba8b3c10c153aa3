//! Executes docs/tutorial.md in one shell session and compares the output with the document.

use std::{
    fs,
    os::unix::fs::{PermissionsExt, chown},
    path::Path,
    process::{Command, Stdio},
};

use piecework_harness::host_test;
use tempfile::TempDir;

use crate::fixture::{busybox_layout, copy_program, repository};

const TUTORIAL: &str = include_str!("../../docs/tutorial.md");
/// Printed before the output of each command.
const SEPARATOR: &str = "--- next command ---";
/// The UID of `nobody`.
const USER: u32 = 65_534;

/// A command from a `console` block and the output shown for it.
struct Step {
    command: String,
    expected: String,
}

fn parse_steps(markdown: &str) -> Vec<Step> {
    let blocks = markdown.split("```").filter_map(|block| block.strip_prefix("console"));
    let entries = blocks.flat_map(|block| block.split("\n$ ").skip(1));
    entries
        .map(|entry| {
            let entry = entry.replace("\\\n", "");
            let (command, expected) = entry.split_once('\n').unwrap_or((&entry, ""));
            Step { command: command.to_owned(), expected: expected.to_owned() }
        })
        .collect()
}

/// Compares words, ignoring column widths. `...` in `expected` matches any text.
fn matches_output(expected: &str, actual: &str) -> bool {
    let [expected, actual] =
        [expected, actual].map(|text| text.split_whitespace().collect::<Vec<_>>().join(" "));
    let parts: Vec<&str> = expected.split("...").map(str::trim).collect();
    let [first, middle @ .., last] = &parts[..] else { return expected == actual };
    let Some(rest) = actual.strip_prefix(first) else { return false };
    let rest = middle.iter().try_fold(rest, |rest, part| Some(rest.split_once(part)?.1));
    rest.is_some_and(|rest| rest.ends_with(last))
}

/// Creates a world-readable directory with the binary, the busybox image and an empty `home`.
fn create_workspace() -> TempDir {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let path = directory.path();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    copy_program(&path.join("piecework"));
    fs::create_dir(path.join("home")).unwrap();
    let mut copy = Command::new("cp");
    copy.args(["-r", "--no-preserve=mode"]).arg(busybox_layout()).arg(path.join("image"));
    assert!(copy.status().unwrap().success());
    directory
}

/// Runs the tutorial in a private mount namespace, with `launcher` in front of the shell.
fn check_tutorial(workspace: &Path, launcher: &[&str]) {
    let steps = parse_steps(TUTORIAL);
    let mut script = format!(
        "exec 2>&1\n\
         separate() {{ status=$?; echo '{SEPARATOR}'; return $status; }}\n\
         piecework image import image && mkdir ~/work && cd ~/work || exit\n"
    );
    script.extend(steps.iter().map(|step| format!("separate\n{}\n", step.command)));
    let output = Command::new("unshare")
        .args(["--mount", "--propagation=private"])
        .args(launcher)
        .args(["bash", "-c", &script])
        .current_dir(workspace)
        .env_clear()
        .env("HOME", workspace.join("home"))
        .env("PATH", format!("{}:/usr/bin:/bin:/usr/sbin", workspace.display()))
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let transcript = String::from_utf8_lossy(&output.stdout);
    println!("{transcript}{}", String::from_utf8_lossy(&output.stderr));
    let outputs: Vec<&str> = transcript.split(SEPARATOR).skip(1).collect();
    assert_eq!(outputs.len(), steps.len(), "the shell exited early");
    for (Step { command, expected }, actual) in steps.iter().zip(outputs) {
        assert!(matches_output(expected, actual), "$ {command}{actual}\nexpected:\n{expected}");
    }
    assert!(workspace.join("home/work/data-199.csv.gz").exists());
}

#[host_test(Root)]
fn tutorial_works_as_root() {
    let workspace = create_workspace();
    // Keeps the default data directory inside the workspace.
    let isolate = "mkdir state && mount --bind state /var/lib && exec \"$@\"";
    check_tutorial(workspace.path(), &["sh", "-c", isolate, "sh"]);
}

#[host_test(Root, Program("newuidmap"), Program("slirp4netns"))]
fn tutorial_works_rootless() {
    let workspace = create_workspace();
    let path = workspace.path();
    fs::write(path.join("ids"), "nobody:200000:65536\n").unwrap();
    fs::create_dir(path.join("tun")).unwrap();
    chown(path.join("home"), Some(USER), Some(USER)).unwrap();
    let launcher = repository().join("tests/fixture/unprivileged-user");
    check_tutorial(path, &[launcher.to_str().unwrap(), path.to_str().unwrap()]);
}
