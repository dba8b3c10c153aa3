//! Lays out the tables of the batch commands. Those of `get` follow kubectl, in [`super::table`].

use console::{Alignment, measure_text_width, pad_str, truncate_str};

use super::style;

/// The header and cell of each column. All rows of a table have the same columns.
pub type Row = Vec<(&'static str, String)>;

/// Spaces between a column's widest cell and the next column.
pub(crate) const GAP: usize = 2;
/// The columns that may be cut. Names stay whole, so that they can be copied.
const CUT_COLUMNS: [&str; 5] = ["COMMAND", "DIRECTORY", "HELD BY", "INPUT", "WAITS FOR"];
/// What is left of such a column, however wide the others are.
const MIN_CUT_WIDTH: usize = 12;
/// The columns that are left out, in this order, if cutting is not enough.
const OPTIONAL_COLUMNS: [&str; 5] = ["STARTED", "NODE", "PODS", "OWNER", "DURATION"];

/// What the destination of a table can show. The default is a pipe, which gets every cell whole.
#[derive(Debug, Clone, Copy, Default)]
pub struct Layout {
    /// The width of the terminal, in columns.
    pub width: Option<usize>,
    pub has_color: bool,
}

impl Layout {
    /// Returns a header and `rows`, each ending in a newline, or nothing if there are no rows.
    pub fn format_table(self, rows: &[Row]) -> String {
        let Some(first) = rows.first() else { return String::new() };
        let headers = Vec::from_iter(first.iter().map(|(header, _)| *header));
        let widths = self.choose_widths(&headers, rows);
        let names = headers.iter().map(|header| (*header, header.to_uppercase())).collect();
        let mut text = self.paint_header(&self.format_row(&names, &widths)) + "\n";
        text.extend(rows.iter().map(|row| self.format_row(row, &widths) + "\n"));
        text
    }

    /// Like [`Self::format_table`], without the header.
    pub fn format_body(self, rows: &[Row]) -> String {
        self.format_table(rows).split_inclusive('\n').skip(1).collect()
    }

    pub(crate) fn paint_header(self, line: &str) -> String {
        if self.has_color { style::apply(style::HEADER, line) } else { line.to_owned() }
    }

    pub(crate) fn paint_state(self, state: &str) -> String {
        let found = style::find_state_style(state).filter(|_| self.has_color);
        found.map_or_else(|| state.to_owned(), |found| style::apply(found, state))
    }

    /// Returns the width of each column, which is 0 if it is left out.
    fn choose_widths(self, headers: &[&str], rows: &[Row]) -> Vec<usize> {
        let measure = |(column, header): (usize, &&str)| {
            let cells = rows.iter().map(|row| measure_text_width(&row[column].1));
            cells.fold(header.len(), usize::max)
        };
        let mut widths = Vec::from_iter(headers.iter().enumerate().map(measure));
        let Some(room) = self.width else { return widths };
        let mut optional = OPTIONAL_COLUMNS
            .iter()
            .filter_map(|name| headers.iter().position(|header| header == name))
            // The first column says what a row is about.
            .filter(|&column| column > 0);
        while widths.iter().filter(|&&width| width > 0).map(|width| width + GAP).sum::<usize>()
            > room + GAP
        {
            let can_cut = |&column: &usize| {
                CUT_COLUMNS.contains(&headers[column]) && widths[column] > MIN_CUT_WIDTH
            };
            if let Some(widest) = (0..widths.len()).filter(can_cut).max_by_key(|&at| widths[at]) {
                widths[widest] = room.min(widths[widest] - 1).max(MIN_CUT_WIDTH);
            } else if let Some(column) = optional.next() {
                widths[column] = 0;
            } else {
                break;
            }
        }
        widths
    }

    fn format_row(self, row: &Row, widths: &[usize]) -> String {
        let mut line = String::new();
        for ((header, cell), &width) in row.iter().zip(widths).filter(|(_, width)| **width > 0) {
            let cell = match *header {
                "STATUS" => self.paint_state(cell),
                _ if measure_text_width(cell) > width => truncate_str(cell, width, "...").into(),
                _ => cell.clone(),
            };
            line += &pad_str(&cell, width + GAP, Alignment::Left, None);
        }
        line.trim_end().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn format(width: Option<usize>, row: &[(&'static str, &str)]) -> String {
        let row = row.iter().map(|(header, cell)| (*header, cell.to_string())).collect();
        Layout { width, has_color: false }.format_table(&[row])
    }

    #[test]
    fn a_terminal_cuts_the_widest_text_and_a_pipe_cuts_nothing() {
        let row = [("NAME", "a"), ("COMMAND", "python train.py --rate 0.1"), ("INPUT", "é.csv")];
        assert_eq!(
            format(Some(30), &row),
            "NAME  COMMAND            INPUT\na     python train.p...  é.csv\n"
        );
        assert!(format(None, &row).contains("python train.py --rate 0.1  é.csv"));
        assert_eq!(format(Some(39), &row), format(None, &row));
    }

    #[test]
    fn optional_columns_go_before_a_name_is_cut() {
        let row = [("POD", "a-very-long-name"), ("NODE", "laptop"), ("STARTED", "today")];
        assert_eq!(format(Some(24), &row), "POD               NODE\na-very-long-name  laptop\n");
        assert_eq!(format(Some(5), &row), "POD\na-very-long-name\n");
    }

    #[test]
    fn colour_does_not_move_columns() {
        let rows = [vec![("STATUS", "Failed".to_owned()), ("AGE", "1s".to_owned())]];
        let painted = Layout { width: Some(80), has_color: true }.format_table(&rows);
        assert!(painted.contains("\x1b[31m"));
        assert_eq!(console::strip_ansi_codes(&painted), Layout::default().format_table(&rows));
    }
}
