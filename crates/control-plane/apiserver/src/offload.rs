//! Runs CPU-heavy request work with `block_in_place`, so that other tasks move to another thread.
//!
//! Otherwise, one such request per CPU would stall the server. On a single-threaded runtime, as in
//! simulations, the work runs inline.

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

/// Size in bytes of a body, object or stored list from which work is offloaded. Smaller inputs take
/// milliseconds at most.
pub const LARGE_BYTES: usize = 64 * 1024;

/// Maximum concurrent offloaded computations. Fully offloaded requests are limited by their seats
/// instead.
pub const MAX_OFFLOADED_TASKS: usize = 16;
static PERMITS: Semaphore = Semaphore::const_new(MAX_OFFLOADED_TASKS);

tokio::task_local! {
    static IS_OFFLOADED: Cell<bool>;
}

/// Wraps a request's future so that it can call `enable`.
pub(crate) fn run<F: Future + Unpin>(mut work: F) -> impl Future<Output = F::Output> {
    let polled = poll_fn(move |context| {
        let mut poll = || Pin::new(&mut work).poll(context);
        if IS_OFFLOADED.with(Cell::get) { block_in_place(poll) } else { poll() }
    });
    IS_OFFLOADED.scope(Cell::new(false), polled)
}

/// Offloads the remainder of the future passed to `run`.
pub(crate) async fn enable() {
    if is_multi_threaded() && IS_OFFLOADED.try_with(|is_offloaded| is_offloaded.set(true)).is_ok() {
        // The flag takes effect on the next poll.
        tokio::task::yield_now().await;
    }
}

/// Runs synchronous `work`, offloading it if its input of `bytes` is large.
pub(crate) fn compute<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    // Limited, because each one takes a thread from the blocking pool.
    match (bytes >= LARGE_BYTES && is_multi_threaded()).then(|| PERMITS.try_acquire()) {
        Some(Ok(_permit)) => block_in_place(work),
        _ => work(),
    }
}

pub(crate) fn is_multi_threaded() -> bool {
    Handle::try_current().is_ok_and(|handle| handle.runtime_flavor() == RuntimeFlavor::MultiThread)
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, time::Duration};

    use futures::FutureExt;

    use super::*;

    #[test]
    fn other_tasks_keep_running() {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .build()
            .expect("build runtime");
        for whole_request in [true, false] {
            let (sender, receiver) = mpsc::channel();
            let computing = runtime.spawn(async move {
                let work = move || {
                    // Queued on this task's own thread, which is the only one.
                    tokio::spawn(async move { sender.send(()) });
                    receiver.recv_timeout(Duration::from_secs(60))
                };
                if whole_request {
                    run(Box::pin(enable().map(|()| work()))).await
                } else {
                    compute(100_000, work)
                }
            });
            assert!(matches!(runtime.block_on(computing), Ok(Ok(()))), "{whole_request}");
        }
    }
}
