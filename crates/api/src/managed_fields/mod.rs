//! Who owns which field of an object: `metadata.managedFields` and server-side apply (spec/api.md 6.10).
//!
//! In: objects as decoded values, the name of a manager, the time as text. Out: merged objects and lists of owners, or conflicts as a
//! Status.
//! Never: a clock, I/O, a default filled in. An object whose list is empty is untracked: writes leave it so, and the first apply gives
//! everything it holds to the manager `before-first-apply`.
//!
//! Values are walked by their [`shape::Shape`], which comes from the schema. Paths are kept in trees ([`set::FieldSet`]), written as
//! FieldsV1.

mod apply;
mod check;
mod compare;
mod conflict;
mod creation;
mod empty;
mod entries;
mod fields_v1;
mod merge;
mod owned;
mod path;
mod remove;
mod set;
mod shape;

#[cfg(test)]
mod last_applied_tests;
#[cfg(test)]
mod property_tests;
#[cfg(test)]
mod tests;

use piecework_json::{Map, Value};

use crate::kind::Kind;
use crate::schema;
use compare::compare;
use entries::{Entry, Operation, Sent};
use set::FieldSet;
use shape::Shape;

pub use apply::{Applied, apply, untyped};
pub use empty::drop_empty;
pub use entries::MAXIMUM_UPDATE_ENTRIES;

const FIELD: &str = "managedFields";

/// Metadata that nobody owns: identity, and what only the server sets.
const UNOWNED_METADATA: [&str; 8] =
    ["name", "namespace", "uid", "creationTimestamp", "resourceVersion", "generation", "managedFields", "selfLink"];

/// Who writes.
#[derive(Debug, Clone, Copy)]
pub struct Author<'a> {
    /// `fieldManager` of the request, or the beginning of its User-Agent.
    pub manager: &'a str,
    /// `status`, or empty for the main resource.
    pub subresource: &'a str,
    /// Now, as objects carry times.
    pub time: &'a str,
}

/// Whether ownership of a new object is recorded before anybody applies it. Not for what nobody applies and controllers write by the
/// thousand: Events, Leases, and Pods that a controller made (docs/adr/0012).
pub fn tracked_from_creation(kind: &Kind, object: &Value) -> bool {
    (kind.strategy.tracks_fields_on_create)(object)
}

/// A create: the author owns everything in the defaulted object. Called before the server adds fields of its own.
pub fn create(kind: &Kind, object: &mut Value, author: &Author<'_>) {
    if !tracked_from_creation(kind, object) {
        return;
    }
    let own = update_entry(kind, author, creation::fields(kind, object, author.subresource));
    put(object, entries::print(vec![own]));
}

/// An update: the author owns what differs between `old` and `new`, and nobody else does any more. `sent` is the list in the request, which
/// may replace the stored one or ask to forget it. Sets the list of `new`.
pub fn update(kind: &Kind, new: &mut Value, old: &Value, sent: Option<&Value>, author: &Author<'_>) {
    let stored = old["metadata"].get(FIELD);
    let sent = sent.filter(|sent| author.subresource.is_empty() && Some(*sent) != stored);
    let sent = entries::sent(sent);
    let untouched = matches!(sent, Sent::Nothing);
    let nobody = || Value::Array(Vec::new());
    if untouched && stored.is_none() {
        return put(new, nobody());
    }
    let mut comparison = match root(kind) {
        Some(shape) => compare(old, new, shape),
        None => return put(new, stored.cloned().unwrap_or_else(nobody)),
    };
    for set in [&mut comparison.added, &mut comparison.modified, &mut comparison.removed] {
        strip(kind, set, author.subresource);
    }
    let (changed, removed) = (comparison.changed(), comparison.removed);
    if untouched && changed.is_empty() && removed.is_empty() {
        return put(new, stored.cloned().unwrap_or_else(nobody));
    }
    let mut list = match sent {
        Sent::Nothing => entries::stored(old),
        Sent::Reset => Vec::new(),
        Sent::Entries(entries) => entries,
    };
    if !list.is_empty() {
        hand_over(&mut list, update_entry(kind, author, Value::Object(Map::new())), &changed, &removed);
    }
    put(new, entries::print(list));
}

/// A write that changes no owners: those of `old` stay.
pub fn keep(new: &mut Value, old: &Value) {
    put(new, old["metadata"].get(FIELD).cloned().unwrap_or_else(|| Value::Array(Vec::new())));
}

/// Gives `changed` to one owner and takes it, and what was removed, from the others.
fn hand_over(list: &mut Vec<Entry>, own: Entry, changed: &FieldSet, removed: &FieldSet) {
    let place = match list.iter().position(|entry| entry.same_owner(&own)) {
        Some(place) => place,
        None => {
            list.push(own.clone());
            list.len() - 1
        }
    };
    for (index, entry) in list.iter_mut().enumerate() {
        let is_own = index == place;
        let loses = fields_v1::touches(&entry.fields, removed) || (!is_own && fields_v1::touches(&entry.fields, changed));
        let gains = is_own && !fields_v1::covers(&entry.fields, changed);
        if loses || gains {
            let mut set = entry.set();
            set.subtract(removed);
            if is_own {
                set.extend(changed);
            } else {
                set.subtract(changed);
            }
            entry.fields = fields_v1::encode(&set);
        }
        if is_own && !changed.is_empty() {
            entry.time.clone_from(&own.time);
        }
    }
}

fn update_entry(kind: &Kind, author: &Author<'_>, fields: Value) -> Entry {
    Entry {
        manager: author.manager.into(),
        operation: Operation::Update,
        api_version: kind.api_version().into(),
        time: author.time.into(),
        subresource: author.subresource.into(),
        fields,
    }
}

fn root(kind: &Kind) -> Option<Shape> {
    schema::definition(kind.definition).map(Shape::Struct)
}

/// Takes out what nobody owns, and what a path cannot change.
fn strip(kind: &Kind, set: &mut FieldSet, subresource: &str) {
    if set.is_empty() {
        return;
    }
    set.cut(&["apiVersion"]);
    set.cut(&["kind"]);
    for field in UNOWNED_METADATA {
        set.cut(&["metadata", field]);
    }
    disown_metadata(set);
    if matches!(subresource, "status" | "approval") {
        set.nodes.retain(|element, _| matches!(element, path::PathElement::Field(name) if name == "metadata" || name == "status"));
    } else if kind.subresource("status").is_some() {
        set.cut(&["status"]);
    }
}

/// `metadata` itself is no member of any set; what is in it may be.
fn disown_metadata(set: &mut FieldSet) {
    let metadata = path::PathElement::field("metadata");
    if let Some(node) = set.nodes.get_mut(&metadata) {
        node.member = false;
        if node.is_empty() {
            set.nodes.remove(&metadata);
        }
    }
}

/// Sets the list; an empty one is left out.
fn put(object: &mut Value, list: Value) {
    let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) else { return };
    if list.as_array().is_some_and(|list| !list.is_empty()) {
        metadata.insert(FIELD, list);
    } else {
        metadata.remove(FIELD);
    }
}
