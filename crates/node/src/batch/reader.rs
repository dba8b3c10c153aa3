//! Turns the runner's journal into attempts and progress. The methods block.
//!
//! The container can write anything to the journal. Records name no item and are matched with the
//! plan by position, so it can misreport only its own items, each once. Reading ends at the first
//! invalid record.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read},
    ops::Range,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use jiff::Timestamp;
use piecework_api::{
    history::{Attempt, OutputState},
    items::{ItemIndexes, batch::Progress},
    text::truncate,
};
use piecework_logs::StreamOffsets;
use piecework_runner::{
    journal::{
        ExitCause, ItemExit, JOURNAL_FILE, MAX_RECORD_BYTES, OUTPUT_FILE, Record, TIMEOUT_MESSAGE,
        free_output,
    },
    plan::{PLAN_FILE, Plan},
};

use super::output::ItemOutput;
use crate::{files::outbox, limits::STATUS_TEXT_BYTES, logs::item::ItemEnd};

/// Holds the number of items that have been reported. The container has no access to it.
const CURSOR_FILE: &str = "reported";
/// Larger CPU times and memory sizes are not believed, so that sums of them cannot overflow.
const MAX_USAGE: u64 = 1 << 46;

/// A position in a batch's journal, with the results up to there.
pub struct JournalReader {
    directory: PathBuf,
    plan: Plan,
    journal: BufReader<File>,
    /// The part of the next record that has been read.
    line: Vec<u8>,
    output: Arc<File>,
    /// The output of finished items that has not been freed.
    finished_output: Range<u64>,
    cursor: File,
    reported: usize,
    /// Whether each finished item succeeded, in the plan's order.
    results: Vec<bool>,
    /// [`ItemExit::log_end`] of each recorded exit.
    log_ends: Vec<StreamOffsets>,
    /// The items that the runner has given up. They are no longer in `plan`.
    released: ItemIndexes,
    running_since: Option<Timestamp>,
    /// When the previous item ended. Items cannot overlap, so no time is charged twice.
    idle_since: Timestamp,
    elapsed: Duration,
}

impl JournalReader {
    /// Opens the files in a batch's directory.
    ///
    /// # Errors
    ///
    /// Fails with `NotFound` if the container was never created.
    pub fn open(directory: &Path) -> io::Result<Self> {
        let plan = Plan::load(&directory.join(PLAN_FILE))?;
        let mut options = File::options();
        // A lease on a file would otherwise block the call.
        options.read(true).write(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK);
        let journal = BufReader::new(options.open(directory.join(JOURNAL_FILE))?);
        let output = Arc::new(options.open(directory.join(OUTPUT_FILE))?);
        let cursor = options.create(true).truncate(false).open(directory.join(CURSOR_FILE))?;
        let mut reported = [0; size_of::<usize>()];
        // The file is empty at first.
        let _ = cursor.read_exact_at(&mut reported, 0);
        Ok(JournalReader {
            directory: directory.to_owned(),
            plan,
            journal,
            line: Vec::new(),
            output,
            finished_output: 0..0,
            cursor,
            reported: usize::from_le_bytes(reported),
            results: Vec::new(),
            log_ends: Vec::new(),
            released: ItemIndexes::default(),
            running_since: None,
            idle_since: Timestamp::UNIX_EPOCH,
            elapsed: Duration::ZERO,
        })
    }

    /// Returns the next finished item that no agent has reported. `identity` has the fields that
    /// all items share.
    pub fn read_finished(&mut self, identity: &Attempt) -> Option<(Attempt, ItemOutput)> {
        while self.results.len() < self.plan.items.len() {
            let exit = match (self.peek_record()?, self.running_since) {
                (Record::Start(time), None) => {
                    self.running_since = Some(to_timestamp(time).max(self.idle_since));
                    self.line.clear();
                    continue;
                }
                (Record::Release, Some(_)) if self.may_release() => {
                    let rest = self.plan.items.drain(self.results.len() + 1..);
                    self.released = rest.map(|item| item.index).collect();
                    self.plan.time_slice = None;
                    self.line.clear();
                    continue;
                }
                (Record::Exit(exit), Some(_)) => exit,
                _ => return None,
            };
            self.line.clear();
            let (mut attempt, mut output) =
                self.describe_running(add_exit(identity, &exit), exit.output_end)?;
            self.finished_output.end = output.range.end;
            self.log_ends.push(exit.log_end);
            self.finish_running(exit.has_succeeded(), attempt.finished_at);
            if matches!(exit.cause, ExitCause::StartError | ExitCause::ProgramNotFound) {
                attempt.started_at = None;
            }
            if exit.is_output_lost {
                (attempt.output, output.range) = (OutputState::Lost, 0..0);
            }
            if self.results.len() > self.reported {
                return Some((attempt, output));
            }
        }
        None
    }

