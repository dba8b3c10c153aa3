//! One broken rule of one field, in the words of Kubernetes (spec/api.md 6.8).
//!
//! In: a path, the value, what is wrong. Out: the text of a cause. Never: more of a request than `MAXIMUM_SHOWN_BYTES`.

use std::fmt;

use piecework_json::Value;

use super::{Cause, shortened};

/// The kinds of broken rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldErrorKind {
    Required,
    Invalid,
    NotSupported,
    Duplicate,
    NotFound,
    Forbidden,
    TooLong,
    TooMany,
    Internal,
}

impl FieldErrorKind {
    /// The TYPE of the rendered text.
    pub fn text(self) -> &'static str {
        match self {
            Self::Required => "Required value",
            Self::Invalid => "Invalid value",
            Self::NotSupported => "Unsupported value",
            Self::Duplicate => "Duplicate value",
            Self::NotFound => "Not found",
            Self::Forbidden => "Forbidden",
            Self::TooLong => "Too long",
            Self::TooMany => "Too many",
            Self::Internal => "Internal error",
        }
    }
    /// The cause's `reason`.
    pub fn cause_reason(self) -> &'static str {
        match self {
            Self::Required => "FieldValueRequired",
            Self::Invalid => "FieldValueInvalid",
            Self::NotSupported => "FieldValueNotSupported",
            Self::Duplicate => "FieldValueDuplicate",
            Self::NotFound => "FieldValueNotFound",
            Self::Forbidden => "FieldValueForbidden",
            Self::TooLong => "FieldValueTooLong",
            Self::TooMany => "FieldValueTooMany",
            Self::Internal => "InternalError",
        }
    }
}

/// One broken rule: rendered as `PATH: TYPE[: VALUE]: DETAIL`.
#[derive(Debug, Clone, PartialEq)]
pub struct FieldError {
    pub kind: FieldErrorKind,
    /// `spec.template.spec.containers[0].image`.
    pub path: String,
    /// As JSON; None for Required, Forbidden, Too long.
    pub value: Option<String>,
    pub detail: String,
}

impl FieldError {
    pub(super) fn new(kind: FieldErrorKind, path: impl Into<String>, value: Option<Value>, detail: impl Into<String>) -> Self {
        let shown = |value: Value| match value {
            Value::String(text) => Value::from(&*shortened(&text)).to_string(),
            other => other.to_string(),
        };
        FieldError { kind, path: shortened(&path.into()).into_owned(), value: value.map(shown), detail: detail.into() }
    }
    /// A value must be there. `detail` may be empty.
    pub fn required(path: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorKind::Required, path, None, detail)
    }
    /// The value breaks a rule.
    pub fn invalid(path: impl Into<String>, value: impl Into<Value>, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorKind::Invalid, path, Some(value.into()), detail)
    }
    /// The value is not one of a fixed list.
    pub fn not_supported(path: impl Into<String>, value: impl Into<Value>, supported: &[&str]) -> Self {
        let list: Vec<String> = supported.iter().map(|s| format!("\"{s}\"")).collect();
        Self::new(FieldErrorKind::NotSupported, path, Some(value.into()), format!("supported values: {}", list.join(", ")))
    }
    /// The value occurs twice.
    pub fn duplicate(path: impl Into<String>, value: impl Into<Value>) -> Self {
        Self::new(FieldErrorKind::Duplicate, path, Some(value.into()), "")
    }
    /// The value refers to something that is not there.
    pub fn not_found(path: impl Into<String>, value: impl Into<Value>) -> Self {
        Self::new(FieldErrorKind::NotFound, path, Some(value.into()), "")
    }
    /// The field may not be set (or changed) here.
    pub fn forbidden(path: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorKind::Forbidden, path, None, detail)
    }
    /// A text longer than `limit` bytes; the value is not echoed.
    pub fn too_long(path: impl Into<String>, limit: usize) -> Self {
        let bytes = if limit == 1 { "byte" } else { "bytes" };
        Self::new(FieldErrorKind::TooLong, path, None, format!("may not be more than {limit} {bytes}"))
    }
    /// A list of `actual` items where `limit` are allowed.
    pub fn too_many(path: impl Into<String>, actual: usize, limit: usize) -> Self {
        let items = if limit == 1 { "item" } else { "items" };
        Self::new(FieldErrorKind::TooMany, path, Some(Value::from(actual)), format!("must have at most {limit} {items}"))
    }
    /// A rule could not be checked.
    pub fn internal(path: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorKind::Internal, path, None, detail)
    }
    /// Shows this instead of the value: what upstream spells as its internal type, whose fields have an order.
    pub(crate) fn showing(mut self, fields: &[(&str, String)]) -> Self {
        self.value = Some(structure(fields));
        self
    }
    /// The same of a type whose JSON has these names.
    pub(crate) fn showing_fields(mut self, value: &Value, names: &[&str]) -> Self {
        self.value = Some(in_order(value, names));
        self
    }
    /// `TYPE[: VALUE][: DETAIL]`: the cause's message, and the rendered text without its path.
    pub fn body(&self) -> String {
        let mut text = self.kind.text().to_owned();
        if let Some(value) = &self.value {
            text.push_str(": ");
            text.push_str(value);
        }
        if !self.detail.is_empty() {
            text.push_str(": ");
            text.push_str(&self.detail);
        }
        text
    }
    /// As a cause of a Status.
    pub fn cause(&self) -> Cause {
        Cause { reason: self.kind.cause_reason().into(), message: self.body(), field: self.path.clone() }
    }
}

/// Objects as upstream prints them: the fields of its type in their order. `value`: one object, or a list of them.
pub(crate) fn in_order(value: &Value, names: &[&str]) -> String {
    match value {
        Value::Array(all) => format!("[{}]", all.iter().map(|one| in_order(one, names)).collect::<Vec<_>>().join(",")),
        Value::Object(fields) => {
            let known = names.iter().filter_map(|name| Some((*name, fields.get(name)?.to_string())));
            structure(&known.collect::<Vec<_>>())
        }
        other => other.to_string(),
    }
}

/// A JSON object with its fields, given as JSON, in this order.
pub(crate) fn structure(fields: &[(&str, String)]) -> String {
    let fields: Vec<String> = fields.iter().map(|(name, value)| format!("\"{name}\":{value}")).collect();
    format!("{{{}}}", fields.join(","))
}

impl fmt::Display for FieldError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.path, self.body())
    }
}
