//! Tests for the Jobs that command lines and reruns produce.
#![allow(clippy::unwrap_used)]

use clap::Parser;
use k8s_openapi::api::batch::v1::Job;
use piecework_jobs::{
    access::{find_annotation, job_spec, main_container},
    batch::decode,
    build::{
        command::build,
        portability::check_portable,
        rerun::{self, Portion},
    },
    caller::Caller,
};
use serde_json::json;

use super::CommandOptions;

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    options: CommandOptions,
}

fn try_build(line: &str, input: Option<&str>) -> Result<Job, String> {
    let parsed = CommandLine::try_parse_from(["run"].into_iter().chain(line.split(' ')));
    let options = parsed.map_err(|error| error.to_string())?.options.into();
    let caller = Caller { cpus: 4, ..Caller::default() };
    build(&options, input, &caller, [0; 5]).map(|(_, job)| job).map_err(|error| error.to_string())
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
        ("--image i --array 0-9 --batch 0 -- a", "from 1 to"),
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
fn reruns_narrow_to_the_items_that_never_succeeded() {
    let mut job = build_job("--name a --image i --array 10-14 --after b -- a {}");
    job.metadata.uid = Some("11111111-1111-1111-1111-111111111111".into());
    job.status.get_or_insert_default().completed_indexes = Some("0,2-3".into());
    let portion = rerun::find_remaining(&job, &[]).unwrap();
    let name = rerun::format_name(&job, 1);
    let mut next = rerun::build(&job, &name, &portion, &Default::default(), [0; 5]).unwrap();
    assert_eq!(
        json!(next.metadata.annotations),
        json!({
            "piecework.dev/command": "true",
            "piecework.dev/fail-stopped-pods": "true",
            "piecework.dev/indexes": "11,14",
            "piecework.dev/rerun-of": job.metadata.uid,
        })
    );
    assert_eq!(rerun::format_name(&next, 2), "a-rerun-2");
    for (completed, expected) in [("0", Some(Portion::Items("14".parse().unwrap()))), ("0,1", None)]
    {
        next.status.get_or_insert_default().completed_indexes = Some(completed.into());
        assert_eq!(rerun::find_remaining(&job, &[next.clone()]), expected);
    }
}

#[test]
fn rerun_keeps_batches_unless_an_option_changes_them() {
    let mut job = build_job("--image i --array 0-9 --memory 1Gi --batch auto -- a");
    job.metadata.uid = Some("11111111-1111-1111-1111-111111111111".into());
    for (flag, expected) in
        [("-j2", Some("auto")), ("--batch=3", Some("3")), ("--max-memory=2Gi", None)]
    {
        let changes = CommandLine::parse_from(["rerun", flag]).options.execution.into();
        let next = rerun::build(&job, "b", &Portion::All, &changes, [0; 5]).unwrap();
        assert_eq!(find_annotation(&next, "piecework.dev/batch"), expected);
    }
}

#[test]
fn rerun_name_leaves_room_for_the_highest_index() {
    let job = build_job(&format!("--name {} --image i --array 7,100000 -- a", "a".repeat(55)));
    assert_eq!(format!("{}-100000", rerun::format_name(&job, 1)).len(), 63);
}

#[test]
fn non_indexed_rerun_runs_the_missing_completions() {
    let job = |succeeded| -> Job {
        decode(&json!({"spec": {"completions": 5}, "status": {"succeeded": succeeded}})).unwrap()
    };
    assert_eq!(rerun::find_remaining(&job(2), &[job(1)]), Some(Portion::Completions(2)));
    assert_eq!(rerun::find_remaining(&job(2), &[job(3)]), None);
}

#[test]
fn names_options_that_kubernetes_would_ignore() {
    check_portable(&build_job("--image i --array 0-9 --retries 2 --timeout 1m -- a {}")).unwrap();
    let error =
        check_portable(&build_job("--image i --array 1-9 --batch 2 --after b -- a")).unwrap_err();
    assert!(["--array", "--batch", "--after"].iter().all(|flag| error.to_string().contains(flag)));
}
