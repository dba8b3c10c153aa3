//! Checks values against their type and the validation keywords of OpenAPI, in upstream's words.

use std::{cmp::Ordering, sync::Arc};

use piecework_json::{Map, Number, Text, Value};

use super::{
    Schema, lists,
    path::{FieldPath, ROOT},
    report::{Report, VISIT_STEPS},
};
use crate::{
    pattern::Pattern,
    schema::value_type::SchemaType,
    status::{FieldError, FieldErrorKind},
    string_formats::FormatCheck,
    text::format_float,
};

/// The validation keywords of one node.
#[derive(Debug)]
pub(super) struct Constraints {
    pub(super) minimum: Option<NumberBound>,
    pub(super) maximum: Option<NumberBound>,
    pub(super) multiple_of: Option<f64>,
    /// In characters.
    pub(super) length: SizeBounds,
    pub(super) items: SizeBounds,
    pub(super) properties: SizeBounds,
    pub(super) pattern: Option<Arc<Pattern>>,
    pub(super) format: Option<FormatCheck>,
    /// `enum`. Empty if any value is allowed.
    pub(super) allowed: Vec<Value>,
    pub(super) required: Vec<Text>,
    /// The cost of checking `allowed` and `required`.
    pub(super) steps: usize,
    /// `additionalProperties: false`.
    pub(super) forbids_entries: bool,
    pub(super) all_of: Vec<Schema>,
    pub(super) any_of: Vec<Schema>,
    pub(super) one_of: Vec<Schema>,
    pub(super) not: Option<Box<Schema>>,
}

#[derive(Debug)]
pub(super) struct NumberBound {
    pub(super) limit: f64,
    pub(super) is_exclusive: bool,
}

/// Inclusive bounds on a size.
#[derive(Debug)]
pub(super) struct SizeBounds {
    pub(super) min: usize,
    pub(super) max: usize,
}

/// Checks a value and everything in it, except for the parts that are unchanged from `old`.
pub(super) fn check(
    schema: &Schema,
    value: &Value,
    old: Option<&Value>,
    path: FieldPath<'_>,
    report: &mut Report,
) {
    let constraints = schema.constraints.as_deref();
    let steps = VISIT_STEPS + constraints.map_or(0, |constraints| constraints.steps);
    if !report.spend(steps) || schema.is_unchanged(value, old) {
        return;
    }
    report.extend(check_type(schema, value, path));
    if let Some(constraints) = constraints.filter(|_| !value.is_null()) {
        constraints.check_alternatives(value, path, report);
    }
    for (name, value) in value.as_object().into_iter().flatten() {
        if report.spend(VISIT_STEPS + name.len())
            && let Some(field) = schema.field(name)
        {
            check(field, value, old.and_then(|old| old.get(name)), path.field(name), report);
        }
    }
    if let (Value::Array(list), Some(items)) = (value, &schema.items) {
        for (index, (item, old)) in lists::pair_items(&schema.list_type, list, old).enumerate() {
            check(items, item, old, path.item(index), report);
        }
    }
    let Some(constraints) = constraints else { return };
    match value {
        Value::String(text) => constraints.check_string(text, &schema.format, path, report),
        Value::Number(number) => constraints.check_number(number, path, report),
        Value::Array(list) => report.extend(constraints.items.check(list.len(), "items", path)),
        Value::Object(map) => constraints.check_object(map, path, report),
        Value::Null | Value::Bool(_) => {}
    }
    constraints.check_enum(value, path, report);
}

fn check_type(schema: &Schema, value: &Value, path: FieldPath<'_>) -> Option<FieldError> {
    let found = SchemaType::from_value(value);
    let expected = match (schema.value_type, found) {
        (_, None) if schema.nullable => return None,
        (_, Some(SchemaType::Integer | SchemaType::String)) if schema.int_or_string => return None,
        _ if schema.int_or_string => "integer,string",
        (Some(SchemaType::Number), Some(SchemaType::Integer)) => return None,
        (expected, _) => expected.filter(|_| expected != found)?.as_str(),
    };
    Some(build_type_error(path, expected, found.map_or("null", SchemaType::as_str)))
}

fn build_type_error(path: FieldPath<'_>, expected: &str, found: &str) -> FieldError {
    let detail = format!("must be of type {expected}: {}", Value::from(found));
    FieldError { kind: FieldErrorKind::TypeInvalid, ..build_error(path, found, &detail) }
}

fn build_error(path: FieldPath<'_>, value: impl Into<Value>, detail: &str) -> FieldError {
    FieldError::invalid(path, value, format!("{path} in body {detail}"))
}

impl SizeBounds {
    fn check(&self, size: usize, unit: &str, path: FieldPath<'_>) -> Option<FieldError> {
        if size < self.min {
            return Some(build_error(
                path,
                size,
                &format!("should have at least {} {unit}", self.min),
            ));
        }
        (size > self.max).then(|| FieldError::too_many(path, size, self.max))
    }
}

impl Constraints {
    fn check_string(&self, text: &str, format: &str, path: FieldPath<'_>, report: &mut Report) {
        if !report.spend(text.len() * if self.format.is_some() { VISIT_STEPS } else { 1 }) {
            return;
        }
        let length = text.chars().count();
        if length > self.length.max {
            report.push(FieldError::too_long(path, self.length.max));
        } else if length < self.length.min {
            let detail = format!("should be at least {} chars long", self.length.min);
            report.push(build_error(path, text, &detail));
        } else if let Some(pattern) = &self.pattern
            && let search = pattern.search(text, 0, report.remaining_steps())
            && report.spend(search.steps)
            && search.found.is_none()
        {
            report.push(build_error(path, text, &format!("should match '{}'", pattern.source)));
        }
        if self.format.is_some_and(|has_format| !has_format(text)) {
            report.push(build_type_error(path, format, text));
        }
    }

