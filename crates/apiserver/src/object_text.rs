//! An object or a list as upstream writes it: what it is comes first. People read it so, and parsers that choose by the kind need not go
//! back.
//!
//! In: a value. Out: its JSON. Never: a copy of the value; bytes with room to spare.

use std::cell::RefCell;

use bytes::Bytes;
use piecework_json::{Map, Value, write_object};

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

/// As it is stored: without its resourceVersion.
pub(crate) fn unversioned(object: &Value) -> Bytes {
    exactly(|out| {
        in_order(out, object, |out, name, value| match (name, value) {
            ("metadata", Value::Object(metadata)) => {
                write_object(out, without(metadata, &["resourceVersion"]), |out, _, value| value.write(out))
            }
            _ => value.write(out),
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
