//! Coalesces concurrent reads of the same object. Pods that start together mostly need the same
//! ConfigMaps.
//!
//! A caller only shares a read that started after its own request, so the result is as fresh as a
//! direct read.

use std::{collections::BTreeMap, future::Future, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, OnceCell};

/// Coalesced reads of one object kind, keyed by `namespace/name`.
pub struct SharedReads<T>(Mutex<BTreeMap<String, PendingReads<T>>>);

struct PendingReads<T> {
    /// Held by the caller that performs the read.
    read_lock: Arc<AsyncMutex<()>>,
    /// Result of the next read, shared by all callers that arrived since the last read started.
    /// `None` means that it failed.
    next: Arc<OnceCell<Option<T>>>,
    /// Number of callers waiting for a result.
    waiters: usize,
}

impl<T> Default for SharedReads<T> {
    fn default() -> Self {
        SharedReads(Mutex::default())
    }
}

impl<T: Clone> SharedReads<T> {
    /// Reads `key`. Only the first caller in a group runs its `read`; if that fails, the others run
    /// their own concurrently.
    ///
    /// # Errors
    ///
    /// Returns the error from this caller's `read`.
    pub async fn get<E>(
        &self,
        key: &str,
        read: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let (read_lock, shared_result) = {
            let mut entries = self.0.lock();
            let reads = entries.entry(key.to_owned()).or_insert_with(|| PendingReads {
                read_lock: Arc::default(),
                next: Arc::default(),
                waiters: 0,
            });
            reads.waiters += 1;
            (Arc::clone(&reads.read_lock), Arc::clone(&reads.next))
        };
        let _waiter = WaiterGuard { reads: self, key };
        let read_lock = read_lock.lock().await;
        match shared_result.get() {
            Some(Some(value)) => return Ok(value.clone()),
            Some(None) => {
                drop(read_lock);
                return read.await;
            }
            None => {}
        }
        if let Some(reads) = self.0.lock().get_mut(key)
            && Arc::ptr_eq(&reads.next, &shared_result)
        {
            reads.next = Arc::default();
        }
        let result = read.await;
        // Cannot fail: only the lock holder sets the cell.
        let _ = shared_result.set(result.as_ref().ok().cloned());
        result
    }
}

/// Decrements the waiter count on drop, including on cancellation.
struct WaiterGuard<'a, T> {
    reads: &'a SharedReads<T>,
    key: &'a str,
}

impl<T> Drop for WaiterGuard<'_, T> {
    fn drop(&mut self) {
        let mut entries = self.reads.0.lock();
        let Some(reads) = entries.get_mut(self.key) else { return };
        reads.waiters -= 1;
        if reads.waiters == 0 {
            entries.remove(self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::cell::Cell;

    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn requests_during_a_read_share_the_next_read() {
        let reads = SharedReads::default();
        let version = Cell::new(0);
        let started = Cell::new(0);
        let gate = Semaphore::new(0);
        let request = || {
            reads.get("n/a", async {
                started.set(started.get() + 1);
                let seen = version.get();
                gate.acquire().await.unwrap().forget();
                Ok::<i32, ()>(seen)
            })
        };
        let mut first = std::pin::pin!(request());
        assert!(futures::poll!(&mut first).is_pending());
        version.set(1);
        let mut later = std::pin::pin!(futures::future::join(request(), request()));
        assert!(futures::poll!(&mut later).is_pending());
        gate.add_permits(2);
        assert_eq!(first.await, Ok(0));
        assert_eq!(
            (later.await, started.get()),
            ((Ok(1), Ok(1)), 2),
            "both requests should share one fresh read"
        );
        assert!(reads.0.lock().is_empty());
    }

    #[tokio::test]
    async fn a_failure_is_not_shared() {
        let reads = SharedReads::<i32>::default();
        let (failed, read) = futures::join!(
            reads.get("a", async { Err("no") }),
            reads.get("a", async { Ok::<_, &str>(2) })
        );
        assert_eq!((failed, read), (Err("no"), Ok(2)));
        assert!(reads.0.lock().is_empty());
    }
}
