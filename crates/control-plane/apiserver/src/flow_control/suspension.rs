//! Frees a request's seat while it waits for a webhook, so that a slow one blocks no others.
//!
//! Seats also bound memory, so a suspended request is charged to a budget instead. The seat is
//! found through the task, because any read of a custom object may need a conversion webhook.

use std::sync::{
    Arc, OnceLock, Weak,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use bytes::Bytes;
use parking_lot::Mutex;
use piecework_fairness::{Seat, Seats};

use super::{body_budget::BodyBudget, seats::Flow};

/// The bytes charged for a suspended request in addition to its data.
const REQUEST_OVERHEAD_BYTES: usize = 64 << 10;
/// A request keeps its data as it arrived, decoded, and encoded for the webhook.
const COPIES: usize = 3;

tokio::task_local! {
    /// The seat, and the flow to use without one.
    static CURRENT: (OnceLock<Weak<RequestSeat>>, Flow);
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
        let seat = Mutex::new(Some(seat));
        let waits = AtomicUsize::new(0);
        let seat = Arc::new(RequestSeat {
            seat,
            pool: pool.clone(),
            flow,
            waits,
            output_bytes: AtomicUsize::new(0),
        });
        let _ = CURRENT.try_with(|(current, _)| current.set(Arc::downgrade(&seat)));
        seat
    }
}

fn find_seat() -> Option<Arc<RequestSeat>> {
    CURRENT.try_with(|(current, _)| current.get()?.upgrade()).ok()?
}

/// Adds `bytes` of an unfinished response to the charge for the request's later suspensions.
pub(crate) fn record_output(bytes: usize) {
    if let Some(held) = find_seat() {
        held.output_bytes.fetch_add(bytes, Relaxed);
    }
}

/// Wraps a request's future so that it can call [`suspend`]. `flow` applies while it has no seat.
pub(crate) fn allow<F: Future>(flow: u64, request: F) -> impl Future<Output = F::Output> {
    CURRENT.scope((OnceLock::new(), [flow, 0, 0]), request)
}

/// Returns the flow of the current request. Controllers have no seat, and a flow per namespace.
pub(crate) fn current_flow() -> Flow {
    find_seat()
        .map(|seat| seat.flow)
        .or(CURRENT.try_with(|(_, flow)| *flow).ok())
        .unwrap_or_default()
}

/// Runs `call` without the request's seat. Returns `None` if its `request_bytes`, or the response
/// that waits for the seat, exceed the user's share of `budget`.
pub(crate) async fn suspend<E>(
    budget: &BodyBudget,
    request_bytes: usize,
    call: impl Future<Output = Result<Bytes, E>>,
) -> Option<Result<Bytes, E>> {
    let output_bytes = find_seat().map_or(0, |held| held.output_bytes.load(Relaxed));
    let mut reservation = budget.reserve_for(current_flow()[0]);
    if !reservation.add(REQUEST_OVERHEAD_BYTES + COPIES * request_bytes + output_bytes) {
        return None;
    }
    let Some(held) = find_seat() else { return Some(call.await) };
    held.waits.fetch_add(1, Relaxed);
    *held.seat.lock() = None;
    let response = call.await;
    let response = reservation.add(response.as_ref().map_or(0, Bytes::len)).then_some(response);
    // Only the last wait takes a seat. Requests that each needed two could deadlock.
    let is_last = || held.waits.load(Relaxed) == 1;
    if is_last() {
        let seat = held.pool.acquire(&held.flow).await;
        *held.seat.lock() = is_last().then_some(seat);
    }
    held.waits.fetch_sub(1, Relaxed);
    response
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::flow_control::body_budget::BODY_BUDGET_BYTES;

    #[tokio::test]
    async fn the_seat_is_free_only_during_a_wait_within_the_budget() {
        let pool = Seats::new(1);
        let budget = BodyBudget::default();
        let flow = Flow::default();
        let is_free = || pool.acquire(&flow).now_or_never().is_some();
        allow(0, async {
            let _seat = RequestSeat::register(pool.acquire(&flow).await, &pool, flow);
            assert_eq!(suspend(&budget, 1, async { Err(is_free()) }).await, Some(Err(true)));
            assert!(!is_free());
            assert_eq!(suspend(&budget, BODY_BUDGET_BYTES, async { Err(()) }).await, None);
        })
        .await;
    }
}
