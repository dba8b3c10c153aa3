//! `get`: Tables as the server makes them, or whole objects; with `-w` every change after that.
//!
//! In: types, names, selectors. Out: printed lists. Never: computes a cell.

use super::select::namespace;
use crate::client::{Event, JSON, TABLE, with_query};
use crate::discovery::{Resource, Resources};
use crate::error::Failure;
use crate::limits::{LIST_PAGE, RECONNECT_PAUSE, WATCH_SILENCE};
use crate::options::GetOptions;
use crate::output::table::{Style, Table, from_objects};
use crate::output::{Format, json, without_owners, yaml};
use crate::{Context, target, watcher};
use futures::StreamExt;
use serde_json::Value;

/// One resource and the names wanted of it.
struct Wanted<'a> {
    resource: &'a Resource,
    names: Vec<String>,
}

/// What was shown before a watch.
struct Since {
    version: String,
    /// Otherwise that of one object.
    of_list: bool,
}

pub async fn get(context: &Context, options: GetOptions) -> Result<(), Failure> {
    let format = Format::parse(options.output.as_deref())?;
    let targets = target::parse(&options.targets)?;
    let resources = Resources::discover(&context.server).await?;
    let mut wanted = Vec::new();
    for target in &targets {
        for resource in resources.find_all(&target.kind)? {
            if options.all_namespaces && resource.namespaced && !target.names.is_empty() {
                return Err(Failure::usage("a resource cannot be retrieved by name across all namespaces"));
            }
            if !target.names.is_empty() && (options.selector.is_some() || options.field_selector.is_some()) {
                return Err(Failure::usage("selectors and names cannot be combined"));
            }
            wanted.push(Wanted { resource, names: target.names.clone() });
        }
    }
    if options.watch && (wanted.len() != 1 || wanted[0].names.len() > 1) {
        return Err(Failure::usage("--watch follows one resource type, or one object of it"));
    }
    match &format {
        Format::Table { wide } => tables(context, &options, &wanted, *wide).await,
        format => objects(context, &options, &wanted, format).await,
    }
}

fn collection(context: &Context, options: &GetOptions, resource: &Resource) -> String {
    let namespace = if options.all_namespaces { None } else { Some(namespace(context, &options.scope)) };
    with_query(
        &resource.collection(namespace),
        &[
            ("labelSelector", options.selector.as_deref().unwrap_or_default()),
            ("fieldSelector", options.field_selector.as_deref().unwrap_or_default()),
        ],
    )
}

/// Where changes are watched: of the one object that was named, or of all that were listed.
fn watched(context: &Context, options: &GetOptions, Wanted { resource, names }: &Wanted<'_>) -> String {
    let Some(name) = names.first() else { return collection(context, options, resource) };
    let all = resource.collection(Some(namespace(context, &options.scope)));
    with_query(&all, &[("fieldSelector", &format!("metadata.name={name}"))])
}

fn tolerated(options: &GetOptions, failure: &Failure) -> bool {
    options.ignore_not_found && failure.is_not_found()
}

/// A type that the user may not list does not hide the others.
fn unless_forbidden<T>(listed: Result<T, Failure>, failures: &mut Vec<Failure>) -> Result<Option<T>, Failure> {
    match listed {
        Err(failure) if failure.code() == 403 => {
            failures.push(failure);
            Ok(None)
        }
        listed => listed.map(Some),
    }
}

