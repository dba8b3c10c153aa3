//! Recognizes the placeholders of envsubst, sed and template engines.

use std::{borrow::Cow, sync::LazyLock};

use libyaml_safer::{EventData, ScalarStyle};
use regex::{Captures, Regex};
use serde_json::Value;

use crate::read::events;

/// A way to write a variable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Syntax {
    Shell,
    /// `$(NAME)`, which Kubernetes itself expands in commands and `env`.
    Parentheses,
    /// Between other delimiters, of which this is the first.
    Delimited(&'static str),
    /// A word in capitals, such as `PROJECT_ID`.
    Bare,
}

/// Each pattern has one group, for the name. Earlier patterns take precedence.
const PATTERNS: [(Syntax, &str); 11] = [
    (Syntax::Delimited("{{"), r"\$?\{\{ *[.$]?([A-Za-z_][[:word:].-]*) *\}\}"),
    (Syntax::Shell, r#"\$\{([A-Za-z_][[:word:].]*)(?::?[-=?][^{}"'\n]*)?\}"#),
    (Syntax::Shell, r"\$([A-Za-z_][[:word:]]*)"),
    (Syntax::Parentheses, r"\$\(([A-Za-z_][[:word:].-]*)\)"),
    (Syntax::Delimited("#{"), r"#\{([A-Za-z_][[:word:].-]*)\}#"),
    (Syntax::Delimited("{"), r"\{([A-Za-z_][[:word:].-]*)\}"),
    (Syntax::Delimited("<"), r"<<?([A-Za-z_][[:word:] ./:-]*)>>?"),
    (Syntax::Delimited("%"), r"%%?([A-Za-z_][[:word:]]+)%%?"),
    (Syntax::Delimited("@"), r"@@?([A-Za-z_][[:word:].]+)@@?"),
    (Syntax::Delimited("__"), r"__([A-Z][[:word:]]*?)__"),
    (Syntax::Bare, r"(?-u:\b)([A-Z][A-Z0-9_]{2,}(?:-[A-Z][A-Z0-9_]+)*)(?-u:\b)"),
];

/// YAML's indicators, and the Unicode noncharacters that hide them from the parser.
const INDICATORS: [char; 4] = ['{', '}', '%', '@'];
const MASKS: [char; 4] = ['\u{fdd0}', '\u{fdd1}', '\u{fdd2}', '\u{fdd3}'];

static PLACEHOLDER: LazyLock<Regex> =
    LazyLock::new(|| compile(&PATTERNS.map(|(_, pattern)| pattern).join("|")));
static HELM_ACTION: LazyLock<Regex> = LazyLock::new(|| {
    compile(r#"\{\{[^}\n]*(\.(Values|Release|Chart|Capabilities)\.|(include|template) ")"#)
});

/// Text that asks the reader for a value.
static PROMPT: LazyLock<Regex> = LazyLock::new(|| {
    compile(concat!(
        r"(CHANGE|REPLACE|FILL).?(ME|THIS|WITH)|YOUR[ _-]|PLACEHOLDER|^(TODO|XXX+|<[^<>]*[^/>]>)$",
        r"|(?i)^(your[ _-]|(change|replace).?(me|this)$|placeholder$)",
    ))
});

fn compile(pattern: &str) -> Regex {
    Regex::new(pattern).unwrap_or_else(|error| unreachable!("the pattern is constant: {error}"))
}

/// One use of a variable.
pub struct Placeholder<'a> {
    pub syntax: Syntax,
    pub name: &'a str,
    /// The name with its delimiters.
    pub text: &'a str,
    /// The byte offset in the enclosing string.
    pub start: usize,
}

impl<'a> Placeholder<'a> {
    fn from_captures(captures: &Captures<'a>) -> Option<Self> {
        let whole = captures.get(0).filter(|whole| !has_helm_action(whole.as_str()))?;
        let mut groups = PATTERNS.iter().zip(captures.iter().skip(1));
        let (syntax, name) = groups.find_map(|(row, name)| Some((row.0, name?.as_str())))?;
        Some(Self { syntax, name, text: whole.as_str(), start: whole.start() })
    }

    /// Returns `x` for `${NAME:-x}` and `${NAME:=x}`.
    pub fn find_default(&self) -> Option<&'a str> {
        let rest = self.text.strip_prefix("${")?.strip_prefix(self.name)?.strip_suffix('}')?;
        rest.strip_prefix(":-").or(rest.strip_prefix(":="))
    }
}

/// Returns whether `text` refers to the values or helpers of a Helm chart.
pub fn has_helm_action(text: &str) -> bool {
    text.contains("{{") && HELM_ACTION.is_match(text)
}

/// Returns whether the value of a Secret has evidently not been filled in. Several lines or XML
/// are a file, whose variables are left to the program that reads it.
pub fn is_placeholder(value: &str) -> bool {
    let value = value.trim();
    let rest = replace(value, |found| {
        let is_evident = match found.syntax {
            Syntax::Bare => false,
            Syntax::Delimited("<" | "{{") => true,
            _ if found.text.starts_with("${") => true,
            _ => found.text == value && !value.contains(char::is_lowercase),
        };
        is_evident.then(String::new)
    });
    let is_file = value.contains(['\n', char::REPLACEMENT_CHARACTER]) || value.contains("</");
    !is_file && (rest != value || PROMPT.is_match(value))
}

/// Replaces each placeholder for which `edit` returns a text, which is not searched again.
pub fn replace(text: &str, mut edit: impl FnMut(&Placeholder) -> Option<String>) -> Cow<'_, str> {
    PLACEHOLDER.replace_all(text, |captures: &Captures| {
        let new = Placeholder::from_captures(captures).and_then(|found| edit(&found));
        new.unwrap_or_else(|| captures[0].to_owned())
    })
}

/// Makes placeholders valid in plain YAML scalars, without moving any line. Returns `None` if none
/// needs it, or if [`unmask`] could not undo it.
pub fn mask(text: &str) -> Option<String> {
    let masked = replace(text, |found| Some(translate(found.text, INDICATORS, MASKS)));
    (masked != text && !text.contains(MASKS) && !text.to_ascii_lowercase().contains("\\ufdd"))
        .then(|| masked.into_owned())
}

/// Restores the placeholders in a value that was parsed from the result of [`mask`].
pub fn unmask(value: &mut Value) {
    match value {
        Value::String(text) => *text = translate(text, MASKS, INDICATORS),
        Value::Array(items) => items.iter_mut().for_each(unmask),
        Value::Object(fields) => {
            for (key, mut field) in std::mem::take(fields) {
                unmask(&mut field);
                fields.insert(translate(&key, MASKS, INDICATORS), field);
            }
        }
        _ => {}
    }
}

/// Returns the scalars of a masked document that are strings only because of the mask.
pub fn list_unquoted(masked: &str) -> Vec<String> {
    if !masked.contains(MASKS) {
        return Vec::new();
    }
    let events = events::parse(masked, 0).map_while(Result::ok);
    Vec::from_iter(events.filter_map(|event| match event.data {
        EventData::Scalar { value, style: ScalarStyle::Plain, .. }
            if value.starts_with(MASKS) || (event.is_in_flow && value.contains(MASKS[0])) =>
        {
            Some(translate(&value, MASKS, INDICATORS))
        }
        _ => None,
    }))
}

fn translate(text: &str, from: [char; 4], to: [char; 4]) -> String {
    text.chars().map(|c| from.iter().position(|&old| old == c).map_or(c, |at| to[at])).collect()
}
