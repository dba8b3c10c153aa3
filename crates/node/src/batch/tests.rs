//! Tests the tracker with the runner's journal writer and a scripted server.
#![allow(clippy::unwrap_used)]

use std::{
    fs::{self, File},
    io::{Read, Write},
    os::unix::fs::MetadataExt,
    path::PathBuf,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use piecework_api::history::{Attempt, AttemptEntry, OutputState};
use piecework_logs::{Stream, TextReader};
use piecework_runner::{
    journal::{ItemExit, JOURNAL_FILE, JournalWriter, OUTPUT_FILE},
    plan::{Plan, PlannedItem},
};

use super::tracker::BatchTracker;
use crate::history::{Report, reporter::Reporter, tests::Fixture};
use crate::launch::create_files;

const MAX_OUTPUT_BYTES: u64 = 2 << 20;

struct Batch {
    server: Fixture,
    directory: PathBuf,
    reporter: Reporter,
    writer: JournalWriter,
    tracker: BatchTracker,
}

impl Batch {
    /// Prepares `count` items, starting at index 10.
    fn new(count: u32) -> Self {
        let server = Fixture::new();
        server.respond_with(200, 200);
        let directory = server.directory.path().join("batch");
        let items = (10..10 + count).map(|index| PlannedItem { index, ..Default::default() });
        let plan = Plan {
            items: items.collect(),
            max_output_bytes: MAX_OUTPUT_BYTES,
            time_slice: Some(std::time::Duration::ZERO),
            ..Plan::default()
        };
        create_files(&directory, &plan).unwrap();
        Batch {
            reporter: server.open_reporter(1 << 20),
            writer: JournalWriter::open(|name| directory.join(name), MAX_OUTPUT_BYTES).unwrap(),
            tracker: BatchTracker::new(directory.clone()),
            server,
            directory,
        }
    }

    fn run_item(&mut self, output: &str, code: Option<u8>) {
        self.writer.record_start().unwrap();
        self.writer.record_output(Stream::Stdout, output.as_bytes());
        if let Some(code) = code {
            self.writer.record_exit(ItemExit { code, ..ItemExit::default() }).unwrap();
        }
    }

    fn append_to_journal(&self, text: &str) {
        let file = File::options().append(true).open(self.directory.join(JOURNAL_FILE));
        file.unwrap().write_all(text.as_bytes()).unwrap();
    }

    async fn poll(&mut self) -> String {
        let log = self.directory.join("0.log");
        self.tracker.poll(&self.reporter, &build_killed_container(), &log).await;
        self.format_progress()
    }

    async fn finish(&mut self, has_succeeded: Option<bool>) -> String {
        let log = self.directory.join("0.log");
        self.tracker.finish(&self.reporter, build_killed_container(), has_succeeded, log).await;
        self.format_progress()
    }

    fn format_progress(&self) -> String {
        let text = self.tracker.to_progress().to_string();
        text.split_once("elapsedMs").unwrap().0.trim().to_owned()
    }

    /// Returns the index, exit code and output of each new attempt.
    fn take_attempts(&self) -> Vec<String> {
        let format = |entry: &AttemptEntry| {
            let Attempt { index, exit_code, .. } = entry.attempt;
            format!("{} {} {}", index.unwrap_or(0), exit_code.unwrap(), decode_output(entry))
        };
        self.server.take_received().1.iter().map(format).collect()
    }
}

fn build_killed_container() -> Report {
    let attempt = Attempt { exit_code: Some(137), failed: true, ..Attempt::default() };
    Report { namespace: "default".into(), job_uid: "1".into(), attempt }
}

fn decode_output(entry: &AttemptEntry) -> String {
    let frames = STANDARD.decode(entry.inline_output.as_deref().unwrap_or_default()).unwrap();
    let mut text = String::new();
    TextReader::new(&frames[..]).unwrap().read_to_string(&mut text).unwrap();
    text
}

#[tokio::test(start_paused = true)]
async fn items_share_requests() {
    let mut batch = Batch::new(1000);
    (0..1000).for_each(|number| batch.run_item(&format!("{number}\n"), Some(0)));
    assert_eq!(batch.finish(None).await, "succeeded=10-1009");
    let (requests, entries) = batch.server.take_received();
    assert_eq!((requests, entries.len(), &*decode_output(&entries[999])), (2, 1000, "999\n"));
}

#[tokio::test(start_paused = true)]
async fn released_items_stay_released_and_get_no_result() {
    let mut batch = Batch::new(5);
    batch.run_item("a", Some(0));
    batch.run_item("b", None);
    batch.writer.record_release().unwrap();
    assert_eq!(batch.poll().await, "succeeded=10 released=12-14 running=11");
    batch.tracker = BatchTracker::new(batch.directory.clone());
    batch.writer.record_exit(ItemExit::default()).unwrap();
    batch.run_item("forged", Some(1));
    assert_eq!(batch.finish(Some(false)).await, "succeeded=10,11 released=12-14");
}

#[tokio::test(start_paused = true)]
async fn only_the_running_item_gets_the_container_exit() {
    for (result, expected) in [(Some(false), "failed=10,11"), (None, "failed=10 running=11")] {
        let mut batch = Batch::new(3);
        batch.run_item("a\n\nb", Some(3));
        batch.run_item("c", None);
        assert_eq!(batch.finish(result).await, expected);
        assert_eq!(batch.take_attempts(), ["10 3 a\n\nb", "11 137 c"]);
    }
    let mut batch = Batch::new(3);
    assert_eq!(batch.finish(Some(true)).await, "");
    assert_eq!(batch.take_attempts(), ["0 137 "]);
}

#[tokio::test(start_paused = true)]
async fn restarted_agent_resumes_and_spools() {
    let mut batch = Batch::new(3);
    batch.run_item("a", Some(0));
    for expected in [&["10 0 a"][..], &[]] {
        assert_eq!(batch.poll().await, "succeeded=10");
        assert_eq!(batch.take_attempts(), expected);
    }
    batch.run_item("b", Some(1));
    batch.tracker = BatchTracker::new(batch.directory.clone());
    batch.server.respond_with(503, 200);
    assert_eq!(batch.poll().await, "succeeded=10 failed=11");
    batch.server.respond_with(200, 200);
    batch.reporter.flush().await;
    assert_eq!(batch.take_attempts(), ["11 1 b"]);
}

#[tokio::test(start_paused = true)]
async fn long_output_is_truncated_and_freed() {
    let mut batch = Batch::new(2);
    let path = batch.directory.join(OUTPUT_FILE);
    let measure_mib = || (fs::metadata(&path).unwrap().blocks() * 512) >> 20;
    let line = "x".repeat(9999) + "\n";
    batch.run_item(&line.repeat(500), Some(0));
    batch.run_item("next", Some(0));
    assert!(measure_mib() <= 2);
    batch.poll().await;
    let (_, entries) = batch.server.take_received();
    assert_eq!(entries[0].attempt.output, OutputState::Truncated);
    // The cut is between records, which can be within a line.
    let kept = decode_output(&entries[0]);
    assert!(kept.ends_with(&line.repeat(205)) && line.repeat(209).ends_with(&kept));
    assert_eq!((&*decode_output(&entries[1]), measure_mib()), ("next", 0));
}

#[tokio::test(start_paused = true)]
async fn partly_written_record_is_awaited() {
    let mut batch = Batch::new(1);
    batch.append_to_journal("{\"Start\":1}\n{\"Exit\":{\"code\"");
    assert_eq!(batch.poll().await, "running=10");
    batch.append_to_journal(":2}}\n");
    assert_eq!(batch.poll().await, "failed=10");
}

#[tokio::test(start_paused = true)]
async fn forged_records_affect_only_assigned_items() {
    let item = "{\"Start\":-1}\n{\"Exit\":{\"output_end\":18446744073709551615}}\n";
    for (journal, expected, count) in [
        (item.repeat(5), "succeeded=10,11", 2),
        (format!("{item}garbage\n{item}"), "succeeded=10", 1),
        (format!("{{\"Exit\":{{}}}}\n{item}"), "", 0),
        (" ".repeat(1 << 20) + item, "", 0),
    ] {
        let mut batch = Batch::new(2);
        batch.append_to_journal(&journal);
        batch.poll().await;
        assert_eq!(batch.poll().await, expected);
        let (_, entries) = batch.server.take_received();
        assert_eq!(entries.len(), count);
        assert!(entries.first().is_none_or(|entry| entry.attempt.output == OutputState::Lost));
    }
}

#[test]
fn values_are_substituted_once() {
    let plan = Plan { reference_prefix: "@".into(), ..Plan::default() };
    let item = PlannedItem { values: vec!["@1;".into(), "b".into()], ..PlannedItem::default() };
    assert_eq!(plan.substitute("a@0;@1;1 @2;@é@", &item), "a@1;b1 @2;@é@");
}

#[tokio::test(start_paused = true)]
async fn an_item_cannot_start_before_the_previous_one_ended() {
    let mut batch = Batch::new(2);
    batch.run_item("", Some(0));
    let forged = serde_json::to_string(&piecework_runner::journal::Record::Start(1)).unwrap();
    batch.append_to_journal(&format!("{forged}\n"));
    batch.finish(Some(false)).await;
    let entries = batch.server.take_received().1;
    assert_eq!(entries[1].attempt.started_at, Some(entries[0].attempt.finished_at));
}
