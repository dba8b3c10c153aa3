//! Validates a Pod's `resourceClaims` and its containers' references to them.

use std::collections::BTreeSet;

use piecework_json::Value;

use crate::{
    names,
    status::FieldError,
    validation::meta::fields::{check_format, list, text},
};

const SOURCES: [&str; 2] = ["resourceClaimName", "resourceClaimTemplateName"];

/// Validates the claims of the Pod spec at `path`.
pub fn validate(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let mut declared = BTreeSet::new();
    for (index, claim) in list(spec, "resourceClaims").iter().enumerate() {
        let name = text(claim, "name");
        let path = format!("{path}.resourceClaims[{index}]");
        if name.is_empty() {
            errors.push(FieldError::required(format!("{path}.name"), ""));
        } else if !declared.insert(name) {
            errors.push(FieldError::duplicate(format!("{path}.name"), name));
        }
        check_format(claim, &path, "name", names::validate_dns_label, errors);
        for source in SOURCES {
            check_format(claim, &path, source, names::validate_dns_subdomain, errors);
        }
        if SOURCES.iter().filter(|source| !text(claim, source).is_empty()).count() != 1 {
            let message = "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`";
            errors.push(FieldError::invalid(path, name, message));
        }
    }
    // The scheduler sees only the Pod's list, so such a container would run without its device.
    for field in ["containers", "initContainers"] {
        for (index, container) in list(spec, field).iter().enumerate() {
            for (position, claim) in list(&container["resources"], "claims").iter().enumerate() {
                if !declared.contains(text(claim, "name")) {
                    errors.push(FieldError::invalid(
                        format!("{path}.{field}[{index}].resources.claims[{position}]"),
                        text(claim, "name"),
                        "must be one of the names in pod.spec.resourceClaims",
                    ));
                }
            }
        }
    }
}
