//! One read for many: Pods that start at the same time mostly want the same ConfigMaps (each has that of the cluster's authority).
//!
//! In: keys, and how to read one. Out: what a read said that began after the question. Never: a cache: an answer is as new as one's own
//! read would have been.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{Mutex as Turn, OnceCell};

/// Reads of one kind of object, by "namespace/name".
pub struct SharedReads<T>(Mutex<BTreeMap<String, Reads<T>>>);

struct Reads<T> {
    /// Held by the one who reads.
    turn: Arc<Turn<()>>,
    /// What the next read will say: of everybody who asked since the last one began. None: it failed.
    next: Arc<OnceCell<Option<T>>>,
    /// Who has asked and has no answer yet.
    asking: usize,
}

impl<T> Default for SharedReads<T> {
    fn default() -> Self {
        SharedReads(Mutex::default())
    }
}

impl<T: Clone> SharedReads<T> {
    /// `read` is called by the first of those who wait together; when it fails, the others read for themselves, side by side.
    pub async fn get<E>(&self, key: &str, read: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let (turn, answer) = {
            let mut all = self.lock();
            let reads = all.entry(key.to_owned()).or_insert_with(|| Reads { turn: Arc::default(), next: Arc::default(), asking: 0 });
            reads.asking += 1;
            (Arc::clone(&reads.turn), Arc::clone(&reads.next))
        };
        let _asked = Asked { reads: self, key };
        let turn = turn.lock().await;
        match answer.get() {
            Some(Some(known)) => return Ok(known.clone()),
            Some(None) => {
                drop(turn);
                return read.await;
            }
            None => {}
        }
        if let Some(reads) = self.lock().get_mut(key)
            && Arc::ptr_eq(&reads.next, &answer)
        {
            reads.next = Arc::default();
        }
        let found = read.await;
        // Only whoever has the turn sets it.
        let _ = answer.set(found.as_ref().ok().cloned());
        found
    }
}

impl<T> SharedReads<T> {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Reads<T>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Counts one question, also one that is given up.
struct Asked<'a, T> {
    reads: &'a SharedReads<T>,
    key: &'a str,
}

impl<T> Drop for Asked<'_, T> {
    fn drop(&mut self) {
        let mut all = self.reads.lock();
        let Some(reads) = all.get_mut(self.key) else { return };
        reads.asking -= 1;
        if reads.asking == 0 {
            all.remove(self.key);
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
    async fn who_asks_during_a_read_shares_the_next_one() {
        let (reads, version, begun, may_end) = (SharedReads::default(), Cell::new(0), Cell::new(0), Semaphore::new(0));
        let ask = || {
            reads.get("n/a", async {
                begun.set(begun.get() + 1);
                let seen = version.get();
                may_end.acquire().await.unwrap().forget();
                Ok::<i32, ()>(seen)
            })
        };
        let mut first = std::pin::pin!(ask());
        assert!(futures::poll!(&mut first).is_pending());
        version.set(1);
        let mut later = std::pin::pin!(futures::future::join(ask(), ask()));
        assert!(futures::poll!(&mut later).is_pending());
        may_end.add_permits(2);
        assert_eq!(first.await, Ok(0));
        assert_eq!((later.await, begun.get()), ((Ok(1), Ok(1)), 2), "newer than the question, and read once for both");
        assert!(reads.lock().is_empty());
    }

    #[tokio::test]
    async fn a_failure_is_not_shared() {
        let reads = SharedReads::<i32>::default();
        let (failed, read) = futures::join!(reads.get("a", async { Err("no") }), reads.get("a", async { Ok::<_, &str>(2) }));
        assert_eq!((failed, read), (Err("no"), Ok(2)));
        assert!(reads.lock().is_empty());
    }
}
