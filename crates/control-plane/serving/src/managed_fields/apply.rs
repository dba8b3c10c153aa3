//! Server-side apply: merges a configuration into a live object and updates field ownership.
//!
//! An apply only changes fields that the configuration sets or that the applier previously owned.
//! The caller defaults and validates the result.

use piecework_api::{
    decode::{self, FieldValidation},
    kinds::Kind,
    meta,
    status::Status,
    validation::MAX_ANNOTATIONS_BYTES,
};
use piecework_json::{Map, Value};

use super::{
    Author, MANAGED_FIELDS_KEY, check,
    compare::compare,
    conflict::Conflicts,
    empty, encode_all_fields,
    entries::{self, ManagedFieldsEntry, Operation},
    fields_v1,
    merge::merge,
    owned,
    remove::remove,
    set::FieldSet,
    shape::MergeShape,
    strip_unowned, versions,
};

/// Manager of the fields an object had before ownership was tracked.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";
/// Annotation in which client-side apply stores its configuration.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The manager whose objects migrate from client-side apply.
const MIGRATING_MANAGER: &str = "kubectl";

/// A merged object, not yet defaulted and validated, and its owners.
#[derive(Debug, Clone)]
pub struct ApplyResult {
    pub object: Value,
    /// Conflicting fields were to be taken over.
    pub force: bool,
    entries: Vec<ManagedFieldsEntry>,
    applier: ManagedFieldsEntry,
    /// The applier's earlier entry, if the fields that it now omits are still in `object`.
    unpruned: Option<ManagedFieldsEntry>,
}

/// Merges `config` into `live`. With `force`, conflicting fields are taken over.
///
/// # Errors
///
/// Returns [`typed_patch_error`] for a mistyped value or for missing or duplicate list keys, or 409
/// if a changed field belongs to another manager and `force` is false.
pub fn apply(
    kind: &Kind,
    live: Option<&Value>,
    config: &Value,
    author: &Author<'_>,
    force: bool,
) -> Result<ApplyResult, Status> {
    let Some(shape) = super::root_shape(kind) else {
        return Err(Status::internal(format!("no schema for {}", kind.definition)));
    };
    let config = restrict_to_subresource(kind, config, author);
    let mut errors = check::check_lists(&config, shape);
    if let Some(version) = kind.custom() {
        errors.extend(version.schema.check_apply_types(&config));
    }
    if !errors.is_empty() {
        return Err(typed_patch_error(kind, &config, &errors));
    }
    let empty_object = Value::Object(Map::new());
    let mut entries = live.map(entries::from_object).unwrap_or_default();
    super::follow_schema_changes(kind, &mut entries);
    if let Some(live) = live
        && entries.is_empty()
    {
        // Include the status. Without an owner it would be pruned entirely along with the last
        // field applied in it.
        let mut fields = encode_all_fields(kind, live, "");
        if let Some(status) = encode_all_fields(kind, live, "status").get("f:status") {
            fields["f:status"] = status.clone();
        }
        entries.push(ManagedFieldsEntry {
            manager: BEFORE_FIRST_APPLY.into(),
            fields,
            ..new_entry(kind, author, Operation::Update)
        });
    }
    let live = live.unwrap_or(&empty_object);
    let mut applier = new_entry(kind, author, Operation::Apply);
    let mut previous = None;
    entries.retain(|other| {
        let is_applier = other.has_same_owner(&applier);
        if is_applier {
            previous = Some(other.clone());
            applier.time.clone_from(&other.time);
        }
        !is_applier
    });
    let mut applied_fields = owned::collect_leaves(&config, shape);
    strip_unowned(kind, &mut applied_fields, author.subresource);

    let mut merged = merge(Some(live), &config, shape);
    let mut retained = applied_fields.clone();
    for other in &entries {
        retained.extend(&other.decode_fields());
    }
    let applied_before =
        previous.as_ref().map(ManagedFieldsEntry::decode_fields).unwrap_or_default();
    let mut abandoned = applied_before.with_named_parents(shape);
    abandoned.subtract(&retained.with_named_parents(shape));
    // `metadata` itself must never be pruned.
    super::disown_metadata(&mut abandoned);
    let unpruned = previous.filter(|previous| {
        let has_other_paths =
            |entry: &ManagedFieldsEntry| versions::may_have_other_paths(kind, entry);
        if kind.has_api_version(&previous.api_version) {
            !abandoned.is_empty() && entries.iter().any(has_other_paths)
        } else {
            has_other_paths(previous)
        }
    });
    if unpruned.is_none() {
        remove(&mut merged, &abandoned, shape);
    }

    // An empty value for a previously absent field is not a change.
    empty::drop_unless_in(Some(live), &mut merged, kind);
    let mut comparison = compare(live, &merged, shape);
    for set in [&mut comparison.added, &mut comparison.modified, &mut comparison.removed] {
        strip_unowned(kind, set, author.subresource);
    }
    let changed = comparison.changed();
    if !force {
        let mut conflicts = Conflicts::find(entries.iter(), &changed);
        if !conflicts.is_empty() && author.manager == MIGRATING_MANAGER {
            conflicts.allow(&find_client_side_fields(kind, live, shape));
        }
        if !conflicts.is_empty() {
            return Err(conflicts.into_status());
        }
    }
    disown(&mut entries, &changed);
    disown(&mut entries, &comparison.removed);
    applier.fields = fields_v1::encode(&applied_fields);
    empty::drop_empty(&mut merged, kind);
    if author.manager == MIGRATING_MANAGER {
        update_last_applied(&mut merged, &config);
    }
    Ok(ApplyResult { object: merged, force, entries, applier, unpruned })
}

