//! Store keys and the storage encoding of objects.
//!
//! Keys have the form `/GROUP/PLURAL[/NAMESPACE]/NAME`. Values are JSON without a resourceVersion,
//! which is filled in from the entry's revision on read. The keys of custom objects begin with
//! `/custom`, so no definition can reach a built-in object.

use bytes::Bytes;
use piecework_api::{autoscaler, defaults, events, kinds::Kind, status::Status, supported};
use piecework_json::{Map, Value};
use piecework_store::{Entry, Revision};

use super::{
    conversion,
    object_json::{PreviousVersion, TypeMeta, encode_unversioned},
};
use crate::{error::ApiResult, strategy::KindStrategy};

/// The prefix of all Jobs.
pub(crate) const JOBS: &str = "/batch/jobs/";
/// The prefix of all Pods.
pub(crate) const PODS: &str = "/core/pods/";
/// The prefix of all Events.
pub(crate) const EVENTS: &str = "/core/events/";

/// Returns the prefix of all keys of a kind, in one namespace or in all. It ends with a slash.
pub(crate) fn build_prefix(kind: &Kind, namespace: Option<&str>) -> String {
    build_key(kind, namespace, "")
}

/// Returns the store key of an object. `namespace` is ignored for cluster-scoped kinds.
pub(crate) fn build_key(kind: &Kind, namespace: Option<&str>, name: &str) -> String {
    // Events of both groups are the same objects.
    let group =
        if kind.group.is_empty() || kind.group == events::GROUP { "core" } else { &kind.group };
    let root = if kind.custom().is_some() { CUSTOM_PREFIX } else { "/" };
    match namespace {
        Some(namespace) if kind.is_namespaced() => {
            [root, group, "/", &kind.plural, "/", namespace, "/", name].concat()
        }
        _ => [root, group, "/", &kind.plural, "/", name].concat(),
    }
}

/// Starts the keys of all custom objects.
pub(crate) const CUSTOM_PREFIX: &str = "/custom/";

/// Returns the namespace in `key`, if it is that of a namespaced custom object.
pub(crate) fn parse_custom_namespace(key: &str) -> Option<&str> {
    let (directory, _name) = key.strip_prefix(CUSTOM_PREFIX)?.rsplit_once('/')?;
    directory.split('/').nth(2)
}

/// Returns the object name in `key`.
pub(crate) fn parse_name(key: &str) -> &str {
    key.rsplit('/').next().unwrap_or(key)
}

/// Encodes an object for storage.
pub(crate) fn encode(object: &Value) -> Bytes {
    encode_incremental(object, None)
}

/// Like `encode`, but reuses the unchanged parts of the `previous` version.
pub(crate) fn encode_incremental(object: &Value, previous: Option<PreviousVersion<'_>>) -> Bytes {
    if events::is_events_v1(object) {
        encode_unversioned(&events::to_core(object.clone()), None)
    } else {
        encode_unversioned(object, previous)
    }
}

/// Maximum stored size to which a request can create or grow an object. It exceeds the body limit
/// to allow for defaults and managed fields.
pub const MAX_OBJECT_BYTES: usize = 8 << 20;

/// Fails with 413 if `bytes` exceeds both the limit and the object's `previous_size`.
pub(crate) fn check_size(bytes: Bytes, previous_size: usize) -> ApiResult<Bytes> {
    if bytes.len() > MAX_OBJECT_BYTES.max(previous_size) {
        Err(Status::too_large(MAX_OBJECT_BYTES).into())
    } else {
        Ok(bytes)
    }
}

/// Adds the resourceVersion and a newline to the output of `encode`. Returns `None` if `stored` has
/// a different layout.
pub(crate) fn splice_version(stored: &[u8], revision: Revision) -> Option<Bytes> {
    let (before, after) = split_at_metadata(stored)?;
    Some(
        [before, VERSION_FIELD, revision.to_string().as_bytes(), b"\",", after, b"\n"]
            .concat()
            .into(),
    )
}

/// Like `splice_version`, but appends to `out` without a newline.
pub(crate) fn write_versioned(
    out: &mut Vec<u8>,
    stored: &[u8],
    revision: Revision,
    type_meta: TypeMeta,
) -> Option<()> {
    let (mut before, after) = split_at_metadata(stored)?;
    if type_meta == TypeMeta::Omit {
        before = b"{\"metadata\":{";
    }
    [before, VERSION_FIELD, revision.to_string().as_bytes(), b"\",", after]
        .iter()
        .for_each(|part| out.extend_from_slice(part));
    Some(())
}

const VERSION_FIELD: &[u8] = b"\"resourceVersion\":\"";

/// Splits `stored` after the opening brace of `metadata`.
fn split_at_metadata(stored: &[u8]) -> Option<(&[u8], &[u8])> {
    const METADATA: &[u8] = b"\"metadata\":{";
    // Only `kind` and `apiVersion` precede it, and their values contain no quotes.
    let head = stored.get(..HEAD_BYTES.min(stored.len()))?;
    let offset =
        head.windows(METADATA.len()).position(|window| window == METADATA)? + METADATA.len();
    let (before, after) = stored.split_at(offset);
    (before.starts_with(b"{\"kind\":") && after.starts_with(b"\"")).then_some((before, after))
}

