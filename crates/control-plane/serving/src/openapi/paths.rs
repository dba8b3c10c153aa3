//! Builds the `paths` of an OpenAPI document, with one operation per verb.
//!
//! Every object PATCH declares `fieldValidation`, which kubectl uses to detect server-side field
//! validation.

use piecework_api::{
    kinds::{Kind, Subresource},
    schema,
};
use piecework_json::{Map, Value, json};

use super::{
    custom,
    schemas::{Components, PATCH},
};

const DELETE_OPTIONS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions";
const STATUS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Status";

/// A query parameter as `(name, type, description)`.
type Parameter = (&'static str, &'static str, &'static str);

const PRETTY: Parameter = ("pretty", "string", "If 'true', then the output is pretty printed.");
const DRY_RUN: Parameter =
    ("dryRun", "string", "If `All`, process the request without persisting the result.");
const FIELD_MANAGER: Parameter = (
    "fieldManager",
    "string",
    "Name of the client making the change, at most 128 printable characters.",
);
const FIELD_VALIDATION: Parameter = (
    "fieldValidation",
    "string",
    "How to handle unknown and duplicate fields: `Ignore` drops them, `Warn` (the default) also \
     warns, `Strict` rejects the request.",
);
const FORCE: Parameter = ("force", "boolean", "Apply only: take ownership of conflicting fields.");

const LIST_PARAMETERS: &[Parameter] = &[
    ("allowWatchBookmarks", "boolean", "Watches only: send periodic BOOKMARK events."),
    ("continue", "string", "Continuation token from the previous page."),
    ("fieldSelector", "string", "Filter objects by their fields."),
    ("labelSelector", "string", "Filter objects by their labels."),
    ("limit", "integer", "Maximum number of objects per page."),
    ("resourceVersion", "string", "The revision to list at or to watch from."),
    (
        "resourceVersionMatch",
        "string",
        "How `resourceVersion` applies to a list: `NotOlderThan` or `Exact`.",
    ),
    (
        "sendInitialEvents",
        "boolean",
        "Watches only: first send the existing objects, followed by a bookmark.",
    ),
    ("timeoutSeconds", "integer", "Maximum duration of the request in seconds."),
    ("watch", "boolean", "Stream changes instead of listing."),
];

const DELETE_PARAMETERS: &[Parameter] = &[
    DRY_RUN,
    (
        "gracePeriodSeconds",
        "integer",
        "Seconds before the object is deleted; 0 deletes it immediately.",
    ),
    ("orphanDependents", "boolean", "Deprecated: use propagationPolicy."),
    (
        "propagationPolicy",
        "string",
        "How to handle dependents: `Orphan`, `Background` or `Foreground`.",
    ),
];

/// The resource or subresource that an operation acts on.
struct OperationTarget<'k> {
    kind: &'k Kind,
    /// Operation ID suffix, such as `Status` in `readJobStatus`. Empty for the main resource.
    suffix: String,
    definition: String,
    /// Group, version and kind of the body.
    body: (String, String, String),
}

/// Returns the target for a kind's main resource.
fn main_resource(kind: &Kind) -> OperationTarget<'_> {
    OperationTarget {
        kind,
        suffix: String::new(),
        definition: match kind.custom() {
            Some(_) => custom::format_name(kind, &kind.kind),
            None => kind.definition.to_owned(),
        },
        body: (kind.group.to_string(), kind.version.to_string(), kind.kind.to_string()),
    }
}

fn collection_path(root: &str, kind: &Kind) -> String {
    if kind.is_namespaced() {
        format!("{root}/namespaces/{{namespace}}/{}", kind.plural)
    } else {
        format!("{root}/{}", kind.plural)
    }
}

/// Adds the path of a create-only kind.
pub(super) fn add_create_only_kind(
    root: &str,
    kind: &Kind,
    components: &mut Components,
    paths: &mut Map,
) {
    let operations = json!({
        "post": build_write_operation(&main_resource(kind), "post", components),
        "parameters": build_path_parameters(kind, false),
    });
    paths.insert(collection_path(root, kind), operations);
}

