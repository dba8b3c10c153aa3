//! Runs blocking archive calls on a bounded number of threads, and tracks their failures.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use jiff::Timestamp;
use parking_lot::Mutex;
use piecework_api::status::Status;
use piecework_history::{Archive, Error};
use piecework_telemetry::metrics;
use prometheus_client::{metrics::counter::Counter, registry::Registry};
use tokio::{
    sync::{Notify, Semaphore},
    time::{Instant, timeout},
};

use super::build_gone_error;
use crate::{
    clock::Clock,
    error::{ApiError, ApiResult},
    offload,
};

/// How long a write to the store waits for the archive. Recording then continues in the background.
pub const RECORD_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum recordings in progress. Further ones are counted as failures.
pub const MAX_PENDING_RECORDINGS: u32 = 4096;
/// Maximum threads of each [`Pool`], in the order of its variants.
const POOL_THREADS: [usize; 7] = [4, 2, 4, 4, 2, 2, 32];
/// Minimum time between two log messages about failures.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A class of archive calls with its own threads, so that it cannot starve the others.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pool {
    Read,
    Write,
    /// One chunk of an output that is being stored.
    Upload,
    /// One chunk of an output that is being read, or its reader's lease.
    Download,
    /// Retention, syncs and purges.
    Maintenance,
    /// Reads of whole Jobs or outputs. Recording depends on `Read`, so they must not fill it.
    Scan,
    /// Syncs that a response waits for. Those that wait together share one fsync.
    Sync,
}

#[derive(Default)]
struct FailureLog {
    logged_at: Option<Instant>,
    last_failed_write: Option<(Timestamp, String)>,
}

/// The asynchronous interface of an [`Archive`].
pub(crate) struct ArchiveExecutor {
    pub(crate) archive: Arc<Archive>,
    /// Notified after each write.
    pub(crate) written: Notify,
    pub(super) failures: Counter,
    clock: Clock,
    pools: [Arc<Semaphore>; POOL_THREADS.len()],
    recordings: Arc<Semaphore>,
    /// The number of recordings that timed out and are still running. While there are any, writes
    /// to the store do not wait for their recordings.
    overdue: AtomicUsize,
    /// Running recordings that their write did not wait for, including the overdue ones.
    unawaited: AtomicUsize,
    /// Whether a recording was dropped, and [`Self::save_loss`] has not noted that in the archive
    /// yet.
    has_unsaved_loss: AtomicBool,
    failure_log: Mutex<FailureLog>,
}

impl ArchiveExecutor {
    pub(super) fn new(archive: Arc<Archive>, clock: Clock) -> Self {
        ArchiveExecutor {
            archive,
            written: Notify::new(),
            failures: Counter::default(),
            clock,
            pools: POOL_THREADS.map(|threads| Arc::new(Semaphore::new(threads))),
            recordings: Arc::new(Semaphore::new(MAX_PENDING_RECORDINGS as usize)),
            overdue: AtomicUsize::new(0),
            unawaited: AtomicUsize::new(0),
            has_unsaved_loss: AtomicBool::new(false),
            failure_log: Mutex::default(),
        }
    }

