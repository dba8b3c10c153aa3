//! Reads the sources of a command's items, and combines them into a grid.
//!
//! A value that cannot be passed as an argument rejects the whole input.

mod parse;
mod rows;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Read},
};

use piecework_batch_api::items::{ItemIndexes, Parameters, raw_bytes};
use piecework_client::untyped::Failure;

use self::parse::{InputError, parse_list, parse_table};
use super::line::Argument;
use crate::limits::{MAX_INPUT_BYTES, MAX_ITEMS};

/// The quotes and the comma around a value in an input line.
const VALUE_OVERHEAD_BYTES: usize = 3;
/// With its position, the name by which a Job records that a column is spare.
const SPARE_PREFIX: &str = "blank_column";

/// An option that provides items. The file `-` is standard input.
#[derive(Debug, Clone, PartialEq)]
pub enum Source {
    Array(ItemIndexes),
    Values {
        name: String,
        values: Vec<String>,
    },
    Lines {
        file: String,
        is_null_separated: bool,
    },
    /// `has_header` is set by `--header` and `--no-header`.
    Rows {
        file: String,
        has_header: Option<bool>,
    },
}

impl Source {
    fn flag(&self) -> &'static str {
        match self {
            Self::Array(_) => "--array",
            Self::Values { .. } => "--each",
            Self::Lines { .. } => "--each-line",
            Self::Rows { .. } => "--each-row",
        }
    }

    /// Returns the file that lists the items, if there is one. `-` is standard input.
    pub(crate) fn find_file(&self) -> Option<&str> {
        match self {
            Self::Lines { file, .. } | Self::Rows { file, .. } => Some(file),
            Self::Array(_) | Self::Values { .. } => None,
        }
    }

    /// Returns the number of items, unless they are in a file.
    fn count_items(&self) -> Option<usize> {
        match self {
            Self::Array(indexes) => Some(indexes.len() as usize),
            Self::Values { values, .. } => Some(values.len()),
            Self::Lines { .. } | Self::Rows { .. } => None,
        }
    }

    /// Returns whether the items come from standard input.
    pub fn reads_stdin(&self) -> bool {
        self.find_file() == Some("-")
    }
}

/// Returns the options that gave `sources`.
pub(super) fn list_arguments(sources: &[Source]) -> Vec<Argument> {
    let mut arguments = Vec::new();
    let mut switches = BTreeSet::new();
    for source in sources {
        let value = match source {
            Source::Array(indexes) => indexes.to_string(),
            Source::Values { name, values } => format!("{name}={}", values.join(",")),
            Source::Lines { file, is_null_separated } => {
                switches.extend(is_null_separated.then_some("--null"));
                file.clone()
            }
            Source::Rows { file, has_header } => {
                switches.extend(has_header.map(|has| if has { "--header" } else { "--no-header" }));
                file.clone()
            }
        };
        arguments.push((source.flag().to_owned(), Some(value)));
    }
    arguments.extend(switches.into_iter().map(|flag| (flag.to_owned(), None)));
    arguments
}

/// Names the options that gave `sources`, such as `--array and --each-row`.
pub(super) fn format_flags(sources: &[Source]) -> String {
    Vec::from_iter(BTreeSet::from_iter(sources.iter().map(Source::flag))).join(" and ")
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
    /// Whether it only comes from a separator at the end of each row, so that `{}` leaves it out.
    pub is_spare: bool,
}

/// The line of a table that was taken for its header.
#[derive(Debug)]
struct Header {
    file: String,
    /// Its number and text.
    line: String,
    /// Whether the user has passed `--header`.
    is_certain: bool,
}

/// The rows of one source.
#[derive(Debug, Default)]
struct Table {
    columns: Vec<Column>,
    header: Option<Header>,
    /// All values, row by row.
    text: String,
    /// The offset in `text` at which each value ends.
    ends: Vec<usize>,
}

