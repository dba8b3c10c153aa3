//! One step of a path into an object. In: its text in FieldsV1 (`f:NAME`, `k:{KEYS}`, `v:VALUE`, `i:N`), or a name or a list item.
//! Out: a value that compares, and both texts of it: that of FieldsV1 and that of messages. Never: two steps that mean the same and differ.

use std::fmt;

use piecework_json::{Map, Text, Value};

/// A step, ordered as in published documents: names, then items by key, items by value, items by place.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PathElement {
    /// A field of an object, or a key of a map.
    Field(Text),
    /// An item of a list that is a map: its key fields as a JSON object with sorted names.
    Key(String),
    /// An item of a list that is a set: the value as JSON.
    Value(String),
    /// An item by its place. Read and kept, never made here.
    Index(u64),
}

impl PathElement {
    pub(super) fn field(name: &str) -> Self {
        PathElement::Field(name.into())
    }

    /// The item of a set with that value.
    pub(super) fn value(value: &Value) -> Self {
        PathElement::Value(value.to_string())
    }

    /// The item of a list map with those key fields.
    pub(super) fn key<'v>(fields: impl Iterator<Item = (&'v str, Value)>) -> Self {
        let mut fields: Vec<(&str, Value)> = fields.collect();
        fields.sort_by(|left, right| left.0.cmp(right.0));
        let map: Map = fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        PathElement::Key(Value::Object(map).to_string())
    }

    /// From the text of FieldsV1. None when it is none.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (kind, rest) = text.split_once(':')?;
        match kind {
            "f" => Some(PathElement::field(rest)),
            "v" => serde_json::from_str::<Value>(rest).ok().map(|value| PathElement::value(&value)),
            "i" => rest.parse().ok().map(PathElement::Index),
            "k" => {
                let Value::Object(map) = serde_json::from_str(rest).ok()? else { return None };
                Some(PathElement::key(map.iter().map(|(name, value)| (name.as_str(), value.clone()))))
            }
            _ => None,
        }
    }

    /// The text of FieldsV1.
    pub(super) fn text(&self) -> Text {
        match self {
            PathElement::Field(name) => field_text(name),
            PathElement::Key(key) => ["k:", key].concat().into(),
            PathElement::Value(value) => ["v:", value].concat().into(),
            PathElement::Index(index) => format!("i:{index}").into(),
        }
    }
}

/// A field in FieldsV1.
pub(super) fn field_text(name: &str) -> Text {
    Text::from_iter(["f:", name])
}

/// As messages about conflicts print it: `.image`, `[name="a"]`, `[containerPort=80,protocol="TCP"]`, `[="x"]`, `[0]`.
impl fmt::Display for PathElement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PathElement::Field(name) => write!(f, ".{name}"),
            PathElement::Value(value) => write!(f, "[={value}]"),
            PathElement::Index(index) => write!(f, "[{index}]"),
            PathElement::Key(key) => {
                let fields: Map = serde_json::from_str(key).unwrap_or_default();
                let pairs: Vec<String> = fields.iter().map(|(name, value)| format!("{name}={value}")).collect();
                write!(f, "[{}]", pairs.join(","))
            }
        }
    }
}
