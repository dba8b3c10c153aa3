//! The admission and conversion webhooks that a manifest brings with it.

use piecework_api::messages::{WebhookRejection, rejection};
use piecework_client::untyped::Failure;
use piecework_explain::Blocker;
use serde_json::Value;

use crate::{
    definitions::is_definition,
    document::Document,
    fields::{get_namespace, get_type, items},
};

/// Returns whether `object` is a mutating or validating webhook configuration.
pub fn is_configuration(object: &Value) -> bool {
    let (version, kind) = get_type(object);
    version.starts_with("admissionregistration.k8s.io/") && kind.ends_with("WebhookConfiguration")
}

/// Returns whether a server that stores `object` may call a webhook because of it.
pub fn adds_webhook(object: &Value) -> bool {
    is_configuration(object)
        || (is_definition(object) && !object["spec"]["conversion"]["webhook"].is_null())
}

/// Returns whether a request failed because a webhook gave no valid answer.
pub fn is_call_failure(failure: &Failure) -> bool {
    let message = failure.to_string();
    matches!(WebhookRejection::parse(&message), Some(WebhookRejection::CallFailed { .. }))
}

/// Returns whether a request failed because of a conversion webhook.
pub fn is_conversion_failure(failure: &Failure) -> bool {
    failure.code() == 500 && rejection::is_conversion_failure(&failure.to_string())
}

/// Finds a webhook of a stored configuration that every Job or Pod must pass, and whose Service is
/// not among `documents`. `namespace` is that of the documents which specify none.
pub fn find_missing_service(
    configuration: &Value,
    documents: &[Document],
    namespace: &str,
) -> Option<Blocker> {
    let has = |list: &Value, wanted: &str| items(list).any(|item| item == wanted || item == "*");
    items(&configuration["webhooks"]).enumerate().find_map(|(index, webhook)| {
        let service = &webhook["clientConfig"]["service"];
        let name = service["name"].as_str()?;
        let is_defined = documents.iter().any(|other| {
            (other.kind(), other.name()) == ("Service", name)
                && service["namespace"] == get_namespace(&other.object, namespace)
        });
        let is_selective = !webhook["matchConditions"].is_null()
            || ["namespaceSelector", "objectSelector"]
                .iter()
                .any(|field| webhook[field].as_object().is_some_and(|terms| !terms.is_empty()));
        let intercepts_work = items(&webhook["rules"]).any(|rule| {
            let names =
                |group, plural| has(&rule["apiGroups"], group) && has(&rule["resources"], plural);
            has(&rule["operations"], "CREATE") && (names("batch", "jobs") || names("", "pods"))
        });
        let field = format!("webhooks[{index}].clientConfig.service");
        (intercepts_work && !is_selective && !is_defined && webhook["failurePolicy"] == "Fail")
            .then(|| Blocker::from_missing_object("Service", name, &field))
    })
}
