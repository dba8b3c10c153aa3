//! Requests with much to compute: the other tasks of their thread go on elsewhere meanwhile. Without this, as many such requests as there
//! are processors stop everybody.
//!
//! In: a request's work, or a part of it, that turns out to be large. Out: what the work comes to. Never: in a runtime of one thread
//! (simulations), where there is no elsewhere.

use std::{
    cell::Cell,
    future::{Future, poll_fn},
    pin::Pin,
};

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::Semaphore,
    task::block_in_place,
};

/// Bodies, objects, and stored bytes of a list, from which on it is worth it; what is done with fewer takes milliseconds at most.
pub const LARGE_BYTES: usize = 64 * 1024;

/// Parts of requests that are carried out so at the same time. Whole requests are bounded by their seats.
pub const MAX_PARTS_ASIDE: usize = 16;
static PLACES: Semaphore = Semaphore::const_new(MAX_PARTS_ASIDE);

tokio::task_local! {
    static IS_ASIDE: Cell<bool>;
}

/// A request's work, which may call `from_now_on`.
pub(crate) fn run<F: Future + Unpin>(mut work: F) -> impl Future<Output = F::Output> {
    let polled = poll_fn(move |context| {
        let mut poll = || Pin::new(&mut work).poll(context);
        if IS_ASIDE.with(Cell::get) { block_in_place(poll) } else { poll() }
    });
    IS_ASIDE.scope(Cell::new(false), polled)
}

/// The rest of the work that `run` has been given.
pub(crate) async fn from_now_on() {
    if has_elsewhere() && IS_ASIDE.try_with(|is_aside| is_aside.set(true)).is_ok() {
        // It counts from the next poll.
        tokio::task::yield_now().await;
    }
}

/// The same for a part that waits for nothing. `bytes`: what it works on.
pub(crate) fn compute<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    // They take threads that others need for blocking work.
    match (bytes >= LARGE_BYTES && has_elsewhere()).then(|| PLACES.try_acquire()) {
        Some(Ok(_place)) => block_in_place(work),
        _ => work(),
    }
}

fn has_elsewhere() -> bool {
    Handle::try_current().is_ok_and(|handle| handle.runtime_flavor() == RuntimeFlavor::MultiThread)
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, time::Duration};

    use futures::FutureExt;

    use super::*;

    #[test]
    fn others_go_on() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().expect("a runtime");
        for whole in [true, false] {
            let (done, heard) = mpsc::channel();
            let computing = runtime.spawn(async move {
                let work = move || {
                    // Queued on this task's own thread, which is the only one.
                    tokio::spawn(async move { done.send(()) });
                    heard.recv_timeout(Duration::from_secs(60))
                };
                if whole { run(Box::pin(from_now_on().map(|()| work()))).await } else { compute(100_000, work) }
            });
            assert!(matches!(runtime.block_on(computing), Ok(Ok(()))), "{whole}");
        }
    }
}
