//! Reads the sources of a command's items, and combines them into a grid.
//!
//! A value that cannot be passed as an argument rejects the whole input.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Read},
};

use piecework_batch_api::items::{ItemIndexes, MAX_LINE_BYTES, Parameters, raw_bytes};
use piecework_client::untyped::Failure;

use crate::limits::MAX_INPUT_BYTES;

/// The quotes and the comma around a value in an input line.
const VALUE_OVERHEAD_BYTES: usize = 3;

/// An option that provides items. The file `-` is standard input.
#[derive(Debug, Clone, PartialEq)]
pub enum Source {
    Array(ItemIndexes),
    Values { name: String, values: Vec<String> },
    Lines { file: String, is_null_separated: bool },
    Rows { file: String },
}

impl Source {
    /// Returns the file that lists the items, if there is one. `-` is standard input.
    pub(crate) fn find_file(&self) -> Option<&str> {
        match self {
            Self::Lines { file, .. } | Self::Rows { file } => Some(file),
            Self::Array(_) | Self::Values { .. } => None,
        }
    }

    /// Returns whether the items come from standard input.
    pub fn reads_stdin(&self) -> bool {
        self.find_file() == Some("-")
    }
}

/// Names the options that gave `sources`, such as `--array and --each-row`.
pub(super) fn format_flags(sources: &[Source]) -> String {
    let flags = sources.iter().map(|source| match source {
        Source::Array(_) => "--array",
        Source::Values { .. } => "--each",
        Source::Lines { .. } => "--each-line",
        Source::Rows { .. } => "--each-row",
    });
    Vec::from_iter(BTreeSet::from_iter(flags)).join(" and ")
}

/// The narrowest class that holds all values of a column. It decides where they may stand in code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ValueClass {
    /// The numbers of `--array` and `{#}`.
    Index,
    Integer,
    /// Letters, digits, `.`, `_` and `-`.
    Word,
    /// Also other punctuation that means nothing to a shell.
    Path,
    Text,
}

impl ValueClass {
    fn classify(value: &str) -> Self {
        if value.parse::<i64>().is_ok() {
            Self::Integer
        } else if value.chars().all(|c| c.is_alphanumeric() || "._-".contains(c)) {
            Self::Word
        } else if value.chars().all(|c| c.is_alphanumeric() || "._-/@:,=+%".contains(c)) {
            Self::Path
        } else {
            Self::Text
        }
    }
}

/// One of the values that every item has.
#[derive(Debug, Clone)]
pub(super) struct Column {
    /// The name that the user gave it.
    pub name: Option<String>,
    pub class: ValueClass,
}

/// Why the file of `--each-line` or `--each-row` cannot be used. Lines and rows count from 1.
#[derive(Debug, thiserror::Error)]
enum InputError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error(transparent)]
    Csv(#[from] csv::Error),
    #[error("line {0} contains a NUL byte; add -0 if it separates items")]
    NulInLine(u64),
    #[error(
        "line {0} is longer than {MAX_LINE_BYTES} bytes; put the data into a file and list the \
         file's name"
    )]
    LongLine(u64),
    #[error("the table contains a NUL byte; save it as CSV in UTF-8")]
    NulInTable,
    #[error("the table has only one row; give it a header and at least one item")]
    SingleRow,
    #[error("row {0} has an unclosed quote; write a quote as \"\"\"\"")]
    UnclosedQuote(u64),
    #[error(
        "row {number} has {actual} fields but the header has {expected}; give it one value for \
         each column, and quote values that contain the separator, as in \"a,b\""
    )]
    FieldCount { number: u64, actual: usize, expected: usize },
}

/// The rows of one source.
#[derive(Debug, Default)]
struct Table {
    columns: Vec<Column>,
    /// All values, row by row.
    text: String,
    /// The offset in `text` at which each value ends.
    ends: Vec<usize>,
}

impl Table {
    fn new(names: impl IntoIterator<Item = Option<String>>) -> Self {
        let columns = names.into_iter().map(|name| Column { name, class: ValueClass::Integer });
        Self { columns: columns.collect(), ..Self::default() }
    }

    fn push(&mut self, value: &[u8]) {
        self.push_encoded(&raw_bytes::encode(value));
    }

    fn push_encoded(&mut self, value: &str) {
        let number = self.ends.len() % self.columns.len();
        let class = &mut self.columns[number].class;
        *class = ValueClass::classify(value).max(*class);
        self.text.push_str(value);
        self.ends.push(self.text.len());
    }

    fn count_rows(&self) -> usize {
        self.ends.len() / self.columns.len().max(1)
    }

    fn iter_row(&self, row: usize) -> impl Iterator<Item = &str> {
        let width = self.columns.len();
        (row * width..(row + 1) * width).map(move |number| {
            let start = number.checked_sub(1).map_or(0, |previous| self.ends[previous]);
            &self.text[start..self.ends[number]]
        })
    }
}

