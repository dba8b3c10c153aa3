//! Ownership of fields that have different paths in different versions of a custom kind.
//!
//! An entry lists paths in the version that its manager used, so a write is compared once more in
//! each such version.

use piecework_api::{custom::Conversion, kinds::Kind, status::Status};
use piecework_json::Value;

use super::{
    compare::compare,
    conflict::Conflicts,
    entries::{self, ManagedFieldsEntry},
    fields_v1,
};

/// Returns the other versions of a custom kind in which fields of `object` are owned.
pub fn find_other_versions(kind: &Kind, object: &Value) -> Vec<Kind> {
    let entries = entries::from_object(object);
    (kind.custom_definition().into_iter().flat_map(|definition| &definition.versions))
        .filter(|version| version.name != kind.version)
        .filter_map(|version| kind.with_version(&version.name))
        .filter(|other| entries.iter().any(|entry| other.has_api_version(&entry.api_version)))
        .collect()
}

/// Returns the version of a custom kind that `entry` uses, if it still exists.
pub(super) fn find_version(kind: &Kind, entry: &ManagedFieldsEntry) -> Option<Kind> {
    kind.with_version(entry.api_version.strip_prefix(&*kind.group)?.strip_prefix('/')?)
}

/// Returns whether a webhook converts between the versions of `kind` and `entry`.
pub(super) fn may_have_other_paths(kind: &Kind, entry: &ManagedFieldsEntry) -> bool {
    let conversion = kind.custom_definition().map(|definition| &definition.conversion);
    matches!(conversion, Some(Conversion::Webhook { .. }))
        && find_version(kind, entry).is_some_and(|other| other.version != kind.version)
}

/// Removes the fields that differ between `old` and `new` from those entries of `object` that use
/// the version of `kind`. `old` and `new` must be in that version.
///
/// # Errors
///
/// Without `force`, returns a 409 status if such an entry owns a changed field.
pub fn disown_changes(
    kind: &Kind,
    [old, new]: [&Value; 2],
    object: &mut Value,
    force: bool,
) -> Result<(), Status> {
    let Some(shape) = super::root_shape(kind) else { return Ok(()) };
    let comparison = compare(old, new, shape);
    let changed = comparison.changed();
    let (mut affected, others): (Vec<_>, Vec<_>) = entries::from_object(object)
        .into_iter()
        .partition(|entry| kind.has_api_version(&entry.api_version));
    let conflicts = Conflicts::find(affected.iter(), &changed);
    if !force && !conflicts.is_empty() {
        return Err(conflicts.into_status());
    }
    for entry in &mut affected {
        let mut set = entry.decode_fields();
        set.subtract(&changed);
        set.subtract(&comparison.removed);
        entry.fields = fields_v1::encode(&set);
    }
    affected.extend(others);
    super::set_managed_fields(object, entries::serialize(affected));
    Ok(())
}
