//! Validates APIServices.

use piecework_json::Value;

use crate::{
    meta, names,
    status::FieldError,
    validation::meta::fields::{check_format, check_required, int, text},
};

/// Validates an APIService in upstream's order.
pub fn validate(object: &Value, errors: &mut Vec<FieldError>) {
    let spec = &object["spec"];
    let group = text(spec, "group");
    let version = text(spec, "version");
    let expected = format!("{version}.{group}");
    if meta::name(object) != expected {
        let detail = format!("must be `spec.version+\".\"+spec.group`: {expected:?}");
        errors.push(FieldError::invalid("metadata.name", meta::name(object), detail));
    }
    if group.is_empty() && version != "v1" {
        let detail = "only v1 may have an empty group and it better be legacy kube";
        errors.push(FieldError::required("spec.group", detail));
    }
    check_format(spec, "spec", "group", names::validate_dns_subdomain, errors);
    for detail in names::validate_dns_1035_label(version) {
        errors.push(FieldError::invalid("spec.version", version, detail));
    }
    for (field, max) in [("groupPriorityMinimum", 20_000), ("versionPriority", 1000)] {
        let priority = int(spec, field).unwrap_or(0);
        if !(1..=max).contains(&priority) {
            let detail = format!("must be positive and less than {max}");
            errors.push(FieldError::invalid(format!("spec.{field}"), priority, detail));
        }
    }
    validate_connection(spec, errors);
}

fn validate_connection(spec: &Value, errors: &mut Vec<FieldError>) {
    let bundle_bytes = text(spec, "caBundle").trim_end_matches('=').len() * 3 / 4;
    let reject_insecure = |detail: &str| {
        (spec["insecureSkipTLSVerify"] == true)
            .then(|| FieldError::invalid("spec.insecureSkipTLSVerify", true, detail))
    };
    let Some(service) = spec.get("service") else {
        if bundle_bytes > 0 {
            let detail = "local APIServices may not have a caBundle";
            errors.push(FieldError::invalid(
                "spec.caBundle",
                format!("{bundle_bytes} bytes"),
                detail,
            ));
        }
        errors.extend(reject_insecure("local APIServices may not have insecureSkipTLSVerify"));
        return;
    };
    check_required(service, "spec.service", &["namespace", "name"], errors);
    if let Some(port) = int(service, "port").filter(|port| !(1..=65_535).contains(port)) {
        let detail = "port is not valid: must be between 1 and 65535, inclusive";
        errors.push(FieldError::invalid("spec.service.port", port, detail));
    }
    if bundle_bytes > 0 {
        errors.extend(reject_insecure("may not be true if caBundle is present"));
    }
}
