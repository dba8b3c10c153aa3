//! Repeats requests during a short outage of a store.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::{Blob, BlobStore, BlobStream, Digest, Limits, Result, blobs::collect, stream_bytes};

const MIN_DELAY: Duration = Duration::from_millis(200);
const MAX_DELAY: Duration = Duration::from_secs(5);

/// Retries the transient errors of another store. It is for small blobs, such as those of
/// snapshots: `put` holds one in memory, and only `get_bytes` repeats an interrupted download.
pub struct RetryingStore {
    inner: Arc<dyn BlobStore>,
    max_outage: Duration,
    /// Shared by all requests, so that each does not wait again for a store that stays down.
    outage_start: Mutex<Option<Instant>>,
}

impl RetryingStore {
    /// Stops retrying once `inner` has failed for `max_outage`, until it responds again.
    pub fn new(inner: Arc<dyn BlobStore>, max_outage: Duration) -> Self {
        Self { inner, max_outage, outage_start: Mutex::default() }
    }

    /// Repeats any request to the same service.
    ///
    /// # Errors
    ///
    /// Returns an error of `send` that is not transient or has outlasted the limit.
    pub async fn retry<T, F: Future<Output = Result<T>>>(&self, send: impl Fn() -> F) -> Result<T> {
        let mut start: Option<Instant> = None;
        loop {
            let error = match send().await {
                Err(error) if error.is_transient() => error,
                result => {
                    *self.outage_start.lock() = None;
                    return result;
                }
            };
            let shared_start = *self.outage_start.lock().get_or_insert_with(Instant::now);
            let elapsed = start.get_or_insert(shared_start).elapsed();
            if elapsed >= self.max_outage {
                return Err(error);
            }
            sleep(elapsed.clamp(MIN_DELAY, MAX_DELAY)).await;
        }
    }
}

#[async_trait]
impl BlobStore for RetryingStore {
    async fn find_missing(&self, digests: &[Digest]) -> Result<Vec<Digest>> {
        self.retry(|| self.inner.find_missing(digests)).await
    }

    async fn put(&self, digest: &Digest, size: u64, stream: BlobStream) -> Result<()> {
        let bytes = collect(stream).await?;
        let open = || Ok(stream_bytes(bytes.clone()));
        self.retry(|| self.inner.put_from(digest, size, &open)).await
    }

    async fn get(&self, digest: &Digest) -> Result<Blob> {
        self.retry(|| self.inner.get(digest)).await
    }

    async fn limits(&self) -> Result<Limits> {
        self.retry(|| self.inner.limits()).await
    }

    async fn get_bytes(&self, digest: &Digest, max_bytes: u64) -> Result<Bytes> {
        self.retry(|| self.inner.get_bytes(digest, max_bytes)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Bucket, Error};

    #[tokio::test(start_paused = true)]
    async fn outlasts_a_short_outage_and_waits_once_for_a_long_one() {
        let store = RetryingStore::new(Arc::new(Bucket::in_memory()), Duration::from_secs(30));
        for (seconds, succeeds) in [(20, true), (60, false), (1, false), (0, true), (20, true)] {
            let end = Instant::now() + Duration::from_secs(seconds);
            let send = || async move {
                if Instant::now() < end { Err(Error::Unavailable("down".into())) } else { Ok(()) }
            };
            assert_eq!(store.retry(send).await.is_ok(), succeeds, "{seconds}");
        }
        let start = Instant::now();
        assert!(store.get_bytes(&Digest::of(b"missing"), 10).await.is_err());
        assert!(start.elapsed() < MIN_DELAY);
    }
}
