//! Client-side apply with a three-way merge.
//!
//! The last-applied annotation records which fields the manifest owns. Fields set by other clients
//! are preserved.

use piecework_api::validation::MAX_ANNOTATIONS_BYTES;
use piecework_client::untyped::{
    ApiClient, Failure, append_query,
    discovery::{Resource, Resources},
    object::SelectedObject,
};
use serde_json::Value;

use crate::{
    definitions::{is_custom, is_definition},
    limits::APPLY_ATTEMPTS,
    recreate::{is_immutable_job_change, recreate},
    three_way_merge::{LAST_APPLIED, compute_patch, serialize_last_applied},
};

/// The field manager of kubectl's client-side apply.
const FIELD_MANAGER: &str = "kubectl-client-side-apply";

/// Longer strings are taken to be data, and not the names by which list items are merged.
const MAX_MERGE_KEY_BYTES: usize = 512;

/// The result of applying one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApplyOutcome {
    Created,
    Configured,
    Unchanged,
    Recreated,
}

impl ApplyOutcome {
    /// Returns the word that kubectl prints.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Configured => "configured",
            Self::Unchanged => "unchanged",
            Self::Recreated => "recreated",
        }
    }
}

/// Creates or patches one object and returns the stored version. `run` uses this for everything
/// except Jobs. `scope` is the value of `--namespace`.
///
/// # Errors
///
/// Fails if the object has no name, an unknown kind or a mismatched namespace, or if a request
/// fails.
pub async fn apply_one(
    client: &ApiClient,
    resources: &Resources,
    scope: Option<&str>,
    desired: Value,
    validation: &str,
    dry_run: &str,
) -> Result<(Resource, ApplyOutcome, Value), Failure> {
    apply_object(client, resources, scope, desired, validation, dry_run, false).await
}

/// Like [`apply_one`], but with `force` recreates a Job whose immutable fields changed.
///
/// # Errors
///
/// See [`apply_one`].
pub async fn apply_object(
    client: &ApiClient,
    resources: &Resources,
    scope: Option<&str>,
    mut desired: Value,
    validation: &str,
    dry_run: &str,
    force: bool,
) -> Result<(Resource, ApplyOutcome, Value), Failure> {
    let resource = resources.find_for_object(&desired)?.clone();
    let Some(name) = desired["metadata"]["name"].as_str().map(str::to_string) else {
        let prefix = desired["metadata"]["generateName"].as_str().unwrap_or_default();
        return Err(Failure::usage(format!("from {prefix}: cannot use generate name with apply")));
    };
    let manifest_namespace =
        desired["metadata"]["namespace"].as_str().filter(|n| !n.is_empty()).map(str::to_string);
    check_namespace(scope, manifest_namespace.as_deref())?;
    let namespace = manifest_namespace
        .unwrap_or_else(|| scope.unwrap_or(client.default_namespace()).to_string());
    if resource.namespaced {
        desired["metadata"]["namespace"] = serde_json::json!(namespace);
    }
    add_last_applied(client, &mut desired)?;
    // A resource version in the manifest is a precondition.
    let manifest_version = desired["metadata"]["resourceVersion"]
        .as_str()
        .filter(|version| !version.is_empty())
        .map(Value::from);
    let query =
        [("fieldManager", FIELD_MANAGER), ("fieldValidation", validation), ("dryRun", dry_run)];
    let path = resource.object_path(&namespace, &name);
    for attempt in 1.. {
        let live = match client.get(&path).await {
            Ok(live) => live,
            Err(failure) if failure.is_not_found() => {
                remove_resource_version(&mut desired);
                match client
                    .post(
                        &append_query(&resource.collection_path(Some(&namespace)), &query),
                        &desired,
                    )
                    .await
                {
                    Ok(stored) => return Ok((resource, ApplyOutcome::Created, stored)),
                    // Another client created it first, so retry as a patch.
                    Err(failure)
                        if failure.code() == 409
                            && attempt < APPLY_ATTEMPTS
                            && failure.has_reason("AlreadyExists") =>
                    {
                        continue;
                    }
                    Err(failure) => return Err(failure),
                }
            }
            Err(failure) => return Err(failure),
        };
        let last = read_last_applied(client, &resource, &name, &live)?;
        let mut change =
            compute_patch(&strip_server_fields(last), &strip_server_fields(desired.clone()), &live);
        if change.as_object().is_some_and(serde_json::Map::is_empty) {
            return Ok((resource, ApplyOutcome::Unchanged, live));
        }
        // A merge patch replaces whole lists, so it must apply to exactly the version that was
        // read.
        change["metadata"]["resourceVersion"] =
            manifest_version.as_ref().unwrap_or(&live["metadata"]["resourceVersion"]).clone();
        match client.merge_patch(&append_query(&path, &query), &change).await {
            Ok(stored) => {
                let is_unchanged =
                    stored["metadata"]["resourceVersion"] == live["metadata"]["resourceVersion"];
                let outcome = if is_unchanged && dry_run.is_empty() {
                    ApplyOutcome::Unchanged
                } else {
                    ApplyOutcome::Configured
                };
                return Ok((resource, outcome, stored));
            }
            Err(failure)
                if failure.code() == 409
                    && attempt < APPLY_ATTEMPTS
                    && manifest_version.is_none() => {}
            Err(failure) if force && is_immutable_job_change(&failure) => {
                remove_resource_version(&mut desired);
                let path = append_query(&resource.collection_path(Some(&namespace)), &query);
                let object = SelectedObject { resource, namespace, name };
                let uid = live["metadata"]["uid"].as_str().unwrap_or_default();
                let stored =
                    recreate(client, &object, uid, &desired, &path, !dry_run.is_empty()).await?;
                return Ok((object.resource, ApplyOutcome::Recreated, stored));
            }
            Err(failure) => return Err(failure),
        }
    }
    Err(Failure::usage(format!(
        "failed to apply {}/{name}: too many conflicting updates; try again",
        resource.full_singular()
    )))
}

