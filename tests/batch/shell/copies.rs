//! Compares a line of a table, run with `--upload` and `--collect`, with the same in a shell.

use std::path::Path;

use super::effects::Effects;

/// How a line differs because its items work in copies.
pub enum Difference {
    /// It fails with this message.
    Fails(&'static str),
    /// It has the effects of this other line.
    Equals(&'static str),
}

/// Fails on any difference that `known` does not list by a part of `line`.
/// `observe` runs a line with additional options for piecework.
pub fn compare(
    line: &str,
    mut expected: Effects,
    project: &Path,
    known: &[(&str, Difference)],
    observe: impl Fn(&str, &str) -> (Effects, String),
) {
    let difference = known.iter().find(|(part, _)| line.contains(part)).map(|(_, found)| found);
    if let Some(Difference::Equals(other)) = difference {
        expected = observe(other, "").0;
    }
    let mut report = String::new();
    // With --collect, an item that writes nothing fails.
    for collect in ["", "--collect ."] {
        let (actual, messages) =
            observe(line, &format!("--upload {} {collect}", project.display()));
        let is_right = match difference {
            Some(Difference::Fails(text)) => !actual.has_succeeded && messages.contains(text),
            _ => actual == expected,
        };
        if is_right {
            return;
        }
        report += &format!("{line}\n{messages}{}\n\n", actual.describe_changes(&expected));
    }
    panic!("{report}");
}

/// Replaces the path of the project or its copy at the end of each line of escaped `output`.
pub fn hide_directory(output: &str) -> String {
    let lines = output.split("\\n").map(|line| {
        let is_directory = ["/work", "/project", "/alias"].iter().any(|name| line.ends_with(name));
        match line.split_once('/') {
            Some((before, _)) if is_directory => format!("{before}DIRECTORY\n"),
            _ => format!("{line}\n"),
        }
    });
    lines.collect()
}
