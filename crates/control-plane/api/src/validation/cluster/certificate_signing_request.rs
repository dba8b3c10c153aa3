//! Validates `certificates.k8s.io/v1` CertificateSigningRequests.

use std::collections::BTreeSet;

use base64::{Engine, engine::general_purpose::STANDARD};
use piecework_json::Value;

use crate::{
    certificates::{LEGACY, MIN_EXPIRATION_SECONDS, Request},
    names,
    status::FieldError,
    validation::meta::fields::{find_duplicates, int, list, text},
};

/// Supported key usages, in the order shown in errors.
const USAGES: &[&str] = &[
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];
/// Conditions whose status must be `True` if they are present.
const DECISIONS: [&str; 3] = ["Approved", "Denied", "Failed"];

/// Validates a create or an update of the main resource.
pub fn validate(request: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let spec = &request["spec"];
    if let Err(detail) = Request::parse(&decode_string(&spec["request"]).unwrap_or_default()) {
        errors.push(FieldError::invalid(
            "spec.request",
            spec["request"].clone(),
            detail.to_string(),
        ));
    }
    let usages = list(spec, "usages");
    if usages.is_empty() {
        errors.push(FieldError::required("spec.usages", ""));
    }
    for (index, usage) in usages.iter().enumerate() {
        if !usage.as_str().is_some_and(|usage| USAGES.contains(&usage)) {
            errors.push(FieldError::not_supported(
                format!("spec.usages[{index}]"),
                usage.as_str().unwrap_or_default(),
                USAGES,
            ));
        }
    }
    for (index, usage) in find_duplicates(usages) {
        errors.push(FieldError::duplicate(format!("spec.usages[{index}]"), usage.clone()));
    }
    if text(spec, "signerName") != LEGACY {
        validate_signer_name(text(spec, "signerName"), errors);
    } else if old.is_none() {
        errors.push(FieldError::invalid(
            "spec.signerName",
            LEGACY,
            "the legacy signerName is not allowed via this API version",
        ));
    }
    if let Some(seconds) =
        int(spec, "expirationSeconds").filter(|seconds| *seconds < MIN_EXPIRATION_SECONDS)
    {
        let detail = format!(
            "may not specify a duration less than {MIN_EXPIRATION_SECONDS} seconds (10 minutes)"
        );
        errors.push(FieldError::invalid("spec.expirationSeconds", seconds, detail));
    }
    validate_conditions(request, errors);
}

/// Validates a signer name such as `example.com/signer`.
fn validate_signer_name(name: &str, errors: &mut Vec<FieldError>) {
    const PATH: &str = "spec.signerName";
    const MAX_LENGTH: usize = 571;
    if name.is_empty() {
        return errors.push(FieldError::required(PATH, ""));
    }
    if name.len() > MAX_LENGTH {
        return errors.push(FieldError::invalid(
            PATH,
            name,
            format!("must be no more than {MAX_LENGTH} characters"),
        ));
    }
    let Some((domain, path)) = name.split_once('/').filter(|(_, path)| !path.contains('/')) else {
        return errors.push(FieldError::invalid(
            PATH,
            name,
            "must be a fully qualified domain and path of the form 'example.com/signer-name'",
        ));
    };
    errors.extend(
        names::validate_dns_subdomain(domain)
            .into_iter()
            .map(|detail| FieldError::invalid(PATH, domain, detail)),
    );
    if !domain.contains('.') {
        errors.push(FieldError::invalid(
            PATH,
            name,
            "should be a domain with at least two segments separated by dots",
        ));
    }
    for part in path.split('.') {
        errors.extend(
            names::validate_dns_subdomain(part)
                .into_iter()
                .map(|detail| FieldError::invalid(PATH, path, detail)),
        );
    }
}

fn validate_conditions(request: &Value, errors: &mut Vec<FieldError>) {
    let list = list(&request["status"], "conditions");
    let mut seen = BTreeSet::new();
    for (index, condition) in list.iter().enumerate() {
        let path = format!("status.conditions[{index}]");
        let kind = text(condition, "type");
        let value = text(condition, "status");
        if kind.is_empty() {
            errors.push(FieldError::required(format!("{path}.type"), ""));
        }
        if value.is_empty() {
            errors.push(FieldError::required(format!("{path}.status"), ""));
        } else if DECISIONS.contains(&kind) && value != "True" {
            errors.push(FieldError::not_supported(format!("{path}.status"), value, &["True"]));
        } else if !["True", "False", "Unknown"].contains(&value) {
            errors.push(FieldError::not_supported(
                format!("{path}.status"),
                value,
                &["False", "True", "Unknown"],
            ));
        }
        if (kind == "Approved" && seen.contains(&"Denied"))
            || (kind == "Denied" && seen.contains(&"Approved"))
        {
            errors.push(FieldError::invalid(
                format!("{path}.type"),
                kind,
                "Approved and Denied conditions are mutually exclusive",
            ));
        }
        if !seen.insert(kind) {
            errors.push(FieldError::duplicate(format!("{path}.type"), kind));
        }
    }
}

/// Validates a write to `/approval`. Existing decisions cannot be removed.
pub fn validate_approval(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    validate_conditions(new, errors);
    for kind in DECISIONS {
        if find_condition(old, kind).is_some() && find_condition(new, kind).is_none() {
            errors.push(FieldError::forbidden(
                "status.conditions",
                format!("updates may not remove a condition of type {kind:?}"),
            ));
        }
    }
    if find_condition(new, "Failed").is_some() && find_condition(old, "Failed").is_none() {
        errors.push(FieldError::forbidden(
            "status.conditions",
            "updates may not add a condition of type \"Failed\"",
        ));
    }
}

