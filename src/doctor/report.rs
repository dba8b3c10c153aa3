//! The results of the checks, as text and as JSON.

use std::fmt;

use piecework_cli::output::style::{HEADER, find_state_style};
use serde::Serialize;

/// The outcome of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    Ok,
    /// Jobs run, but a feature is missing.
    Warning,
    /// Containers or `--host` commands cannot run.
    Failure,
    /// The check does not apply, or depends on one that failed.
    Skipped,
}

/// What a check found.
#[derive(Debug, Serialize)]
pub struct Finding {
    pub status: Status,
    pub message: String,
    /// Shell commands, to be run in order.
    pub fix: Vec<String>,
}

impl Finding {
    pub(super) fn ok(message: impl Into<String>) -> Self {
        Self { status: Status::Ok, message: message.into(), fix: Vec::new() }
    }

    pub(super) fn skipped(message: impl Into<String>) -> Self {
        Self { status: Status::Skipped, ..Self::ok(message) }
    }

    pub(super) fn warning(message: impl Into<String>, fix: impl Into<Vec<String>>) -> Self {
        Self { status: Status::Warning, message: message.into(), fix: fix.into() }
    }

    pub(super) fn failure(message: impl Into<String>, fix: impl Into<Vec<String>>) -> Self {
        Self { status: Status::Failure, message: message.into(), fix: fix.into() }
    }
}

/// A finding with the stable name of its check.
#[derive(Debug, Serialize)]
pub struct CheckResult {
    pub name: &'static str,
    #[serde(flatten)]
    pub finding: Finding,
}

/// The results of all checks.
#[derive(Debug, Serialize)]
pub struct Report {
    /// Whether no check failed.
    pub ok: bool,
    /// Whether `--host` commands can run.
    pub host: bool,
    /// Whether containers can run.
    pub containers: bool,
    pub checks: Vec<CheckResult>,
}

/// A width, as in `{report:80}`, wraps the messages. Commands stay whole, so that they can be copied.
impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self.checks.iter().map(|check| check.name.len()).max().unwrap_or(0);
        let indent = " ".repeat("warning".len() + width + 4);
        let columns = out.width().unwrap_or(usize::MAX).saturating_sub(indent.len());
        let room = textwrap::Options::new(columns)
            .break_words(false)
            .word_splitter(textwrap::WordSplitter::NoHyphenation);
        for CheckResult { name, finding } in &self.checks {
            let label = format!("{:?}", finding.status).to_lowercase();
            let color = find_state_style(&label).unwrap_or_default();
            let message = textwrap::wrap(&finding.message, &room).join(&format!("\n{indent}"));
            writeln!(out, "{:7}  {name:width$}  {message}", color.apply_to(label))?;
        }
        for check in self.checks.iter().filter(|check| !check.finding.fix.is_empty()) {
            writeln!(out, "\nTo fix {}:", HEADER.apply_to(check.name))?;
            check.finding.fix.iter().try_for_each(|command| writeln!(out, "  {command}"))?;
        }
        let has_warnings = self.checks.iter().any(|check| check.finding.status == Status::Warning);
        let containers = match (self.containers, has_warnings) {
            (false, _) => "cannot run here until the failures are fixed",
            (true, true) => "can run here, with the limitations above",
            (true, false) => "can run here",
        };
        let host = if self.host { "can" } else { "cannot" };
        writeln!(out, "\nCommands with --host {host} run here.\nContainers {containers}.")
    }
}
