//! Label and field selectors (spec/api.md 6.5).

mod field;

use std::fmt;

pub use field::FieldSelector;
use piecework_json::{Map, Value};

use crate::{names, status::Status};

/// A conjunction of label requirements. An empty selector matches every object.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct LabelSelector {
    pub requirements: Vec<Requirement>,
}
/// A condition on one label.
#[derive(Debug, Clone, PartialEq)]
pub struct Requirement {
    pub key: String,
    pub operator: Operator,
    pub values: Vec<String>,
}
/// A requirement's operator. `=` and `!=` are `In` and `NotIn` with one value.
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
    /// Parses the query form, such as `a=b,c in (d,e),!f`.
    ///
    /// # Errors
    ///
    /// Returns a 400 status if the syntax, a key or a value is invalid.
    pub fn parse(text: &str) -> Result<Self, Status> {
        parse_requirements(text)
            .map(|requirements| LabelSelector { requirements })
            .map_err(Status::bad_request)
    }

    /// Converts the object form (`matchLabels`, `matchExpressions`). A null selector matches
    /// nothing and an empty one everything.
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
                let value = value
                    .as_str()
                    .ok_or_else(|| SelectorError::NonStringValue { key: key.to_string() })?;
                requirements.push(
                    build_requirement(key, Operator::In, vec![value.to_owned()])
                        .map_err(SelectorError::InvalidRequirement)?,
                );
            }
        }
        for expression in selector["matchExpressions"].as_array().into_iter().flatten() {
            let key = expression["key"].as_str().unwrap_or_default();
            let values = collect_strings(&expression["values"]);
            let operator = match expression["operator"].as_str().unwrap_or_default() {
                "In" => Operator::In,
                "NotIn" => Operator::NotIn,
                "Exists" => Operator::Exists,
                "DoesNotExist" => Operator::DoesNotExist,
                other => return Err(SelectorError::UnknownOperator(other.to_owned())),
            };
            requirements.push(
                build_requirement(key, operator, values)
                    .map_err(SelectorError::InvalidRequirement)?,
            );
        }
        Ok(LabelSelector { requirements })
    }

    /// Returns true if the labels satisfy every requirement. `None` is treated as an empty map.
    pub fn matches(&self, labels: Option<&Map>) -> bool {
        self.requirements
            .iter()
            .all(|r| r.matches(labels.and_then(|l| l.get(&r.key)).and_then(Value::as_str)))
    }

    /// Returns true if the selector matches every object.
    pub fn is_empty(&self) -> bool {
        self.requirements.is_empty()
    }
}

impl Requirement {
    /// Returns true if the label value (`None` if absent) satisfies the requirement.
    pub fn matches(&self, value: Option<&str>) -> bool {
        let number = |text: &str| text.parse::<i64>().ok();
        let limit = || self.values.first().and_then(|v| number(v));
        match self.operator {
            Operator::In => value.is_some_and(|v| self.values.iter().any(|w| w == v)),
            Operator::NotIn => value.is_none_or(|v| self.values.iter().all(|w| w != v)),
            Operator::Exists => value.is_some(),
            Operator::DoesNotExist => value.is_none(),
            Operator::GreaterThan => {
                value.and_then(number).zip(limit()).is_some_and(|(v, l)| v > l)
            }
            Operator::LessThan => value.and_then(number).zip(limit()).is_some_and(|(v, l)| v < l),
        }
    }
}

