//! A list-and-watch stream that recovers from lost connections and expired resource versions.

use std::{collections::VecDeque, pin::Pin};

use futures::{Stream, StreamExt, TryStreamExt, stream};
use serde_json::Value;

use super::{
    ApiClient, Failure, JSON, WatchEvent, append_query,
    limits::{RECONNECT_ATTEMPTS, RECONNECT_DELAY, WATCH_IDLE_TIMEOUT},
    paging::{ListPage, list_pages},
};

/// An item of a [`follow`] stream.
#[derive(Debug, Clone)]
pub enum Change {
    /// The full current state. Sent first and after every relist.
    Listed(Vec<Value>),
    /// The object was added or modified.
    Changed(Value),
    Deleted(Value),
}

/// Fetches all pages of a list and returns the items, with `apiVersion` and `kind` set, and the
/// resource version.
///
/// # Errors
///
/// Fails if a page request fails.
pub async fn list(client: &ApiClient, path: &str) -> Result<(Vec<Value>, String), Failure> {
    let (mut items, mut version) = (Vec::new(), None);
    let mut pages = list_pages::<ListPage>(client, path, JSON);
    while let Some(page) = pages.try_next().await? {
        items.extend(decode_items(&page).map_err(Failure::invalid_object)?);
        version = page.metadata.resource_version;
    }
    Ok((items, version.unwrap_or_default()))
}

fn decode_items(page: &ListPage) -> serde_json::Result<Vec<Value>> {
    let kind = page.kind.strip_suffix("List").unwrap_or(&page.kind);
    page.items().map(|text| Ok(add_type_meta(text.parse()?, &page.api_version, kind))).collect()
}

/// Adds `apiVersion` and `kind` to a list item that lacks them.
pub fn add_type_meta(item: Value, api_version: &str, kind: &str) -> Value {
    if item["kind"].is_string() {
        return item;
    }
    let mut object = serde_json::Map::new();
    object.insert("apiVersion".into(), api_version.into());
    object.insert("kind".into(), kind.into());
    if let Value::Object(fields) = item {
        object.extend(fields);
    }
    Value::Object(object)
}

type Watch = Pin<Box<dyn Stream<Item = Result<WatchEvent, Failure>> + Send>>;

struct WatcherState {
    client: ApiClient,
    path: String,
    /// `None` if a list is needed before watching.
    version: Option<String>,
    watch: Option<Watch>,
    ready: VecDeque<Change>,
    failures: u32,
    /// The current watch has delivered at least one event.
    received_event: bool,
}

/// Lists and then watches a collection. `path` may include selectors.
///
/// The stream fails on a non-retryable error or after `RECONNECT_ATTEMPTS` consecutive retries.
pub fn follow(
    client: &ApiClient,
    path: &str,
) -> impl Stream<Item = Result<Change, Failure>> + Send + use<> {
    let state = WatcherState {
        client: client.clone(),
        path: path.to_string(),
        version: None,
        watch: None,
        ready: VecDeque::new(),
        failures: 0,
        received_event: true,
    };
    stream::try_unfold(state, |mut state| async move {
        loop {
            if let Some(change) = state.ready.pop_front() {
                return Ok(Some((change, state)));
            }
            state.step().await?;
        }
    })
    .boxed()
}

impl WatcherState {
    async fn step(&mut self) -> Result<(), Failure> {
        let Some(version) = self.version.clone() else {
            match list(&self.client, &self.path).await {
                Ok((items, version)) => {
                    self.version = Some(version);
                    self.ready.push_back(Change::Listed(items));
                }
                Err(failure) => self.handle_failure(failure).await?,
            }
            return Ok(());
        };
        let Some(watch) = &mut self.watch else {
            let path = append_query(
                &self.path,
                &[
                    ("watch", "true"),
                    ("allowWatchBookmarks", "true"),
                    ("resourceVersion", &version),
                ],
            );
            match self.client.watch(&path, JSON).await {
                Ok(watch) => {
                    self.watch = Some(Box::pin(watch));
                    self.received_event = false;
                }
                Err(failure) => self.handle_failure(failure).await?,
            }
            return Ok(());
        };
        // Reconnect after a long silence, because a dead host never closes the connection.
        match tokio::time::timeout(WATCH_IDLE_TIMEOUT, watch.next()).await.unwrap_or(None) {
            Some(Ok(event)) => {
                self.failures = 0;
                self.received_event = true;
                let (object, change) = match event {
                    WatchEvent::Bookmark(object) => (object, None),
                    WatchEvent::Added(object) | WatchEvent::Modified(object) => {
                        (object.clone(), Some(Change::Changed(object)))
                    }
                    WatchEvent::Deleted(object) => (object.clone(), Some(Change::Deleted(object))),
                };
                if let Some(version) = object["metadata"]["resourceVersion"].as_str() {
                    self.version = Some(version.to_string());
                }
                self.ready.extend(change);
            }
            Some(Err(failure)) => {
                self.watch = None;
                self.handle_failure(failure).await?;
            }
            // Servers close watches periodically. Resume from the last version.
            None => {
                self.watch = None;
                if !self.received_event {
                    tokio::time::sleep(RECONNECT_DELAY).await;
                }
            }
        }
        Ok(())
    }

    /// Schedules a relist after a 410 and waits after other retryable errors. All remaining errors
    /// are returned.
    async fn handle_failure(&mut self, failure: Failure) -> Result<(), Failure> {
        self.failures += 1;
        if !failure.is_retryable() || self.failures > RECONNECT_ATTEMPTS {
            return Err(failure);
        }
        if failure.code() == 410 {
            self.version = None;
            if self.failures == 1 {
                return Ok(());
            }
        }
        tokio::time::sleep(RECONNECT_DELAY).await;
        Ok(())
    }
}
