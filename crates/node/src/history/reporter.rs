//! Delivers reports, and spools them while the server fails.

use std::{
    convert::Infallible,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use piecework_client::backoff::{Backoff, RetryLimits};
use tokio::{
    sync::{Notify, Semaphore},
    time::{Instant, sleep, timeout},
};

use super::{
    Report,
    api::{self, RequestError},
    output::Output,
    spool::Spool,
};
use crate::{
    host::disk,
    limits::{
        CONCURRENT_HISTORY_REPORTS, HISTORY_DISCOVERY_PERIOD, HISTORY_REQUEST_TIMEOUT,
        HISTORY_RETRY_CAP, HISTORY_UPLOAD_TIMEOUT, MAX_HISTORY_FAILURES_PER_PASS,
        SPOOLED_UPLOAD_TIMEOUT, WRITE_RETRY_BASE,
    },
};

#[derive(Clone, Copy, PartialEq)]
enum ServerState {
    Available,
    /// New reports go straight to the spool until one from there is delivered.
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
    /// Loads the spool in `directory`, which may hold `max_spool_bytes` of output. Blocking.
    pub fn open(client: kube::Client, directory: PathBuf, max_spool_bytes: u64) -> Self {
        Reporter {
            client,
            state: Mutex::new(ServerState::Available),
            permits: Semaphore::new(CONCURRENT_HISTORY_REPORTS),
            spool: Arc::new(Spool::open(directory, max_spool_bytes)),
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

    /// Delivers or spools a report with the output in `log`, which may be removed afterwards.
    pub async fn report(&self, mut report: Report, log: PathBuf) {
        if matches!(self.state(), ServerState::WithoutHistory { .. })
            && (self.is_disabled() || !self.rediscover().await)
        {
            return;
        }
        let permit = timeout(HISTORY_REQUEST_TIMEOUT, self.permits.acquire()).await;
        if permit.is_ok() && self.state() != ServerState::Failing {
            let (mut report, log) = (report.clone(), log.clone());
            let open = move || (Output::open_log(&log, &mut report.attempt), report);
            let Ok((output, report)) = disk::run_blocking(open).await else { return };
            let Err(error) = self.send(&report, output, HISTORY_UPLOAD_TIMEOUT).await else {
                return;
            };
            if self.replace_state(ServerState::Failing) != ServerState::Failing {
                tracing::warn!(%error, "failed to report to the Job history; will retry");
            }
        }
        let spool = Arc::clone(&self.spool);
        let push = move || {
            let output = Output::open_log(&log, &mut report.attempt);
            spool.push(report, output);
        };
        // The panic hook has already reported any panic.
        let _ = disk::run_blocking(push).await;
        self.spooled.notify_one();
    }

    /// Delivers spooled reports, with backoff after failures. Cancel safe.
    pub async fn retry_spooled(&self) -> Infallible {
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
        let (mut failures, mut result) = (0, Ok(()));
        while failures < self.spool.count().min(max_failures) {
            let spool = Arc::clone(&self.spool);
            if let Ok(Some((report, output))) = disk::run_blocking(move || spool.open_first()).await
                && let Err(error) = self.send(&report, output, SPOOLED_UPLOAD_TIMEOUT).await
            {
                self.spool.postpone_first();
                if matches!(error, RequestError::TimedOut(_)) {
                    return Err(error);
                }
                (failures, result) = (failures + 1, Err(error));
                continue;
            }
            if self.state() == ServerState::Failing {
                self.replace_state(ServerState::Available);
            }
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
        let error = match api::deliver(&self.client, report, output, upload_timeout).await {
            Ok(()) | Err(RequestError::Gone) => return Ok(()),
            Err(error @ (RequestError::Transient(_) | RequestError::TimedOut(_))) => {
                return Err(error);
            }
            Err(error @ RequestError::Rejected(_)) => error,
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

    fn disable(&self) {
        self.replace_state(ServerState::WithoutHistory { checked_at: Instant::now() });
    }

    fn state(&self) -> ServerState {
        *self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn replace_state(&self, state: ServerState) -> ServerState {
        std::mem::replace(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner), state)
    }
}