    fn check_number(&self, number: &Number, path: FieldPath<'_>, report: &mut Report) {
        let format =
            |float: f64| if number.is_i64() { float.to_string() } else { format_float(float) };
        let mut reject = |detail: String| {
            let mut error = build_error(path, number.clone(), &detail);
            if !number.is_i64() {
                error.value = number.as_f64().map(format_float);
            }
            report.push(error);
        };
        match self.multiple_of {
            Some(factor) if factor <= 0.0 => {
                reject(format!("has a multipleOf that is not positive: {factor}"));
            }
            Some(factor) if !is_multiple(number, factor) => {
                reject(format!("should be a multiple of {}", format(factor)));
            }
            _ => {}
        }
        for (bound, side, word) in
            [(&self.minimum, Ordering::Greater, "greater"), (&self.maximum, Ordering::Less, "less")]
        {
            let Some(bound) = bound else { continue };
            let ordering = compare(number, bound.limit);
            if ordering != Some(side) && (bound.is_exclusive || ordering != Some(Ordering::Equal)) {
                let or_equal = if bound.is_exclusive { "" } else { " or equal to" };
                reject(format!("should be {word} than{or_equal} {}", format(bound.limit)));
            }
        }
    }

    fn check_object(&self, map: &Map, path: FieldPath<'_>, report: &mut Report) {
        report.extend(self.properties.check(map.len(), "properties", path));
        for name in map.keys().take_while(|_| self.forbids_entries) {
            if !report.is_full() {
                let detail = format!("{} in body is a forbidden property", path.field(name));
                report.push(FieldError::invalid(path, name.clone(), detail));
            }
        }
        for name in &self.required {
            if !map.contains_key(name) && !report.is_full() {
                let field = path.field(name).to_string();
                report.spend(field.len());
                report.push(FieldError::required(field, ""));
            }
        }
    }

    fn check_enum(&self, value: &Value, path: FieldPath<'_>, report: &mut Report) {
        if !self.allowed.is_empty() && !self.allowed.contains(value) {
            let format =
                |value: &Value| value.as_str().map_or_else(|| value.to_string(), String::from);
            let names: Vec<String> = self.allowed.iter().map(format).collect();
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            report.spend(VISIT_STEPS * names.len());
            report.push(FieldError::not_supported(path, value.clone(), &names));
        }
    }

    /// Checks `anyOf`, `oneOf`, `allOf` and `not`. Nothing within them is ratcheted.
    fn check_alternatives(&self, value: &Value, path: FieldPath<'_>, report: &mut Report) {
        let reject =
            |detail: &str| FieldError::invalid(ROOT, "", format!("\"{path}\" must {detail}"));
        if let (0, Some(closest)) = count_matches(&self.any_of, value, path, report) {
            report.push(reject("validate at least one schema (anyOf)"));
            report.extend(closest);
        }
        let only_one = "validate one and only one schema (oneOf)";
        match count_matches(&self.one_of, value, path, report) {
            (0, Some(closest)) => {
                report.push(reject(&format!("{only_one}. Found none valid")));
                report.extend(closest);
            }
            (0 | 1, _) => {}
            (count, _) => {
                report.push(reject(&format!("{only_one}. Found {count} valid alternatives")))
            }
        }
        let mut failures = 0;
        for schema in &self.all_of {
            let known_errors = report.errors.len();
            check(schema, value, None, path, report);
            failures += usize::from(report.errors.len() > known_errors);
        }
        if failures > 0 {
            let summary = if failures == self.all_of.len() { ". None validated" } else { "" };
            report.push(reject(&format!("validate all the schemas (allOf){summary}")));
        }
        if let Some(schema) = &self.not
            && report.capture(|report| check(schema, value, None, path, report)).is_empty()
        {
            report.push(reject("not validate the schema (not)"));
        }
    }
}

/// Returns the number of schemas that accept a value, and the fewest errors of any other schema.
fn count_matches(
    schemas: &[Schema],
    value: &Value,
    path: FieldPath<'_>,
    report: &mut Report,
) -> (usize, Option<Vec<FieldError>>) {
    let mut matches = 0;
    let mut closest: Option<Vec<FieldError>> = None;
    for schema in schemas {
        let errors = report.capture(|report| check(schema, value, None, path, report));
        if errors.is_empty() {
            matches += 1;
        } else if closest.as_ref().is_none_or(|closest| errors.len() < closest.len()) {
            closest = Some(errors);
        }
    }
    (matches, closest)
}

/// Compares a number with a limit, without rounding a large integer.
fn compare(number: &Number, limit: f64) -> Option<Ordering> {
    match number.as_i64() {
        Some(integer) if limit.fract() == 0.0 => Some(i128::from(integer).cmp(&(limit as i128))),
        _ => number.as_f64()?.partial_cmp(&limit),
    }
}

/// Tests divisibility by a positive factor, allowing for the rounding of decimal fractions.
fn is_multiple(number: &Number, factor: f64) -> bool {
    match number.as_i64() {
        Some(integer) if factor.fract() == 0.0 => i128::from(integer) % (factor as i128) == 0,
        _ => {
            let quotient = number.as_f64().unwrap_or_default() / factor;
            (quotient - quotient.round()).abs() <= quotient.abs() * 1e-12
        }
    }
}
