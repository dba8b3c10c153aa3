//! An object or a list as upstream writes it: what it is comes first. People read it so, and parsers that choose by the kind need not go
//! back.
//!
//! In: a value. Out: its JSON. Never: a copy of the value; bytes with room to spare.

use std::cell::RefCell;

use bytes::Bytes;
use piecework_json::{Map, Value, fields_of, write_object};

/// Room that each thread keeps for writing objects.
const KEPT_SCRATCH_BYTES: usize = 64 << 10;

/// Adds it as clients get it.
pub(crate) fn write(out: &mut Vec<u8>, object: &Value) {
    in_order(out, object, |out, _, value| value.write(out));
}

/// The same with the end of a line.
pub(crate) fn line(object: &Value) -> Bytes {
    exactly(|out| {
        write(out, object);
        out.push(b'\n');
    })
}

/// `{"type":…,"object":…}` and the end of the line, from the line of the object.
pub(crate) fn event(event: &str, object: &[u8]) -> Vec<u8> {
    [b"{\"type\":\"", event.as_bytes(), b"\",\"object\":", object.trim_ascii_end(), b"}\n"].concat()
}

/// An object, and what `unversioned` has written for it.
#[derive(Clone, Copy)]
pub(crate) struct Earlier<'a> {
    pub(crate) object: &'a Value,
    pub(crate) text: &'a [u8],
}

/// As it is stored: without its resourceVersion. What it shares with an `earlier` version is copied from that text: most writes leave the
/// specification alone, which lies in dozens of places that the processor has long forgotten.
pub(crate) fn unversioned(object: &Value, earlier: Option<Earlier<'_>>) -> Bytes {
    // Fields that both have come in the same order.
    let mut texts = earlier.into_iter().filter_map(|earlier| str::from_utf8(earlier.text).ok()).flat_map(fields_of);
    let mut unchanged = |name: &str, fields: &Map| {
        earlier?.object[name].as_object().filter(|before| before.is_shared_with(fields))?;
        texts.find(|(found, _)| *found == name).map(|(_, text)| text)
    };
    exactly(|out| {
        in_order(out, object, |out, name, value| match (name, value) {
            ("metadata", Value::Object(metadata)) => {
                write_object(out, without(metadata, &["resourceVersion"]), |out, _, value| value.write(out))
            }
            _ => match value.as_object().and_then(|fields| unchanged(name, fields)) {
                Some(text) => out.extend_from_slice(text.as_bytes()),
                None => value.write(out),
            },
        });
    })
}

fn in_order(out: &mut Vec<u8>, object: &Value, write_field: impl FnMut(&mut Vec<u8>, &str, &Value)) {
    const FIRST: &[&str] = &["kind", "apiVersion", "metadata"];
    let Some(fields) = object.as_object() else { return object.write(out) };
    let first = FIRST.iter().filter_map(|name| Some((*name, fields.get(name)?)));
    write_object(out, first.chain(without(fields, FIRST)), write_field);
}

fn without<'a>(fields: &'a Map, names: &'a [&str]) -> impl Iterator<Item = (&'a str, &'a Value)> {
    fields.iter().map(|(name, value)| (name.as_str(), value)).filter(|(name, _)| !names.contains(name))
}

/// These bytes are kept for long and in numbers: a vector that grew while it was written would keep up to twice the room.
fn exactly(write: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    thread_local! {
        static WRITTEN: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    }
    let mut written = WRITTEN.take();
    write(&mut written);
    let bytes = Bytes::copy_from_slice(&written);
    written.clear();
    written.shrink_to(KEPT_SCRATCH_BYTES);
    WRITTEN.set(written);
    bytes
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;

    #[test]
    fn only_what_two_versions_share_is_copied() {
        let old = json!({"metadata": {"name": "a"}, "data": {"d": 1}, "spec": {"s": 1}, "status": {"t": 1}});
        let mut new = old.clone();
        (new["spec"]["s"], new["more"]) = (2.into(), json!({}));
        let after = |text: &[u8]| unversioned(&new, Some(Earlier { object: &old, text }));
        for text in [&unversioned(&old, None)[..], b"", br#"{ "data": {}}"#] {
            assert_eq!(after(text), unversioned(&new, None));
        }
        let marked = after(br#"{"metadata":0,"data":0,"spec":0,"status":0}"#);
        assert_eq!(marked, r#"{"metadata":{"name":"a"},"data":0,"more":{},"spec":{"s":2},"status":0}"#);
    }
}
