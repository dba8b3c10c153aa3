//! A typed API handle with the interface of `kube::Api`.
//!
//! `kube::Api<K>` compiles the request path and the serde code of `K` in every crate that uses it.
//! [`Api`] sends the same requests through non-generic code and converts objects with [`Codec`].

pub(crate) mod raw;

use std::marker::PhantomData;

use futures::{Stream, StreamExt};
use k8s_openapi::api::{
    authentication::v1::TokenRequest,
    core::v1::{Pod, ServiceAccount},
};
use kube::{
    Client, Error, Resource, Result,
    api::{
        DeleteParams, GetParams, ListParams, LogParams, Patch, PatchParams, PostParams, WatchParams,
    },
    core::{
        DynamicResourceScope, NamespaceResourceScope, ObjectList, PartialObjectMeta, Request,
        TypeMeta, WatchEvent,
    },
};
use piecework_codec::Codec;
use raw::{BuiltRequest, RawApi};
use serde::Serialize;

use crate::patch::is_not_found;

/// Access to the objects of kind `K` in one namespace or in the whole cluster.
///
/// A rejected request is reported as [`Error::Api`] with the server's `Status`.
#[derive(Clone)]
pub struct Api<K> {
    pub(crate) raw: RawApi,
    kind: PhantomData<fn() -> K>,
}

impl<K: Resource> Api<K> {
    fn new(client: Client, namespace: Option<&str>, resource: &K::DynamicType) -> Self {
        let request = Request::new(K::url_path(resource, namespace));
        Api { raw: RawApi { client, request, metadata_only: K::metadata_api() }, kind: PhantomData }
    }

    /// Like [`Api::all`], for a kind chosen at run time.
    pub fn all_with(client: Client, resource: &K::DynamicType) -> Self {
        Self::new(client, None, resource)
    }

    /// Like [`Api::namespaced`], for a kind chosen at run time.
    pub fn namespaced_with(client: Client, namespace: &str, resource: &K::DynamicType) -> Self
    where
        K: Resource<Scope = DynamicResourceScope>,
    {
        Self::new(client, Some(namespace), resource)
    }
}

impl<K: Resource<DynamicType = ()>> Api<K> {
    /// Creates a handle for a cluster-scoped kind, or for all namespaces.
    pub fn all(client: Client) -> Self {
        Self::new(client, None, &())
    }

    /// Creates a handle for one namespace.
    pub fn namespaced(client: Client, namespace: &str) -> Self
    where
        K: Resource<Scope = NamespaceResourceScope>,
    {
        Self::new(client, Some(namespace), &())
    }

    /// Creates a handle for the client's default namespace.
    pub fn default_namespaced(client: Client) -> Self
    where
        K: Resource<Scope = NamespaceResourceScope>,
    {
        Self::namespaced(client.clone(), client.default_namespace())
    }
}

impl<K> Api<K> {
    /// Returns the URL path of the collection.
    pub fn resource_url(&self) -> &str {
        &self.raw.request.url_path
    }

    /// Returns the underlying client.
    pub fn into_client(self) -> Client {
        self.raw.client
    }

    /// Returns a handle for the same collection whose responses have only metadata.
    pub fn to_metadata_api(&self) -> Api<PartialObjectMeta> {
        Api { raw: RawApi { metadata_only: true, ..self.raw.clone() }, kind: PhantomData }
    }

    async fn fetch<T: Codec>(&self, request: BuiltRequest) -> Result<T> {
        decode(&self.raw.send(request.map_err(Error::BuildRequest)?).await?)
    }
}

impl<K: Codec + Clone> Api<K> {
    /// Gets an object.
    ///
    /// # Errors
    /// Fails if the object does not exist or cannot be decoded, or if the request fails.
    pub async fn get(&self, name: &str) -> Result<K> {
        let build = if self.raw.metadata_only { Request::get_metadata } else { Request::get };
        self.fetch(build(&self.raw.request, name, &GetParams::default())).await
    }