/// Enough bytes for the longest served `kind` and `apiVersion`.
const HEAD_BYTES: usize = 256;

/// The path of the field that holds the entry's revision.
const REVISION: [&str; 2] = ["metadata", "resourceVersion"];

/// Decodes an entry, applies defaults and sets its resourceVersion.
pub(crate) fn decode(kind: &Kind, entry: &Entry) -> ApiResult<Value> {
    if kind.custom().is_some() {
        return conversion::decode(kind, entry);
    }
    let mut object = parse(entry)?;
    if kind.group == events::GROUP {
        object = events::to_events_v1(object);
    } else if kind.group == autoscaler::GROUP {
        autoscaler::convert(&mut object, &kind.version);
    }
    supported::remove_ignored_fields(&mut object);
    defaults::apply(kind, &mut object);
    set_revision(&mut object, entry.mod_revision);
    Ok(object)
}

pub(super) fn parse(entry: &Entry) -> ApiResult<Value> {
    piecework_json::from_slice(&entry.value).map_err(|error| {
        Status::internal(format!("failed to parse stored object {}: {error}", entry.key)).into()
    })
}

pub(crate) fn set_revision(object: &mut Value, revision: Revision) {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.insert("resourceVersion", Value::from(revision.to_string()));
    }
}

/// Returns whether two objects are equal apart from their resourceVersion.
pub(crate) fn eq_ignoring_version(left: &Value, right: &Value) -> bool {
    eq_ignoring(left, right, &REVISION)
}

fn eq_ignoring(left: &Value, right: &Value, path: &[&str]) -> bool {
    let (Some(left), Some(right), Some((first, rest))) =
        (left.as_object(), right.as_object(), path.split_first())
    else {
        return path.is_empty() || left == right;
    };
    let count_others = |fields: &Map| fields.len() - usize::from(fields.contains_key(first));
    count_others(left) == count_others(right)
        && left
            .iter()
            .filter(|(name, _)| name != first)
            .all(|(name, value)| right.get(name) == Some(value))
        && eq_ignoring(
            left.get(first).unwrap_or(&Value::Null),
            right.get(first).unwrap_or(&Value::Null),
            rest,
        )
}

/// Returns whether writes of this kind may be acknowledged before they are synced. This applies to
/// frequently rewritten or purely informational kinds.
pub(crate) fn is_relaxed(kind: &Kind) -> bool {
    KindStrategy::for_kind(kind).relaxed_durability
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use piecework_api::kinds;
    use piecework_json::json;

    use super::*;

    #[test]
    fn builds_keys_and_ignores_resource_version() {
        let pods = kinds::by_resource("", "v1", "pods").unwrap();
        let nodes = kinds::by_resource("", "v1", "nodes").unwrap();
        assert_eq!(build_key(pods, Some("n"), "p"), "/core/pods/n/p");
        assert_eq!(build_prefix(pods, None), "/core/pods/");
        assert_eq!(build_key(nodes, None, "x"), "/core/nodes/x");
        let bytes = encode(&json!({"metadata": {"name": "p", "resourceVersion": "5"}}));
        assert_eq!(&bytes[..], br#"{"metadata":{"name":"p"}}"#);
        assert!(eq_ignoring_version(
            &json!({"metadata": {"resourceVersion": "1"}}),
            &json!({"metadata": {}})
        ));
        assert!(!eq_ignoring_version(
            &json!({"metadata": {"name": "a"}}),
            &json!({"metadata": {}})
        ));
        assert!(!eq_ignoring_version(&json!({"metadata": {"name": "a"}}), &json!({"spec": {}})));
        assert!(!eq_ignoring_version(
            &json!({"metadata": {}, "spec": {"a": 1}}),
            &json!({"metadata": {}, "spec": {"a": 2}})
        ));
        assert!(eq_ignoring_version(
            &json!({"metadata": {"resourceVersion": "1"}, "a": 1}),
            &json!({"a": 1, "metadata": {"resourceVersion": "2"}})
        ));
    }

    #[test]
    fn splices_version_into_stored_bytes() {
        let object = json!({
            "data": {"\"metadata\":{": "x"},
            "kind": "ConfigMap",
            "apiVersion": "v1",
            "metadata": {"name": "a", "resourceVersion": "3"},
        });
        let stored = encode(&object);
        assert!(
            stored.starts_with(br#"{"kind":"ConfigMap","apiVersion":"v1","metadata":{"name":"a"}"#)
        );
        assert_eq!(
            serde_json::from_slice::<Value>(&splice_version(&stored, 3).unwrap()).unwrap(),
            object
        );
        for other in [
            r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"a"}}"#,
            r#"{"kind":"Pod","metadata":{}}"#,
            "{}",
            "",
        ] {
            assert_eq!(splice_version(other.as_bytes(), 3), None, "{other}");
        }
    }
}
