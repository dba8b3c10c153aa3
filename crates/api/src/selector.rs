//! Label selectors and field selectors (spec/api.md 6.5): parse, match, print.
//!
//! In: the text of a query parameter or the object form. Out: a value that matches objects. Never: a lookup of other objects.

use crate::{kinds::Kind, names, status::Status};
use piecework_json::{Map, Value};
use std::fmt;

/// All requirements must hold; none means every object.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct LabelSelector {
    pub requirements: Vec<Requirement>,
}
/// One demand on a label.
#[derive(Debug, Clone, PartialEq)]
pub struct Requirement {
    pub key: String,
    pub operator: Operator,
    pub values: Vec<String>,
}
/// `=` is In with one value, `!=` NotIn with one value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operator {
    In,
    NotIn,
    Exists,
    DoesNotExist,
    GreaterThan,
    LessThan,
}

impl LabelSelector {
    /// The query form: `a=b,c in (d,e),!f`. 400 when it does not parse.
    pub fn parse(text: &str) -> Result<Self, Status> {
        parse_requirements(text).map(|requirements| LabelSelector { requirements }).map_err(Status::bad_request)
    }

    /// The object form (`matchLabels`, `matchExpressions`). An absent selector (null) matches nothing, an empty one everything.
    pub fn from_object(selector: &Value) -> Result<Self, String> {
        if selector.is_null() {
            let never = Requirement { key: String::new(), operator: Operator::In, values: vec![] };
            return Ok(LabelSelector { requirements: vec![never] });
        }
        let mut requirements = vec![];
        if let Some(labels) = selector["matchLabels"].as_object() {
            let mut pairs: Vec<_> = labels.iter().collect();
            pairs.sort_by_key(|(key, _)| key.as_str());
            for (key, value) in pairs {
                let value = value.as_str().ok_or_else(|| format!("value of label {key} is not a string"))?;
                requirements.push(checked(key, Operator::In, vec![value.to_owned()])?);
            }
        }
        for expression in selector["matchExpressions"].as_array().into_iter().flatten() {
            let key = expression["key"].as_str().unwrap_or_default();
            let values = texts(&expression["values"]);
            let operator = match expression["operator"].as_str().unwrap_or_default() {
                "In" => Operator::In,
                "NotIn" => Operator::NotIn,
                "Exists" => Operator::Exists,
                "DoesNotExist" => Operator::DoesNotExist,
                other => return Err(format!("\"{other}\" is not a valid label selector operator")),
            };
            requirements.push(checked(key, operator, values)?);
        }
        Ok(LabelSelector { requirements })
    }

    /// Whether labels fulfil every requirement. Absent labels are an empty map.
    pub fn matches(&self, labels: Option<&Map>) -> bool {
        self.requirements.iter().all(|r| r.matches(labels.and_then(|l| l.get(&r.key)).and_then(Value::as_str)))
    }

    /// Whether every object matches.
    pub fn is_empty(&self) -> bool {
        self.requirements.is_empty()
    }
}

impl Requirement {
    /// Whether the value of the label (None: absent) fulfils this.
    pub fn matches(&self, value: Option<&str>) -> bool {
        let number = |text: &str| text.parse::<i64>().ok();
        let limit = || self.values.first().and_then(|v| number(v));
        match self.operator {
            Operator::In => value.is_some_and(|v| self.values.iter().any(|w| w == v)),
            Operator::NotIn => value.is_none_or(|v| self.values.iter().all(|w| w != v)),
            Operator::Exists => value.is_some(),
            Operator::DoesNotExist => value.is_none(),
            Operator::GreaterThan => value.and_then(number).zip(limit()).is_some_and(|(v, l)| v > l),
            Operator::LessThan => value.and_then(number).zip(limit()).is_some_and(|(v, l)| v < l),
        }
    }
}