    /// Runs `call` on a blocking thread, or inline on a single-threaded runtime, which keeps
    /// simulations deterministic.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        pool: Pool,
        call: impl FnOnce(&Archive) -> Result<T, Error> + Send + 'static,
    ) -> ApiResult<T> {
        let result = if offload::is_multi_threaded() {
            let permit = self.pools[pool as usize].clone().acquire_owned().await;
            let archive = self.archive.clone();
            let task = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                call(&archive)
            });
            task.await.unwrap_or_else(|error| Err(Error::Unavailable(error.to_string())))
        } else {
            call(&self.archive)
        };
        if pool == Pool::Write {
            self.written.notify_one();
        }
        result.map_err(|error| self.convert_error(pool, &error))
    }

    /// Runs `recording` to its end even if the caller is cancelled, and waits for it unless the
    /// archive is slow.
    pub(super) async fn record(
        self: &Arc<Self>,
        recording: impl Future<Output = ApiResult<()>> + Send + 'static,
    ) {
        let Ok(permit) = self.recordings.clone().try_acquire_owned() else {
            self.note_loss();
            return self.count_failure(Pool::Write, "the history archive is not responding");
        };
        let executor = self.clone();
        let mut task = tokio::spawn(async move {
            let failures = executor.failures.get();
            // `run` counts the failures of the archive, but not those of the store.
            if let Err(ApiError::Status(status)) = recording.await
                && status.code >= 500
                && executor.failures.get() == failures
            {
                executor.count_failure(Pool::Write, &status.message);
            }
            drop(permit);
        });
        let should_wait = self.overdue.load(Ordering::Relaxed) == 0;
        if should_wait && timeout(RECORD_TIMEOUT, &mut task).await.is_ok() {
            return;
        }
        let overdue = usize::from(should_wait);
        self.overdue.fetch_add(overdue, Ordering::Relaxed);
        self.unawaited.fetch_add(1, Ordering::SeqCst);
        let executor = self.clone();
        tokio::spawn(async move {
            let _ = task.await;
            executor.overdue.fetch_sub(overdue, Ordering::Relaxed);
            executor.unawaited.fetch_sub(1, Ordering::SeqCst);
        });
    }

    /// Returns whether the archive may lack a completed write to the store, because the recording
    /// of that write is still running.
    pub(crate) fn is_behind(&self) -> bool {
        self.unawaited.load(Ordering::SeqCst) > 0
    }

    /// Waits for the recordings in progress. New ones fail meanwhile.
    pub(super) async fn drain(&self) {
        let _ = self.recordings.acquire_many(MAX_PENDING_RECORDINGS).await;
    }

    /// Notes that a recording will not be retried.
    pub(super) fn note_loss(&self) {
        self.has_unsaved_loss.store(true, Ordering::SeqCst);
        self.written.notify_one();
    }

    /// Saves a noted loss in the archive, so that readers are still warned after a restart.
    pub(super) async fn save_loss(&self) -> ApiResult<()> {
        if !self.has_unsaved_loss.swap(false, Ordering::SeqCst) {
            return Ok(());
        }
        self.run(Pool::Maintenance, Archive::record_loss).await.inspect_err(|_| self.note_loss())
    }

    fn convert_error(&self, pool: Pool, error: &Error) -> ApiError {
        let message = error.to_string();
        match error {
            Error::NotFound(_) => Status::failure(404, "NotFound", message).into(),
            Error::Gone(_) => build_gone_error(message),
            // After a 410, an agent would discard a result that another version could store.
            Error::InvalidRow(_) => Status::failure(422, "Invalid", message).into(),
            Error::Invalid(_) => Status::bad_request(message).into(),
            Error::Outdated => Status::unavailable(message).into(),
            Error::Full => {
                self.count_failure(pool, &message);
                Status::failure(507, "InsufficientStorage", message).into()
            }
            Error::Damaged(_) | Error::Unavailable(_) => {
                self.count_failure(pool, &message);
                Status::unavailable(message).into()
            }
        }
    }

    fn count_failure(&self, pool: Pool, message: &str) {
        let failures = self.failures.inc() + 1;
        let mut log = self.failure_log.lock();
        if matches!(pool, Pool::Write | Pool::Upload) {
            log.last_failed_write = Some(((self.clock)(), message.to_owned()));
        }
        if log.logged_at.is_none_or(|time| time.elapsed() >= LOG_INTERVAL) {
            log.logged_at = Some(Instant::now());
            tracing::warn!(
                failures,
                "{message}; commands wait, and other history may be incomplete"
            );
        }
    }

    /// Returns a warning for readers if a write has failed at or after `since`.
    pub(crate) fn describe_failure(&self, since: Timestamp) -> Option<String> {
        let log = self.failure_log.lock();
        let (time, message) = log.last_failed_write.as_ref().filter(|(time, _)| *time >= since)?;
        Some(format!("history may be incomplete, because a write failed at {time:.0}: {message}"))
    }

    pub(crate) fn encode_metrics(&self) -> String {
        let mut registry = Registry::default();
        let help = "Failed operations on the history archive";
        registry.register("piecework_history_failures", help, self.failures.clone());
        metrics::encode(&registry)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_hung_archive_delays_one_write_and_bounds_the_backlog() {
        let clock = Arc::new(|| Timestamp::UNIX_EPOCH);
        let executor = Arc::new(ArchiveExecutor::new(Arc::new(Archive::in_memory()), clock));
        let started = Instant::now();
        for _ in 0..MAX_PENDING_RECORDINGS + 3 {
            executor.record(std::future::pending()).await;
        }
        assert_eq!(started.elapsed(), RECORD_TIMEOUT);
        assert!(executor.has_unsaved_loss.load(Ordering::SeqCst));
        assert!(executor.encode_metrics().contains("piecework_history_failures_total 3"));
        assert!(executor.describe_failure(Timestamp::MIN).unwrap().contains("not responding"));
    }

    #[tokio::test]
    async fn a_failed_upload_is_a_failed_write() {
        let clock = Arc::new(|| Timestamp::UNIX_EPOCH);
        let executor = ArchiveExecutor::new(Arc::new(Archive::in_memory()), clock);
        for (pool, warns) in [(Pool::Download, false), (Pool::Upload, true)] {
            let fail = |_: &Archive| Err::<(), _>(Error::Unavailable("disk error".into()));
            assert!(executor.run(pool, fail).await.is_err());
            assert_eq!(executor.describe_failure(Timestamp::MIN).is_some(), warns);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stays_behind_until_the_whole_backlog_is_recorded() {
        let clock = Arc::new(|| Timestamp::UNIX_EPOCH);
        let executor = Arc::new(ArchiveExecutor::new(Arc::new(Archive::in_memory()), clock));
        for timeouts in [2, 4] {
            executor.record(sleep(RECORD_TIMEOUT * timeouts).map(Ok)).await;
        }
        sleep(RECORD_TIMEOUT * 2).await;
        assert!(executor.is_behind());
        sleep(RECORD_TIMEOUT * 3).await;
        assert!(!executor.is_behind());
    }
}
