//! Store keys and stored bytes of objects.
//!
//! In: kinds, names, objects, store entries. Out: keys `/GROUP/PLURAL[/NAMESPACE]/NAME` and JSON bytes without resourceVersion, and back.
//! Never: a resourceVersion inside a stored value: it is the entry's revision, spliced in on the way out.

use bytes::Bytes;
use piecework_api::{defaults, events, kinds::Kind, managed_fields, status::Status};
use piecework_json::{Map, Value};
use piecework_store::{Entry, Revision};

use super::object_json::{Earlier, unversioned};
use crate::{error::Outcome, strategy::KindStrategy};

/// The prefix of all keys of a kind, in one namespace or in all. Ends with a slash.
pub(crate) fn collection(kind: &Kind, namespace: Option<&str>) -> String {
    object(kind, namespace, "")
}

pub(crate) fn object(kind: &Kind, namespace: Option<&str>, name: &str) -> String {
    // Events of both groups are the same objects.
    let group = if kind.group.is_empty() || kind.group == events::GROUP { "core" } else { kind.group };
    match namespace {
        Some(namespace) if kind.namespaced() => ["/", group, "/", kind.plural, "/", namespace, "/", name].concat(),
        _ => ["/", group, "/", kind.plural, "/", name].concat(),
    }
}

/// Of the object that has this key.
pub(crate) fn name(key: &str) -> &str {
    key.rsplit('/').next().unwrap_or(key)
}

/// The bytes to store.
pub(crate) fn encode(object: &Value) -> Bytes {
    encode_after(object, None)
}

/// The same, sooner where the version before it is at hand.
pub(crate) fn encode_after(object: &Value, earlier: Option<Earlier<'_>>) -> Bytes {
    if events::is_events(object) { unversioned(&events::to_core(object.clone()), None) } else { unversioned(object, earlier) }
}

/// Most stored bytes of an object that a request makes or lets grow. More than a body: defaults and owners come on top.
pub const MAX_OBJECT_BYTES: usize = 8 << 20;

/// For what a client has asked for. `before`: the bytes that it has now.
pub(crate) fn within_limit(bytes: Bytes, before: usize) -> Outcome<Bytes> {
    if bytes.len() > MAX_OBJECT_BYTES.max(before) { Err(Status::too_large(MAX_OBJECT_BYTES).into()) } else { Ok(bytes) }
}

/// What `encode` wrote, as clients get it: with its resourceVersion and the end of a line. None for other bytes.
pub(crate) fn versioned(stored: &[u8], revision: Revision) -> Option<Bytes> {
    let (before, after) = around_version(stored)?;
    Some([before, VERSION_FIELD, revision.to_string().as_bytes(), b"\",", after, b"\n"].concat().into())
}

/// Adds the same without the end of a line; nothing of other bytes.
pub(crate) fn write_versioned(out: &mut Vec<u8>, stored: &[u8], revision: Revision) -> Option<()> {
    let (before, after) = around_version(stored)?;
    [before, VERSION_FIELD, revision.to_string().as_bytes(), b"\",", after].iter().for_each(|part| out.extend_from_slice(part));
    Some(())
}

const VERSION_FIELD: &[u8] = b"\"resourceVersion\":\"";

/// Up to the brace that opens the metadata, and what comes after it.
pub(crate) fn around_version(stored: &[u8]) -> Option<(&[u8], &[u8])> {
    const METADATA: &[u8] = b"\"metadata\":{";
    // Only `kind` and `apiVersion` come before it, which hold no quotes.
    let head = stored.get(..HEAD_BYTES.min(stored.len()))?;
    let at = head.windows(METADATA.len()).position(|window| window == METADATA)? + METADATA.len();
    let (before, after) = stored.split_at(at);
    (before.starts_with(b"{\"kind\":") && after.starts_with(b"\"")).then_some((before, after))
}

/// Room for the longest `kind` and `apiVersion` that are served.
const HEAD_BYTES: usize = 256;