impl ApplyResult {
    /// Returns the versions in which to call [`Self::prune`], ending with that of `kind`. There are
    /// none unless a conversion webhook may have renamed an omitted field.
    ///
    /// Fields are removed in the version in which they were applied. Each version then restores
    /// what its managers own, and the first one what the applier never owned.
    pub fn list_pruning_versions(&self, kind: &Kind) -> Vec<Kind> {
        let Some(previous) = &self.unpruned else { return Vec::new() };
        let mut owners = Vec::from_iter(self.entries.iter().chain([&self.applier]));
        owners.sort_by(|one, other| one.api_version.cmp(&other.api_version));
        let mut route = [vec![previous], owners, vec![previous, &self.applier]].concat();
        route.dedup_by(|one, other| one.api_version == other.api_version);
        route.into_iter().filter_map(|entry| versions::find_version(kind, entry)).collect()
    }

    /// Returns `merged` without the omitted fields. `merged` is [`Self::object`] and `pruned` the
    /// result of the previous call, both converted to `version`.
    pub fn prune(&self, version: &Kind, merged: &Value, pruned: Option<&Value>) -> Value {
        let mut object = merged.clone();
        let (Some(previous), Some(shape)) = (&self.unpruned, super::root_shape(version)) else {
            return object;
        };
        let decode = |entry: &ManagedFieldsEntry| entry.decode_fields().with_named_parents(shape);
        let mut abandoned = match pruned.map(|pruned| compare(merged, pruned, shape).removed) {
            None => decode(previous),
            Some(missing) if version.has_api_version(&previous.api_version) => {
                missing.intersection(&decode(previous))
            }
            Some(missing) => missing,
        };
        for owner in self.entries.iter().chain([&self.applier]) {
            if version.has_api_version(&owner.api_version) {
                abandoned.subtract(&decode(owner));
            }
        }
        super::disown_metadata(&mut abandoned);
        remove(&mut object, &abandoned, shape);
        object
    }

    /// Releases the fields that are missing from the last result of [`Self::prune`].
    pub fn disown_pruned(&mut self, kind: &Kind, pruned: &Value) {
        let Some(shape) = super::root_shape(kind) else { return };
        disown(&mut self.entries, &compare(&self.object, pruned, shape).removed);
    }

    /// Writes `managedFields` into the final object. The applier's timestamp only advances if
    /// something else changed, so repeating an apply is a no-op.
    pub fn write_managed_fields(self, new: &mut Value, old: Option<&Value>, author: &Author<'_>) {
        let ApplyResult { entries, mut applier, .. } = self;
        let serialize_with = |applier: ManagedFieldsEntry| {
            entries::serialize(entries.iter().cloned().chain([applier]).collect())
        };
        let with_old_time = serialize_with(applier.clone());
        let unchanged = old.is_some_and(|old| {
            let owners = old["metadata"]
                .get(MANAGED_FIELDS_KEY)
                .cloned()
                .unwrap_or_else(|| Value::Array(Vec::new()));
            super::set_managed_fields(new, owners.clone());
            owners == with_old_time && *new == *old
        });
        if !unchanged {
            applier.time = author.time.into();
            super::set_managed_fields(new, serialize_with(applier));
        }
    }
}

fn disown(entries: &mut [ManagedFieldsEntry], fields: &FieldSet) {
    for entry in entries.iter_mut().filter(|entry| fields_v1::touches(&entry.fields, fields)) {
        let mut set = entry.decode_fields();
        set.subtract(fields);
        entry.fields = fields_v1::encode(&set);
    }
}

