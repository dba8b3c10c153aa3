//! Interprets the files of `--each-line` and `--each-row`.
//!
//! A file that has two readings is refused, with the line that shows why.

use std::{collections::BTreeSet, io};

use piecework_batch_api::items::MAX_LINE_BYTES;
use piecework_explain::text::shorten;

use super::{
    Header, Table,
    rows::{Cell, Rows, StrayQuote, is_line_end, strip_mark},
};
use crate::limits::{MAX_COLUMNS, MAX_ITEMS};

const SEPARATORS: &[u8] = b"\t,;";
/// How much of a line a message shows.
const MAX_SHOWN_BYTES: usize = 60;

/// Why a file cannot be used. Each `String` comes from [`describe_line`].
#[derive(Debug, thiserror::Error)]
pub(super) enum InputError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error(
        "line {0} contains a NUL byte; save the list as text in UTF-8, or add -0 if it comes from \
         a program such as `find -print0`"
    )]
    NulInLine(u64),
    #[error(
        "line {0} is longer than {MAX_LINE_BYTES} bytes; put the data into a file and list the \
         file's name"
    )]
    LongLine(u64),
    #[error(
        "there are more than {MAX_ITEMS} items; split them into several Jobs, or let each item do \
         more of the work"
    )]
    TooManyItems,
    #[error("{0} has more than {MAX_COLUMNS} columns; keep only those that the command needs")]
    TooManyColumns(String),
    #[error("the table contains a NUL byte; save it as CSV in UTF-8")]
    NulInTable,
    #[error(
        "the table has only one row, {0}; add --no-header to run it as an item, or --header to run \
         nothing"
    )]
    SingleRow(String),
    #[error(
        "{0} has an unclosed quote, or text after a closing one; put the whole value in quotes, \
         and double each quote within it"
    )]
    StrayQuote(String),
    #[error(
        "{0} has a value in quotes, which TSV may or may not count as a part of it; save the table \
         as CSV, remove the quotes, or triple them to keep them, as in \"\"\"a b\"\"\""
    )]
    DoubtfulQuotes(String),
    #[error(
        "both commas and semicolons could separate the values of {0}; put the values that contain \
         one in quotes"
    )]
    TwoSeparators(String),
    #[error(
        "{0} repeats the header, as when tables are joined; remove it, or add --no-header if both \
         are items"
    )]
    RepeatedHeader(String),
    #[error(
        "the number of values is {actual} in {row}, but {expected} in {first}, which was taken for \
         the {role}; remove any title above the table, give each row one value for each column, \
         and put values that contain the separator in quotes"
    )]
    RowLength { row: String, actual: usize, first: String, expected: usize, role: &'static str },
}

pub(super) fn parse_list(bytes: &[u8], is_null_separated: bool) -> Result<Table, InputError> {
    let mut table = Table::new([None]);
    let [end, other_end] = if is_null_separated { [0, 0] } else { *b"\n\r" };
    let lines = bytes.split(|byte| *byte == end).flat_map(|line| {
        line.strip_suffix(&[other_end]).unwrap_or(line).split(move |byte| *byte == other_end)
    });
    for (number, line) in (1u64..).zip(lines) {
        if line.contains(&0) {
            return Err(InputError::NulInLine(number));
        }
        if line.len() > MAX_LINE_BYTES {
            return Err(InputError::LongLine(number));
        }
        let line = if is_null_separated { line } else { strip_mark(line) };
        let content = if is_null_separated { line } else { line.trim_ascii() };
        if !content.is_empty() {
            table.push(line);
        }
        if table.count_rows() > MAX_ITEMS {
            return Err(InputError::TooManyItems);
        }
    }
    Ok(table)
}

/// Finds the separator of a table, and reads it. `has_header` is `None` unless the user has said.
pub(super) fn parse_table(
    bytes: &[u8],
    file: &str,
    has_header: Option<bool>,
) -> Result<Table, InputError> {
    if bytes.contains(&0) {
        return Err(InputError::NulInTable);
    }
    // A title has no separator. Unless the command has to name a column, only the length of the
    // next row can expose it.
    let rows = Rows::new(bytes, SEPARATORS).flatten().take(1 + usize::from(has_header.is_some()));
    let mut rows = rows.filter(|row| row.cells.len() > 1);
    let (offset, cells) = rows.next().map(|row| (row.offset, row.cells)).unwrap_or_default();
    let found = BTreeSet::from_iter(cells.iter().filter_map(|cell| cell.end));
    let read = |separator| read_rows(bytes, separator, file, has_header);
    if file.ends_with(".tsv") || found.contains(&b'\t') {
        read(b'\t')
    } else if !found.contains(&b';') {
        read(b',')
    } else if !found.contains(&b',') {
        read(b';')
    } else {
        match (read(b','), read(b';')) {
            (Ok(_), Ok(_)) => Err(InputError::TwoSeparators(describe_line(bytes, offset))),
            (commas, semicolons) => commas.or(semicolons),
        }
    }
}

