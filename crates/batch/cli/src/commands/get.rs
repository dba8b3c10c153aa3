//! The `get` command: prints server-side Tables or full objects, and optionally watches for
//! changes.

use futures::StreamExt;
use piecework_client::untyped::{
    Failure, JSON, TABLE, append_query,
    discovery::{Resource, Resources},
    paging::list_pages,
    watcher::{self, Change},
};
use piecework_manifests::{json, yaml};
use serde_json::Value;

use super::select::resolve_namespace;
use crate::{
    Context, Lookup,
    options::GetOptions,
    output::{
        OutputFormat, strip_managed_fields,
        table::{Table, TableStyle, build_fallback_table},
    },
    target,
};

/// A resource type and the names to fetch. An empty list means all objects.
struct ResourceQuery<'a> {
    resource: &'a Resource,
    names: Vec<String>,
}

/// The resource version that was printed before the watch starts.
struct WatchStart {
    version: String,
    /// `false` if `version` belongs to a single object.
    is_list_version: bool,
}

/// Prints the requested objects.
pub async fn get(
    context: &Context,
    options: GetOptions,
    job: Option<Lookup>,
) -> Result<(), Failure> {
    let format = OutputFormat::parse(options.output.as_deref())?;
    let resources = Resources::discover(&context.client).await?;
    let objects =
        match target::find_objects(context, &resources, &options.targets, job, false).await {
            Err(failure) if options.ignore_not_found && failure.is_not_found() => return Ok(()),
            objects => objects?,
        };
    let targets = target::parse(&target::qualify(&options.targets, &objects))?;
    let mut queries = Vec::new();
    for target in &targets {
        for resource in resources.find_all(&target.kind)? {
            if options.all_namespaces && resource.namespaced && !target.names.is_empty() {
                return Err(Failure::usage(
                    "a resource cannot be retrieved by name across all namespaces",
                ));
            }
            if !target.names.is_empty()
                && (options.selector.is_some() || options.field_selector.is_some())
            {
                return Err(Failure::usage("selectors and names cannot be combined"));
            }
            queries.push(ResourceQuery { resource, names: target.names.clone() });
        }
    }
    if options.watch && (queries.len() != 1 || queries[0].names.len() > 1) {
        return Err(Failure::usage("--watch requires a single resource type and at most one name"));
    }
    match &format {
        OutputFormat::Table { wide } => print_tables(context, &options, &queries, *wide).await,
        format => print_objects(context, &options, &queries, format).await,
    }
}

fn build_collection_path(context: &Context, options: &GetOptions, resource: &Resource) -> String {
    let namespace = (!options.all_namespaces).then(|| resolve_namespace(context, &options.scope));
    append_query(
        &resource.collection_path(namespace),
        &[
            ("labelSelector", options.selector.as_deref().unwrap_or_default()),
            ("fieldSelector", options.field_selector.as_deref().unwrap_or_default()),
        ],
    )
}

/// Returns the collection path to watch, filtered by name if one was given.
fn build_watch_path(
    context: &Context,
    options: &GetOptions,
    ResourceQuery { resource, names }: &ResourceQuery<'_>,
) -> String {
    let Some(name) = names.first() else {
        return build_collection_path(context, options, resource);
    };
    let collection = resource.collection_path(Some(resolve_namespace(context, &options.scope)));
    append_query(&collection, &[("fieldSelector", &format!("metadata.name={name}"))])
}

fn is_ignored(options: &GetOptions, failure: &Failure) -> bool {
    options.ignore_not_found && failure.is_not_found()
}

/// Records a 403 in `failures` instead of returning it, so that other resource types are still
/// printed.
fn defer_forbidden<T>(
    result: Result<T, Failure>,
    failures: &mut Vec<Failure>,
) -> Result<Option<T>, Failure> {
    match result {
        Err(failure) if failure.code() == 403 => {
            failures.push(failure);
            Ok(None)
        }
        result => result.map(Some),
    }
}

