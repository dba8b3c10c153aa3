//! `metav1.Status` and field errors: what bad input gets (spec/api.md 6.8).
//!
//! In: what went wrong, as values. Out: a finished Status with code, reason, message and details. Never: an HTTP type, a log line.

mod field_error;

pub(crate) use field_error::structure;
pub use field_error::{FieldError, FieldErrorKind};

use crate::kind::Kind;
use piecework_json::Value;
use serde::{Deserialize, Serialize};
use std::{borrow::Cow, collections::BTreeSet, fmt};

/// The most broken rules of one object that are told.
pub const MAXIMUM_REPORTED_ERRORS: usize = 1000;

/// Most bytes of one text from a request that a message repeats: a request may have a hundred thousand faults that all name it.
pub const MAXIMUM_SHOWN_BYTES: usize = 512;

/// A text from a request, for a message.
pub(crate) fn shortened(text: &str) -> Cow<'_, str> {
    if text.len() <= MAXIMUM_SHOWN_BYTES { text.into() } else { format!("{}...", crate::text::cut(text, MAXIMUM_SHOWN_BYTES)).into() }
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
    /// The HTTP status code. A plain 200 is left out of the body, as delete's Success answer has none.
    #[serde(default = "plain_ok", skip_serializing_if = "is_plain_ok")]
    pub code: u16,
}

fn plain_ok() -> u16 {
    200
}
fn is_plain_ok(code: &u16) -> bool {
    *code == plain_ok()
}

/// `details.kind` is the plural resource except for Invalid, where it is the Kind (spec/api.md 12, trap 8).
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

/// One cause among several.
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
    /// A cause that names no field.
    pub fn new(reason: impl Into<String>, message: impl Into<String>) -> Self {
        Cause { reason: reason.into(), message: message.into(), field: String::new() }
    }
}

/// Clients are told to come back after this many seconds when a resource version is ahead of the server (spec/api.md 6.3).
pub const TOO_LARGE_VERSION_RETRY_SECONDS: u32 = 1;

