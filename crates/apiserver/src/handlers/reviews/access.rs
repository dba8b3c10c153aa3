//! Whether somebody may do something (`selfsubjectaccessreviews`, `subjectaccessreviews`, `localsubjectaccessreviews`).
//!
//! In: a question about the caller, or about a user and groups. Out: allowed or not, and why. Never: an action.

use std::collections::BTreeMap;

use piecework_api::status::{FieldError, Status};
use piecework_json::{Value, json};

use crate::{
    authz::{self, Attributes, ResourceAttributes},
    error::{Failure, Outcome},
    handlers::Exchange,
    identity::Identity,
};

pub(super) async fn of_caller(exchange: &Exchange<'_>, review: &Value) -> Outcome<Value> {
    let mut errors = Vec::new();
    let asked = attributes(&review["spec"], &mut errors);
    nameless(review, "must be empty", &mut errors);
    answer(exchange, &exchange.request.caller, asked, "SelfSubjectAccessReview", errors).await
}

pub(super) async fn of_subject(exchange: &Exchange<'_>, kind: &str, namespace: Option<&str>, review: &Value) -> Outcome<Value> {
    let spec = &review["spec"];
    let list = |value: &Value| value.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect::<Vec<_>>();
    let extra: BTreeMap<String, Vec<String>> =
        spec["extra"].as_object().into_iter().flatten().map(|(key, values)| (key.to_string(), list(values))).collect();
    let subject = Identity {
        user: spec["user"].as_str().unwrap_or("").to_owned(),
        groups: list(&spec["groups"]),
        uid: spec["uid"].as_str().unwrap_or("").to_owned(),
        extra,
    };
    let mut errors = Vec::new();
    let asked = attributes(spec, &mut errors);
    if subject.user.is_empty() && subject.groups.is_empty() {
        errors.push(FieldError::invalid("spec.user", "", "at least one of user or group must be specified"));
    }
    nameless(review, if namespace.is_some() { "must be empty except for namespace" } else { "must be empty" }, &mut errors);
    if let Some(namespace) = namespace {
        let (resource, path) = (&spec["resourceAttributes"], &spec["nonResourceAttributes"]);
        let named = resource["namespace"].as_str().unwrap_or("");
        if resource.is_object() && named != namespace {
            errors.push(FieldError::invalid("spec.resourceAttributes.namespace", named, "must match metadata.namespace"));
        }
        if path.is_object() {
            errors.push(FieldError::invalid("spec.nonResourceAttributes", path.clone(), "disallowed on this kind of request"));
        }
    }
    answer(exchange, &subject, asked, kind, errors).await
}

/// A question is no object: it has no name and no labels.
fn nameless(review: &Value, why: &str, errors: &mut Vec<FieldError>) {
    const SERVERS: &[&str] = &["creationTimestamp", "deletionTimestamp", "managedFields", "namespace", "selfLink", "uid"];
    // Protobuf has no absent numbers.
    let empty = |value: &Value| [json!(null), json!(""), json!(0), json!(false), json!([]), json!({})].contains(value);
    let mut own = review["metadata"].as_object().into_iter().flatten();
    if own.any(|(field, value)| !SERVERS.contains(&field.as_str()) && !empty(value)) {
        errors.push(FieldError::invalid("metadata", review["metadata"].clone(), why));
    }
}

async fn answer(
    exchange: &Exchange<'_>,
    identity: &Identity,
    asked: Option<Attributes>,
    kind: &str,
    errors: Vec<FieldError>,
) -> Outcome<Value> {
    let Some(asked) = asked.filter(|_| errors.is_empty()) else { return Err(invalid(kind, errors)) };
    Ok(match authz::allowed(&exchange.state.authorizer, identity, &asked).await? {
        Some(reason) if reason.is_empty() => json!({"allowed": true}),
        Some(reason) => json!({"allowed": true, "reason": reason}),
        None => json!({"allowed": false}),
    })
}

fn attributes(spec: &Value, errors: &mut Vec<FieldError>) -> Option<Attributes> {
    let text = |value: &Value| value.as_str().unwrap_or("").to_owned();
    let (resource, path) = (&spec["resourceAttributes"], &spec["nonResourceAttributes"]);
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
        (false, true) => Some(Attributes::Path { verb: text(&path["verb"]), path: text(&path["path"]) }),
        (true, true) => {
            let why = "cannot be specified in combination with resourceAttributes";
            errors.push(FieldError::invalid("spec.nonResourceAttributes", path.clone(), why));
            None
        }
        (false, false) => {
            let why = "exactly one of nonResourceAttributes or resourceAttributes must be specified";
            errors.push(FieldError::invalid("spec.resourceAttributes", Value::Null, why));
            None
        }
    }
}

fn invalid(kind: &str, errors: Vec<FieldError>) -> Failure {
    Status::invalid_of("authorization.k8s.io", kind, "", errors).into()
}
