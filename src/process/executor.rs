//! Builds the tokio runtime.
//!
//! The blocking pool is bounded and always keeps one thread. When the host runs out of PIDs, work
//! queues for that thread; with an empty pool, `spawn_blocking` would panic.

use std::{io, time::Duration};

use tokio::runtime::{Builder, Runtime};

/// The size limit of the blocking pool. Each live thread retains some memory.
const MAX_BLOCKING_THREADS: usize = 64;
/// How long an idle blocking thread is kept.
const BLOCKING_THREAD_KEEP_ALIVE: Duration = Duration::from_secs(10);
/// The interval of the no-op task that keeps one thread alive. It exceeds half the keep-alive, or
/// two threads could alternate and both survive.
const BLOCKING_THREAD_WAKE_INTERVAL: Duration = Duration::from_secs(6);

pub(super) fn build() -> io::Result<Runtime> {
    let runtime = Builder::new_multi_thread()
        .enable_all()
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
