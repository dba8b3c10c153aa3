//! Prints results as CSV or JSON, with one row for each item.

use std::io::{self, Read, Seek, SeekFrom, Write};

use base64::{Engine, prelude::BASE64_STANDARD};
use clap::ValueEnum;
use piecework_api::items::{Parameters, raw_bytes};
use piecework_client::untyped::Failure;
use piecework_jobs::{output::list_spool_directories, results::ItemResult};
use rustix::fs::{Access, access};
use serde_json::{Value, json};
use tempfile::SpooledTempFile;

use crate::terminal::Terminal;

/// Bytes of output in memory. A multiple of 3, so that Base64 pads only the last block.
const BLOCK_BYTES: usize = 3 << 18;
/// The parameters follow the first column.
const COLUMNS: [&str; 10] = [
    "index",
    "outcome",
    "exit_code",
    "attempts",
    "node",
    "seconds",
    "cpu_seconds",
    "peak_memory_bytes",
    "output_encoding",
    "output",
];

/// The formats of `results -o` and `usage -o`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum TableFormat {
    Csv,
    Json,
}

/// A table whose header has been printed.
pub(super) struct ResultTable<'a> {
    terminal: &'a Terminal,
    format: TableFormat,
    parameters: Parameters,
    columns: Vec<String>,
    has_rows: bool,
    /// The output of the next row. Its encoding is known only at its end.
    output: SpooledTempFile,
}

impl<'a> ResultTable<'a> {
    pub fn start(
        terminal: &'a Terminal,
        format: TableFormat,
        parameters: Parameters,
    ) -> Result<Self, Failure> {
        let columns = name_columns(parameters.names());
        match format {
            TableFormat::Csv => terminal.write_line(&format_record(&columns)?)?,
            TableFormat::Json => terminal.write(b"[")?,
        }
        let output = create_buffer();
        Ok(Self { terminal, format, parameters, columns, has_rows: false, output })
    }

    /// Appends to the output of the next row.
    pub fn add_output(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.output.write_all(bytes).map_err(describe_buffer_error)
    }

    /// Prints a row, with the added output if that `is_whole`.
    pub fn print_row(
        &mut self,
        item: &ItemResult,
        input: Option<&str>,
        is_whole: bool,
    ) -> Result<(), Failure> {
        let mut output = std::mem::replace(&mut self.output, create_buffer());
        let is_text = is_whole && contains_only_text(&mut output)?;
        let mut cells = self.build_cells(item, input);
        cells.push(json!(is_whole.then_some(if is_text { "utf-8" } else { "base64" })));
        let (start, null, end) = match self.format {
            TableFormat::Csv => {
                let cells = Vec::from_iter(cells.into_iter().map(|cell| match cell {
                    Value::Null => String::new(),
                    Value::String(text) => text,
                    number => number.to_string(),
                }));
                (format_record(&cells)? + ",", "", "\n")
            }
            TableFormat::Json => {
                let fields = self.columns.iter().zip(cells);
                let fields = fields.map(|(name, cell)| format!("{}:{cell}", json!(name)));
                let fields = Vec::from_iter(fields).join(",");
                let separator = if self.has_rows { "," } else { "" };
                (format!("{separator}\n{{{fields},\"output\":"), "null", "}")
            }
        };
        self.has_rows = true;
        if !is_whole {
            return self.terminal.write(format!("{start}{null}{end}").as_bytes());
        }
        let mut needs_quotes = self.format == TableFormat::Json;
        if self.format == TableFormat::Csv && is_text {
            remove_final_newline(&mut output).map_err(describe_buffer_error)?;
            visit_blocks(&mut output, false, |block| {
                needs_quotes |= block.iter().any(|byte| b"\",\r\n".contains(byte));
                Ok(())
            })?;
        }
        // The libraries need a whole field in memory, so this one is quoted block by block.
        let quote = if needs_quotes { "\"" } else { "" };
        self.terminal.write(format!("{start}{quote}").as_bytes())?;
        visit_blocks(&mut output, is_text, |block| {
            let escaped = match self.format {
                _ if !is_text => BASE64_STANDARD.encode(block),
                TableFormat::Csv => String::from_utf8_lossy(block).replace('"', "\"\""),
                TableFormat::Json => {
                    let quoted = json!(String::from_utf8_lossy(block)).to_string();
                    quoted[1..quoted.len() - 1].to_owned()
                }
            };
            self.terminal.write(escaped.as_bytes())
        })?;
        self.terminal.write(format!("{quote}{end}").as_bytes())
    }

