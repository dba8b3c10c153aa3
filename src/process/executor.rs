//! The threads for work that blocks: mounts, files, syncs.
//!
//! In: the builder of the runtime. Out: a pool that is bounded, and never empty. Never: a pool without a thread. Where the machine has no
//! process number left, work waits for one that exists; without any, tokio panics in whoever asked.

use std::{io, time::Duration};

use tokio::runtime::{Builder, Runtime};

use crate::idle_memory;

/// Threads for work that blocks at one time; more waits. Each keeps some memory of its own while it lives.
const BLOCKING_THREADS: usize = 64;
/// How long such a thread lives without work.
const BLOCKING_THREAD_REST: Duration = Duration::from_secs(10);
/// How often one of them is given something to do, so that it stays. More than half of that rest: two would take turns.
const BLOCKING_THREAD_WAKE_INTERVAL: Duration = Duration::from_secs(6);

/// # Errors
/// Those of the builder.
pub fn runtime(builder: &mut Builder) -> io::Result<Runtime> {
    let runtime = builder.max_blocking_threads(BLOCKING_THREADS).thread_keep_alive(BLOCKING_THREAD_REST).build()?;
    runtime.spawn(async {
        loop {
            // The one that stays would keep its memory for ever.
            drop(tokio::task::spawn_blocking(idle_memory::before_sleep));
            tokio::time::sleep(BLOCKING_THREAD_WAKE_INTERVAL).await;
        }
    });
    Ok(runtime)
}
