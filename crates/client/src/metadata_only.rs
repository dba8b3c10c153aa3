//! Writes of which only the stored metadata is wanted: decoding a whole Pod costs a controller about as much as the rest of the request.
//! And what it means when one was refused.
//!
//! In: a typed `crate::Api`, what to write. Out: its name and version, or the server's error unchanged. Never: another request than kube's
//! own methods make.

use crate::Api;
use http::{HeaderValue, Method, Request, header};
use kube::{Error, Resource, api::DeleteParams};
use piecework_codec::Codec;
use piecework_json::fields_of;
use serde::{Deserialize, Serialize};
use std::{fmt::Debug, marker::PhantomData};

use crate::patch::{Patch, is_conflict, is_not_found, send};
use crate::path::escape;

/// What a server may answer with that has nothing more to say.
const METADATA: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json";

#[derive(Debug, Deserialize)]
struct Stored {
    metadata: Written,
}

/// Which version of which object a write has led to.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Written {
    pub name: Option<String>,
    pub namespace: Option<String>,
    pub resource_version: Option<String>,
}

impl Written {
    /// From the text of an object, of which nothing is read that comes after its metadata.
    pub(crate) fn of(object: &str) -> Result<Self, Error> {
        match fields_of(object).find(|(name, _)| *name == "metadata") {
            Some((_, metadata)) => serde_json::from_str(metadata),
            None => serde_json::from_str(object).map(|stored: Stored| stored.metadata),
        }
        .map_err(Error::SerdeError)
    }
}

/// An object as the body of a request.
pub struct Encoded<K>(Vec<u8>, PhantomData<K>);

impl<K: Codec> Encoded<K> {
    pub fn of(object: &K) -> Result<Self, Error> {
        Ok(Encoded(object.to_json().map_err(Error::SerdeError)?, PhantomData))
    }
}

/// Creates the object.
pub async fn create<K: Resource + Codec + Clone>(api: &Api<K>, field_manager: &str, object: &K) -> Result<Written, Error> {
    create_encoded(api, field_manager, Encoded::of(object)?).await
}

/// The same of one that was encoded before.
pub async fn create_encoded<K: Resource + Clone>(api: &Api<K>, field_manager: &str, object: Encoded<K>) -> Result<Written, Error> {
    whole(api, Method::POST, "", field_manager, object).await
}

/// Replaces the status subresource of `object`, which needs no more than its metadata (all of it: the server takes labels from here) and
/// the new status.
pub async fn replace_status<K: Resource + Codec + Clone>(api: &Api<K>, field_manager: &str, object: &K) -> Result<Written, Error> {
    let name = escape(object.meta().name.as_deref().unwrap_or_default());
    whole(api, Method::PUT, &format!("/{name}/status"), field_manager, Encoded::of(object)?).await
}

/// `below`: the rest of the path, after the collection.
async fn whole<K: Resource + Clone>(
    api: &Api<K>,
    method: Method,
    below: &str,
    field_manager: &str,
    object: Encoded<K>,
) -> Result<Written, Error> {
    let request = Request::builder()
        .method(method)
        .uri(format!("{}{below}?fieldManager={}", api.resource_url(), escape(field_manager)))
        .header(header::ACCEPT, "application/json")
        .header(header::CONTENT_TYPE, "application/json")
        .body(object.0)
        .map_err(Error::HttpError)?;
    Written::of(&api.raw.send(request).await?)
}

/// Deletes the object `name`; what it was is not read.
pub async fn delete<K: Resource + Clone>(api: &Api<K>, name: &str, parameters: &DeleteParams) -> Result<(), Error> {
    let mut request = kube::core::Request::new(api.resource_url()).delete(&escape(name), parameters).map_err(Error::BuildRequest)?;
    request.headers_mut().insert(header::ACCEPT, HeaderValue::from_static(METADATA));
    api.raw.send(request).await.map(drop)
}

/// After a write that was refused and whose only precondition was `uid`: `Ok` if that object is gone.
///
/// A conflict may mean that another object has taken the name, or (under contention) nothing but "try again". Taking the second for the
/// first would count a Pod that still has its finalizer, so the server is asked which it is.
pub async fn unless_gone<K>(api: &Api<K>, name: &str, uid: &str, refused: Error) -> Result<(), Error>
where
    K: Codec + Clone + Debug,
{
    if is_not_found(&refused) {
        return Ok(());
    }
    if !is_conflict(&refused) {
        return Err(refused);
    }
    match api.get_metadata_opt(&escape(name)).await? {
        Some(present) if present.metadata.uid.as_deref() == Some(uid) => Err(refused),
        _ => Ok(()),
    }
}

/// Patches the object `name`.
pub async fn patch<K: Resource + Clone>(
    api: &Api<K>,
    name: &str,
    field_manager: &str,
    patch: &Patch<impl Serialize>,
) -> Result<Written, Error> {
    Written::of(&send(api, name, None, field_manager, patch).await?)
}

/// Patches the status subresource of the object `name`.
pub async fn patch_status<K: Resource + Clone>(
    api: &Api<K>,
    name: &str,
    field_manager: &str,
    patch: &Patch<impl Serialize>,
) -> Result<Written, Error> {
    Written::of(&send(api, name, Some("status"), field_manager, patch).await?)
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
    async fn what_was_created_is_patched() {
        let server = FakeServer::default();
        let api: Api<Pod> = Api::namespaced(server.client(), "ns");
        let pod = piecework_codec::from_value(json!({"metadata": {"name": "p", "namespace": "ns"}, "spec": {"containers": []}})).unwrap();
        let created = create(&api, "a tester", &pod).await.unwrap();
        assert_eq!(created.name.as_deref(), Some("p"));
        assert_eq!(server.requests()[0].query, "fieldManager=a%20tester");
        let labels = Patch::Merge(json!({"metadata": {"labels": {"a": "b"}}}));
        let patched = patch(&api, "p", "tester", &labels).await.unwrap();
        assert_ne!(patched.resource_version, created.resource_version);
        assert_eq!(api.list(&Default::default()).await.unwrap().items[0].metadata.labels.as_ref().unwrap()["a"], "b");
    }

    #[tokio::test]
    async fn a_refused_write_is_done_when_its_object_is_gone() {
        let server = FakeServer::default();
        server.put("pods", json!({"metadata": {"name": "p", "namespace": "ns", "uid": "new"}}));
        let api: Api<Pod> = Api::namespaced(server.client(), "ns");
        // (name, UID of the object that was meant, code and reason of the refusal, is it gone?)
        let rows = [
            ("p", "new", 409, "Conflict", false),
            ("p", "old", 409, "Conflict", true),
            ("nobody", "old", 409, "Conflict", true),
            ("p", "old", 404, "NotFound", true),
            ("p", "old", 500, "InternalError", false),
        ];
        for (name, uid, code, reason, gone) in rows {
            let refused = Error::Api(Status::failure("m", reason).with_code(code).boxed());
            assert_eq!(unless_gone(&api, name, uid, refused).await.is_ok(), gone, "{name} {uid} {reason}");
        }
    }
}
