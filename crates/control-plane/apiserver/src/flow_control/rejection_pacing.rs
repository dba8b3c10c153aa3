//! Rate-limits overload rejections on each connection.
//!
//! A rejection costs almost as much as a write, and clients that ignore `Retry-After` retry
//! immediately, which would starve all other work. Consecutive 429 responses
//! are therefore spaced out, up to the seat timeout. Other responses, and clients that honor
//! `Retry-After`, are not delayed.

use std::time::Duration;

use http::Response;
use parking_lot::Mutex;
use piecework_api::status::Status;
use tokio::time::Instant;

use super::seats::SEAT_TIMEOUT;
use crate::error::OVERLOAD_RETRY_SECONDS;

/// Minimum time between overload rejections on a connection. Equals the `Retry-After` value; the
/// total delay is capped by `SEAT_TIMEOUT`.
const REJECTION_INTERVAL: Duration = Duration::from_secs(OVERLOAD_RETRY_SECONDS as u64);

/// Marks a response as an overload rejection. The status code is not enough, because proxied Pods
/// can return 429 too.
#[derive(Clone, Copy)]
struct Overloaded;

/// Marks `response` if it is an overload rejection. Must be called for every response built from a
/// `Status`.
pub(crate) fn mark<B>(response: &mut Response<B>, status: &Status) {
    // An eviction blocked by a disruption budget is also 429, but has a cause.
    if status.code == 429 && status.details.as_ref().is_none_or(|details| details.causes.is_empty())
    {
        response.extensions_mut().insert(Overloaded);
    }
}

/// The earliest time at which a connection may get its next rejection.
#[derive(Default)]
pub(crate) struct RejectionPacer(Mutex<Option<Instant>>);

impl RejectionPacer {
    /// Returns when to send `response`, or `None` if it is not an overload rejection.
    pub(crate) fn schedule<B>(
        &self,
        response: &Response<B>,
        received_at: Instant,
    ) -> Option<Instant> {
        response.extensions().get::<Overloaded>()?;
        let now = Instant::now();
        let mut next = self.0.lock();
        let send_at = next.map_or(now, |next| next.min(received_at + SEAT_TIMEOUT).max(now));
        *next = (*next).max(Some(send_at + REJECTION_INTERVAL));
        Some(send_at)
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use piecework_api::status::Cause;

    use super::*;

    fn overloaded() -> Status {
        Status::too_many_requests("full", OVERLOAD_RETRY_SECONDS)
    }

    /// Returns the delay in seconds of each response, if all are ready now.
    async fn measure_delays(pacer: &RejectionPacer, statuses: Vec<Status>) -> Vec<u64> {
        let received_at = Instant::now();
        let send = async |status| {
            let mut response = Response::new(());
            mark(&mut response, &status);
            tokio::time::sleep_until(pacer.schedule(&response, received_at).unwrap_or(received_at))
                .await;
            received_at.elapsed().as_secs()
        };
        join_all(statuses.into_iter().map(send)).await
    }

    #[tokio::test(start_paused = true)]
    async fn delays_only_clients_that_ignore_retry_after() {
        let pacer = RejectionPacer::default();
        assert_eq!(measure_delays(&pacer, vec![overloaded()]).await, [0]);
        tokio::time::advance(REJECTION_INTERVAL).await;
        assert_eq!(measure_delays(&pacer, vec![overloaded()]).await, [0]);
        assert_eq!(measure_delays(&pacer, vec![overloaded(); 3]).await, [1, 2, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn caps_delay_at_seat_timeout_without_backlog() {
        let pacer = RejectionPacer::default();
        assert_eq!(
            measure_delays(&pacer, vec![overloaded(); 250]).await.last(),
            Some(&SEAT_TIMEOUT.as_secs())
        );
        assert_eq!(measure_delays(&pacer, vec![overloaded()]).await, [1]);
    }

    #[tokio::test(start_paused = true)]
    async fn does_not_delay_other_responses() {
        let blocked =
            overloaded().with_cause(Cause::new("DisruptionBudget", "needs 2 healthy Pods"));
        let statuses = vec![overloaded(), blocked, Status::internal("broken"), overloaded()];
        assert_eq!(measure_delays(&RejectionPacer::default(), statuses).await, [0, 0, 0, 1]);
    }
}
