//! Revisions that clients name, and waiting for one that a client has seen elsewhere (spec/api.md 6.3).
//!
//! In: the revision asked for. Out: nothing once the store is that new, or 504. Never: polling; the store's watch tells.

use std::time::Duration;

use piecework_api::status::Status;
use piecework_store::Revision;

use super::Storage;
use crate::{
    error::Outcome,
    request::query::{self, Whole},
};

/// How long a read waits for a revision that does not exist yet.
pub const FRESHNESS_TIMEOUT: Duration = Duration::from_secs(3);
/// Reads that wait so; more get their 504 at once. Each is told of every write, and no revision that a client has seen needs a wait.
pub const WAITING_FOR_REVISIONS: usize = 64;

/// A `resourceVersion` of a query; 400 when it is no number.
pub(crate) fn parse(text: &str) -> Outcome<Revision> {
    text.parse::<Revision>().map_err(|error| {
        let error = query::not_whole(Whole::Unsigned, text, &error);
        Status::bad_request(format!("invalid resource version: resourceVersion: Invalid value: {text:?}: {error}")).into()
    })
}

/// Returns when the store has reached `wanted`.
pub(crate) async fn reached(storage: &Storage, wanted: Revision) -> Outcome<()> {
    let current = storage.store.revision().await?;
    if current >= wanted {
        return Ok(());
    }
    let waited = tokio::time::timeout(FRESHNESS_TIMEOUT, async {
        let Ok(_place) = storage.revision_waiters.try_acquire() else { return Ok(false) };
        let mut changes = storage.store.watch("/", current).await?;
        while let Some(batch) = changes.recv().await {
            if batch?.iter().any(|change| change.revision >= wanted) {
                return Ok(true);
            }
        }
        Ok::<bool, piecework_store::Error>(false)
    });
    match waited.await {
        Ok(Ok(true)) => Ok(()),
        Ok(Err(error)) => Err(error.into()),
        Ok(Ok(false)) | Err(_) => {
            let message = format!("Too large resource version: {wanted}, current: {current}");
            Err(Status::timeout(message, Some(Status::version_too_large_cause())).into())
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn only_so_many_wait() {
        let server = crate::tests::server().await;
        let wait = || tokio::task::unconstrained(reached(&server.api.storage, Revision::MAX)).boxed();
        let mut waiting: Vec<_> = (0..WAITING_FOR_REVISIONS).map(|_| wait()).collect();
        assert!(waiting.iter_mut().all(|one| one.now_or_never().is_none()));
        assert!(matches!(wait().now_or_never(), Some(Err(_))));
        waiting.pop();
        assert!(wait().now_or_never().is_none());
    }
}
