//! The fuzz target for a batch's journal, which a container writes and the agent reads (ADR 0050).
//!
//! Whatever it holds, the agent reports only planned items, in order and each once, with bounded
//! output. Neither partial writes nor a restart of the agent change the reports.

use std::{
    fs,
    io::{self, Write},
    ops::Range,
};

use piecework_api::{history::Attempt, items::batch::Progress};
use piecework_node::{JournalReader, limits::STATUS_TEXT_BYTES};
use piecework_runner::{
    journal::{ExitCause, ItemExit, JOURNAL_FILE, MAX_RECORD_BYTES, OUTPUT_FILE, Record},
    plan::{PLAN_FILE, Plan, PlannedItem},
};

pub(crate) const TOKENS: &[&str] = &[
    "\n",
    "{\"Start\":0}\n",
    "{\"Exit\":{}}\n",
    "\"TimedOut\"",
    "\"ProgramNotFound\"",
    "-9223372036854775808",
    "9223372036854775807",
    "18446744073709551615",
    "\\u0000",
    "é",
];

const INDEXES: [u32; 4] = [3, 4, 7, 100];
const MAX_OUTPUT_BYTES: u64 = 64;

/// What the agent would report for a journal.
#[derive(Debug, PartialEq)]
struct Reports {
    /// Each attempt, with its part of the output file.
    attempts: Vec<(Attempt, Range<u64>)>,
    progress: Progress,
}

pub(crate) fn fuzz_journal(input: &[u8]) {
    let read =
        |parts, restarts| read_journal(input, parts, restarts).expect("failed to use a file");
    let reports = read(1, false);
    assert_eq!(reports, read(7, false), "partial writes changed the reports");
    assert_eq!(reports, read(3, true), "restarts changed the reports");

    let Reports { attempts, progress } = reports;
    let started = progress.count_finished() as usize + usize::from(progress.running.is_some());
    assert_eq!(attempts.len(), started);
    let mut output_end = 0;
    for (position, (attempt, output)) in attempts.iter().enumerate() {
        assert_eq!(attempt.index, Some(INDEXES[position]));
        assert!(attempt.started_at <= Some(attempt.finished_at), "{attempt:?}");
        assert!(attempt.message.len() <= STATUS_TEXT_BYTES, "{attempt:?}");
        assert!(output.end - output.start <= MAX_OUTPUT_BYTES, "{output:?} is too long");
        assert!(output.is_empty() || output.start >= output_end, "{output:?} is reported twice");
        output_end = output_end.max(output.end);
    }
    let failures = attempts.iter().filter(|(attempt, _)| attempt.failed).count();
    assert_eq!(progress.failed.iter().count(), failures);
    let message = progress.to_string();
    assert_eq!(Progress::parse(&message).map(|parsed| parsed.to_string()), Some(message));
}

/// Writes `input` in `parts` pieces and reads after each, with a new reader if `restarts`.
fn read_journal(input: &[u8], parts: usize, restarts: bool) -> io::Result<Reports> {
    let temporary = tempfile::tempdir()?;
    let directory = temporary.path();
    let items = INDEXES.map(|index| PlannedItem { index, ..PlannedItem::default() }).into();
    let plan = Plan { items, max_output_bytes: MAX_OUTPUT_BYTES, ..Plan::default() };
    fs::write(directory.join(PLAN_FILE), serde_json::to_vec(&plan)?)?;
    fs::write(directory.join(OUTPUT_FILE), "2026-01-01T00:00:00Z stdout F a\n".repeat(8))?;
    let mut journal = fs::File::create(directory.join(JOURNAL_FILE))?;
    let mut reader = JournalReader::open(directory)?;
    let (container, mut attempts) = (Attempt::default(), Vec::new());
    for part in input.chunks(input.len().div_ceil(parts).max(1)) {
        journal.write_all(part)?;
        if restarts {
            reader = JournalReader::open(directory)?;
        }
        while let Some((mut attempt, output)) = reader.read_finished(&container) {
            attempts.push((attempt.clone(), output.range.clone()));
            output.open(&mut attempt);
        }
        reader.mark_reported();
    }
    let interrupted = reader.read_interrupted(&container);
    attempts.extend(interrupted.map(|(attempt, output)| (attempt, output.range)));
    Ok(Reports { attempts, progress: reader.to_progress() })
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let format_item = |start, exit| {
        let lines = [Record::Start(start), Record::Exit(exit)]
            .map(|record| format!("{}\n", serde_json::json!(record)));
        lines.concat()
    };
    let exit = |time, output_end| ItemExit { time, output_end, ..ItemExit::default() };
    let format_failure = |length| {
        format_item(5, ItemExit { code: 1, message: "é".repeat(length), ..exit(9_000_000, 160) })
    };
    let success = format_item(1, exit(2, 32));
    let lost = ItemExit { cause: ExitCause::StartError, is_output_lost: true, ..exit(0, 0) };
    let journals = [
        format!("{success}{}{{\"Start\":9}}\n", format_failure(2)),
        success.repeat(INDEXES.len() + 1),
        format_item(i64::MIN, exit(i64::MAX, u64::MAX)).repeat(INDEXES.len()),
        format_item(i64::MAX, lost) + &success,
        format_failure(STATUS_TEXT_BYTES) + &format_failure(MAX_RECORD_BYTES as usize / 2),
    ];
    journals.map(String::into_bytes).into()
}