async fn print_tables(
    context: &Context,
    options: &GetOptions,
    queries: &[ResourceQuery<'_>],
    wide: bool,
) -> Result<(), Failure> {
    let mut failures = Vec::new();
    let mut printed = false;
    for query in queries {
        let resource = query.resource;
        let style = TableStyle {
            wide,
            show_namespace: options.all_namespaces && resource.namespaced,
            name_prefix: (queries.len() > 1).then(|| resource.full_singular()),
            no_headers: options.no_headers,
            show_labels: options.show_labels,
        };
        let mut table = Table::default();
        let mut version = String::new();
        let mut has_rows = false;
        let add = |response: Value| {
            if let Some(response_version) = response["metadata"]["resourceVersion"].as_str() {
                version = response_version.to_string();
            }
            let response = convert_to_table(response, context);
            if response["rows"].as_array().is_some_and(|r| !r.is_empty()) {
                table.add(&response, &style);
                has_rows = true;
            }
        };
        fetch_tables(context, options, query, &mut failures, add).await?;
        if has_rows {
            if printed {
                context.terminal.write_line("")?;
            }
            context.terminal.write(table.render().as_bytes())?;
            printed = true;
        }
        if options.watch && failures.is_empty() {
            return watch_table(
                context,
                &build_watch_path(context, options, query),
                WatchStart { version, is_list_version: query.names.is_empty() },
                table,
                &style,
            )
            .await;
        }
    }
    if !printed
        && failures.is_empty()
        && !(options.ignore_not_found && queries.iter().any(|query| !query.names.is_empty()))
    {
        let cluster_wide =
            options.all_namespaces || queries.iter().all(|query| !query.resource.namespaced);
        context.terminal.write_stderr_line(&if cluster_wide {
            "No resources found".to_string()
        } else {
            format!(
                "No resources found in {} namespace.",
                resolve_namespace(context, &options.scope)
            )
        });
    }
    Failure::combine(failures)
}

/// Passes one Table per name, or each page of the list, to `add`. Per-object errors are added to
/// `failures`.
async fn fetch_tables(
    context: &Context,
    options: &GetOptions,
    ResourceQuery { resource, names }: &ResourceQuery<'_>,
    failures: &mut Vec<Failure>,
    mut add: impl FnMut(Value),
) -> Result<(), Failure> {
    for name in names {
        let path = resource.object_path(resolve_namespace(context, &options.scope), name);
        match context.client.get_as(&path, TABLE).await {
            Ok(response) => add(response),
            Err(failure) if is_ignored(options, &failure) => {}
            Err(failure) => failures.push(failure),
        }
    }
    if !names.is_empty() {
        return Ok(());
    }
    let path = build_collection_path(context, options, resource);
    let mut pages = list_pages::<Value>(&context.client, &path, TABLE);
    while let Some(page) = pages.next().await {
        defer_forbidden(page, failures)?.into_iter().for_each(&mut add);
    }
    Ok(())
}

/// Converts the response to a Table if the server ignored the `Accept` header.
fn convert_to_table(response: Value, context: &Context) -> Value {
    if response["kind"] == "Table" {
        return response;
    }
    let now = context.clock.now();
    match response["items"].as_array() {
        Some(items) => build_fallback_table(items, now),
        None => build_fallback_table(std::slice::from_ref(&response), now),
    }
}

async fn watch_table(
    context: &Context,
    path: &str,
    since: WatchStart,
    mut table: Table,
    style: &TableStyle,
) -> Result<(), Failure> {
    watch(context, path, since, TABLE, async |object| {
        table.add(&convert_to_table(object, context), style);
        context.terminal.write(table.render().as_bytes())
    })
    .await
}

/// Calls `show` for every change until the watch fails or the output is closed.
async fn watch(
    context: &Context,
    path: &str,
    since: WatchStart,
    accept: &'static str,
    mut show: impl AsyncFnMut(Value) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let printed_version = since.version;
    // A single object's version may already be compacted. A watch without a version starts from the
    // current state.
    let version = if since.is_list_version { printed_version.as_str() } else { "" };
    let mut changes = watcher::resume(&context.client, path, version, accept);
    while let Some(change) = changes.next().await {
        if let Change::Changed(object) | Change::Deleted(object) = change?
            && watcher::find_version(&object) != Some(printed_version.as_str())
        {
            show(object).await?;
        }
    }
    Ok(())
}

async fn print_objects(
    context: &Context,
    options: &GetOptions,
    queries: &[ResourceQuery<'_>],
    format: &OutputFormat,
) -> Result<(), Failure> {
    let mut failures = Vec::new();
    let mut objects: Vec<(&Resource, Value)> = Vec::new();
    let mut version = String::new();
    for ResourceQuery { resource, names } in queries {
        if names.is_empty() {
            let path = build_collection_path(context, options, resource);
            let result = watcher::list(&context.client, &path).await;
            let Some((items, list_version)) = defer_forbidden(result, &mut failures)? else {
                continue;
            };
            version = list_version;
            objects.extend(items.into_iter().map(|item| {
                (*resource, watcher::add_type_meta(item, &resource.api_version(), &resource.kind))
            }));
            continue;
        }
        for name in names {
            let path = resource.object_path(resolve_namespace(context, &options.scope), name);
            match context.client.get(&path).await {
                Ok(object) => {
                    version = watcher::find_version(&object).unwrap_or_default().to_owned();
                    objects.push((resource, object));
                }
                Err(failure) if is_ignored(options, &failure) => {}
                Err(failure) => failures.push(failure),
            }
        }
    }
    let single = queries.len() == 1 && queries[0].names.len() == 1;
    if *format == OutputFormat::Name {
        for (resource, object) in &objects {
            context.terminal.write_line(&format_qualified_name(resource, object))?;
        }
    } else if options.watch {
        for (resource, object) in &objects {
            print_object(context, format, resource, object, true)?;
        }
    } else if single {
        if let Some((resource, object)) = objects.first() {
            print_object(context, format, resource, object, false)?;
        }
    } else if failures.is_empty() || !objects.is_empty() {
        let items: Vec<Value> = objects.iter().map(|(_, object)| object.clone()).collect();
        let list = serde_json::json!({
            "apiVersion": "v1",
            "items": items,
            "kind": "List",
            "metadata": {"resourceVersion": ""},
        });
        if let Some(first) = queries.first() {
            print_object(context, format, first.resource, &list, false)?;
        }
    }
    if options.watch && failures.is_empty() {
        let resource = queries[0].resource;
        let path = build_watch_path(context, options, &queries[0]);
        let since = WatchStart { version, is_list_version: queries[0].names.is_empty() };
        return watch(context, &path, since, JSON, async |object| {
            print_object(context, format, resource, &object, true)
        })
        .await;
    }
    Failure::combine(failures)
}

fn format_qualified_name(resource: &Resource, object: &Value) -> String {
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    format!("{}/{name}", resource.full_singular())
}

/// Prints one object. `stream` adds a separator for multi-document output.
fn print_object(
    context: &Context,
    format: &OutputFormat,
    resource: &Resource,
    object: &Value,
    stream: bool,
) -> Result<(), Failure> {
    match format {
        OutputFormat::Yaml if stream => context
            .terminal
            .write(format!("---\n{}", yaml::render(&strip_managed_fields(object))).as_bytes()),
        OutputFormat::Yaml => {
            context.terminal.write(yaml::render(&strip_managed_fields(object)).as_bytes())
        }
        OutputFormat::Json => {
            context.terminal.write(json::format_pretty(&strip_managed_fields(object)).as_bytes())
        }
        OutputFormat::JsonPath(template) => {
            let text = template.render(&object.clone().into())?;
            if stream {
                context.terminal.write_line(&text)
            } else {
                context.terminal.write(text.as_bytes())
            }
        }
        OutputFormat::Name | OutputFormat::Table { .. } => {
            context.terminal.write_line(&format_qualified_name(resource, object))
        }
    }
}
