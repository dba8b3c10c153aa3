//! Label selectors (spec/api.md 6.5): parse, match, print. Those of fields are in `field`.
//!
//! In: the text of a query parameter or the object form. Out: a value that matches objects. Never: a lookup of other objects.

mod field;

pub use field::FieldSelector;

use crate::{names, status::Status};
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

/// An error from converting a `LabelSelector` object.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SelectorError {
    /// A `matchLabels` value is not a string.
    #[error("value of label {key} is not a string")]
    NonStringValue { key: String },
    /// A `matchExpressions` entry has an unknown operator.
    #[error("\"{0}\" is not a valid label selector operator")]
    UnknownOperator(String),
    /// A key or value is invalid, or the number of values does not suit the operator.
    #[error("{0}")]
    InvalidRequirement(String),
}

impl LabelSelector {
    /// The query form: `a=b,c in (d,e),!f`. 400 when it does not parse.
    pub fn parse(text: &str) -> Result<Self, Status> {
        parse_requirements(text).map(|requirements| LabelSelector { requirements }).map_err(Status::bad_request)
    }

    /// The object form (`matchLabels`, `matchExpressions`). An absent selector (null) matches nothing, an empty one everything.
    pub fn from_object(selector: &Value) -> Result<Self, SelectorError> {
        if selector.is_null() {
            let never = Requirement { key: String::new(), operator: Operator::In, values: vec![] };
            return Ok(LabelSelector { requirements: vec![never] });
        }
        let mut requirements = vec![];
        if let Some(labels) = selector["matchLabels"].as_object() {
            let mut pairs: Vec<_> = labels.iter().collect();
            pairs.sort_by_key(|(key, _)| key.as_str());
            for (key, value) in pairs {
                let value = value.as_str().ok_or_else(|| SelectorError::NonStringValue { key: key.to_string() })?;
                requirements.push(checked(key, Operator::In, vec![value.to_owned()]).map_err(SelectorError::InvalidRequirement)?);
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
                other => return Err(SelectorError::UnknownOperator(other.to_owned())),
            };
            requirements.push(checked(key, operator, values).map_err(SelectorError::InvalidRequirement)?);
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
        if !wrong.is_empty() && faults.len() < crate::status::MAXIMUM_REPORTED_ERRORS {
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

#[cfg(test)]
mod tests;
