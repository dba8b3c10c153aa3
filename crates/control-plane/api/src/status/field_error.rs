//! Field validation errors in the Kubernetes format (spec/api.md 6.8).
//!
//! Paths and string values from the request are truncated to `MAX_ECHOED_BYTES`.

use std::fmt;

use piecework_json::Value;

use super::{Cause, abbreviate};

/// The category of a field error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldErrorKind {
    Required,
    Invalid,
    /// The wrong JSON type or string format in a custom object.
    TypeInvalid,
    NotSupported,
    Duplicate,
    NotFound,
    Forbidden,
    TooLong,
    TooMany,
    Internal,
}

impl FieldErrorKind {
    /// Returns the `TYPE` part of the error message.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Required => "Required value",
            Self::Invalid | Self::TypeInvalid => "Invalid value",
            Self::NotSupported => "Unsupported value",
            Self::Duplicate => "Duplicate value",
            Self::NotFound => "Not found",
            Self::Forbidden => "Forbidden",
            Self::TooLong => "Too long",
            Self::TooMany => "Too many",
            Self::Internal => "Internal error",
        }
    }
    /// Returns the `reason` of the corresponding Status cause.
    pub fn cause_reason(self) -> &'static str {
        match self {
            Self::Required => "FieldValueRequired",
            Self::Invalid => "FieldValueInvalid",
            Self::TypeInvalid => "FieldValueTypeInvalid",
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

/// A validation error, rendered as `PATH: TYPE[: VALUE]: DETAIL`.
#[derive(Debug, Clone, PartialEq)]
pub struct FieldError {
    pub kind: FieldErrorKind,
    /// Field path, such as `spec.template.spec.containers[0].image`.
    pub path: String,
    /// The offending value as JSON. `None` for `Required`, `Forbidden` and `TooLong`.
    pub value: Option<String>,
    /// An explanation for the user. May be empty.
    pub detail: String,
}

impl FieldError {
    pub(super) fn new(
        kind: FieldErrorKind,
        path: impl Into<String>,
        value: Option<Value>,
        detail: impl Into<String>,
    ) -> Self {
        let render = |value: Value| match value {
            Value::String(text) => Value::from(&*abbreviate(&text)).to_string(),
            other => other.to_string(),
        };
        FieldError {
            kind,
            path: abbreviate(&path.into()).into_owned(),
            value: value.map(render),
            detail: detail.into(),
        }
    }
    /// Reports a missing value. `detail` may be empty.
    pub fn required(path: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorKind::Required, path, None, detail)
    }
    /// Reports an invalid value.
    pub fn invalid(
        path: impl Into<String>,
        value: impl Into<Value>,
        detail: impl Into<String>,
    ) -> Self {
        Self::new(FieldErrorKind::Invalid, path, Some(value.into()), detail)
    }
    /// Reports a value that is not in `supported`.
    pub fn not_supported(
        path: impl Into<String>,
        value: impl Into<Value>,
        supported: &[&str],
    ) -> Self {
        let list: Vec<String> = supported.iter().map(|s| format!("\"{s}\"")).collect();
        Self::new(
            FieldErrorKind::NotSupported,
            path,
            Some(value.into()),
            format!("supported values: {}", list.join(", ")),
        )
    }
    /// Reports a duplicate value.
    pub fn duplicate(path: impl Into<String>, value: impl Into<Value>) -> Self {
        Self::new(FieldErrorKind::Duplicate, path, Some(value.into()), "")
    }
    /// Reports a reference to something that does not exist.
    pub fn not_found(path: impl Into<String>, value: impl Into<Value>) -> Self {
        Self::new(FieldErrorKind::NotFound, path, Some(value.into()), "")
    }
    /// Reports a field that may not be set or changed.
    pub fn forbidden(path: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorKind::Forbidden, path, None, detail)
    }
    /// Reports a string longer than `limit` bytes, without echoing it.
    pub fn too_long(path: impl Into<String>, limit: usize) -> Self {
        let bytes = if limit == 1 { "byte" } else { "bytes" };
        Self::new(
            FieldErrorKind::TooLong,
            path,
            None,
            format!("may not be more than {limit} {bytes}"),
        )
    }
    /// Reports a list with more than `limit` items.
    pub fn too_many(path: impl Into<String>, actual: usize, limit: usize) -> Self {
        let items = if limit == 1 { "item" } else { "items" };
        Self::new(
            FieldErrorKind::TooMany,
            path,
            Some(Value::from(actual)),
            format!("must have at most {limit} {items}"),
        )
    }
    /// Reports a check that could not be performed.
    pub fn internal(path: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::new(FieldErrorKind::Internal, path, None, detail)
    }
    /// Replaces the value with an ordered struct, matching how upstream prints its internal types.
    pub(crate) fn with_struct_value(mut self, fields: &[(&str, String)]) -> Self {
        self.value = Some(format_struct(fields));
        self
    }
    /// Replaces the value with the named fields of `value`, in that order.
    pub(crate) fn with_ordered_value(mut self, value: &Value, names: &[&str]) -> Self {
        self.value = Some(format_ordered(value, names));
        self
    }
    /// Returns the message without its path: `TYPE[: VALUE][: DETAIL]`.
    pub fn format_body(&self) -> String {
        let mut text = self.kind.as_str().to_owned();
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
    /// Converts the error to a Status cause.
    pub fn to_cause(&self) -> Cause {
        Cause {
            reason: self.kind.cause_reason().into(),
            message: self.format_body(),
            field: self.path.clone(),
        }
    }
}

/// Formats an object or list of objects with the fields in the order of `names`, as upstream prints
/// them.
pub(crate) fn format_ordered(value: &Value, names: &[&str]) -> String {
    match value {
        Value::Array(items) => format!(
            "[{}]",
            items.iter().map(|item| format_ordered(item, names)).collect::<Vec<_>>().join(",")
        ),
        Value::Object(fields) => {
            let present =
                names.iter().filter_map(|name| Some((*name, fields.get(name)?.to_string())));
            format_struct(&present.collect::<Vec<_>>())
        }
        other => other.to_string(),
    }
}

/// Formats a JSON object from ordered, already serialized fields.
pub(crate) fn format_struct(fields: &[(&str, String)]) -> String {
    let fields: Vec<String> =
        fields.iter().map(|(name, value)| format!("\"{name}\":{value}")).collect();
    format!("{{{}}}", fields.join(","))
}

impl fmt::Display for FieldError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.path, self.format_body())
    }
}
