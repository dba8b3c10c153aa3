//! What commands print in an 80-column terminal and in a pipe, and whether their advice works.
//!
//! `UPDATE_GOLDEN=1` rewrites the snapshots.

use std::{env, fs};

use piecework_fixture::repository;
use piecework_harness::{Variant, host_test};
use regex::Regex;
use vt100::Color;

use super::{Account, Shell};

const ROWS: u16 = 100;
const COLUMNS: u16 = 80;
/// What differs between two runs, and what the snapshots have instead.
const REPLACEMENTS: [(&str, &str); 9] = [
    // Warnings depend on the host and its load.
    (r"(?m)^(<yellow>)?warning:.*\n", ""),
    (r"pod/div-0-\w+", "pod/div-0-SUFFIX"),
    (r"/[\w./-]+/home", "~"),
    (r"127\.0\.0\.1:\d+", "ADDRESS"),
    (r"\d{4}-\d\d-\d\dT[\d:]+Z", "DATE"),
    (r"\b(\d+m)?[\d.]+m?s\b|\b\d+m\b", "TIME"),
    (r"(?m)  \d+\.\d+  +[0-9a-f]{8}\b", "  SECONDS  VERSION"),
    // The width of a column of times decides where a command is cut.
    (r"x+\.\.\.", "x..."),
    (r"(\S)  +", "$1  "),
];

#[derive(Clone, Copy)]
enum Destination {
    Terminal,
    Pipe,
}

impl Variant for Destination {
    const ALL: &[(&str, Self)] = &[("terminal", Self::Terminal), ("pipe", Self::Pipe)];
}

/// Returns what is on the screen after `command`, with `<COLOUR>...</>` around styled text.
fn run_in_terminal(shell: &Shell, command: &str) -> String {
    run_with_keys(shell, command, "true")
}

/// Like [`run_in_terminal`], and types what the script `keys` prints.
fn run_with_keys(shell: &Shell, command: &str, keys: &str) -> String {
    let script = format!("stty rows {ROWS} cols {COLUMNS}; {command}");
    let session = format!("{{ {keys}; }} | TERM=xterm SHELL=/bin/bash script -qc \"$0\" /dev/null");
    let mut terminal = shell.enter(shell.account);
    terminal.args(["bash", "-c", &session, &script]);
    let mut parser = vt100::Parser::new(ROWS.try_into().unwrap(), COLUMNS.try_into().unwrap(), 0);
    parser.process(&terminal.output().unwrap().stdout);
    let screen = parser.screen();
    let mut text = String::new();
    for row in 0..ROWS {
        let mut current = "";
        for cell in (0..COLUMNS).filter_map(|column| screen.cell(row, column)) {
            let style = match cell.fgcolor() {
                Color::Idx(1) => "<red>",
                Color::Idx(2) => "<green>",
                Color::Idx(3) => "<yellow>",
                Color::Idx(6) => "<cyan>",
                _ if cell.bold() => "<bold>",
                _ => "",
            };
            if style != current {
                text += if style.is_empty() { "</>" } else { style };
                current = style;
            }
            text += cell.contents();
        }
        text += if current.is_empty() { "" } else { "</>" };
        let is_table = text.rsplit("\n\n").next().is_some_and(|block| block.starts_with("<bold>"));
        assert!(!(is_table && screen.row_wrapped(row)), "{command} is too wide:\n{text}");
        text += if screen.row_wrapped(row) { "" } else { "\n" };
    }
    text.trim_end().to_owned() + "\n"
}

fn run_in_pipe(shell: &Shell, command: &str) -> String {
    let script = format!("exec 2>&1; {command}");
    let mut pipe = shell.enter(shell.account);
    let output = pipe.args(["env", "TERM=xterm", "bash", "-c", &script]).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[host_test(Root)]
fn output_matches_its_snapshot(destination: Destination) {
    let (name, run): (_, fn(&Shell, &str) -> String) = match destination {
        Destination::Terminal => ("terminal", run_in_terminal),
        Destination::Pipe => ("pipe", run_in_pipe),
    };
    let shell = Shell::new(Account::Rootless);
    let mut server = None;
    let mut transcript = String::new();
    for line in include_str!("terminal/session.commands").lines() {
        match line.split_once(' ') {
            Some(("$", command)) => transcript += &format!("{line}\n{}\n", run(&shell, command)),
            Some((">", preparation)) => shell.check(preparation),
            Some(("start", "server")) => server = Some(shell.start_server(shell.account, &[])),
            _ => {}
        }
    }
    server.unwrap().stop();
    for (pattern, replacement) in REPLACEMENTS {
        transcript = Regex::new(pattern).unwrap().replace_all(&transcript, replacement).into();
    }
    let path = repository().join(format!("tests/batch/shell/terminal/{name}.golden"));
    if env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&path, &transcript).unwrap();
    }
    let expected = fs::read_to_string(path).unwrap();
    for (actual, expected) in transcript.split("\n$ ").zip(expected.split("\n$ ")) {
        assert!(actual == expected, "got:\n{actual}\nexpected:\n{expected}");
    }
    assert_eq!(transcript, expected);
}

#[host_test(Root)]
fn ctrl_c_leaves_no_progress_bar_behind() {
    let command = "piecework run --host --array 1-2 -j 1 --shell -- 'touch up; sleep infinity'";
    let keys = r"timeout 60 sh -c 'until [ -e up ]; do sleep 0.1; done'; printf '\003'";
    let screen = run_with_keys(&Shell::new(Account::Rootless), command, keys);
    assert!(screen.contains("(press Ctrl-C again to force)\n"), "{screen}");
    // The spinner and the bar are the only other characters.
    assert!(screen.is_ascii(), "{screen}");
}

#[host_test(Root)]
fn suggested_commands_work_as_printed() {
    Shell::new(Account::Rootless).check(include_str!("terminal/suggestions.bash"));
}

#[host_test(Root)]
fn a_warning_about_every_container_is_printed_once_without_internal_names() {
    // Without root, this user has no cgroups of their own on any host.
    Shell::with_busybox(Account::Rootless).check(
        r#"
        cat > job.yaml <<END
        {apiVersion: batch/v1, kind: Job, metadata: {name: a}, spec: {completions: 3, template: {
          spec: {restartPolicy: Never, containers: [
            {name: a, image: busybox, command: ['true'], resources: {limits: {memory: 99Mi}}}]}}}}
END
        exits 0 piecework run job.yaml
        grep -c '^warning: the memory limit .*change that$' err | equals 1
        exits 1 grep WARN <<< "$(cat err)"
        exits 0 piecework run -v job.yaml
        grep 'WARN.*the memory limit .*container=' err
        "#,
    );
}
