//! The error type of the client commands, formatted like kubectl's errors.

use std::{error::Error, io, iter::successors};

use piecework_api::{InvalidValue, jsonpath::JsonPathError};
use piecework_telemetry::format_error_chain;
use serde_json::Value;

/// A failed command.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The server returned an error `Status`.
    #[error("{}", message(.0))]
    Status(Value),
    /// A 404, reworded for users who do not know the API's resources.
    #[error("{0}")]
    NotFound(String),
    /// The server is unreachable or sent an invalid response.
    #[error("unable to connect to the server: {0}")]
    Connection(String),
    /// Invalid input or another client-side error.
    #[error("{0}")]
    Usage(String),
    /// Output that was asked for is missing.
    #[error("{0}")]
    Incomplete(String),
    /// Multiple failures, printed one per line.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    Multiple(Vec<Failure>),
    /// The reader of stdout closed the pipe.
    #[error("the output was closed")]
    ClosedPipe,
    /// The terminal hung up.
    #[error("the terminal was closed")]
    ClosedTerminal,
}

fn message(status: &Value) -> &str {
    status["message"].as_str().unwrap_or("the server gave no reason")
}

impl Failure {
    /// Creates a [`Failure::Usage`].
    pub fn usage(message: impl Into<String>) -> Self {
        Self::Usage(message.into())
    }

    /// Formats the failure as the last words of a command, with a label for each of its parts.
    pub fn to_message(&self) -> String {
        match self {
            Self::Multiple(all) => Vec::from_iter(all.iter().map(Self::to_message)).join("\n"),
            _ => super::format_error(self),
        }
    }

    pub(super) fn invalid_object(error: serde_json::Error) -> Self {
        Self::Usage(format!("the server sent an invalid object: {error}"))
    }

    /// Combines failures into one result.
    ///
    /// # Errors
    ///
    /// Fails unless `failures` is empty.
    pub fn combine(mut failures: Vec<Failure>) -> Result<(), Failure> {
        match failures.len() {
            0 => Ok(()),
            1 => Err(failures.remove(0)),
            _ => Err(Failure::Multiple(failures)),
        }
    }

    /// Returns whether a request has worked, but its output is missing or could not be delivered.
    pub fn is_incomplete(&self) -> bool {
        match self {
            Self::Multiple(all) => all.iter().all(Self::is_incomplete),
            _ => matches!(self, Self::Incomplete(_) | Self::ClosedPipe),
        }
    }

    /// Returns the HTTP code of a Status, or 0 for other failures.
    pub fn code(&self) -> u64 {
        match self {
            Self::Status(status) => status["code"].as_u64().unwrap_or(0),
            Self::NotFound(_) => 404,
            _ => 0,
        }
    }

    /// Returns `true` for connection errors, server errors, throttling and expired resource
    /// versions.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Failure::Connection(_)) || matches!(self.code(), 410 | 429 | 500..)
    }

    /// Returns `true` if a resource version or continue token is too old.
    pub fn is_expired(&self) -> bool {
        self.code() == 410 || self.has_reason("Expired") || self.has_reason("Gone")
    }

    /// Returns `true` for a 404 Status.
    pub fn is_not_found(&self) -> bool {
        self.code() == 404
    }

    /// Returns `true` for a Status with this reason, such as `AlreadyExists`.
    pub fn has_reason(&self, reason: &str) -> bool {
        matches!(self, Self::Status(status) if status["reason"] == reason)
    }

    /// Returns the causes of a Status as `field: message`.
    pub fn causes(&self) -> Vec<String> {
        let Self::Status(status) = self else { return vec![] };
        status["details"]["causes"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|cause| {
                match (
                    cause["field"].as_str().unwrap_or(""),
                    cause["message"].as_str().unwrap_or(""),
                ) {
                    ("", message) => message.to_string(),
                    (field, message) => format!("{field}: {message}"),
                }
            })
            .collect()
    }
}

impl From<InvalidValue> for Failure {
    fn from(error: InvalidValue) -> Self {
        Self::Usage(error.to_string())
    }
}

impl From<JsonPathError> for Failure {
    fn from(error: JsonPathError) -> Self {
        Self::Usage(error.to_string())
    }
}

/// Keeps an API error's Status, and treats all other errors as connection failures.
impl From<kube::Error> for Failure {
    fn from(error: kube::Error) -> Self {
        if let kube::Error::Api(status) = &error {
            return Self::Status(serde_json::to_value(status).unwrap_or_default());
        }
        Self::Connection(describe_request_error(&error))
    }
}

/// Says why a request got no response, or only a part, without naming the layers of the HTTP client.
pub fn describe_request_error(error: &(dyn Error + 'static)) -> String {
    let chain = || successors(Some(error), |&error| error.source());
    let is_wrapper = |error: &&(dyn Error + 'static)| {
        matches!(error.downcast_ref(), Some(kube::Error::Service(_) | kube::Error::HyperError(_)))
            || error.is::<hyper_util::client::legacy::Error>()
    };
    let text = format_error_chain(chain().find(|cause| !is_wrapper(cause)).unwrap_or(error));
    match chain().filter_map(|cause| cause.downcast_ref::<io::Error>()).last() {
        // This is how a killed server looks. The message of rustls is a link to its manual.
        Some(cause) if cause.kind() == io::ErrorKind::UnexpectedEof => {
            text.replace(&format_error_chain(cause), "the connection was closed")
        }
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn connection_errors_name_only_their_cause() {
        for (kind, cause, expected) in [
            (io::ErrorKind::ConnectionRefused, "refused", "refused"),
            (io::ErrorKind::UnexpectedEof, "see the manual", "the connection was closed"),
        ] {
            let inner = kube::Error::Service(io::Error::new(kind, cause).into());
            assert_eq!(
                Failure::from(kube::Error::Service(inner.into())).to_string(),
                format!("unable to connect to the server: {expected}")
            );
        }
    }

    #[test]
    fn a_broken_body_names_only_its_cause() {
        let inner = kube::Error::Service(io::Error::other("reset").into());
        let error = io::Error::other(kube::Error::Service(inner.into()));
        assert_eq!(describe_request_error(&error), "reset");
    }

    #[test]
    fn formats_messages() {
        let status = |value: Value| Failure::Status(value);
        for (failure, expected) in [
            (
                status(json!({
                    "reason": "NotFound",
                    "message": "jobs.batch \"pi\" not found",
                    "code": 404,
                })),
                "error: jobs.batch \"pi\" not found",
            ),
            (status(json!({})), "error: the server gave no reason"),
            (Failure::usage("x"), "error: x"),
            (
                Failure::Multiple(vec![Failure::usage("a"), Failure::usage("b")]),
                "error: a\nerror: b",
            ),
        ] {
            assert_eq!(failure.to_message(), expected);
        }
        let invalid = status(json!({
            "details": {
                "causes": [
                    {"field": "spec.parallelism", "message": "Invalid value: -1"},
                    {"message": "m"}
                ],
            },
        }));
        assert_eq!(invalid.causes(), ["spec.parallelism: Invalid value: -1", "m"]);
    }
}
