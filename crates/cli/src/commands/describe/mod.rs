//! `describe`: an object's details in lines for people, with its events.
//!
//! In: a selection. Out: aligned text (spec/jobs.md 10.4, 10.5). Never: a field that the object does not have.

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

use super::select::{Selected, Selection, select};
use crate::Context;
use crate::discovery::Resources;
use crate::error::Failure;
use crate::options::DescribeOptions;
use crate::output::align::align;
use crate::watcher::list;
use serde_json::Value;

pub async fn describe(context: &Context, options: DescribeOptions) -> Result<(), Failure> {
    let resources = Resources::discover(&context.server).await?;
    let selection = Selection {
        targets: &options.targets,
        selector: options.selector.as_deref(),
        all: options.selector.is_none() && options.targets.len() == 1 && !options.targets[0].contains('/'),
        all_namespaces: options.all_namespaces,
        ..Selection::default()
    };
    let selected = select(context, &resources, &options.scope, selection).await?;
    if selected.is_empty() {
        context.terminal.error("No resources found");
        return Ok(());
    }
    let mut failures = Vec::new();
    let mut texts = Vec::new();
    for object in selected {
        match objects(context, &object).await {
            Ok(found) => {
                for found in found {
                    let events = match events::of(&context.server, &found).await {
                        // Whoever may not read Events goes without.
                        Err(failure) if failure.code() == 403 => Vec::new(),
                        events => events?,
                    };
                    texts.push(describe_one(context, &found, &events));
                }
            }
            Err(failure) => failures.push(failure),
        }
    }
    // Two empty lines between objects, as kubectl has them.
    context.terminal.write(texts.join("\n\n").as_bytes())?;
    Failure::all(failures)
}

/// The object of that name; when there is none, those whose names begin so.
async fn objects(context: &Context, object: &Selected) -> Result<Vec<Value>, Failure> {
    match context.server.get(&object.path()).await {
        Ok(found) => Ok(vec![found]),
        Err(failure) if failure.is_not_found() => {
            let (all, _) = list(&context.server, &object.resource.collection(Some(&object.namespace))).await?;
            let begins = |item: &Value| item["metadata"]["name"].as_str().is_some_and(|name| name.starts_with(&object.name));
            let found: Vec<Value> = all.into_iter().filter(begins).collect();
            if found.is_empty() { Err(failure) } else { Ok(found) }
        }
        Err(failure) => Err(failure),
    }
}

fn describe_one(context: &Context, object: &Value, events: &[Value]) -> String {
    let now = context.clock.now();
    let mut out = text::Text::default();
    match (object["apiVersion"].as_str().unwrap_or_default(), object["kind"].as_str().unwrap_or_default()) {
        ("batch/v1", "Job") => job::job(object, &mut out),
        ("batch/v1", "CronJob") => job::cron_job(object, &mut out),
        ("v1", "Pod") => pod::pod(object, &mut out),
        ("v1", "ConfigMap") => data::config_map(object, &mut out),
        ("v1", "Secret") => {
            data::secret(object, &mut out);
            // kubectl tells no events of Secrets.
            return align(&out.finish());
        }
        _ => generic::object(object, &mut out),
    }
    events::print(events, now, &mut out);
    align(&out.finish())
}
