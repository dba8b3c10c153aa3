//! The `apply` command: client-side apply with a three-way merge.
//!
//! The last-applied annotation records which fields the manifest owns. Fields set by other clients
//! are preserved.

use piecework_api::extensions;
use serde_json::Value;

use super::{
    recreate::{is_immutable_job_change, recreate},
    select::{SelectedObject, check_namespace, resolve_namespace},
};
use crate::{
    Context,
    client::append_query,
    discovery::{Resource, Resources},
    error::Failure,
    limits::APPLY_ATTEMPTS,
    manifest,
    options::{ApplyOptions, Scope},
    output::{OutputFormat, json, strip_managed_fields, yaml},
    three_way_merge::{LAST_APPLIED, compute_patch, serialize_last_applied},
};

/// The field manager of kubectl's client-side apply.
const FIELD_MANAGER: &str = "kubectl-client-side-apply";

/// The result of applying one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApplyOutcome {
    Created,
    Configured,
    Unchanged,
    Recreated,
}

impl ApplyOutcome {
    fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Configured => "configured",
            Self::Unchanged => "unchanged",
            Self::Recreated => "recreated",
        }
    }
}

/// Applies all manifests and prints one result per object.
///
/// # Errors
///
/// Fails if the options or manifests are invalid. Per-object failures are returned together at the
/// end.
pub async fn apply(context: &Context, options: ApplyOptions) -> Result<(), Failure> {
    let format = OutputFormat::parse(options.output.as_deref())?;
    if !matches!(
        format,
        OutputFormat::Table { wide: false }
            | OutputFormat::Name
            | OutputFormat::Json
            | OutputFormat::Yaml
    ) {
        return Err(Failure::usage(
            "unsupported output format for `apply`; use name, json or yaml",
        ));
    }
    let objects = manifest::read_all(&options.filenames)?;
    objects.iter().try_for_each(check_extensions)?;
    let resources = Resources::discover(&context.client).await?;
    let validation = match options.validate.as_str() {
        "warn" => "Warn",
        "ignore" | "false" => "Ignore",
        _ => "Strict",
    };
    let dry_run = if options.dry_run == "server" { "All" } else { "" };
    let mut failures = Vec::new();
    for object in objects {
        let (scope, force) = (&options.scope, options.force);
        match apply_object(context, &resources, scope, object, validation, dry_run, force).await {
            Ok((resource, outcome, stored)) => {
                let title = format!(
                    "{}/{}",
                    resource.full_singular(),
                    stored["metadata"]["name"].as_str().unwrap_or_default()
                );
                let suffix = if dry_run.is_empty() { "" } else { " (server dry run)" };
                context.terminal.write_result(&match format {
                    OutputFormat::Json => json::format_pretty(&strip_managed_fields(&stored)),
                    OutputFormat::Yaml => {
                        format!("---\n{}", yaml::render(&strip_managed_fields(&stored)))
                    }
                    OutputFormat::Name => format!("{title}\n"),
                    _ => format!("{title} {}{suffix}\n", outcome.as_str()),
                })?;
            }
            Err(failure) if !force && is_immutable_job_change(&failure) => {
                let hint = "this change needs a new Job; add --force to delete and recreate it";
                failures.extend([failure, Failure::usage(hint)]);
            }
            Err(failure) => failures.push(failure),
        }
    }
    Failure::combine(failures)
}

/// Rejects invalid `piecework.dev/` annotations before any object is applied.
fn check_extensions(object: &Value) -> Result<(), Failure> {
    let kind = object["kind"].as_str().filter(|_| object["apiVersion"] == "batch/v1");
    let (kind, errors) = match kind {
        Some(kind @ "Job") => (kind, extensions::validate_job(&object.clone().into(), None)),
        Some(kind @ "CronJob") => {
            (kind, extensions::validate_cron_job(&object.clone().into(), None))
        }
        _ => return Ok(()),
    };
    if errors.is_empty() {
        return Ok(());
    }
    let errors = errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
    Err(Failure::Rejected(format!("{kind} {} is invalid: {errors}", object["metadata"]["name"])))
}

/// Creates or patches one object and returns the stored version. `run` uses this for everything
/// except Jobs.
///
/// # Errors
///
/// Fails if the object has no name, an unknown kind or a mismatched namespace, or if a request
/// fails.
pub async fn apply_one(
    context: &Context,
    resources: &Resources,
    scope: &Scope,
    desired: Value,
    validation: &str,
    dry_run: &str,
) -> Result<(Resource, ApplyOutcome, Value), Failure> {
    apply_object(context, resources, scope, desired, validation, dry_run, false).await
}

async fn apply_object(
    context: &Context,
    resources: &Resources,
    scope: &Scope,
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
    let namespace =
        manifest_namespace.unwrap_or_else(|| resolve_namespace(context, scope).to_string());
    if resource.namespaced {
        desired["metadata"]["namespace"] = serde_json::json!(namespace);
    }
    add_last_applied(&mut desired)?;
    // A resource version in the manifest is a precondition.
    let manifest_version = desired["metadata"]["resourceVersion"]
        .as_str()
        .filter(|version| !version.is_empty())
        .map(Value::from);
    let query =
        [("fieldManager", FIELD_MANAGER), ("fieldValidation", validation), ("dryRun", dry_run)];
    let path = resource.object_path(&namespace, &name);
    for attempt in 1.. {
        let live = match context.client.get(&path).await {
            Ok(live) => live,
            Err(failure) if failure.is_not_found() => {
                remove_resource_version(&mut desired);
                match context
                    .client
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
                            && has_reason(&failure, "AlreadyExists") =>
                    {
                        continue;
                    }
                    Err(failure) => return Err(failure),
                }
            }
            Err(failure) => return Err(failure),
        };
        let last = read_last_applied(context, &resource, &name, &live)?;
        let mut change =
            compute_patch(&strip_server_fields(last), &strip_server_fields(desired.clone()), &live);
        if change.as_object().is_some_and(serde_json::Map::is_empty) {
            return Ok((resource, ApplyOutcome::Unchanged, live));
        }
        // A merge patch replaces whole lists, so it must apply to exactly the version that was
        // read.
        change["metadata"]["resourceVersion"] =
            manifest_version.as_ref().unwrap_or(&live["metadata"]["resourceVersion"]).clone();
        match context.client.merge_patch(&append_query(&path, &query), &change).await {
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
                    recreate(context, &object, uid, &desired, &path, !dry_run.is_empty()).await?;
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
fn add_last_applied(desired: &mut Value) -> Result<(), Failure> {
    let text = serialize_last_applied(desired);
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

/// Returns the last applied manifest. Warns and returns an empty object if the annotation is
/// missing.
fn read_last_applied(
    context: &Context,
    resource: &Resource,
    name: &str,
    live: &Value,
) -> Result<Value, Failure> {
    let Some(text) = live["metadata"]["annotations"][LAST_APPLIED].as_str() else {
        context.terminal.write_stderr_line(&format!(
            "Warning: resource {}/{name} is missing the {LAST_APPLIED} annotation which is \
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

pub(super) fn has_reason(failure: &Failure, reason: &str) -> bool {
    matches!(failure, Failure::Status(status) if status["reason"] == reason)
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
    if let Some(map) = object.as_object_mut() {
        map.remove("status");
    }
    object
}
