//! Aligns tab-separated text into columns.

use std::io::Write;

use console::{measure_text_width, truncate_str};
use tabwriter::TabWriter;

/// Spaces between a column's widest cell and the next column.
const PADDING: usize = 2;
/// The width of a list of Jobs, in terminal columns.
const MAX_LINE_WIDTH: usize = 100;
/// What [`align_and_cut`] leaves of a cell, however wide the others are.
const MIN_CUT_WIDTH: usize = 10;

/// Replaces tabs with spaces. A column spans the consecutive lines that have a tab-terminated cell
/// at its position.
pub fn align(text: &str) -> String {
    let mut writer = TabWriter::new(Vec::new()).minwidth(0).padding(PADDING);
    for line in text.lines() {
        writeln!(writer, "{line}").expect("writing to a Vec cannot fail");
    }
    let aligned = writer.into_inner().expect("writing to a Vec cannot fail");
    String::from_utf8_lossy(&aligned)
        .split_terminator('\n')
        .flat_map(|line| [line.trim_end_matches(' '), "\n"])
        .collect()
}

/// Like [`align`], but cuts the last cell of a line that is too wide. Names stay whole.
pub fn align_and_cut(text: &str) -> String {
    let mut table = String::new();
    for (line, source) in align(text).lines().zip(text.lines()) {
        let last_cell = source.rsplit('\t').next().unwrap_or_default();
        let start = measure_text_width(line).saturating_sub(measure_text_width(last_cell));
        table.push_str(&truncate_str(line, MAX_LINE_WIDTH.max(start + MIN_CUT_WIDTH), "..."));
        table.push('\n');
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cuts_only_the_last_cell() {
        let long = "é".repeat(120);
        assert_eq!(align_and_cut(&format!("a\t{long}")), format!("a  {}...\n", "é".repeat(94)));
        assert_eq!(align_and_cut(&format!("{long}\tb")), format!("{long}  b\n"));
    }

    #[test]
    fn aligns_columns() {
        for (text, expected) in [
            ("", ""),
            ("plain\n", "plain\n"),
            ("Name:\tpi\nNamespace:\tdefault\n", "Name:       pi\nNamespace:  default\n"),
            (
                "a\tb\nlonger line without a tab\nccc\td\n",
                "a  b\nlonger line without a tab\nccc  d\n",
            ),
            ("a\tb\tc\naaa\tbbb\tc\n", "a    b    c\naaa  bbb  c\n"),
            ("Labels:\ta=b\n\tc=d\n", "Labels:  a=b\n         c=d\n"),
            ("x\t\n", "x\n"),
            ("é\tb\nab\tc\n", "é   b\nab  c\n"),
        ] {
            assert_eq!(align(text), expected, "{text:?}");
        }
    }
}
