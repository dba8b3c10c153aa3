//! Waiting for a server to do something.
//!
//! In: which objects, and the revision at which they were seen. Out: nothing, or that the server hangs. Never: a look at what has changed:
//! callers list again.

use std::{fmt::Debug, time::Duration};

use anyhow::{Context, Result};
use futures::{StreamExt, pin_mut};
use kube::{
    Api, Resource,
    api::{ListParams, WatchParams},
};
use serde::de::DeserializeOwned;

/// With nothing new for so long, something hangs.
pub const STUCK: Duration = Duration::from_secs(120);

/// Waits for the next event after this revision, of the objects whose labels `listed` selects.
pub async fn next<K>(api: &Api<K>, listed: &ListParams, revision: &str) -> Result<()>
where
    K: Resource + Clone + DeserializeOwned + Debug,
{
    // A bookmark every minute would look like progress.
    let watched = WatchParams { label_selector: listed.label_selector.clone(), ..WatchParams::default().disable_bookmarks() };
    let stream = api.watch(&watched, revision).await?;
    pin_mut!(stream);
    tokio::time::timeout(STUCK, stream.next()).await.with_context(|| format!("nothing happened for {STUCK:?}"))?;
    Ok(())
}
