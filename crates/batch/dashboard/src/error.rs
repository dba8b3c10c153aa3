//! Error responses.

use axum::{
    Json,
    extract::rejection::JsonRejection,
    response::{IntoResponse, Response},
};
use http::StatusCode;
use piecework_client::untyped::Failure;
use serde::{Deserialize, Serialize};

/// Extracts a JSON body, whose rejection `?` converts to an [`ApiError`].
pub type JsonBody<T> = Result<Json<T>, JsonRejection>;

/// A failed request, serialized as the front end's `ErrorBody`.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS), ts(rename = "ErrorBody"))]
pub struct ApiError {
    #[serde(skip)]
    pub status: StatusCode,
    /// A Kubernetes status reason, or `Unreachable`.
    pub reason: String,
    pub message: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(test, ts(as = "Option<_>", optional))]
    pub causes: Vec<Cause>,
}

/// One problem in the input of a request.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
#[cfg_attr(test, derive(ts_rs::TS), ts(optional_fields))]
pub struct Cause {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// The line of the manifest, starting at 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub line: Option<usize>,
    pub message: String,
}

impl ApiError {
    /// Creates an error without causes.
    pub fn new(status: StatusCode, reason: &str, message: impl Into<String>) -> Self {
        Self { status, reason: reason.into(), message: message.into(), causes: vec![] }
    }

    /// Creates a 400 error.
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "BadRequest", message)
    }

    /// Creates a 403 error.
    pub fn forbidden(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, "Forbidden", message)
    }

    /// Creates a 404 error.
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "NotFound", message)
    }
}

impl From<Failure> for ApiError {
    fn from(failure: Failure) -> Self {
        let code = u16::try_from(failure.code()).ok().filter(|code| *code >= 400);
        let code = code.and_then(|code| StatusCode::from_u16(code).ok());
        match failure {
            // To the browser, 401 means that its own token is invalid.
            Failure::Status(_) if code == Some(StatusCode::UNAUTHORIZED) => Self::forbidden(
                "the server rejected your credentials; renew them and restart `piecework ui`",
            ),
            Failure::Status(status) => Self {
                causes: Vec::deserialize(&status["details"]["causes"]).unwrap_or_default(),
                ..Self::new(
                    code.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
                    status["reason"].as_str().unwrap_or("Unknown"),
                    status["message"].as_str().unwrap_or("the server gave no reason"),
                )
            },
            Failure::NotFound(message) => Self::new(StatusCode::NOT_FOUND, "NotFound", message),
            Failure::Usage(message) => Self::bad_request(message),
            Failure::Multiple(failures) => {
                let combined = failures.into_iter().map(Self::from).reduce(|mut all, next| {
                    all.message = format!("{}\n{}", all.message, next.message);
                    all.causes.extend(next.causes);
                    all
                });
                combined.unwrap_or_else(|| Self::bad_request("the request failed"))
            }
            Failure::Connection(_)
            | Failure::Incomplete(_)
            | Failure::ClosedPipe
            | Failure::ClosedTerminal => {
                Self::new(StatusCode::BAD_GATEWAY, "Unreachable", failure.to_string())
            }
        }
    }
}

impl From<kube::Error> for ApiError {
    fn from(error: kube::Error) -> Self {
        Failure::from(error).into()
    }
}

impl From<JsonRejection> for ApiError {
    fn from(rejection: JsonRejection) -> Self {
        Self::new(rejection.status(), "BadRequest", rejection.body_text())
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.status, Json(self)).into_response()
    }
}