impl fmt::Display for LabelSelector {
    /// Formats the selector in query form.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, requirement) in self.requirements.iter().enumerate() {
            if index > 0 {
                formatter.write_str(",")?;
            }
            let key = &requirement.key;
            let values = requirement.values.join(",");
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

fn collect_strings(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Builds a requirement after validating its key and values.
fn build_requirement(
    key: &str,
    operator: Operator,
    values: Vec<String>,
) -> Result<Requirement, String> {
    let mut errors = vec![];
    let messages = names::validate_qualified_name(key);
    if !messages.is_empty() {
        errors.push(format!("key: Invalid value: {key:?}: {}", messages.join("; ")));
    }
    let all_values = || Value::from(values.clone());
    match operator {
        Operator::In | Operator::NotIn if values.is_empty() => {
            errors.push(
                "values: Invalid value: []: for 'in', 'notin' operators, values set can't be empty"
                    .to_owned(),
            );
        }
        Operator::Exists | Operator::DoesNotExist if !values.is_empty() => {
            errors.push(format!(
                "values: Invalid value: {}: values set must be empty for exists and does not exist",
                all_values()
            ));
        }
        Operator::GreaterThan | Operator::LessThan if values.len() != 1 => {
            errors.push(format!(
                "values: Invalid value: {}: for 'Gt', 'Lt' operators, exactly one \
                 value is required",
                all_values()
            ));
        }
        Operator::GreaterThan | Operator::LessThan if values[0].parse::<i64>().is_err() => {
            errors.push(format!(
                "values[0]: Invalid value: {:?}: for 'Gt', 'Lt' operators, the \
                 value must be an integer",
                values[0]
            ));
        }
        _ => {}
    }
    for (index, value) in values.iter().enumerate() {
        let messages = names::validate_label_value(value);
        if !messages.is_empty() && errors.len() < crate::status::MAX_REPORTED_ERRORS {
            errors.push(format!(
                "values[{index}][{}]: Invalid value: {value:?}: {}",
                crate::status::abbreviate(key),
                messages.join("; ")
            ));
        }
    }
    match errors.as_slice() {
        [] => Ok(Requirement { key: key.into(), operator, values }),
        [error] => Err(error.clone()),
        several => Err(format!("[{}]", several.join(", "))),
    }
}

#[derive(Debug, Clone, PartialEq)]
enum Token<'a> {
    Identifier(&'a str),
    Symbol(&'a str),
}

fn tokenize(text: &str) -> Vec<Token<'_>> {
    const SYMBOLS: &str = "=!(),><";
    let mut list = vec![];
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        let length = if SYMBOLS.contains(first) {
            if rest.starts_with("==") || rest.starts_with("!=") { 2 } else { 1 }
        } else {
            rest.find(|c: char| c.is_whitespace() || SYMBOLS.contains(c)).unwrap_or(rest.len())
        };
        let (token, after) = rest.split_at(length);
        list.push(if SYMBOLS.contains(first) {
            Token::Symbol(token)
        } else {
            Token::Identifier(token)
        });
        rest = after.trim_start();
    }
    list
}

/// Returns the token at `position` for error messages, or `""` at the end of input.
fn token_text<'a>(tokens: &[Token<'a>], position: usize) -> &'a str {
    match tokens.get(position) {
        Some(Token::Identifier(text) | Token::Symbol(text)) => text,
        None => "",
    }
}

fn parse_requirements(text: &str) -> Result<Vec<Requirement>, String> {
    let tokens = tokenize(text);
    let mut requirements = vec![];
    let mut position = 0;
    while position < tokens.len() {
        if !begins_requirement(&tokens, position) {
            return Err(format!(
                "found '{}', expected: !, identifier, or 'end of string'",
                token_text(&tokens, position)
            ));
        }
        let (requirement, next) = parse_requirement(&tokens, position)
            .map_err(|error| format!("unable to parse requirement: {error}"))?;
        requirements.push(requirement);
        match tokens.get(next) {
            None => break,
            Some(Token::Symbol(",")) if begins_requirement(&tokens, next + 1) => {
                position = next + 1
            }
            Some(Token::Symbol(",")) => {
                return Err(format!(
                    "found '{}', expected: identifier after ','",
                    token_text(&tokens, next + 1)
                ));
            }
            Some(_) => {
                return Err(format!(
                    "found '{}', expected: ',' or 'end of string'",
                    token_text(&tokens, next)
                ));
            }
        }
    }
    Ok(requirements)
}

