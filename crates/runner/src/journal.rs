//! The files through which the runner reports to the agent.
//!
//! [`JOURNAL_FILE`] has one [`Record`] per line, in JSON: a start and then an exit for each item,
//! in the plan's order. [`OUTPUT_FILE`] has the output of all items in the CRI log format. Both
//! only grow, so a restarted agent can read them again. Space is freed by punching holes.

use std::{
    fs::File,
    io,
    ops::Range,
    os::{fd::AsFd, unix::fs::FileExt},
    path::{Path, PathBuf},
};

use jiff::Timestamp;
use nix::sys::{
    signal::{SigSet, Signal},
    signalfd::SignalFd,
};
use piecework_content::Digest;
use piecework_logs::{RecordEncoder, Stream, StreamOffsets};
use piecework_runtime::{HostProcess, full_disk};
use rustix::{
    fs::{FallocateFlags, fallocate},
    time::{ClockId, clock_gettime},
};
use serde::{Deserialize, Serialize};

/// The name of the file of [`Record`]s.
pub const JOURNAL_FILE: &str = "journal";
/// The name of the file of log records.
pub const OUTPUT_FILE: &str = "output";
/// The longest [`ItemExit::message`], in characters.
pub const MAX_MESSAGE_LENGTH: usize = 4096;
/// The longest line of the journal, which allows for a message of JSON escapes.
pub const MAX_RECORD_BYTES: u64 = 32 << 10;
/// The message of an item that has exceeded its timeout.
pub const TIMEOUT_MESSAGE: &str = "The item was active longer than the specified deadline";
/// Starts a termination message that the runner has written.
const CAUSE_HEADER: &str = "piecework.dev/exit-cause: ";
/// Output that is no longer needed is freed once it reaches this many bytes.
const MIN_FREED_BYTES: u64 = 1 << 20;
/// The hole that follows lost output. The agent looks for holes only in long output.
const LOSS_HOLE_BYTES: u64 = 4 << 20;

/// A line of the journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    /// The next item starts, at this many nanoseconds since the Unix epoch.
    Start(i64),
    Exit(ItemExit),
    /// The running item is the last one, so other Pods can take the rest.
    Release,
}

/// The result of an item.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ItemExit {
    /// Nanoseconds since the Unix epoch.
    pub time: i64,
    pub cause: ExitCause,
    /// 128+n if it was killed by signal n.
    pub code: u8,
    /// The termination message or the start error.
    pub message: String,
    pub cpu_microseconds: Option<u64>,
    /// The most memory that the item's processes needed at one time.
    pub peak_memory_bytes: Option<u64>,
    /// The offset at which this item's output ends and that of the next one starts.
    pub output_end: u64,
    /// The same place in the container's own output.
    pub log_end: StreamOffsets,
    /// Whether some output could not be written.
    pub is_output_lost: bool,
    /// The root of its collected files, which have been stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<Digest>,
}

impl ItemExit {
    /// Adds an incident. If the item has already failed, that remains the cause.
    pub(crate) fn add(&mut self, incident: &Incident) {
        if self.has_succeeded() {
            (self.cause, self.code) = (incident.cause, incident.fails_item.into());
        }
        self.append_message(&incident.message);
    }

    pub(crate) fn append_message(&mut self, text: &str) {
        if !self.message.is_empty() && !text.is_empty() {
            self.message.push('\n');
        }
        self.message.push_str(text);
    }

    /// Returns whether the item exited with 0 in time.
    pub fn has_succeeded(&self) -> bool {
        self.cause.is_own_exit() && self.code == 0
    }
}

/// Work that was cut short or misplaced, which an item's own exit code does not show.
pub(crate) struct Incident {
    pub cause: ExitCause,
    pub message: String,
    pub fails_item: bool,
}

/// Why an item ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExitCause {
    #[default]
    Exited,
    TimedOut,
    StartError,
    /// Like `StartError`, for a command whose program is missing or not executable.
    ProgramNotFound,
    /// It exited with 0, but processes that it had started were killed.
    ChildrenKilled,
    /// It exited with 0, but left files in a place that does not outlive it.
    StrayFiles,
    /// It exited with 0, but wrote no file that matches one of the patterns to collect.
    FilesMissing,
    /// It exited with 0, but some of the files to collect could not be stored.
    FilesNotStored,
    /// The node's disk had no space for the journal or for the container's files.
    DiskFull,
    /// The runner could not continue for another reason.
    RunnerFailed,
}

