//! Builds the AdmissionReview that a webhook receives.

use piecework_api::kinds::Kind;
use piecework_json::{Value, json};

use super::{Webhook, empty_structs};

/// What a request does, as webhook rules name it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Create,
    Update,
    Delete,
    Connect,
}

impl Operation {
    /// Returns the name in rules and reviews.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// An API group and one of its versions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupVersion {
    pub group: String,
    pub version: String,
}

impl From<&Kind> for GroupVersion {
    fn from(kind: &Kind) -> Self {
        GroupVersion { group: kind.group.to_string(), version: kind.version.to_string() }
    }
}

/// The attributes of a request under admission. Absent strings are empty.
#[derive(Debug, Clone, Copy)]
pub struct AdmissionRequest<'a> {
    pub operation: Operation,
    /// The resource in the URL.
    pub kind: &'a Kind,
    pub subresource: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
    pub dry_run: bool,
}

impl AdmissionRequest<'_> {
    /// Returns the group, version and kind of the body, if it is not an object of the resource.
    pub fn find_body_kind(&self) -> Option<(&'static str, &'static str, &'static str)> {
        self.kind.subresource(self.subresource)?.response_kind
    }

    /// Builds a review of the new and the old object, which are null or in the version `target`.
    pub fn build_review(
        &self,
        webhook: &Webhook,
        target: &GroupVersion,
        uid: &str,
        user_info: &Value,
        options: &Value,
        [object, old]: [&Value; 2],
    ) -> Value {
        let mut request = json!({
            "uid": uid,
            "operation": self.operation.as_str(),
            "userInfo": user_info,
            "object": empty_structs::add(object),
            "oldObject": empty_structs::add(old),
            "dryRun": self.dry_run,
            "options": options,
        });
        for (kind_field, resource_field, GroupVersion { group, version }) in [
            ("kind", "resource", target),
            ("requestKind", "requestResource", &GroupVersion::from(self.kind)),
        ] {
            request[resource_field] =
                json!({"group": group, "version": version, "resource": self.kind.plural});
            request[kind_field] = match self.find_body_kind() {
                Some((group, version, kind)) => {
                    json!({"group": group, "version": version, "kind": kind})
                }
                None => json!({"group": group, "version": version, "kind": self.kind.kind}),
            };
        }
        for (field, value) in [
            ("name", self.name),
            ("namespace", self.namespace),
            ("subResource", self.subresource),
            ("requestSubResource", self.subresource),
        ] {
            if !value.is_empty() {
                request[field] = Value::from(value);
            }
        }
        json!({"kind": "AdmissionReview", "apiVersion": webhook.review_version, "request": request})
    }
}
