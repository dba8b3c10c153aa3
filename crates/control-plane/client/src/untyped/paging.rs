//! Reads a list one page at a time.

use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use http::Method;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{ApiClient, Failure, append_query, limits::LIST_PAGE_SIZE};
pub use crate::api::raw::ListPage;

/// The response to a list request.
pub trait Page: DeserializeOwned + Send + 'static {
    /// Returns `metadata.continue`, which is missing or empty on the last page.
    fn continue_token(&self) -> Option<&str>;
}

impl Page for Value {
    fn continue_token(&self) -> Option<&str> {
        self["metadata"]["continue"].as_str()
    }
}

impl Page for ListPage {
    fn continue_token(&self) -> Option<&str> {
        self.metadata.continue_.as_deref()
    }
}

/// Requests the pages of a list as the stream is polled, and ends after an error. `path` may
/// include selectors, and `accept` is the media type of the pages.
pub fn list_pages<P: Page>(
    client: &ApiClient,
    path: &str,
    accept: &'static str,
) -> BoxStream<'static, Result<P, Failure>> {
    request_pages(client, append_query(path, &[("limit", &LIST_PAGE_SIZE.to_string())]), accept)
}

/// Like [`list_pages`], but leaves the page size to `path`.
pub(super) fn request_pages<P: Page>(
    client: &ApiClient,
    path: String,
    accept: &'static str,
) -> BoxStream<'static, Result<P, Failure>> {
    let first = (client.clone(), path, Some(String::new()));
    stream::try_unfold(first, move |(client, path, token)| async move {
        let Some(token) = token else { return Ok(None) };
        let page_path = append_query(&path, &[("continue", &token)]);
        let page: P = client.send(Method::GET, &page_path, accept, None).await?;
        let token = page.continue_token().filter(|token| !token.is_empty()).map(str::to_owned);
        Ok(Some((page, (client, path, token))))
    })
    .boxed()
}
