//! Writes that decode only the metadata of the response.
//!
//! Decoding a full Pod costs a controller about as much as the rest of the request. The requests
//! are equivalent to kube's, and server errors are returned unchanged.

use std::{fmt::Debug, marker::PhantomData};

use http::{HeaderValue, Method, Request, header};
use kube::{Error, Resource, api::DeleteParams};
use piecework_codec::Codec;
use piecework_json::iter_raw_fields;
use serde::{Deserialize, Serialize};

use crate::{
    Api,
    patch::{Patch, is_conflict, is_not_found, send},
    path::escape,
};

/// An `Accept` value that prefers a metadata-only response.
const ACCEPT_METADATA: &str =
    "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json";

#[derive(Debug, Deserialize)]
struct MetadataEnvelope {
    metadata: StoredVersion,
}

/// The identity and resource version of a stored object.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StoredVersion {
    pub name: Option<String>,
    pub namespace: Option<String>,
    pub resource_version: Option<String>,
}

impl StoredVersion {
    /// Parses a JSON object, stopping after its metadata.
    pub fn from_json(object: &str) -> serde_json::Result<Self> {
        match iter_raw_fields(object).find(|(name, _)| *name == "metadata") {
            Some((_, metadata)) => serde_json::from_str(metadata),
            None => serde_json::from_str(object).map(|stored: MetadataEnvelope| stored.metadata),
        }
    }
}

/// An object serialized as a request body.
pub struct Encoded<K>(Vec<u8>, PhantomData<K>);

impl<K: Codec> Encoded<K> {
    /// Serializes `object`.
    ///
    /// # Errors
    ///
    /// Fails if it has no JSON representation.
    pub fn new(object: &K) -> Result<Self, Error> {
        Ok(Encoded(object.to_json().map_err(Error::SerdeError)?, PhantomData))
    }
}

/// Creates an object.
///
/// # Errors
///
/// Fails if the name is taken, the object is invalid or the request fails.
pub async fn create<K: Resource + Codec + Clone>(
    api: &Api<K>,
    field_manager: &str,
    object: &K,
) -> Result<StoredVersion, Error> {
    create_encoded(api, field_manager, Encoded::new(object)?).await
}

/// Creates an object that is already serialized.
///
/// # Errors
///
/// See [`create`].
pub async fn create_encoded<K: Resource + Clone>(
    api: &Api<K>,
    field_manager: &str,
    object: Encoded<K>,
) -> Result<StoredVersion, Error> {
    send_object(api, Method::POST, "", field_manager, object).await
}

/// Replaces the status subresource. `object` needs only the new status and its complete metadata,
/// because the server also takes labels from it.
///
/// # Errors
///
/// Fails if the resource version is stale, the status is invalid or the request fails.
pub async fn replace_status<K: Resource + Codec + Clone>(
    api: &Api<K>,
    field_manager: &str,
    object: &K,
) -> Result<StoredVersion, Error> {
    let name = escape(object.meta().name.as_deref().unwrap_or_default());
    send_object(api, Method::PUT, &format!("/{name}/status"), field_manager, Encoded::new(object)?)
        .await
}

/// Sends `object` to `subpath` below the collection.
async fn send_object<K: Resource + Clone>(
    api: &Api<K>,
    method: Method,
    subpath: &str,
    field_manager: &str,
    object: Encoded<K>,
) -> Result<StoredVersion, Error> {
    let request = Request::builder()
        .method(method)
        .uri(format!("{}{subpath}?fieldManager={}", api.resource_url(), escape(field_manager)))
        .header(header::ACCEPT, "application/json")
        .header(header::CONTENT_TYPE, "application/json")
        .body(object.0)
        .map_err(Error::HttpError)?;
    StoredVersion::from_json(&api.raw.send(request).await?).map_err(Error::SerdeError)
}

/// Deletes an object without decoding the response.
///
/// # Errors
///
/// Fails if the object is missing, a precondition is not met or the request fails.
pub async fn delete<K: Resource + Clone>(
    api: &Api<K>,
    name: &str,
    parameters: &DeleteParams,
) -> Result<(), Error> {
    let mut request = kube::core::Request::new(api.resource_url())
        .delete(name, parameters)
        .map_err(Error::BuildRequest)?;
    request.headers_mut().insert(header::ACCEPT, HeaderValue::from_static(ACCEPT_METADATA));
    api.raw.send(request).await.map(drop)
}

