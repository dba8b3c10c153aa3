//! Splits the text of a table into rows of cells, and leaves out the rows without values.

use std::borrow::Cow;

use crate::limits::MAX_COLUMNS;

/// One value of a row, without its quotes and the spaces around it.
pub(super) struct Cell<'a> {
    pub value: Cow<'a, [u8]>,
    pub is_quoted: bool,
    /// The separator or line end that follows.
    pub end: Option<u8>,
}

pub(super) struct Row<'a> {
    /// Where it starts in the table, in bytes.
    pub offset: usize,
    /// A row with too many keeps only one more than [`MAX_COLUMNS`].
    pub cells: Vec<Cell<'a>>,
}

/// A cell starts with a quote and does not end with one, in the row at this offset.
pub(super) struct StrayQuote(pub usize);

/// Iterates over the rows of a table. Where tabs separate, a stray quote is text.
pub(super) struct Rows<'a> {
    length: usize,
    rest: &'a [u8],
    separators: &'a [u8],
}

impl<'a> Rows<'a> {
    pub fn new(bytes: &'a [u8], separators: &'a [u8]) -> Self {
        Self { length: bytes.len(), rest: bytes, separators }
    }

    fn ends_cell(&self, byte: &u8) -> bool {
        self.separators.contains(byte) || is_line_end(byte)
    }

    fn skip_spaces(&self, text: &'a [u8]) -> &'a [u8] {
        let is_space = |byte: &&u8| byte.is_ascii_whitespace() && !self.ends_cell(byte);
        &text[text.iter().take_while(is_space).count()..]
    }

    /// Returns `None` for a stray quote.
    fn read_cell(&mut self) -> Option<Cell<'a>> {
        let text = self.skip_spaces(self.rest);
        let quoted = split_quoted(text)
            .map(|(value, after)| (value, self.skip_spaces(after)))
            .filter(|(_, after)| after.first().is_none_or(|byte| self.ends_cell(byte)));
        let is_quoted = quoted.is_some();
        let (value, after) = match quoted {
            Some((value, after)) => (Cow::Owned(value), after),
            None if text.starts_with(b"\"") && !self.separators.contains(&b'\t') => return None,
            None => {
                let length = text.iter().take_while(|byte| !self.ends_cell(byte)).count();
                (Cow::Borrowed(text[..length].trim_ascii_end()), &text[length..])
            }
        };
        self.rest = after.get(1..).unwrap_or_default();
        Some(Cell { value, is_quoted, end: after.first().copied() })
    }
}

impl<'a> Iterator for Rows<'a> {
    type Item = Result<Row<'a>, StrayQuote>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.rest.is_empty() {
            let offset = self.length - self.rest.len();
            self.rest = strip_mark(self.rest);
            let mut cells = Vec::<Cell<'a>>::new();
            while cells.last().is_none_or(|cell| cell.end.is_some_and(|end| !is_line_end(&end))) {
                let Some(cell) = self.read_cell() else {
                    self.rest = &[];
                    return Some(Err(StrayQuote(offset)));
                };
                cells.truncate(MAX_COLUMNS);
                cells.push(cell);
            }
            if cells.len() > MAX_COLUMNS || cells.iter().any(|cell| !cell.value.is_empty()) {
                return Some(Ok(Row { offset, cells }));
            }
        }
        None
    }
}

pub(super) fn is_line_end(byte: &u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

/// Removes the byte order mark that `cat` leaves at the first line of each further file.
pub(super) fn strip_mark(line: &[u8]) -> &[u8] {
    line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line)
}

/// Returns the quoted value that `text` starts with, and the text after its closing quote.
fn split_quoted(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut rest = text.strip_prefix(b"\"")?;
    let mut value = Vec::new();
    loop {
        let end = memchr::memchr(b'"', rest)?;
        value.extend_from_slice(&rest[..end]);
        if rest.get(end + 1) != Some(&b'"') {
            return Some((value, &rest[end + 1..]));
        }
        value.push(b'"');
        rest = &rest[end + 2..];
    }
}
