//! Field selectors (spec/api.md 6.5): parse, match, print.
//!
//! In: the text of a query parameter. Out: a value that matches objects. Never: a field that the kind does not offer.

use piecework_json::Value;

use crate::{kind::Kind, status::Status};

/// Terms over fields: (label, equals?, value). All must hold.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct FieldSelector {
    pub terms: Vec<(String, bool, String)>,
}

impl FieldSelector {
    /// Parses and checks the labels against the kind's list. 400 when unsupported or malformed. Terms are (label, equals?, value).
    pub fn parse(kind: &Kind, text: &str) -> Result<Self, Status> {
        let mut terms = vec![];
        for term in split_unescaped(text) {
            if term.is_empty() {
                continue;
            }
            let malformed = || Status::bad_request(format!("invalid selector: '{text}'; can't understand '{term}'"));
            let (label, equals, value) = split_term(term).ok_or_else(malformed)?;
            let value = unescape(value).map_err(|why| Status::bad_request(format!("invalid field selector: {why}")))?;
            let label = label.trim();
            if pointer(kind, label).is_none() {
                return Err(Status::bad_request(if kind.strategy.names_kind_in_selector_errors {
                    format!("field label \"{label}\" not supported for {}", kind.kind)
                } else if kind.field_labels.is_empty() {
                    format!("\"{label}\" is not a known field selector: only \"metadata.name\", \"metadata.namespace\"")
                } else {
                    format!("field label not supported: {label}")
                }));
            }
            terms.push((label.to_owned(), equals, value));
        }
        Ok(FieldSelector { terms })
    }

    /// Whether the object fulfils every term. Absent fields are "" (false and 0 where upstream prints them so).
    pub fn matches(&self, kind: &Kind, object: &Value) -> bool {
        self.terms.iter().all(|(label, equals, value)| field_is(kind, object, label, value) == *equals)
    }

    /// The JSON pointers of all that [`FieldSelector::matches`] reads, but of an Event.
    pub fn pointers(&self, kind: &Kind) -> impl Iterator<Item = &'static str> {
        self.terms.iter().filter_map(|(label, ..)| pointer(kind, label))
    }

    /// Adds `metadata.name=NAME`.
    pub fn require_name(&mut self, name: &str) {
        self.terms.push(("metadata.name".to_owned(), true, name.to_owned()));
    }

    /// The value demanded by `metadata.name=`, if any (single-object lists and watches).
    pub fn name(&self) -> Option<&str> {
        self.terms.iter().find(|(label, equals, _)| label == "metadata.name" && *equals).map(|(_, _, value)| value.as_str())
    }

    /// Whether every object matches.
    pub fn is_empty(&self) -> bool {
        self.terms.is_empty()
    }
}

fn pointer(kind: &Kind, label: &str) -> Option<&'static str> {
    match label {
        "metadata.name" => Some("/metadata/name"),
        "metadata.namespace" => Some("/metadata/namespace"),
        label => kind.field_labels.iter().find(|(name, _)| *name == label).map(|(_, pointer)| *pointer),
    }
}

fn field_is(kind: &Kind, object: &Value, label: &str, wanted: &str) -> bool {
    // A table's pointers have neither escapes nor numbers, and this is asked of every change for every node.
    let at = |pointer: &str| pointer.split('/').skip(1).try_fold(object, |value, field| value.get(field));
    let found = pointer(kind, label).and_then(at).unwrap_or(&Value::Null);
    match found {
        Value::String(text) if !text.is_empty() => text == wanted,
        Value::Bool(true) => wanted == "true",
        Value::Bool(false) => wanted == "false",
        Value::Number(number) => number.to_string().as_str() == wanted,
        Value::Array(items) if !items.is_empty() => items.iter().any(|item| item["ip"] == wanted),
        // An Event without source names its reporter there (spec/api.md 6.5; upstream's selectable fields do the same).
        _ if label == "source" => object["reportingComponent"].as_str().unwrap_or("") == wanted,
        _ => wanted == absent(label),
    }
}

/// What upstream prints for a field that is not set.
fn absent(label: &str) -> &'static str {
    match label {
        "spec.hostNetwork" | "spec.unschedulable" => "false",
        "status.successful" | "status.replicas" => "0",
        _ => "",
    }
}

/// Pieces between commas that are not escaped.
fn split_unescaped(text: &str) -> Vec<&str> {
    let (mut pieces, mut start, mut escaped) = (vec![], 0, false);
    for (index, byte) in text.bytes().enumerate() {
        match byte {
            b',' if !escaped => {
                pieces.push(&text[start..index]);
                start = index + 1;
            }
            _ => {}
        }
        escaped = byte == b'\\' && !escaped;
    }
    pieces.push(&text[start..]);
    pieces
}

/// At the first operator: `!=`, `==` or `=`.
fn split_term(term: &str) -> Option<(&str, bool, &str)> {
    let at = term.find('=')?;
    if let Some(label) = term[..at].strip_suffix('!') {
        return Some((label, false, &term[at + 1..]));
    }
    let value = &term[at + 1..];
    Some((&term[..at], true, value.strip_prefix('=').unwrap_or(value)))
}

/// `\\`, `\,` and `\=` stand for themselves; a bare `=` or another escape is malformed. Upstream tells a bare character by its number.
fn unescape(value: &str) -> Result<String, String> {
    let mut text = String::new();
    let mut characters = value.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => match characters.next() {
                Some(escaped @ ('\\' | ',' | '=')) => text.push(escaped),
                other => return Err(format!("invalid escape sequence: \\{}", other.map(String::from).unwrap_or_default())),
            },
            ',' | '=' => return Err(format!("unescaped character in value: {}", u32::from(character))),
            plain => text.push(plain),
        }
    }
    Ok(text)
}
