//! Finds the line that says why a program failed, and reduces it to what one cause has in common.

use std::{cmp::Reverse, path::Path};

use piecework_api::text::truncate;

const MAX_LINE_BYTES: usize = 1000;
/// What R, Node.js, Rust and Go print after any error.
const TRAILERS: [&str; 4] = ["Execution halted", "Node.js v", "note: run with", "exit status "];
const QUOTES: [char; 7] = ['\'', '"', '`', '‘', '’', '“', '”'];

/// Returns the last line with text, preferring one that is neither a trailer nor indented, as the
/// frames of a stack trace are.
pub(crate) fn select(lines: &[String]) -> Option<String> {
    // A progress bar redraws its line after each carriage return.
    let visible = lines.iter().filter_map(|line| line.trim_end().rsplit('\r').next());
    let with_text = visible.map(strip_escapes).filter(|line| line.contains(char::is_alphanumeric));
    let line = with_text.max_by_key(|line| {
        !line.starts_with(char::is_whitespace)
            && !TRAILERS.iter().any(|trailer| line.starts_with(trailer))
    })?;
    Some(truncate(&line, MAX_LINE_BYTES).to_owned())
}

/// Returns the words of `line` without the item's `values`, quoted strings, paths and numbers.
pub(crate) fn normalize(line: &str, values: &[String]) -> String {
    let paths = values.iter().map(Path::new);
    let forms = paths.flat_map(|path| [Some(path.as_os_str()), path.file_name(), path.file_stem()]);
    let mut forms: Vec<&str> = forms.filter_map(|form| form?.to_str()).collect();
    forms.retain(|form| !form.is_empty());
    forms.sort_by_key(|form| Reverse(form.len()));
    let line = remove_quoted(&forms.into_iter().fold(line.to_owned(), remove_value));
    let words = line
        .split_whitespace()
        .filter(|token| !token.contains('/'))
        .flat_map(|token| token.split(|character: char| !character.is_alphanumeric()))
        .filter(|word| !word.is_empty() && !word.contains(char::is_numeric));
    Vec::from_iter(words).join(" ")
}

fn strip_escapes(line: &str) -> String {
    let mut parts = line.split("\x1b[");
    let first = parts.next();
    let rest = parts.filter_map(|part| Some(part.split_once(char::is_alphabetic)?.1));
    first.into_iter().chain(rest).collect()
}

/// Removes `value` wherever it is not part of a longer word.
fn remove_value(line: String, value: &str) -> String {
    let mut kept = String::new();
    let mut position = 0;
    for (start, _) in line.match_indices(value) {
        let end = start + value.len();
        if !line[..start].ends_with(char::is_alphanumeric)
            && !line[end..].starts_with(char::is_alphanumeric)
        {
            kept.push_str(&line[position..start]);
            position = end;
        }
    }
    kept + &line[position..]
}

/// An apostrophe within a word neither opens nor closes a string. A line with all its words in
/// quotes, such as a JSON log record, stays whole.
fn remove_quoted(line: &str) -> String {
    let mut kept = String::new();
    let mut position = 0;
    let mut opening = None;
    for (start, quote) in line.match_indices(QUOTES) {
        let end = start + quote.len();
        match opening {
            None if !line[..start].ends_with(char::is_alphanumeric) => opening = Some(start),
            Some(opened_at) if !line[end..].starts_with(char::is_alphanumeric) => {
                kept.push_str(&line[position..opened_at]);
                position = end;
                opening = None;
            }
            _ => {}
        }
    }
    kept.push_str(&line[position..]);
    if kept.contains(char::is_alphabetic) { kept } else { line.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_the_message_of_a_stack_trace() {
        for (output, expected) in [
            ("Traceback:\n  File x\n\x1b[1;35mKeyError\x1b[0m: 1\n\n", Some("KeyError: 1")),
            ("TypeError: x\n    at f (a.js:1)\n}\n\nNode.js v18.0.0", Some("TypeError: x")),
            ("  first\n10%\r  second", Some("  second")),
            ("\n---", None),
        ] {
            let lines = Vec::from_iter(output.lines().map(str::to_owned));
            assert_eq!(select(&lines).as_deref(), expected);
        }
    }

    #[test]
    fn removes_what_differs_between_items() {
        for (line, value, expected) in [
            ("gzip: can't open 'it's here': File exists", "", "gzip can t open File exists"),
            ("ValueError: -1.5e-3 at 0x7f in /tmp/abc", "", "ValueError at in"),
            ("no sample named New York", "data/New York.csv", "no sample named"),
            ("a: bad data", "a", "bad data"),
            (r#"{"error": "disk full", "at": 17}"#, "", "error disk full at"),
        ] {
            assert_eq!(normalize(line, &[value.to_owned()]), expected);
        }
    }
}