async fn tables(context: &Context, options: &GetOptions, wanted: &[Wanted<'_>], wide: bool) -> Result<(), Failure> {
    let mut failures = Vec::new();
    let mut printed = false;
    for one in wanted {
        let resource = one.resource;
        let style = Style {
            wide,
            namespaces: options.all_namespaces && resource.namespaced,
            name_prefix: (wanted.len() > 1).then(|| resource.full_singular()),
            no_headers: options.no_headers,
            labels: options.show_labels,
        };
        let mut table = Table::default();
        let mut version = String::new();
        let mut rows = false;
        for answer in answers(context, options, one, &mut failures).await? {
            if let Some(found) = answer["metadata"]["resourceVersion"].as_str() {
                version = found.to_string();
            }
            let answer = as_table(answer, context);
            if answer["rows"].as_array().is_some_and(|r| !r.is_empty()) {
                table.add(&answer, &style);
                rows = true;
            }
        }
        if rows {
            if printed {
                context.terminal.line("")?;
            }
            context.terminal.write(table.print().as_bytes())?;
            printed = true;
        }
        if options.watch && failures.is_empty() {
            return watch_table(context, &watched(context, options, one), Since { version, of_list: one.names.is_empty() }, table, &style)
                .await;
        }
    }
    if !printed && failures.is_empty() && !(options.ignore_not_found && wanted.iter().any(|w| !w.names.is_empty())) {
        let everywhere = options.all_namespaces || wanted.iter().all(|w| !w.resource.namespaced);
        context.terminal.error(&if everywhere {
            "No resources found".to_string()
        } else {
            format!("No resources found in {} namespace.", namespace(context, &options.scope))
        });
    }
    Failure::all(failures)
}

/// The pages of a list, or an answer for each name; an object that cannot be read becomes a failure, and the others are shown.
async fn answers(
    context: &Context,
    options: &GetOptions,
    Wanted { resource, names }: &Wanted<'_>,
    failures: &mut Vec<Failure>,
) -> Result<Vec<Value>, Failure> {
    let mut answers = Vec::new();
    for name in names {
        match context.server.get_as(&resource.object(namespace(context, &options.scope), name), TABLE).await {
            Ok(answer) => answers.push(answer),
            Err(failure) if tolerated(options, &failure) => {}
            Err(failure) => failures.push(failure),
        }
    }
    if !names.is_empty() {
        return Ok(answers);
    }
    let path = collection(context, options, resource);
    let mut next = String::new();
    loop {
        let page = with_query(&path, &[("limit", &LIST_PAGE.to_string()), ("continue", &next)]);
        let Some(answer) = unless_forbidden(context.server.get_as(&page, TABLE).await, failures)? else { return Ok(answers) };
        next = answer["metadata"]["continue"].as_str().unwrap_or_default().to_string();
        answers.push(answer);
        if next.is_empty() {
            return Ok(answers);
        }
    }
}

/// The answer as a Table, whatever the server made of the Accept header.
fn as_table(answer: Value, context: &Context) -> Value {
    if answer["kind"] == "Table" {
        return answer;
    }
    let now = context.clock.now();
    match answer["items"].as_array() {
        Some(items) => from_objects(items, now),
        None => from_objects(std::slice::from_ref(&answer), now),
    }
}

async fn watch_table(context: &Context, path: &str, since: Since, mut table: Table, style: &Style) -> Result<(), Failure> {
    watch(context, path, since, TABLE, async |object| {
        table.add(&as_table(object, context), style);
        context.terminal.write(table.print().as_bytes())
    })
    .await
}

/// Hands over every change until the watch fails for good or the output is closed.
async fn watch(
    context: &Context,
    path: &str,
    since: Since,
    accept: &str,
    mut show: impl AsyncFnMut(Value) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let shown = since.version;
    // The version of an object may be older than all history. Without one a watch begins with the object as it is.
    let mut version = if since.of_list { shown.clone() } else { String::new() };
    loop {
        let path = with_query(path, &[("watch", "true"), ("allowWatchBookmarks", "true"), ("resourceVersion", &version)]);
        let mut events = context.server.watch(&path, accept).await?;
        let mut fruitful = false;
        // Silence is taken for the end: a server whose machine is gone closes nothing.
        while let Ok(Some(event)) = tokio::time::timeout(WATCH_SILENCE, events.next()).await {
            fruitful = true;
            let event = event?;
            let is_change = !matches!(event, Event::Bookmark(_));
            let (Event::Added(object) | Event::Modified(object) | Event::Deleted(object) | Event::Bookmark(object)) = event;
            let newest =
                object["rows"][0]["object"]["metadata"]["resourceVersion"].as_str().or(object["metadata"]["resourceVersion"].as_str());
            if let Some(newest) = newest {
                version = newest.to_string();
            }
            if is_change && version != shown {
                show(object).await?;
            }
        }
        if !fruitful {
            tokio::time::sleep(RECONNECT_PAUSE).await;
        }
    }
}

async fn objects(context: &Context, options: &GetOptions, wanted: &[Wanted<'_>], format: &Format) -> Result<(), Failure> {
    let mut failures = Vec::new();
    let mut found: Vec<(&Resource, Value)> = Vec::new();
    let mut version = String::new();
    for Wanted { resource, names } in wanted {
        if names.is_empty() {
            let listed = watcher::list(&context.server, &collection(context, options, resource)).await;
            let Some((items, at)) = unless_forbidden(listed, &mut failures)? else { continue };
            version = at;
            found.extend(items.into_iter().map(|item| (*resource, watcher::typed(item, &resource.api_version(), &resource.kind))));
            continue;
        }
        for name in names {
            match context.server.get(&resource.object(namespace(context, &options.scope), name)).await {
                Ok(object) => {
                    version = object["metadata"]["resourceVersion"].as_str().unwrap_or_default().to_string();
                    found.push((resource, object));
                }
                Err(failure) if tolerated(options, &failure) => {}
                Err(failure) => failures.push(failure),
            }
        }
    }
    let single = wanted.len() == 1 && wanted[0].names.len() == 1;
    if *format == Format::Name {
        for (resource, object) in &found {
            context.terminal.line(&title(resource, object))?;
        }
    } else if options.watch {
        for (resource, object) in &found {
            show(context, format, resource, object, true)?;
        }
    } else if single {
        if let Some((resource, object)) = found.first() {
            show(context, format, resource, object, false)?;
        }
    } else if failures.is_empty() || !found.is_empty() {
        let items: Vec<Value> = found.iter().map(|(_, object)| object.clone()).collect();
        let list = serde_json::json!({"apiVersion": "v1", "items": items, "kind": "List", "metadata": {"resourceVersion": ""}});
        if let Some(first) = wanted.first() {
            show(context, format, first.resource, &list, false)?;
        }
    }
    if options.watch && failures.is_empty() {
        let resource = wanted[0].resource;
        let path = watched(context, options, &wanted[0]);
        let since = Since { version, of_list: wanted[0].names.is_empty() };
        return watch(context, &path, since, JSON, async |object| show(context, format, resource, &object, true)).await;
    }
    Failure::all(failures)
}

fn title(resource: &Resource, object: &Value) -> String {
    format!("{}/{}", resource.full_singular(), object["metadata"]["name"].as_str().unwrap_or_default())
}

/// `stream`: one of many documents.
fn show(context: &Context, format: &Format, resource: &Resource, object: &Value, stream: bool) -> Result<(), Failure> {
    match format {
        Format::Yaml if stream => context.terminal.write(format!("---\n{}", yaml::print(&without_owners(object))).as_bytes()),
        Format::Yaml => context.terminal.write(yaml::print(&without_owners(object)).as_bytes()),
        Format::Json => context.terminal.write(json::pretty(&without_owners(object)).as_bytes()),
        Format::JsonPath(template) => {
            let text = template.print(object).map_err(Failure::Usage)?;
            if stream { context.terminal.line(&text) } else { context.terminal.write(text.as_bytes()) }
        }
        Format::Name | Format::Table { .. } => context.terminal.line(&title(resource, object)),
    }
}
