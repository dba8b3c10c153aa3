//! Reuses the results of reads that cannot be watched, for a time proportional to their cost.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::{IDLE_TIMEOUT, build_timeout_error};
use crate::ApiError;

/// A result is reused for this multiple of the time that it took to read.
const REUSE_FACTOR: u32 = 10;
/// The longest reuse, so that one stalled read does not freeze a view.
const MAX_REUSE: Duration = Duration::from_secs(15);
/// How long a request waits for a new result if it can use the previous one.
const REFRESH_WAIT: Duration = Duration::from_millis(500);
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// The latest read for each key.
pub struct Throttle<T>(Mutex<BTreeMap<String, ThrottledRead<T>>>);

/// A read that is running in the background or has finished.
pub struct ThrottledRead<T> {
    result: Shared<BoxFuture<'static, Result<Expiring<T>, ApiError>>>,
    previous: Option<Arc<T>>,
    used_at: Instant,
}

type Expiring<T> = (Arc<T>, Instant);

impl<T> Default for Throttle<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Send + Sync + 'static> Throttle<T> {
    /// Returns the last result whatever its age, for data that does not change under its key.
    pub fn reuse(&self, key: &str) -> Option<Arc<T>> {
        let mut reads = self.0.lock();
        let read = reads.get_mut(key)?;
        read.used_at = Instant::now();
        read.result.peek()?.as_ref().ok().map(|(value, _)| Arc::clone(value))
    }

    /// Runs `read` only if [`Self::reuse`] has no result.
    pub async fn read_once(
        &self,
        key: String,
        read: impl Future<Output = Result<T, ApiError>> + Send + 'static,
    ) -> Result<Arc<T>, ApiError> {
        match self.reuse(&key) {
            Some(value) => Ok(value),
            None => self.start(key, read).wait().await,
        }
    }

    /// Starts `read`, unless an earlier one is running or can be reused. Failures are not reused.
    pub fn start(
        &self,
        key: String,
        read: impl Future<Output = Result<T, ApiError>> + Send + 'static,
    ) -> ThrottledRead<T> {
        let mut reads = self.0.lock();
        let now = Instant::now();
        // A browser that times out must find the same read when it retries.
        reads.retain(|_, read| now < read.used_at + IDLE_TIMEOUT || read.result.peek().is_none());
        let spawn = || {
            let result = measure(read).boxed().shared();
            tokio::spawn(result.clone());
            result
        };
        let (result, previous) = match reads.remove(&key) {
            Some(last) => match last.result.peek() {
                Some(Ok((value, expiry))) if *expiry <= now => (spawn(), Some(value.clone())),
                Some(Err(_)) => (spawn(), None),
                _ => (last.result, last.previous),
            },
            None => (spawn(), None),
        };
        let clone_read =
            || ThrottledRead { result: result.clone(), previous: previous.clone(), used_at: now };
        reads.insert(key, clone_read());
        clone_read()
    }
}

impl<T> ThrottledRead<T> {
    /// Returns whether no result exists yet, not even an earlier one.
    pub fn is_initial(&self) -> bool {
        self.previous.is_none() && self.result.peek().is_none()
    }

    /// Returns the result, or the previous one if the read is slow.
    pub async fn wait(self) -> Result<Arc<T>, ApiError> {
        let result = async { Ok(self.result.await?.0) };
        match self.previous {
            Some(previous) => timeout(REFRESH_WAIT, result).await.unwrap_or(Ok(previous)),
            None => result.await,
        }
    }
}

async fn measure<T>(
    read: impl Future<Output = Result<T, ApiError>>,
) -> Result<Expiring<T>, ApiError> {
    let start = Instant::now();
    let value = timeout(READ_TIMEOUT, read).await.map_err(|_| build_timeout_error())??;
    Ok((Arc::new(value), Instant::now() + MAX_REUSE.min(start.elapsed() * REUSE_FACTOR)))
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, sleep};

    use super::*;

    async fn read(throttle: &Throttle<u32>, seconds: u64, value: Option<u32>) -> Option<u32> {
        let read = throttle.start(String::new(), async move {
            sleep(Duration::from_secs(seconds)).await;
            value.ok_or_else(build_timeout_error)
        });
        read.wait().await.ok().map(|value| *value)
    }

    #[tokio::test(start_paused = true)]
    async fn reuses_slow_results_and_reports_failures() {
        let throttle = &Throttle::default();
        assert_eq!(read(throttle, 1, Some(1)).await, Some(1));
        advance(Duration::from_secs(9)).await;
        assert_eq!(read(throttle, 0, Some(2)).await, Some(1));
        advance(Duration::from_secs(2)).await;
        assert_eq!(read(throttle, 1, Some(3)).await, Some(1));
        advance(Duration::from_secs(1)).await;
        assert_eq!(read(throttle, 0, Some(4)).await, Some(3));
        advance(MAX_REUSE).await;
        assert_eq!(read(throttle, 0, None).await, None);
        assert_eq!(read(throttle, 0, Some(5)).await, Some(5));
    }

    #[tokio::test(start_paused = true)]
    async fn keeps_a_read_that_outlasts_its_request() {
        let throttle = &Throttle::default();
        assert!(timeout(IDLE_TIMEOUT, read(throttle, 45, Some(1))).await.is_err());
        assert_eq!(read(throttle, 0, Some(2)).await, Some(1));
    }
}
