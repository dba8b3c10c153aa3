//! A semaphore with fair queuing. As in Kubernetes API Priority and Fairness, a permit is called a
//! seat.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use crate::FairQueue;

/// A semaphore that grants seats round-robin by flow. Clones share the seats.
#[derive(Clone)]
pub struct Seats(Arc<Mutex<SemaphoreState>>);

struct SemaphoreState {
    free: usize,
    waiting: FairQueue<oneshot::Sender<()>>,
}

/// A permit that is released on drop.
pub struct Seat(Seats);

impl Drop for Seat {
    fn drop(&mut self) {
        self.0.release();
    }
}

/// A queued request. If cancelled, it leaves the queue or releases the seat it was just granted.
struct Waiter<'a> {
    seats: &'a Seats,
    flow: &'a [u64],
    granted: oneshot::Receiver<()>,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        if self.granted.is_terminated() {
            // The seat was already received.
            return;
        }
        self.granted.close();
        if self.granted.try_recv().is_ok() {
            self.seats.release();
        } else {
            self.seats.lock().waiting.retain(self.flow, |sender| !sender.is_closed());
        }
    }
}

impl Seats {
    /// Creates a semaphore with `count` seats.
    pub fn new(count: usize) -> Self {
        Seats(Arc::new(Mutex::new(SemaphoreState { free: count, waiting: FairQueue::default() })))
    }

    /// Waits for a seat. All callers must use flows of the same length. Cancel-safe.
    pub async fn acquire(&self, flow: &[u64]) -> Seat {
        let mut waiter = {
            let mut state = self.lock();
            if state.free > 0 {
                state.free -= 1;
                return Seat(self.clone());
            }
            let (sender, granted) = oneshot::channel();
            state.waiting.push(flow, sender);
            Waiter { seats: self, flow, granted }
        };
        // `release` hands the seat over without changing the free count.
        (&mut waiter.granted).await.expect("the sender is dropped only after the receiver closes");
        Seat(self.clone())
    }

    /// Returns `true` if at least `threshold` requests are queued, including one from `flow`.
    pub fn is_congested_for(&self, flow: &[u64], threshold: usize) -> bool {
        let state = self.lock();
        state.waiting.len() >= threshold && state.waiting.contains_flow(flow)
    }

    /// Hands a seat to the next live waiter, or marks it free.
    fn release(&self) {
        let mut state = self.lock();
        while let Some(sender) = state.waiting.pop() {
            if sender.send(()).is_ok() {
                return;
            }
        }
        state.free += 1;
    }

    fn lock(&self) -> MutexGuard<'_, SemaphoreState> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn cancelled_waiter_does_not_leak_seat() {
        let seats = Seats::new(1);
        let seat = seats.acquire(&[1]).now_or_never().expect("a seat is free");
        let mut cancelled = Box::pin(seats.acquire(&[2]));
        let mut granted = Box::pin(seats.acquire(&[3]));
        assert!(
            (&mut cancelled).now_or_never().is_none() && (&mut granted).now_or_never().is_none()
        );
        drop(cancelled);
        assert_eq!(seats.lock().waiting.len(), 1);
        drop(seat);
        // Cancel a waiter that was granted the seat but has not been polled since.
        drop(granted);
        assert_eq!(seats.lock().free, 1);
    }
}
