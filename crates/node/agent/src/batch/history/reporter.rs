//! Delivers reports, and spools those of manifests while the server fails.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use piecework_batch_api::history::Attempt;
use piecework_client::backoff::{Backoff, RetryLimits};
use tokio::{
    sync::{Notify, Semaphore},
    time::{Instant, sleep, timeout},
};

use super::{
    Report,
    api::{self, RequestError, Timeouts},
    output::Output,
    spool::{Cause, Spool},
};
use crate::{
    host::{disk, paths::Paths, stats::DiskSpace},
    limits::{
        CONCURRENT_HISTORY_REPORTS, HISTORY_DISCOVERY_PERIOD, HISTORY_REQUEST_TIMEOUT,
        HISTORY_RETRY_CAP, HISTORY_UPLOAD_TIMEOUT, MAX_HISTORY_FAILURES_PER_PASS,
        MIN_UPLOAD_BYTES_PER_SECOND, RECORD_TIMEOUT, SPOOLED_UPLOAD_TIMEOUT, WRITE_RETRY_BASE,
    },
};

/// Adds a report that could not be delivered to the spool.
type SpoolWrite = Box<dyn FnOnce(&Spool, Cause) + Send>;

#[derive(Clone, Copy, PartialEq)]
enum ServerState {
    Available,
    /// New reports go straight to the spool until the server answers one from there.
    Failing,
    WithoutHistory {
        checked_at: Instant,
    },
}

/// Sends the reports of all Pods on the node.
pub struct Reporter {
    client: kube::Client,
    state: Mutex<ServerState>,
    permits: Semaphore,
    spool: Arc<Spool>,
    spooled: Notify,
}

impl Reporter {
    /// Loads the spool of a data directory. Blocking.
    pub fn open(client: kube::Client, paths: &Paths) -> Self {
        let data = paths.data().to_owned();
        let measure_free = move || {
            let disk = DiskSpace::read(&data).filter(|disk| disk.capacity > 0);
            disk.map_or(u64::MAX, |disk| disk.available())
        };
        Self::with_spool(client, Spool::open(paths.spool(), measure_free))
    }

    pub(super) fn with_spool(client: kube::Client, spool: Spool) -> Self {
        Reporter {
            client,
            state: Mutex::new(ServerState::Available),
            permits: Semaphore::new(CONCURRENT_HISTORY_REPORTS),
            spool: Arc::new(spool),
            spooled: Notify::new(),
        }
    }

    /// Returns whether the server was recently found to keep no history.
    pub fn is_disabled(&self) -> bool {
        matches!(
            self.state(),
            ServerState::WithoutHistory { checked_at }
                if checked_at.elapsed() < HISTORY_DISCOVERY_PERIOD
        )
    }

    /// Returns whether the disk has room for output that the history has none for. Blocks briefly.
    pub fn can_spool(&self, bytes: u64) -> bool {
        bytes <= self.spool.measure_room(Cause::NoRoom)
    }

    /// Delivers or spools a report with the output in `log`, which may be removed afterwards.
    pub async fn report(&self, report: Report, log: PathBuf) {
        self.report_with(report, move |attempt| Output::open_log(&log, attempt)).await;
    }

    /// Delivers or spools a report with the output that the blocking function `open` returns.
    pub async fn report_with(
        &self,
        report: Report,
        open: impl FnOnce(&mut Attempt) -> Output + Clone + Send + 'static,
    ) {
        let load = move || {
            let mut report = report;
            (open(&mut report.attempt), report)
        };
        let load_again = load.clone();
        let delivery = async {
            let Ok((output, report)) = disk::run_blocking(load).await else { return Ok(()) };
            self.send(&report, output, HISTORY_UPLOAD_TIMEOUT).await
        };
        let push = move |spool: &Spool, cause| {
            let (output, report) = load_again();
            spool.push(report, output, cause);
        };
        self.deliver_or_spool(Box::pin(delivery), Box::new(push)).await;
    }

    /// Delivers a command's attempt with the `bytes` of output that the blocking `open` returns.
    ///
    /// # Errors
    ///
    /// Fails if the attempt is not durable yet. A purged Job or a server without a history is no
    /// error.
    pub async fn store(
        &self,
        report: &Report,
        bytes: u64,
        open: impl FnOnce() -> io::Result<Output> + Send + 'static,
    ) -> Result<(), RequestError> {
        let _permit = self.permits.acquire().await;
        let output = disk::run_blocking(open).await.flatten();
        let output = output.map_err(|error| RequestError::Transient(error.to_string()))?;
        let large = RECORD_TIMEOUT + Duration::from_secs(bytes / MIN_UPLOAD_BYTES_PER_SECOND);
        let timeouts = Timeouts { inline: RECORD_TIMEOUT, large };
        self.confirm(api::deliver(&self.client, report, output, timeouts).await).await
    }

    /// Like [`Self::store`], for several attempts of one Job with their inline output.
    ///
    /// # Errors
    ///
    /// See [`Self::store`].
    pub async fn store_many(
        &self,
        job: &Report,
        attempts: &[(Attempt, Vec<u8>)],
    ) -> Result<(), RequestError> {
        let result = api::deliver_inline(&self.client, job, attempts, RECORD_TIMEOUT).await;
        self.confirm(result).await
    }

    /// Treats a failure as a success if no record will ever be kept: the Job was purged, or the
    /// server has no history API.
    async fn confirm(&self, result: Result<(), RequestError>) -> Result<(), RequestError> {
        match result {
            Ok(()) | Err(RequestError::Gone) => Ok(()),
            Err(_) if api::is_served(&self.client).await == Some(false) => Ok(()),
            result => result,
        }
    }

