//! Writes the output of attempts: unchanged, with headers, with prefixes or as JSON.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use async_trait::async_trait;
use futures::StreamExt;
use jiff::Timestamp;
use parking_lot::Mutex;
use piecework_batch_api::{history::Attempt, items::Parameters};
use piecework_client::untyped::{Failure, format_warning};
use piecework_explain::text::neutralize;
use piecework_jobs::results::{
    output::{LineBuffer, reader::OutputSink},
    source::{Chunk, Output},
};
use piecework_logs::Stream;
use serde_json::json;

use crate::{options::LogsOptions, terminal::Terminal};

#[derive(Clone, Copy, PartialEq)]
enum Style {
    /// Nothing is added, except that each attempt starts on a new line.
    Plain,
    Headers,
    Prefixes,
    /// Attempts must be written one at a time.
    Json,
}

/// The state that the writers of all attempts share.
pub struct Printer {
    terminal: Terminal,
    style: Style,
    /// The limit for each attempt.
    pub limit_bytes: Option<usize>,
    /// The number of writers so far.
    started: AtomicU64,
    has_output: AtomicBool,
    last_line: Mutex<LastLine>,
    /// The number of the writer whose line on stderr lacks its newline.
    open_error_line: Mutex<Option<u64>>,
}

#[derive(Default)]
struct LastLine {
    /// The number of the writer that printed it.
    writer: Option<u64>,
    /// Whether its newline is still to come.
    is_open: bool,
}

impl Printer {
    /// Chooses the style from `options` and the kind of stdout.
    pub fn new(terminal: &Terminal, options: &LogsOptions) -> Self {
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
            terminal: terminal.clone(),
            style,
            limit_bytes: options.limit_bytes.and_then(|n| n.try_into().ok()).filter(|n| *n > 0),
            started: AtomicU64::default(),
            has_output: AtomicBool::default(),
            last_line: Mutex::default(),
            open_error_line: Mutex::default(),
        }
    }

    /// Returns `false` if the lines of stderr need a label or belong in the JSON.
    pub fn separates_streams(&self) -> bool {
        self.style == Style::Plain || (self.style == Style::Headers && !self.terminal.interactive)
    }

    fn start(
        &self,
        attempt: &Attempt,
        parameters: &Parameters,
    ) -> Result<AttemptWriter<'_>, Failure> {
        let number = self.started.fetch_add(1, Relaxed);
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
            label: format_label(self.style, attempt, parameters),
            number,
            lines: LineBuffer::default(),
            pending: Vec::new(),
            remaining_bytes: self.limit_bytes.unwrap_or(usize::MAX),
        })
    }

    /// Returns `true` if no attempt has been printed.
    pub fn is_empty(&self) -> bool {
        self.started.load(Relaxed) == 0
    }

    /// Returns `true` if any attempt has had output.
    pub fn has_output(&self) -> bool {
        self.has_output.load(Relaxed)
    }

    /// Ends the output.
    pub fn finish(&self) -> Result<(), Failure> {
        match self.style {
            Style::Json if self.is_empty() => self.terminal.write_line("{\"items\":[]}"),
            Style::Json => self.terminal.write_line("\n]}"),
            Style::Headers | Style::Prefixes if self.last_line.lock().is_open => {
                self.terminal.write(b"\n")
            }
            _ => Ok(()),
        }
    }
}

#[async_trait]
impl OutputSink for Printer {
    async fn write(
        &self,
        attempt: &Attempt,
        parameters: &Parameters,
        mut output: Output,
    ) -> Result<(), Failure> {
        let mut writer = self.start(attempt, parameters)?;
        while let Some(chunk) = output.next().await {
            if matches!(&chunk, Chunk::Data(_, text) if !text.is_empty()) {
                self.has_output.store(true, Relaxed);
            }
            match chunk {
                Chunk::Data(_, text) if text.is_empty() => {}
                Chunk::Data(Stream::Stderr, text) => {
                    let own = (!text.ends_with(b"\n")).then_some(writer.number);
                    let last = std::mem::replace(&mut *self.open_error_line.lock(), own);
                    if last.is_some_and(|number| number != writer.number) {
                        self.terminal.write_stderr(b"\n");
                    }
                    self.terminal.write_stderr(&text);
                }
                Chunk::Data(Stream::Stdout, text) => writer.write(&text)?,
                // This marks a place in the log, so unlike other warnings it may repeat.
                Chunk::Gap(gap) => {
                    let subject = describe(attempt, parameters);
                    let line =
                        format_warning(format!("the output of {subject} {}\n", gap.describe()));
                    self.terminal.write_stderr(line.as_bytes());
                }
            }
        }
        writer.finish()
    }
}

