//! A watch that lasts. A server may end one at any time, for example if its client is slow.
//!
//! This uses kube instead of piecework's client, so that the comparisons do not rely on the code
//! that they test.

use std::fmt::Debug;

use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use kube::{
    Api, Resource, ResourceExt,
    api::{WatchEvent, WatchParams},
};
use serde::de::DeserializeOwned;

/// Returns all events after `version`. Panics if the server reports an error.
pub fn watch<K>(
    api: Api<K>,
    params: WatchParams,
    version: String,
) -> BoxStream<'static, WatchEvent<K>>
where
    K: Resource + Clone + Debug + DeserializeOwned + Send + 'static,
{
    let state = (api, params, version, stream::empty().boxed());
    stream::unfold(state, |(api, params, version, mut events)| async move {
        let event = loop {
            match events.try_next().await.unwrap() {
                Some(event) => break event,
                None => events = api.watch(&params, &version).await.unwrap().boxed(),
            }
        };
        let version = match &event {
            WatchEvent::Added(object)
            | WatchEvent::Modified(object)
            | WatchEvent::Deleted(object) => object.resource_version().unwrap(),
            WatchEvent::Bookmark(bookmark) => bookmark.metadata.resource_version.clone(),
            WatchEvent::Error(status) => {
                panic!("the watch of {} failed: {status:?}", api.resource_url())
            }
        };
        Some((event, (api, params, version, events)))
    })
    .boxed()
}
