//! Defaults of CustomResourceDefinitions and APIServices.

use piecework_json::{Value, json};

use super::{items_mut, set_default, set_default_string};
use crate::webhook::ClientConfig;

pub(crate) fn apply_to_definition(crd: &mut Value) {
    let Some(spec) = crd.get_mut("spec") else { return };
    if let Some(names) = spec.get_mut("names")
        && let Some(kind) = names["kind"].as_str().filter(|kind| !kind.is_empty())
    {
        let singular = kind.to_lowercase();
        let list_kind = format!("{kind}List");
        set_default_string(names, "singular", &singular);
        set_default_string(names, "listKind", &list_kind);
    }
    for version in items_mut(spec, "versions") {
        set_default(version, "served", false);
        set_default(version, "storage", false);
    }
    set_default(spec, "conversion", json!({"strategy": "None"}));
    if let Some(conversion) = spec.get_mut("conversion").and_then(Value::as_object_mut) {
        conversion.retain(|_, value| *value != json!({}));
    }
    if let Some(config) = spec.pointer_mut("/conversion/webhook/clientConfig") {
        ClientConfig::apply_defaults(config);
    }
}

pub(crate) fn apply_to_api_service(object: &mut Value) {
    if let Some(service) = object.pointer_mut("/spec/service") {
        set_default(service, "port", 443);
    }
}
