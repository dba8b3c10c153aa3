//! The list-and-watch protocol, under informers, commands and the dashboard.
//!
//! Nothing here sleeps or spawns: the caller decides whether and when to continue after a failure.
//! Objects are passed on as text, so the code is compiled once instead of once per kind.

use std::time::Duration;

use futures::{TryStreamExt, stream::BoxStream};
use tokio::time::timeout;

use super::{
    ApiClient, Failure, JSON, append_query,
    events::{DecodedEvent, WatchReader},
    limits::{LIST_TIMEOUT, WATCH_IDLE_TIMEOUT, WATCH_START_TIMEOUT},
    paging::{ListPage, list_pages, request_pages},
};

/// Receives the objects of a [`ListWatch`].
pub trait Sink: Send {
    /// Adds a page to the list in progress.
    fn stage(&mut self, page: &ListPage) -> serde_json::Result<()>;
    /// Drops the list in progress.
    fn discard_staged(&mut self);
    /// Replaces all objects with the completed list.
    fn commit_staged(&mut self);
    /// Adds, updates or removes an object, and returns its resource version.
    ///
    /// # Errors
    ///
    /// Fails, without any effect, if `text` cannot be decoded.
    fn apply(&mut self, text: &str, is_deleted: bool) -> serde_json::Result<Option<String>>;
}

/// What a [`ListWatch::step`] has done.
#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    Listed,
    /// A change or a bookmark arrived.
    Event,
    /// The watch ended or fell silent. The next step reopens it.
    Closed {
        had_events: bool,
    },
}

/// Follows one collection.
pub struct ListWatch {
    client: ApiClient,
    path: String,
    /// The `Accept` headers of lists and of watches.
    pub(crate) accept: (&'static str, &'static str),
    /// Asks the server to end each watch after this many seconds.
    pub(crate) timeout_seconds: Option<u32>,
    /// A watch is closed after this much silence, because a dead host never closes the connection.
    pub idle_timeout: Duration,
    /// Where the next watch starts, or `None` if a list is needed first.
    pub(crate) version: Option<String>,
    watch: Option<WatchReader>,
}

impl ListWatch {
    /// Prepares to follow `path`, which may include selectors.
    pub fn new(client: ApiClient, path: String) -> Self {
        Self {
            client,
            path,
            accept: (JSON, JSON),
            timeout_seconds: None,
            idle_timeout: WATCH_IDLE_TIMEOUT,
            version: None,
            watch: None,
        }
    }

    /// Passes a complete list or one watch event to `sink`. Not cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if a request fails or times out. The next step resumes the watch, or lists again if
    /// the resource version has expired or an event cannot be decoded.
    pub async fn step(&mut self, sink: &mut dyn Sink) -> Result<Progress, Failure> {
        if self.version.is_some() {
            let result = self.read_event(sink).await;
            if result.as_ref().is_err_and(Failure::is_expired) {
                self.version = None;
            }
            return result;
        }
        let mut result = stage(list_pages(&self.client, &self.path, self.accept.0), sink).await;
        if result.as_ref().is_err_and(Failure::is_expired) {
            // Without a limit there is no continue token that could expire again.
            sink.discard_staged();
            let pages = request_pages(&self.client, self.path.clone(), self.accept.0);
            result = stage(pages, sink).await;
        }
        self.version = Some(result.inspect_err(|_| sink.discard_staged())?);
        sink.commit_staged();
        Ok(Progress::Listed)
    }

    async fn read_event(&mut self, sink: &mut dyn Sink) -> Result<Progress, Failure> {
        let (mut watch, had_events) = match self.watch.take() {
            Some(watch) => (watch, true),
            None => (self.open_watch().await?, false),
        };
        let next = watch.next(|text, is_deleted| sink.apply(text, is_deleted));
        let event = timeout(self.idle_timeout, next).await.unwrap_or(Ok(None));
        if matches!(event, Err(kube::Error::SerdeError(_))) {
            // A resumed watch would send the same event again.
            self.version = None;
        }
        let Some(DecodedEvent::Object(version) | DecodedEvent::Bookmark(version)) = event? else {
            return Ok(Progress::Closed { had_events });
        };
        self.version = version.or(self.version.take());
        self.watch = Some(watch);
        Ok(Progress::Event)
    }

    async fn open_watch(&mut self) -> Result<WatchReader, Failure> {
        let seconds = self.timeout_seconds.map(|seconds| seconds.to_string()).unwrap_or_default();
        let query = [
            ("watch", "true"),
            ("timeoutSeconds", &seconds),
            ("allowWatchBookmarks", "true"),
            ("resourceVersion", self.version.as_deref().unwrap_or_default()),
        ];
        let path = append_query(&self.path, &query);
        let body = timeout(WATCH_START_TIMEOUT, self.client.open_stream_as(&path, self.accept.1));
        Ok(WatchReader::new(body.await.map_err(|_| build_timeout_error())??))
    }
}

/// Stages every page and returns the list's resource version.
async fn stage(
    mut pages: BoxStream<'static, Result<ListPage, Failure>>,
    sink: &mut dyn Sink,
) -> Result<String, Failure> {
    let mut version = None;
    while let Some(page) =
        timeout(LIST_TIMEOUT, pages.try_next()).await.map_err(|_| build_timeout_error())??
    {
        sink.stage(&page).map_err(Failure::invalid_object)?;
        version = page.metadata.resource_version;
    }
    Ok(version.unwrap_or_default())
}

fn build_timeout_error() -> Failure {
    Failure::Connection("the server did not respond in time".into())
}
