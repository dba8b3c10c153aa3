//! The rules in `x-kubernetes-validations` (spec/custom-resources.md 3).

use piecework_json::{Text, Value};

use super::Schema;
pub use crate::expression::Budget;
use crate::{
    expression::{Binding, CompileError, EvaluationError, Expression, StaticType},
    schema::value_type::SchemaType,
    status::{FieldError, FieldErrorKind, abbreviate},
    text,
};

/// The maximum length of a rule's message.
pub const MAX_MESSAGE_BYTES: usize = 5 * 1024;

const REASONS: [FieldErrorKind; 4] = [
    FieldErrorKind::Duplicate,
    FieldErrorKind::Forbidden,
    FieldErrorKind::Invalid,
    FieldErrorKind::Required,
];

/// A compiled validation rule.
#[derive(Debug, Clone)]
pub struct Rule {
    source: Text,
    condition: Expression,
    /// Empty if there is none.
    message: Text,
    message_expression: Option<Expression>,
    reason: FieldErrorKind,
    /// Appended to the path of the value, such as `.labels[app]`.
    field_path: String,
    has_optional_old_self: bool,
}

impl Rule {
    /// Compiles the entry at `path` for values of `node`, and charges that work to `budget`.
    ///
    /// # Errors
    ///
    /// Returns the invalid fields of the entry.
    pub fn compile(
        entry: &Value,
        node: &Schema,
        path: &str,
        budget: &mut Budget,
    ) -> Result<Self, Vec<FieldError>> {
        let errors = validate_entry(entry, node, path);
        if !errors.is_empty() {
            return Err(errors);
        }
        let read = |field| read_text(entry, field);
        let has_optional_old_self = entry["optionalOldSelf"] == true;
        let new = StaticType::from_schema(node);
        let old = if has_optional_old_self { new.clone().into_optional() } else { new.clone() };
        let variables = [("self", new), ("oldSelf", old)];
        let mut compile = |field, result_type, prefix, subject| {
            Expression::compile_typed(read(field), &variables, result_type, budget).map_err(
                |error| {
                    let detail = match error {
                        CompileError::Invalid(cause) => {
                            format!("{prefix}compilation failed: {cause}")
                        }
                        CompileError::WrongType(_) => {
                            format!("{subject} must evaluate to a {result_type}")
                        }
                    };
                    let error = FieldError::invalid(format!("{path}.{field}"), "", detail);
                    vec![error.with_struct_value(&format_entry(entry))]
                },
            )
        };
        let condition = compile("rule", "bool", "", "cel expression")?;
        let message_expression = (!read("messageExpression").is_empty())
            .then(|| {
                compile("messageExpression", "string", "messageExpression ", "messageExpression")
            })
            .transpose()?;
        if !entry["optionalOldSelf"].is_null() && !condition.uses_variable("oldSelf") {
            let detail = "may not be set if oldSelf is not used in rule";
            return Err(vec![FieldError::invalid(
                format!("{path}.optionalOldSelf"),
                has_optional_old_self,
                detail,
            )]);
        }
        Ok(Self {
            source: read("rule").into(),
            condition,
            message: text::truncate(read("message").trim(), MAX_MESSAGE_BYTES).into(),
            message_expression,
            reason: parse_reason(read("reason")).unwrap_or(FieldErrorKind::Invalid),
            field_path: resolve_field_path(read("fieldPath"), node).unwrap_or_default(),
            has_optional_old_self,
        })
    }

    /// Returns the text of the rule.
    pub fn source(&self) -> &str {
        &self.source
    }

    /// Returns true if the rule reads `oldSelf`.
    pub fn is_transition(&self) -> bool {
        self.condition.uses_variable("oldSelf")
    }

    /// Checks the value at `path`, which is empty for the root.
    ///
    /// Skips a null value and a transition rule that lacks its old value. Only the rule that
    /// exhausts `budget` reports it; later ones are skipped.
    pub fn check(
        &self,
        node: &Schema,
        path: &str,
        value: &Value,
        old: Option<&Value>,
        budget: &mut Budget,
    ) -> Option<FieldError> {
        let old = old.filter(|old| !old.is_null());
        let old = if self.has_optional_old_self {
            Some(Binding::Optional(old))
        } else {
            old.map(Binding::Plain)
        };
        if value.is_null() || budget.is_exhausted() || self.is_transition() && old.is_none() {
            return None;
        }
        let mut variables = vec![("self", Binding::Plain(value))];
        variables.extend(old.map(|old| ("oldSelf", old)));
        let mut evaluate =
            |expression: &Expression| expression.evaluate_typed(&variables, Some(node), budget);
        let fail =
            |error| Some(build_error(FieldErrorKind::Invalid, path, node, self.describe(error)));
        match evaluate(&self.condition) {
            Ok(Value::Bool(true)) => return None,
            Ok(_) => {}
            Err(error) => return fail(error),
        }
        let message = match self.message_expression.as_ref().map(evaluate) {
            Some(Err(error @ (EvaluationError::CostLimit | EvaluationError::BudgetExhausted))) => {
                return fail(error);
            }
            Some(Ok(Value::String(text))) if is_usable_message(text.trim()) => text.trim().into(),
            _ if self.message.is_empty() => format!("failed rule: {}", self.source.trim()),
            _ => self.message.to_string(),
        };
        let path = format!("{path}{}", self.field_path);
        Some(build_error(self.reason, path.trim_start_matches('.'), node, message))
    }

