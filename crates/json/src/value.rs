//! A JSON value and the ways into it.
//!
//! In: names, indexes, pointers. Out: what is there. Never: a panic when something is read that is not there.

use std::ops::{Index, IndexMut};

use crate::{Map, Number, Text};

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
    pub fn get(&self, step: impl Step) -> Option<&Value> {
        step.of(self)
    }

    pub fn get_mut(&mut self, step: impl Step) -> Option<&mut Value> {
        step.of_mut(self)
    }

    /// What a JSON pointer (RFC 6901) names.
    pub fn pointer(&self, pointer: &str) -> Option<&Value> {
        tokens(pointer)?.try_fold(self, |value, token| match value {
            Value::Array(list) => list.get(token.parse::<usize>().ok()?),
            other => other.get(token),
        })
    }

    pub fn pointer_mut(&mut self, pointer: &str) -> Option<&mut Value> {
        tokens(pointer)?.try_fold(self, |value, token| match value {
            Value::Array(list) => list.get_mut(token.parse::<usize>().ok()?),
            other => other.get_mut(token),
        })
    }

    /// Leaves null.
    #[inline]
    pub fn take(&mut self) -> Value {
        std::mem::take(self)
    }

    #[inline]
    pub fn as_bool(&self) -> Option<bool> {
        if let Value::Bool(truth) = self { Some(*truth) } else { None }
    }

    #[inline]
    pub fn as_number(&self) -> Option<&Number> {
        if let Value::Number(number) = self { Some(number) } else { None }
    }

    pub fn as_i64(&self) -> Option<i64> {
        self.as_number()?.as_i64()
    }

    pub fn as_u64(&self) -> Option<u64> {
        self.as_number()?.as_u64()
    }

    pub fn as_f64(&self) -> Option<f64> {
        self.as_number()?.as_f64()
    }

    #[inline]
    pub fn as_str(&self) -> Option<&str> {
        if let Value::String(text) = self { Some(text) } else { None }
    }

    #[inline]
    pub fn as_array(&self) -> Option<&Vec<Value>> {
        if let Value::Array(list) = self { Some(list) } else { None }
    }

    #[inline]
    pub fn as_array_mut(&mut self) -> Option<&mut Vec<Value>> {
        if let Value::Array(list) = self { Some(list) } else { None }
    }

    #[inline]
    pub fn as_object(&self) -> Option<&Map> {
        if let Value::Object(map) = self { Some(map) } else { None }
    }

    #[inline]
    pub fn as_object_mut(&mut self) -> Option<&mut Map> {
        if let Value::Object(map) = self { Some(map) } else { None }
    }

    #[inline]
    pub fn is_null(&self) -> bool {
        matches!(self, Value::Null)
    }

    pub fn is_string(&self) -> bool {
        matches!(self, Value::String(_))
    }

    pub fn is_array(&self) -> bool {
        matches!(self, Value::Array(_))
    }

    #[inline]
    pub fn is_object(&self) -> bool {
        matches!(self, Value::Object(_))
    }
}

fn tokens(pointer: &str) -> Option<impl Iterator<Item = Text>> {
    let mut parts = pointer.split('/');
    let plain = |part: &str| if part.contains('~') { part.replace("~1", "/").replace("~0", "~").into() } else { part.into() };
    (parts.next() == Some("")).then(|| parts.map(plain))
}

/// One step into a value: the name of a field, or an index of a list.
pub trait Step {
    fn of<'v>(&self, value: &'v Value) -> Option<&'v Value>;

    fn of_mut<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value>;

    /// For `value[step] = …`: null becomes an object, and a missing field is made. None: there is no such place.
    fn made<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value>;
}

impl Step for usize {
    fn of<'v>(&self, value: &'v Value) -> Option<&'v Value> {
        value.as_array()?.get(*self)
    }

    fn of_mut<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
        value.as_array_mut()?.get_mut(*self)
    }

    fn made<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
        self.of_mut(value)
    }
}

impl Step for str {
    #[inline]
    fn of<'v>(&self, value: &'v Value) -> Option<&'v Value> {
        value.as_object()?.get(self)
    }

    fn of_mut<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
        value.as_object_mut()?.get_mut(self)
    }

    fn made<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
        if value.is_null() {
            *value = Value::Object(Map::new());
        }
        Some(value.as_object_mut()?.get_or_insert_with(self, Value::default))
    }
}

/// The same step as what it dereferences to.
macro_rules! dereferenced {
    ($(impl$(<$inner:ident>)? for $step:ty;)*) => {$(
        impl$(<$inner: Step + ?Sized>)? Step for $step {
            fn of<'v>(&self, value: &'v Value) -> Option<&'v Value> {
                (**self).of(value)
            }

            fn of_mut<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
                (**self).of_mut(value)
            }

            fn made<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
                (**self).made(value)
            }
        }
    )*};
}

dereferenced! {
    impl for String;
    impl for Text;
    impl<S> for &S;
}

/// Null for what is not there.
impl<S: Step> Index<S> for Value {
    type Output = Value;

    fn index(&self, step: S) -> &Value {
        step.of(self).unwrap_or(&Value::Null)
    }
}

/// Panics for an index beyond a list, and for a name in what is neither an object nor null.
impl<S: Step> IndexMut<S> for Value {
    #[track_caller]
    fn index_mut(&mut self, step: S) -> &mut Value {
        step.made(self).expect("who writes into a value knows its shape")
    }
}
