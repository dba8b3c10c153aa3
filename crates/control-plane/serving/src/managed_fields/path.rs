//! Canonical field path elements and their FieldsV1 (`f:NAME`, `k:{KEYS}`, `v:VALUE`, `i:N`) and
//! display forms.

use std::fmt;

use piecework_json::{Map, Text, Value};

/// One step of a field path. Variants are in FieldsV1 sort order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PathElement {
    /// A field of an object, or a key of a map.
    Field(Text),
    /// An associative list item, identified by its key fields as a sorted JSON object.
    Key(String),
    /// A set item, identified by its JSON value.
    Value(String),
    /// A list index. It is preserved when parsed but never generated.
    Index(u64),
}

impl PathElement {
    pub(super) fn field(name: &str) -> Self {
        PathElement::Field(name.into())
    }

    /// Creates the element for a set item.
    pub(super) fn value(value: &Value) -> Self {
        PathElement::Value(value.to_string())
    }

    /// Creates the element for an associative list item.
    pub(super) fn key<'v>(fields: impl Iterator<Item = (&'v str, Value)>) -> Self {
        let mut fields: Vec<(&str, Value)> = fields.collect();
        fields.sort_by(|left, right| left.0.cmp(right.0));
        let map: Map = fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        PathElement::Key(Value::Object(map).to_string())
    }

    /// Parses a FieldsV1 key. Returns `None` if it is malformed.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (kind, rest) = text.split_once(':')?;
        match kind {
            "f" => Some(PathElement::field(rest)),
            "v" => serde_json::from_str::<Value>(rest).ok().map(|value| PathElement::value(&value)),
            "i" => rest.parse().ok().map(PathElement::Index),
            "k" => {
                let Value::Object(map) = serde_json::from_str(rest).ok()? else { return None };
                Some(PathElement::key(
                    map.iter().map(|(name, value)| (name.as_str(), value.clone())),
                ))
            }
            _ => None,
        }
    }

    /// Returns the FieldsV1 key.
    pub(super) fn encode(&self) -> Text {
        match self {
            PathElement::Field(name) => Text::from_iter(["f:", name.as_str()]),
            PathElement::Key(key) => ["k:", key].concat().into(),
            PathElement::Value(value) => ["v:", value].concat().into(),
            PathElement::Index(index) => format!("i:{index}").into(),
        }
    }
}

/// Formats the element for conflict messages: `.image`, `[name="a"]`, `[="x"]` or `[0]`.
impl fmt::Display for PathElement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PathElement::Field(name) => write!(f, ".{name}"),
            PathElement::Value(value) => write!(f, "[={value}]"),
            PathElement::Index(index) => write!(f, "[{index}]"),
            PathElement::Key(key) => {
                let fields: Map = serde_json::from_str(key).unwrap_or_default();
                let pairs: Vec<String> =
                    fields.iter().map(|(name, value)| format!("{name}={value}")).collect();
                write!(f, "[{}]", pairs.join(","))
            }
        }
    }
}
