//! Visits the strings of an object together with the types that the schema expects there.

use piecework_api::schema::{self, Definition, Type};
use serde_json::Value;

use super::syntax::{self, Placeholder, Syntax};
use crate::{
    adapt::versions::find_current_version, definitions::is_definition, document::Document,
};

/// A string value or a map key.
pub struct Slot<'a> {
    /// Such as `spec.containers[0].image` or `metadata.labels[app]`.
    pub path: &'a str,
    pub text: &'a str,
    /// `None` in unknown kinds and fields.
    pub expected: Option<&'static Type>,
    pub is_key: bool,
    /// Set if the file is not valid YAML with this text.
    is_unquoted: bool,
    document: &'a Document,
}

impl Slot<'_> {
    /// Returns the last segment of the path.
    pub fn field(&self) -> &str {
        self.path.rsplit('.').next().unwrap_or_default()
    }

    /// Returns whether this is the given field of an entry of `env`.
    pub fn is_env(&self, field: &str) -> bool {
        self.field() == field && self.path.rsplit('.').nth(1).is_some_and(|p| p.starts_with("env["))
    }

    /// Returns whether this is a name, a label or no string at all, where punctuation is an error.
    pub fn is_restricted(&self) -> bool {
        let is_within = |parents: &[&str]| parents.iter().any(|parent| self.path.contains(parent));
        match (self.expected, self.field()) {
            (None | Some(Type::Any | Type::Json), _) => false,
            (Some(Type::String), "name") => {
                !self.is_env("name") && !is_within(&["httpHeaders[", "subjects["])
            }
            (Some(Type::String), field) => {
                matches!(field, "image" | "namespace" | "schedule" | "serviceAccount")
                    || field.ends_with("Name")
                    || field.ends_with("Policy")
                    || is_within(&[".labels[", ".matchLabels[", ".selector[", ".nodeSelector["])
                    || self.is_key
            }
            _ => true,
        }
    }

    /// Tells a placeholder of the file from part of a value of `--var`, which may be secret.
    pub fn is_written(&self, found: &Placeholder) -> bool {
        let text = syntax::mask(found.text).unwrap_or_else(|| found.text.to_owned());
        self.document
            .origin
            .text()
            .is_some_and(|all| all.contains(&text) || all.contains(found.text))
    }

    /// Returns whether `found` cannot be meant literally.
    pub fn requires(&self, found: &Placeholder) -> bool {
        let is_invalid = match (found.syntax, self.expected) {
            (_, None) => false,
            (Syntax::Delimited("__"), _) if self.is_key => false,
            (Syntax::Bare, Some(Type::String)) => match self.field() {
                // A tag and a host name can have capitals.
                "image" => {
                    let host = self.text.split_once('/').unwrap_or_default().0;
                    if found.start < host.len() && host.contains(['.', ':']) {
                        found.name.contains('_')
                    } else {
                        !self.text[..found.start]
                            .rsplit('/')
                            .next()
                            .unwrap_or_default()
                            .contains(':')
                    }
                }
                "namespace" | "claimName" | "secretName" | "serviceAccountName" => true,
                _ => self.path == "metadata.name" && !self.document.kind().contains("Role"),
            },
            (Syntax::Bare, Some(Type::Bytes)) => found.name.contains('_'),
            (Syntax::Bare, Some(kind)) => {
                matches!(kind, Type::Int32 | Type::Int64 | Type::Quantity)
            }
            (Syntax::Delimited(_), _) if self.is_unquoted => true,
            (Syntax::Shell, _) if self.is_unquoted && found.text.starts_with("${") => true,
            _ => self.is_restricted(),
        };
        is_invalid && self.is_written(found)
    }

    /// Converts `text` to the expected type. Otherwise it stays a string, for the server to reject.
    pub fn convert(&self, text: &str) -> Value {
        let is_expected = |value: &Value| match self.expected {
            Some(Type::Int32 | Type::Int64 | Type::IntOrString) => value.is_i64(),
            Some(Type::Bool) => value.is_boolean(),
            Some(Type::List(_)) => value.is_array(),
            Some(Type::Map(_) | Type::Object(_)) => value.is_object(),
            _ => false,
        };
        serde_json::from_str(text).ok().filter(is_expected).unwrap_or_else(|| text.into())
    }
}

/// Returns the object with each string replaced for which `edit` returns a value. Objects that
/// come from no file are not visited.
pub fn rewrite(document: &Document, edit: &mut dyn FnMut(&Slot) -> Option<Value>) -> Value {
    match document.origin.text() {
        Some(_) => rewrite_any(document, edit),
        None => document.object.clone(),
    }
}

/// Like [`rewrite`], but also visits an object that comes from no file.
pub fn rewrite_any(document: &Document, edit: &mut dyn FnMut(&Slot) -> Option<Value>) -> Value {
    let object = &document.object;
    let source = document.origin.text().unwrap_or_default();
    let current = find_current_version(object);
    let version = current.as_deref().or(object["apiVersion"].as_str()).unwrap_or_default();
    let mut visitor = Visitor { edit, document, unquoted: syntax::list_unquoted(source) };
    visitor.visit_fields(object, "", schema::by_kind(version, document.kind()))
}

struct Visitor<'a> {
    edit: &'a mut dyn FnMut(&Slot) -> Option<Value>,
    unquoted: Vec<String>,
    document: &'a Document,
}

impl Visitor<'_> {
    fn visit_fields(
        &mut self,
        object: &Value,
        prefix: &str,
        definition: Option<&'static Definition>,
    ) -> Value {
        let fields = object.as_object().into_iter().flatten().map(|(name, value)| {
            let expected = definition.and_then(|d| d.field(name)).map(|field| &field.field_type);
            (name.clone(), self.visit(value, &format!("{prefix}{name}"), expected))
        });
        Value::Object(fields.collect())
    }

    fn visit(&mut self, value: &Value, path: &str, expected: Option<&'static Type>) -> Value {
        static KEY: Type = Type::String;
        let document = self.document;
        // The descriptions in a schema quote the placeholders of other tools.
        if path == "spec.versions" && is_definition(&document.object) {
            return value.clone();
        }
        let (element, definition) = match expected {
            Some(Type::List(element) | Type::Map(element)) => (Some(&**element), None),
            Some(Type::Object(id)) => (None, Some(id.get())),
            _ => (None, None),
        };
        match value {
            Value::String(text) => {
                let is_unquoted = self.unquoted.contains(text);
                let slot = Slot { path, text, expected, is_key: false, is_unquoted, document };
                (self.edit)(&slot).unwrap_or_else(|| value.clone())
            }
            Value::Array(items) => (items.iter().enumerate())
                .map(|(index, item)| self.visit(item, &format!("{path}[{index}]"), element))
                .collect(),
            Value::Object(map) if element.is_some() => {
                let entries = map.iter().map(|(text, item)| {
                    let path = &format!("{path}[{text}]");
                    let expected = Some(&KEY);
                    let slot =
                        Slot { path, text, expected, is_key: true, is_unquoted: false, document };
                    let key = match (self.edit)(&slot) {
                        Some(Value::String(key)) => key,
                        _ => text.clone(),
                    };
                    (key, self.visit(item, path, element))
                });
                Value::Object(entries.collect())
            }
            Value::Object(_) => self.visit_fields(value, &format!("{path}."), definition),
            _ => value.clone(),
        }
    }
}