/// Adds the PATCH of an always-empty kind, which responds with a Status. If the document of its
/// group lacked the kind, kubectl and Helm would list CRDs, which most users may not do.
pub(super) fn add_empty_kind(
    root: &str,
    kind: &Kind,
    components: &mut Components,
    paths: &mut Map,
) {
    let target = OperationTarget { definition: STATUS.to_owned(), ..main_resource(kind) };
    let operations = json!({
        "patch": build_write_operation(&target, "patch", components),
        "parameters": build_path_parameters(kind, true),
    });
    paths.insert(format!("{}/{{name}}", collection_path(root, kind)), operations);
}

/// Adds the paths of a kind. `root` is `/api/v1` or `/apis/batch/v1`.
pub(super) fn add_kind(root: &str, kind: &Kind, components: &mut Components, paths: &mut Map) {
    let main = main_resource(kind);
    let collection = collection_path(root, kind);
    let object_path = format!("{collection}/{{name}}");

    let mut operations = Map::new();
    operations.insert("get", build_list_operation(&main, false, components));
    operations.insert("post", build_write_operation(&main, "post", components));
    operations.insert("delete", build_delete_operation(&main, true, components));
    operations.insert("parameters", build_path_parameters(kind, false));
    paths.insert(collection, Value::Object(operations));

    let mut operations = Map::new();
    operations.insert("get", build_read_operation(&main, components));
    operations.insert("put", build_write_operation(&main, "put", components));
    operations.insert("patch", build_write_operation(&main, "patch", components));
    operations.insert("delete", build_delete_operation(&main, false, components));
    operations.insert("parameters", build_path_parameters(kind, true));
    paths.insert(object_path.clone(), Value::Object(operations));

    for subresource in kind.subresources {
        paths.insert(
            format!("{object_path}/{}", subresource.name),
            build_subresource_operations(kind, subresource, components),
        );
    }
    if kind.is_namespaced() {
        let mut operations = Map::new();
        operations.insert("get", build_list_operation(&main, true, components));
        paths.insert(format!("{root}/{}", kind.plural), Value::Object(operations));
    }
}

fn build_subresource_operations(
    kind: &Kind,
    subresource: &Subresource,
    components: &mut Components,
) -> Value {
    let (group, version, body_kind) =
        subresource.response_kind.unwrap_or((&*kind.group, &*kind.version, &*kind.kind));
    let api_version =
        if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") };
    let definition = schema::by_kind(&api_version, body_kind)
        .map_or_else(|| main_resource(kind).definition, |resolved| resolved.name.to_string());
    let mut suffix = subresource.name.to_owned();
    if let Some(first) = suffix.get_mut(0..1) {
        first.make_ascii_uppercase();
    }
    let target = OperationTarget {
        kind,
        suffix,
        definition,
        body: (group.to_owned(), version.to_owned(), body_kind.to_owned()),
    };
    let connect_subresource =
        CONNECT_SUBRESOURCES.iter().find(|(name, _)| *name == subresource.name);
    let mut operations = Map::new();
    for verb in subresource.verbs {
        let method = match *verb {
            "create" => "post",
            "update" => "put",
            other => other,
        };
        let operation = match (connect_subresource, method) {
            (Some((_, parameters)), _) => {
                build_connect_operation(&target, subresource.name, method, parameters)
            }
            (None, "get") if subresource.name == "log" => build_log_operation(&target),
            (None, "get") => build_read_operation(&target, components),
            (None, _) => build_write_operation(&target, method, components),
        };
        operations.insert(method, operation);
    }
    operations.insert("parameters", build_path_parameters(kind, true));
    Value::Object(operations)
}

fn build_path_parameters(kind: &Kind, has_name: bool) -> Value {
    let parameter = |name: &str, description: String| {
        json!({
            "name": name,
            "in": "path",
            "required": true,
            "description": description,
            "schema": {"type": "string"},
        })
    };
    let mut parameters = Vec::new();
    if has_name {
        parameters.push(parameter("name", format!("name of the {}", kind.kind)));
    }
    if kind.is_namespaced() {
        parameters.push(parameter("namespace", "the namespace of the object".to_owned()));
    }
    parameters.push(build_query_parameter(&PRETTY));
    Value::Array(parameters)
}

fn build_query_parameter((name, kind, description): &Parameter) -> Value {
    json!({"name": name, "in": "query", "description": description, "schema": {"type": kind}})
}

fn build_query_parameters(parameters: &[Parameter]) -> Value {
    parameters.iter().map(build_query_parameter).collect()
}

