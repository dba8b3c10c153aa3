//! The result of [`explain`](crate::explain) and its text form.

use std::fmt;

use jiff::Timestamp;
use serde::Serialize;

use crate::{
    JobState,
    text::{count, format_suggestions, neutralize},
};

/// Failure groups in the text form. The serialized form has all of them.
const MAX_PRINTED_GROUPS: usize = 5;
/// Reasons that are named after fields, which the user of a command has never seen.
const FIELD_REASONS: [&str; 3] =
    ["BackoffLimitExceeded", "FailedIndexes", "MaxFailedIndexesExceeded"];

/// What a Job is doing or how it ended, why, and what to do next.
///
/// `Display` renders a few lines, each ending in a newline, that are safe to print on a terminal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "ts-rs", derive(ts_rs::TS), ts(optional_fields))]
pub struct Explanation {
    pub name: String,
    pub namespace: String,
    /// Whether the text form avoids the terms of the API.
    #[serde(skip)]
    #[cfg_attr(feature = "ts-rs", ts(skip))]
    pub is_command: bool,
    pub state: JobState,
    /// The Job's counters, such as `197 of 200 succeeded, 3 failed`.
    pub summary: String,
    pub causes: Vec<StateReason>,
    /// Largest first.
    pub failures: Vec<FailureSummary>,
    /// When the next Pod or container is expected to start after a back-off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_retry: Option<Timestamp>,
    /// Deadlines, reruns, and information that was dropped or could not be read.
    pub notes: Vec<String>,
    /// Shell commands that help.
    pub commands: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rerun: Option<RerunHint>,
}

/// The options of the suggested `piecework rerun`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "ts-rs", derive(ts_rs::TS))]
pub struct RerunHint {
    pub cpus: Option<String>,
    pub memory: Option<String>,
    pub timeout: Option<String>,
}

/// One reason for a Job's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "ts-rs", derive(ts_rs::TS))]
pub struct StateReason {
    /// A CamelCase identifier, such as `Unschedulable`.
    pub reason: String,
    pub message: String,
    /// The end of the log of the container that `message` names.
    #[serde(rename = "lastLines", skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "ts-rs", ts(skip))]
    pub last_lines: Vec<String>,
}

impl StateReason {
    pub(crate) fn new(reason: &str, message: impl Into<String>) -> Self {
        Self { reason: reason.to_owned(), message: message.into(), last_lines: Vec::new() }
    }
}

/// Failed attempts with the same cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "ts-rs", derive(ts_rs::TS), ts(optional_fields))]
pub struct FailureSummary {
    pub reason: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// The counts, reason and items as one sentence. Long items follow on lines of their own.
    pub message: String,
    pub attempts: u64,
    /// The number of distinct items, or 0 unless the Job is Indexed.
    pub item_count: u64,
    /// The items with the lowest indexes.
    pub items: Vec<FailedItem>,
    /// The Pod that wrote `last_lines`.
    pub pod: String,
    pub last_lines: Vec<String>,
}

/// A work item that failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "ts-rs", derive(ts_rs::TS), ts(optional_fields))]
pub struct FailedItem {
    pub index: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub input: Option<String>,
}

impl Explanation {
    /// Adds a cause, unless there is already one with this reason.
    pub(crate) fn add_cause(&mut self, reason: &str, message: impl Into<String>) {
        if self.causes.iter().all(|cause| cause.reason != reason) {
            self.causes.push(StateReason::new(reason, message));
        }
    }

    pub(crate) fn suggest(&mut self, command: String) {
        if !self.commands.contains(&command) {
            self.commands.push(command);
        }
    }
}

impl fmt::Display for Explanation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match self.state {
            JobState::Suspended => "is suspended",
            JobState::Waiting => "is waiting",
            JobState::Running => "is running",
            JobState::Complete => "is complete",
            JobState::Failed => "failed",
            JobState::Cancelled => "was cancelled",
            JobState::Interrupted => "was interrupted",
        };
        let kind = if self.is_command { "job" } else { "job.batch" };
        let mut lines = vec![format!("{kind}/{} {state}: {}", self.name, self.summary)];
        for StateReason { reason, message, last_lines } in &self.causes {
            lines.push(match self.is_command && FIELD_REASONS.contains(&reason.as_str()) {
                true => format!("  {message}"),
                false => format!("  {reason}: {message}"),
            });
            lines.extend(last_lines.iter().map(|line| format!("    | {line}")));
        }
        for failure in self.failures.iter().take(MAX_PRINTED_GROUPS) {
            lines.extend(failure.message.lines().map(|line| format!("  {line}")));
            lines.extend(failure.last_lines.iter().map(|line| format!("    | {line}")));
        }
        if let omitted @ 1.. = self.failures.len().saturating_sub(MAX_PRINTED_GROUPS) {
            let rest = self.failures[MAX_PRINTED_GROUPS..].iter().map(|failure| failure.attempts);
            let attempts = count(rest.sum(), "failed attempt");
            lines.push(format!("  and {attempts} with {}", count(omitted as u64, "other cause")));
        }
        write_lines(formatter, lines, &self.notes, &self.commands)
    }
}

/// Writes `lines`, the notes and the commands, without control characters.
pub(crate) fn write_lines(
    formatter: &mut fmt::Formatter<'_>,
    mut lines: Vec<String>,
    notes: &[String],
    commands: &[String],
) -> fmt::Result {
    lines.extend(notes.iter().map(|note| format!("  {note}")));
    lines.extend(format_suggestions(commands));
    lines.iter().try_for_each(|line| writeln!(formatter, "{}", neutralize(line)))
}
