//! Describes a container's environment in kubectl's format.
//!
//! References to ConfigMaps and Secrets are shown unresolved.

use piecework_api::quantity::Quantity;
use serde_json::Value;

use super::text::{Description, format_scalar, iter_list};

/// Writes `envFrom` and `env`. `pod` is the Pod's metadata, or `None` for a template.
pub fn describe_environment(container: &Value, pod: Option<&Value>, out: &mut Description) {
    let list = |field: &str| iter_list(&container[field]);
    let sources: Vec<String> = list("envFrom").map(format_source).collect();
    if !sources.is_empty() {
        out.write_section("Environment Variables from", sources);
    }
    let variables = list("env").map(|variable| {
        format!("{}:\t{}", format_scalar(&variable["name"]), format_value(variable, container, pod))
    });
    out.write_section("Environment", variables.collect());
}

/// Formats one `envFrom` entry.
fn format_source(source: &Value) -> String {
    let (kind, reference) = if source["secretRef"].is_object() {
        ("Secret", &source["secretRef"])
    } else {
        ("ConfigMap", &source["configMapRef"])
    };
    let prefix = match source["prefix"].as_str() {
        Some(prefix) if !prefix.is_empty() => format!(" with prefix '{prefix}'"),
        _ => String::new(),
    };
    format!(
        "{}\t{kind}{prefix}\tOptional: {}",
        format_scalar(&reference["name"]),
        reference["optional"] == true
    )
}

fn format_value(variable: &Value, container: &Value, pod: Option<&Value>) -> String {
    let source = &variable["valueFrom"];
    let field_ref = &source["fieldRef"];
    let resource_ref = &source["resourceFieldRef"];
    let key = |reference: &Value, origin: &str| {
        let key = format_scalar(&reference["key"]);
        let name = format_scalar(&reference["name"]);
        format!(
            "<set to the key '{key}' {origin} '{name}'>\tOptional: {}",
            reference["optional"] == true
        )
    };
    if let Some(path) = field_ref["fieldPath"].as_str() {
        // kubectl resolves only these two fields.
        let resolved = match path {
            "metadata.name" => pod.map(|metadata| format_scalar(&metadata["name"])),
            "metadata.namespace" => pod.map(|metadata| format_scalar(&metadata["namespace"])),
            _ => None,
        };
        format!(
            "{} ({}:{path})",
            resolved.unwrap_or_default(),
            field_ref["apiVersion"].as_str().unwrap_or("v1")
        )
    } else if let Some(name) = resource_ref["resource"].as_str() {
        format!(
            "{} ({name})",
            compute_resource_amount(container, name, &format_scalar(&resource_ref["divisor"]))
        )
    } else if source["secretKeyRef"].is_object() {
        key(&source["secretKeyRef"], "in secret")
    } else if source["configMapKeyRef"].is_object() {
        key(&source["configMapKeyRef"], "of config map")
    } else {
        format_scalar(&variable["value"]).replace('\n', "\\n")
    }
}

/// Returns a resource such as `limits.cpu` in units of `divisor`, rounded up. As in kubectl, the
/// value always comes from this container and defaults to 0.
fn compute_resource_amount(container: &Value, resource: &str, divisor: &str) -> i128 {
    let parse_nano = |text: &str| Quantity::parse(text).unwrap_or_default().nano;
    let (list, name) = resource.split_once('.').unwrap_or_default();
    // The default divisor, 0, means 1.
    let unit = if parse_nano(divisor) > 0 { parse_nano(divisor) } else { parse_nano("1") };
    (parse_nano(&format_scalar(&container["resources"][list][name])) + unit - 1) / unit
}
