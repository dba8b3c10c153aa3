//! The server-owned status of a definition, from its creation to its deletion.

use jiff::Timestamp;
use piecework_json::{Value, json};

use crate::{
    meta,
    status::FieldError,
    strategy::conditions,
    validation::meta::fields::{list, text},
};

/// Keeps a deleted definition until a controller has deleted its objects.
pub const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

pub(super) const NAMES_ACCEPTED: &str = "NamesAccepted";
pub(super) const ESTABLISHED: &str = "Established";
const APPROVAL_ANNOTATION: &str = "api-approved.kubernetes.io";

/// Returns true if the definition's resource is served. This never becomes false again.
pub fn is_established(crd: &Value) -> bool {
    conditions::find(crd, ESTABLISHED).is_some_and(|condition| condition["status"] == "True")
}

/// Adds the cleanup finalizer and the `Terminating` condition to a definition that is deleted.
pub fn mark_terminating(crd: &mut Value, now: Timestamp) {
    let mut finalizers = meta::finalizers(crd);
    if !finalizers.contains(&CLEANUP_FINALIZER) {
        finalizers.push(CLEANUP_FINALIZER);
    }
    crd["metadata"]["finalizers"] = json!(finalizers);
    let message =
        "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon";
    conditions::set(crd, "Terminating", (true, "InstanceDeletionPending", message), now);
}

pub(crate) fn prepare_create(crd: &mut Value, now: Timestamp) {
    crd["status"] = json!({"acceptedNames": {"plural": "", "kind": ""}});
    record_storage_version(crd);
    record_approval(crd, now);
}

/// Keeps the fields that decide what is served, so that a client cannot take another's names.
pub(crate) fn prepare_status_update(new: &mut Value, old: &Value) {
    conditions::keep(new, old, NAMES_ACCEPTED);
    conditions::keep(new, old, ESTABLISHED);
    if let Some(status) = new.get_mut("status").and_then(Value::as_object_mut) {
        status.insert("acceptedNames", old["status"]["acceptedNames"].clone());
    }
    record_storage_version(new);
}

/// Returns the names of the versions that are marked for storage. A valid definition has one.
pub(super) fn list_storage_versions(spec: &Value) -> impl Iterator<Item = &str> {
    let marked = list(spec, "versions").iter().filter(|version| version["storage"] == true);
    marked.map(|version| text(version, "name"))
}

/// Adds the storage version to `status.storedVersions`.
pub(crate) fn record_storage_version(crd: &mut Value) {
    let Some(version) = list_storage_versions(&crd["spec"]).next().map(Value::from) else { return };
    let mut stored = list(&crd["status"], "storedVersions").to_vec();
    if !stored.contains(&version)
        && let Some(status) = crd.get_mut("status").and_then(Value::as_object_mut)
    {
        stored.push(version);
        status.insert("storedVersions", Value::Array(stored));
    }
}

/// Returns the approval annotation, possibly empty, if the group belongs to the Kubernetes project.
fn read_approval(crd: &Value) -> Option<&str> {
    let group = format!(".{}", text(&crd["spec"], "group"));
    (group.ends_with(".k8s.io") || group.ends_with(".kubernetes.io"))
        .then(|| text(&crd["metadata"]["annotations"], APPROVAL_ANNOTATION))
}

pub(crate) fn record_approval(crd: &mut Value, now: Timestamp) {
    let Some(approval) = read_approval(crd) else { return };
    let (is_approved, reason, message) = if approval.starts_with("unapproved") {
        (false, "UnapprovedAnnotation", format!("not approved: {approval:?}"))
    } else {
        (true, "ApprovedAnnotation", format!("approved in {approval}"))
    };
    let state = (is_approved, reason, message.as_str());
    conditions::set(crd, "KubernetesAPIApprovalPolicyConformant", state, now);
}

pub(super) fn validate_approval(crd: &Value) -> Option<FieldError> {
    let approval = read_approval(crd)?;
    if approval.starts_with("unapproved")
        || url::Url::parse(approval).is_ok_and(|url| url.has_host())
    {
        return None;
    }
    let path = format!("metadata.annotations[{APPROVAL_ANNOTATION}]");
    let format_detail = |form: &str| {
        format!(
            "protected groups must have approval annotation {APPROVAL_ANNOTATION:?}{form}, see \
             https://github.com/kubernetes/enhancements/pull/1111"
        )
    };
    Some(if approval.is_empty() {
        FieldError::required(path, format_detail(""))
    } else {
        let form = " with either a URL or a reason starting with \"unapproved\"";
        FieldError::invalid(path, approval, format_detail(form))
    })
}