/// Every combination of one row from each source. The last source varies fastest.
#[derive(Debug)]
pub struct Grid {
    tables: Vec<Table>,
}

impl Grid {
    /// Reads `sources`, with `read` for their files. Returns `None` if the Job needs no input
    /// lines, because it has no source or only one `--array`.
    ///
    /// # Errors
    ///
    /// Fails if a source is unreadable or malformed, a name is repeated, or the grid is too large.
    pub fn load(
        sources: &[Source],
        read: &dyn Fn(&str) -> io::Result<Vec<u8>>,
    ) -> Result<Option<Self>, Failure> {
        if matches!(sources, [] | [Source::Array(_)]) {
            return Ok(None);
        }
        if sources.iter().filter(|source| source.reads_stdin()).count() > 1 {
            return Err(Failure::usage(
                "only one source can read standard input; pass files to the others",
            ));
        }
        let tables = sources.iter().map(|source| load_table(source, read));
        let grid = Self { tables: tables.collect::<Result<_, _>>()? };
        let names = grid.list_names();
        if let Some(number) = (0..names.len()).find(|n| names[..*n].contains(&names[*n])) {
            let name = &names[number];
            return Err(Failure::usage(format!("two parameters are named {name:?}; rename one")));
        }
        let row_bytes = grid.tables.iter().map(|table| {
            (table.text.len() + table.ends.len() * VALUE_OVERHEAD_BYTES) / table.count_rows().max(1)
        });
        let bytes = grid.count_items().saturating_mul(row_bytes.sum());
        if sources.len() > 1 && bytes > MAX_INPUT_BYTES {
            return Err(Failure::usage(describe_excess("the grid")));
        }
        Ok(Some(grid))
    }

    /// Gives each empty source a dummy row. A Job records its parameter names only if it has at
    /// least one input line.
    pub fn fill_empty_sources(&mut self) {
        for table in self.tables.iter_mut().filter(|table| table.count_rows() == 0) {
            (0..table.columns.len()).for_each(|_| table.push(b"0"));
        }
    }

    /// Reverses [`Self::iter_lines`] and [`Self::list_names`].
    pub(super) fn from_lines(parameters: &Parameters, lines: &[String]) -> Self {
        let names =
            parameters.names().iter().map(|name| parameters.has_rows().then(|| name.clone()));
        let mut table = Table::new(names);
        lines
            .iter()
            .flat_map(|line| parameters.decode(line))
            .for_each(|value| table.push_encoded(&value));
        for (number, column) in (1..).zip(&mut table.columns) {
            if column.class == ValueClass::Integer && column.name == Some(format!("array{number}"))
            {
                column.class = ValueClass::Index;
            }
        }
        Self { tables: vec![table] }
    }

    /// Returns the number of combinations.
    pub fn count_items(&self) -> usize {
        self.tables.iter().map(Table::count_rows).fold(1, usize::saturating_mul)
    }

    pub(super) fn columns(&self) -> impl Iterator<Item = &Column> {
        self.tables.iter().flat_map(|table| &table.columns)
    }

    /// Returns whether each input line is simply the item's only value.
    pub(super) fn has_plain_lines(&self) -> bool {
        self.columns().count() == 1
            && self.columns().all(|column| column.name.is_none())
            && self.tables.iter().all(|table| !table.text.contains('\n'))
    }

    /// Returns whether a value is not UTF-8.
    pub(super) fn has_raw_bytes(&self) -> bool {
        self.tables.iter().any(|table| table.text.chars().any(|c| raw_bytes::decode(c).is_some()))
    }

    /// Returns the name of each column. One without a name is called after its position.
    pub(super) fn list_names(&self) -> Vec<String> {
        let is_single = self.columns().count() == 1;
        let names = self.columns().enumerate().map(|(number, column)| match &column.name {
            Some(name) => name.clone(),
            None if is_single => Parameters::LINE_NAME.to_owned(),
            None if column.class == ValueClass::Index => format!("array{}", number + 1),
            None => format!("{}{}", Parameters::LINE_NAME, number + 1),
        });
        names.collect()
    }

    /// Iterates over the input line of each item.
    pub(super) fn iter_lines(&self) -> impl Iterator<Item = String> {
        let count = self.count_items();
        let is_plain = self.has_plain_lines();
        (0..count).map(move |item| {
            let mut values: Vec<&str> = Vec::new();
            let mut stride = count;
            for table in &self.tables {
                stride /= table.count_rows();
                values.extend(table.iter_row(item / stride % table.count_rows()));
            }
            if is_plain { values.concat() } else { Parameters::encode(&values) }
        })
    }
}