    fn describe(&self, error: EvaluationError) -> String {
        let rule = if self.message.is_empty() { self.source.trim() } else { &self.message };
        match error {
            EvaluationError::BudgetExhausted => error.to_string(),
            EvaluationError::CostLimit => format!(
                "'{error}': no further validation rules will be run due to call cost exceeds \
                 limit for rule: {rule}"
            ),
            EvaluationError::NoSuchOverload => format!(
                "'{error}': call arguments did not match a supported operator, function or macro \
                 signature for rule: {rule}"
            ),
            EvaluationError::Other(_) => format!("{error} evaluating rule: {rule}"),
        }
    }
}

fn read_text<'a>(entry: &'a Value, field: &str) -> &'a str {
    entry[field].as_str().unwrap_or_default()
}

fn parse_reason(text: &str) -> Option<FieldErrorKind> {
    REASONS.into_iter().find(|kind| kind.cause_reason() == text)
}

fn has_line_break(text: &str) -> bool {
    text.trim().contains(['\n', '\r'])
}

fn is_usable_message(text: &str) -> bool {
    (1..=MAX_MESSAGE_BYTES).contains(&text.len()) && !has_line_break(text)
}

fn validate_entry(entry: &Value, node: &Schema, path: &str) -> Vec<FieldError> {
    let read = |field| read_text(entry, field);
    let is_blank = |field| !read(field).is_empty() && read(field).trim().is_empty();
    let invalid =
        |field, detail| FieldError::invalid(format!("{path}.{field}"), read(field), detail);
    let required = |field, detail| FieldError::required(format!("{path}.{field}"), detail);
    let mut errors = Vec::new();
    if read("rule").trim().is_empty() {
        errors.push(required("rule", "rule is not specified"));
    } else if is_blank("message") {
        errors.push(invalid("message", "must be non-empty if specified"));
    } else if has_line_break(read("message")) {
        errors.push(invalid("message", "must not contain line breaks"));
    } else if has_line_break(read("rule"))
        && read("message").is_empty()
        && read("messageExpression").is_empty()
    {
        errors.push(required("message", "message must be specified if rule contains line breaks"));
    }
    if is_blank("messageExpression") {
        errors.push(required(
            "messageExpression",
            "messageExpression must be non-empty if specified",
        ));
    }
    if entry["reason"].is_string() && parse_reason(read("reason")).is_none() {
        let supported = REASONS.map(FieldErrorKind::cause_reason);
        errors.push(FieldError::not_supported(
            format!("{path}.reason"),
            read("reason"),
            &supported,
        ));
    }
    if is_blank("fieldPath") {
        errors.push(invalid("fieldPath", "must be non-empty if specified"));
    }
    if resolve_field_path(read("fieldPath"), node).is_none() {
        errors.push(invalid("fieldPath", "must be a valid path"));
    }
    errors
}

/// Turns `.a['b']` into the notation of field errors. Returns `None` if it leaves the schema.
fn resolve_field_path(mut rest: &str, mut node: &Schema) -> Option<String> {
    let mut resolved = String::new();
    while !rest.is_empty() {
        let (name, tail) = match rest.strip_prefix('.') {
            Some(rest) => rest.split_at(rest.find(['.', '[', ']']).unwrap_or(rest.len())),
            None => rest.strip_prefix("['")?.split_once("']")?,
        };
        let name = name.replace("\\'", "'");
        let is_property = node.properties.contains_key(name.as_str());
        resolved += &if is_property { format!(".{name}") } else { format!("[{name}]") };
        (node, rest) = (node.field(&name).filter(|_| !name.is_empty())?, tail);
    }
    Some(abbreviate(&resolved).into_owned())
}

/// Returns the fields of an entry as upstream prints them.
fn format_entry(entry: &Value) -> [(&'static str, String); 6] {
    let quote = |field| {
        let json = Value::from(abbreviate(read_text(entry, field))).to_string();
        json.replace('<', "\\u003c").replace('>', "\\u003e").replace('&', "\\u0026")
    };
    [
        ("Rule", quote("rule")),
        ("Message", quote("message")),
        ("MessageExpression", quote("messageExpression")),
        ("Reason", entry["reason"].to_string()),
        ("FieldPath", quote("fieldPath")),
        ("OptionalOldSelf", entry["optionalOldSelf"].to_string()),
    ]
}

/// As upstream, the error shows the type in place of the value.
fn build_error(kind: FieldErrorKind, path: &str, node: &Schema, detail: String) -> FieldError {
    let path = if path.is_empty() { "<nil>" } else { path };
    let type_name = node.value_type.map_or("", SchemaType::as_str);
    match kind {
        FieldErrorKind::Duplicate => FieldError::duplicate(path, type_name),
        FieldErrorKind::Forbidden => FieldError::forbidden(path, detail),
        FieldErrorKind::Required => FieldError::required(path, detail),
        _ => FieldError::invalid(path, type_name, detail),
    }
}
