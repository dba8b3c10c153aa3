//! Moves objects from removed API versions to the current ones.

use piecework_api::kinds::{by_kind, served_kinds};
use serde_json::{Value, json};

use super::objects::remove_field;

/// These changed their fields between versions. No Job needs them, so they are skipped instead.
const RESHAPED_KINDS: [&str; 5] =
    ["CertificateSigningRequest", "EndpointSlice", "Event", "HorizontalPodAutoscaler", "Ingress"];

/// Returns the version to which `object` can be converted, unless its own is served.
pub fn find_current_version(object: &Value) -> Option<String> {
    let version = object["apiVersion"].as_str()?;
    let kind = object["kind"].as_str()?;
    if by_kind(version, kind).is_some() || RESHAPED_KINDS.contains(&kind) {
        return None;
    }
    let group = version.split_once('/').unwrap_or_default().0;
    // A custom resource can have the name of a built-in kind, but its group has a dot.
    let row =
        served_kinds().find(|row| row.kind == kind && (row.group == group || !group.contains('.')));
    row.map(|row| row.api_version()).filter(|current| by_kind(current, kind).is_some())
}

/// Returns whether `object` is of the built-in `kind`, in any version.
pub fn is_built_in(object: &Value, kind: &str) -> bool {
    let version = object["apiVersion"].as_str().unwrap_or_default();
    object["kind"] == kind
        && (by_kind(version, kind).is_some() || find_current_version(object).is_some())
}

/// Converts `object` without changing its meaning, and describes the change.
pub(super) fn upgrade(object: &mut Value) -> Option<String> {
    let current = find_current_version(object)?;
    let mut change = format!("changed apiVersion {} to {current}", object["apiVersion"].as_str()?);
    let labels = object["spec"]["template"]["metadata"]["labels"].clone();
    if current == "apps/v1" && object["spec"]["selector"].is_null() && labels.is_object() {
        object["spec"]["selector"] = json!({"matchLabels": labels});
        change += ", and set the selector to the Pods' labels";
    }
    // An empty selector used to match no Pods, and now matches all.
    let matched_none = current == "policy/v1" && object["spec"]["selector"] == json!({});
    let obsolete = ["rollbackTo", "autoSelector"].into_iter();
    for field in obsolete.chain(matched_none.then_some("selector")) {
        if remove_field(object, &format!("/spec/{field}")).is_some() {
            change += &format!(", and dropped {field}");
        }
    }
    object["apiVersion"] = current.into();
    Some(change)
}