/// Builds the fields common to all operations.
fn build_operation(target: &OperationTarget, verb: &str, action: &str, description: &str) -> Map {
    let kind = target.kind;
    let scope = if kind.is_namespaced() { "Namespaced" } else { "" };
    let mut group =
        kind.group.split('.').next().filter(|g| !g.is_empty()).unwrap_or("core").to_owned();
    if let Some(first) = group.get_mut(0..1) {
        first.make_ascii_uppercase();
    }
    let version = format!("{}{}", kind.version[..1].to_ascii_uppercase(), &kind.version[1..]);
    let tag = format!("{}_{}", group.to_ascii_lowercase(), kind.version);
    let (body_group, body_version, body_kind) = &target.body;
    let value = json!({
        "tags": [tag],
        "description": description,
        "operationId": format!("{verb}{group}{version}{scope}{}{}", kind.kind, target.suffix),
        "x-kubernetes-action": action,
        "x-kubernetes-group-version-kind": {
            "group": body_group,
            "version": body_version,
            "kind": body_kind,
        },
    });
    match value {
        Value::Object(map) => map,
        _ => Map::new(),
    }
}

fn build_json_response(schema: &Value) -> Value {
    json!({"description": "OK", "content": {"application/json": {"schema": schema}}})
}

fn build_read_operation(target: &OperationTarget, components: &mut Components) -> Value {
    let mut operation =
        build_operation(target, "read", "get", &format!("read the specified {}", target.kind.kind));
    operation.insert(
        "responses",
        json!({"200": build_json_response(&components.add_reference(&target.definition))}),
    );
    Value::Object(operation)
}

fn build_list_operation(
    target: &OperationTarget,
    all_namespaces: bool,
    components: &mut Components,
) -> Value {
    let mut operation = build_operation(
        target,
        "list",
        "list",
        &format!("list or watch objects of kind {}", target.kind.kind),
    );
    if all_namespaces && let Some(Value::String(id)) = operation.get_mut("operationId") {
        *id = (id.replacen("Namespaced", "", 1) + "ForAllNamespaces").into();
    }
    operation.insert("parameters", build_query_parameters(LIST_PARAMETERS));
    let name = format!("{}List", target.definition);
    let list = match (target.kind.custom(), schema::definition(&name)) {
        (Some(_), _) => {
            components.add_reference(&custom::format_name(target.kind, &target.kind.list_kind()))
        }
        (None, Some(_)) => components.add_reference(&name),
        (None, None) => json!({"type": "object"}),
    };
    operation.insert("responses", json!({"200": build_json_response(&list)}));
    Value::Object(operation)
}

const STRATEGIC_MERGE: &str = "application/strategic-merge-patch+json";

/// Patch media types in upstream's order, because generated clients use the first.
pub(super) const PATCH_TYPES: [&str; 4] = [
    "application/json-patch+json",
    "application/merge-patch+json",
    STRATEGIC_MERGE,
    "application/apply-patch+yaml",
];

fn build_write_operation(
    target: &OperationTarget,
    method: &str,
    components: &mut Components,
) -> Value {
    let (verb, description) = match method {
        "post" => ("create", "create"),
        "put" => ("replace", "replace the specified"),
        _ => ("patch", "partially update the specified"),
    };
    let mut operation =
        build_operation(target, verb, method, &format!("{description} {}", target.body.2));
    let object = components.add_reference(&target.definition);
    let mut parameters = vec![DRY_RUN, FIELD_MANAGER, FIELD_VALIDATION];
    let content = if method == "patch" {
        parameters.push(FORCE);
        let patch = components.add_reference(PATCH);
        // kubectl sends a strategic merge patch if it is listed.
        let is_served = |name: &&str| target.kind.custom().is_none() || *name != STRATEGIC_MERGE;
        let served = PATCH_TYPES.into_iter().filter(is_served);
        Value::Object(served.map(|name| (name, json!({"schema": patch}))).collect())
    } else {
        json!({"*/*": {"schema": object}})
    };
    operation.insert("parameters", build_query_parameters(&parameters));
    operation.insert("requestBody", json!({"required": true, "content": content}));
    let mut responses = Map::new();
    let codes: &[&str] = if method == "post" { &["200", "201", "202"] } else { &["200", "201"] };
    for code in codes {
        responses.insert((*code).to_owned(), build_json_response(&object));
    }
    operation.insert("responses", Value::Object(responses));
    Value::Object(operation)
}