    /// Gets an object, or `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if the request fails or the response cannot be decoded.
    pub async fn get_opt(&self, name: &str) -> Result<Option<K>> {
        match self.get(name).await {
            Err(error) if is_not_found(&error) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Gets an object's metadata, or `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if the request fails or the response cannot be decoded.
    pub async fn get_metadata_opt(&self, name: &str) -> Result<Option<PartialObjectMeta>> {
        self.to_metadata_api().get_opt(name).await
    }

    /// Gets a subresource such as `scale`, or `None` if the object does not exist.
    pub async fn get_subresource_opt(&self, subresource: &str, name: &str) -> Result<Option<K>> {
        match self.fetch(self.raw.request.get_subresource(subresource, name)).await {
            Err(error) if is_not_found(&error) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Lists objects.
    ///
    /// # Errors
    /// Fails if the request fails or the response cannot be decoded.
    pub async fn list(&self, params: &ListParams) -> Result<ObjectList<K>> {
        let page = self.raw.list(params).await?;
        let items = page.items().map(decode).collect::<Result<_>>()?;
        Ok(ObjectList {
            types: TypeMeta { api_version: page.api_version, kind: page.kind },
            metadata: page.metadata,
            items,
        })
    }

    /// Lists the metadata of objects.
    ///
    /// # Errors
    /// Fails if the request fails or the response cannot be decoded.
    pub async fn list_metadata(
        &self,
        params: &ListParams,
    ) -> Result<ObjectList<PartialObjectMeta>> {
        self.to_metadata_api().list(params).await
    }

    /// Creates an object.
    ///
    /// # Errors
    /// Fails if the name is taken, the object is invalid, or the request fails.
    pub async fn create(&self, params: &PostParams, object: &K) -> Result<K> {
        self.fetch(self.raw.request.create(params, encode(object)?)).await
    }

    /// Posts to a subresource such as `binding`.
    ///
    /// # Errors
    /// Fails if the request fails or the response cannot be decoded.
    pub async fn create_subresource<T: Codec>(
        &self,
        subresource: &str,
        name: &str,
        params: &PostParams,
        body: &impl Codec,
    ) -> Result<T> {
        self.fetch(self.raw.request.create_subresource(subresource, name, params, encode(body)?))
            .await
    }

    /// Replaces an object.
    ///
    /// # Errors
    /// Fails if the resource version is stale, the object is invalid, or the request fails.
    pub async fn replace(&self, name: &str, params: &PostParams, object: &K) -> Result<K> {
        self.fetch(self.raw.request.replace(name, params, encode(object)?)).await
    }

    /// Replaces the status of an object.
    ///
    /// # Errors
    /// Fails if the resource version is stale, the object is invalid, or the request fails.
    pub async fn replace_status(&self, name: &str, params: &PostParams, object: &K) -> Result<K> {
        self.replace_subresource("status", name, params, object).await
    }

    /// Replaces a subresource such as `approval`.
    ///
    /// # Errors
    /// Fails if the resource version is stale, the object is invalid, or the request fails.
    pub async fn replace_subresource(
        &self,
        subresource: &str,
        name: &str,
        params: &PostParams,
        object: &K,
    ) -> Result<K> {
        self.fetch(self.raw.request.replace_subresource(subresource, name, params, encode(object)?))
            .await
    }

    /// Patches an object.
    ///
    /// # Errors
    /// Fails if the request fails or the response cannot be decoded.
    pub async fn patch(
        &self,
        name: &str,
        params: &PatchParams,
        patch: &Patch<impl Serialize>,
    ) -> Result<K> {
        let request = if self.raw.metadata_only {
            self.raw.request.patch_metadata(name, params, patch)
        } else {
            self.raw.request.patch(name, params, patch)
        };
        self.fetch(request).await
    }

    /// Patches the status of an object.
    ///
    /// # Errors
    /// Fails if the request fails or the response cannot be decoded.
    pub async fn patch_status(
        &self,
        name: &str,
        params: &PatchParams,
        patch: &Patch<impl Serialize>,
    ) -> Result<K> {
        self.fetch(self.raw.request.patch_subresource("status", name, params, patch)).await
    }

    /// Requests deletion of an object and discards the response body.
    ///
    /// # Errors
    /// Fails if the object does not exist, a precondition is not met, or the request fails.
    pub async fn delete(&self, name: &str, params: &DeleteParams) -> Result<()> {
        self.raw
            .send(self.raw.request.delete(name, params).map_err(Error::BuildRequest)?)
            .await
            .map(drop)
    }

    /// Watches for changes after `version`. Use an informer for busy or long-lived watches.
    ///
    /// # Errors
    /// Fails if the watch cannot be started. Later errors are items of the stream.
    pub async fn watch(
        &self,
        params: &WatchParams,
        version: &str,
    ) -> Result<impl Stream<Item = Result<WatchEvent<K>>> + use<K>> {
        let events = self.raw.watch(params, version).await?;
        Ok(events.map(|event| {
            Ok(match event? {
                WatchEvent::Added(object) => WatchEvent::Added(decode(&object.to_string())?),
                WatchEvent::Modified(object) => WatchEvent::Modified(decode(&object.to_string())?),
                WatchEvent::Deleted(object) => WatchEvent::Deleted(decode(&object.to_string())?),
                WatchEvent::Bookmark(bookmark) => WatchEvent::Bookmark(bookmark),
                WatchEvent::Error(status) => WatchEvent::Error(status),
            })
        }))
    }
}

impl Api<Pod> {
    /// Reads a container's log.
    ///
    /// # Errors
    /// Fails if the request fails or the log is not UTF-8.
    pub async fn logs(&self, name: &str, params: &LogParams) -> Result<String> {
        self.raw.send(self.raw.request.logs(name, params).map_err(Error::BuildRequest)?).await
    }
}

impl Api<ServiceAccount> {
    /// Requests a token for a ServiceAccount.
    ///
    /// # Errors
    /// Fails if the request fails or the response cannot be decoded.
    pub async fn create_token_request(
        &self,
        name: &str,
        params: &PostParams,
        request: &TokenRequest,
    ) -> Result<TokenRequest> {
        self.create_subresource("token", name, params, request).await
    }
}

fn decode<T: Codec>(text: &str) -> Result<T> {
    T::from_json(text).map_err(Error::SerdeError)
}

fn encode(object: &impl Codec) -> Result<Vec<u8>> {
    object.to_json().map_err(Error::SerdeError)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use kube::client::Body;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn metadata_api_requests_only_metadata() {
        // Echo the `Accept` header as the object's name.
        let echo = tower::service_fn(|request: http::Request<Body>| async move {
            let accept = request.headers()[http::header::ACCEPT].to_str().unwrap();
            let body = json!({"metadata": {"name": accept}}).to_string().into_bytes();
            Ok::<_, !>(http::Response::new(Body::from(body)))
        });
        let api = Api::<Pod>::namespaced(Client::new(echo, "ns"), "ns").to_metadata_api();
        let fetched = api.get("p").await;
        let patched = api.patch("p", &PatchParams::default(), &Patch::Merge(json!({}))).await;
        for result in [fetched, patched] {
            let accept = result.unwrap().metadata.name.unwrap();
            assert!(accept.contains("as=PartialObjectMetadata"), "{accept}");
        }
    }
}
