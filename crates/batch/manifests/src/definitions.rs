//! The CustomResourceDefinitions of a manifest, whose kinds discovery did not list at the start.

use piecework_api::{custom::GROUP, kinds};
use piecework_client::{
    path::escape,
    untyped::{
        ApiClient, Failure,
        discovery::{Resource, Resources},
    },
};
use piecework_explain::spelling::find_similar;
use piecework_jobs::suggestion::suggest;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::{
    document::Document,
    fields::{get_name, get_type, items},
    limits::{ESTABLISH_TIMEOUT, SERVICE_POLL_INTERVAL},
};

/// Returns whether `object` is a CustomResourceDefinition.
pub fn is_definition(object: &Value) -> bool {
    get_type(object) == ("apiextensions.k8s.io/v1", "CustomResourceDefinition")
}

/// Returns whether `object` can only be of a custom kind.
pub(crate) fn is_custom(object: &Value) -> bool {
    let (api_version, kind) = get_type(object);
    let group = api_version.split_once('/').unwrap_or_default().0;
    group.contains('.') && !kinds::served_kinds().any(|row| row.group == group && row.kind == kind)
}

/// Returns whether `definition` defines the kind of `object`, in any version.
pub(crate) fn defines(definition: &Value, object: &Value) -> bool {
    let ((api_version, kind), spec) = (get_type(object), &definition["spec"]);
    is_definition(definition)
        && spec["names"]["kind"] == kind
        && api_version.split_once('/').is_some_and(|(group, _)| spec["group"] == group)
}

/// Returns the last definition of the kind of `object`.
pub(crate) fn find<'a>(documents: &'a [Document], object: &Value) -> Option<&'a Value> {
    documents.iter().map(|document| &document.object).rfind(|other| defines(other, object))
}

/// Suggests a name for the unknown field at `path`, if `documents` define the kind of `object`.
pub(crate) fn suggest_field(documents: &[Document], object: &Value, path: &str) -> Option<String> {
    let version = get_type(object).0.split_once('/')?.1;
    let mut versions = items(&find(documents, object)?["spec"]["versions"]);
    let mut schema = &versions.find(|each| each["name"] == version)?["schema"]["openAPIV3Schema"];
    let mut segments = path.split('.');
    let name = segments.next_back()?;
    for segment in segments {
        schema = &schema["properties"][segment.split('[').next()?];
        schema = schema.get("items").unwrap_or(schema);
    }
    let known = schema["properties"].as_object()?.keys();
    find_similar(name, known.map(String::as_str)).map(str::to_owned)
}

/// Returns a resource for each served version, without aliases.
pub(crate) fn list_resources(definition: &Value) -> Vec<Resource> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let spec = &definition["spec"];
    let served = items(&spec["versions"]).filter(|version| version["served"] == true);
    Vec::from_iter(served.map(|version| Resource {
        group: text(&spec["group"]),
        version: text(&version["name"]),
        plural: text(&spec["names"]["plural"]),
        singular: text(&spec["names"]["singular"]),
        kind: text(&spec["names"]["kind"]),
        namespaced: spec["scope"] == "Namespaced",
        short_names: Vec::new(),
        categories: Vec::new(),
        verbs: vec!["create".into()],
    }))
}

/// Reads the definition called `name`, which is `PLURAL.GROUP`.
async fn fetch(client: &ApiClient, name: &str) -> Result<Value, Failure> {
    client.get(&format!("/apis/{GROUP}/v1/customresourcedefinitions/{}", escape(name))).await
}

/// If `stored` is a definition, waits until it is established and adds its kind to `resources`.
///
/// # Errors
///
/// Fails if its names are taken, it is being deleted, the wait times out or a request fails.
pub async fn register(
    client: &ApiClient,
    resources: &mut Resources,
    stored: &Value,
) -> Result<(), Failure> {
    if !is_definition(stored) {
        return Ok(());
    }
    let name = get_name(stored);
    let started = Instant::now();
    let mut latest = None;
    let problem = loop {
        let current = latest.as_ref().unwrap_or(stored);
        if !current["metadata"]["deletionTimestamp"].is_null() {
            break "it is being deleted; wait until it is gone".to_owned();
        } else if find_condition(current, "Established", "True").is_some() {
            resources.0.extend(list_resources(current));
            return Ok(());
        } else if let Some(conflict) = find_condition(current, "NamesAccepted", "False") {
            let message = conflict["message"].as_str().unwrap_or_default();
            break format!("{message}; change spec.names");
        } else if started.elapsed() >= ESTABLISH_TIMEOUT {
            let describe =
                suggest(client, client.default_namespace(), &["describe", &format!("crd/{name}")]);
            break format!("timed out; see `{describe}`");
        }
        sleep(SERVICE_POLL_INTERVAL).await;
        latest = Some(fetch(client, name).await?);
    };
    Err(Failure::usage(format!("CustomResourceDefinition {name} is not established: {problem}")))
}

fn find_condition<'a>(definition: &'a Value, type_: &str, status: &str) -> Option<&'a Value> {
    items(&definition["status"]["conditions"])
        .find(|condition| condition["type"] == type_ && condition["status"] == status)
}