impl fmt::Display for LabelSelector {
    /// The query form; parses back to the same selector.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, requirement) in self.requirements.iter().enumerate() {
            if index > 0 {
                formatter.write_str(",")?;
            }
            let (key, values) = (&requirement.key, requirement.values.join(","));
            match (requirement.operator, requirement.values.len()) {
                (Operator::In, 1) => write!(formatter, "{key}={values}"),
                (Operator::NotIn, 1) => write!(formatter, "{key}!={values}"),
                (Operator::In, _) => write!(formatter, "{key} in ({values})"),
                (Operator::NotIn, _) => write!(formatter, "{key} notin ({values})"),
                (Operator::Exists, _) => write!(formatter, "{key}"),
                (Operator::DoesNotExist, _) => write!(formatter, "!{key}"),
                (Operator::GreaterThan, _) => write!(formatter, "{key}>{values}"),
                (Operator::LessThan, _) => write!(formatter, "{key}<{values}"),
            }?;
        }
        Ok(())
    }
}

fn texts(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// A requirement whose key, values and number of values fit.
fn checked(key: &str, operator: Operator, values: Vec<String>) -> Result<Requirement, String> {
    let mut faults = vec![];
    let wrong = names::qualified_name(key);
    if !wrong.is_empty() {
        faults.push(format!("key: Invalid value: {key:?}: {}", wrong.join("; ")));
    }
    let all = || Value::from(values.clone());
    match operator {
        Operator::In | Operator::NotIn if values.is_empty() => {
            faults.push("values: Invalid value: []: for 'in', 'notin' operators, values set can't be empty".to_owned());
        }
        Operator::Exists | Operator::DoesNotExist if !values.is_empty() => {
            faults.push(format!("values: Invalid value: {}: values set must be empty for exists and does not exist", all()));
        }
        Operator::GreaterThan | Operator::LessThan if values.len() != 1 => {
            faults.push(format!("values: Invalid value: {}: for 'Gt', 'Lt' operators, exactly one value is required", all()));
        }
        Operator::GreaterThan | Operator::LessThan if values[0].parse::<i64>().is_err() => {
            faults.push(format!("values[0]: Invalid value: {:?}: for 'Gt', 'Lt' operators, the value must be an integer", values[0]));
        }
        _ => {}
    }
    for (index, value) in values.iter().enumerate() {
        let wrong = names::label_value(value);
        if !wrong.is_empty() && faults.len() < crate::validation::MAXIMUM_REPORTED_ERRORS {
            faults.push(format!("values[{index}][{}]: Invalid value: {value:?}: {}", crate::status::shortened(key), wrong.join("; ")));
        }
    }
    match faults.as_slice() {
        [] => Ok(Requirement { key: key.into(), operator, values }),
        [one] => Err(one.clone()),
        several => Err(format!("[{}]", several.join(", "))),
    }
}

#[derive(Debug, Clone, PartialEq)]
enum Token<'a> {
    Word(&'a str),
    Mark(&'a str),
}

fn tokens(text: &str) -> Vec<Token<'_>> {
    const MARKS: &str = "=!(),><";
    let mut list = vec![];
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        let length = if MARKS.contains(first) {
            if rest.starts_with("==") || rest.starts_with("!=") { 2 } else { 1 }
        } else {
            rest.find(|c: char| c.is_whitespace() || MARKS.contains(c)).unwrap_or(rest.len())
        };
        let (token, after) = rest.split_at(length);
        list.push(if MARKS.contains(first) { Token::Mark(token) } else { Token::Word(token) });
        rest = after.trim_start();
    }
    list
}

/// The text of the token at `at`, as messages quote it; "" is the end.
fn literal<'a>(tokens: &[Token<'a>], at: usize) -> &'a str {
    match tokens.get(at) {
        Some(Token::Word(text) | Token::Mark(text)) => text,
        None => "",
    }
}

fn parse_requirements(text: &str) -> Result<Vec<Requirement>, String> {
    let tokens = tokens(text);
    let mut requirements = vec![];
    let mut at = 0;
    while at < tokens.len() {
        if !begins_requirement(&tokens, at) {
            return Err(format!("found '{}', expected: !, identifier, or 'end of string'", literal(&tokens, at)));
        }
        let (requirement, next) = parse_one(&tokens, at).map_err(|why| format!("unable to parse requirement: {why}"))?;
        requirements.push(requirement);
        match tokens.get(next) {
            None => break,
            Some(Token::Mark(",")) if begins_requirement(&tokens, next + 1) => at = next + 1,
            Some(Token::Mark(",")) => return Err(format!("found '{}', expected: identifier after ','", literal(&tokens, next + 1))),
            Some(_) => return Err(format!("found '{}', expected: ',' or 'end of string'", literal(&tokens, next))),
        }
    }
    Ok(requirements)
}

