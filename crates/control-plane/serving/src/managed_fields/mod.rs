//! Field ownership: `metadata.managedFields` and server-side apply (spec/api.md 6.10).
//!
//! An object without entries is untracked. Updates leave it untracked, and the first apply assigns
//! its existing fields to the manager `before-first-apply`.
//!
//! Values are traversed by their `MergeShape`, which comes from the schema. Paths are held in
//! `FieldSet` trees and encoded as FieldsV1.

mod apply;
mod check;
mod compare;
mod conflict;
mod empty;
mod entries;
mod fields_v1;
mod merge;
mod owned;
mod path;
mod remove;
mod set;
mod shape;
mod versions;

#[cfg(test)]
mod custom_tests;
#[cfg(test)]
mod last_applied_tests;
#[cfg(test)]
mod property_tests;
#[cfg(test)]
mod tests;

pub use apply::{ApplyResult, apply, typed_patch_error};
use compare::compare;
pub use entries::MAX_UPDATE_ENTRIES;
use entries::{ManagedFieldsEntry, Operation, RequestEntries};
use piecework_api::{
    kinds::Kind,
    schema::{self, Definition, Type},
};
use piecework_json::{Map, Value};
use set::FieldSet;
use shape::MergeShape;
pub use versions::{disown_changes, find_other_versions};

const MANAGED_FIELDS_KEY: &str = "managedFields";

/// Identity and server-set metadata fields, which have no owner.
const UNOWNED_METADATA: [&str; 8] = [
    "name",
    "namespace",
    "uid",
    "creationTimestamp",
    "resourceVersion",
    "generation",
    "managedFields",
    "selfLink",
];

/// Structs that are always present and therefore never owned themselves.
const ALWAYS_PRESENT: [&str; 5] = ["metadata", "spec", "status", "template", "jobTemplate"];

/// The field manager, subresource and time of a write.
#[derive(Debug, Clone, Copy)]
pub struct Author<'a> {
    /// The request's `fieldManager`, or the prefix of its User-Agent.
    pub manager: &'a str,
    /// `status`, or empty for the main resource.
    pub subresource: &'a str,
    /// The current time in RFC 3339.
    pub time: &'a str,
}

/// Returns true if ownership is recorded before the first apply. High-volume objects that are
/// rarely applied are excluded: Events, Leases and controller-owned Pods (ADR 0012).
pub fn is_tracked_on_create(kind: &Kind, object: &Value) -> bool {
    (kind.strategy.tracks_fields_on_create)(object)
}

/// Records the author as the owner of all fields of a new, defaulted object. Call this before
/// adding server-set fields.
pub fn record_create(kind: &Kind, object: &mut Value, author: &Author<'_>) {
    if !is_tracked_on_create(kind, object) {
        return;
    }
    let author_entry =
        build_update_entry(kind, author, encode_all_fields(kind, object, author.subresource));
    set_managed_fields(object, entries::serialize(vec![author_entry]));
}

/// Sets the managed fields of `new`, making the author the sole owner of every changed field.
///
/// `requested` is the request's `managedFields`, which may replace or clear the stored list.
pub fn record_update(
    kind: &Kind,
    new: &mut Value,
    old: &Value,
    requested: Option<&Value>,
    author: &Author<'_>,
) {
    let stored = old["metadata"].get(MANAGED_FIELDS_KEY);
    let requested =
        requested.filter(|requested| author.subresource.is_empty() && Some(*requested) != stored);
    let requested = entries::from_request(requested);
    let keeps_stored = matches!(requested, RequestEntries::Ignored);
    let empty_list = || Value::Array(Vec::new());
    if keeps_stored && stored.is_none() {
        return set_managed_fields(new, empty_list());
    }
    let mut comparison = match root_shape(kind) {
        Some(shape) => compare(old, new, shape),
        None => return set_managed_fields(new, stored.cloned().unwrap_or_else(empty_list)),
    };
    for set in [&mut comparison.added, &mut comparison.modified, &mut comparison.removed] {
        strip_unowned(kind, set, author.subresource);
    }
    let changed = comparison.changed();
    let removed = comparison.removed;
    if keeps_stored && changed.is_empty() && removed.is_empty() {
        return set_managed_fields(new, stored.cloned().unwrap_or_else(empty_list));
    }
    let mut list = match requested {
        RequestEntries::Ignored => entries::from_object(old),
        RequestEntries::Reset => Vec::new(),
        RequestEntries::Entries(entries) => entries,
    };
    follow_schema_changes(kind, &mut list);
    if !list.is_empty() {
        transfer_ownership(
            &mut list,
            build_update_entry(kind, author, Value::Object(Map::new())),
            &changed,
            &removed,
        );
    }
    set_managed_fields(new, entries::serialize(list));
}

