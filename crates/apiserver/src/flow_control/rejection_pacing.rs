//! How often one connection is told that the server has too much to do.
//!
//! In: the answers to its requests. Out: the same, refusals for overload later where they follow each other quickly. Never: a delay of any
//! other answer; a refusal later than that of a request which waited for its seat in vain.
//!
//! A refusal costs nearly what a write does, and clients that ignore `Retry-After` ask again as soon as they have it: refused at once, they
//! would leave no time for anything else (docs/performance.md). One that waits as it is told never notices this.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use http::Response;
use piecework_api::status::Status;
use tokio::time::Instant;

use super::seats::SEAT_PATIENCE;
use crate::error::FULL_RETRY_SECONDS;

/// Least time between two refusals for overload on one connection, as far as `SEAT_PATIENCE` allows: what it was told to wait.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(FULL_RETRY_SECONDS as u64);

/// Marks an answer that is such a refusal. Its code does not tell: what a Pod answers is passed on as it is.
#[derive(Clone, Copy)]
struct Overloaded;

/// To be called for every answer that is made of a `Status`.
pub(crate) fn mark<B>(response: &mut Response<B>, status: &Status) {
    // An eviction that a budget forbids has this code too, and names the budget as its cause.
    if status.code == 429 && status.details.as_ref().is_none_or(|details| details.causes.is_empty()) {
        response.extensions_mut().insert(Overloaded);
    }
}

/// Of one connection: when it may be refused next.
#[derive(Default)]
pub(crate) struct Refusals(Mutex<Option<Instant>>);

impl Refusals {
    /// When the answer may be sent; None: it is no such refusal. `came`: when its request did.
    pub(crate) fn turn<B>(&self, response: &Response<B>, came: Instant) -> Option<Instant> {
        response.extensions().get::<Overloaded>()?;
        let now = Instant::now();
        let mut next = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let turn = next.map_or(now, |next| next.min(came + SEAT_PATIENCE).max(now));
        *next = (*next).max(Some(turn + REFUSAL_INTERVAL));
        Some(turn)
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use piecework_api::status::Cause;

    use super::*;

    fn overloaded() -> Status {
        Status::too_many_requests("full", FULL_RETRY_SECONDS)
    }

    /// After how many seconds each of these is sent, if all are ready now.
    async fn sent(refusals: &Refusals, answers: Vec<Status>) -> Vec<u64> {
        let came = Instant::now();
        let send = async |status| {
            let mut response = Response::new(());
            mark(&mut response, &status);
            tokio::time::sleep_until(refusals.turn(&response, came).unwrap_or(came)).await;
            came.elapsed().as_secs()
        };
        join_all(answers.into_iter().map(send)).await
    }

    #[tokio::test(start_paused = true)]
    async fn who_waits_as_told_is_refused_at_once_and_who_does_not_has_to() {
        let refusals = Refusals::default();
        assert_eq!(sent(&refusals, vec![overloaded()]).await, [0]);
        tokio::time::advance(REFUSAL_INTERVAL).await;
        assert_eq!(sent(&refusals, vec![overloaded()]).await, [0]);
        assert_eq!(sent(&refusals, vec![overloaded(); 3]).await, [1, 2, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn no_refusal_takes_longer_than_the_wait_for_a_seat_and_nothing_is_owed_afterwards() {
        let refusals = Refusals::default();
        assert_eq!(sent(&refusals, vec![overloaded(); 250]).await.last(), Some(&SEAT_PATIENCE.as_secs()));
        assert_eq!(sent(&refusals, vec![overloaded()]).await, [1]);
    }

    #[tokio::test(start_paused = true)]
    async fn other_answers_do_not_wait() {
        let blocked = overloaded().with_cause(Cause::new("DisruptionBudget", "needs 2 healthy Pods"));
        let answers = vec![overloaded(), blocked, Status::internal("broken"), overloaded()];
        assert_eq!(sent(&Refusals::default(), answers).await, [0, 0, 0, 1]);
    }
}
