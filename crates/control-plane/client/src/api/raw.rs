//! The untyped request path shared by all kinds.
//!
//! Futures are boxed because the body of an `async fn` is compiled in each crate that polls it.

use futures::{StreamExt, future::BoxFuture, stream::BoxStream};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ListMeta;
use kube::{
    Client, Error, Result,
    api::{ListParams, WatchParams},
    core::{Request, WatchEvent},
};
use serde::Deserialize;
use serde_json::{Value, value::RawValue};

pub(super) type BuiltRequest = Result<http::Request<Vec<u8>>, kube::core::request::Error>;
type EventStream = BoxStream<'static, Result<WatchEvent<Value>>>;

/// One page of a list. Items stay undecoded because typed objects are far larger than their text.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ListPage {
    pub(crate) api_version: String,
    pub(crate) kind: String,
    pub(crate) metadata: ListMeta,
    /// Servers may send `null` for an empty list.
    items: Option<Vec<Box<RawValue>>>,
}

impl ListPage {
    /// Returns the JSON text of each item.
    pub fn items(&self) -> impl Iterator<Item = &str> {
        self.items.iter().flatten().map(|item| item.get())
    }
}

/// A client bound to one collection.
#[derive(Clone)]
pub(crate) struct RawApi {
    pub(crate) client: Client,
    pub(crate) request: Request,
    /// If set, requests ask for `PartialObjectMetadata` instead of full objects.
    pub(crate) metadata_only: bool,
}

impl RawApi {
    /// Sends a request and returns the response body.
    #[inline(never)]
    pub(crate) fn send(&self, request: http::Request<Vec<u8>>) -> BoxFuture<'_, Result<String>> {
        Box::pin(self.client.request_text(request))
    }

    #[inline(never)]
    pub(crate) fn list(&self, params: &ListParams) -> BoxFuture<'_, Result<ListPage>> {
        let build = if self.metadata_only { Request::list_metadata } else { Request::list };
        let request = build(&self.request, params).map_err(Error::BuildRequest);
        Box::pin(async move { self.client.request(request?).await })
    }

    #[inline(never)]
    pub(super) fn watch(
        &self,
        params: &WatchParams,
        version: &str,
    ) -> BoxFuture<'_, Result<EventStream>> {
        let build = if self.metadata_only { Request::watch_metadata } else { Request::watch };
        let request = build(&self.request, params, version).map_err(Error::BuildRequest);
        Box::pin(async move { Ok(self.client.request_events::<Value>(request?).await?.boxed()) })
    }
}
