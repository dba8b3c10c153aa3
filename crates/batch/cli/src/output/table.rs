//! Prints `meta.k8s.io/v1` Tables as kubectl does.
//!
//! `tabwriter` is not used here because it forgets column widths on every flush, and a watch must
//! keep them (test `keeps_column_widths_between_prints`).

use piecework_explain::text::neutralize;
use serde_json::Value;

/// Table display options.
#[derive(Debug, Clone, Default)]
pub struct TableStyle {
    /// Include low-priority columns.
    pub wide: bool,
    /// Prepend a NAMESPACE column.
    pub show_namespace: bool,
    /// A type to print before each name, such as `job.batch`.
    pub name_prefix: Option<String>,
    pub no_headers: bool,
    /// Append a LABELS column.
    pub show_labels: bool,
}

/// An incrementally printed table. Columns never shrink, so rows from a watch stay aligned.
#[derive(Debug, Default)]
pub struct Table {
    /// The cell index and header of each visible column.
    columns: Vec<(usize, String)>,
    lines: Vec<Vec<String>>,
    widths: Vec<usize>,
    has_header: bool,
}

/// Spaces between columns, as in kubectl.
const PADDING: usize = 3;

impl Table {
    /// Appends the rows of a Table. Only the first Table of a watch needs column definitions.
    pub fn add(&mut self, table: &Value, style: &TableStyle) {
        if let Some(definitions) = table["columnDefinitions"].as_array()
            && !definitions.is_empty()
            && self.columns.is_empty()
        {
            self.columns = definitions
                .iter()
                .enumerate()
                .filter(|(_, c)| style.wide || c["priority"].as_i64().unwrap_or(0) == 0)
                .map(|(index, c)| (index, c["name"].as_str().unwrap_or_default().to_uppercase()))
                .collect();
            if !style.no_headers && !self.has_header {
                let mut header: Vec<String> =
                    self.columns.iter().map(|(_, name)| name.clone()).collect();
                if style.show_namespace {
                    header.insert(0, "NAMESPACE".into());
                }
                if style.show_labels {
                    header.push("LABELS".into());
                }
                self.lines.push(header);
                self.has_header = true;
            }
        }
        for row in table["rows"].as_array().into_iter().flatten() {
            let metadata = &row["object"]["metadata"];
            let mut cells: Vec<String> =
                self.columns.iter().map(|(index, _)| format_cell(&row["cells"][*index])).collect();
            if let (Some(prefix), Some(name)) = (&style.name_prefix, cells.first_mut()) {
                *name = format!("{prefix}/{name}");
            }
            if style.show_namespace {
                cells.insert(0, metadata["namespace"].as_str().unwrap_or_default().to_string());
            }
            if style.show_labels {
                cells.push(format_labels(&metadata["labels"]));
            }
            self.lines.push(cells);
        }
    }

    /// Returns `true` if no lines are waiting to be printed.
    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Renders the lines added since the last call.
    pub fn render(&mut self) -> String {
        let lines = std::mem::take(&mut self.lines);
        for line in &lines {
            self.widths.resize(self.widths.len().max(line.len()), 0);
            for (width, cell) in self.widths.iter_mut().zip(line) {
                *width = (*width).max(cell.chars().count());
            }
        }
        let mut out = String::new();
        for line in lines {
            for (index, cell) in line.iter().enumerate() {
                out.push_str(cell);
                if index + 1 < line.len() {
                    out.extend(std::iter::repeat_n(
                        ' ',
                        self.widths[index] + PADDING - cell.chars().count(),
                    ));
                }
            }
            out.push('\n');
        }
        out
    }
}

