//! Resolves names, manifests and label selectors to objects for `delete`, `wait` and `describe`.

use piecework_api::selector::LabelSelector;
use piecework_client::untyped::{
    Failure, append_query, discovery::Resources, object::SelectedObject, watcher,
};
use piecework_manifests::apply::check_namespace;
use serde_json::Value;

use crate::{Context, options::Scope, target};

/// The command-line arguments that select objects.
#[derive(Debug, Default)]
pub struct Selection<'a> {
    /// Positional arguments, such as `job pi` or `job/pi`.
    pub targets: &'a [String],
    /// The objects of the manifests, which take the place of `targets`.
    pub objects: Option<&'a [Value]>,
    /// A label selector.
    pub selector: Option<&'a str>,
    /// Selects every object of the given types.
    pub all: bool,
    pub all_namespaces: bool,
}

/// Returns the `--namespace` value, or the namespace of the kubeconfig context.
pub fn resolve_namespace<'a>(context: &'a Context, scope: &'a Scope) -> &'a str {
    scope.namespace.as_deref().unwrap_or_else(|| context.client.default_namespace())
}

/// Resolves a selection. Explicitly named objects are not checked for existence.
///
/// # Errors
///
/// Fails if the arguments conflict, a manifest, selector or resource type is invalid, or listing
/// fails.
pub async fn select(
    context: &Context,
    resources: &Resources,
    scope: &Scope,
    selection: Selection<'_>,
) -> Result<Vec<SelectedObject>, Failure> {
    let namespace = resolve_namespace(context, scope);
    // An empty selector, such as from an unset shell variable, must not select everything.
    let selection = Selection {
        selector: selection.selector.filter(|selector| !selector.trim().is_empty()),
        ..selection
    };
    if let Some(objects) = selection.objects {
        let mut selected = Vec::new();
        let label_selector = LabelSelector::parse(selection.selector.unwrap_or_default())
            .map_err(|error| Failure::usage(format!("invalid label selector: {error}")))?;
        for object in objects {
            // Match the labels in the manifest, as kubectl does.
            if !label_selector.matches(
                piecework_json::Value::from(object["metadata"]["labels"].clone()).as_object(),
            ) {
                continue;
            }
            let resource = resources.find_for_object(object)?.clone();
            let manifest_namespace =
                object["metadata"]["namespace"].as_str().filter(|n| !n.is_empty());
            check_namespace(scope.namespace.as_deref(), manifest_namespace)?;
            let name = object["metadata"]["name"].as_str().unwrap_or_default().to_string();
            if name.is_empty() {
                return Err(Failure::usage(format!(
                    "cannot select a {} by generateName; specify the object's name",
                    resource.kind
                )));
            }
            let namespace = if resource.namespaced {
                manifest_namespace.unwrap_or(namespace).to_string()
            } else {
                String::new()
            };
            selected.push(SelectedObject { resource, namespace, name });
        }
        return Ok(selected);
    }
    let mut selected = Vec::new();
    for target in target::parse(selection.targets)? {
        for resource in resources.find_all(&target.kind)? {
            let in_namespace =
                if resource.namespaced { namespace.to_string() } else { String::new() };
            if !target.names.is_empty() {
                if selection.selector.is_some() || selection.all {
                    return Err(Failure::usage(
                        "names cannot be combined with --selector or --all",
                    ));
                }
                if selection.all_namespaces && resource.namespaced {
                    return Err(Failure::usage(
                        "a resource cannot be retrieved by name across all namespaces",
                    ));
                }
                let object = |name: &String| SelectedObject {
                    resource: resource.clone(),
                    namespace: in_namespace.clone(),
                    name: name.clone(),
                };
                selected.extend(target.names.iter().map(object));
                continue;
            }
            if selection.selector.is_none() && !selection.all {
                return Err(Failure::usage(format!(
                    "resource(s) were provided, but no name was specified: add a name after `{}`, \
                     or use --selector or --all",
                    target.kind
                )));
            }
            let collection = resource.collection_path(if selection.all_namespaces {
                None
            } else {
                Some(namespace)
            });
            let path = append_query(
                &collection,
                &[("labelSelector", selection.selector.unwrap_or_default())],
            );
            for object in watcher::list(&context.client, &path).await?.0 {
                let text = |field: &str| {
                    object["metadata"][field].as_str().unwrap_or_default().to_string()
                };
                selected.push(SelectedObject {
                    resource: resource.clone(),
                    namespace: text("namespace"),
                    name: text("name"),
                });
            }
        }
    }
    Ok(selected)
}