    /// Gives the exit of the container to the item that has no result, if there is one.
    pub fn read_interrupted(&self, container: &Attempt) -> Option<(Attempt, ItemOutput)> {
        let attempt = Attempt {
            // The container's usage includes earlier items, but an OOM kill is this one's peak.
            cpu_microseconds: None,
            peak_memory_bytes: container
                .peak_memory_bytes
                .filter(|_| container.reason == "OOMKilled"),
            files: outbox::find_stored(&self.directory, self.results.len() as u32),
            ..container.clone()
        };
        self.describe_running(attempt, self.output.metadata().map_or(0, |file| file.len()))
    }

    /// Sets the result of the running item, if there is one.
    pub fn finish_running(&mut self, has_succeeded: bool, time: Timestamp) {
        if let Some(start) = self.running_since.take() {
            self.results.push(has_succeeded);
            self.idle_since = time;
            self.elapsed += Duration::try_from(time.duration_since(start)).unwrap_or_default();
        }
    }

    /// Notes that all items read so far have been reported, and frees their output.
    pub fn mark_reported(&mut self) {
        let count = self.results.len();
        if count > self.reported && self.cursor.write_all_at(&count.to_le_bytes(), 0).is_ok() {
            self.reported = count;
            self.finished_output.start = free_output(&self.output, self.finished_output.clone());
        }
    }

    /// Returns whether the batch has a time slice whose end has not been read.
    pub fn may_release(&self) -> bool {
        self.plan.time_slice.is_some()
    }

    /// Lists the items whose exits have been read, and the next one. Empty if the log is not exact.
    pub(crate) fn list_log_ends(&self) -> impl Iterator<Item = ItemEnd> + '_ {
        let ends = self.log_ends.iter().copied().map(Some).chain([None]);
        self.plan.items.iter().filter(|_| self.plan.has_exact_log).map(|item| item.index).zip(ends)
    }

    /// Summarizes the records read so far.
    pub fn to_progress(&self) -> Progress {
        let select = |wanted: bool| {
            let results = self.plan.items.iter().zip(&self.results);
            results.filter(|(_, result)| **result == wanted).map(|(item, _)| item.index).collect()
        };
        let running = self.running_since.and(self.plan.items.get(self.results.len()));
        Progress {
            succeeded: select(true),
            failed: select(false),
            running: running.map(|item| item.index),
            released: self.released.clone(),
            elapsed: self.elapsed,
        }
    }

    /// Returns the next record if it is complete and valid. Clearing `line` consumes it.
    fn peek_record(&mut self) -> Option<Record> {
        if !self.line.ends_with(b"\n") {
            let limit = MAX_RECORD_BYTES - self.line.len() as u64;
            (&mut self.journal).take(limit).read_until(b'\n', &mut self.line).ok()?;
        }
        serde_json::from_slice(self.line.strip_suffix(b"\n")?).ok()
    }

    /// Adds the running item to `attempt`, and locates its output.
    fn describe_running(
        &self,
        mut attempt: Attempt,
        output_end: u64,
    ) -> Option<(Attempt, ItemOutput)> {
        let (item, started_at) = (self.plan.items.get(self.results.len())?, self.running_since?);
        let end = output_end.max(self.finished_output.end);
        let start = end.saturating_sub(self.plan.max_output_bytes).max(self.finished_output.end);
        let is_truncated = start > self.finished_output.end;
        (attempt.index, attempt.input) = (Some(item.index), item.input.clone());
        attempt.started_at = Some(started_at);
        attempt.finished_at = attempt.finished_at.max(started_at);
        attempt.output = if is_truncated { OutputState::Truncated } else { OutputState::Complete };
        if !self.results.is_empty() {
            (attempt.pull_started_at, attempt.pull_finished_at) = (None, None);
        }
        let file = Arc::clone(&self.output);
        Some((attempt, ItemOutput { file, range: start..end, is_truncated }))
    }
}

fn add_exit(identity: &Attempt, exit: &ItemExit) -> Attempt {
    let message = if exit.cause == ExitCause::TimedOut { TIMEOUT_MESSAGE } else { &exit.message };
    Attempt {
        finished_at: to_timestamp(exit.time),
        exit_code: Some(exit.code.into()),
        reason: exit.cause.to_reason(exit.code.into()).to_owned(),
        message: truncate(message, STATUS_TEXT_BYTES).to_owned(),
        failed: !exit.has_succeeded(),
        // It ended by itself, whatever happened to its container later.
        interrupted: false,
        cpu_microseconds: exit.cpu_microseconds.filter(|time| *time <= MAX_USAGE),
        peak_memory_bytes: exit.peak_memory_bytes.filter(|size| *size <= MAX_USAGE),
        files: exit.files.map(String::from),
        ..identity.clone()
    }
}

fn to_timestamp(nanoseconds: i64) -> Timestamp {
    Timestamp::from_nanosecond(nanoseconds.max(0).into()).unwrap_or_default()
}
