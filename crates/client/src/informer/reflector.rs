//! The list-and-watch loop behind an informer.
//!
//! The loop passes objects to a [`Sink`] as text, so it is compiled once instead of once per kind.

use std::convert::Infallible;

use futures::future::BoxFuture;
use kube::{
    Error,
    api::{ListParams, WatchParams},
};
use tokio::time::{Instant, sleep, timeout};

use super::{
    LIST_PAGE_SIZE, LIST_TIMEOUT, MIN_WATCH_DURATION, RECONNECT_BACKOFF, WATCH_IDLE_TIMEOUT,
    WATCH_START_TIMEOUT, WATCH_TIMEOUT_SECONDS, object_key,
};
use crate::{
    api::raw::RawApi,
    backoff::Backoff,
    patch::is_expired,
    untyped::events::{DecodedEvent, WatchReader},
};

/// The typed half of an informer. A call that fails to decode its input has no effect.
pub(super) trait Sink: Send {
    /// Adds an object to the list in progress.
    fn stage(&mut self, text: &str) -> serde_json::Result<()>;
    /// Drops the list in progress.
    fn discard_staged(&mut self);
    /// Replaces the cache contents with the completed list.
    fn commit_staged(&mut self);
    /// Adds or updates an object and returns its resource version.
    fn put(&mut self, text: &str) -> serde_json::Result<Option<String>>;
    /// Removes an object.
    fn delete(&mut self, key: &str);
}

pub(super) struct Reflector {
    api: RawApi,
    selectors: ListParams,
    sink: Box<dyn Sink>,
    backoff: Backoff,
}

/// The reason a watch stopped.
enum WatchExit {
    /// The server closed it normally.
    Closed,
    /// The resource version was compacted, so a relist is needed.
    Expired,
    /// The request or connection failed. Retry from the last resource version.
    Failed(String),
    /// An event could not be decoded. Resuming would hit it again, so a relist is needed.
    Undecodable(String),
}