fn begins_requirement(tokens: &[Token<'_>], at: usize) -> bool {
    matches!(tokens.get(at), Some(Token::Word(_) | Token::Mark("!")))
}

/// One requirement starting at `at`; also the index of the token after it.
fn parse_one(tokens: &[Token<'_>], at: usize) -> Result<(Requirement, usize), String> {
    let absent = tokens[at] == Token::Mark("!");
    let at = if absent { at + 1 } else { at };
    let Some(Token::Word(key)) = tokens.get(at) else {
        return Err(format!("found '{}', expected: identifier", literal(tokens, at)));
    };
    let wrong = names::qualified_name(key);
    if !wrong.is_empty() {
        // Upstream has no path for the key of a selector in a query, and says so.
        return Err(format!("<nil>: Invalid value: {key:?}: {}", wrong.join("; ")));
    }
    if absent {
        return Ok((checked(key, Operator::DoesNotExist, vec![])?, at + 1));
    }
    match tokens.get(at + 1) {
        None | Some(Token::Mark(",")) => Ok((checked(key, Operator::Exists, vec![])?, at + 1)),
        Some(Token::Mark(mark @ ("=" | "==" | "!=" | ">" | "<"))) => {
            let (value, next) = match tokens.get(at + 2) {
                Some(Token::Word(word)) => (*word, at + 3),
                None | Some(Token::Mark(",")) => ("", at + 2),
                Some(_) => return Err(format!("found '{}', expected: identifier", literal(tokens, at + 2))),
            };
            let operator = match *mark {
                "!=" => Operator::NotIn,
                ">" => Operator::GreaterThan,
                "<" => Operator::LessThan,
                _ => Operator::In,
            };
            Ok((checked(key, operator, vec![value.to_owned()])?, next))
        }
        Some(Token::Word(name @ ("in" | "notin"))) => {
            let operator = if *name == "in" { Operator::In } else { Operator::NotIn };
            let (values, next) = parse_set(tokens, at + 2)?;
            Ok((checked(key, operator, values)?, next))
        }
        Some(_) => Err(format!("found '{}', expected: in, notin, =, ==, !=, gt, lt", literal(tokens, at + 1))),
    }
}

/// `(a,b)`; an empty place is the empty value, also the only one of `()`.
fn parse_set(tokens: &[Token<'_>], at: usize) -> Result<(Vec<String>, usize), String> {
    if tokens.get(at) != Some(&Token::Mark("(")) {
        return Err(format!("found '{}' expected: '('", literal(tokens, at)));
    }
    let mut values: Vec<String> = vec![];
    let mut current: Option<&str> = None;
    let mut at = at + 1;
    if !matches!(tokens.get(at), Some(Token::Word(_) | Token::Mark("," | ")"))) {
        return Err(format!("found '{}', expected: ',', ')' or identifier", literal(tokens, at)));
    }
    loop {
        match tokens.get(at) {
            Some(Token::Word(word)) if current.is_none() => current = Some(*word),
            Some(Token::Mark(",")) => values.push(current.take().unwrap_or_default().to_owned()),
            Some(Token::Mark(")")) => {
                values.push(current.unwrap_or_default().to_owned());
                values.sort();
                values.dedup();
                return Ok((values, at + 1));
            }
            _ if current.is_some() => return Err(format!("found '{}', expected: ',' or ')'", literal(tokens, at))),
            _ => return Err(format!("found '{}', expected: ',', or identifier", literal(tokens, at))),
        }
        at += 1;
    }
}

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
                return Err(Status::bad_request(match kind.kind {
                    "Job" => format!("field label \"{label}\" not supported for Job"),
                    _ if kind.field_labels.is_empty() => {
                        format!("\"{label}\" is not a known field selector: only \"metadata.name\", \"metadata.namespace\"")
                    }
                    _ => format!("field label not supported: {label}"),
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

#[cfg(test)]
#[path = "selector_tests.rs"]
mod tests;
