//! The JSON value type, with access by field name, array index or JSON pointer.
//!
//! Reading a missing element yields `None` or null instead of panicking.

use std::ops::{Index, IndexMut};

use crate::{Map, Number, Text};

/// Any JSON value.
#[derive(Clone, Default, PartialEq, Eq)]
pub enum Value {
    #[default]
    Null,
    Bool(bool),
    Number(Number),
    String(Text),
    Array(Vec<Value>),
    Object(Map),
}

impl Value {
    /// Returns the object field or array element that `step` selects.
    pub fn get(&self, step: impl ValueIndex) -> Option<&Value> {
        step.lookup(self)
    }

    /// Mutable version of [`Self::get`].
    pub fn get_mut(&mut self, step: impl ValueIndex) -> Option<&mut Value> {
        step.lookup_mut(self)
    }

    /// Looks up a value by JSON pointer (RFC 6901).
    pub fn pointer(&self, pointer: &str) -> Option<&Value> {
        parse_pointer(pointer)?.try_fold(self, |value, token| match value {
            Value::Array(list) => list.get(token.parse::<usize>().ok()?),
            other => other.get(token),
        })
    }

    /// Mutable version of [`Self::pointer`].
    pub fn pointer_mut(&mut self, pointer: &str) -> Option<&mut Value> {
        parse_pointer(pointer)?.try_fold(self, |value, token| match value {
            Value::Array(list) => list.get_mut(token.parse::<usize>().ok()?),
            other => other.get_mut(token),
        })
    }

    /// Takes the value, leaving null in its place.
    #[inline]
    pub fn take(&mut self) -> Value {
        std::mem::take(self)
    }

    /// Returns the boolean, if this is one.
    #[inline]
    pub fn as_bool(&self) -> Option<bool> {
        if let Value::Bool(value) = self { Some(*value) } else { None }
    }

    /// Returns the number, if this is one.
    #[inline]
    pub fn as_number(&self) -> Option<&Number> {
        if let Value::Number(number) = self { Some(number) } else { None }
    }

    /// Returns the value if it is an integer that fits in an `i64`.
    pub fn as_i64(&self) -> Option<i64> {
        self.as_number()?.as_i64()
    }

    /// Returns the value if it is an integer that fits in a `u64`.
    pub fn as_u64(&self) -> Option<u64> {
        self.as_number()?.as_u64()
    }

    /// Returns any number as an `f64`, which may lose precision.
    pub fn as_f64(&self) -> Option<f64> {
        self.as_number()?.as_f64()
    }

    /// Returns the string, if this is one.
    #[inline]
    pub fn as_str(&self) -> Option<&str> {
        if let Value::String(text) = self { Some(text) } else { None }
    }

    /// Returns the elements, if this is an array.
    #[inline]
    pub fn as_array(&self) -> Option<&Vec<Value>> {
        if let Value::Array(list) = self { Some(list) } else { None }
    }

    /// Mutable version of [`Self::as_array`].
    #[inline]
    pub fn as_array_mut(&mut self) -> Option<&mut Vec<Value>> {
        if let Value::Array(list) = self { Some(list) } else { None }
    }

    /// Returns the fields, if this is an object.
    #[inline]
    pub fn as_object(&self) -> Option<&Map> {
        if let Value::Object(map) = self { Some(map) } else { None }
    }

    /// Mutable version of [`Self::as_object`].
    #[inline]
    pub fn as_object_mut(&mut self) -> Option<&mut Map> {
        if let Value::Object(map) = self { Some(map) } else { None }
    }

    /// Returns whether the value is null.
    #[inline]
    pub fn is_null(&self) -> bool {
        matches!(self, Value::Null)
    }

    /// Returns whether the value is a string.
    pub fn is_string(&self) -> bool {
        matches!(self, Value::String(_))
    }

    /// Returns whether the value is an array.
    pub fn is_array(&self) -> bool {
        matches!(self, Value::Array(_))
    }

    /// Returns whether the value is an object.
    #[inline]
    pub fn is_object(&self) -> bool {
        matches!(self, Value::Object(_))
    }
}

fn parse_pointer(pointer: &str) -> Option<impl Iterator<Item = Text>> {
    let mut parts = pointer.split('/');
    let unescape = |part: &str| {
        if part.contains('~') {
            part.replace("~1", "/").replace("~0", "~").into()
        } else {
            part.into()
        }
    };
    (parts.next() == Some("")).then(|| parts.map(unescape))
}

/// An index into a [`Value`]: a field name or an array index.
pub trait ValueIndex {
    /// Returns the selected element, or `None` if it is missing or `value` has the wrong type.
    fn lookup<'v>(&self, value: &'v Value) -> Option<&'v Value>;

    /// Mutable version of [`Self::lookup`].
    fn lookup_mut<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value>;

    /// Implements `value[step] = …`: null becomes an object and a missing field is inserted.
    /// Returns `None` if `value` has the wrong type or the index is out of bounds.
    fn lookup_or_insert<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value>;
}

impl ValueIndex for usize {
    fn lookup<'v>(&self, value: &'v Value) -> Option<&'v Value> {
        value.as_array()?.get(*self)
    }

    fn lookup_mut<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
        value.as_array_mut()?.get_mut(*self)
    }

    fn lookup_or_insert<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
        self.lookup_mut(value)
    }
}

impl ValueIndex for str {
    #[inline]
    fn lookup<'v>(&self, value: &'v Value) -> Option<&'v Value> {
        value.as_object()?.get(self)
    }

    fn lookup_mut<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
        value.as_object_mut()?.get_mut(self)
    }

    fn lookup_or_insert<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
        if value.is_null() {
            *value = Value::Object(Map::new());
        }
        Some(value.as_object_mut()?.get_or_insert_with(self, Value::default))
    }
}

/// Implements [`ValueIndex`] by forwarding to the dereferenced type.
macro_rules! impl_step_by_deref {
    ($(impl$(<$inner:ident>)? for $step:ty;)*) => {$(
        impl$(<$inner: ValueIndex + ?Sized>)? ValueIndex for $step {
            fn lookup<'v>(&self, value: &'v Value) -> Option<&'v Value> {
                (**self).lookup(value)
            }

            fn lookup_mut<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
                (**self).lookup_mut(value)
            }

            fn lookup_or_insert<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
                (**self).lookup_or_insert(value)
            }
        }
    )*};
}

impl_step_by_deref! {
    impl for String;
    impl for Text;
    impl<S> for &S;
}

/// Returns null for a missing element.
impl<S: ValueIndex> Index<S> for Value {
    type Output = Value;

    fn index(&self, step: S) -> &Value {
        step.lookup(self).unwrap_or(&Value::Null)
    }
}

/// Panics if an array index is out of bounds, or if a field name is used on a value that is neither
/// an object nor null.
impl<S: ValueIndex> IndexMut<S> for Value {
    #[track_caller]
    fn index_mut(&mut self, step: S) -> &mut Value {
        step.lookup_or_insert(self)
            .expect("cannot index into JSON value: wrong type or index out of bounds")
    }
}
