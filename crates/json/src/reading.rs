//! Values from text as programs write it.
//!
//! In: any bytes. Out: the value that `serde_json` reads there. Never: an error of its own: what is unusual is left to `serde_json`, and
//! so are escapes and fractions.

use crate::{Map, Text, Value, field_list::Field, scanner::Scanner};

/// Nesting from which on a JSON text is left to `serde_json`, which has the bound that clients are told of.
const USUAL_DEPTH: usize = 64;

/// Errors: it is no JSON.
pub fn from_slice(bytes: &[u8]) -> serde_json::Result<Value> {
    from_usual(bytes).map_or_else(|| serde_json::from_slice(bytes), Ok)
}

/// None: it is no JSON, or is spaced, or very deep, or has a name twice in one object.
pub fn from_usual(bytes: &[u8]) -> Option<Value> {
    let mut scanner = Scanner::new(str::from_utf8(bytes).ok()?);
    value(&mut scanner, &mut Vec::with_capacity(32), 0).filter(|_| scanner.is_at_end())
}

/// `open`: the fields of the objects that have not ended yet. So each is allocated once, when its size is known.
fn value(scanner: &mut Scanner<'_>, open: &mut Vec<Field>, depth: usize) -> Option<Value> {
    Some(match scanner.peek().filter(|_| depth < USUAL_DEPTH)? {
        b'"' => Value::String(text(scanner)?),
        b'{' => {
            let first = open.len();
            scanner.each(*b"{}", |scanner| {
                let name = text(scanner)?;
                scanner.pass(b':')?;
                value(scanner, open, depth + 1).map(|value| open.push((name, value)))
            })?;
            let map = Some(Map::take_from(&mut open[first..])).filter(|map| first + map.len() == open.len())?;
            open.truncate(first);
            Value::Object(map)
        }
        b'[' => {
            let mut list = Vec::new();
            scanner.each(*b"[]", |scanner| value(scanner, open, depth + 1).map(|element| list.push(element)))?;
            Value::Array(list)
        }
        _ => match scanner.value()? {
            "null" => Value::Null,
            "true" => Value::Bool(true),
            "false" => Value::Bool(false),
            number => Value::Number(number.parse().ok()?),
        },
    })
}

#[inline]
fn text(scanner: &mut Scanner<'_>) -> Option<Text> {
    match scanner.string()? {
        (quoted, true) => quoted.get(1..quoted.len() - 1).map(Text::new),
        (quoted, false) => serde_json::from_str(quoted).ok(),
    }
}
