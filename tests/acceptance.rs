//! The acceptance list of spec/api.md 13 with every kubectl found, against one server without an agent: each command's exit code and
//! normalised output must be what its reviewed golden file says (`tests/acceptance/kubectl-VERSION.golden`; `UPDATE_GOLDEN=1` rewrites
//! them). What needs running containers is in `tests/kubectl.rs`.
#![allow(clippy::unwrap_used)]

mod fixture;

use std::{
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use fixture::{Kubectl, Server, repository};
use libtest_mimic::{Arguments, Failed, Trial};

fn main() {
    let arguments = Arguments::from_args();
    let server = Arc::new(OnceLock::<Served>::new());
    let mut trials = Vec::new();
    for (version, program) in fixture::kubectls() {
        let golden = directory().join(format!("kubectl-{version}.golden"));
        let known = golden.exists() || update();
        let name = format!("kubectl {version} acceptance");
        let server = server.clone();
        let trial = Trial::test(name, move || run(server.get_or_init(Served::start), &version, &program, &golden));
        if !known {
            eprintln!("skipped: no golden file for this kubectl (UPDATE_GOLDEN=1 writes one)");
        }
        trials.push(trial.with_ignored_flag(!known));
    }
    let conclusion = libtest_mimic::run(&arguments, trials);
    if let Some(mut served) = Arc::into_inner(server).and_then(OnceLock::into_inner) {
        served.server.stop();
    }
    conclusion.exit();
}

/// One server for all versions, in a directory of its own.
struct Served {
    server: Server,
    _directory: tempfile::TempDir,
}

impl Served {
    fn start() -> Self {
        let directory = tempfile::Builder::new().prefix("piecework-acceptance-").tempdir().unwrap();
        let server = Server::start_in(&directory.path().join("data"), &["--no-agent"]);
        Served { server, _directory: directory }
    }
}

fn directory() -> PathBuf {
    repository().join("tests/acceptance")
}

fn update() -> bool {
    std::env::var_os("UPDATE_GOLDEN").is_some()
}

fn run(served: &Served, version: &str, program: &Path, golden: &Path) -> Result<(), Failed> {
    let namespace = format!("acceptance-{}", version.replace('.', "-"));
    let kubectl = Kubectl::new(program, &served.server, &namespace);
    let mut seen = String::new();
    let file = |name: &str| fs::read_to_string(directory().join(name)).map(|text| text.replace("NAMESPACE", &namespace));
    for line in file("kubectl.commands")?.lines().filter(|line| !line.starts_with('#')) {
        let (only_code, line) = line.strip_prefix("? ").map_or((false, line), |rest| (true, rest));
        let (environment, line) = line.strip_prefix('%').and_then(|line| line.split_once("% ")).map_or((None, line), |(e, l)| (Some(e), l));
        let (command, input) = line.split_once(" <").map_or((line, None), |(command, file)| (command, Some(file)));
        let words = words(command);
        let arguments: Vec<&str> = words.iter().map(String::as_str).collect();
        let manifest = input.map(file).transpose()?.unwrap_or_default();
        let output = match environment {
            // With an editor, and so without a manifest on its standard input.
            Some(editor) => kubectl.command(&arguments).env("KUBE_EDITOR", editor).output()?,
            None => kubectl.with_manifest(&arguments, &manifest),
        };
        writeln!(seen, "$ {}\n= {}", line.replace(&namespace, "NAMESPACE"), output.status.code().unwrap_or(-1))?;
        for (mark, text) in [("", &output.stdout), ("! ", &output.stderr)] {
            let text = String::from_utf8_lossy(text);
            for line in text.lines().filter(|_| !only_code) {
                writeln!(seen, "{mark}{}", normalised(line, &served.server.url, &namespace))?;
            }
        }
    }
    without_detours(&kubectl)?;
    if update() {
        fs::write(golden, &seen)?;
    }
    let wanted = fs::read_to_string(golden)?;
    if wanted == seen {
        return Ok(());
    }
    let differences: Vec<String> = differing(&wanted, &seen);
    Err(format!("{} differs (- golden, + now):\n{}", golden.display(), differences.join("\n")).into())
}

/// kubectl says what it sends and gets: no answer makes it try again or another way.
fn without_detours(kubectl: &Kubectl) -> Result<(), Failed> {
    let manifest = fs::read_to_string(directory().join("dry.yaml"))?;
    for line in
        ["apply -f -", "get jobs", "describe job dry", "create job loud --image=busybox", "auth can-i create jobs", "delete job dry loud"]
    {
        let words: Vec<&str> = line.split(' ').chain(["-v=8"]).collect();
        let output = kubectl.with_manifest(&words, &manifest);
        let said = String::from_utf8_lossy(&output.stderr);
        let answers = said.lines().filter(|line| line.contains("Response Status: ") || line.contains("\" status=\""));
        // What does not exist yet is asked for with good reason.
        let strange: Vec<&str> = answers
            .filter(|line| !["200 OK", "201 Created", "304 Not Modified", "404 Not Found"].iter().any(|known| line.contains(known)))
            .collect();
        let detour = said
            .lines()
            .find(|line| ["retry", "fall back", "falling back", "fallback"].iter().any(|word| line.to_lowercase().contains(word)));
        if !output.status.success() || !strange.is_empty() || detour.is_some() || !said.contains("Response") {
            return Err(format!("kubectl {line}: {strange:?} {detour:?}\n{said}").into());
        }
    }
    Ok(())
}

/// Splits at spaces outside of single quotes.
fn words(command: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut quoted = false;
    for character in command.chars() {
        match character {
            '\'' => quoted = !quoted,
            ' ' if !quoted => words.push(String::new()),
            other => words.last_mut().expect("begins with one word").push(other),
        }
    }
    words
}

/// Replaces what differs from run to run: addresses, names made up, uids, times and ages, and the width of columns.
fn normalised(line: &str, url: &str, namespace: &str) -> String {
    // What kubectl logs begins with `W1218 03:36:47.613001 24093 prune.go:71] `.
    let logged = |head: &str| head.starts_with(['I', 'W', 'E']) && head[1..].bytes().take(4).all(|byte| byte.is_ascii_digit());
    let line = line.split_once("] ").filter(|(head, _)| logged(head)).map_or(line, |(_, text)| text);
    let line = line.replace(url, "URL").replace(namespace, "NAMESPACE");
    let words = line.split_whitespace().map(|word| {
        let digit = |at: usize| word.as_bytes().get(at).is_some_and(u8::is_ascii_digit);
        let age = digit(0) && word.ends_with(['s', 'm', 'h']) && word.chars().all(|c| c.is_ascii_digit() || "smh".contains(c));
        let time = word.len() >= 20 && word.as_bytes()[4] == b'-' && word.contains('T') && word.contains(':');
        match word {
            _ if age => "AGE".to_owned(),
            _ if time => "TIME".to_owned(),
            _ if word.contains("/tmp/") => "FILE".to_owned(),
            _ => without_uids(word),
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Replaces what has the form of a UUID.
fn without_uids(word: &str) -> String {
    let mut text = word.to_owned();
    let is_uid = |part: &[u8]| {
        part.iter().enumerate().all(|(at, byte)| if [8, 13, 18, 23].contains(&at) { *byte == b'-' } else { byte.is_ascii_hexdigit() })
    };
    while let Some(at) = text.as_bytes().windows(36).position(is_uid) {
        text.replace_range(at..at + 36, "UID");
    }
    text
}

fn differing(wanted: &str, seen: &str) -> Vec<String> {
    let (wanted, seen): (Vec<&str>, Vec<&str>) = (wanted.split("$ ").collect(), seen.split("$ ").collect());
    let pairs = wanted.iter().zip(&seen).filter(|(wanted, seen)| wanted != seen);
    pairs.map(|(wanted, seen)| format!("- $ {wanted}+ $ {seen}")).collect()
}
