//! A semaphore whose waiters take turns.
//!
//! In: flows that want a seat. Out: seats. Never: more of them at a time than there are; one that is lost to somebody who gave up.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;

use crate::FairQueue;

/// A handle; clones share the seats.
#[derive(Clone)]
pub struct Seats(Arc<Mutex<State>>);

struct State {
    free: usize,
    waiting: FairQueue<oneshot::Sender<()>>,
}

/// Given up by dropping it.
pub struct Seat(Seats);

impl Drop for Seat {
    fn drop(&mut self) {
        self.0.pass_on();
    }
}

/// A place in the queue. One that is given up leaves it, or hands on the seat that it was called to.
struct Waiting<'a> {
    seats: &'a Seats,
    flow: &'a [u64],
    called: oneshot::Receiver<()>,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.called.is_terminated() {
            // It has its seat.
            return;
        }
        self.called.close();
        if self.called.try_recv().is_ok() {
            self.seats.pass_on();
        } else {
            self.seats.lock().waiting.retain(self.flow, |call| !call.is_closed());
        }
    }
}

impl Seats {
    pub fn new(count: usize) -> Self {
        Seats(Arc::new(Mutex::new(State { free: count, waiting: FairQueue::default() })))
    }

    /// At once if one is free, else in turn. `flow`: as many names as every other caller's. Dropping the future loses nothing.
    pub async fn take(&self, flow: &[u64]) -> Seat {
        let mut waiting = {
            let mut state = self.lock();
            if state.free > 0 {
                state.free -= 1;
                return Seat(self.clone());
            }
            let (call, called) = oneshot::channel();
            state.waiting.push(flow, call);
            Waiting { seats: self, flow, called }
        };
        // Whoever calls has counted the seat as taken.
        (&mut waiting.called).await.expect("a call is only dropped when nobody waits for it");
        Seat(self.clone())
    }

    /// Whether so many wait or more, and among them one of this very flow.
    pub fn are_crowded_by(&self, flow: &[u64], many: usize) -> bool {
        let state = self.lock();
        state.waiting.len() >= many && state.waiting.has_any_of(flow)
    }

    /// Gives a free seat to the next who still wants it.
    fn pass_on(&self) {
        let mut state = self.lock();
        while let Some(call) = state.waiting.pop() {
            if call.send(()).is_ok() {
                return;
            }
        }
        state.free += 1;
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn who_gives_up_keeps_no_seat() {
        let seats = Seats::new(1);
        let taken = seats.take(&[1]).now_or_never().expect("one is free");
        let (mut given_up, mut called) = (Box::pin(seats.take(&[2])), Box::pin(seats.take(&[3])));
        assert!((&mut given_up).now_or_never().is_none() && (&mut called).now_or_never().is_none());
        drop(given_up);
        assert_eq!(seats.lock().waiting.len(), 1);
        drop(taken);
        // It has its seat and goes before it looks.
        drop(called);
        assert_eq!(seats.lock().free, 1);
    }
}
