//! Builds the tokio runtime.
//!
//! The blocking pool is bounded and always keeps one thread. When the host runs out of PIDs, work
//! queues for that thread; with an empty pool, `spawn_blocking` would panic.

use std::{io, time::Duration};

use tokio::runtime::{Builder, Runtime};

/// Threads for work that blocks at one time; more waits. Each keeps some memory of its own while it lives.
const BLOCKING_THREADS: usize = 64;
/// How long such a thread lives without work.
const BLOCKING_THREAD_REST: Duration = Duration::from_secs(10);
/// How often one of them is given something to do, so that it stays. More than half of that rest: two would take turns.
const BLOCKING_THREAD_WAKE_INTERVAL: Duration = Duration::from_secs(6);

pub(super) fn build() -> io::Result<Runtime> {
    let runtime =
        Builder::new_multi_thread().enable_all().max_blocking_threads(BLOCKING_THREADS).thread_keep_alive(BLOCKING_THREAD_REST).build()?;
    runtime.spawn(async {
        loop {
            drop(tokio::task::spawn_blocking(|| ()));
            tokio::time::sleep(BLOCKING_THREAD_WAKE_INTERVAL).await;
        }
    });
    Ok(runtime)
}