impl Status {
    /// 400: the request itself makes no sense.
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::failure(400, "BadRequest", message)
    }
    /// Any failure without details.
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
    /// A bare Success (bindings: 201).
    pub fn ok(code: u16) -> Self {
        Status { status: "Success".into(), ..Self::failure(code, "", "") }
    }
    /// What a completed DELETE answers; `details.uid` lets kubectl tell a re-created object from one that is not gone yet.
    pub fn success(kind: &Kind, name: &str, uid: &str) -> Self {
        Self::ok(plain_ok()).with_details(Details { uid: uid.into(), ..resource_details(kind, name) })
    }
    fn with_details(mut self, details: Details) -> Self {
        self.details = Some(details);
        self
    }
    /// 401.
    pub fn unauthorized() -> Self {
        Self::failure(401, "Unauthorized", "Unauthorized")
    }
    /// 403: `jobs.batch "pi" is forbidden: why`; without a name `jobs.batch is forbidden: why`.
    pub fn forbidden(kind: &Kind, name: &str, why: &str) -> Self {
        let message = match name {
            "" => format!("{} is forbidden: {why}", kind.qualified_resource()),
            name => format!("{} \"{name}\" is forbidden: {why}", kind.qualified_resource()),
        };
        Self::failure(403, "Forbidden", message).with_details(resource_details(kind, name))
    }
    /// 403 for a creation in a namespace that is being deleted; controllers give up quietly on its cause (spec/jobs.md 7.3).
    pub fn namespace_terminating(kind: &Kind, name: &str, namespace: &str) -> Self {
        let why = format!("unable to create new content in namespace {namespace} because it is being terminated");
        let cause = Cause {
            reason: "NamespaceTerminating".into(),
            message: format!("namespace {namespace} is being terminated"),
            field: "metadata.namespace".into(),
        };
        Self::forbidden(kind, name, &why).with_cause(cause)
    }
    /// 403 for a path that is no resource.
    pub fn forbidden_path(user: &str, verb: &str, path: &str) -> Self {
        Self::failure(403, "Forbidden", format!("forbidden: User \"{user}\" cannot {verb} path \"{path}\""))
            .with_details(Details::default())
    }
    /// 404.
    pub fn not_found(kind: &Kind, name: &str) -> Self {
        Self::failure(404, "NotFound", format!("{} \"{name}\" not found", kind.qualified_resource()))
            .with_details(resource_details(kind, name))
    }
    /// 405.
    pub fn method_not_allowed(verb: &str, kind: &Kind) -> Self {
        let message = format!("{verb} is not supported on resources of kind \"{}\"", kind.qualified_resource());
        Self::failure(405, "MethodNotAllowed", message).with_details(resource_details(kind, ""))
    }
    /// 406.
    pub fn not_acceptable(accepted: &[&str]) -> Self {
        Self::failure(406, "NotAcceptable", format!("only the following media types are accepted: {}", accepted.join(", ")))
    }
    /// 409 on create.
    pub fn already_exists(kind: &Kind, name: &str) -> Self {
        Self::failure(409, "AlreadyExists", format!("{} \"{name}\" already exists", kind.qualified_resource()))
            .with_details(resource_details(kind, name))
    }
    /// 409 when none of the names that were made up is free; another try may find one.
    pub fn no_free_name(kind: &Kind, name: &str) -> Self {
        let mut status = Self::already_exists(kind, name);
        status.message.push_str(", the server was not able to generate a unique name for the object");
        status.with_details(Details { retry_after_seconds: Some(1), ..resource_details(kind, name) })
    }
    /// 409 for a deletion of another object, or of another state, than the caller meant. Upstream names the Kind here, not the resource.
    pub fn not_as_expected(kind: &Kind, name: &str, why: &str) -> Self {
        let qualified = if kind.group.is_empty() { kind.kind.to_owned() } else { format!("{}.{}", kind.kind, kind.group) };
        Self::failure(409, "Conflict", format!("Operation cannot be fulfilled on {qualified} \"{name}\": {why}"))
            .with_details(Details { kind: kind.kind.into(), ..resource_details(kind, name) })
    }
    /// 409 on update or delete.
    pub fn conflict(kind: &Kind, name: &str, why: &str) -> Self {
        let message = format!("Operation cannot be fulfilled on {} \"{name}\": {why}", kind.qualified_resource());
        Self::failure(409, "Conflict", message).with_details(resource_details(kind, name))
    }
    /// 409 for a stale resourceVersion.
    pub fn object_modified(kind: &Kind, name: &str) -> Self {
        Self::conflict(kind, name, "the object has been modified; please apply your changes to the latest version and try again")
    }
    /// 410 for lists and watches from a compacted revision.
    pub fn expired(message: impl Into<String>) -> Self {
        Self::failure(410, "Expired", message)
    }
    /// 413.
    pub fn too_large(limit_bytes: usize) -> Self {
        Self::failure(413, "RequestEntityTooLarge", format!("Request entity too large: limit is {limit_bytes}"))
    }
    /// 415.
    pub fn unsupported_media_type(accepted: &[&str]) -> Self {
        let list = accepted.join(", ");
        Self::failure(
            415,
            "UnsupportedMediaType",
            format!("the body of the request was in an unknown format - accepted media types include: {list}"),
        )
    }
    /// 422 with one cause per error; the message shows one error bare, several as `[e1, e2]`.
    pub fn invalid(kind: &Kind, name: &str, errors: Vec<FieldError>) -> Self {
        Self::invalid_of(kind.group, kind.kind, name, errors)
    }
    /// 422 for an update without the version that it is of, where the kind demands one. Upstream names the resource here, and writes the
    /// version that is missing as `0x0` (spec/api.md 6.2).
    pub fn version_required(kind: &Kind, name: &str) -> Self {
        let missing = FieldError::new(FieldErrorKind::Invalid, "metadata.resourceVersion", None, "0x0: must be specified for an update");
        Self::invalid_of(kind.group, kind.plural, name, vec![missing])
    }
    /// 422 for query options and bodies that are no registered kind (`ListOptions`, `DeleteOptions`).
    pub fn invalid_options(kind_name: &str, errors: Vec<FieldError>) -> Self {
        const META_KINDS: &[&str] = &["ListOptions", "GetOptions", "DeleteOptions", "CreateOptions", "UpdateOptions", "PatchOptions"];
        Self::invalid_of(if META_KINDS.contains(&kind_name) { "meta.k8s.io" } else { "" }, kind_name, "", errors)
    }
    /// 422 for a kind that is not in the registry, and for options of a request to one object, by which upstream names them
    /// (`PodLogOptions`).
    pub fn invalid_of(group: &str, kind: &str, name: &str, errors: Vec<FieldError>) -> Self {
        let qualified = if group.is_empty() { kind.to_owned() } else { format!("{kind}.{group}") };
        let mut message = format!("{qualified} \"{name}\" is invalid");
        let mut texts: Vec<String> = errors.iter().map(ToString::to_string).collect();
        let mut told = BTreeSet::new();
        texts.retain(|text| told.insert(text.clone()));
        match texts.as_slice() {
            [] => {}
            [one] => message.push_str(&format!(": {one}")),
            several => message.push_str(&format!(": [{}]", several.join(", "))),
        }
        Self::failure(422, "Invalid", message).with_details(Details {
            name: name.into(),
            group: group.into(),
            kind: kind.into(),
            causes: errors.iter().map(FieldError::cause).collect(),
            ..Details::default()
        })
    }
    /// 422 for a JSON patch whose operation fails (missing path, failed `test`): spec/api.md 6.8.
    pub fn patch_rejected(detail: impl Into<String>) -> Self {
        Self::failure(422, "Invalid", "the server rejected our request due to an error in our request")
            .with_cause(Cause::new("UnexpectedServerResponse", detail))
    }
    /// 429. The HTTP layer repeats the seconds in `Retry-After`.
    pub fn too_many_requests(message: impl Into<String>, retry_after_seconds: u32) -> Self {
        Self::failure(429, "TooManyRequests", message)
            .with_details(Details { retry_after_seconds: Some(retry_after_seconds), ..Details::default() })
    }
    /// 500.
    pub fn internal(message: impl Into<String>) -> Self {
        let message = message.into();
        Self::failure(500, "InternalError", format!("Internal error occurred: {message}")).with_cause(Cause::new("", message))
    }
    /// 503.
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::failure(503, "ServiceUnavailable", message)
    }
    /// 504. With a cause (`Status::version_too_large_cause()`) the client is told when to come back.
    pub fn timeout(message: impl Into<String>, cause: Option<Cause>) -> Self {
        let retry_after_seconds = cause.as_ref().map(|_| TOO_LARGE_VERSION_RETRY_SECONDS);
        Self::failure(504, "Timeout", format!("Timeout: {}", message.into())).with_details(Details {
            causes: cause.into_iter().collect(),
            retry_after_seconds,
            ..Details::default()
        })
    }
    /// The cause of a 504 for a resourceVersion that is ahead of the server.
    pub fn version_too_large_cause() -> Cause {
        Cause::new("ResourceVersionTooLarge", "Too large resource version")
    }
    /// Adds one cause.
    pub fn with_cause(mut self, cause: Cause) -> Self {
        self.details.get_or_insert_with(Details::default).causes.push(cause);
        self
    }
    /// Whether a cause of that reason is listed.
    pub fn has_cause(&self, reason: &str) -> bool {
        self.details.as_ref().is_some_and(|d| d.causes.iter().any(|c| c.reason == reason))
    }
    /// Seconds for the `Retry-After` header, if the client should come back.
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
    Details { name: name.into(), group: kind.group.into(), kind: kind.plural.into(), ..Details::default() }
}

#[cfg(test)]
mod tests;
