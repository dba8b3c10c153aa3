//! Tests for the Jobs that command lines and reruns produce.
#![allow(clippy::unwrap_used)]

use clap::Parser;
use k8s_openapi::api::{batch::v1::Job, core::v1::ConfigMap};
use piecework_jobs::{
    access::{find_annotation, job_spec, main_container},
    build::{
        command::build,
        preview::print_commands,
        rerun::{self, Template},
        sources::Grid,
        spec::CommandSpec,
    },
    caller::Caller,
    sweep::ItemList,
};
use serde_json::json;

use super::CommandOptions;

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    options: CommandOptions,
}

/// Splits `line` at spaces, except for a last word after ` => `. Every file contains `input`.
pub(super) fn build_objects(line: &str, input: &str) -> Result<(Vec<ConfigMap>, Job), String> {
    let mut parts = line.split(" => ");
    let words = parts.next().unwrap().split(' ').chain(parts);
    let parsed = CommandLine::try_parse_from(["run"].into_iter().chain(words));
    let options: CommandSpec = parsed.map_err(|error| error.to_string())?.options.into();
    let caller = Caller { cpus: 4, directory: Some("/home".into()), ..Caller::default() };
    Grid::load(&options.sources, &|_| Ok(input.into()))
        .and_then(|grid| build(&options, grid.as_ref(), &caller, [0; 5]))
        .map_err(|error| error.to_string())
}

fn try_build(line: &str, input: Option<&str>) -> Result<Job, String> {
    build_objects(line, input.unwrap_or_default()).map(|(_, job)| job)
}

/// Builds the Job for a command line that is split at spaces.
fn build_job(line: &str) -> Job {
    try_build(line, line.contains("--each-line").then_some("a\nb\n")).unwrap()
}

#[test]
fn translates_placeholders_and_escapes_the_rest() {
    for (line, expected) in [
        ("-- find {} $(x) $$", json!(["find", "{}", "$$(x)", "$$$$"])),
        ("--array 0-1 -- a ${}", json!(["a", "$$$(PIECEWORK_INDEX)"])),
        ("--array 0-1 -- a", json!(["a"])),
        ("--each-line f -- a", json!(["a", "$(PIECEWORK_INPUT)"])),
        ("--each-line f -- a {/.}.gz {x}", json!(["a", "$(PIECEWORK_INPUT_STEM).gz", "{x}"])),
    ] {
        let job = build_job(&format!("--image i {line}"));
        assert_eq!(json!(main_container(&job).command), expected, "{line}");
    }
}

