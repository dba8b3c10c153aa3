//! Values as text.
//!
//! In: values. Out: the bytes that `serde_json` writes for them. Never: a failure; escapes or numbers of its own.

use serde::Serialize;

use crate::{Value, scanner::plain_length};

impl Value {
    /// Adds it as JSON without space.
    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            Value::Null => out.extend_from_slice(b"null"),
            Value::Bool(truth) => out.extend_from_slice(if *truth { b"true" } else { b"false" }),
            Value::Number(number) => through_serde(out, number),
            Value::String(text) => string(out, text),
            Value::Array(list) => separated(out, *b"[]", list, |out, element| element.write(out)),
            Value::Object(map) => {
                write_object(out, map.iter().map(|(name, value)| (name.as_str(), value)), |out, _, value| value.write(out))
            }
        }
    }
}

/// Adds an object with these fields, in this order. `write` gets each name and value, and has to add the latter.
pub fn write_object<'a, V>(
    out: &mut Vec<u8>,
    fields: impl IntoIterator<Item = (&'a str, V)>,
    mut write: impl FnMut(&mut Vec<u8>, &str, V),
) {
    separated(out, *b"{}", fields, |out, (name, value)| {
        string(out, name);
        out.push(b':');
        write(out, name, value);
    });
}

fn separated<T>(out: &mut Vec<u8>, [open, close]: [u8; 2], items: impl IntoIterator<Item = T>, mut write: impl FnMut(&mut Vec<u8>, T)) {
    out.push(open);
    for (place, item) in items.into_iter().enumerate() {
        if place > 0 {
            out.push(b',');
        }
        write(out, item);
    }
    out.push(close);
}

fn string(out: &mut Vec<u8>, text: &str) {
    if plain_length(text.as_bytes()) < text.len() {
        return through_serde(out, text);
    }
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

fn through_serde(out: &mut Vec<u8>, scalar: impl Serialize) {
    serde_json::to_writer(out, &scalar).expect("a scalar can be written into memory");
}