impl Reflector {
    /// Returns a future that keeps `sink` up to date until it is dropped.
    #[inline(never)]
    pub(super) fn start(
        api: RawApi,
        selectors: ListParams,
        sink: Box<dyn Sink>,
    ) -> BoxFuture<'static, Infallible> {
        Box::pin(Reflector { api, selectors, sink, backoff: Backoff::new(RECONNECT_BACKOFF) }.run())
    }

    async fn run(mut self) -> Infallible {
        loop {
            match self.list().await {
                Ok(version) => {
                    self.sink.commit_staged();
                    self.follow(version).await;
                }
                Err(reason) => {
                    self.sink.discard_staged();
                    let delay = self.backoff.record_failure();
                    tracing::warn!(
                        resource = self.api.request.url_path,
                        reason,
                        ?delay,
                        "list failed"
                    );
                    sleep(delay).await;
                }
            }
        }
    }

    /// Stages all objects and returns the list's resource version. Falls back to an unpaged list if
    /// a continue token expires.
    async fn list(&mut self) -> Result<String, String> {
        match self.list_pages(Some(LIST_PAGE_SIZE)).await {
            Err(PageError::Expired) => self.list_pages(None).await,
            outcome => outcome,
        }
        .map_err(|error| match error {
            PageError::Expired => "the list expired".to_owned(),
            PageError::Failed(reason) => reason,
        })
    }

    // Stages the objects of every page and returns the list's resource version.
    async fn list_pages(&mut self, limit: Option<u32>) -> Result<String, PageError> {
        let mut parameters = ListParams {
            label_selector: self.selectors.label_selector.clone(),
            field_selector: self.selectors.field_selector.clone(),
            limit,
            ..ListParams::default()
        };
        self.sink.discard_staged();
        loop {
            let page = match timeout(LIST_TIMEOUT, self.api.list(&parameters)).await {
                Ok(Ok(page)) => page,
                Ok(Err(error)) if is_expired(&error) => return Err(PageError::Expired),
                Ok(Err(error)) => return Err(PageError::Failed(error.to_string())),
                Err(_) => return Err(PageError::Failed("request timed out".to_owned())),
            };
            for text in page.items() {
                self.sink.stage(text).map_err(|error| PageError::Failed(error.to_string()))?;
            }
            match page.metadata.continue_.filter(|token| !token.is_empty()) {
                Some(token) => parameters.continue_token = Some(token),
                None => {
                    let version = page.metadata.resource_version.unwrap_or_default();
                    return Ok(version);
                }
            }
        }
    }

    /// Watches from `version`, reconnecting until a relist is needed.
    async fn follow(&mut self, mut version: String) {
        let mut was_disconnected = false;
        loop {
            let resource = self.api.request.url_path.clone();
            let start = Instant::now();
            let exit = self.watch_once(&mut version).await;
            if start.elapsed() >= MIN_WATCH_DURATION {
                self.backoff.reset();
            }
            match exit {
                WatchExit::Closed => {}
                WatchExit::Expired => {
                    if was_disconnected {
                        // The server has recovered and the cache is stale, so relist promptly.
                        self.backoff.reset();
                    }
                    let delay = self.backoff.record_failure();
                    tracing::info!(resource, version, "resource version expired; relisting");
                    return sleep(delay).await;
                }
                WatchExit::Failed(reason) => {
                    was_disconnected = true;
                    let delay = self.backoff.record_failure();
                    tracing::warn!(resource, version, reason, ?delay, "watch failed; retrying");
                    sleep(delay).await;
                }
                WatchExit::Undecodable(reason) => {
                    let delay = self.backoff.record_failure();
                    tracing::error!(
                        resource,
                        version,
                        reason,
                        ?delay,
                        "failed to decode a watch event; relisting"
                    );
                    return sleep(delay).await;
                }
            }
        }
    }

    async fn watch_once(&mut self, version: &mut String) -> WatchExit {
        let parameters = WatchParams {
            label_selector: self.selectors.label_selector.clone(),
            field_selector: self.selectors.field_selector.clone(),
            timeout: Some(WATCH_TIMEOUT_SECONDS),
            bookmarks: true,
            send_initial_events: false,
        };
        let start = Instant::now();
        let watch = WatchReader::watch(&self.api, &parameters, version);
        let mut events = match timeout(WATCH_START_TIMEOUT, watch).await {
            Ok(Ok(events)) => events,
            Ok(Err(error)) => return classify_error(&error),
            Err(_) => return WatchExit::Failed("timed out establishing the watch".to_owned()),
        };
        let mut has_events = false;
        loop {
            let event = match timeout(WATCH_IDLE_TIMEOUT, events.next(|text| self.sink.put(text)))
                .await
            {
                Ok(Ok(Some(event))) => event,
                Ok(Err(error)) => return classify_error(&error),
                Ok(Ok(None)) if has_events || start.elapsed() >= MIN_WATCH_DURATION => {
                    return WatchExit::Closed;
                }
                Ok(Ok(None)) => {
                    return WatchExit::Failed("the server closed the watch immediately".to_owned());
                }
                Err(_) => return WatchExit::Failed("idle timeout".to_owned()),
            };
            has_events = true;
            self.backoff.reset();
            self.handle_event(event, version);
        }
    }

    fn handle_event(&mut self, event: DecodedEvent<Option<String>>, version: &mut String) {
        let newer = match event {
            DecodedEvent::Put(newer) | DecodedEvent::Bookmark(newer) => newer,
            DecodedEvent::Deleted(metadata) => {
                self.sink.delete(&object_key(&metadata));
                metadata.resource_version
            }
        };
        if let Some(newer) = newer {
            *version = newer;
        }
    }
}

enum PageError {
    Expired,
    Failed(String),
}

fn classify_error(error: &Error) -> WatchExit {
    if is_expired(error) {
        return WatchExit::Expired;
    }
    match error {
        Error::SerdeError(_) => WatchExit::Undecodable(error.to_string()),
        _ => WatchExit::Failed(error.to_string()),
    }
}