fn read_rows(
    bytes: &[u8],
    separator: u8,
    file: &str,
    has_header: Option<bool>,
) -> Result<Table, InputError> {
    let describe = |offset| describe_line(bytes, offset);
    let is_headless = has_header == Some(false);
    let mut table = Table::default();
    let mut first = None;
    let mut header_values = Vec::new();
    let mut quotes = TsvQuotes { is_headless, ..TsvQuotes::default() };
    let separators = [separator];
    for row in Rows::new(bytes, &separators) {
        let row = row.map_err(|StrayQuote(offset)| InputError::StrayQuote(describe(offset)))?;
        if row.cells.len() > MAX_COLUMNS {
            return Err(InputError::TooManyColumns(describe(row.offset)));
        } else if table.count_rows() == MAX_ITEMS {
            return Err(InputError::TooManyItems);
        }
        let is_header = first.is_none() && !is_headless;
        if separator == b'\t'
            && let Some(offset) = quotes.add(row.offset, &row.cells, is_header)
        {
            return Err(InputError::DoubtfulQuotes(describe(offset)));
        }
        if first.is_none() {
            let names = row.cells.iter().map(|cell| String::from_utf8_lossy(&cell.value));
            let names = names.map(|name| name.trim().to_owned());
            table = Table::new(names.map(|name| (is_header && !name.is_empty()).then_some(name)));
        }
        let first = *first.get_or_insert(row.offset);
        if row.cells.len() != table.columns.len() {
            return Err(InputError::RowLength {
                row: describe(row.offset),
                actual: row.cells.len(),
                first: describe(first),
                expected: table.columns.len(),
                role: if is_headless { "first row" } else { "header" },
            });
        } else if is_header {
            header_values.extend(row.cells.into_iter().map(|cell| cell.value));
        } else if row.cells.iter().map(|cell| &cell.value).eq(&header_values) {
            return Err(InputError::RepeatedHeader(describe(row.offset)));
        } else {
            row.cells.iter().for_each(|cell| table.push(&cell.value));
        }
    }
    if let Some(line) = first.filter(|_| !is_headless).map(describe) {
        if table.count_rows() == 0 && has_header.is_none() {
            return Err(InputError::SingleRow(line));
        }
        table.header = Some(Header { file: file.into(), line, is_certain: has_header.is_some() });
    }
    table.mark_spare_columns();
    Ok(table)
}

/// Decides whether the quotes around the cells of a TSV file are syntax. Some programs write them
/// as in CSV, and others write each value as it is.
#[derive(Default)]
struct TsvQuotes {
    /// Without a header, every row shows how the file was written.
    is_headless: bool,
    /// Whether a row that shows it has a value without quotes.
    has_bare_value: bool,
    /// The first row whose quotes are syntax only if the writer adds them unasked.
    doubtful_offset: Option<usize>,
}

impl TsvQuotes {
    /// Returns the offset of a row that has two readings.
    fn add(&mut self, offset: usize, cells: &[Cell<'_>], is_header: bool) -> Option<usize> {
        let is_bare = |cell: &Cell<'_>| !cell.is_quoted && !cell.value.is_empty();
        // Only a writer that escapes doubles a quote.
        let is_doubtful = |cell: &Cell<'_>| {
            let has_swallowed = cell.value.iter().any(|byte| b"\t\n\r".contains(byte));
            cell.is_quoted && (has_swallowed || !cell.value.contains(&b'"'))
        };
        // Whatever the header shows, this is how two stray quotes join their rows.
        let has_rows =
            |cell: &Cell<'_>| cell.value.contains(&b'\t') && cell.value.iter().any(is_line_end);
        if cells.iter().any(has_rows) && cells.iter().any(is_bare) {
            return Some(offset);
        }
        self.has_bare_value |= (is_header || self.is_headless) && cells.iter().any(is_bare);
        if cells.iter().any(is_doubtful) {
            self.doubtful_offset.get_or_insert(offset);
        }
        self.doubtful_offset.filter(|_| self.has_bare_value)
    }
}

/// Returns the number and the text of the line that starts at `offset`.
fn describe_line(bytes: &[u8], offset: usize) -> String {
    let (before, rest) = bytes.split_at(offset);
    let ends = before.iter().filter(|byte| is_line_end(byte)).count();
    let number = 1 + ends - memchr::memmem::find_iter(before, b"\r\n").count();
    let line = rest.split(is_line_end).next().unwrap_or_default();
    let text = shorten(&String::from_utf8_lossy(line), MAX_SHOWN_BYTES);
    let remark = if str::from_utf8(line).is_ok() { "" } else { ", which is not UTF-8" };
    format!("line {number} ({text:?}{remark})")
}