impl Table {
    fn new(names: impl IntoIterator<Item = Option<String>>) -> Self {
        let build = |name| Column { name, class: ValueClass::Integer, is_spare: false };
        let columns = names.into_iter().map(build);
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

    /// Marks the last columns if they have neither a name from the user nor any value.
    fn mark_spare_columns(&mut self) {
        let width = self.columns.len();
        for (number, column) in self.columns.iter_mut().enumerate().skip(1).rev() {
            let mut cells = (number..self.ends.len()).step_by(width);
            if column.name.is_some() || cells.any(|cell| self.ends[cell] > self.ends[cell - 1]) {
                break;
            }
            column.is_spare = true;
        }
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
        check_count(sources, sources.iter().filter_map(Source::count_items))?;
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
        check_count(sources, grid.tables.iter().map(Table::count_rows))?;
        let names = grid.list_names();
        if let Some(number) = (0..names.len()).find(|n| names[..*n].contains(&names[*n])) {
            let name = &names[number];
            let headers = grid.describe_headers();
            return Err(Failure::usage(format!(
                "two parameters are named {name:?}; rename one{headers}"
            )));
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
            column.is_spare = column.name == Some(format!("{SPARE_PREFIX}{number}"));
        }
        Self { tables: vec![table] }
    }

    /// Returns a further line of an error for each table, which shows where its names come from.
    pub(super) fn describe_headers(&self) -> String {
        let headers = self.tables.iter().filter_map(|table| table.header.as_ref());
        String::from_iter(headers.map(|Header { file, line, .. }| {
            format!(
                "\n--each-row {file}: {line} was taken for the header, with commas, semicolons or \
                 tabs between its names; remove it if it is a title, or add --no-header if it is \
                 an item"
            )
        }))
    }

    /// Fails if a line that was taken for a header may be something else. A command confirms a
    /// header by using one of its names.
    pub(super) fn check_headers(&self, is_used: impl Fn(&str) -> bool) -> Result<(), Failure> {
        for Table { header, columns, .. } in &self.tables {
            let Some(Header { file, line, is_certain }) = header else { continue };
            let problem = if columns.iter().filter_map(|each| each.name.as_deref()).any(&is_used) {
                continue;
            } else if !is_certain {
                "may be the header or the first item, and the command names none of its columns; \
                 add --no-header to run it, or --header to skip it"
            } else if columns[1..].iter().any(|each| each.name.is_none() && !each.is_spare) {
                "was taken for the header, but leaves a column without a name; remove it if it is \
                 a title, or name the other columns"
            } else {
                continue;
            };
            return Err(Failure::usage(format!("--each-row {file}: {line} {problem}")));
        }
        Ok(())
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
            None if column.is_spare => format!("{SPARE_PREFIX}{}", number + 1),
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

/// Reads and decodes a file, or standard input for `-`.
///
/// # Errors
///
/// Returns a message if it is unreadable or too large.
pub fn read_file(file: &str) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut read_from = |source: &mut dyn Read| {
        piecework_text::decode(source).take(MAX_INPUT_BYTES as u64 + 1).read_to_end(&mut bytes)
    };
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

/// Fails if sources with these `counts` of items have too many combinations.
fn check_count(sources: &[Source], counts: impl Iterator<Item = usize>) -> Result<(), Failure> {
    if counts.fold(1, usize::saturating_mul) > MAX_ITEMS {
        let flags = format_flags(sources);
        return Err(Failure::usage(format!("{flags}: {}", InputError::TooManyItems)));
    }
    Ok(())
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
            .and_then(|bytes| parse_list(&bytes, *is_null_separated))
            .map_err(|problem| Failure::usage(format!("--each-line {file}: {problem}"))),
        Source::Rows { file, has_header } => read(file)
            .map_err(InputError::from)
            .and_then(|bytes| parse_table(&bytes, file, *has_header))
            .map_err(|problem| Failure::usage(format!("--each-row {file}: {problem}"))),
    }
}
