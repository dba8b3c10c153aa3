//! How an item ended.

use piecework_content::Digest;
use piecework_logs::Checksum;
use serde::{Deserialize, Serialize};

/// The longest [`ItemExit::message`], in characters.
pub const MAX_MESSAGE_LENGTH: usize = 4096;

/// The message of an item that has exceeded its timeout.
pub const TIMEOUT_MESSAGE: &str = "The item was active longer than the specified deadline";
/// Starts a termination message that the runner has written.
const CAUSE_HEADER: &str = "piecework.dev/exit-cause: ";

/// The result of an item.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ItemExit {
    pub cause: ExitCause,
    /// 128+n if it was killed by signal n.
    pub code: u8,
    /// The termination message or the start error.
    pub message: String,
    pub cpu_microseconds: Option<u64>,
    /// The most memory that the item's processes needed at one time.
    pub peak_memory_bytes: Option<u64>,
    /// The checksum of all its output.
    pub checksum: Checksum,
    /// The root of its collected files, which have been stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<Digest>,
    /// See [`piecework_snapshot::named_files`].
    #[serde(skip_serializing_if = "String::is_empty")]
    pub named_files: String,
}

impl ItemExit {
    /// Describes an error that has ended the runner.
    pub(crate) fn from_error(error: &std::io::Error) -> Self {
        let cause = match piecework_runtime::full_disk::is_out_of_space(error) {
            true => ExitCause::DiskFull,
            false => ExitCause::RunnerFailed,
        };
        Self { cause, code: 1, message: error.to_string(), ..Self::default() }
    }

    /// Adds an incident. If the item has already failed, that remains the cause. The first line of
    /// the message explains the cause.
    pub(crate) fn add(&mut self, incident: &Incident) {
        let mut rest = incident.message.clone();
        if self.has_succeeded() {
            self.cause = incident.cause;
            self.code = incident.fails_item.into();
            std::mem::swap(&mut self.message, &mut rest);
        }
        self.append_message(&rest);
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

/// A problem that the item's exit code does not show, such as a killed background process or a file
/// that was written to the wrong directory.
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
    /// The runner of a command was told to stop, so the item's exit code is no result.
    Stopped,
    /// The kernel killed it in a memory cgroup that it shares with other Pods.
    OutOfMemory,
    TimedOut,
    /// It was cancelled while it ran.
    Cancelled,
    /// It was cancelled before it started.
    Skipped,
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
    /// It was killed for writing more than the node keeps.
    OutputTooLarge,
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
                | Self::Stopped
                | Self::OutOfMemory
                | Self::ChildrenKilled
                | Self::StrayFiles
                | Self::FilesMissing
                | Self::FilesNotStored
        )
    }

    /// Returns whether the item was cancelled, which is not a failure of its own.
    pub fn is_cancellation(self) -> bool {
        matches!(self, Self::Cancelled | Self::Skipped)
    }

    /// Returns the reason for a container's status or an attempt.
    pub fn to_reason(self, exit_code: i32) -> &'static str {
        match self {
            Self::Exited | Self::Stopped if exit_code == 0 => "Completed",
            Self::Exited | Self::Stopped => "Error",
            Self::OutOfMemory => "OOMKilled",
            Self::TimedOut => "DeadlineExceeded",
            Self::Cancelled | Self::Skipped => "Cancelled",
            Self::StartError => "StartError",
            Self::ProgramNotFound => "ProgramNotFound",
            Self::ChildrenKilled => "ChildrenKilled",
            Self::StrayFiles => piecework_snapshot::uncollected::STRAY_FILES_REASON,
            Self::FilesMissing => "FilesMissing",
            Self::FilesNotStored => "FilesNotStored",
            Self::OutputTooLarge => "OutputTooLarge",
            Self::DiskFull => "DiskFull",
            Self::RunnerFailed => "RunnerFailed",
        }
    }

    /// Builds the termination message that gives the container's status this cause.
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
