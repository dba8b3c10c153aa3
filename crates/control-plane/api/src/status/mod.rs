//! API errors: `metav1.Status` and field errors (spec/api.md 6.8).

mod field_error;

use std::{borrow::Cow, collections::BTreeSet, fmt};

pub(crate) use field_error::format_struct;
pub use field_error::{FieldError, FieldErrorKind};
use piecework_json::Value;
use serde::{Deserialize, Serialize};

use crate::kind::Kind;

/// Maximum number of validation errors reported per object.
pub const MAX_REPORTED_ERRORS: usize = 1000;

/// Maximum length of request data echoed in a message, since many errors may repeat the same
/// string.
pub const MAX_ECHOED_BYTES: usize = 512;

/// Truncates request data for use in a message.
pub fn abbreviate(text: &str) -> Cow<'_, str> {
    if text.len() <= MAX_ECHOED_BYTES {
        text.into()
    } else {
        format!("{}...", crate::text::truncate(text, MAX_ECHOED_BYTES)).into()
    }
}

/// The body of every error and of some successes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    pub kind: String,
    pub api_version: String,
    #[serde(default)]
    pub metadata: Value,
    /// `Success` or `Failure`.
    pub status: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// Machine-readable; kubectl branches on it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<Details>,
    /// The HTTP status code. 200 is omitted from the body, as in upstream's delete response.
    #[serde(default = "plain_ok", skip_serializing_if = "is_plain_ok")]
    pub code: u16,
}

fn plain_ok() -> u16 {
    200
}
fn is_plain_ok(code: &u16) -> bool {
    *code == plain_ok()
}

/// Details of a Status. `kind` is the plural resource name, except for `Invalid`, where it is the
/// kind (spec/api.md 12, trap 8).
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Details {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub group: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub kind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub uid: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub causes: Vec<Cause>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_after_seconds: Option<u32>,
}

/// One cause of a failure.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cause {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub field: String,
}

impl Cause {
    /// Creates a cause without a field path.
    pub fn new(reason: impl Into<String>, message: impl Into<String>) -> Self {
        Cause { reason: reason.into(), message: message.into(), field: String::new() }
    }
}

/// Retry delay when a requested resource version is ahead of the server (spec/api.md 6.3).
pub const TOO_LARGE_VERSION_RETRY_SECONDS: u32 = 1;

