//! Aligns tab-separated text into columns.

use std::io::Write;

use tabwriter::TabWriter;

/// Spaces between a column's widest cell and the next column.
const PADDING: usize = 2;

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

#[cfg(test)]
mod tests {
    use super::*;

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