/// Writes one attempt's output in whole lines, so that concurrent attempts do not mix.
struct AttemptWriter<'a> {
    printer: &'a Printer,
    label: Option<String>,
    number: u64,
    lines: LineBuffer,
    /// The start of a character, which JSON cannot encode alone.
    pending: Vec<u8>,
    remaining_bytes: usize,
}

impl AttemptWriter<'_> {
    /// Prints the lines that `text` completes.
    fn write(&mut self, text: &[u8]) -> Result<(), Failure> {
        let pieces = self.lines.push(text);
        self.print(pieces)
    }

    /// Prints an unfinished last line.
    fn finish(mut self) -> Result<(), Failure> {
        let pieces = self.lines.drain();
        self.print(pieces)?;
        let printer = self.printer;
        self.print_pending(self.pending.len(), &mut printer.last_line.lock())?;
        if printer.style == Style::Json {
            printer.terminal.write(b"\"}")?;
        }
        Ok(())
    }

    fn print(
        &mut self,
        pieces: impl Iterator<Item = Result<Vec<u8>, Failure>>,
    ) -> Result<(), Failure> {
        let printer = self.printer;
        // The lock keeps another attempt from writing within a line.
        let mut last_line = printer.last_line.lock();
        for piece in pieces {
            self.pending.extend(piece?);
            let chunks = (printer.style == Style::Json).then(|| self.pending.utf8_chunks());
            let incomplete = chunks.and_then(Iterator::last).map_or(0, |last| last.invalid().len());
            self.print_pending(self.pending.len() - incomplete, &mut last_line)?;
        }
        Ok(())
    }

    fn print_pending(&mut self, length: usize, last_line: &mut LastLine) -> Result<(), Failure> {
        let mut text = Vec::with_capacity(length);
        for line in self.pending[..length].split_inclusive(|byte| *byte == b'\n') {
            if self.remaining_bytes > 0 {
                let line = &line[..line.len().min(self.remaining_bytes)];
                self.remaining_bytes -= line.len();
                self.append_line(&mut text, line, last_line);
            }
        }
        self.pending.drain(..length);
        if self.printer.style == Style::Json {
            let quoted = json!(String::from_utf8_lossy(&text)).to_string();
            return self.printer.terminal.write(&quoted.as_bytes()[1..quoted.len() - 1]);
        }
        self.printer.terminal.write(&text)
    }

    fn append_line(&self, text: &mut Vec<u8>, line: &[u8], last: &mut LastLine) {
        let style = self.printer.style;
        let has_switched = last.writer != Some(self.number);
        if has_switched && last.is_open && style != Style::Json {
            text.push(b'\n');
        }
        if let Some(label) = &self.label
            && (has_switched || (style == Style::Prefixes && !last.is_open))
        {
            text.extend_from_slice(label.as_bytes());
        }
        *last = LastLine { writer: Some(self.number), is_open: !line.ends_with(b"\n") };
        text.extend_from_slice(line);
    }
}

fn format_label(style: Style, attempt: &Attempt, parameters: &Parameters) -> Option<String> {
    let Attempt { index, pod, container, .. } = attempt;
    match (style, index) {
        (Style::Plain | Style::Json, _) => None,
        (Style::Headers, _) => Some(format!("==> {} <==\n", describe(attempt, parameters))),
        (Style::Prefixes, Some(index)) => Some(format!("[{index} pod/{pod}/{container}] ")),
        (Style::Prefixes, None) => Some(format!("[pod/{pod}/{container}] ")),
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