impl ExitCause {
    /// Returns whether the program ran and ended before its timeout.
    pub fn is_own_exit(self) -> bool {
        matches!(
            self,
            Self::Exited
                | Self::ChildrenKilled
                | Self::StrayFiles
                | Self::FilesMissing
                | Self::FilesNotStored
        )
    }

    /// Returns the reason for a container's status or an attempt.
    pub fn to_reason(self, exit_code: i32) -> &'static str {
        match self {
            Self::Exited if exit_code == 0 => "Completed",
            Self::Exited => "Error",
            Self::TimedOut => "DeadlineExceeded",
            Self::StartError => "StartError",
            Self::ProgramNotFound => "ProgramNotFound",
            Self::ChildrenKilled => "ChildrenKilled",
            Self::StrayFiles => "StrayFiles",
            Self::FilesMissing => "FilesMissing",
            Self::FilesNotStored => "FilesNotStored",
            Self::DiskFull => "DiskFull",
            Self::RunnerFailed => "RunnerFailed",
        }
    }

    /// Builds the termination message through which an item without a journal reports this cause.
    pub fn encode(self, message: &str) -> String {
        // The runtime keeps the last 4,096 bytes, and a character has up to four.
        let message: String = message.chars().take(1000).collect();
        format!("{CAUSE_HEADER}{}\n{message}", serde_json::json!(self))
    }

    /// Reverses [`Self::encode`]. Any other message is the program's own.
    pub fn decode(text: &str) -> (Self, &str) {
        let parse = || {
            let (cause, message) = text.strip_prefix(CAUSE_HEADER)?.split_once('\n')?;
            Some((serde_json::from_str(cause).ok()?, message))
        };
        parse().unwrap_or((Self::Exited, text))
    }
}

/// Frees a range of the output file if it is large enough, and returns the offset of the first byte
/// that remains. On a filesystem without holes, the space is freed only with the Pod.
pub fn free_output(file: &File, range: Range<u64>) -> u64 {
    let length = range.end.saturating_sub(range.start);
    if length < MIN_FREED_BYTES {
        return range.start;
    }
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    let _ = fallocate(file, flags, range.start, length);
    range.end
}

/// Writes both files. It buffers nothing, because the container may be killed at any time.
pub struct JournalWriter {
    journal: File,
    /// The allocated space after the journal's last record.
    reserved: Range<u64>,
    output: File,
    encoder: RecordEncoder,
    /// The stored output of the current item.
    stored: Range<u64>,
    /// The output of all items so far, stored or not.
    log_end: StreamOffsets,
    is_output_lost: bool,
    /// The last error in writing the current item's output, even if a repetition succeeded.
    write_error: Option<io::ErrorKind>,
    max_output_bytes: u64,
}

impl JournalWriter {
    /// Opens the empty files that `locate` finds. See [`crate::plan::Plan::max_output_bytes`].
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be opened.
    pub fn open(locate: impl Fn(&str) -> PathBuf, max_output_bytes: u64) -> io::Result<Self> {
        let open = |name| {
            let path = locate(name);
            File::options().write(true).open(&path).map_err(crate::add_path(&path))
        };
        let (journal, output) = (open(JOURNAL_FILE)?, open(OUTPUT_FILE)?);
        Ok(JournalWriter {
            journal,
            reserved: 0..0,
            output,
            encoder: RecordEncoder::default(),
            stored: 0..0,
            log_end: [0; 2],
            is_output_lost: false,
            write_error: None,
            max_output_bytes,
        })
    }

    /// Records that the next item is about to start.
    ///
    /// # Errors
    ///
    /// Fails if the journal cannot be written.
    pub fn record_start(&mut self) -> io::Result<()> {
        if self.is_output_lost {
            self.output.set_len(self.stored.end)?;
        }
        (self.stored.start, self.is_output_lost) = (self.stored.end, false);
        self.write_error = None;
        self.reserve_records()?;
        self.append(&Record::Start(read_wall_clock()))
    }

