//! Field selector parsing and matching (spec/api.md 6.5).

use piecework_json::Value;

use crate::{kind::Kind, status::Status};

/// A conjunction of `(label, is_equality, value)` terms.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct FieldSelector {
    pub terms: Vec<(String, bool, String)>,
}

impl FieldSelector {
    /// Parses a field selector for the given kind.
    ///
    /// # Errors
    ///
    /// Returns a 400 status if it is malformed or uses a field label that the kind does not
    /// support.
    pub fn parse(kind: &Kind, text: &str) -> Result<Self, Status> {
        let mut terms = vec![];
        for term in split_unescaped(text) {
            if term.is_empty() {
                continue;
            }
            let malformed = || {
                Status::bad_request(format!(
                    "invalid selector: '{text}'; can't understand '{term}'"
                ))
            };
            let (label, equals, value) = split_term(term).ok_or_else(malformed)?;
            let value = unescape(value)
                .map_err(|error| Status::bad_request(format!("invalid field selector: {error}")))?;
            let label = label.trim();
            if find_pointer(kind, label).is_none() {
                return Err(Status::bad_request(if kind.strategy.names_kind_in_selector_errors {
                    format!("field label \"{label}\" not supported for {}", kind.kind)
                } else if kind.field_labels.is_empty() && kind.custom().is_none() {
                    format!(
                        "\"{label}\" is not a known field selector: only \"metadata.name\", \
                         \"metadata.namespace\""
                    )
                } else {
                    format!("field label not supported: {label}")
                }));
            }
            terms.push((label.to_owned(), equals, value));
        }
        Ok(FieldSelector { terms })
    }

    /// Returns true if the object satisfies every term. Absent fields compare as `""`, `false` or
    /// `0`, as upstream.
    pub fn matches(&self, kind: &Kind, object: &Value) -> bool {
        self.terms
            .iter()
            .all(|(label, equals, value)| field_equals(kind, object, label, value) == *equals)
    }

    /// Returns the JSON pointers that [`FieldSelector::matches`] reads, except the fallback for an
    /// Event's `source`.
    pub fn pointers<'a>(&'a self, kind: &'a Kind) -> impl Iterator<Item = &'a str> {
        self.terms.iter().filter_map(move |(label, ..)| find_pointer(kind, label))
    }

    /// Adds `metadata.name=NAME`.
    pub fn require_name(&mut self, name: &str) {
        self.terms.push(("metadata.name".to_owned(), true, name.to_owned()));
    }

    /// Returns the value of a `metadata.name=` term, as used by single-object lists and watches.
    pub fn name(&self) -> Option<&str> {
        self.terms
            .iter()
            .find(|(label, equals, _)| label == "metadata.name" && *equals)
            .map(|(_, _, value)| value.as_str())
    }

    /// Returns true if the selector matches every object.
    pub fn is_empty(&self) -> bool {
        self.terms.is_empty()
    }
}

fn find_pointer<'a>(kind: &'a Kind, label: &str) -> Option<&'a str> {
    match label {
        "metadata.name" => Some("/metadata/name"),
        "metadata.namespace" => Some("/metadata/namespace"),
        label => {
            if let Some(custom) = kind.custom() {
                let field = custom.selectable_fields.iter().find(|(name, _)| name == label);
                return field.map(|(_, pointer)| pointer.as_str());
            }
            kind.field_labels.iter().find(|(name, _)| *name == label).map(|(_, pointer)| *pointer)
        }
    }
}

fn field_equals(kind: &Kind, object: &Value, label: &str, expected: &str) -> bool {
    // This runs for every change and every node's watch. Built-in pointers have no escapes or
    // indices, so a plain split is enough.
    let lookup = |pointer: &str| {
        pointer.split('/').skip(1).try_fold(object, |value, field| value.get(field))
    };
    let is_custom = kind.custom().is_some();
    let actual = find_pointer(kind, label)
        .and_then(|pointer| if is_custom { object.pointer(pointer) } else { lookup(pointer) })
        .unwrap_or(&Value::Null);
    match actual {
        Value::String(text) if !text.is_empty() => text == expected,
        Value::Bool(true) => expected == "true",
        Value::Bool(false) => expected == "false",
        Value::Number(number) => number.to_string().as_str() == expected,
        _ if is_custom => expected.is_empty(),
        Value::Array(items) if !items.is_empty() => items.iter().any(|item| item["ip"] == expected),
        // As upstream, an Event's `source` falls back to `reportingComponent` (spec/api.md 6.5).
        _ if label == "source" => object["reportingComponent"].as_str().unwrap_or("") == expected,
        _ => expected == default_value(label),
    }
}

/// Returns the value that upstream uses for an unset field.
fn default_value(label: &str) -> &'static str {
    match label {
        "spec.hostNetwork" | "spec.unschedulable" => "false",
        "status.successful" | "status.replicas" => "0",
        _ => "",
    }
}

/// Splits at unescaped commas.
fn split_unescaped(text: &str) -> Vec<&str> {
    let mut pieces = vec![];
    let mut start = 0;
    let mut escaped = false;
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

/// Splits a term at its first `!=`, `==` or `=`.
fn split_term(term: &str) -> Option<(&str, bool, &str)> {
    let index = term.find('=')?;
    if let Some(label) = term[..index].strip_suffix('!') {
        return Some((label, false, &term[index + 1..]));
    }
    let value = &term[index + 1..];
    Some((&term[..index], true, value.strip_prefix('=').unwrap_or(value)))
}

/// Unescapes `\\`, `\,` and `\=`. Other escapes and bare separators are errors. As upstream, a bare
/// character is reported by its code point.
fn unescape(value: &str) -> Result<String, String> {
    let mut text = String::new();
    let mut characters = value.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => match characters.next() {
                Some(escaped @ ('\\' | ',' | '=')) => text.push(escaped),
                other => {
                    return Err(format!(
                        "invalid escape sequence: \\{}",
                        other.map(String::from).unwrap_or_default()
                    ));
                }
            },
            ',' | '=' => {
                return Err(format!("unescaped character in value: {}", u32::from(character)));
            }
            plain => text.push(plain),
        }
    }
    Ok(text)
}