/// Validates a write to `/status`. Decisions and an issued certificate cannot be changed.
pub fn validate_status(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    validate_conditions(new, errors);
    for kind in ["Approved", "Denied"] {
        match (find_condition(old, kind), find_condition(new, kind)) {
            (None, Some(_)) => {
                errors.push(FieldError::forbidden(
                    "status.conditions",
                    format!("updates may not add a condition of type {kind:?}"),
                ));
            }
            (Some(_), None) => {
                errors.push(FieldError::forbidden(
                    "status.conditions",
                    format!("updates may not remove a condition of type {kind:?}"),
                ));
            }
            _ => {}
        }
    }
    if find_condition(old, "Failed").is_some() && find_condition(new, "Failed").is_none() {
        errors.push(FieldError::forbidden(
            "status.conditions",
            "updates may not remove a condition of type \"Failed\"",
        ));
    }
    let certificate =
        |request: &Value| decode_string(&request["status"]["certificate"]).unwrap_or_default();
    let before = certificate(old);
    let after = certificate(new);
    if !before.is_empty() && before != after {
        errors.push(FieldError::forbidden(
            "status.certificate",
            "updates may not modify existing certificate content",
        ));
    } else if before != after && !after.is_empty() && !after.contains("-----BEGIN CERTIFICATE-----")
    {
        let detail = "must contain at least one CERTIFICATE PEM block";
        errors.push(FieldError::invalid("status.certificate", "<certificate data>", detail));
    }
}

fn find_condition<'a>(request: &'a Value, kind: &str) -> Option<&'a Value> {
    list(&request["status"], "conditions").iter().find(|condition| condition["type"] == kind)
}

/// Decodes a base64 field as a string. Returns `None` if it is absent or invalid.
fn decode_string(value: &Value) -> Option<String> {
    STANDARD.decode(value.as_str()?).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use piecework_json::json;

    use super::*;

    fn request(spec: Value) -> Value {
        let pem = STANDARD.encode(include_str!("../../certificates/request_from_openssl.pem"));
        let mut object = json!({
            "spec": {
                "request": pem,
                "signerName": "kubernetes.io/kubelet-serving",
                "usages": ["digital signature", "server auth"],
            },
        });
        object["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
        object
    }

    fn paths(errors: &[FieldError]) -> Vec<&str> {
        errors.iter().map(|error| error.path.as_str()).collect()
    }

    #[test]
    fn validates_spec() {
        let rows: [(Value, &[&str]); 10] = [
            (json!({}), &[]),
            (json!({"expirationSeconds": 600}), &[]),
            (json!({"expirationSeconds": 599}), &["spec.expirationSeconds"]),
            (json!({"usages": []}), &["spec.usages"]),
            (
                json!({"usages": ["client auth", "client auth", "x"]}),
                &["spec.usages[2]", "spec.usages[1]"],
            ),
            (json!({"signerName": LEGACY}), &["spec.signerName"]),
            (json!({"signerName": null}), &["spec.signerName"]),
            (json!({"signerName": "plain"}), &["spec.signerName"]),
            (json!({"request": null}), &["spec.request"]),
            (json!({"request": STANDARD.encode("x")}), &["spec.request"]),
        ];
        for (spec, expected) in rows {
            let mut errors = vec![];
            validate(&request(spec.clone()), None, &mut errors);
            assert_eq!(paths(&errors), expected, "{spec}");
        }
    }

    #[test]
    fn decisions_are_immutable() {
        let request_with = |kinds: &[&str], certificate: &str| {
            let conditions: Vec<Value> =
                kinds.iter().map(|kind| json!({"type": kind, "status": "True"})).collect();
            json!({
                "status": {"conditions": conditions, "certificate": STANDARD.encode(certificate)},
            })
        };
        let certificate = "-----BEGIN CERTIFICATE-----\n";
        // (old conditions, new conditions, old certificate, new certificate, approval errors,
        // status errors)
        let rows = [
            (vec![], vec!["Approved"], "", "", 0, 1),
            (vec!["Approved"], vec!["Approved"], "", certificate, 0, 0),
            (vec!["Approved"], vec![], "", "", 1, 1),
            (vec![], vec!["Approved", "Denied"], "", "", 1, 3),
            (vec!["Approved"], vec!["Approved", "Failed"], "", "", 1, 0),
            (vec!["Approved", "Failed"], vec!["Approved"], "", "", 1, 1),
            (vec!["Approved"], vec!["Approved"], certificate, "", 0, 1),
            (vec!["Approved"], vec!["Approved"], "", "x", 0, 1),
        ];
        for (before, after, old, new, approval, status) in rows {
            let old = request_with(&before, old);
            let new = request_with(&after, new);
            let mut by_approver = vec![];
            let mut by_signer = vec![];
            validate_approval(&new, &old, &mut by_approver);
            validate_status(&new, &old, &mut by_signer);
            assert_eq!(
                (by_approver.len(), by_signer.len()),
                (approval, status),
                "{before:?} -> {after:?}: {by_approver:?} {by_signer:?}"
            );
        }
    }
}
