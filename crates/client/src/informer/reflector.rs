//! The list-and-watch loop behind an informer.
//!
//! The loop passes objects to a [`Sink`] as text, so it is compiled once instead of once per kind.

use std::convert::Infallible;

use futures::future::BoxFuture;
use kube::Error;
use kube::api::{ListParams, WatchParams};
use tokio::time::{Instant, sleep, timeout};

use super::events::{Event, Events};
use super::{LIST_PAGE, LIST_TIMEOUT, RECONNECT, WATCH_MINIMUM, WATCH_SECONDS, WATCH_SILENCE, WATCH_START_TIMEOUT, object_key};
use crate::{api::raw::RawApi, backoff::Backoff, patch::is_expired};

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

/// Why a watch is over.
enum Ended {
    /// Closed by the server in good order, or after events had come.
    Closed,
    /// The resource version is no longer known: list again.
    Expired,
    /// Lost or refused: try again from the last resource version, later.
    Failed(String),
    /// An event could not be read. Watching from before it would meet it again, so list.
    Unreadable(String),
}

impl Reflector {
    /// Returns a future that keeps `sink` up to date until it is dropped.
    #[inline(never)]
    pub(super) fn start(api: RawApi, selectors: ListParams, sink: Box<dyn Sink>) -> BoxFuture<'static, Infallible> {
        Box::pin(Reflector { api, selectors, sink, backoff: Backoff::new(RECONNECT) }.run())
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
                    let delay = self.backoff.fail();
                    tracing::warn!(resource = self.api.request.url_path, reason, ?delay, "list failed");
                    sleep(delay).await;
                }
            }
        }
    }

    /// All objects as of one resource version. When a later page has expired, everything is asked for at once.
    async fn list(&mut self) -> Result<String, String> {
        match self.list_pages(Some(LIST_PAGE)).await {
            Err(PageError::Expired) => self.list_pages(None).await,
            outcome => outcome,
        }
        .map_err(|error| match error {
            PageError::Expired => "the list expired".to_owned(),
            PageError::Failed(reason) => reason,
        })
    }

    // `&mut self` although nothing changes: handlers are Send but not Sync, so a shared borrow could not be held over an await.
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
                Err(_) => return Err(PageError::Failed("no answer in time".to_owned())),
            };
            for text in page.items.into_iter().flatten() {
                self.sink.stage(text.get()).map_err(|error| PageError::Failed(error.to_string()))?;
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

    /// Watches from `version` on, again and again, until a new list is needed.
    async fn follow(&mut self, mut version: String) {
        let mut lost = false;
        loop {
            let resource = self.api.request.url_path.clone();
            let begun = Instant::now();
            let ended = self.watch_once(&mut version).await;
            if begun.elapsed() >= WATCH_MINIMUM {
                self.backoff.reset();
            }
            match ended {
                Ended::Closed => {}
                Ended::Expired => {
                    if lost {
                        // The server is back: what was waited for is over, and the cache is old.
                        self.backoff.reset();
                    }
                    let delay = self.backoff.fail();
                    tracing::info!(resource, version, "history is gone, listing again");
                    return sleep(delay).await;
                }
                Ended::Failed(reason) => {
                    lost = true;
                    let delay = self.backoff.fail();
                    tracing::warn!(resource, version, reason, ?delay, "watch lost");
                    sleep(delay).await;
                }
                Ended::Unreadable(reason) => {
                    let delay = self.backoff.fail();
                    tracing::error!(resource, version, reason, ?delay, "unreadable watch event, listing again");
                    return sleep(delay).await;
                }
            }
        }
    }

    async fn watch_once(&mut self, version: &mut String) -> Ended {
        let parameters = WatchParams {
            label_selector: self.selectors.label_selector.clone(),
            field_selector: self.selectors.field_selector.clone(),
            timeout: Some(WATCH_SECONDS),
            bookmarks: true,
            send_initial_events: false,
        };
        let begun = Instant::now();
        let watch = Events::watch(&self.api, &parameters, version);
        let mut events = match timeout(WATCH_START_TIMEOUT, watch).await {
            Ok(Ok(events)) => events,
            Ok(Err(error)) => return ended_by(&error),
            Err(_) => return Ended::Failed("the watch did not begin in time".to_owned()),
        };
        let mut has_events = false;
        loop {
            let event = match timeout(WATCH_SILENCE, events.next(|text| self.sink.put(text))).await {
                Ok(Ok(Some(event))) => event,
                Ok(Err(error)) => return ended_by(&error),
                Ok(Ok(None)) if has_events || begun.elapsed() >= WATCH_MINIMUM => return Ended::Closed,
                Ok(Ok(None)) => return Ended::Failed("closed at once".to_owned()),
                Err(_) => return Ended::Failed("silent for too long".to_owned()),
            };
            has_events = true;
            self.backoff.reset();
            self.handle(event, version);
        }
    }

    fn handle(&mut self, event: Event<Option<String>>, version: &mut String) {
        let newer = match event {
            Event::Put(newer) | Event::Bookmark(newer) => newer,
            Event::Deleted(metadata) => {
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

fn ended_by(error: &Error) -> Ended {
    if is_expired(error) {
        return Ended::Expired;
    }
    match error {
        Error::SerdeError(_) => Ended::Unreadable(error.to_string()),
        _ => Ended::Failed(error.to_string()),
    }
}