fn begins_requirement(tokens: &[Token<'_>], position: usize) -> bool {
    matches!(tokens.get(position), Some(Token::Identifier(_) | Token::Symbol("!")))
}

/// Parses the requirement at `position` and returns it with the next token's position.
fn parse_requirement(
    tokens: &[Token<'_>],
    position: usize,
) -> Result<(Requirement, usize), String> {
    let negated = tokens[position] == Token::Symbol("!");
    let position = if negated { position + 1 } else { position };
    let Some(Token::Identifier(key)) = tokens.get(position) else {
        return Err(format!("found '{}', expected: identifier", token_text(tokens, position)));
    };
    let messages = names::validate_qualified_name(key);
    if !messages.is_empty() {
        // Upstream has no field path here and prints "<nil>".
        return Err(format!("<nil>: Invalid value: {key:?}: {}", messages.join("; ")));
    }
    if negated {
        return Ok((build_requirement(key, Operator::DoesNotExist, vec![])?, position + 1));
    }
    match tokens.get(position + 1) {
        None | Some(Token::Symbol(",")) => {
            Ok((build_requirement(key, Operator::Exists, vec![])?, position + 1))
        }
        Some(Token::Symbol(symbol @ ("=" | "==" | "!=" | ">" | "<"))) => {
            let (value, next) = match tokens.get(position + 2) {
                Some(Token::Identifier(word)) => (*word, position + 3),
                None | Some(Token::Symbol(",")) => ("", position + 2),
                Some(_) => {
                    return Err(format!(
                        "found '{}', expected: identifier",
                        token_text(tokens, position + 2)
                    ));
                }
            };
            let operator = match *symbol {
                "!=" => Operator::NotIn,
                ">" => Operator::GreaterThan,
                "<" => Operator::LessThan,
                _ => Operator::In,
            };
            Ok((build_requirement(key, operator, vec![value.to_owned()])?, next))
        }
        Some(Token::Identifier(name @ ("in" | "notin"))) => {
            let operator = if *name == "in" { Operator::In } else { Operator::NotIn };
            let (values, next) = parse_set(tokens, position + 2)?;
            Ok((build_requirement(key, operator, values)?, next))
        }
        Some(_) => Err(format!(
            "found '{}', expected: in, notin, =, ==, !=, gt, lt",
            token_text(tokens, position + 1)
        )),
    }
}

/// Parses a set such as `(a,b)`. An empty slot is the empty string, so `()` has one value.
fn parse_set(tokens: &[Token<'_>], position: usize) -> Result<(Vec<String>, usize), String> {
    if tokens.get(position) != Some(&Token::Symbol("(")) {
        return Err(format!("found '{}' expected: '('", token_text(tokens, position)));
    }
    let mut values: Vec<String> = vec![];
    let mut current: Option<&str> = None;
    let mut position = position + 1;
    if !matches!(tokens.get(position), Some(Token::Identifier(_) | Token::Symbol("," | ")"))) {
        return Err(format!(
            "found '{}', expected: ',', ')' or identifier",
            token_text(tokens, position)
        ));
    }
    loop {
        match tokens.get(position) {
            Some(Token::Identifier(word)) if current.is_none() => current = Some(*word),
            Some(Token::Symbol(",")) => values.push(current.take().unwrap_or_default().to_owned()),
            Some(Token::Symbol(")")) => {
                values.push(current.unwrap_or_default().to_owned());
                values.sort();
                values.dedup();
                return Ok((values, position + 1));
            }
            _ if current.is_some() => {
                return Err(format!(
                    "found '{}', expected: ',' or ')'",
                    token_text(tokens, position)
                ));
            }
            _ => {
                return Err(format!(
                    "found '{}', expected: ',', or identifier",
                    token_text(tokens, position)
                ));
            }
        }
        position += 1;
    }
}

#[cfg(test)]
mod tests;
