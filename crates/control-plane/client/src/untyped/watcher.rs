//! A list-and-watch stream that recovers from lost connections and expired resource versions.

use futures::{
    Stream, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use serde_json::Value;
use tokio::time::sleep;

use super::{
    ApiClient, Failure, JSON,
    limits::{RECONNECT_ATTEMPTS, RECONNECT_DELAY},
    list_watch::{ListWatch, Progress, Sink},
    paging::{ListPage, list_pages},
};

/// The number of retries after which an outage is reported.
pub const OUTAGE_NOTICE_ATTEMPTS: u32 = 3;
const OUTAGE_NOTICE: &str =
    "the server is unavailable; the Job continues, so waiting for it to return";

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
pub async fn list(client: &ApiClient, path: &str) -> Result<(Vec<Value>, String), Failure> {
    let mut items = Vec::new();
    let mut version = None;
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

/// Lists and then watches a collection. `path` may include selectors.
///
/// The stream fails on a non-retryable error or after `RECONNECT_ATTEMPTS` consecutive retries.
pub fn follow(
    client: &ApiClient,
    path: &str,
) -> impl Stream<Item = Result<Change, Failure>> + Send + use<> {
    stream_changes(ListWatch::new(client.clone(), path.to_owned()), |failures| {
        failures < RECONNECT_ATTEMPTS
    })
}

/// Like [`follow`], but waits through outages of any length, and says so.
pub fn follow_through_outages(
    client: &ApiClient,
    path: &str,
) -> BoxStream<'static, Result<Change, Failure>> {
    let client = client.clone();
    let source = ListWatch::new(client.clone(), path.to_owned());
    stream_changes(source, move |failures| {
        if failures == OUTAGE_NOTICE_ATTEMPTS {
            client.warn_once(OUTAGE_NOTICE);
        }
        true
    })
}

/// Watches a collection after `version`, or from its current state if that is empty. The stream
/// never lists, and ends with the first failure. `accept` is the media type of the objects.
pub fn resume(
    client: &ApiClient,
    path: &str,
    version: &str,
    accept: &'static str,
) -> BoxStream<'static, Result<Change, Failure>> {
    let mut source = ListWatch::new(client.clone(), path.to_owned());
    source.version = Some(version.to_owned());
    source.accept = (accept, accept);
    stream_changes(source, |_| false)
}

/// Returns the resource version of a watched object, which may be wrapped in a Table.
pub fn find_version(object: &Value) -> Option<&str> {
    let candidates = [&object["rows"][0]["object"], object];
    candidates.into_iter().find_map(|object| object["metadata"]["resourceVersion"].as_str())
}

/// `may_retry` gets the number of consecutive retries so far.
fn stream_changes(
    source: ListWatch,
    may_retry: impl Fn(u32) -> bool + Send + 'static,
) -> BoxStream<'static, Result<Change, Failure>> {
    stream::try_unfold((source, 0, may_retry), |(mut source, mut failures, may_retry)| async move {
        let mut next = NextChange::default();
        while next.change.is_none() {
            match source.step(&mut next).await {
                Ok(Progress::Event) => failures = 0,
                Ok(Progress::Closed { had_events: false }) => sleep(RECONNECT_DELAY).await,
                Ok(_) => {}
                Err(failure) if failure.is_retryable() && may_retry(failures) => {
                    failures += 1;
                    if failures > 1 || !failure.is_expired() {
                        sleep(RECONNECT_DELAY).await;
                    }
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(next.change.map(|change| (change, (source, failures, may_retry))))
    })
    .boxed()
}

#[derive(Default)]
struct NextChange {
    staged: Vec<Value>,
    change: Option<Change>,
}

impl Sink for NextChange {
    fn stage(&mut self, page: &ListPage) -> serde_json::Result<()> {
        self.staged.extend(decode_items(page)?);
        Ok(())
    }

    fn discard_staged(&mut self) {
        self.staged.clear();
    }

    fn commit_staged(&mut self) {
        self.change = Some(Change::Listed(std::mem::take(&mut self.staged)));
    }

    fn apply(&mut self, text: &str, is_deleted: bool) -> serde_json::Result<Option<String>> {
        let object: Value = text.parse()?;
        let version = find_version(&object).map(str::to_owned);
        self.change =
            Some(if is_deleted { Change::Deleted(object) } else { Change::Changed(object) });
        Ok(version)
    }
}
