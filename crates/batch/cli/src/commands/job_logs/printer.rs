//! Writes the output of attempts: unchanged, with headers, with prefixes or as JSON.

use std::cell::Cell;

use futures::TryStreamExt;
use jiff::Timestamp;
use piecework_batch_api::{history::Attempt, items::Parameters};
use piecework_client::untyped::Failure;
use piecework_explain::text::neutralize;
use piecework_jobs::{
    limits::MAX_LOG_LINE_BYTES,
    output::{
        job_reader::AttemptSink,
        missing::describe_gap,
        stream::{Chunk, OutputStream},
    },
};
use piecework_logs::Stream;
use serde_json::json;

use crate::{options::LogsOptions, terminal::Terminal};

#[derive(Clone, Copy, PartialEq)]
enum Style {
    /// Outputs are concatenated byte for byte.
    Plain,
    Headers,
    Prefixes,
    /// Attempts must be written one at a time.
    Json,
}

/// The state that the writers of all attempts share.
pub struct Printer<'a> {
    terminal: &'a Terminal,
    style: Style,
    parameters: Parameters,
    /// The limit for each attempt.
    pub limit_bytes: Option<usize>,
    /// The number of writers so far.
    started: Cell<u64>,
    /// The number of the writer that printed last.
    last_writer: Cell<Option<u64>>,
    is_mid_line: Cell<bool>,
}

impl<'a> Printer<'a> {
    /// Chooses the style from `options` and the kind of stdout.
    pub fn new(terminal: &'a Terminal, options: &LogsOptions, parameters: Parameters) -> Self {
        let style = if options.job.output.is_some() {
            Style::Json
        } else if options.prefix || options.all_pods {
            Style::Prefixes
        } else if terminal.stdout_is_terminal && (options.job.is_set() || options.follow) {
            Style::Headers
        } else {
            Style::Plain
        };
        Printer {
            terminal,
            style,
            parameters,
            limit_bytes: options.limit_bytes.and_then(|n| n.try_into().ok()).filter(|n| *n > 0),
            started: Cell::default(),
            last_writer: Cell::default(),
            is_mid_line: Cell::default(),
        }
    }

    /// Returns `false` if the lines of stderr need a label or belong in the JSON.
    pub fn separates_streams(&self) -> bool {
        self.style == Style::Plain || (self.style == Style::Headers && !self.terminal.interactive)
    }

    fn start<'w>(&'w self, attempt: &'w Attempt) -> Result<AttemptWriter<'w>, Failure> {
        let number = self.started.replace(self.started.get() + 1);
        if self.style == Style::Json {
            let mut object = json!(attempt);
            if attempt.finished_at == Timestamp::default() {
                object["finishedAt"].take();
            }
            // Leave the object open, so that the text can be streamed into it.
            let mut fields = object.to_string();
            fields.pop();
            let separator = if number == 0 { "{\"items\":[" } else { "," };
            self.terminal.write(format!("{separator}\n{fields},\"text\":\"").as_bytes())?;
        }
        Ok(AttemptWriter {
            printer: self,
            attempt,
            number,
            pending: Vec::new(),
            remaining_bytes: self.limit_bytes.unwrap_or(usize::MAX),
        })
    }

    /// Reports a problem with an attempt's output on stderr.
    fn warn(&self, attempt: &Attempt, problem: &str) {
        let attempt = describe(attempt, &self.parameters);
        self.terminal.write_stderr_line(&format!("Warning: the output of {attempt} {problem}"));
    }
}

impl AttemptSink for Printer<'_> {
    async fn write(
        &self,
        attempt: &Attempt,
        mut output: OutputStream,
    ) -> Result<Option<Failure>, Failure> {
        let mut writer = self.start(attempt)?;
        loop {
            match output.try_next().await {
                Ok(Some(Chunk::Data(Stream::Stderr, text))) => self.terminal.write_stderr(&text),
                Ok(Some(Chunk::Data(Stream::Stdout, text))) => writer.write(&text)?,
                Ok(Some(Chunk::Gap(gap))) => self.warn(attempt, describe_gap(gap)),
                end => return writer.finish().map(|()| end.err()),
            }
        }
    }

    fn report_unreadable(&self, attempt: &Attempt, failure: &Failure) {
        self.warn(attempt, &format!("could not be read: {failure}"));
    }

    fn finish(&self) -> Result<(), Failure> {
        match self.style {
            Style::Json if self.started.get() == 0 => self.terminal.write_line("{\"items\":[]}"),
            Style::Json => self.terminal.write_line("\n]}"),
            Style::Headers | Style::Prefixes if self.is_mid_line.get() => {
                self.terminal.write(b"\n")
            }
            _ => Ok(()),
        }
    }
}

