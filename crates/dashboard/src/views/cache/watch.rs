//! Summaries of a collection's objects, kept current by a watch while they are in use.
//!
//! Unlike an informer, this never serves data after a failure: every read also asks the server for
//! one object, and a broken watch discards the summaries.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::StreamExt;
use parking_lot::Mutex;
use piecework_client::untyped::{
    ApiClient, Failure, JSON, WatchEvent, append_query,
    limits::{LIST_PAGE_SIZE, RECONNECT_DELAY},
};
use serde_json::Value;
use tokio::{
    sync::{Notify, watch},
    task::AbortHandle,
    time::{sleep, timeout},
};

use super::{IDLE_TIMEOUT, build_timeout_error, lock};
use crate::ApiError;

/// A watch is reopened after this much silence, because a dead host never closes the connection.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(75);

type Summarize<T> = fn(&Value) -> Result<T, Failure>;
/// The summaries by UID, or `None` until the collection has been listed.
type Contents<T> = Option<Result<BTreeMap<String, Arc<T>>, ApiError>>;

/// The watched collections of one kind, by path.
pub struct WatchCache<T>(Mutex<BTreeMap<String, Subscription<T>>>);

struct Subscription<T> {
    contents: watch::Receiver<Contents<T>>,
    used: Arc<Notify>,
    task: AbortHandle,
}

impl<T> Default for WatchCache<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Drop for Subscription<T> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl<T: Send + Sync + 'static> WatchCache<T> {
    /// Returns the objects at `path` that match the field selector, in no particular order.
    ///
    /// # Errors
    ///
    /// Fails if the collection cannot be listed at this moment.
    pub async fn list(
        &self,
        client: &ApiClient,
        path: &str,
        fields: &str,
        summarize: Summarize<T>,
    ) -> Result<Vec<Arc<T>>, ApiError> {
        client.get(&append_query(path, &[("limit", "1")])).await?;
        let path = append_query(path, &[("fieldSelector", fields)]);
        let mut receiver = self.subscribe(client, path, summarize);
        let contents = receiver.wait_for(Option::is_some).await;
        match contents.as_deref() {
            Ok(Some(Ok(objects))) => Ok(objects.values().cloned().collect()),
            Ok(Some(Err(error))) => Err(error.clone()),
            _ => Err(build_timeout_error()),
        }
    }

    fn subscribe(
        &self,
        client: &ApiClient,
        path: String,
        summarize: Summarize<T>,
    ) -> watch::Receiver<Contents<T>> {
        let mut subscriptions = lock(&self.0);
        subscriptions.retain(|_, subscription| !subscription.task.is_finished());
        let subscription = subscriptions.entry(path.clone()).or_insert_with(|| {
            let ((sender, contents), used) = (watch::channel(None), Arc::new(Notify::new()));
            let reflector = Reflector { client: client.clone(), path, summarize, sender };
            let task = tokio::spawn(reflector.run(used.clone())).abort_handle();
            Subscription { contents, used, task }
        });
        subscription.used.notify_one();
        subscription.contents.clone()
    }
}

struct Reflector<T> {
    client: ApiClient,
    path: String,
    summarize: Summarize<T>,
    sender: watch::Sender<Contents<T>>,
}

impl<T> Reflector<T> {
    /// Runs until the first failure, or until the summaries are no longer used.
    async fn run(self, used: Arc<Notify>) {
        match self.list().await {
            Ok(version) => tokio::select! {
                biased;
                () = async { while timeout(IDLE_TIMEOUT, used.notified()).await.is_ok() {} } => {}
                // The next read lists again, and reports the failure if it persists.
                _ = self.follow(version) => {}
            },
            Err(error) => drop(self.sender.send_replace(Some(Err(error)))),
        }
    }

    /// Summarizes one page at a time to bound memory use. Returns the resource version.
    async fn list(&self) -> Result<String, ApiError> {
        let (mut objects, mut token) = (BTreeMap::new(), String::new());
        let limit = LIST_PAGE_SIZE.to_string();
        loop {
            let path = append_query(&self.path, &[("limit", &limit), ("continue", &token)]);
            let page = timeout(SILENCE_TIMEOUT, self.client.get(&path)).await;
            let page = page.map_err(|_| build_timeout_error())??;
            for object in page["items"].as_array().into_iter().flatten() {
                objects.insert(read_metadata(object, "uid"), Arc::new((self.summarize)(object)?));
            }
            token = read_metadata(&page, "continue");
            if token.is_empty() {
                self.sender.send_replace(Some(Ok(objects)));
                return Ok(read_metadata(&page, "resourceVersion"));
            }
        }
    }

    async fn follow(&self, mut version: String) -> Result<(), ApiError> {
        let path = append_query(&self.path, &[("watch", "true"), ("allowWatchBookmarks", "true")]);
        loop {
            let path = append_query(&path, &[("resourceVersion", &version)]);
            let events = timeout(SILENCE_TIMEOUT, self.client.watch(&path, JSON)).await;
            let mut events = events.map_err(|_| build_timeout_error())??;
            while let Ok(Some(event)) = timeout(SILENCE_TIMEOUT, events.next()).await {
                version = self.apply(&event?)?;
            }
            sleep(RECONNECT_DELAY).await;
        }
    }

    /// Returns the event's resource version.
    fn apply(&self, event: &WatchEvent) -> Result<String, Failure> {
        let (object, summary) = match event {
            WatchEvent::Added(object) | WatchEvent::Modified(object) => {
                (object, Some((self.summarize)(object)?))
            }
            WatchEvent::Deleted(object) => (object, None),
            WatchEvent::Bookmark(object) => return Ok(read_metadata(object, "resourceVersion")),
        };
        self.sender.send_modify(|contents| {
            let Some(Ok(objects)) = contents else { return };
            let uid = read_metadata(object, "uid");
            match summary {
                Some(summary) => objects.insert(uid, Arc::new(summary)),
                None => objects.remove(&uid),
            };
        });
        Ok(read_metadata(object, "resourceVersion"))
    }
}

fn read_metadata(object: &Value, field: &str) -> String {
    object["metadata"][field].as_str().unwrap_or_default().to_owned()
}
