//! The environment of a container, in kubectl's words. In: the container, and the metadata of its Pod if there is one. Out: lines. Never:
//! what ConfigMaps and Secrets hold.

use super::text::{Text, scalar};
use piecework_api::quantity::Quantity;
use serde_json::Value;

pub fn environment(container: &Value, pod: Option<&Value>, out: &mut Text) {
    let list = |field: &str| container[field].as_array().into_iter().flatten();
    let from: Vec<String> = list("envFrom").map(source).collect();
    if !from.is_empty() {
        out.below("Environment Variables from", from);
    }
    let variables = list("env").map(|variable| format!("{}:\t{}", scalar(&variable["name"]), value(variable, container, pod)));
    out.below("Environment", variables.collect());
}

/// One entry of `envFrom`.
fn source(source: &Value) -> String {
    let (kind, reference) =
        if source["secretRef"].is_object() { ("Secret", &source["secretRef"]) } else { ("ConfigMap", &source["configMapRef"]) };
    let prefix = match source["prefix"].as_str() {
        Some(prefix) if !prefix.is_empty() => format!(" with prefix '{prefix}'"),
        _ => String::new(),
    };
    format!("{}\t{kind}{prefix}\tOptional: {}", scalar(&reference["name"]), reference["optional"] == true)
}

fn value(variable: &Value, container: &Value, pod: Option<&Value>) -> String {
    let source = &variable["valueFrom"];
    let (field, resource) = (&source["fieldRef"], &source["resourceFieldRef"]);
    let key = |reference: &Value, place: &str| {
        let (key, name) = (scalar(&reference["key"]), scalar(&reference["name"]));
        format!("<set to the key '{key}' {place} '{name}'>\tOptional: {}", reference["optional"] == true)
    };
    if let Some(path) = field["fieldPath"].as_str() {
        // kubectl looks up these two only.
        let known = match path {
            "metadata.name" => pod.map(|metadata| scalar(&metadata["name"])),
            "metadata.namespace" => pod.map(|metadata| scalar(&metadata["namespace"])),
            _ => None,
        };
        format!("{} ({}:{path})", known.unwrap_or_default(), field["apiVersion"].as_str().unwrap_or("v1"))
    } else if let Some(name) = resource["resource"].as_str() {
        format!("{} ({name})", amount(container, name, &scalar(&resource["divisor"])))
    } else if source["secretKeyRef"].is_object() {
        key(&source["secretKeyRef"], "in secret")
    } else if source["configMapKeyRef"].is_object() {
        key(&source["configMapKeyRef"], "of config map")
    } else {
        scalar(&variable["value"]).replace('\n', "\\n")
    }
}

/// `limits.cpu` and the like in units of the divisor, rounded up. As with kubectl it is this container's, and 0 without one.
fn amount(container: &Value, resource: &str, divisor: &str) -> i128 {
    let nano = |text: &str| Quantity::parse(text).unwrap_or_default().nano;
    let (list, name) = resource.split_once('.').unwrap_or_default();
    // 0 is the default, and stands for 1.
    let unit = if nano(divisor) > 0 { nano(divisor) } else { nano("1") };
    (nano(&scalar(&container["resources"][list][name])) + unit - 1) / unit
}
