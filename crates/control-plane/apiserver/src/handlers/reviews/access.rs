//! Serves `selfsubjectaccessreviews`, `subjectaccessreviews` and `localsubjectaccessreviews`.

use std::collections::BTreeMap;

use piecework_api::status::{FieldError, Status};
use piecework_json::{Value, json};

use crate::{
    authz::{self, Attributes, ResourceAttributes},
    error::{ApiError, ApiResult},
    handlers::Exchange,
    identity::Identity,
};

pub(super) async fn review_caller(exchange: &Exchange<'_>, review: &Value) -> ApiResult<Value> {
    let mut errors = Vec::new();
    let attributes = parse_attributes(&review["spec"], &mut errors);
    validate_empty_metadata(review, "must be empty", &mut errors);
    evaluate(exchange, &exchange.request.caller, attributes, "SelfSubjectAccessReview", errors)
        .await
}

pub(super) async fn review_subject(
    exchange: &Exchange<'_>,
    kind: &str,
    namespace: Option<&str>,
    review: &Value,
) -> ApiResult<Value> {
    let spec = &review["spec"];
    let to_strings = |value: &Value| {
        value
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    let extra: BTreeMap<String, Vec<String>> = spec["extra"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(key, values)| (key.to_string(), to_strings(values)))
        .collect();
    let subject = Identity {
        user: spec["user"].as_str().unwrap_or("").to_owned(),
        groups: to_strings(&spec["groups"]),
        uid: spec["uid"].as_str().unwrap_or("").to_owned(),
        extra,
    };
    let mut errors = Vec::new();
    let attributes = parse_attributes(spec, &mut errors);
    if subject.user.is_empty() && subject.groups.is_empty() {
        errors.push(FieldError::invalid(
            "spec.user",
            "",
            "at least one of user or group must be specified",
        ));
    }
    validate_empty_metadata(
        review,
        if namespace.is_some() { "must be empty except for namespace" } else { "must be empty" },
        &mut errors,
    );
    if let Some(namespace) = namespace {
        let resource = &spec["resourceAttributes"];
        let path = &spec["nonResourceAttributes"];
        let requested_namespace = resource["namespace"].as_str().unwrap_or("");
        if resource.is_object() && requested_namespace != namespace {
            errors.push(FieldError::invalid(
                "spec.resourceAttributes.namespace",
                requested_namespace,
                "must match metadata.namespace",
            ));
        }
        if path.is_object() {
            errors.push(FieldError::invalid(
                "spec.nonResourceAttributes",
                path.clone(),
                "disallowed on this kind of request",
            ));
        }
    }
    evaluate(exchange, &subject, attributes, kind, errors).await
}

/// Rejects metadata such as a name or labels, because reviews are not stored.
fn validate_empty_metadata(review: &Value, detail: &str, errors: &mut Vec<FieldError>) {
    const SERVER_FIELDS: &[&str] = &[
        "creationTimestamp",
        "deletionTimestamp",
        "managedFields",
        "namespace",
        "selfLink",
        "uid",
    ];
    // Protobuf clients send zero values for unset fields.
    let is_empty = |value: &Value| {
        [json!(null), json!(""), json!(0), json!(false), json!([]), json!({})].contains(value)
    };
    let mut fields = review["metadata"].as_object().into_iter().flatten();
    if fields.any(|(field, value)| !SERVER_FIELDS.contains(&field.as_str()) && !is_empty(value)) {
        errors.push(FieldError::invalid("metadata", review["metadata"].clone(), detail));
    }
}

async fn evaluate(
    exchange: &Exchange<'_>,
    identity: &Identity,
    attributes: Option<Attributes>,
    kind: &str,
    errors: Vec<FieldError>,
) -> ApiResult<Value> {
    let Some(attributes) = attributes.filter(|_| errors.is_empty()) else {
        return Err(invalid_review_error(kind, errors));
    };
    Ok(match authz::check_access(&exchange.state.authorizer, identity, &attributes).await? {
        Some(reason) if reason.is_empty() => json!({"allowed": true}),
        Some(reason) => json!({"allowed": true, "reason": reason}),
        None => json!({"allowed": false}),
    })
}

fn parse_attributes(spec: &Value, errors: &mut Vec<FieldError>) -> Option<Attributes> {
    let text = |value: &Value| value.as_str().unwrap_or("").to_owned();
    let resource = &spec["resourceAttributes"];
    let path = &spec["nonResourceAttributes"];
    match (resource.is_object(), path.is_object()) {
        (true, false) => Some(Attributes::Resource(ResourceAttributes {
            verb: text(&resource["verb"]),
            group: text(&resource["group"]),
            resource: text(&resource["resource"]),
            subresource: text(&resource["subresource"]),
            namespace: text(&resource["namespace"]),
            name: text(&resource["name"]),
            field_selector: text(&resource["fieldSelector"]["rawSelector"]),
        })),
        (false, true) => {
            Some(Attributes::Path { verb: text(&path["verb"]), path: text(&path["path"]) })
        }
        (true, true) => {
            let detail = "cannot be specified in combination with resourceAttributes";
            errors.push(FieldError::invalid("spec.nonResourceAttributes", path.clone(), detail));
            None
        }
        (false, false) => {
            let detail =
                "exactly one of nonResourceAttributes or resourceAttributes must be specified";
            errors.push(FieldError::invalid("spec.resourceAttributes", Value::Null, detail));
            None
        }
    }
}

fn invalid_review_error(kind: &str, errors: Vec<FieldError>) -> ApiError {
    Status::invalid_for_kind("authorization.k8s.io", kind, "", errors).into()
}
