//! A deletion fast path that works on stored JSON, for the thousands of old Pods that are no longer
//! cached.
//!
//! The results equal those of a full decode. For an unexpected layout the functions return `None`
//! and the caller decodes.

use jiff::Timestamp;
use piecework_api::kinds::Kind;
use piecework_json::{
    Projection::{self, All, Only},
    Value, iter_raw_fields, json,
};
use piecework_store::{Entry, Revision};

use super::{Storage, cache::DEBUG_CHECK_INTERVAL, deletion, keys, list_item::ListItem};
use crate::offload::LARGE_BYTES;

/// The fields read by `deletion::plan`, the preconditions and the node restriction.
const DELETION_FIELDS: Projection = Only(&[
    (
        "metadata",
        Only(&[
            ("deletionGracePeriodSeconds", All),
            ("deletionTimestamp", All),
            ("finalizers", All),
            ("name", All),
            ("uid", All),
        ]),
    ),
    (
        "spec",
        Only(&[("finalizers", All), ("nodeName", All), ("terminationGracePeriodSeconds", All)]),
    ),
    ("status", Only(&[("phase", All)])),
]);
/// The metadata fields that `deletion::mark_removed` reads and writes, in stored order.
const MARKS: [&str; 3] = ["deletionGracePeriodSeconds", "deletionTimestamp", "generation"];
// Extra capacity for those fields and the resourceVersion.
const MARK_BYTES: usize = 160;

/// Returns whether the fast path applies: the entry is small, current and not cached.
pub(crate) fn is_eligible(storage: &Storage, kind: &Kind, entry: &Entry) -> bool {
    entry.value.len() < LARGE_BYTES
        && ListItem::try_raw(storage, kind, entry).is_some()
        && storage.cache.get_cached(kind, entry).is_none()
}

/// Decodes only the fields needed for a deletion, plus the resourceVersion. The result must not be
/// stored or sent.
pub(crate) fn decode_partial(entry: &Entry) -> Option<Value> {
    let mut partial = piecework_json::from_slice(
        DELETION_FIELDS.apply(str::from_utf8(&entry.value).ok()?)?.as_bytes(),
    )
    .ok()?;
    keys::set_revision(&mut partial, entry.mod_revision);
    Some(partial)
}

/// Returns the JSON of an object that was removed at `revision`.
pub(crate) fn encode_last_state(
    kind: &Kind,
    entry: &Entry,
    revision: Revision,
    now: Timestamp,
) -> Option<Vec<u8>> {
    let (head, fields) = keys::split_at_metadata(&entry.value)?;
    let metadata = str::from_utf8(&entry.value[head.len() - "{".len()..]).ok()?;
    let (mut out, mut marked, mut offset) =
        (Vec::with_capacity(entry.value.len() + MARK_BYTES), json!({"metadata": {}}), 0);
    out.extend_from_slice(head);
    // Fields are sorted, so the scan stops before the long `managedFields`.
    for (name, value) in
        iter_raw_fields(metadata).take_while(|(name, _)| *name <= MARKS[MARKS.len() - 1])
    {
        let field = fields.get(offset..offset + name.len() + value.len() + r#""":,"#.len())?;
        offset += field.len();
        if MARKS.contains(&name) {
            marked["metadata"][name] = piecework_json::from_slice(value.as_bytes()).ok()?;
        } else {
            out.extend_from_slice(field);
        }
    }
    let finish = |object: &mut Value| {
        deletion::mark_removed(kind, object, now);
        keys::set_revision(object, revision);
    };
    finish(&mut marked);
    for (name, value) in marked["metadata"].as_object()?.iter() {
        ["\"", name.as_str(), "\":"].iter().for_each(|part| out.extend_from_slice(part.as_bytes()));
        value.write(&mut out);
        out.push(b',');
    }
    // At least `name` follows, so the trailing comma is valid.
    out.extend_from_slice(fields.get(offset..).filter(|rest| rest.starts_with(b"\""))?);
    debug_assert!(
        !revision.is_multiple_of(DEBUG_CHECK_INTERVAL)
            || keys::decode(kind, entry).is_ok_and(|mut object| {
                finish(&mut object);
                serde_json::from_slice::<Value>(&out).is_ok_and(|actual| actual == object)
            }),
        "raw last state of {} differs from the decoded one",
        entry.key
    );
    Some(out)
}
