//! Validates the `apiVersion`, `kind` and `metadata` of embedded resources.

use piecework_json::Value;

use super::{Schema, path::FieldPath, report::Report};
use crate::{decode, names, status::FieldError, validation::meta::metadata};

/// Checks all resources within a value, except for the whole object.
pub(super) fn check_resources(
    schema: &Schema,
    value: &Value,
    path: FieldPath<'_>,
    report: &mut Report,
) {
    if report.is_full() {
        return;
    }
    if schema.is_resource && value.is_object() && !path.is_empty() {
        report.nest(path, |report| report.extend(check_resource(value)));
    }
    schema.visit_children(value, None, path, &mut |child, value, _, path| {
        check_resources(child, value, path, report);
    });
}

fn check_resource(resource: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for field in ["apiVersion", "kind"] {
        let Some(text) = resource[field].as_str() else {
            errors.push(FieldError::required(field, ""));
            continue;
        };
        let detail = if text.is_empty() {
            Some("must not be empty".to_owned())
        } else if field == "kind" {
            let problems = names::validate_dns_1035_label(&text.to_lowercase()).join(",");
            (!problems.is_empty())
                .then(|| format!("may have mixed case, but should otherwise match: {problems}"))
        } else {
            (text.matches('/').count() > 1)
                .then(|| format!("unexpected GroupVersion string: {text}"))
        };
        errors.extend(detail.map(|detail| FieldError::invalid(field, text, detail)));
    }
    let Some(fields) = resource.get("metadata") else { return errors };
    // Defaults may have changed the metadata since it was decoded.
    if let Err(reason) = decode::decode_metadata(fields.clone(), false) {
        errors.push(FieldError::invalid("metadata", fields.clone(), reason));
    }
    for field in ["generateName", "name", "namespace"] {
        let Some(name) = fields[field].as_str() else { continue };
        let problems = match field {
            "namespace" => names::validate_dns_label(name),
            _ => names::validate_path_segment(name),
        };
        let path = format!("metadata.{field}");
        errors
            .extend(problems.into_iter().map(|problem| FieldError::invalid(&path, name, problem)));
    }
    if let Some(generation @ ..0) = fields["generation"].as_i64() {
        let detail = "must be greater than or equal to 0";
        errors.push(FieldError::invalid("metadata.generation", generation, detail));
    }
    metadata::validate_labels_and_annotations(fields, "metadata", &mut errors);
    metadata::validate_owner_references(fields, &mut errors);
    for name in fields["finalizers"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        let problems = names::validate_qualified_name(name).into_iter();
        errors.extend(
            problems.map(|detail| FieldError::invalid("metadata.finalizers", name, detail)),
        );
    }
    errors
}
