//! Infallible conversions from Rust types to values, and to and from `serde_json::Value`.
//! Non-finite floats become null.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use crate::{Map, Number, Text, Value};

/// Converts to a [`Value`] by reference, for use in `json!`. Other types need [`crate::to_value`].
pub trait ToValue {
    /// Returns the JSON representation of `self`.
    fn to_value(&self) -> Value;
}

macro_rules! convertible {
    ($($($source:ty),+ => |$plain:ident| $value:expr;)*) => {$($(
        impl From<$source> for Value {
            fn from($plain: $source) -> Value {
                $value
            }
        }

        impl ToValue for $source {
            fn to_value(&self) -> Value {
                Value::from(Clone::clone(self))
            }
        }
    )+)*};
}

convertible! {
    bool => |boolean| Value::Bool(boolean);
    i32, i64, u8, u16, u32, u64, usize => |number| Value::Number(number.into());
    f64 => |number| Number::from_f64(number).map_or(Value::Null, Value::Number);
    Number => |number| Value::Number(number);
    String, Cow<'_, str> => |text| Value::String(text.into());
    Text => |text| Value::String(text);
    Map => |map| Value::Object(map);
    serde_json::Value => |other| match other {
        serde_json::Value::Null => Value::Null,
        serde_json::Value::Bool(boolean) => boolean.into(),
        serde_json::Value::Number(number) => number.into(),
        serde_json::Value::String(text) => text.into(),
        serde_json::Value::Array(list) => list.into(),
        serde_json::Value::Object(map) => Value::Object(
            map.into_iter().map(|(name, value)| (name, value.into())).collect()
        ),
    };
}

impl From<&Value> for serde_json::Value {
    fn from(value: &Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(boolean) => Self::Bool(*boolean),
            Value::Number(number) => Self::Number(number.clone()),
            Value::String(text) => text.as_str().into(),
            Value::Array(list) => list.iter().collect(),
            Value::Object(map) => map.iter().map(|(name, value)| (name.as_str(), value)).collect(),
        }
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Value {
        Value::String(text.into())
    }
}

impl<T: Into<Value>> From<Option<T>> for Value {
    fn from(option: Option<T>) -> Value {
        option.map_or(Value::Null, Into::into)
    }
}

impl<T: Into<Value>> From<Vec<T>> for Value {
    fn from(list: Vec<T>) -> Value {
        list.into_iter().collect()
    }
}

impl<T: Into<Value>> FromIterator<T> for Value {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Value {
        Value::Array(items.into_iter().map(Into::into).collect())
    }
}

impl ToValue for Value {
    fn to_value(&self) -> Value {
        self.clone()
    }
}

impl ToValue for str {
    fn to_value(&self) -> Value {
        self.into()
    }
}

impl<T: ToValue + ?Sized> ToValue for &T {
    fn to_value(&self) -> Value {
        (**self).to_value()
    }
}

impl<T: ToValue> ToValue for Option<T> {
    fn to_value(&self) -> Value {
        self.as_ref().map_or(Value::Null, T::to_value)
    }
}

impl<T: ToValue> ToValue for [T] {
    fn to_value(&self) -> Value {
        self.iter().map(T::to_value).collect()
    }
}

impl<T: ToValue, const N: usize> ToValue for [T; N] {
    fn to_value(&self) -> Value {
        self[..].to_value()
    }
}

impl<T: ToValue> ToValue for Vec<T> {
    fn to_value(&self) -> Value {
        self[..].to_value()
    }
}

impl<T: ToValue> ToValue for BTreeSet<T> {
    fn to_value(&self) -> Value {
        self.iter().map(T::to_value).collect()
    }
}

impl<N: AsRef<str>, T: ToValue> ToValue for BTreeMap<N, T> {
    fn to_value(&self) -> Value {
        Value::Object(self.iter().map(|(name, value)| (name.as_ref(), value.to_value())).collect())
    }
}
