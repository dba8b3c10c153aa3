//! Parses client-supplied revisions and waits for the store to reach them (spec/api.md 6.3).

use std::time::Duration;

use piecework_api::status::Status;
use piecework_store::Revision;

use super::Storage;
use crate::{
    error::ApiResult,
    request::query::{self, Signedness},
};

/// How long a read waits for a revision that does not exist yet.
pub const FRESHNESS_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum reads waiting for a future revision; further ones get 504 immediately. Each waiter
/// watches every write, and a revision that a client has really seen needs no wait.
pub const MAX_REVISION_WAITERS: usize = 64;

/// Parses a `resourceVersion` query parameter. Fails with 400 if it is not a number.
pub(crate) fn parse(text: &str) -> ApiResult<Revision> {
    text.parse::<Revision>().map_err(|error| {
        let error = query::format_int_error(Signedness::Unsigned, text, &error);
        Status::bad_request(format!(
            "invalid resource version: resourceVersion: Invalid value: {text:?}: {error}"
        ))
        .into()
    })
}

/// Waits until the store reaches `target`, or fails with 504.
pub(crate) async fn wait_for(storage: &Storage, target: Revision) -> ApiResult<()> {
    let current = storage.store.revision().await?;
    if current >= target {
        return Ok(());
    }
    let wait = tokio::time::timeout(FRESHNESS_TIMEOUT, async {
        let Ok(_permit) = storage.revision_waiters.try_acquire() else { return Ok(false) };
        let mut changes = storage.store.watch("/", current).await?;
        while let Some(batch) = changes.recv().await {
            if batch?.iter().any(|change| change.revision >= target) {
                return Ok(true);
            }
        }
        Ok::<bool, piecework_store::Error>(false)
    });
    match wait.await {
        Ok(Ok(true)) => Ok(()),
        Ok(Err(error)) => Err(error.into()),
        Ok(Ok(false)) | Err(_) => {
            let message = format!("Too large resource version: {target}, current: {current}");
            Err(Status::timeout(message, Some(Status::version_too_large_cause())).into())
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn limits_concurrent_waiters() {
        let server = crate::tests::server().await;
        let wait =
            || tokio::task::unconstrained(wait_for(&server.api.storage, Revision::MAX)).boxed();
        let mut waiting: Vec<_> = (0..MAX_REVISION_WAITERS).map(|_| wait()).collect();
        assert!(waiting.iter_mut().all(|future| future.now_or_never().is_none()));
        assert!(matches!(wait().now_or_never(), Some(Err(_))));
        waiting.pop();
        assert!(wait().now_or_never().is_none());
    }
}