/// Runs `read`, which may block for ever on a terminal or a network file system. Unlike
/// `spawn_blocking`, this does not make the runtime wait for the thread at shutdown.
///
/// # Errors
///
/// Returns the error of `read`.
pub async fn read_on_thread<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        let _ = sender.send(read());
    });
    receiver.await.unwrap_or_else(|_| Err(Failure::usage("failed to read the input")))
}

/// Reads a file, or standard input for `-`.
///
/// # Errors
///
/// Returns a message if it is unreadable or too large.
pub fn read_file(file: &str) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut read_from =
        |source: &mut dyn Read| source.take(MAX_INPUT_BYTES as u64 + 1).read_to_end(&mut bytes);
    let result = match file {
        "-" => read_from(&mut io::stdin()),
        _ => File::open(file).and_then(|mut file| read_from(&mut file)),
    };
    result.map_err(|error| {
        io::Error::new(
            error.kind(),
            format!("{error}; pass a readable file, or - for standard input"),
        )
    })?;
    if bytes.len() > MAX_INPUT_BYTES {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, describe_excess("the input")));
    }
    Ok(bytes)
}

fn describe_excess(subject: &str) -> String {
    format!("{subject} exceeds {} MiB; split it into several Jobs", MAX_INPUT_BYTES >> 20)
}

fn load_table(
    source: &Source,
    read: &dyn Fn(&str) -> io::Result<Vec<u8>>,
) -> Result<Table, Failure> {
    match source {
        Source::Array(indexes) => {
            let row_bytes = indexes.len().to_string().len() + VALUE_OVERHEAD_BYTES;
            if indexes.len() as usize > MAX_INPUT_BYTES / row_bytes {
                return Err(Failure::usage(describe_excess("the grid")));
            }
            let mut table = Table::new([None]);
            indexes.iter().for_each(|index| table.push(index.to_string().as_bytes()));
            table.columns[0].class = ValueClass::Index;
            Ok(table)
        }
        Source::Values { name, values } => {
            let mut table = Table::new([Some(name.clone())]);
            values.iter().for_each(|value| table.push(value.as_bytes()));
            Ok(table)
        }
        Source::Lines { file, is_null_separated } => read(file)
            .map_err(InputError::from)
            .and_then(|bytes| parse_lines(&bytes, *is_null_separated))
            .map_err(|problem| Failure::usage(format!("--each-line {file}: {problem}"))),
        Source::Rows { file } => read(file)
            .map_err(InputError::from)
            .and_then(|bytes| parse_rows(&bytes, file))
            .map_err(|problem| Failure::usage(format!("--each-row {file}: {problem}"))),
    }
}

fn parse_lines(bytes: &[u8], is_null_separated: bool) -> Result<Table, InputError> {
    let mut table = Table::new([None]);
    let separator = if is_null_separated { 0 } else { b'\n' };
    for (number, line) in (1u64..).zip(bytes.split(|byte| *byte == separator)) {
        let line = line.strip_suffix(b"\r").filter(|_| !is_null_separated).unwrap_or(line);
        if line.contains(&0) {
            return Err(InputError::NulInLine(number));
        }
        if line.len() > MAX_LINE_BYTES {
            return Err(InputError::LongLine(number));
        }
        if !line.is_empty() {
            table.push(line);
        }
    }
    Ok(table)
}

fn parse_rows(bytes: &[u8], file: &str) -> Result<Table, InputError> {
    if bytes.contains(&0) {
        return Err(InputError::NulInTable);
    }
    let mut header = bytes.iter().take_while(|byte| **byte != b'\n');
    let is_tsv = file.ends_with(".tsv") || header.any(|byte| *byte == b'\t');
    // The CSV parser accepts a quote that is never closed. To detect one, a last record with only a
    // NUL byte is appended: an unclosed field then ends with that byte.
    let input = Read::chain(bytes, &b"\n\0"[..]);
    let reader = csv::ReaderBuilder::new()
        .delimiter(if is_tsv { b'\t' } else { b',' })
        .has_headers(false)
        .flexible(true)
        .from_reader(input);
    let mut table = Table::default();
    for (number, record) in (1u64..).zip(reader.into_byte_records()) {
        let record = record?;
        let actual = record.len();
        let expected = table.columns.len();
        if record.as_slice() == b"\0" {
            // A single row is more likely an item that lacks its header.
            if number == 2 {
                return Err(InputError::SingleRow);
            }
            break;
        } else if record.as_slice().ends_with(b"\0") {
            return Err(InputError::UnclosedQuote(number));
        } else if number == 1 {
            let names = record.iter().map(|name| String::from_utf8_lossy(name).trim().to_owned());
            table = Table::new(names.map(|name| (!name.is_empty()).then_some(name)));
        } else if actual == expected {
            record.iter().for_each(|value| table.push(value));
        } else {
            return Err(InputError::FieldCount { number, actual, expected });
        }
    }
    Ok(table)
}