/// Copies the managed fields of `old` to `new`.
pub fn carry_over(new: &mut Value, old: &Value) {
    set_managed_fields(
        new,
        old["metadata"]
            .get(MANAGED_FIELDS_KEY)
            .cloned()
            .unwrap_or_else(|| Value::Array(Vec::new())),
    );
}

/// Makes the owners of parts of a value that has become atomic own all of it.
fn follow_schema_changes(kind: &Kind, entries: &mut [ManagedFieldsEntry]) {
    let Some(version) = kind.custom() else { return };
    for entry in entries.iter_mut().filter(|entry| kind.has_api_version(&entry.api_version)) {
        let mut set = entry.decode_fields();
        set.collapse_atomic(MergeShape::Custom(&version.schema));
        entry.fields = fields_v1::encode(&set);
    }
}

/// Transfers `changed` to one owner and drops `removed` from all entries.
fn transfer_ownership(
    list: &mut Vec<ManagedFieldsEntry>,
    author_entry: ManagedFieldsEntry,
    changed: &FieldSet,
    removed: &FieldSet,
) {
    let author_index = match list.iter().position(|entry| entry.has_same_owner(&author_entry)) {
        Some(author_index) => author_index,
        None => {
            list.push(author_entry.clone());
            list.len() - 1
        }
    };
    for (index, entry) in list.iter_mut().enumerate() {
        let is_author = index == author_index;
        let loses = fields_v1::touches(&entry.fields, removed)
            || (!is_author && fields_v1::touches(&entry.fields, changed));
        let gains = is_author && !fields_v1::covers(&entry.fields, changed);
        if loses || gains {
            let mut set = entry.decode_fields();
            set.subtract(removed);
            if is_author {
                set.extend(changed);
            } else {
                set.subtract(changed);
            }
            entry.fields = fields_v1::encode(&set);
        }
        if is_author && !changed.is_empty() {
            entry.time.clone_from(&author_entry.time);
        }
    }
}

fn build_update_entry(kind: &Kind, author: &Author<'_>, fields: Value) -> ManagedFieldsEntry {
    ManagedFieldsEntry {
        manager: author.manager.into(),
        operation: Operation::Update,
        api_version: kind.api_version().into(),
        time: author.time.into(),
        subresource: author.subresource.into(),
        fields,
    }
}

/// Returns the FieldsV1 set that a manager owns after writing all of `object` to `subresource`.
fn encode_all_fields(kind: &Kind, object: &Value, subresource: &str) -> Value {
    let mut fields = match root_shape(kind) {
        Some(shape @ MergeShape::Struct(root)) => {
            compare(&build_blank(root), object, shape).changed()
        }
        Some(shape) => owned::collect_all_paths(object, shape).children,
        None => FieldSet::default(),
    };
    strip_unowned(kind, &mut fields, subresource);
    fields_v1::encode(&fields)
}

/// Builds an object with only the always-present structs and their required lists.
fn build_blank(definition: &Definition) -> Value {
    let fields = definition.fields.iter().filter_map(|field| {
        let value = match &field.field_type {
            Type::Object(id) if ALWAYS_PRESENT.contains(&field.name.as_str()) => {
                build_blank(id.get())
            }
            Type::List(_) if field.required => Value::Array(Vec::new()),
            _ => return None,
        };
        Some((field.name.clone(), value))
    });
    Value::Object(fields.collect())
}

fn root_shape(kind: &Kind) -> Option<MergeShape<'_>> {
    match kind.custom() {
        Some(version) => Some(MergeShape::Custom(&version.schema)),
        None => schema::definition(kind.definition).map(MergeShape::Struct),
    }
}

/// Removes unowned fields and those that the subresource cannot change.
fn strip_unowned(kind: &Kind, set: &mut FieldSet, subresource: &str) {
    if set.is_empty() {
        return;
    }
    set.remove_subtree(&["apiVersion"]);
    set.remove_subtree(&["kind"]);
    for field in UNOWNED_METADATA {
        set.remove_subtree(&["metadata", field]);
    }
    disown_metadata(set);
    if matches!(subresource, "status" | "approval") {
        set.nodes.retain(|element, _| {
            matches!(
                element,
                path::PathElement::Field(name) if name == "metadata" || name == "status"
            )
        });
    } else if kind.subresource("status").is_some() {
        set.remove_subtree(&["status"]);
    }
}

/// Removes `metadata` itself from the set, keeping its children.
fn disown_metadata(set: &mut FieldSet) {
    let metadata = path::PathElement::field("metadata");
    if let Some(node) = set.nodes.get_mut(&metadata) {
        node.member = false;
        if node.is_empty() {
            set.nodes.remove(&metadata);
        }
    }
}

/// Sets `managedFields`, or removes it if the list is empty.
fn set_managed_fields(object: &mut Value, list: Value) {
    let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) else { return };
    if list.as_array().is_some_and(|list| !list.is_empty()) {
        metadata.insert(MANAGED_FIELDS_KEY, list);
    } else {
        metadata.remove(MANAGED_FIELDS_KEY);
    }
}
