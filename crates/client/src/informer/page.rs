//! One page of a list, as text.
//!
//! In: a list's request. Out: the text of each object, and where the list goes on. Never: decodes an object: a page of them may take a
//! hundred times its bytes, most of which a cache does not keep or has already.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ListMeta;
use kube::api::ListParams;
use kube::core::Request;
use kube::{Api, Error, Resource};
use serde::Deserialize;
use serde_json::value::RawValue;

#[derive(Deserialize)]
pub(super) struct Page {
    #[serde(default)]
    pub(super) metadata: ListMeta,
    /// Servers write null for none.
    pub(super) items: Option<Vec<Box<RawValue>>>,
}

impl Page {
    pub(super) async fn get<K: Resource + Clone>(api: &Api<K>, parameters: &ListParams) -> Result<Self, Error> {
        let list = if K::metadata_api() { Request::list_metadata } else { Request::list };
        let request = list(&Request::new(api.resource_url()), parameters).map_err(Error::BuildRequest)?;
        api.clone().into_client().request(request).await
    }
}
