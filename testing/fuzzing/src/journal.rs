//! The fuzz target for a batch's journal, which a container writes and the agent reads (ADR 0050).
//!
//! Whatever it holds, the agent reports only planned items, in order and each once, with its own
//! output. Neither partial writes nor a restart of the agent change the reports.

use std::{
    fs,
    io::{self, Write},
    ops::Range,
    time::Duration,
};

use piecework_agent::{JournalReader, limits::STATUS_TEXT_BYTES};
use piecework_batch_api::{history::Attempt, items::batch::Progress};
use piecework_logs::{Checksum, Stream};
use piecework_runner::{
    exit::ItemExit,
    journal::{FIRST_FRAME, Frame, JOURNAL_FILE},
    plan::{PLAN_FILE, Plan, PlannedItem},
};

pub(crate) const TOKENS: &[&str] = &[
    "\n",
    "start 0\n",
    "exit 0 {}\n",
    "output 0 a\n",
    "freed 1\n",
    "release\n",
    "end\n",
    "\"TimedOut\"",
    "\"ProgramNotFound\"",
    "-9223372036854775808",
    "9223372036854775807",
    "18446744073709551615",
    "\\u0000",
    "é",
];

const INDEXES: [u32; 4] = [3, 4, 7, 100];

/// What the agent would report for a journal.
#[derive(Debug, PartialEq)]
struct Reports {
    /// Each attempt, with its part of the journal.
    attempts: Vec<(Attempt, Range<u64>)>,
    progress: Progress,
}

pub(crate) fn fuzz_journal(input: &[u8]) {
    let input = &encode_frames(input);
    let read =
        |parts, restarts| read_journal(input, parts, restarts).expect("failed to use a file");
    let reports = read(1, false);
    assert_eq!(reports, read(7, false), "partial writes changed the reports");
    assert_eq!(reports, read(3, true), "restarts changed the reports");

    let Reports { attempts, progress } = reports;
    let started = (progress.count_finished() + progress.running.len()) as usize;
    assert_eq!(attempts.len(), started);
    let mut output_end = 0;
    for (position, (attempt, output)) in attempts.iter().enumerate() {
        assert_eq!(attempt.index, Some(INDEXES[position]));
        assert!(attempt.started_at <= Some(attempt.finished_at), "{attempt:?}");
        assert!(attempt.message.len() <= STATUS_TEXT_BYTES, "{attempt:?}");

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
    let plan = Plan { items, time_slice: Some(Duration::ZERO), ..Plan::default() };
    fs::write(directory.join(PLAN_FILE), serde_json::to_vec(&plan)?)?;

    let mut journal = fs::File::create(directory.join(JOURNAL_FILE))?;
    journal.write_all(&[0; FIRST_FRAME as usize])?;
    let mut reader = JournalReader::open(directory, true)?;
    let container = Attempt::default();
    let mut attempts = Vec::new();
    for part in input.chunks(input.len().div_ceil(parts).max(1)) {
        journal.write_all(part)?;
        if restarts {
            reader = JournalReader::open(directory, true)?;
        }
        while let Some((attempt, output)) = reader.read_finished(&container) {
            attempts.push((attempt, output.frames.clone()));
            output.open()?;
        }
        reader.acknowledge();
    }
    let interrupted = reader.read_last(&container);
    attempts.extend(interrupted.into_iter().map(|(attempt, output)| (attempt, output.frames)));
    Ok(Reports { attempts, progress: reader.to_progress() })
}

/// Makes a frame of each line that describes one, because random bytes have no valid CRC. Other
/// lines are written as they are.
fn encode_frames(input: &[u8]) -> Vec<u8> {
    let mut checksum = Checksum::default();
    let mut parse = |line: &[u8]| {
        let mut words = str::from_utf8(line).ok()?.splitn(3, ' ');
        let kind = words.next()?;
        let time = words.next().unwrap_or("0").parse().ok()?;
        let text = words.next().unwrap_or_default();
        Some(match kind {
            "start" => Frame::Start { time, position: None },
            "output" => {
                checksum.update(Stream::Stdout, text.as_bytes());
                Frame::Output { time, stream: Stream::Stdout, bytes: text.into() }
            }
            "exit" => {
                let checksum = std::mem::take(&mut checksum);
                Frame::Exit {
                    time,
                    exit: ItemExit { checksum, ..serde_json::from_str(text).ok()? },
                }
            }
            "freed" => Frame::Freed { bytes: time },
            "release" => Frame::Release { position: text.parse().ok() },
            "end" => Frame::End,
            _ => return None,
        })
    };
    let lines = input.split(|byte| *byte == b'\n');
    lines.flat_map(|line| parse(line).map_or_else(|| line.into(), |frame| frame.encode())).collect()
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let success = "start 1\noutput 1 a\nexit 2 {}\n";
    let failure = serde_json::json!({"code": 1, "message": "é".repeat(STATUS_TEXT_BYTES)});
    let journals = [
        format!("{success}start 5\nexit 9000000 {failure}\nstart 9\nrelease\noutput 9 b\n"),
        success.repeat(INDEXES.len() + 1),
        format!("start 0\nfreed 7\nexit {} {{}}\n", u64::MAX).repeat(INDEXES.len()),
        format!("start 9\nexit 0 {{\"cause\":\"StartError\"}}\nend\n{success}"),
    ];
    journals.map(String::into_bytes).into()
}