impl Status {
    /// Creates a 400 for a malformed request.
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::failure(400, "BadRequest", message)
    }
    /// Creates a failure without details.
    pub fn failure(code: u16, reason: &str, message: impl Into<String>) -> Self {
        Status {
            kind: "Status".into(),
            api_version: "v1".into(),
            metadata: Value::Object(Default::default()),
            status: "Failure".into(),
            message: message.into(),
            reason: reason.into(),
            details: None,
            code,
        }
    }
    /// Creates a success without details, such as the 201 for a binding.
    pub fn ok(code: u16) -> Self {
        Status { status: "Success".into(), ..Self::failure(code, "", "") }
    }
    /// Creates the response to a completed DELETE. kubectl uses `details.uid` to distinguish a
    /// recreated object from the deleted one.
    pub fn success(kind: &Kind, name: &str, uid: &str) -> Self {
        Self::ok(plain_ok())
            .with_details(Details { uid: uid.into(), ..resource_details(kind, name) })
    }
    fn with_details(mut self, details: Details) -> Self {
        self.details = Some(details);
        self
    }
    /// Creates a 401 for missing or invalid credentials.
    pub fn unauthorized() -> Self {
        Self::failure(401, "Unauthorized", "Unauthorized")
    }
    /// Creates a 403 of the form `jobs.batch "pi" is forbidden: DETAIL`. An empty name is omitted.
    pub fn forbidden(kind: &Kind, name: &str, detail: &str) -> Self {
        let message = match name {
            "" => format!("{} is forbidden: {detail}", kind.qualified_resource()),
            name => format!("{} \"{name}\" is forbidden: {detail}", kind.qualified_resource()),
        };
        Self::failure(403, "Forbidden", message).with_details(resource_details(kind, name))
    }
    /// Returns the `detail` of a message that quotes [`Self::forbidden`], or else all of `message`.
    pub fn strip_forbidden_prefix(message: &str) -> &str {
        message.split_once("is forbidden: ").map_or(message, |(_, detail)| detail)
    }
    /// Creates a 403 for a create in a terminating namespace. Controllers recognize its cause and
    /// stop retrying (spec/jobs.md 7.3).
    pub fn namespace_terminating(kind: &Kind, name: &str, namespace: &str) -> Self {
        let detail = format!(
            "unable to create new content in namespace {namespace} because it is being terminated"
        );
        let cause = Cause {
            reason: "NamespaceTerminating".into(),
            message: format!("namespace {namespace} is being terminated"),
            field: "metadata.namespace".into(),
        };
        Self::forbidden(kind, name, &detail).with_cause(cause)
    }
    /// Creates a 403 for a non-resource path.
    pub fn forbidden_path(user: &str, verb: &str, path: &str) -> Self {
        Self::failure(
            403,
            "Forbidden",
            format!("forbidden: User \"{user}\" cannot {verb} path \"{path}\""),
        )
        .with_details(Details::default())
    }
    /// Creates a 404 for a missing object.
    pub fn not_found(kind: &Kind, name: &str) -> Self {
        Self::failure(
            404,
            "NotFound",
            format!("{} \"{name}\" not found", kind.qualified_resource()),
        )
        .with_details(resource_details(kind, name))
    }
    /// Creates a 405 for an unsupported verb.
    pub fn method_not_allowed(verb: &str, kind: &Kind) -> Self {
        let message = format!(
            "{verb} is not supported on resources of kind \"{}\"",
            kind.qualified_resource()
        );
        Self::failure(405, "MethodNotAllowed", message).with_details(resource_details(kind, ""))
    }
    /// Creates a 406 listing the available media types.
    pub fn not_acceptable(accepted: &[&str]) -> Self {
        Self::failure(
            406,
            "NotAcceptable",
            format!("only the following media types are accepted: {}", accepted.join(", ")),
        )
    }
    /// Creates a 409 for a name that is already in use.
    pub fn already_exists(kind: &Kind, name: &str) -> Self {
        Self::failure(
            409,
            "AlreadyExists",
            format!("{} \"{name}\" already exists", kind.qualified_resource()),
        )
        .with_details(resource_details(kind, name))
    }
    /// Creates a retryable 409 for when every generated name was taken.
    pub fn generated_name_conflict(kind: &Kind, name: &str) -> Self {
        let mut status = Self::already_exists(kind, name);
        status
            .message
            .push_str(", the server was not able to generate a unique name for the object");
        status
            .with_details(Details { retry_after_seconds: Some(1), ..resource_details(kind, name) })
    }
    /// Creates a 409 for a failed delete precondition. Upstream names the kind here instead of the
    /// resource.
    pub fn precondition_failed(kind: &Kind, name: &str, detail: &str) -> Self {
        let qualified = if kind.group.is_empty() {
            kind.kind.to_string()
        } else {
            format!("{}.{}", kind.kind, kind.group)
        };
        Self::failure(
            409,
            "Conflict",
            format!("Operation cannot be fulfilled on {qualified} \"{name}\": {detail}"),
        )
        .with_details(Details { kind: kind.kind.to_string(), ..resource_details(kind, name) })
    }
    /// Creates a 409 for a conflicting update or delete.
    pub fn conflict(kind: &Kind, name: &str, detail: &str) -> Self {
        let message = format!(
            "Operation cannot be fulfilled on {} \"{name}\": {detail}",
            kind.qualified_resource()
        );
        Self::failure(409, "Conflict", message).with_details(resource_details(kind, name))
    }
    /// Creates a 409 for a stale `resourceVersion`.
    pub fn object_modified(kind: &Kind, name: &str) -> Self {
        Self::conflict(
            kind,
            name,
            "the object has been modified; please apply your changes to the latest version and \
             try again",
        )
    }
    /// Creates a 410 for a list or watch at a compacted revision.
    pub fn expired(message: impl Into<String>) -> Self {
        Self::failure(410, "Expired", message)
    }
    /// Creates a 413 for an oversized request body.
    pub fn too_large(limit_bytes: usize) -> Self {
        Self::failure(
            413,
            "RequestEntityTooLarge",
            format!("Request entity too large: limit is {limit_bytes}"),
        )
    }
    /// Creates a 415 listing the accepted media types.
    pub fn unsupported_media_type(accepted: &[&str]) -> Self {
        let list = accepted.join(", ");
        Self::failure(
            415,
            "UnsupportedMediaType",
            format!(
                "the body of the request was in an unknown format - accepted media types include: \
                 {list}"
            ),
        )
    }
    /// Creates a 422 with one cause per error. Several errors are shown as `[e1, e2]`.
    pub fn invalid(kind: &Kind, name: &str, errors: Vec<FieldError>) -> Self {
        Self::invalid_for_kind(&kind.group, &kind.kind, name, errors)
    }
    /// Creates a 422 for an update that lacks a required `resourceVersion`. Upstream names the
    /// resource here and prints the missing version as `0x0` (spec/api.md 6.2).
    pub fn version_required(kind: &Kind, name: &str) -> Self {
        let missing = FieldError::new(
            FieldErrorKind::Invalid,
            "metadata.resourceVersion",
            None,
            "0: must be specified for an update",
        );
        Self::invalid_for_kind(&kind.group, &kind.plural, name, vec![missing])
    }
    /// Creates a 422 for request options such as `ListOptions` or `DeleteOptions`.
    pub fn invalid_options(kind_name: &str, errors: Vec<FieldError>) -> Self {
        const META_KINDS: &[&str] = &[
            "ListOptions",
            "GetOptions",
            "DeleteOptions",
            "CreateOptions",
            "UpdateOptions",
            "PatchOptions",
        ];
        Self::invalid_for_kind(
            if META_KINDS.contains(&kind_name) { "meta.k8s.io" } else { "" },
            kind_name,
            "",
            errors,
        )
    }
    /// Creates a 422 for an unregistered kind, including per-object options such as
    /// `PodLogOptions`.
    pub fn invalid_for_kind(group: &str, kind: &str, name: &str, errors: Vec<FieldError>) -> Self {
        let qualified = if group.is_empty() { kind.to_owned() } else { format!("{kind}.{group}") };
        let mut message = format!("{qualified} \"{name}\" is invalid");
        let mut messages: Vec<String> = errors.iter().map(ToString::to_string).collect();
        let mut seen = BTreeSet::new();
        messages.retain(|text| seen.insert(text.clone()));
        match messages.as_slice() {
            [] => {}
            [error] => message.push_str(&format!(": {error}")),
            several => message.push_str(&format!(": [{}]", several.join(", "))),
        }
        Self::failure(422, "Invalid", message).with_details(Details {
            name: name.into(),
            group: group.into(),
            kind: kind.into(),
            causes: errors.iter().map(FieldError::to_cause).collect(),
            ..Details::default()
        })
    }
    /// Creates a 422 for a failed JSON patch operation (spec/api.md 6.8).
    pub fn patch_rejected(detail: impl Into<String>) -> Self {
        Self::failure(
            422,
            "Invalid",
            "the server rejected our request due to an error in our request",
        )
        .with_cause(Cause::new("UnexpectedServerResponse", detail))
    }
    /// Creates a 429. The HTTP layer copies the delay to `Retry-After`.
    pub fn too_many_requests(message: impl Into<String>, retry_after_seconds: u32) -> Self {
        Self::failure(429, "TooManyRequests", message).with_details(Details {
            retry_after_seconds: Some(retry_after_seconds),
            ..Details::default()
        })
    }
    /// Creates a 500 for an internal error.
    pub fn internal(message: impl Into<String>) -> Self {
        let message = message.into();
        Self::failure(500, "InternalError", format!("Internal error occurred: {message}"))
            .with_cause(Cause::new("", message))
    }
    /// Creates a 503 for a temporarily unavailable service.
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::failure(503, "ServiceUnavailable", message)
    }
    /// Creates a 504. With a cause, such as [`Status::version_too_large_cause`], it includes a
    /// retry delay.
    pub fn timeout(message: impl Into<String>, cause: Option<Cause>) -> Self {
        let retry_after_seconds = cause.as_ref().map(|_| TOO_LARGE_VERSION_RETRY_SECONDS);
        Self::failure(504, "Timeout", format!("Timeout: {}", message.into())).with_details(
            Details {
                causes: cause.into_iter().collect(),
                retry_after_seconds,
                ..Details::default()
            },
        )
    }
    /// Returns the cause for a `resourceVersion` that is ahead of the server.
    pub fn version_too_large_cause() -> Cause {
        Cause::new("ResourceVersionTooLarge", "Too large resource version")
    }
    /// Adds one cause.
    pub fn with_cause(mut self, cause: Cause) -> Self {
        self.details.get_or_insert_with(Details::default).causes.push(cause);
        self
    }
    /// Returns true if a cause has the given reason.
    pub fn has_cause(&self, reason: &str) -> bool {
        self.details.as_ref().is_some_and(|d| d.causes.iter().any(|c| c.reason == reason))
    }
    /// Returns the delay for the `Retry-After` header, if the client should retry.
    pub fn retry_after_seconds(&self) -> Option<u32> {
        self.details.as_ref().and_then(|d| d.retry_after_seconds)
    }
}

impl fmt::Display for Status {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.message.as_str() {
            "" => write!(formatter, "{} {} {}", self.status, self.code, self.reason),
            message => formatter.write_str(message),
        }
    }
}

impl std::error::Error for Status {}

fn resource_details(kind: &Kind, name: &str) -> Details {
    Details {
        name: name.into(),
        group: kind.group.to_string(),
        kind: kind.plural.to_string(),
        ..Details::default()
    }
}

#[cfg(test)]
mod tests;
