//! Patch requests and predicates for classifying API errors.
//!
//! All three patch types are implemented here, because kube's JSON patch needs a feature that this
//! workspace disables. Callers handle retries.

use http::{Method, Request, header};
use kube::{Error, Resource};
use piecework_codec::Codec;
use serde::Serialize;
use serde_json::Value;

use crate::{Api, path::escape};

/// The body of a PATCH request.
#[derive(Debug, Clone, PartialEq)]
pub enum Patch<D = Value> {
    /// JSON merge patch, RFC 7396: null removes, lists are replaced.
    Merge(D),
    /// JSON patch, RFC 6902: a list of operations; `test` makes it conditional.
    Json(D),
    /// Strategic merge patch: lists merge by their patch keys.
    Strategic(D),
}

impl<D> Patch<D> {
    fn parts(&self) -> (&'static str, &D) {
        match self {
            Patch::Merge(document) => ("application/merge-patch+json", document),
            Patch::Json(document) => ("application/json-patch+json", document),
            Patch::Strategic(document) => ("application/strategic-merge-patch+json", document),
        }
    }
}

/// Patches an object and returns the stored result.
///
/// # Errors
///
/// Fails if the object is missing, the patch is rejected or the request fails.
pub async fn patch<K>(
    api: &Api<K>,
    name: &str,
    field_manager: &str,
    patch: &Patch,
) -> Result<K, Error>
where
    K: Resource + Codec + Clone,
{
    K::from_json(&send(api, name, None, field_manager, patch).await?).map_err(Error::SerdeError)
}

/// Patches the status subresource and returns the stored object.
///
/// # Errors
///
/// Fails if the object is missing, the patch is rejected or the request fails.
pub async fn patch_status<K>(
    api: &Api<K>,
    name: &str,
    field_manager: &str,
    patch: &Patch,
) -> Result<K, Error>
where
    K: Resource + Codec + Clone,
{
    K::from_json(&send(api, name, Some("status"), field_manager, patch).await?)
        .map_err(Error::SerdeError)
}

fn encode_body(document: &impl Serialize) -> Result<Vec<u8>, Error> {
    // Large enough for most patches.
    let mut body = Vec::with_capacity(1024);
    serde_json::to_writer(&mut body, document).map_err(Error::SerdeError)?;
    Ok(body)
}

/// Sends a patch and returns the response body.
pub(crate) async fn send<K>(
    api: &Api<K>,
    name: &str,
    subresource: Option<&str>,
    field_manager: &str,
    patch: &Patch<impl Serialize>,
) -> Result<String, Error>
where
    K: Resource + Clone,
{
    let (content_type, document) = patch.parts();
    let request = Request::builder()
        .method(Method::PATCH)
        .uri(build_uri(api.resource_url(), name, subresource, field_manager))
        .header(header::ACCEPT, "application/json")
        .header(header::CONTENT_TYPE, content_type)
        .body(encode_body(document)?)
        .map_err(Error::HttpError)?;
    api.raw.send(request).await
}

fn build_uri(
    collection: &str,
    name: &str,
    subresource: Option<&str>,
    field_manager: &str,
) -> String {
    let mut target = format!("{collection}/{}", escape(name));
    if let Some(subresource) = subresource {
        target.push('/');
        target.push_str(subresource);
    }
    if !field_manager.is_empty() {
        target.push_str("?fieldManager=");
        target.push_str(&escape(field_manager));
    }
    target
}

/// Returns `true` if the object or its namespace does not exist.
pub fn is_not_found(error: &Error) -> bool {
    matches!(error, Error::Api(status) if status.is_not_found())
}

/// Returns `true` for an optimistic concurrency conflict, but not for `AlreadyExists`.
pub fn is_conflict(error: &Error) -> bool {
    matches!(error, Error::Api(status) if status.is_conflict() && !status.is_already_exists())
}

/// Returns `true` if a create failed because the name is taken.
pub fn is_already_exists(error: &Error) -> bool {
    matches!(error, Error::Api(status) if status.is_already_exists())
}

/// Returns `true` for connection errors, throttling and server errors, which are worth retrying.
pub fn is_transient(error: &Error) -> bool {
    match error {
        Error::Api(status) => status.code == 429 || status.code >= 500,
        Error::HyperError(_) | Error::Service(_) | Error::ReadEvents(_) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use kube::core::Status;
    use serde_json::json;

    use super::*;
    use crate::{fake_server::FakeServer, untyped::Failure};

    fn api_error(code: u16, reason: &str) -> Error {
        Error::Api(Status::failure("m", reason).with_code(code).boxed())
    }

    #[test]
    fn classifies_errors() {
        // (error, not found, conflict, already exists, expired, transient)
        let rows = [
            (api_error(404, "NotFound"), true, false, false, false, false),
            (api_error(409, "Conflict"), false, true, false, false, false),
            (api_error(409, "AlreadyExists"), false, false, true, false, false),
            (api_error(410, "Expired"), false, false, false, true, false),
            (api_error(410, ""), false, false, false, true, false),
            (api_error(429, "TooManyRequests"), false, false, false, false, true),
            (api_error(500, "InternalError"), false, false, false, false, true),
            (api_error(422, "Invalid"), false, false, false, false, false),
            (Error::Service("connection lost".into()), false, false, false, false, true),
        ];
        for (error, not_found, conflict, exists, expired, transient) in rows {
            assert_eq!(is_not_found(&error), not_found, "{error}");
            assert_eq!(is_conflict(&error), conflict, "{error}");
            assert_eq!(is_already_exists(&error), exists, "{error}");
            assert_eq!(is_transient(&error), transient, "{error}");
            let failure = Failure::from(error);
            assert_eq!(failure.is_expired(), expired, "{failure}");
        }
    }

    #[test]
    fn escapes_uri_components() {
        assert_eq!(build_uri("/api/v1/nodes", "n1", None, ""), "/api/v1/nodes/n1");
        assert_eq!(
            build_uri("/api/v1/pods", "a/../b?", Some("status"), "me & you"),
            "/api/v1/pods/a%2F..%2Fb%3F/status?fieldManager=me%20%26%20you"
        );
    }

    #[tokio::test]
    async fn sends_content_type_of_each_patch_type() {
        // (patch, status?, content type, path)
        let rows = [
            (
                Patch::Merge(json!({"metadata": {"labels": {"a": null}}})),
                false,
                "application/merge-patch+json",
                "/api/v1/namespaces/ns/pods/p",
            ),
            (
                Patch::Json(json!([{"op": "remove", "path": "/metadata/finalizers"}])),
                false,
                "application/json-patch+json",
                "/api/v1/namespaces/ns/pods/p",
            ),
            (
                Patch::Strategic(json!({"status": {"phase": "Running"}})),
                true,
                "application/strategic-merge-patch+json",
                "/api/v1/namespaces/ns/pods/p/status",
            ),
        ];
        for (document, status, content_type, path) in rows {
            let server = FakeServer::default();
            let api: Api<Pod> = Api::namespaced(server.client(), "ns");
            let result = if status {
                patch_status(&api, "p", "tester", &document).await
            } else {
                patch(&api, "p", "tester", &document).await
            };
            // The Pod does not exist. Only the request matters here.
            assert!(is_not_found(&result.unwrap_err()));
            let requests = server.requests();
            assert_eq!(requests.len(), 1);
            assert_eq!(requests[0].method, Method::PATCH);
            assert_eq!(requests[0].path, path);
            assert_eq!(requests[0].query, "fieldManager=tester");
            assert_eq!(requests[0].content_type, content_type);
            assert_eq!(&requests[0].body, document.parts().1);
        }
    }
}