fn new_entry(kind: &Kind, author: &Author<'_>, operation: Operation) -> ManagedFieldsEntry {
    ManagedFieldsEntry {
        manager: author.manager.into(),
        operation,
        api_version: kind.api_version().into(),
        time: author.time.into(),
        subresource: author.subresource.into(),
        fields: Value::Null,
    }
}

/// Restricts a configuration to the fields that the target subresource can change.
fn restrict_to_subresource(kind: &Kind, config: &Value, author: &Author<'_>) -> Value {
    let mut config = config.clone();
    if let Some(map) = config.as_object_mut() {
        if matches!(author.subresource, "status" | "approval") {
            map.retain(|name, _| {
                matches!(name.as_str(), "apiVersion" | "kind" | "metadata" | "status")
            });
        } else if author.subresource == "ephemeralcontainers" {
            map.retain(|name, _| {
                matches!(name.as_str(), "apiVersion" | "kind" | "metadata" | "spec")
            });
            let keep = |part: Option<&mut Value>, fields: &[&str]| {
                part.and_then(Value::as_object_mut)
                    .into_iter()
                    .for_each(|part| part.retain(|name, _| fields.contains(&name.as_str())));
            };
            keep(map.get_mut("metadata"), &["name", "namespace", "uid", "resourceVersion"]);
            keep(map.get_mut("spec"), &["ephemeralContainers"]);
        } else if kind.subresource("status").is_some() {
            map.remove("status");
        }
    }
    config
}

/// Refreshes an existing last-applied annotation, so that a later client-side apply diffs against
/// the latest configuration.
fn update_last_applied(merged: &mut Value, config: &Value) {
    let annotations =
        merged.get_mut("metadata").and_then(|metadata| metadata.get_mut("annotations"));
    let annotation = annotations.and_then(|annotations| annotations.get_mut(LAST_APPLIED));
    let Some(annotation) =
        annotation.filter(|annotation| annotation.as_str().is_some_and(|text| !text.is_empty()))
    else {
        return;
    };
    let mut config = config.clone();
    if let Some(annotations) = config
        .get_mut("metadata")
        .and_then(|metadata| metadata.get_mut("annotations"))
        .and_then(Value::as_object_mut)
    {
        annotations.remove(LAST_APPLIED);
    }
    *annotation = Value::from(format!("{config}\n"));
    // Drop an oversized annotation. Its size limit is a common reason to use server-side apply.
    let Some(annotations) = merged["metadata"]["annotations"].as_object_mut() else { return };
    if annotations
        .iter()
        .map(|(name, value)| name.len() + value.as_str().map_or(0, str::len))
        .sum::<usize>()
        > MAX_ANNOTATIONS_BYTES
    {
        annotations.remove(LAST_APPLIED);
    }
}

/// Returns the fields owned by client-side apply: those in the annotation that still match the live
/// object.
fn find_client_side_fields(kind: &Kind, live: &Value, shape: MergeShape<'_>) -> FieldSet {
    let annotation =
        meta::annotations(live).and_then(|map| map.get(LAST_APPLIED)).and_then(Value::as_str);
    let parsed = annotation.and_then(|text| decode::parse_json(text.as_bytes()).ok());
    let Some(decoded) = parsed.and_then(|(value, _)| {
        decode::decode_object(kind, value, Vec::new(), FieldValidation::Ignore).ok()
    }) else {
        return FieldSet::default();
    };
    let mut set = owned::collect_leaves(&decoded.object, shape);
    let comparison = compare(&decoded.object, live, shape);
    for other in [&comparison.added, &comparison.modified, &comparison.removed] {
        set.subtract(other);
    }
    set
}

/// Builds the status for a configuration that does not fit the schema: 400, or for a custom kind
/// 500, as upstream.
pub fn typed_patch_error(kind: &Kind, config: &Value, errors: &[String]) -> Status {
    let namespace = meta::namespace(config);
    let name = meta::name(config);
    let object_name =
        if namespace.is_empty() { format!("/{name}") } else { format!("{namespace}/{name}") };
    let errors = match errors {
        [error] => error.clone(),
        many => format!(
            "errors:\n{}",
            many.iter().map(|error| format!("  {error}")).collect::<Vec<_>>().join("\n")
        ),
    };
    let group = &*kind.group;
    let version = &*kind.version;
    let message = format!(
        "failed to create typed patch object ({object_name}; {group}/{version}, Kind={}): {errors}",
        kind.kind
    );
    match kind.custom() {
        Some(_) => Status::failure(500, "", message),
        None => Status::bad_request(message),
    }
}
