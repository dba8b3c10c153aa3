//! Turns YAML text into events, with the syntax that kubectl accepts.
//!
//! kubectl's parser descends from libyaml, whose port does the work here. This module bridges the
//! few places where they have diverged.

use std::{
    io::{BufReader, Cursor},
    sync::LazyLock,
};

use libyaml_safer::{Encoding, EventData, MappingStyle, Parser, ScalarStyle, SequenceStyle};
use regex::{Captures, Regex};

/// A Unicode noncharacter that is put into the text to steer libyaml, and removed from scalars.
const MARK: char = '\u{fdd4}';

/// An escape, a colon that ends an item as in `[ls, remote:]`, or a tag before a comma.
static DIVERGENCE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r#"\\[\\'/]|[^\s"'\\\[\]{},]:[,\]}]|!(?:<[^\s<>]*>|[[:word:];/?:@&=+$.%!~*'()-]*),"#)
        .unwrap_or_else(|error| unreachable!("the pattern is constant: {error}"))
});

pub struct Event {
    pub data: EventData,
    /// Starts at 1.
    pub line: usize,
    /// Whether the event is inside `[]` or `{}`.
    pub is_in_flow: bool,
}

/// A mistake in YAML text, with what to do about it.
#[derive(Debug)]
pub struct YamlError {
    pub line: usize,
    pub message: String,
}

impl YamlError {
    pub fn new(line: usize, message: impl Into<String>) -> Self {
        Self { line, message: message.into() }
    }
}

/// Returns the events of `text`, which follows `lines_before` lines. Stop at the first error.
pub fn parse(text: &str, lines_before: usize) -> impl Iterator<Item = Result<Event, YamlError>> {
    let mut parser = Parser::new();
    parser.set_encoding(Encoding::Utf8);
    parser.set_input(BufReader::new(Cursor::new(insert_marks(text))));
    let mut flow_depth = 0_usize;
    parser.map(move |event| {
        let event = event.map_err(|error| explain(&error, text, lines_before))?;
        let line = lines_before + event.start_mark.line as usize + 1;
        let is_in_flow = flow_depth > 0;
        let mut data = event.data;
        match &mut data {
            EventData::SequenceStart { style: SequenceStyle::Flow, .. }
            | EventData::MappingStart { style: MappingStyle::Flow, .. } => flow_depth += 1,
            EventData::SequenceEnd | EventData::MappingEnd if is_in_flow => flow_depth -= 1,
            EventData::Scalar { value, style: ScalarStyle::Plain, .. }
                if is_in_flow && value.contains('?') =>
            {
                return Err(YamlError::new(line, "a value in [] or {} contains `?`; quote it"));
            }
            EventData::Scalar { value, style, .. } if value.contains(MARK) => {
                if *style == ScalarStyle::DoubleQuoted && value.contains(&format!("/{MARK}")) {
                    return Err(YamlError::new(line, r"`\/` is not an escape; write `/`"));
                }
                *value = value.replace(&format!("\\{MARK}"), "").replace(MARK, "");
            }
            _ => {}
        }
        Ok(Event { data, line, is_in_flow })
    })
}

/// Each mark is harmless inside a scalar or a comment, so this need not know where they are.
fn insert_marks(text: &str) -> String {
    let marked = DIVERGENCE.replace_all(text, |found: &Captures| match &found[0] {
        r"\\" => r"\\".to_owned(),
        // kubectl knows this escape and libyaml does not. For the next one, it is the reverse.
        r"\'" => format!(r"\\{MARK}'"),
        r"\/" => format!(r"\/{MARK}"),
        item if item.ends_with(":,") || !item.ends_with(',') => {
            let (value, delimiter) = item.split_at(item.len() - 1);
            format!("{}{MARK}{delimiter}", value.replace('!', &format!("!{MARK}")))
        }
        // The port panics at such a tag, and the mark makes it an error instead.
        tag => tag.replace('!', &format!("!{MARK}")),
    });
    // The port also panics if some scalars end with the text.
    marked.into_owned() + if text.ends_with('\n') { "" } else { "\n" }
}

fn explain(error: &libyaml_safer::Error, text: &str, lines_before: usize) -> YamlError {
    let problem = error.problem();
    let Some(mark) = error.problem_mark() else {
        let is_control = |c: char| c.is_control() && !c.is_whitespace();
        let index = text.lines().position(|line| line.contains(is_control)).unwrap_or_default();
        let message = format!("{problem}; remove them, or save the file as UTF-8");
        return YamlError::new(lines_before + index + 1, message);
    };
    let line = text.lines().nth(mark.line as usize).unwrap_or_default();
    let advice = match line.trim_start_matches([' ', '-']).starts_with('\t') {
        true => "indent with spaces instead of tabs",
        false => "check the indentation and brackets, or put the value in single quotes",
    };
    let start = error.context_mark().filter(|start| start.line != mark.line);
    let context = error.context().zip(start).map_or_else(String::new, |(context, start)| {
        format!(", {context} from line {}", lines_before + start.line as usize + 1)
    });
    let message = format!("{problem} in column {}{context}; {advice}", mark.column + 1);
    YamlError::new(lines_before + mark.line as usize + 1, message)
}
