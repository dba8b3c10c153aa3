//! Tests the tracker with the runner's journal writer and a scripted server.
#![allow(clippy::unwrap_used)]

use std::{
    fs::{self, File},
    io::Read,
    os::unix::fs::MetadataExt,
    path::PathBuf,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use piecework_batch_api::history::{Attempt, AttemptEntry, OutputState};
use piecework_logs::{Stream, TextReader};
use piecework_runner::{
    exit::ItemExit,
    journal::{Frame, HeaderField, JOURNAL_FILE, Journal, JournalWriter, MIN_CONSUMED_BYTES},
    plan::{Plan, PlannedItem},
};

use super::{
    live::LiveItem,
    tracker::{
        BatchTracker,
        JournalKind::{self, SingleCommand},
    },
};
use crate::{
    batch::{
        history::{Report, reporter::Reporter, tests::Fixture},
        launch::create_files,
    },
    logs::options::LogOptions,
};

struct Batch {
    server: Fixture,
    directory: PathBuf,
    reporter: Reporter,
    writer: JournalWriter,
    tracker: BatchTracker,
    started: usize,
}

impl Batch {
    /// Prepares `count` items, starting at index 10.
    fn new(count: u32) -> Self {
        Self::with_kind(count, JournalKind::Batch)
    }

    fn with_kind(count: u32, kind: JournalKind) -> Self {
        let server = Fixture::new();
        server.respond_with(200, 200);
        let directory = server.directory.path().join("batch");
        let items = (10..10 + count).map(|index| PlannedItem { index, ..Default::default() });
        let plan = Plan {
            items: items.collect(),
            slots: count.min(2) as usize,
            time_slice: Some(std::time::Duration::ZERO),
            ..Plan::default()
        };
        create_files(&directory, &plan).unwrap();
        Batch {
            reporter: server.open_reporter(1 << 20),
            writer: JournalWriter::open(&directory.join(JOURNAL_FILE)).unwrap(),
            tracker: BatchTracker::new(directory.clone(), kind),
            server,
            directory,
            started: 0,
        }
    }

    fn run_item(&mut self, output: &str, code: Option<u8>) {
        self.writer.record_start(self.started).unwrap();
        self.started += 1;
        self.writer.record_output(Stream::Stdout, output.as_bytes()).unwrap();
        if let Some(code) = code {
            self.writer.record_exit(&ItemExit { code, ..ItemExit::default() }).unwrap();
        }
    }

    fn open_journal(&self) -> Journal {
        Journal::open(&self.directory.join(JOURNAL_FILE)).unwrap()
    }

    async fn poll(&mut self) -> String {
        let _ = self.tracker.poll(&self.reporter, &build_killed_container()).await;
        self.format_progress()
    }

    async fn finish(&mut self, has_succeeded: Option<bool>) -> String {
        let log = self.directory.join("0.log");
        let container = build_killed_container();
        self.tracker.finish(&self.reporter, &container, has_succeeded, &log).await.unwrap();
        self.format_progress()
    }

    /// Returns whether the journal was whole, or `None` if the server has refused it.
    async fn finish_with_success(&mut self) -> Option<bool> {
        let exit = Attempt { exit_code: Some(0), ..Attempt::default() };
        let container = build_killed_container().with_attempt(exit);
        self.tracker.finish(&self.reporter, &container, Some(true), &self.directory).await.ok()
    }

    async fn read_live(&self, index: u32, offset: u64, consumes: bool) -> Option<String> {
        let (sender, mut chunks) = tokio::sync::mpsc::channel(100);
        let item = LiveItem::open(&self.directory, index, offset, consumes).ok()?;
        item.send(&LogOptions::default(), async {}, &sender).await.ok()?;
        let bytes = std::iter::from_fn(|| chunks.try_recv().ok()).flat_map(Result::unwrap);
        String::from_utf8(bytes.collect()).ok()
    }

    fn format_progress(&self) -> String {
        let text = self.tracker.to_progress().unwrap().to_string();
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
    batch.writer.append(&Frame::Release { position: None }).unwrap();
    assert_eq!(batch.poll().await, "succeeded=10 released=12-14 running=11");
    batch.tracker = BatchTracker::new(batch.directory.clone(), JournalKind::Batch);
    batch.writer.record_exit(&ItemExit::default()).unwrap();
    batch.run_item("forged", Some(1));
    assert_eq!(batch.finish(Some(false)).await, "succeeded=10,11 released=12-14");
}

#[tokio::test(start_paused = true)]
async fn each_slot_reports_its_own_items_and_the_stopped_ones_share_a_request() {
    let mut batch = Batch::new(6);
    let path = batch.directory.join(piecework_runner::journal::format_name(1));
    let mut other = JournalWriter::open(&path).unwrap();
    batch.run_item("slow", None);
    other.record_start(1).unwrap();
    other.record_exit(&ItemExit::default()).unwrap();
    other.append(&Frame::Release { position: Some(3) }).unwrap();
    other.record_start(2).unwrap();
    other.record_output(Stream::Stdout, b"live").unwrap();
    let expected = "succeeded=11 released=13-15 running=10,12";
    assert_eq!(batch.poll().await, expected);
    assert_eq!(batch.take_attempts(), ["11 0 "]);
    assert_eq!(batch.read_live(12, 0, false).await.unwrap(), "live");
    assert_eq!(batch.read_live(13, 0, false).await, None);

    batch.tracker = BatchTracker::new(batch.directory.clone(), JournalKind::Batch);
    assert_eq!(batch.finish(None).await, expected);
    let (requests, entries) = batch.server.take_received();
    assert_eq!(Vec::from_iter(entries.iter().map(decode_output)), ["slow", "live"]);
    assert_eq!(requests, 1);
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
async fn a_restarted_agent_continues_after_the_last_report() {
    let mut batch = Batch::new(3);
    batch.run_item("a", Some(0));
    for expected in [&["10 0 a"][..], &[]] {
        assert_eq!(batch.poll().await, "succeeded=10");
        assert_eq!(batch.take_attempts(), expected);
    }
    batch.run_item("b", Some(1));
    batch.tracker = BatchTracker::new(batch.directory.clone(), JournalKind::Batch);
    assert_eq!(batch.poll().await, "succeeded=10 failed=11");
    assert_eq!(batch.take_attempts(), ["11 1 b"]);
}

#[tokio::test(start_paused = true)]
async fn a_command_keeps_its_output_and_makes_no_progress_until_it_is_recorded() {
    let mut batch = Batch::new(2);
    let path = batch.directory.join(JOURNAL_FILE);
    let measure_mib = || (fs::metadata(&path).unwrap().blocks() * 512) >> 20;
    let output = "x\r\n".repeat(500_000);
    batch.run_item(&output, Some(0));
    for code in [503, 507, 403] {
        batch.server.respond_with(code, 200);
        assert_eq!(batch.poll().await, "");
        assert_eq!((measure_mib(), batch.open_journal().get(HeaderField::Acknowledged)), (1, 0));
    }
    batch.run_item("next", Some(0));
    batch.server.respond_with(200, 200);
    assert_eq!(batch.poll().await, "succeeded=10,11");
    assert!(batch.take_attempts() == [format!("10 0 {output}"), "11 0 next".into()]);
    assert_eq!((measure_mib(), batch.open_journal().get(HeaderField::Acknowledged)), (0, 2));
    assert_eq!(batch.read_live(10, 0, false).await, None);
    assert_eq!(batch.read_live(11, 1, false).await.unwrap(), "ext");
}

#[tokio::test(start_paused = true)]
async fn a_cut_journal_never_gives_a_success_without_its_output() {
    for (count, kind) in [(0, SingleCommand), (1, JournalKind::Batch)] {
        for lost_bytes in (0..300).step_by(7) {
            let mut batch = Batch::with_kind(count, kind);
            batch.run_item("result", Some(0));
            batch.writer.append(&Frame::End).unwrap();
            let file =
                File::options().write(true).open(batch.directory.join(JOURNAL_FILE)).unwrap();
            file.set_len(file.metadata().unwrap().len().saturating_sub(lost_bytes)).unwrap();
            assert_eq!(batch.finish_with_success().await, Some(lost_bytes == 0));
            assert!(batch.take_attempts().iter().all(|text| text.ends_with(" 0 result")));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_long_output_is_freed_and_only_for_a_consumer_without_room() {
    let long = MIN_CONSUMED_BYTES;
    for (size, consumes, is_waiting) in
        [(long, false, true), (long, true, false), (4, true, true), (long, true, true)]
    {
        let is_freed = size == long && consumes && is_waiting;
        let mut batch = Batch::with_kind(0, SingleCommand);
        batch.run_item(&"x".repeat(size as usize), None);
        batch.open_journal().set(HeaderField::Waiting, is_waiting.into()).unwrap();
        // Output that was sent stays until an offset confirms it.
        for (offset, rest) in [(size - 2, "xx"), (size - 2, "xx"), (size, "")] {
            assert_eq!(batch.read_live(0, offset, consumes).await.unwrap(), rest);
        }
        batch.writer.record_output(Stream::Stdout, b"end").unwrap();
        batch.writer.record_exit(&ItemExit::default()).unwrap();
        batch.writer.append(&Frame::End).unwrap();
        assert_eq!(batch.read_live(0, size, consumes).await.unwrap(), "end");
        if is_freed {
            assert_eq!(batch.finish_with_success().await, None, "the consumer still lacks the end");
            batch.read_live(0, size + 3, consumes).await.unwrap();
        }
        assert_eq!(batch.finish_with_success().await, Some(true));
        let attempt = batch.server.take_received().1.remove(0).attempt;
        assert_eq!(attempt.output == OutputState::Dropped, is_freed);
        assert!(attempt.checksum.unwrap().starts_with(&format!("{}+0:", size + 3)));
    }
}

#[tokio::test(start_paused = true)]
async fn forged_frames_affect_only_assigned_items() {
    let start = Frame::Start { time: u64::MAX, position: None };
    let exit = Frame::Exit { time: 0, exit: ItemExit::default() };
    let first = Frame::Start { time: 0, position: Some(0) };
    let release = Frame::Release { position: Some(1) };
    let unchecked = Frame::Output { time: 0, stream: Stream::Stdout, bytes: vec![1] };
    for (frames, expected, count) in [
        ([&start, &exit].repeat(5), "succeeded=10,11", 2),
        (vec![&start, &exit, &unchecked, &start, &exit], "succeeded=10", 1),
        (vec![&start, &unchecked, &exit], "running=10", 0),
        (vec![&exit, &start, &exit], "", 0),
        (vec![&first, &exit, &first, &exit], "succeeded=10", 1),
        (vec![&start, &exit, &start, &release], "succeeded=10 running=11", 1),
    ] {
        let mut batch = Batch::new(2);
        frames.iter().for_each(|frame| batch.writer.append(frame).unwrap());
        batch.poll().await;
        assert_eq!(batch.poll().await, expected);
        assert_eq!(batch.take_attempts().len(), count);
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
    batch.writer.append(&Frame::Start { time: 1, position: None }).unwrap();
    batch.finish(Some(false)).await;
    let entries = batch.server.take_received().1;
    assert_eq!(entries[1].attempt.started_at, Some(entries[0].attempt.finished_at));
}
