//! Runs the acceptance commands of spec/api.md 13 with every installed kubectl against a server
//! without an agent.
//!
//! Exit codes and normalised output must match
//! `tests/control_plane/acceptance/kubectl-VERSION.golden`; `UPDATE_GOLDEN=1` rewrites those files.
//! Commands that need running containers are in `tests/control_plane/kubectl.rs`.

use std::{
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
};

use libtest_mimic::{Failed, Trial};
use piecework_fixture::{Kubectl, Server, repository, suite};

pub fn list_trials() -> Vec<Trial> {
    let mut trials = Vec::new();
    for (module, version, program) in suite::list_kubectls("control_plane::acceptance") {
        let golden = acceptance_directory().join(format!("kubectl-{version}.golden"));
        let has_golden = golden.exists() || should_update();
        let name = format!("{module}::kubectl {version}");
        let trial = Trial::test(name, move || {
            let directory = tempfile::tempdir()?;
            let mut server = Server::start_in(&directory.path().join("data"), &["--no-agent"]);
            run(&server, &version, &program, &golden)?;
            server.stop();
            Ok(())
        });
        if !has_golden {
            eprintln!("skipping {}: requires a golden file (UPDATE_GOLDEN=1)", trial.name());
        }
        trials.push(trial.with_ignored_flag(!has_golden));
    }
    trials
}

fn acceptance_directory() -> PathBuf {
    repository().join("tests/control_plane/acceptance")
}

fn should_update() -> bool {
    std::env::var_os("UPDATE_GOLDEN").is_some()
}

fn run(server: &Server, version: &str, program: &Path, golden: &Path) -> Result<(), Failed> {
    let namespace = format!("acceptance-{}", version.replace('.', "-"));
    let kubectl = Kubectl::new(program, server, &namespace);
    let mut actual = String::new();
    let read_input = |name: &str| {
        fs::read_to_string(acceptance_directory().join(name))
            .map(|text| text.replace("NAMESPACE", &namespace))
    };
    for line in read_input("kubectl.commands")?.lines().filter(|line| !line.starts_with('#')) {
        let (exit_code_only, line) =
            line.strip_prefix("? ").map_or((false, line), |rest| (true, rest));
        let (editor, line) = line
            .strip_prefix('%')
            .and_then(|line| line.split_once("% "))
            .map_or((None, line), |(editor_command, rest)| (Some(editor_command), rest));
        let (command, input) = line
            .split_once(" <")
            .map_or((line, None), |(command, read_input)| (command, Some(read_input)));
        let words = split_arguments(command);
        let arguments: Vec<&str> = words.iter().map(String::as_str).collect();
        let manifest = input.map(read_input).transpose()?.unwrap_or_default();
        let output = match editor {
            // Commands that use an editor get no manifest on stdin.
            Some(editor) => kubectl.command(&arguments).env("KUBE_EDITOR", editor).output()?,
            None => kubectl.run_with_stdin(&arguments, &manifest),
        };
        writeln!(
            actual,
            "$ {}\n= {}",
            line.replace(&namespace, "NAMESPACE"),
            output.status.code().unwrap_or(-1)
        )?;
        for (mark, text) in [("", &output.stdout), ("! ", &output.stderr)] {
            let text = String::from_utf8_lossy(text);
            // kubectl also logs this when a busy host has merely not scheduled it.
            let is_stable = |line: &&str| !line.contains("due to client-side throttling");
            for line in text.lines().filter(|_| !exit_code_only).filter(is_stable) {
                writeln!(actual, "{mark}{}", normalise(line, &server.url, &namespace))?;
            }
        }
    }
    check_no_retries(&kubectl)?;
    if should_update() {
        fs::write(golden, &actual)?;
    }
    let expected = fs::read_to_string(golden)?;
    if expected == actual {
        return Ok(());
    }
    let differences: Vec<String> = diff(&expected, &actual);
    Err(format!("{} differs (- golden, + actual):\n{}", golden.display(), differences.join("\n"))
        .into())
}