#[test]
fn expands_the_command_of_each_item() {
    for (line, input, expected) in [
        ("--array 1-2 --each x=a,b -- e", "", "e 1 a;e 1 b;e 2 a;e 2 b;"),
        ("--each x=d/a.b --each-line f -- e {2} {x/.} {1//} {#}", "l", "e l a d 0;"),
        ("--each-line f -- e", "a\r\n\r\n\n b \nc", "e a;e ' b ';e c;"),
        ("--each-row f -- e {b} {a}", "\u{feff}a,b\r\n\"1\n2\",\r\n", r"e '' '1'$'\x0a''2';"),
        ("--each-row f -- e", "a\tb\n1,2\t3", "e 1,2 3;"),
        ("--each x=a -- e {{}} {{x}} {{.}} {{end}}", "", "e '{}' '{x}' '{{.}}' '{{end}}' a;"),
        ("--each x=a -- e {print} ${y} {a,b} [a]{2}", "", "e '{print}' '${y}' '{a,b}' '[a]{2}' a;"),
        (r#"--each x=1 -- e {"o":{},"p":{"x":{x}}}"#, "", r#"e '{"o":{},"p":{"x":1}}';"#),
        ("--each x=a -I @ -- e {} {%} @.b", "", "e '{}' '{%}' a.b;"),
        ("--each-line f -- sh -c {}", "a b", "sh -c 'a b';"),
        ("--each-line f -- sh -c e sh ./{}", "a", "sh -c e sh ./a;"),
        ("--each-line f --shell -- e {} | f > {.}.n", "a b.c", "e 'a b.c' | f > 'a b'.n;"),
        ("--each-line f --shell -- => e\n", "a", "e a;"),
        (r"--each-line f --shell -- => e {} \ ", "a", r"e a \ ;"),
    ] {
        let (chunks, job) = build_objects(&format!("--image i {line}"), input).unwrap();
        let mut commands = String::new();
        let mut print = |command: String| {
            commands.extend([command.as_str(), ";"]);
            Ok(())
        };
        print_commands(&job, &chunks, &mut print).unwrap();
        assert_eq!(commands, expected, "{line}");
    }
}

#[test]
fn mistakes_in_items_show_the_right_spelling() {
    for (line, input, expected) in [
        ("--each rate=1 -- e {raet}", "", "use {rate}"),
        ("--each a.b=1 -- e {1} u@{a.c}", "", "use {a.b}"),
        ("--each x=1 --each y=2 -- e [0-9]{2}", "", "{{2}}"),
        (r#"--array 7 -- e {"seed":{}} {}"#, "", "{1}"),
        ("--each-line f -- timeout 5 ssh h wc", "a;b", "as input"),
        ("--each-line f --keep-entrypoint -- -ec => cat {}", "a;id", "as code"),
        ("-- --verbose", "a", "--keep-entrypoint"),
        ("--each-line f -- => sort {} | tail", "a", "add --shell"),
        ("--each x=1 -- e ${x}", "", "write {x}"),
        ("--each x=1 --each x=2 -- e", "", "rename one"),
        ("--each-line f -- e {file}", "a", "write {}"),
        ("--each-line f -- e {2}", "a", "--each-row"),
        ("--each-line f -- e {%}", "a", "--gpus"),
        ("--each-line f -- e {=s/a/b/=}", "a", "--shell"),
        ("--each f=*.wav -- e {f}", "", "ls *.wav |"),
        ("--each-line f -- e", "a\0b", "add -0"),
        ("--each-row f -- e", "a,b\n1,2\n3\n", "row 3 has 1"),
        ("--each-row f -- e", "1,2\n", "only one row"),
        ("--each-row f -- e", "a,b\n1,\"2\n3,4\n", "unclosed quote"),
        (r#"--array 7 -- e {"opts":{}}"#, "", "{{}}"),
        ("--each-line f -- env bash -o errexit -uc => e {}", "a", "--shell -- 'e {}'"),
        ("--each-line f --shell -- sh -c 'e {}'", "a", "as an argument"),
        ("--each-line f --shell -- e $(({} + 1))", "a", "integers"),
        ("--each-line f --shell -- cat <<E\n{}\nE", "a", "assign it first"),
        ("--each-line f --shell -- awk '/{}/'", "a/b", "ENVIRON"),
    ] {
        let error = try_build(&format!("--image i {line}"), Some(input)).unwrap_err();
        assert!(error.contains(expected), "{line}: {error}");
    }
}

#[test]
fn array_from_zero_needs_no_item_extension() {
    let job = build_job("--image i --array 0-99 -- ./bin/My_Sim {}");
    assert!(!format!("{job:?}").contains("piecework.dev/in"), "{job:?}");
    assert_eq!(job.metadata.name.as_deref(), Some("my-sim-bbbbb"));
    assert_eq!(
        [job_spec(&job).parallelism, job_spec(&job).backoff_limit_per_index],
        [Some(4), Some(0)]
    );
}

#[test]
fn a_million_lines_make_a_valid_job() {
    let job = try_build("--image i --each-line f -- a", Some(&"x\n".repeat(1_000_000)));
    assert_eq!(job_spec(&job.unwrap()).completions, Some(1_000_000));
}

#[test]
fn errors_name_the_fix() {
    for (line, expected) in [
        ("-- a", "add --image"),
        ("--host", "add one after --"),
        ("--image i --array 9-1", "use 1-9"),
        ("--image i --array 1-2 -- a {.}", "needs --each-line"),
        ("--image i --batch 5 -- a", "use it with --each-line"),
        ("--host --array 0-9 --batch 2 --memory 1Gi --max-memory 2Gi -- a", "remove --batch"),
        ("--image i --array 0-9 --batch 0 -- a", "from 1 to"),
        ("--image i --env a.b=1 --shell -- a", "env a.b=VALUE"),
        ("--image i --memory 512m", "such as 512Mi"),
        ("--image i --max-memory 1Gi", "with --memory"),
        ("--image i --mount .:data", "such as /data"),
        ("--image i --webhook ftp://a", "webhook-url"),
    ] {
        let error = try_build(line, None).unwrap_err();
        assert!(error.contains(expected), "{line}: {error}");
    }
}

#[test]
fn a_rebuilt_job_equals_one_that_was_given_all_options() {
    for (earlier, changes, expected) in [
        (
            "--host --array 1-9 -j3 -e A=1 -- a {}",
            "-- b {}",
            "--host --array 1-9 -j3 -e A=1 -- b {}",
        ),
        (
            "--host --timeout 5s --after b -- a",
            "--image i",
            "--image i --here --timeout 5s --after b -- a",
        ),
        ("--image i --mount /:/m -- a", "--host", "--host -- a"),
        (
            "--image i -e A=1 -e B=1 -- a",
            "-e B=2 --gang 2",
            "--image i -e A=1 -e B=2 --gang 2 -- a",
        ),
        ("--image i --collect x -- a", "--collect y", "--image i --collect x --collect y -- a"),
        ("--host --shell -- a|b", "-- c|d", "--host --shell -- c|d"),
        ("--host --shell -- a|b", "-- c d", "--host -- c d"),
        ("--host --array 1-9 --max-fails 1 -- a", "--array 5-20", "--host --array 5-20 -- a"),
    ] {
        let job = build_job(&format!("--name a {earlier}"));
        let changes =
            CommandLine::parse_from(["rerun"].into_iter().chain(changes.split(' '))).options.into();
        assert!(rerun::needs_rebuild(&job, &changes));
        let template = Template { newest: &job, first: &job, items: &ItemList::from_job(&job, 0) };
        let elsewhere = Caller { cpus: 4, directory: Some("/tmp".into()), ..Caller::default() };
        let (_, next) = template.rebuild(&changes, None, Some(&elsewhere), [0; 5]).unwrap();
        assert_eq!(next, build_job(&format!("--name a {expected}")), "{expected}");
    }
}

#[test]
fn host_items_get_batches_unless_their_memory_can_grow() {
    for (options, expected) in [
        ("--host --array 1-99", true),
        ("--host --array 1-200000", true),
        ("--host --array 1-99 --retries 2 --timeout 1m --cpus 1", true),
        ("--host --array 1-99 -j50", true),
        ("--host --array 1-99 --batch off", false),
        ("--host --array 1-99 --max-fails 1 --memory 1Gi", true),
        ("--host --array 1-99 --memory 1Gi --max-memory 2Gi", false),
        ("--host --array 1-99 --upload .", true),
        ("--host --array 1", false),
        ("--host --gang 2", false),
        ("--image i --array 1-99", false),
    ] {
        let job = build_job(&format!("{options} -- a"));
        assert_eq!(piecework_jobs::fields::uses_batches(&job), expected, "{options}");
    }
}

#[test]
fn rerun_of_one_host_item_has_no_batch_and_the_next_has_again() {
    let first = build_job("--host --array 0-9 -- a");
    let mut single = first.clone();
    rerun::narrow(&mut single, &[3].into_iter().collect()).unwrap();
    assert_eq!(find_annotation(&single, "piecework.dev/batch"), None);
    let template =
        Template { newest: &single, first: &first, items: &ItemList::from_job(&first, 0) };
    let changes = CommandLine::parse_from(["rerun"]).options.into();
    let (_, next) = template.copy(&changes, 1, [0; 5]).unwrap();
    assert_eq!(find_annotation(&next, "piecework.dev/batch"), Some("auto"));
}

#[test]
fn rerun_keeps_batches_unless_an_option_changes_them() {
    let mut job = build_job("--image i --array 0-9 --memory 1Gi --batch auto -- a");
    job.metadata.uid = Some("11111111-1111-1111-1111-111111111111".into());
    for (flag, expected) in [
        ("-j2", Some("auto")),
        ("--batch=3", Some("3")),
        ("--batch=off", None),
        ("--max-memory=2Gi", None),
    ] {
        let changes = CommandLine::parse_from(["rerun", flag]).options.into();
        let template = Template { newest: &job, first: &job, items: &ItemList::from_job(&job, 0) };
        let (_, next) = template.copy(&changes, 1, [0; 5]).unwrap();
        assert_eq!(find_annotation(&next, "piecework.dev/batch"), expected);
    }
}

#[test]
fn rerun_name_leaves_room_for_the_highest_index() {
    let job = build_job(&format!("--name {} --image i --array 7,100000 -- a", "a".repeat(55)));
    assert_eq!(format!("{}-100000", rerun::format_name(&job, &"a".repeat(55), 1)).len(), 63);
}
