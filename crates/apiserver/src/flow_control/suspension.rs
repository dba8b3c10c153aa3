//! Frees a request's seat while it waits for a webhook, so that a slow one blocks no others.
//!
//! Seats also bound memory, so a suspended request is charged to a budget instead. The seat is
//! found through the task, because any read of a custom object may need a conversion webhook.

use std::sync::{
    Arc, OnceLock, Weak,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use parking_lot::Mutex;
use piecework_fairness::{Seat, Seats};

use super::{body_budget::BodyBudget, seats::Flow};

/// The bytes charged for a suspended request in addition to its data.
const REQUEST_OVERHEAD_BYTES: usize = 64 << 10;
/// A request keeps its data as it arrived, decoded, and encoded for the webhook.
const COPIES: usize = 3;

tokio::task_local! {
    static CURRENT: OnceLock<Weak<RequestSeat>>;
}

/// A seat that its request can give up and take again.
pub(super) struct RequestSeat {
    seat: Mutex<Option<Seat>>,
    pool: Seats,
    flow: Flow,
    /// The request's concurrent calls of [`suspend`].
    waits: AtomicUsize,
    /// See [`record_output`].
    output_bytes: AtomicUsize,
}

impl RequestSeat {
    /// Makes `seat`, which `flow` got from `pool`, that of the current request.
    pub(super) fn register(seat: Seat, pool: &Seats, flow: Flow) -> Arc<Self> {
        let (seat, waits) = (Mutex::new(Some(seat)), AtomicUsize::new(0));
        let seat = Arc::new(RequestSeat {
            seat,
            pool: pool.clone(),
            flow,
            waits,
            output_bytes: AtomicUsize::new(0),
        });
        let _ = CURRENT.try_with(|current| current.set(Arc::downgrade(&seat)));
        seat
    }
}

fn find_seat() -> Option<Arc<RequestSeat>> {
    CURRENT.try_with(|current| current.get()?.upgrade()).ok()?
}

/// Adds `bytes` of an unfinished response to the charge for the request's later suspensions.
pub(crate) fn record_output(bytes: usize) {
    if let Some(held) = find_seat() {
        held.output_bytes.fetch_add(bytes, Relaxed);
    }
}

/// Wraps a request's future so that it can call [`suspend`].
pub(crate) fn allow<F: Future>(request: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(OnceLock::new(), request)
}

/// Returns the flow of the current request. Those without a seat share one.
pub(crate) fn current_flow() -> Flow {
    find_seat().map(|seat| seat.flow).unwrap_or_default()
}

/// Runs `wait` without the request's seat. Returns `None` instead if `bytes` of data exceed the
/// user's share of `budget`.
pub(crate) async fn suspend<F: Future>(
    budget: &BodyBudget,
    bytes: usize,
    wait: F,
) -> Option<F::Output> {
    let Some(held) = find_seat() else { return Some(wait.await) };
    let mut reservation = budget.reserve_for(held.flow[0]);
    if !reservation.add(REQUEST_OVERHEAD_BYTES + COPIES * bytes + held.output_bytes.load(Relaxed)) {
        return None;
    }
    held.waits.fetch_add(1, Relaxed);
    *held.seat.lock() = None;
    let output = wait.await;
    // Only the last wait takes a seat. Requests that each needed two could deadlock.
    let is_last = || held.waits.load(Relaxed) == 1;
    if is_last() {
        let seat = held.pool.acquire(&held.flow).await;
        *held.seat.lock() = is_last().then_some(seat);
    }
    held.waits.fetch_sub(1, Relaxed);
    Some(output)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::flow_control::body_budget::BODY_BUDGET_BYTES;

    #[tokio::test]
    async fn the_seat_is_free_only_during_a_wait_within_the_budget() {
        let (pool, budget, flow) = (Seats::new(1), BodyBudget::default(), Flow::default());
        let is_free = || pool.acquire(&flow).now_or_never().is_some();
        allow(async {
            let _seat = RequestSeat::register(pool.acquire(&flow).await, &pool, flow);
            assert_eq!(suspend(&budget, 1, async { is_free() }).await, Some(true));
            assert!(!is_free());
            assert_eq!(suspend(&budget, BODY_BUDGET_BYTES, async {}).await, None);
        })
        .await;
    }
}