    /// Returns the cells before `output_encoding`.
    fn build_cells(&self, item: &ItemResult, input: Option<&str>) -> Vec<Value> {
        let values = input.map(|input| self.parameters.decode(input)).unwrap_or_default();
        let values = Vec::from_iter(values.iter().map(|value| raw_bytes::escape(value)));
        let attempt = item.attempt().cloned().unwrap_or_default();
        let duration = attempt.started_at.map(|start| attempt.finished_at.duration_since(start));
        let mut cells = vec![json!(item.index)];
        cells.extend((0..self.parameters.names().len()).map(|column| json!(values.get(column))));
        cells.extend([
            json!(format!("{:?}", item.outcome)),
            json!(attempt.exit_code),
            json!(item.attempts),
            json!(Some(&attempt.node).filter(|node| !node.is_empty())),
            json!(duration.map(|duration| duration.as_micros().max(0) as f64 / 1e6)),
            json!(attempt.cpu_microseconds.map(|microseconds| microseconds as f64 / 1e6)),
            json!(attempt.peak_memory_bytes),
        ]);
        cells
    }

    pub fn finish(self) -> Result<(), Failure> {
        match self.format {
            TableFormat::Csv => Ok(()),
            TableFormat::Json => self.terminal.write_line("\n]"),
        }
    }
}

fn create_buffer() -> SpooledTempFile {
    match list_spool_directories()
        .iter()
        .find(|path| access(path.as_path(), Access::WRITE_OK).is_ok())
    {
        Some(directory) => SpooledTempFile::new_in(BLOCK_BYTES, directory),
        None => SpooledTempFile::new(BLOCK_BYTES),
    }
}

/// Returns distinct column names. A parameter gets a prefix if its name is taken.
fn name_columns(parameters: &[String]) -> Vec<String> {
    let mut columns = Vec::from(COLUMNS.map(String::from));
    for (position, parameter) in parameters.iter().enumerate() {
        let mut name = parameter.clone();
        while columns.contains(&name) || parameters[position + 1..].contains(&name) {
            name.insert_str(0, "parameter_");
        }
        columns.insert(position + 1, name);
    }
    columns
}

/// Returns a CSV record without its newline.
pub(crate) fn format_record(cells: &[String]) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    csv::Writer::from_writer(&mut bytes)
        .write_record(cells)
        .map_err(|error| Failure::usage(format!("cannot format a row as CSV: {error}")))?;
    bytes.pop();
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// NUL is valid UTF-8, but ends a field in pandas.
fn contains_only_text(output: &mut SpooledTempFile) -> Result<bool, Failure> {
    let mut is_text = true;
    visit_blocks(output, true, |block| {
        is_text &= std::str::from_utf8(block).is_ok() && !block.contains(&0);
        Ok(())
    })?;
    Ok(is_text)
}

fn remove_final_newline(output: &mut SpooledTempFile) -> io::Result<()> {
    let Some(offset) = output.seek(SeekFrom::End(0))?.checked_sub(1) else { return Ok(()) };
    let mut last = [0];
    output.seek(SeekFrom::Start(offset))?;
    output.read_exact(&mut last)?;
    if last == *b"\n" { output.set_len(offset) } else { Ok(()) }
}

/// Passes all of `output` to `visit`. With `keep_characters`, no character spans two blocks.
fn visit_blocks(
    output: &mut SpooledTempFile,
    keep_characters: bool,
    mut visit: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    output.rewind().map_err(describe_buffer_error)?;
    let mut block = Vec::new();
    loop {
        let read = Read::take(&mut *output, BLOCK_BYTES as u64).read_to_end(&mut block);
        if read.map_err(describe_buffer_error)? < BLOCK_BYTES {
            return visit(&block);
        }
        let last = keep_characters.then(|| block.utf8_chunks().last()).flatten();
        let length = block.len() - last.map_or(0, |chunk| chunk.invalid().len());
        visit(&block[..length])?;
        block.drain(..length);
    }
}

fn describe_buffer_error(error: io::Error) -> Failure {
    Failure::Incomplete(format!(
        "cannot buffer an item's output in a temporary file: {error}; set TMPDIR or use --dir"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renames_only_parameters_whose_name_is_taken() {
        let columns = name_columns(&["node", "parameter_node", "rate"].map(String::from));
        let expected = ["index", "parameter_parameter_node", "parameter_node", "rate", "outcome"];
        assert_eq!(columns[..5], expected);
    }

    #[test]
    fn a_character_may_span_blocks_but_not_be_cut_off() {
        let mut output = SpooledTempFile::new(BLOCK_BYTES);
        write!(output, "a{}", "é".repeat(BLOCK_BYTES)).unwrap();
        assert!(contains_only_text(&mut output).unwrap());
        output.set_len(BLOCK_BYTES as u64).unwrap();
        assert!(!contains_only_text(&mut output).unwrap());
    }
}