/// Records the manifest in its own last-applied annotation.
fn add_last_applied(client: &ApiClient, desired: &mut Value) -> Result<(), Failure> {
    let text = fit_last_applied(desired).unwrap_or_else(|| {
        client.warn(&format!(
            "{} has too many fields to record, so a later apply removes none of them",
            desired["metadata"]["name"]
        ));
        "{}".to_owned()
    });
    let metadata = &mut desired["metadata"];
    if !(metadata["annotations"].is_object() || metadata["annotations"].is_null()) {
        return Err(Failure::usage(format!(
            "{}: metadata.annotations must be a map of `name: value`",
            metadata["name"]
        )));
    }
    metadata["annotations"][LAST_APPLIED] = serde_json::json!(text);
    Ok(())
}

/// Serializes a manifest within the size limit of annotations. A large one loses its long values,
/// because the merge needs only the keys.
fn fit_last_applied(manifest: &Value) -> Option<String> {
    let others = manifest["metadata"]["annotations"].as_object().into_iter().flatten();
    let used: usize = others
        .filter(|(key, _)| *key != LAST_APPLIED)
        .map(|(key, value)| key.len() + value.as_str().map_or(0, str::len))
        .sum();
    let fits = |text: &String| used + LAST_APPLIED.len() + text.len() <= MAX_ANNOTATIONS_BYTES;
    Some(serialize_last_applied(manifest)).filter(fits).or_else(|| {
        let mut outline = manifest.clone();
        // This list holds the schemas, and is replaced as a whole.
        if is_definition(manifest)
            && let Some(Value::Array(versions)) = outline.pointer_mut("/spec/versions")
        {
            versions.clear();
        }
        clear_long_strings(&mut outline);
        Some(serialize_last_applied(&outline)).filter(fits)
    })
}

fn clear_long_strings(value: &mut Value) {
    match value {
        Value::String(text) if text.len() > MAX_MERGE_KEY_BYTES => text.clear(),
        Value::Array(items) => items.iter_mut().for_each(clear_long_strings),
        Value::Object(fields) => fields.values_mut().for_each(clear_long_strings),
        _ => {}
    }
}

/// Returns the last applied manifest. Warns and returns an empty object if the annotation is
/// missing.
fn read_last_applied(
    client: &ApiClient,
    resource: &Resource,
    name: &str,
    live: &Value,
) -> Result<Value, Failure> {
    let Some(text) = live["metadata"]["annotations"][LAST_APPLIED].as_str() else {
        client.warn(&format!(
            "resource {}/{name} is missing the {LAST_APPLIED} annotation which is \
             required by apply. It will be patched automatically.",
            resource.plural
        ));
        return Ok(serde_json::json!({}));
    };
    serde_json::from_str(text).map(Value::Object).map_err(|e| {
        Failure::usage(format!(
            "{}/{name}: the {LAST_APPLIED} annotation is not a JSON object: {e}",
            resource.full_singular()
        ))
    })
}

/// Removes the resource version so that `get -o yaml` output can be created again, as kubectl does.
pub fn remove_resource_version(object: &mut Value) {
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.remove("resourceVersion");
    }
}

/// Strips server-managed fields so that reapplying `get -o yaml` output does not conflict.
fn strip_server_fields(mut object: Value) -> Value {
    if let Some(metadata) = object["metadata"].as_object_mut() {
        for field in
            ["creationTimestamp", "generation", "managedFields", "resourceVersion", "selfLink"]
        {
            metadata.remove(field);
        }
    }
    // Without the subresource, the status of a custom object is an ordinary field.
    if !is_custom(&object)
        && let Some(map) = object.as_object_mut()
    {
        map.remove("status");
    }
    object
}

/// Checks `--namespace` against the namespace in a manifest.
///
/// # Errors
///
/// Fails if both are set and differ.
pub fn check_namespace(
    scope: Option<&str>,
    manifest_namespace: Option<&str>,
) -> Result<(), Failure> {
    match (scope, manifest_namespace) {
        (Some(flag_namespace), Some(manifest_namespace))
            if flag_namespace != manifest_namespace =>
        {
            Err(Failure::usage(format!(
                "the namespace from the provided object {manifest_namespace:?} does not match the \
                 namespace {flag_namespace:?}. You must pass '--namespace={manifest_namespace}' \
                 to perform this operation."
            )))
        }
        _ => Ok(()),
    }
}
