//! Validates Ingresses and IngressClasses.

use std::net::IpAddr;

use piecework_json::Value;

use super::service::validate_port_number;
use crate::{
    names,
    status::FieldError,
    validation::meta::{
        fields::{
            check_format, check_one_of, check_required, int, invalid_without_value, is_present,
            list, text,
        },
        formats, metadata,
    },
};

/// Validates an Ingress.
pub fn validate(ingress: &Value, errors: &mut Vec<FieldError>) {
    let spec = &ingress["spec"];
    if is_present(spec, "defaultBackend") {
        validate_backend(&spec["defaultBackend"], "spec.defaultBackend", errors);
    } else if list(spec, "rules").is_empty() {
        errors.push(invalid_without_value("spec", "must have `defaultBackend` or `rules`"));
    }
    check_format(spec, "spec", "ingressClassName", names::validate_dns_subdomain, errors);
    for (index, rule) in list(spec, "rules").iter().enumerate() {
        let path = format!("spec.rules[{index}]");
        check_format(rule, &path, "host", validate_host, errors);
        let routes = list(&rule["http"], "paths");
        if is_present(rule, "http") && routes.is_empty() {
            errors.push(FieldError::required(format!("{path}.http.paths"), ""));
        }
        for (index, route) in routes.iter().enumerate() {
            validate_route(route, &format!("{path}.http.paths[{index}]"), errors);
        }
    }
    for (index, tls) in list(spec, "tls").iter().enumerate() {
        let path = format!("spec.tls[{index}]");
        check_format(tls, &path, "secretName", names::validate_dns_subdomain, errors);
    }
}

fn validate_host(host: &str) -> Vec<String> {
    if host.parse::<IpAddr>().is_ok() {
        return vec!["must be a DNS name".to_owned()];
    }
    names::validate_dns_subdomain(host.strip_prefix("*.").unwrap_or(host))
}

fn validate_route(route: &Value, path: &str, errors: &mut Vec<FieldError>) {
    check_required(route, path, &["pathType"], errors);
    check_one_of(route, path, "pathType", &["Exact", "ImplementationSpecific", "Prefix"], errors);
    let url_path = text(route, "path");
    let needs_path = matches!(text(route, "pathType"), "Exact" | "Prefix");
    if (needs_path || !url_path.is_empty()) && !url_path.starts_with('/') {
        errors.push(FieldError::invalid(format!("{path}.path"), url_path, "must start with '/'"));
    }
    validate_backend(&route["backend"], &format!("{path}.backend"), errors);
}

fn validate_backend(backend: &Value, path: &str, errors: &mut Vec<FieldError>) {
    match (is_present(backend, "service"), is_present(backend, "resource")) {
        (true, false) => validate_service(&backend["service"], &format!("{path}.service"), errors),
        (false, true) => check_required(
            &backend["resource"],
            &format!("{path}.resource"),
            &["kind", "name"],
            errors,
        ),
        _ => errors.push(invalid_without_value(path, "must have either `service` or `resource`")),
    }
}

fn validate_service(service: &Value, path: &str, errors: &mut Vec<FieldError>) {
    check_required(service, path, &["name"], errors);
    check_format(service, path, "name", names::validate_dns_label, errors);
    let (port, path) = (&service["port"], format!("{path}.port"));
    match (text(port, "name").is_empty(), int(port, "number").unwrap_or(0) == 0) {
        (false, true) => check_format(port, &path, "name", formats::validate_port_name, errors),
        (true, false) => validate_port_number(port, "number", &path, errors),
        _ => errors.push(invalid_without_value(path, "must have either `name` or `number`")),
    }
}

/// Validates an IngressClass.
pub fn validate_class(class: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let spec = &class["spec"];
    check_required(spec, "spec", &["controller"], errors);
    if let Some(old) = old {
        metadata::check_immutable(spec, &old["spec"], "spec", "controller", errors);
    }
    if is_present(spec, "parameters") {
        let parameters = &spec["parameters"];
        let path = "spec.parameters";
        check_required(parameters, path, &["kind", "name"], errors);
        check_one_of(parameters, path, "scope", &["Cluster", "Namespace"], errors);
        if parameters["scope"] == "Namespace" {
            check_required(parameters, path, &["namespace"], errors);
        }
    }
}