/// Writes one attempt's output in whole lines, so that concurrent attempts do not mix.
struct AttemptWriter<'a> {
    printer: &'a Printer<'a>,
    attempt: &'a Attempt,
    number: u64,
    /// The start of an unfinished line.
    pending: Vec<u8>,
    remaining_bytes: usize,
}

impl AttemptWriter<'_> {
    /// Prints the lines that `text` completes.
    fn write(&mut self, text: &[u8]) -> Result<(), Failure> {
        self.pending.extend_from_slice(text);
        let length = match self.pending.iter().rposition(|byte| *byte == b'\n') {
            Some(newline) => newline + 1,
            None if self.pending.len() < MAX_LOG_LINE_BYTES => return Ok(()),
            // Hold back an incomplete character.
            None => {
                let last = self.pending.utf8_chunks().last();
                self.pending.len() - last.map_or(0, |chunk| chunk.invalid().len())
            }
        };
        self.print_pending(length)
    }

    /// Prints an unfinished last line.
    fn finish(mut self) -> Result<(), Failure> {
        self.print_pending(self.pending.len())?;
        if self.printer.style == Style::Json {
            self.printer.terminal.write(b"\"}")?;
        }
        Ok(())
    }

    fn print_pending(&mut self, length: usize) -> Result<(), Failure> {
        let mut text = Vec::with_capacity(length);
        let label = self.format_label();
        for line in self.pending[..length].split_inclusive(|byte| *byte == b'\n') {
            if self.remaining_bytes > 0 {
                let line = &line[..line.len().min(self.remaining_bytes)];
                self.remaining_bytes -= line.len();
                self.append_line(&mut text, label.as_deref(), line);
            }
        }
        self.pending.drain(..length);
        if self.printer.style == Style::Json {
            let quoted = json!(String::from_utf8_lossy(&text)).to_string();
            return self.printer.terminal.write(&quoted.as_bytes()[1..quoted.len() - 1]);
        }
        self.printer.terminal.write(&text)
    }

    fn append_line(&self, text: &mut Vec<u8>, label: Option<&str>, line: &[u8]) {
        if let Some(label) = label {
            let has_switched =
                self.printer.last_writer.replace(Some(self.number)) != Some(self.number);
            let was_mid_line = self.printer.is_mid_line.replace(!line.ends_with(b"\n"));
            if has_switched && was_mid_line {
                text.push(b'\n');
            }
            if has_switched || (self.printer.style == Style::Prefixes && !was_mid_line) {
                text.extend_from_slice(label.as_bytes());
            }
        }
        text.extend_from_slice(line);
    }

    fn format_label(&self) -> Option<String> {
        let Attempt { index, pod, container, .. } = self.attempt;
        match (self.printer.style, index) {
            (Style::Plain | Style::Json, _) => None,
            (Style::Headers, _) => {
                Some(format!("==> {} <==\n", describe(self.attempt, &self.printer.parameters)))
            }
            (Style::Prefixes, Some(index)) => Some(format!("[{index} pod/{pod}/{container}] ")),
            (Style::Prefixes, None) => Some(format!("[pod/{pod}/{container}] ")),
        }
    }
}

/// Returns, for example, `pod/zip-7-x2x4f/main (index 7, a.csv, exit 1)`.
fn describe(attempt: &Attempt, parameters: &Parameters) -> String {
    let details = [
        attempt.index.map(|index| format!("index {index}")),
        attempt.input.as_deref().map(|input| parameters.describe(input)),
        (attempt.restart > 0).then(|| format!("restart {}", attempt.restart)),
        attempt.exit_code.map(|code| format!("exit {code}")),
    ];
    let details = details.into_iter().flatten().collect::<Vec<_>>().join(", ");
    let name = format!("pod/{}/{}", attempt.pod, attempt.container);
    neutralize(&if details.is_empty() { name } else { format!("{name} ({details})") })
}