/// Checks in kubectl's verbose log that no response caused a retry or a fallback.
fn check_no_retries(kubectl: &Kubectl) -> Result<(), Failed> {
    let manifest = fs::read_to_string(acceptance_directory().join("dry.yaml"))?;
    for line in [
        "apply -f -",
        "get jobs",
        "describe job dry",
        "create job loud --image=busybox",
        "auth can-i create jobs",
        "delete job dry loud",
    ] {
        let words: Vec<&str> = line.split(' ').chain(["-v=8"]).collect();
        let output = kubectl.run_with_stdin(&words, &manifest);
        let stderr = String::from_utf8_lossy(&output.stderr);
        let responses = stderr
            .lines()
            .filter(|line| line.contains("Response Status: ") || line.contains("\" status=\""));
        // A 404 is expected for objects that do not exist yet.
        let unexpected: Vec<&str> = responses
            .filter(|line| {
                !["200 OK", "201 Created", "304 Not Modified", "404 Not Found"]
                    .iter()
                    .any(|status| line.contains(status))
            })
            .collect();
        let retry = stderr.lines().find(|line| {
            ["retry", "fall back", "falling back", "fallback"]
                .iter()
                .any(|word| line.to_lowercase().contains(word))
        });
        if !output.status.success()
            || !unexpected.is_empty()
            || retry.is_some()
            || !stderr.contains("Response")
        {
            return Err(format!("kubectl {line}: {unexpected:?} {retry:?}\n{stderr}").into());
        }
    }
    Ok(())
}

/// Splits at spaces outside of single quotes.
fn split_arguments(command: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut quoted = false;
    for character in command.chars() {
        match character {
            '\'' => quoted = !quoted,
            ' ' if !quoted => words.push(String::new()),
            other => words.last_mut().expect("the list is never empty").push(other),
        }
    }
    words
}

/// Masks values that vary between runs: addresses, generated names, UIDs, times, ages and column
/// widths.
fn normalise(line: &str, url: &str, namespace: &str) -> String {
    // Strip log headers such as `W1218 03:36:47.613001 24093 prune.go:71] `.
    let is_log_header = |head: &str| {
        head.starts_with(['I', 'W', 'E'])
            && head[1..].bytes().take(4).all(|byte| byte.is_ascii_digit())
    };
    let line = line
        .split_once("] ")
        .filter(|(head, _)| is_log_header(head))
        .map_or(line, |(_, text)| text);
    let line = line.replace(url, "URL").replace(namespace, "NAMESPACE");
    let words = line.split_whitespace().map(|word| {
        let is_digit_at = |index: usize| word.as_bytes().get(index).is_some_and(u8::is_ascii_digit);
        let is_age = is_digit_at(0)
            && word.ends_with(['s', 'm', 'h'])
            && word.chars().all(|c| c.is_ascii_digit() || "smh".contains(c));
        let is_timestamp = word.len() >= 20
            && word.as_bytes()[4] == b'-'
            && word.contains('T')
            && word.contains(':');
        match word {
            _ if is_age => "AGE".to_owned(),
            _ if is_timestamp => "TIME".to_owned(),
            _ if word.contains("/tmp/") => "FILE".to_owned(),
            _ => mask_uids(word),
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Replaces every UUID with `UID`.
fn mask_uids(word: &str) -> String {
    let mut text = word.to_owned();
    let is_uid = |part: &[u8]| {
        part.iter().enumerate().all(|(index, byte)| {
            if [8, 13, 18, 23].contains(&index) { *byte == b'-' } else { byte.is_ascii_hexdigit() }
        })
    };
    while let Some(index) = text.as_bytes().windows(36).position(is_uid) {
        text.replace_range(index..index + 36, "UID");
    }
    text
}

fn diff(expected: &str, actual: &str) -> Vec<String> {
    let (expected, actual): (Vec<&str>, Vec<&str>) =
        (expected.split("$ ").collect(), actual.split("$ ").collect());
    let pairs = expected.iter().zip(&actual).filter(|(expected, actual)| expected != actual);
    pairs.map(|(expected, actual)| format!("- $ {expected}+ $ {actual}")).collect()
}
