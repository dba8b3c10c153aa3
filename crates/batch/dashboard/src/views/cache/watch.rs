//! Summaries of a collection's objects, kept current by a watch while they are in use.
//!
//! Unlike an informer, this never serves data after a failure: every read also asks the server for
//! one object, and a broken watch discards the summaries.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use piecework_client::{
    metadata_only::StoredVersion,
    untyped::{
        ApiClient, append_query,
        limits::RECONNECT_DELAY,
        list_watch::{ListWatch, Progress, Sink},
        paging::ListPage,
    },
};
use tokio::{
    sync::{Notify, watch},
    task::AbortHandle,
    time::{sleep, timeout},
};

use super::{IDLE_TIMEOUT, build_timeout_error};
use crate::ApiError;

/// A watch is reopened after this much silence, because a dead host never closes the connection.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(75);

/// Converts the JSON text of an object.
type Summarize<T> = fn(&str) -> serde_json::Result<T>;
/// By namespace and name.
type Summaries<T> = BTreeMap<(Option<String>, Option<String>), Arc<T>>;
/// `None` until the collection has been listed.
type Contents<T> = Option<Result<Summaries<T>, ApiError>>;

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
        let mut subscriptions = self.0.lock();
        subscriptions.retain(|_, subscription| !subscription.task.is_finished());
        let subscription = subscriptions.entry(path.clone()).or_insert_with(|| {
            let ((sender, contents), used) = (watch::channel(None), Arc::new(Notify::new()));
            let mut source = ListWatch::new(client.clone(), path);
            source.idle_timeout = SILENCE_TIMEOUT;
            let summarizer = Summarizer { summarize, staged: Summaries::new(), sender };
            let task = tokio::spawn(summarizer.run(source, used.clone())).abort_handle();
            Subscription { contents, used, task }
        });
        subscription.used.notify_one();
        subscription.contents.clone()
    }
}

struct Summarizer<T> {
    summarize: Summarize<T>,
    staged: Summaries<T>,
    sender: watch::Sender<Contents<T>>,
}

impl<T: Send + Sync> Summarizer<T> {
    /// Runs until the first failure, or until the summaries are no longer used.
    async fn run(mut self, mut source: ListWatch, used: Arc<Notify>) {
        if let Err(failure) = source.step(&mut self).await {
            self.sender.send_replace(Some(Err(failure.into())));
            return;
        }
        let follow = async {
            while let Ok(progress) = source.step(&mut self).await {
                if progress != Progress::Event {
                    sleep(RECONNECT_DELAY).await;
                }
            }
        };
        tokio::select! {
            biased;
            () = async { while timeout(IDLE_TIMEOUT, used.notified()).await.is_ok() {} } => {}
            // The next read lists again, and reports the failure if it persists.
            () = follow => {}
        }
    }
}

impl<T: Send + Sync> Sink for Summarizer<T> {
    fn stage(&mut self, page: &ListPage) -> serde_json::Result<()> {
        for text in page.items() {
            let StoredVersion { namespace, name, .. } = StoredVersion::from_json(text)?;
            self.staged.insert((namespace, name), Arc::new((self.summarize)(text)?));
        }
        Ok(())
    }

    fn discard_staged(&mut self) {
        self.staged.clear();
    }

    fn commit_staged(&mut self) {
        self.sender.send_replace(Some(Ok(std::mem::take(&mut self.staged))));
    }

    fn apply(&mut self, text: &str, is_deleted: bool) -> serde_json::Result<Option<String>> {
        let StoredVersion { namespace, name, resource_version } = StoredVersion::from_json(text)?;
        let summary = if is_deleted { None } else { Some((self.summarize)(text)?) };
        self.sender.send_modify(|contents| {
            let Some(Ok(objects)) = contents else { return };
            match summary {
                Some(summary) => objects.insert((namespace, name), Arc::new(summary)),
                None => objects.remove(&(namespace, name)),
            };
        });
        Ok(resource_version)
    }
}