/// Ignores the error of a write whose only precondition was `uid`, if that object no longer exists.
///
/// A conflict can mean either that the name was reused or that the server is under contention.
/// Assuming the former could count a Pod that still has its finalizer, so this checks with the
/// server.
///
/// # Errors
///
/// Returns `error` unless the object is known to be deleted, or the lookup's error if that fails.
pub async fn ignore_if_deleted<K>(
    api: &Api<K>,
    name: &str,
    uid: &str,
    error: Error,
) -> Result<(), Error>
where
    K: Codec + Clone + Debug,
{
    if is_not_found(&error) {
        return Ok(());
    }
    if !is_conflict(&error) {
        return Err(error);
    }
    match api.get_metadata_opt(name).await? {
        Some(current) if current.metadata.uid.as_deref() == Some(uid) => Err(error),
        _ => Ok(()),
    }
}

/// Patches an object.
///
/// # Errors
///
/// Fails if the object is missing, the patch is rejected or the request fails.
pub async fn patch<K: Resource + Clone>(
    api: &Api<K>,
    name: &str,
    field_manager: &str,
    patch: &Patch<impl Serialize>,
) -> Result<StoredVersion, Error> {
    StoredVersion::from_json(&send(api, name, None, field_manager, patch).await?)
        .map_err(Error::SerdeError)
}

/// Patches the status subresource.
///
/// # Errors
///
/// Fails if the object is missing, the patch is rejected or the request fails.
pub async fn patch_status<K: Resource + Clone>(
    api: &Api<K>,
    name: &str,
    field_manager: &str,
    patch: &Patch<impl Serialize>,
) -> Result<StoredVersion, Error> {
    StoredVersion::from_json(&send(api, name, Some("status"), field_manager, patch).await?)
        .map_err(Error::SerdeError)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use kube::core::Status;
    use serde_json::json;

    use super::*;
    use crate::fake_server::FakeServer;

    #[tokio::test]
    async fn creates_and_patches() {
        let server = FakeServer::default();
        let api: Api<Pod> = Api::namespaced(server.client(), "ns");
        let pod = piecework_codec::from_value(
            json!({"metadata": {"name": "p", "namespace": "ns"}, "spec": {"containers": []}}),
        )
        .unwrap();
        let created = create(&api, "a tester", &pod).await.unwrap();
        assert_eq!(created.name.as_deref(), Some("p"));
        assert_eq!(server.requests()[0].query, "fieldManager=a%20tester");
        let labels = Patch::Merge(json!({"metadata": {"labels": {"a": "b"}}}));
        let patched = patch(&api, "p", "tester", &labels).await.unwrap();
        assert_ne!(patched.resource_version, created.resource_version);
        assert_eq!(
            api.list(&Default::default()).await.unwrap().items[0].metadata.labels.as_ref().unwrap()
                ["a"],
            "b"
        );
    }

    #[tokio::test]
    async fn ignores_error_only_if_object_is_deleted() {
        let server = FakeServer::default();
        server.put("pods", json!({"metadata": {"name": "p", "namespace": "ns", "uid": "new"}}));
        let api: Api<Pod> = Api::namespaced(server.client(), "ns");
        // (name, target UID, error code, error reason, is deleted)
        let rows = [
            ("p", "new", 409, "Conflict", false),
            ("p", "old", 409, "Conflict", true),
            ("missing", "old", 409, "Conflict", true),
            ("p", "old", 404, "NotFound", true),
            ("p", "old", 500, "InternalError", false),
        ];
        for (name, uid, code, reason, is_deleted) in rows {
            let error = Error::Api(Status::failure("m", reason).with_code(code).boxed());
            assert_eq!(
                ignore_if_deleted(&api, name, uid, error).await.is_ok(),
                is_deleted,
                "{name} {uid} {reason}"
            );
        }
    }
}