/// Where an object carries what its entry says.
const REVISION: [&str; 2] = ["metadata", "resourceVersion"];

/// The object of an entry, defaulted, with its resourceVersion.
pub(crate) fn decode(kind: &Kind, entry: &Entry) -> Outcome<Value> {
    let mut object = piecework_json::from_slice(&entry.value)
        .map_err(|error| Status::internal(format!("stored object {} does not parse: {error}", entry.key)))?;
    if kind.group == events::GROUP {
        object = events::to_events(object);
    }
    // Earlier versions stored such values; an object that kept one would differ from what its clients write back.
    managed_fields::drop_empty(&mut object, kind);
    defaults::apply(kind, &mut object);
    set_revision(&mut object, entry.mod_revision);
    Ok(object)
}

pub(crate) fn set_revision(object: &mut Value, revision: Revision) {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.insert("resourceVersion", Value::from(revision.to_string()));
    }
}

/// Whether two objects differ in nothing but their resourceVersion.
pub(crate) fn same(left: &Value, right: &Value) -> bool {
    same_without(left, right, &REVISION)
}

fn same_without(left: &Value, right: &Value, path: &[&str]) -> bool {
    let (Some(left), Some(right), Some((first, rest))) = (left.as_object(), right.as_object(), path.split_first()) else {
        return path.is_empty() || left == right;
    };
    let others = |fields: &Map| fields.len() - usize::from(fields.contains_key(first));
    others(left) == others(right)
        && left.iter().filter(|(name, _)| name != first).all(|(name, value)| right.get(name) == Some(value))
        && same_without(left.get(first).unwrap_or(&Value::Null), right.get(first).unwrap_or(&Value::Null), rest)
}

/// Whether writes of this kind may be acknowledged before they are synced: what is rewritten all the time or only informs.
pub(crate) fn relaxed(kind: &Kind) -> bool {
    KindStrategy::for_kind(kind).relaxed_durability
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use piecework_api::kinds;
    use piecework_json::json;

    #[test]
    fn keys_and_bytes() {
        let pods = kinds::by_resource("", "v1", "pods").unwrap();
        let nodes = kinds::by_resource("", "v1", "nodes").unwrap();
        assert_eq!(object(pods, Some("n"), "p"), "/core/pods/n/p");
        assert_eq!(collection(pods, None), "/core/pods/");
        assert_eq!(object(nodes, None, "x"), "/core/nodes/x");
        let bytes = encode(&json!({"metadata": {"name": "p", "resourceVersion": "5"}}));
        assert_eq!(&bytes[..], br#"{"metadata":{"name":"p"}}"#);
        assert!(same(&json!({"metadata": {"resourceVersion": "1"}}), &json!({"metadata": {}})));
        assert!(!same(&json!({"metadata": {"name": "a"}}), &json!({"metadata": {}})));
        assert!(!same(&json!({"metadata": {"name": "a"}}), &json!({"spec": {}})));
        assert!(!same(&json!({"metadata": {}, "spec": {"a": 1}}), &json!({"metadata": {}, "spec": {"a": 2}})));
        assert!(same(&json!({"metadata": {"resourceVersion": "1"}, "a": 1}), &json!({"a": 1, "metadata": {"resourceVersion": "2"}})));
    }

    #[test]
    fn stored_bytes_get_their_version() {
        let object = json!({"data": {"\"metadata\":{": "x"}, "kind": "ConfigMap", "apiVersion": "v1", "metadata": {"name": "a", "resourceVersion": "3"}});
        let stored = encode(&object);
        assert!(stored.starts_with(br#"{"kind":"ConfigMap","apiVersion":"v1","metadata":{"name":"a"}"#));
        assert_eq!(serde_json::from_slice::<Value>(&versioned(&stored, 3).unwrap()).unwrap(), object);
        for other in [r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"a"}}"#, r#"{"kind":"Pod","metadata":{}}"#, "{}", ""] {
            assert_eq!(versioned(other.as_bytes(), 3), None, "{other}");
        }
    }
}
