//! Extracts parts of a JSON document as text.
//!
//! Skipping a field is much cheaper than decoding and dropping it. Because the result is text
//! again, typed decoders need no second instantiation for a filtering deserializer.

use std::{borrow::Cow, fmt, iter, mem};

use serde::{
    Deserialize, Deserializer,
    de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor},
};
use serde_json::value::RawValue;

use crate::Value;

/// Selects the fields of a value to keep. On an array, it applies to each element.
///
/// ```
/// use piecework_json::Projection::{All, Only};
///
/// let projected = Only(&[("name", All)]).apply(r#"{"name":"pi","uid":"1"}"#);
/// assert_eq!(projected.as_deref(), Some(r#"{"name":"pi"}"#));
/// ```
#[derive(Debug, Clone, Copy)]
pub enum Projection {
    /// Keeps the whole value.
    All,
    /// Omits the field.
    Nothing,
    /// Projects the listed fields and omits all others.
    Only(&'static [(&'static str, Projection)]),
    /// Projects the listed fields and keeps all others.
    AllBut(&'static [(&'static str, Projection)]),
}

impl Projection {
    /// Returns the selected parts of `text`, or `None` if it is not valid JSON.
    pub fn apply(self, text: &str) -> Option<String> {
        let mut out = String::with_capacity(text.len());
        let mut deserializer = serde_json::Deserializer::from_str(text);
        Projector { projection: self, out: &mut out }.deserialize(&mut deserializer).ok()?;
        deserializer.end().ok()?;
        Some(out)
    }

    fn for_field(self, name: &str) -> Projection {
        let (listed, default) = match self {
            Projection::All | Projection::Nothing => return self,
            Projection::Only(listed) => (listed, Projection::Nothing),
            Projection::AllBut(listed) => (listed, Projection::All),
        };
        listed
            .iter()
            .find(|(field, _)| *field == name)
            .map_or(default, |(_, projection)| *projection)
    }
}

/// An object key, borrowed from the input unless it contains escapes.
#[derive(Deserialize)]
struct Key<'a>(#[serde(borrow)] Cow<'a, str>);

/// Appends the projection of one value to `out`.
struct Projector<'a> {
    projection: Projection,
    out: &'a mut String,
}

impl Projector<'_> {
    fn close(self, bracket: char) {
        if self.out.ends_with(',') {
            self.out.pop();
        }
        self.out.push(bracket);
    }
}

impl<'de> DeserializeSeed<'de> for Projector<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        match self.projection {
            Projection::All => {
                <&RawValue>::deserialize(deserializer).map(|raw| self.out.push_str(raw.get()))
            }
            _ => deserializer.deserialize_any(self),
        }
    }
}

macro_rules! copy_scalars {
    ($($visit:ident: $scalar:ty),*) => {$(
        fn $visit<E: Error>(self, scalar: $scalar) -> Result<(), E> {
            self.out.push_str(&Value::from(scalar).to_string());
            Ok(())
        }
    )*};
}

impl<'de> Visitor<'de> for Projector<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    copy_scalars!(
        visit_bool: bool,
        visit_i64: i64,
        visit_u64: u64,
        visit_f64: f64,
        visit_str: &str
    );

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.out.push_str("null");
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        self.out.push('[');
        while elements
            .next_element_seed(Projector { projection: self.projection, out: self.out })?
            .is_some()
        {
            self.out.push(',');
        }
        self.close(']');
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        self.out.push('{');
        while let Some(Key(name)) = fields.next_key()? {
            let projection = self.projection.for_field(&name);
            if matches!(projection, Projection::Nothing) {
                fields.next_value::<IgnoredAny>()?;
                continue;
            }
            match name {
                Cow::Borrowed(name) => self.out.extend(["\"", name, "\""]),
                Cow::Owned(name) => self.out.push_str(&Value::from(name).to_string()),
            }
            self.out.push(':');
            fields.next_value_seed(Projector { projection, out: self.out })?;
            self.out.push(',');
        }
        self.close('}');
        Ok(())
    }
}

/// Lazily yields the name and raw text of each field of a compact JSON object.
///
/// Input after the last requested field is not read. Iteration ends early at invalid JSON,
/// whitespace around a field, or a name with escapes, so callers can derive byte offsets from the
/// lengths of the items.
pub fn iter_raw_fields(object: &str) -> impl Iterator<Item = (&str, &str)> {
    let mut rest = object;
    let mut separator = '{';
    iter::from_fn(move || {
        let name = take_raw_value(&mut rest, mem::replace(&mut separator, ','))?;
        Some((serde_json::from_str(name).ok()?, take_raw_value(&mut rest, ':')?))
    })
}

/// Advances `rest` past `separator` and the value that directly follows it.
fn take_raw_value<'a>(rest: &mut &'a str, separator: char) -> Option<&'a str> {
    let text = rest.strip_prefix(separator)?;
    let raw = <&RawValue>::deserialize(&mut serde_json::Deserializer::from_str(text)).ok()?.get();
    *rest = text.strip_prefix(raw)?;
    Some(raw)
}