    /// Records output of the current item. A write error is reported with its exit.
    pub fn record_output(&mut self, stream: Stream, bytes: &[u8]) {
        self.log_end[stream as usize] += bytes.len() as u64;
        if self.is_output_lost || bytes.is_empty() {
            return;
        }
        let now = Timestamp::from_nanosecond(read_wall_clock().into()).unwrap_or_default();
        let mut records = Vec::with_capacity(2 * bytes.len());
        self.encoder.encode(now, stream, bytes, &mut records);
        let write = || {
            self.output
                .write_all_at(&records, self.stored.end)
                .inspect_err(|error| self.write_error = Some(error.kind()))
        };
        match full_disk::retry(write, pause_unless_stopping) {
            Ok(()) => self.stored.end += records.len() as u64,
            Err(_) => {
                self.is_output_lost = true;
                // A hole needs no space, and shows the loss even if no exit gets recorded.
                let _ =
                    self.output.set_len(self.stored.end + records.len() as u64 + LOSS_HOLE_BYTES);
            }
        }
        let excess = self.stored.start..self.stored.end.saturating_sub(self.max_output_bytes);
        self.stored.start = free_output(&self.output, excess);
    }

    /// Checks that the disk has not spoiled the current item's result.
    ///
    /// # Errors
    ///
    /// Fails if output was lost, or if the item timed out after waiting for space.
    pub(crate) fn check_output(&self, exit: &ItemExit) -> io::Result<()> {
        match self.write_error {
            Some(kind) if self.is_output_lost || exit.cause == ExitCause::TimedOut => {
                Err(io::Error::new(kind, format!("its output could not be written: {kind}")))
            }
            _ => Ok(()),
        }
    }

    /// Records the current item's result, after filling in its time and output.
    ///
    /// # Errors
    ///
    /// Fails if the journal cannot be written.
    pub fn record_exit(&mut self, exit: ItemExit) -> io::Result<()> {
        self.append(&Record::Exit(ItemExit {
            time: read_wall_clock(),
            message: exit.message.chars().take(MAX_MESSAGE_LENGTH).collect(),
            output_end: self.stored.end,
            log_end: self.log_end,
            is_output_lost: self.is_output_lost,
            ..exit
        }))
    }

    /// Records that no item will start after the current one.
    ///
    /// # Errors
    ///
    /// Fails if the journal cannot be written.
    pub fn record_release(&mut self) -> io::Result<()> {
        self.append(&Record::Release)
    }

    /// Allocates space for an item's records, so that a full disk cannot lose its result.
    fn reserve_records(&mut self) -> io::Result<()> {
        let (start, length) = (self.reserved.start, 2 * MAX_RECORD_BYTES);
        if start + MAX_RECORD_BYTES < self.reserved.end {
            return Ok(());
        }
        self.reserved.end = start + length;
        let allocate = || {
            fallocate(&self.journal, FallocateFlags::KEEP_SIZE, start, length)
                .map_err(io::Error::from)
        };
        match full_disk::retry(allocate, pause_unless_stopping) {
            Err(error) if full_disk::is_out_of_space(&error) => Err(error),
            // Not every filesystem can allocate in advance.
            _ => Ok(()),
        }
    }

    fn append(&mut self, record: &Record) -> io::Result<()> {
        let mut line = serde_json::to_vec(record)?;
        line.push(b'\n');
        let write = || self.journal.write_all_at(&line, self.reserved.start);
        full_disk::retry(write, pause_unless_stopping)
            .map_err(crate::add_path(Path::new(JOURNAL_FILE)))?;
        self.reserved.start += line.len() as u64;
        Ok(())
    }
}

/// Pauses between writes to a full disk. Returns `false` if a stop signal is pending, and leaves
/// that to the supervisor.
fn pause_unless_stopping() -> bool {
    let signals = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, HostProcess::ORPHANED_SIGNAL];
    SignalFd::new(&SigSet::from_iter(signals))
        .is_ok_and(|pending| full_disk::pause(Some(pending.as_fd())))
}

/// Returns the nanoseconds since the Unix epoch.
fn read_wall_clock() -> i64 {
    let now = clock_gettime(ClockId::Realtime);
    now.tv_sec * 1_000_000_000 + now.tv_nsec
}