fn build_delete_operation(
    target: &OperationTarget,
    collection: bool,
    components: &mut Components,
) -> Value {
    let (verb, action) =
        if collection { ("deleteCollection", "deletecollection") } else { ("delete", "delete") };
    let summary = if collection { "delete collection of" } else { "delete a" };
    let mut operation =
        build_operation(target, verb, action, &format!("{summary} {}", target.kind.kind));
    let selectors: &[Parameter] = if collection { LIST_PARAMETERS } else { &[] };
    let parameters: Vec<Parameter> = DELETE_PARAMETERS
        .iter()
        .chain(
            selectors.iter().filter(|(name, ..)| !matches!(*name, "watch" | "allowWatchBookmarks")),
        )
        .copied()
        .collect();
    operation.insert("parameters", build_query_parameters(&parameters));
    operation.insert(
        "requestBody",
        json!({"content": {"*/*": {"schema": components.add_reference(DELETE_OPTIONS)}}}),
    );
    let response = if target.kind.delete_returns_object && !collection {
        target.definition.as_str()
    } else {
        STATUS
    };
    let response = build_json_response(&components.add_reference(response));
    operation.insert("responses", json!({"200": response, "202": response}));
    Value::Object(operation)
}

/// Subresources that connect to a Pod or node agent, with their parameters.
const CONNECT_SUBRESOURCES: &[(&str, &[Parameter])] = &[
    (
        "attach",
        &[
            ("container", "string", "Container name; optional if the Pod has only one."),
            ("stderr", "boolean", "Stream standard error; the default is true."),
            ("stdin", "boolean", "Stream standard input; the default is false."),
            ("stdout", "boolean", "Stream standard output; the default is true."),
            (
                "tty",
                "boolean",
                "Attach as a TTY and send terminal resize events; the default is false.",
            ),
        ],
    ),
    (
        "exec",
        &[
            ("command", "string", "Command to run; repeat the parameter for each argument."),
            ("container", "string", "Container name; optional if the Pod has only one."),
            ("stderr", "boolean", "Stream standard error; the default is true."),
            ("stdin", "boolean", "Stream standard input; the default is false."),
            ("stdout", "boolean", "Stream standard output; the default is true."),
            ("tty", "boolean", "Allocate a TTY; the default is false."),
        ],
    ),
    (
        "portforward",
        &[(
            "ports",
            "integer",
            "A port to forward; needed with the WebSocket protocol `v4.channel.k8s.io`.",
        )],
    ),
    ("proxy", &[]),
];

fn build_connect_operation(
    target: &OperationTarget,
    subresource: &str,
    method: &str,
    parameters: &[Parameter],
) -> Value {
    let uppercase = method.to_ascii_uppercase();
    let description =
        format!("connect {uppercase} requests to {subresource} of {}", target.kind.kind);
    let mut operation = build_operation(
        target,
        &format!("connect{}{}", &uppercase[..1], &method[1..]),
        "connect",
        &description,
    );
    operation.insert("parameters", build_query_parameters(parameters));
    operation.insert(
        "responses",
        json!({"200": {"description": "OK", "content": {"*/*": {"schema": {"type": "string"}}}}}),
    );
    Value::Object(operation)
}

fn build_log_operation(target: &OperationTarget) -> Value {
    let mut operation = build_operation(target, "read", "get", "read log of the specified Pod");
    operation.insert(
        "parameters",
        build_query_parameters(&[
            ("container", "string", "Container name; optional if the Pod has only one."),
            ("follow", "boolean", "Stream until the container exits."),
            ("limitBytes", "integer", "Maximum number of bytes to return."),
            ("previous", "boolean", "Return the log of the previous container instance."),
            ("sinceSeconds", "integer", "Return only lines newer than this many seconds."),
            ("sinceTime", "string", "Return only lines since this RFC 3339 time."),
            ("tailLines", "integer", "Number of trailing lines to return."),
            ("timestamps", "boolean", "Prefix each line with its timestamp."),
        ]),
    );
    operation.insert(
        "responses",
        json!({
            "200": {"description": "OK", "content": {"text/plain": {"schema": {"type": "string"}}}},
        }),
    );
    Value::Object(operation)
}
