//! What a deletion needs of a stored object, read from its text. Old Pods go by the thousand, and nobody has them decoded any more.
//!
//! In: entries that could be sent as they are stored (`list_item`). Out: the fields that decide a deletion; the last state, as clients get it.
//! Never: another state than decoding would give; a guess: of unusual text there is nothing, and the caller decodes.

use jiff::Timestamp;
use piecework_api::kinds::Kind;
use piecework_json::{
    Projection::{self, All, Only},
    Value, fields_of, json,
};
use piecework_store::{Entry, Revision};

use super::{Storage, cache::CHECKED_REVISIONS, deletion, keys, list_item::Found};
use crate::offload::LARGE_BYTES;

/// All that `deletion::plan`, the preconditions and the rule for nodes read.
const OUTLINE: Projection = Only(&[
    (
        "metadata",
        Only(&[("deletionGracePeriodSeconds", All), ("deletionTimestamp", All), ("finalizers", All), ("name", All), ("uid", All)]),
    ),
    ("spec", Only(&[("finalizers", All), ("nodeName", All), ("terminationGracePeriodSeconds", All)])),
    ("status", Only(&[("phase", All)])),
]);
/// Fields of the metadata that `deletion::mark_removed` reads and writes, in the order in which they are stored.
const MARKS: [&str; 3] = ["deletionGracePeriodSeconds", "deletionTimestamp", "generation"];
// Room for these and the resourceVersion.
const MARK_BYTES: usize = 160;

/// Whether its text serves, and serves better than its object.
pub(crate) fn is_undecoded(storage: &Storage, kind: &Kind, entry: &Entry) -> bool {
    entry.value.len() < LARGE_BYTES && Found::as_stored(storage, kind, entry).is_some() && storage.decoded.known(kind, entry).is_none()
}

/// A few fields of the object, and its resourceVersion. Must never be stored or sent.
pub(crate) fn outline(entry: &Entry) -> Option<Value> {
    let mut outline = piecework_json::from_slice(OUTLINE.apply(str::from_utf8(&entry.value).ok()?)?.as_bytes()).ok()?;
    keys::set_revision(&mut outline, entry.mod_revision);
    Some(outline)
}

/// The JSON of an object that was removed at `revision`.
pub(crate) fn last_state(kind: &Kind, entry: &Entry, revision: Revision, now: Timestamp) -> Option<Vec<u8>> {
    let (head, fields) = keys::around_version(&entry.value)?;
    let metadata = str::from_utf8(&entry.value[head.len() - "{".len()..]).ok()?;
    let (mut out, mut marked, mut passed) = (Vec::with_capacity(entry.value.len() + MARK_BYTES), json!({"metadata": {}}), 0);
    out.extend_from_slice(head);
    // Fields are stored in order, so the long list of their owners is not looked at.
    for (name, value) in fields_of(metadata).take_while(|(name, _)| *name <= MARKS[MARKS.len() - 1]) {
        let field = fields.get(passed..passed + name.len() + value.len() + r#""":,"#.len())?;
        passed += field.len();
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
    // At least the name comes after them.
    out.extend_from_slice(fields.get(passed..).filter(|rest| rest.starts_with(b"\""))?);
    debug_assert!(
        !revision.is_multiple_of(CHECKED_REVISIONS)
            || keys::decode(kind, entry).is_ok_and(|mut object| {
                finish(&mut object);
                serde_json::from_slice::<Value>(&out).is_ok_and(|written| written == object)
            }),
        "{} does not end as it is read",
        entry.key
    );
    Some(out)
}