fn format_cell(value: &Value) -> String {
    match value {
        Value::String(text) => neutralize(&text.replace('\n', " ")),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

/// Formats labels as sorted `a=b,c=d` pairs, or `<none>`.
pub fn format_labels(labels: &Value) -> String {
    let mut pairs: Vec<String> = labels
        .as_object()
        .into_iter()
        .flatten()
        .map(|(k, v)| format!("{k}={}", v.as_str().unwrap_or_default()))
        .collect();
    pairs.sort();
    if pairs.is_empty() { "<none>".into() } else { pairs.join(",") }
}

/// Builds a Table of names and ages, for servers that do not return Tables.
pub fn build_fallback_table(objects: &[Value], now: jiff::Timestamp) -> Value {
    let rows: Vec<Value> = objects
        .iter()
        .map(|object| {
            let metadata = &object["metadata"];
            serde_json::json!({
                "cells": [metadata["name"], format_age(&metadata["creationTimestamp"], now)],
                "object": {"metadata": metadata},
            })
        })
        .collect();
    serde_json::json!({
        "columnDefinitions": [{"name": "Name", "priority": 0}, {"name": "Age", "priority": 0}],
        "rows": rows,
    })
}

/// Formats the time since an RFC 3339 timestamp, or `<unknown>` if it is invalid.
pub fn format_age(time: &Value, now: jiff::Timestamp) -> String {
    match time.as_str().and_then(|text| text.parse::<jiff::Timestamp>().ok()) {
        Some(time) => piecework_api::duration::format_human(now.as_second() - time.as_second()),
        None => "<unknown>".into(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn jobs() -> Value {
        json!({
            "kind": "Table",
            "columnDefinitions": [
                {"name": "Name", "priority": 0},
                {"name": "Status", "priority": 0},
                {"name": "Completions", "priority": 0},
                {"name": "Suspended", "priority": 0},
                {"name": "Images", "priority": 1}
            ],
            "rows": [
                {
                    "cells": ["pi", "Complete", "1/1", false, "perl"],
                    "object": {
                        "metadata": {"namespace": "default", "labels": {"b": "2", "a": "1"}},
                    },
                },
                {
                    "cells": ["a-longer-name", "Running", "0/1", true, "x,y"],
                    "object": {"metadata": {"namespace": "n"}},
                }
            ],
        })
    }

    #[test]
    fn applies_styles() {
        for (style, expected) in [
            (
                TableStyle::default(),
                "NAME            STATUS     COMPLETIONS   SUSPENDED\n\
                 pi              Complete   1/1           false\n\
                 a-longer-name   Running    0/1           true\n",
            ),
            (
                TableStyle { wide: true, no_headers: true, ..TableStyle::default() },
                "pi              Complete   1/1   false   perl\n\
                 a-longer-name   Running    0/1   true    x,y\n",
            ),
            (
                TableStyle {
                    show_namespace: true,
                    show_labels: true,
                    name_prefix: Some("job.batch".into()),
                    ..TableStyle::default()
                },
                "NAMESPACE   NAME                      STATUS     COMPLETIONS   SUSPENDED   \
                 LABELS\ndefault     job.batch/pi              Complete   1/1           \
                 false       a=1,b=2\nn           job.batch/a-longer-name   Running    \
                 0/1           true        <none>\n",
            ),
        ] {
            let mut table = Table::default();
            table.add(&jobs(), &style);
            assert_eq!(table.render(), expected);
        }
    }

    #[test]
    fn keeps_column_widths_between_prints() {
        let mut table = Table::default();
        table.add(&jobs(), &TableStyle::default());
        table.render();
        table.add(
            &json!({
                "columnDefinitions": null,
                "rows": [{"cells": ["pi", "Failed", "1/1", false, "p"]}],
            }),
            &TableStyle::default(),
        );
        assert_eq!(table.render(), "pi              Failed     1/1           false\n");
        assert!(table.is_empty());
    }

    #[test]
    fn cells_have_no_control_characters_or_placeholder() {
        assert_eq!(format_cell(&json!("a\nb\r")), r"a b\r");
        assert_eq!(format_cell(&Value::Null), "");
    }

    #[test]
    fn formats_ages() {
        let now: jiff::Timestamp = "2024-01-02T00:00:00Z".parse().expect("valid timestamp");
        for (time, expected) in [
            (json!("2024-01-01T23:58:55Z"), "65s"),
            (json!(null), "<unknown>"),
            (json!("x"), "<unknown>"),
        ] {
            assert_eq!(format_age(&time, now), expected);
        }
    }
}
