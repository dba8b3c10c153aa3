//! Waits for watch events. The events are discarded; callers list again.

use std::{fmt::Debug, time::Duration};

use anyhow::{Context, Result};
use futures::{StreamExt, pin_mut};
use kube::{
    Api, Resource,
    api::{ListParams, WatchParams},
};
use serde::de::DeserializeOwned;

/// The server is considered hung after this long without progress.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Waits for the next event after `revision` on objects that match the label selector of
/// `list_params`.
pub async fn wait_for_event<K>(api: &Api<K>, list_params: &ListParams, revision: &str) -> Result<()>
where
    K: Resource + Clone + DeserializeOwned + Debug,
{
    // A bookmark every minute would look like progress.
    let watch_params = WatchParams {
        label_selector: list_params.label_selector.clone(),
        ..WatchParams::default().disable_bookmarks()
    };
    let stream = api.watch(&watch_params, revision).await?;
    pin_mut!(stream);
    tokio::time::timeout(STALL_TIMEOUT, stream.next())
        .await
        .with_context(|| format!("no event within {STALL_TIMEOUT:?}"))?;
    Ok(())
}
