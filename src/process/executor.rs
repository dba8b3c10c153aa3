//! Builds the tokio runtime.
//!
//! The blocking pool is bounded and always keeps one thread. When the host runs out of PIDs, work
//! queues for that thread; with an empty pool, `spawn_blocking` would panic.

use std::{cell::Cell, io, time::Duration};

use tokio::{
    runtime::{Builder, Runtime},
    time::Instant,
};

/// The size limit of the blocking pool. Each live thread retains some memory.
const MAX_BLOCKING_THREADS: usize = 64;
/// How long an idle blocking thread is kept.
const BLOCKING_THREAD_KEEP_ALIVE: Duration = Duration::from_secs(10);
/// The interval of the no-op task that keeps one thread alive. It exceeds half the keep-alive, or
/// two threads could alternate and both survive.
const BLOCKING_THREAD_WAKE_INTERVAL: Duration = Duration::from_secs(6);
/// How often a worker releases unused memory. It exceeds the four seconds for which mimalloc keeps
/// a released page, so that the next release returns it to the kernel.
const RELEASE_INTERVAL: Duration = Duration::from_secs(5);

pub(super) fn build(is_single_threaded: bool) -> io::Result<Runtime> {
    let mut builder = if is_single_threaded {
        Builder::new_current_thread()
    } else {
        Builder::new_multi_thread()
    };
    let runtime = builder
        .enable_all()
        .on_thread_park(release_memory)
        .max_blocking_threads(MAX_BLOCKING_THREADS)
        .thread_keep_alive(BLOCKING_THREAD_KEEP_ALIVE)
        .build()?;
    runtime.spawn(async {
        loop {
            drop(tokio::task::spawn_blocking(|| ()));
            tokio::time::sleep(BLOCKING_THREAD_WAKE_INTERVAL).await;
        }
    });
    Ok(runtime)
}

/// Releases the pages of this thread that other threads have emptied. mimalloc looks for them only
/// while the thread allocates, so an idle server would keep the memory of its busiest moment.
fn release_memory() {
    thread_local! {
        static LAST_RELEASE: Cell<Instant> = Cell::new(Instant::now());
    }
    if LAST_RELEASE.get().elapsed() >= RELEASE_INTERVAL {
        LAST_RELEASE.set(Instant::now());
        mimalloc::collect(false);
    }
}
