//! The `describe` command: prints human-readable details of objects with their Events
//! (spec/jobs.md 10.4, 10.5).

mod data;
mod environment;
mod events;
mod generic;
mod job;
mod pod;
mod probes;
mod template;
#[cfg(test)]
mod tests;
mod text;
mod volumes;
mod workload;

use piecework_client::untyped::{
    Failure, discovery::Resources, object::SelectedObject, watcher::list,
};
use serde_json::Value;

use super::select::{Selection, select};
use crate::{Context, Lookup, options::DescribeOptions, output::align::align, target};

/// Describes the selected objects.
///
/// # Errors
///
/// Fails if the selection is invalid, an object is not found or a request fails.
pub async fn describe(
    context: &Context,
    options: DescribeOptions,
    job: Option<Lookup>,
) -> Result<(), Failure> {
    let resources = Resources::discover(&context.client).await?;
    let objects = target::find_objects(context, &resources, &options.targets, job, false).await?;
    let targets = target::qualify(&options.targets, &objects);
    let selection = Selection {
        targets: &targets,
        selector: options.selector.as_deref(),
        all: options.selector.is_none() && targets.len() == 1 && !targets[0].contains('/'),
        all_namespaces: options.all_namespaces,
        ..Selection::default()
    };
    let selected = select(context, &resources, &options.scope, selection).await?;
    if selected.is_empty() {
        context.terminal.write_stderr_line("No resources found");
        return Ok(());
    }
    let mut failures = Vec::new();
    let mut descriptions = Vec::new();
    for object in selected {
        match find_by_name_or_prefix(context, &object).await {
            Ok(found) => {
                for found in found {
                    let events = match events::list_for_object(&context.client, &found).await {
                        // Omit Events if the user is not allowed to list them.
                        Err(failure) if failure.code() == 403 => Vec::new(),
                        events => events?,
                    };
                    descriptions.push(describe_one(context, &found, &events));
                }
            }
            Err(failure) => failures.push(failure),
        }
    }
    // kubectl separates objects with two blank lines.
    context.terminal.write(descriptions.join("\n\n").as_bytes())?;
    Failure::combine(failures)
}

/// Returns the object with this name or, if there is none, all objects with this name prefix.
async fn find_by_name_or_prefix(
    context: &Context,
    object: &SelectedObject,
) -> Result<Vec<Value>, Failure> {
    match context.client.get(&object.path()).await {
        Ok(found) => Ok(vec![found]),
        Err(failure) if failure.is_not_found() => {
            let (items, _) =
                list(&context.client, &object.resource.collection_path(Some(&object.namespace)))
                    .await?;
            let has_prefix = |item: &Value| {
                item["metadata"]["name"].as_str().is_some_and(|name| name.starts_with(&object.name))
            };
            let found: Vec<Value> = items.into_iter().filter(has_prefix).collect();
            if found.is_empty() { Err(failure) } else { Ok(found) }
        }
        Err(failure) => Err(failure),
    }
}

fn describe_one(context: &Context, object: &Value, events: &[Value]) -> String {
    let now = context.clock.now();
    let mut out = text::Description::default();
    let read = |field: &str| object[field].as_str().unwrap_or_default();
    match (read("apiVersion"), read("kind")) {
        ("batch/v1", "Job") => job::describe_job(object, &mut out),
        ("batch/v1", "CronJob") => job::describe_cron_job(object, &mut out),
        ("apps/v1", "Deployment" | "ReplicaSet" | "StatefulSet")
        | ("v1", "ReplicationController") => workload::describe_workload(object, &mut out),
        ("v1", "Pod") => pod::describe_pod(object, &mut out),
        ("v1", "ConfigMap") => data::describe_config_map(object, &mut out),
        ("v1", "Secret") => {
            data::describe_secret(object, &mut out);
            // kubectl does not show Events for Secrets.
            return align(&out.finish());
        }
        _ => generic::describe_object(object, &mut out),
    }
    events::describe_events(events, now, &mut out);
    align(&out.finish())
}
