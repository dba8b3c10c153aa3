//! Validates StatefulSets.

use piecework_json::{Value, json};

use super::{validate_replicas, validate_selector, validate_template};
use crate::{
    meta, names,
    status::FieldError,
    validation::{
        meta::{
            counts,
            fields::{check_format, check_non_negative, check_one_of, list, text},
        },
        storage,
    },
};

const IMMUTABLE_FIELDS: [&str; 4] =
    ["selector", "serviceName", "podManagementPolicy", "volumeClaimTemplates"];

/// Validates a new or updated StatefulSet.
pub fn validate(new: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let spec = &new["spec"];
    let policy = text(spec, "podManagementPolicy");
    if !matches!(policy, "OrderedReady" | "Parallel") {
        let detail = "must be 'OrderedReady' or 'Parallel'";
        errors.push(FieldError::invalid("spec.podManagementPolicy", policy, detail));
    }
    validate_update_strategy(&spec["updateStrategy"], errors);
    for field in ["whenDeleted", "whenScaled"] {
        check_one_of(
            &spec["persistentVolumeClaimRetentionPolicy"],
            "spec.persistentVolumeClaimRetentionPolicy",
            field,
            &["Retain", "Delete"],
            errors,
        );
    }
    validate_replicas(spec, errors);
    check_non_negative(&spec["ordinals"], "spec.ordinals", "start", errors);
    validate_selector(spec, errors);
    validate_template(&build_effective_template(spec), errors);
    if let Some(old) = old {
        for field in IMMUTABLE_FIELDS.into_iter().filter(|&field| spec[field] != old["spec"][field])
        {
            let detail = format!("`{field}` is immutable; delete and recreate the StatefulSet");
            errors.push(FieldError::forbidden("spec", detail));
        }
    } else {
        check_format(spec, "spec", "serviceName", names::validate_dns_label, errors);
        validate_claim_templates(spec, errors);
    }
}

fn validate_update_strategy(strategy: &Value, errors: &mut Vec<FieldError>) {
    let rolling_update = &strategy["rollingUpdate"];
    let path = "spec.updateStrategy.rollingUpdate";
    match text(strategy, "type") {
        "RollingUpdate" => {
            check_non_negative(rolling_update, path, "partition", errors);
            let limit = &rolling_update["maxUnavailable"];
            let path = format!("{path}.maxUnavailable");
            counts::validate_share(limit, &path, errors);
            if counts::is_zero(limit) {
                errors.push(FieldError::invalid(path, limit.clone(), "must be positive"));
            }
        }
        "OnDelete" if rolling_update.is_null() => {}
        "OnDelete" => {
            let detail = "must be unset when `type` is 'OnDelete'";
            errors.push(FieldError::invalid(path, rolling_update.clone(), detail));
        }
        other => {
            let detail = "`type` must be 'RollingUpdate' or 'OnDelete'";
            errors.push(FieldError::invalid("spec.updateStrategy", other, detail));
        }
    }
}

fn validate_claim_templates(spec: &Value, errors: &mut Vec<FieldError>) {
    for (index, claim) in list(spec, "volumeClaimTemplates").iter().enumerate() {
        let name = meta::name(claim);
        let mut claim_errors = Vec::new();
        // The name becomes a volume name.
        for detail in names::validate_dns_label(name) {
            claim_errors.push(FieldError::invalid("metadata.name", name, detail));
        }
        storage::validate_claim(claim, None, &mut claim_errors);
        errors.extend(claim_errors.into_iter().map(|error| FieldError {
            path: format!("spec.volumeClaimTemplates[{index}].{}", error.path),
            ..error
        }));
    }
}

/// Returns the Pod template with a volume for each claim template, and without the fields that the
/// controller overwrites. Existing volumes keep their indexes.
fn build_effective_template(spec: &Value) -> Value {
    let mut template = spec["template"].clone();
    let mut volumes = list(&template["spec"], "volumes").to_vec();
    let claims = list(spec, "volumeClaimTemplates").iter().map(meta::name);
    for name in claims.filter(|name| names::validate_dns_label(name).is_empty()) {
        let volume = json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
        match volumes.iter_mut().find(|existing| existing["name"] == name) {
            Some(existing) => *existing = volume,
            None => volumes.push(volume),
        }
    }
    if let Some(pod) = template.get_mut("spec").and_then(Value::as_object_mut) {
        pod.insert("volumes", Value::Array(volumes));
        pod.remove("hostname");
        pod.remove("subdomain");
    }
    template
}
