//! Decides whether and when a failed read is repeated. Every reader of results uses this.

use parking_lot::Mutex;
use piecework_client::untyped::{
    ApiClient, Failure, limits::RECONNECT_DELAY, watcher::OUTAGE_NOTICE_ATTEMPTS,
};
use tokio::time::{Instant, sleep};

use crate::limits::MAX_BRIEF_OUTAGE;

/// How long a reader waits for a server or a bucket that is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Patience {
    /// Not at all. The caller repeats the whole operation, as a browser does.
    None,
    /// A few seconds, for a command that reads what exists now.
    Brief,
    /// For as long as it takes, for a command that follows a Job. The wait is reported.
    Endless,
}

/// The requests of one source share this, so that each does not wait again for the same outage.
pub(crate) struct Reconnect {
    pub client: ApiClient,
    patience: Patience,
    /// When the first request failed, and how many have failed since one succeeded.
    outage: Mutex<Option<(Instant, u32)>>,
}

impl Reconnect {
    pub fn new(client: &ApiClient, patience: Patience) -> Self {
        Self { client: client.clone(), patience, outage: Mutex::default() }
    }

    /// Repeats `request` until it succeeds, or until waiting cannot help.
    pub async fn retry<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<T, Failure> {
        loop {
            match request().await {
                Ok(response) => {
                    self.note_success();
                    return Ok(response);
                }
                Err(failure) => self.pause_after(failure, Patience::Endless).await?,
            }
        }
    }

    pub fn note_success(&self) {
        *self.outage.lock() = None;
    }

    /// Waits before a request is repeated, or returns `failure` if it should not be. `limit` lowers
    /// the reader's patience for a request that may never succeed.
    pub async fn pause_after(&self, failure: Failure, limit: Patience) -> Result<(), Failure> {
        if !failure.is_retryable() || failure.is_expired() {
            return Err(failure);
        }
        let (start, failures) = {
            let mut outage = self.outage.lock();
            let (start, failures) = outage.get_or_insert((Instant::now(), 0));
            *failures += 1;
            (*start, *failures)
        };
        match self.patience.min(limit) {
            Patience::None => return Err(failure),
            Patience::Brief
                if failures >= OUTAGE_NOTICE_ATTEMPTS && start.elapsed() >= MAX_BRIEF_OUTAGE =>
            {
                return Err(failure);
            }
            _ if failures == OUTAGE_NOTICE_ATTEMPTS => {
                self.client.warn_once(&format!("waiting to read the Job's results: {failure}"));
            }
            _ => {}
        }
        sleep(RECONNECT_DELAY).await;
        Ok(())
    }
}
