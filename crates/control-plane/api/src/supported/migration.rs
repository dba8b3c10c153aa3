//! Removes from stored objects the fields that a release accepted without effect, and that are now
//! rejected. Otherwise no Pod could be created from their templates.

use piecework_json::Value;

const POD_SPECS: [&str; 3] =
    ["/spec", "/spec/template/spec", "/spec/jobTemplate/spec/template/spec"];
const CONTAINER_LISTS: [&str; 3] = ["containers", "initContainers", "ephemeralContainers"];
const HANDLERS: [&str; 5] = [
    "/livenessProbe",
    "/readinessProbe",
    "/startupProbe",
    "/lifecycle/postStart",
    "/lifecycle/preStop",
];
/// The fields, each with its parent in a probe or hook.
const IGNORED_FIELDS: [(&str, &str); 2] = [("httpGet", "protocol"), ("grpc", "mode")];

/// Migrates an object of a built-in kind that was read from the store.
pub fn remove_ignored_fields(object: &mut Value) {
    for path in POD_SPECS {
        let Some(spec) = object.pointer_mut(path) else { continue };
        for list in CONTAINER_LISTS {
            let containers = spec.get_mut(list).and_then(Value::as_array_mut);
            containers.into_iter().flatten().for_each(migrate_container);
        }
    }
}

fn migrate_container(container: &mut Value) {
    for path in HANDLERS {
        let Some(handler) = container.pointer_mut(path) else { continue };
        for (parent, field) in IGNORED_FIELDS {
            if let Some(action) = handler.get_mut(parent).and_then(Value::as_object_mut) {
                action.remove(field);
            }
        }
    }
}
