//! Destroys the network namespaces of finished Pods in batches (ADR 0051).
//!
//! Each cleanup pass of the kernel waits for several RCU grace periods and scans the host's TCP
//! table, however many namespaces it destroys. Retired namespaces are held by file descriptors, so
//! they disappear with this process.

use std::{fs::File, mem::take, sync::Arc, time::Duration};

use parking_lot::Mutex;

/// The number of namespaces at which a batch is closed.
const MAX_RETIRED: usize = 64;
/// How long a namespace waits for others.
const MAX_DELAY: Duration = Duration::from_millis(500);

/// Network namespaces that no Pod will use again.
#[derive(Default)]
pub struct RetiredNetns(Mutex<Batch>);

#[derive(Default)]
struct Batch {
    namespaces: Vec<File>,
    timer: Option<tokio::task::AbortHandle>,
}

impl RetiredNetns {
    /// Keeps `namespace` open for up to `MAX_DELAY`.
    pub fn push(self: &Arc<Self>, namespace: File) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let mut batch = self.0.lock();
        batch.namespaces.push(namespace);
        if batch.namespaces.len() >= MAX_RETIRED {
            drop(batch);
            self.close_all();
        } else if batch.timer.is_none() {
            let retired = Arc::clone(self);
            let timer = runtime.spawn(async move {
                tokio::time::sleep(MAX_DELAY).await;
                retired.close_all();
            });
            batch.timer = Some(timer.abort_handle());
        }
    }

    /// Closes the namespaces, so that the kernel destroys them.
    pub fn close_all(&self) {
        let batch = take(&mut *self.0.lock());
        if let Some(timer) = batch.timer {
            timer.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn closes_full_and_expired_batches() {
        let retired = Arc::new(RetiredNetns::default());
        let push = || retired.push(File::open("/dev/null").unwrap());
        let count = || retired.0.lock().namespaces.len();
        (1..MAX_RETIRED).for_each(|_| push());
        tokio::time::sleep(MAX_DELAY / 2).await;
        assert_eq!(count(), MAX_RETIRED - 1);
        push();
        assert_eq!(count(), 0);
        push();
        tokio::time::sleep(MAX_DELAY * 3 / 4).await;
        assert_eq!(count(), 1, "the first batch's timer was cancelled");
        tokio::time::sleep(MAX_DELAY / 2).await;
        assert_eq!(count(), 0);
    }
}
