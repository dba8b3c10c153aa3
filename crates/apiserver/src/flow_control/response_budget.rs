//! Room for large answers that are made and not yet sent (ADR 0030).
//!
//! In: whose answer it is, and its chunks. Out: the same chunks, which count until the connection has let go of the last one; whether
//! somebody may have another answer made. Never: a wait of one who holds none; the end of a connection while nobody waits, however slow
//! its client is.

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

/// Bytes of large lists that their clients have not taken yet, and as many of other answers beyond one chunk. Who holds more than is still
/// free waits; the answers that are being made for it then come on top.
pub const UNSENT_BYTES: usize = 256 << 20;
/// A connection is ended that has not taken a chunk of an answer in so long, if its user holds too much and somebody waits. Shorter than
/// the wait for a seat.
pub const STALL_PATIENCE: Duration = Duration::from_secs(5);

/// A handle; clones share the room. Its receivers are those who wait.
#[derive(Clone, Default)]
pub(crate) struct Unsent(watch::Sender<Held>);

#[derive(Default)]
struct Held {
    all: usize,
    /// Only those who hold some.
    by_user: BTreeMap<u64, usize>,
}

impl Held {
    fn admits(&self, user: u64) -> bool {
        self.by_user.get(&user).is_none_or(|own| own + self.all <= UNSENT_BYTES)
    }
}

impl Unsent {
    /// Whether another answer may be made for this user now.
    pub(crate) fn admits(&self, user: u64) -> bool {
        self.0.borrow().admits(user)
    }

    /// Returns when that was so.
    pub(crate) async fn admitted(&self, user: u64) {
        // The sender is `self`.
        let _ = self.0.subscribe().wait_for(|held| held.admits(user)).await;
    }

    /// Counts an answer that has been made, whether there is room or not.
    pub(crate) fn hold(&self, user: u64, chunks: Chunks, connection: Connection) -> Chunks {
        let bytes = chunks.bytes();
        // Nobody waits for this.
        self.0.send_if_modified(|held| {
            held.all += bytes;
            *held.by_user.entry(user).or_default() += bytes;
            false
        });
        let answer = Arc::new(Answer { room: self.clone(), user, bytes });
        let chunks: Chunks = chunks.map(|bytes| Bytes::from_owner(Counted { bytes, _answer: answer.clone() })).collect();
        tokio::spawn(end_when_stalled(Arc::downgrade(&answer), connection));
        chunks
    }
}

/// Shared by the chunks of an answer, so that their number tells how far it has come.
struct Answer {
    room: Unsent,
    user: u64,
    bytes: usize,
}

impl Answer {
    fn keeps_others_waiting(&self) -> bool {
        self.room.0.receiver_count() > 0 && !self.room.admits(self.user)
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        self.room.0.send_modify(|held| {
            held.all -= self.bytes;
            match held.by_user.get_mut(&self.user) {
                Some(own) if *own > self.bytes => *own -= self.bytes,
                _ => drop(held.by_user.remove(&self.user)),
            }
        });
    }
}

struct Counted {
    bytes: Bytes,
    _answer: Arc<Answer>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The whole connection: nothing else takes back what it holds for a stream that does not move.
async fn end_when_stalled(answer: Weak<Answer>, connection: Connection) {
    while let chunks @ 1.. = answer.strong_count() {
        tokio::time::sleep(STALL_PATIENCE).await;
        if answer.strong_count() == chunks && answer.upgrade().is_some_and(|answer| answer.keeps_others_waiting()) {
            tracing::warn!("a client does not read a large answer while others wait for room: its connection is ended");
            return connection.hang_up();
        }
    }
}

/// Of chunks that may be far longer than they should: parts whose sending can be followed.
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

    /// Without the memory: all chunks are the same one.
    fn answer(bytes: usize) -> Chunks {
        std::iter::repeat_n(Bytes::from(vec![0; CHUNK_BYTES]), bytes / CHUNK_BYTES).collect()
    }

    #[tokio::test]
    async fn who_holds_more_than_is_free_waits_until_the_last_chunk_is_let_go() {
        let room = Unsent::default();
        let hold = |user, bytes| room.hold(user, answer(bytes), Connection::default());
        let _half = hold(1, UNSENT_BYTES / 2);
        assert!(room.admits(1));
        let mut huge = hold(2, UNSENT_BYTES * 2);
        assert_eq!([1, 2, 3].map(|user| room.admits(user)), [false, false, true]);
        let mut waiting = Box::pin(room.admitted(1));
        let in_the_connection = huge.next().map(|chunk| chunk.slice(1..));
        drop(huge);
        assert!((&mut waiting).now_or_never().is_none());
        drop(in_the_connection);
        assert!(waiting.now_or_never().is_some());
        assert_eq!(room.0.borrow().by_user.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn only_what_stands_still_and_is_in_the_way_is_ended() {
        // (its bytes, is it read?, does somebody wait?, is it ended?)
        let rows = [
            (UNSENT_BYTES, false, true, true),
            (UNSENT_BYTES, true, true, false),
            (UNSENT_BYTES, false, false, false),
            (CHUNK_BYTES * 100, false, true, false),
        ];
        for (bytes, is_read, waits, is_ended) in rows {
            let (room, connection) = (Unsent::default(), Connection::default());
            let _other = room.hold(2, answer(UNSENT_BYTES / 4 * 3), Connection::default());
            let mut chunks = room.hold(1, answer(bytes), connection.clone());
            let mut waiting = Box::pin(room.admitted(2));
            assert!(!waits || (&mut waiting).now_or_never().is_none());
            for _ in 0..10 {
                tokio::time::sleep(STALL_PATIENCE / 2).await;
                drop(is_read.then(|| chunks.next()));
            }
            assert_eq!(connection.hung_up().now_or_never().is_some(), is_ended, "{bytes} {is_read} {waits}");
        }
    }
}
