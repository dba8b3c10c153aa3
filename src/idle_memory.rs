//! When what was freed goes back to the kernel.
//!
//! In: threads that are about to sleep. Out: memory. Never: work on the way of a request.

use std::{
    cell::Cell,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use nix::sys::{
    resource::{UsageWho, getrusage},
    time::TimeValLike,
};
use tokio::time::Instant;

use crate::{allocator, program_text};

/// How often a thread that goes to sleep looks how much there is to do.
const LOOK_INTERVAL: Duration = Duration::from_millis(300);
/// A thread that has seen nothing but idleness for so long gives memory back.
const COLLECT_INTERVAL: Duration = Duration::from_secs(5);
/// A process that used more than this part of one core since the last look is at work, and would ask the kernel for the same memory again
/// at once.
const BUSY: f64 = 0.2;

/// Whether the process has worked since it was idle last; its start is work.
static WORKED: AtomicBool = AtomicBool::new(true);

/// What a thread saw when it went to sleep.
#[derive(Clone, Copy)]
struct Look {
    at: Instant,
    /// Processor time of the process by then.
    used: Duration,
    idle_since: Instant,
}

/// For threads of the runtime. The spare blocks of a single one can keep 35 MiB of pages.
pub fn before_sleep() {
    allocator::thread_rests();
    collect_if_idle();
}

/// What one thread allocated and another one freed stays with the first until that allocates again or calls this. After much work a
/// server's threads do not allocate again.
pub fn collect_if_idle() {
    thread_local! {
        static LAST: Cell<Option<Look>> = const { Cell::new(None) };
    }
    let at = Instant::now();
    let last = LAST.get();
    if last.is_some_and(|last| at.duration_since(last.at) < LOOK_INTERVAL) {
        return;
    }
    let Some(used) = processor_time() else { return };
    let Some(last) = last else { return LAST.set(Some(Look { at, used, idle_since: at })) };
    let share = used.saturating_sub(last.used).as_secs_f64() / at.duration_since(last.at).as_secs_f64();
    let mut idle_since = last.idle_since;
    if share >= BUSY {
        idle_since = at;
        WORKED.store(true, Ordering::Relaxed);
    } else if at.duration_since(idle_since) >= COLLECT_INTERVAL {
        idle_since = at;
        allocator::collect();
        allocator::trim();
        if WORKED.swap(false, Ordering::Relaxed) {
            program_text::release();
        }
    }
    LAST.set(Some(Look { at, used, idle_since }));
}

/// For the beginning of the process. Pages of 2 MiB make an idle server, which uses a little of each, twice as large. A busy one would
/// be about a tenth faster with them, but keep more afterwards (docs/performance.md).
pub fn without_large_pages() {
    // Where the kernel has none, nothing changes.
    let _ = nix::sys::prctl::set_thp_disable(true);
}

/// Of all threads since the process began.
pub fn processor_time() -> Option<Duration> {
    let usage = getrusage(UsageWho::RUSAGE_SELF).ok()?;
    let microseconds = usage.user_time().num_microseconds() + usage.system_time().num_microseconds();
    Some(Duration::from_micros(microseconds.try_into().ok()?))
}
