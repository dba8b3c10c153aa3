//! Limits the memory used by large responses that have not been sent yet (ADR 0030).
//!
//! A response counts against its user until the connection releases its last chunk. Users with no
//! unsent responses never wait, and a stalled connection is closed only while another request is
//! waiting.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use tokio::sync::watch;

use crate::{
    codec::chunks::{CHUNK_BYTES, Chunks},
    request::connection::Connection,
};

/// Budget in bytes for unsent large lists, and separately for other multi-chunk responses. A user
/// who holds more than remains free must wait; responses already being built may exceed the budget.
pub const RESPONSE_BUDGET_BYTES: usize = 256 << 20;
/// How long a response may make no progress before its connection is closed, if its user is over
/// budget and a request is waiting. Shorter than the seat timeout.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A shared handle to the budget. Each receiver of the channel is a waiting request.
#[derive(Clone, Default)]
pub(crate) struct ResponseBudget(watch::Sender<ResponseUsage>);

#[derive(Default)]
struct ResponseUsage {
    total: usize,
    /// Users with no usage have no entry.
    by_user: BTreeMap<u64, usize>,
}

impl ResponseUsage {
    fn admits(&self, user: u64) -> bool {
        self.by_user
            .get(&user)
            .is_none_or(|user_bytes| user_bytes + self.total <= RESPONSE_BUDGET_BYTES)
    }
}

impl ResponseBudget {
    /// Returns whether another response may be built for `user`.
    pub(crate) fn admits(&self, user: u64) -> bool {
        self.0.borrow().admits(user)
    }

    /// Waits until `admits` is true for `user`.
    pub(crate) async fn wait_for_capacity(&self, user: u64) {
        // Cannot fail, because `self` holds the sender.
        let _ = self.0.subscribe().wait_for(|usage| usage.admits(user)).await;
    }

    /// Charges a finished response, even if it exceeds the budget.
    pub(crate) fn hold(&self, user: u64, chunks: Chunks, connection: Connection) -> Chunks {
        let bytes = chunks.bytes();
        // An increase cannot unblock any waiter, so do not notify.
        self.0.send_if_modified(|usage| {
            usage.total += bytes;
            *usage.by_user.entry(user).or_default() += bytes;
            false
        });
        let reservation = Arc::new(ResponseReservation { budget: self.clone(), user, bytes });
        let chunks: Chunks = chunks
            .map(|bytes| {
                Bytes::from_owner(TrackedChunk { bytes, _reservation: reservation.clone() })
            })
            .collect();
        tokio::spawn(close_when_stalled(Arc::downgrade(&reservation), connection));
        chunks
    }
}

/// Shared by the chunks of a response, so its reference count tracks progress.
struct ResponseReservation {
    budget: ResponseBudget,
    user: u64,
    bytes: usize,
}

impl ResponseReservation {
    fn is_blocking_others(&self) -> bool {
        self.budget.0.receiver_count() > 0 && !self.budget.admits(self.user)
    }
}

impl Drop for ResponseReservation {
    fn drop(&mut self) {
        self.budget.0.send_modify(|usage| {
            usage.total -= self.bytes;
            match usage.by_user.get_mut(&self.user) {
                Some(user_bytes) if *user_bytes > self.bytes => *user_bytes -= self.bytes,
                _ => drop(usage.by_user.remove(&self.user)),
            }
        });
    }
}

struct TrackedChunk {
    bytes: Bytes,
    _reservation: Arc<ResponseReservation>,
}

impl AsRef<[u8]> for TrackedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Closes the whole connection, which is the only way to free the buffers of a stalled stream.
async fn close_when_stalled(reservation: Weak<ResponseReservation>, connection: Connection) {
    while let chunks @ 1.. = reservation.strong_count() {
        tokio::time::sleep(STALL_TIMEOUT).await;
        if reservation.strong_count() == chunks
            && reservation.upgrade().is_some_and(|reservation| reservation.is_blocking_others())
        {
            tracing::warn!(
                "closing a connection that stopped reading a large response while other requests \
                 wait for memory"
            );
            return connection.abort();
        }
    }
}

/// Splits an oversized chunk so that progress can be tracked.
pub(crate) fn split(mut bytes: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || match bytes.len() {
        0 => None,
        length if length < 2 * CHUNK_BYTES => Some(std::mem::take(&mut bytes)),
        _ => Some(bytes.split_to(CHUNK_BYTES)),
    })
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// Builds a large response cheaply by repeating one chunk.
    fn response(bytes: usize) -> Chunks {
        std::iter::repeat_n(Bytes::from(vec![0; CHUNK_BYTES]), bytes / CHUNK_BYTES).collect()
    }

    #[tokio::test]
    async fn over_budget_user_waits_until_last_chunk_is_released() {
        let budget = ResponseBudget::default();
        let hold = |user, bytes| budget.hold(user, response(bytes), Connection::default());
        let _half = hold(1, RESPONSE_BUDGET_BYTES / 2);
        assert!(budget.admits(1));
        let mut huge = hold(2, RESPONSE_BUDGET_BYTES * 2);
        assert_eq!([1, 2, 3].map(|user| budget.admits(user)), [false, false, true]);
        let mut waiting = Box::pin(budget.wait_for_capacity(1));
        let buffered = huge.next().map(|chunk| chunk.slice(1..));
        drop(huge);
        assert!((&mut waiting).now_or_never().is_none());
        drop(buffered);
        assert!(waiting.now_or_never().is_some());
        assert_eq!(budget.0.borrow().by_user.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn closes_only_stalled_connections_that_block_others() {
        // (response size, is read, has a waiter, is closed)
        let rows = [
            (RESPONSE_BUDGET_BYTES, false, true, true),
            (RESPONSE_BUDGET_BYTES, true, true, false),
            (RESPONSE_BUDGET_BYTES, false, false, false),
            (CHUNK_BYTES * 100, false, true, false),
        ];
        for (bytes, is_read, has_waiter, is_closed) in rows {
            let budget = ResponseBudget::default();
            let connection = Connection::default();
            let _other =
                budget.hold(2, response(RESPONSE_BUDGET_BYTES / 4 * 3), Connection::default());
            let mut chunks = budget.hold(1, response(bytes), connection.clone());
            let mut waiting = Box::pin(budget.wait_for_capacity(2));
            assert!(!has_waiter || (&mut waiting).now_or_never().is_none());
            for _ in 0..10 {
                tokio::time::sleep(STALL_TIMEOUT / 2).await;
                drop(is_read.then(|| chunks.next()));
            }
            assert_eq!(
                connection.aborted().now_or_never().is_some(),
                is_closed,
                "{bytes} {is_read} {has_waiter}"
            );
        }
    }
}