    async fn deliver_or_spool(
        &self,
        delivery: BoxFuture<'_, Result<(), RequestError>>,
        push: SpoolWrite,
    ) {
        if matches!(self.state(), ServerState::WithoutHistory { .. })
            && (self.is_disabled() || !self.rediscover().await)
        {
            return;
        }
        let mut cause = Cause::Outage;
        let permit = timeout(HISTORY_REQUEST_TIMEOUT, self.permits.acquire()).await;
        if permit.is_ok() && self.state() != ServerState::Failing {
            let Err(error) = delivery.await else { return };
            // One member's full budget must not send the reports of others to the spool.
            if matches!(error, RequestError::NoRoom(_)) {
                cause = Cause::NoRoom;
            } else if self.replace_state(ServerState::Failing) != ServerState::Failing {
                tracing::warn!(%error, "failed to report to the Job history; will retry");
            }
        }
        let spool = Arc::clone(&self.spool);
        // The panic hook has already reported any panic.
        let _ = disk::run_blocking(move || push(&spool, cause)).await;
        self.spooled.notify_one();
    }

    /// Delivers spooled reports, with backoff after failures. Cancel safe.
    pub async fn retry_spooled(&self) -> ! {
        let mut backoff =
            Backoff::new(RetryLimits { base: WRITE_RETRY_BASE, cap: HISTORY_RETRY_CAP });
        loop {
            while let Err(error) = self.drain_spool(MAX_HISTORY_FAILURES_PER_PASS).await {
                tracing::debug!(%error, "failed to deliver a spooled history report");
                sleep(backoff.record_failure()).await;
            }
            backoff.reset();
            self.spooled.notified().await;
        }
    }

    /// Tries once more to deliver each report. Must not run beside [`Self::retry_spooled`].
    pub async fn flush(&self) {
        if !matches!(
            timeout(HISTORY_UPLOAD_TIMEOUT, self.drain_spool(usize::MAX)).await,
            Ok(Ok(()))
        ) {
            tracing::warn!(
                attempts = self.spool.count(),
                "stopping with attempts that have not reached the Job history"
            );
        }
    }

    /// Delivers the spool, passing over up to `max_failures` reports that fail. A timeout ends the
    /// pass, because every other report would probably wait as long.
    async fn drain_spool(&self, max_failures: usize) -> Result<(), RequestError> {
        let mut failures = 0;
        let mut result = Ok(());
        while failures < self.spool.count().min(max_failures) {
            let spool = Arc::clone(&self.spool);
            let sent = match disk::run_blocking(move || spool.open_first()).await.flatten() {
                Ok(Some((report, output))) => {
                    self.send(&report, output, SPOOLED_UPLOAD_TIMEOUT).await
                }
                Ok(None) => Ok(()),
                Err(error) => Err(RequestError::Transient(error.to_string())),
            };
            if let Err(error) = sent {
                self.spool.postpone_first();
                match error {
                    RequestError::TimedOut(_) => return Err(error),
                    RequestError::NoRoom(_) => self.end_outage(),
                    _ => {}
                }
                failures += 1;
                result = Err(error);
                continue;
            }
            self.end_outage();
            if let Some(entry) = self.spool.pop_first() {
                let spool = Arc::clone(&self.spool);
                let _ = disk::run_blocking(move || spool.erase(&entry)).await;
            }
        }
        result
    }

    /// Sends a report, and fails only if it should be sent again.
    async fn send(
        &self,
        report: &Report,
        output: Output,
        upload_timeout: Duration,
    ) -> Result<(), RequestError> {
        if self.is_disabled() {
            return Ok(());
        }
        let timeouts = Timeouts { inline: HISTORY_REQUEST_TIMEOUT, large: upload_timeout };
        let result = api::deliver(&self.client, report, output, timeouts).await;
        self.keep_retryable(result, report).await
    }

    /// Handles the errors after which a report should not be sent again.
    async fn keep_retryable(
        &self,
        result: Result<(), RequestError>,
        report: &Report,
    ) -> Result<(), RequestError> {
        let error = match result {
            Ok(()) | Err(RequestError::Gone) => return Ok(()),
            Err(error @ RequestError::Rejected(_)) => error,
            Err(error) => return Err(error),
        };
        // One rejected report must not turn off the history of all other Pods.
        match api::is_served(&self.client).await {
            Some(true) => {
                let pod = &report.attempt.pod;
                tracing::warn!(pod, %error, "the Job history rejected an attempt");
            }
            Some(false) => self.disable(),
            None => return Err(error),
        }
        Ok(())
    }

    /// Returns whether a server that had no history has one now.
    async fn rediscover(&self) -> bool {
        let is_served = api::is_served(&self.client).await == Some(true);
        if is_served {
            self.replace_state(ServerState::Available);
        } else {
            self.disable();
        }
        is_served
    }

    fn end_outage(&self) {
        if self.state() == ServerState::Failing {
            self.replace_state(ServerState::Available);
        }
    }

    fn disable(&self) {
        self.replace_state(ServerState::WithoutHistory { checked_at: Instant::now() });
    }

    fn state(&self) -> ServerState {
        *self.state.lock()
    }

    fn replace_state(&self, state: ServerState) -> ServerState {
        std::mem::replace(&mut self.state.lock(), state)
    }
}
