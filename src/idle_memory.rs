//! When what was freed goes back to the kernel.
//!
//! In: threads that are about to sleep. Out: memory. Never: work on the way of a request.

use std::{
    cell::Cell,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use nix::sys::{
    resource::{UsageWho, getrusage},
    time::TimeValLike,
};
use tokio::time::Instant;

use crate::{allocator, page_holes, program_text};

/// How often a thread that goes to sleep looks how much there is to do.
const LOOK_INTERVAL: Duration = Duration::from_millis(300);
/// A thread that has seen nothing but idleness for so long gives memory back.
const COLLECT_INTERVAL: Duration = Duration::from_secs(5);
/// After so long without work threads make holes in their pages: when caches have forgotten that work, and when all watches were renewed.
const HOLES_AFTER: [Duration; 2] = [Duration::from_secs(45), Duration::from_secs(360)];
/// Processor time of the process before which it has too few pages to make holes in.
const HOLES_FROM: Duration = Duration::from_secs(2);
/// A thread that has slept longer cannot tell when the process worked, and may have been woken for new work.
const LONG_SLEEP: Duration = Duration::from_secs(12);
/// Processor time of the process between two trims of the C library's heap, about a minute of idleness. Each asks the kernel about every
/// gap again, and a busy time leaves hundreds.
const WORK_BETWEEN_TRIMS: Duration = Duration::from_millis(25);
/// A process that used more than this part of one core since the last look is at work, and would ask the kernel for the same memory again
/// at once.
const BUSY: f64 = 0.2;

/// Whether the process has worked since it was idle last; its start is work.
static WORKED: AtomicBool = AtomicBool::new(true);

/// When a thread last saw the process at work.
static WORKED_AT: Mutex<Option<Instant>> = Mutex::new(None);
/// Processor time of the process from which on the next trim is due.
static NEXT_TRIM: Mutex<Duration> = Mutex::new(Duration::ZERO);
/// Microseconds that went into holes. That is no work, or it would lead to more of it for ever.
static PUNCHED: AtomicU64 = AtomicU64::new(0);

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
    let used = used.saturating_sub(Duration::from_micros(PUNCHED.load(Ordering::Relaxed)));
    let Some(last) = last else { return LAST.set(Some(Look { at, used, idle_since: at })) };
    let slept = at.duration_since(last.at);
    let is_busy = used.saturating_sub(last.used).as_secs_f64() / slept.as_secs_f64() >= BUSY;
    let worked_at = {
        let mut worked_at = WORKED_AT.lock().unwrap_or_else(PoisonError::into_inner);
        if is_busy && slept <= LONG_SLEEP {
            *worked_at = Some(at);
        }
        *worked_at
    };
    let punches = used >= HOLES_FROM && worked_at.is_some_and(|worked_at| are_holes_due(worked_at, last.at, at));
    if punches {
        page_holes::punch();
        PUNCHED.fetch_add(at.elapsed().as_micros().try_into().unwrap_or(0), Ordering::Relaxed);
    }
    let mut idle_since = last.idle_since;
    if is_busy {
        idle_since = at;
        WORKED.store(true, Ordering::Relaxed);
    }
    if punches || at.duration_since(idle_since) >= COLLECT_INTERVAL {
        idle_since = at;
        allocator::collect();
        if claim_trim(used) || punches {
            allocator::trim();
        }
        // When holes are due, the code that has cleared up after the work has run too.
        if WORKED.swap(false, Ordering::Relaxed) || punches {
            program_text::release();
        }
    }
    LAST.set(Some(Look { at, used, idle_since }));
}

/// Whether a trim is due; then it is the caller's.
fn claim_trim(used: Duration) -> bool {
    let mut next = NEXT_TRIM.lock().unwrap_or_else(PoisonError::into_inner);
    let is_due = used >= *next;
    if is_due {
        *next = used + WORK_BETWEEN_TRIMS;
    }
    is_due
}

/// Whether one of `HOLES_AFTER` has passed between two looks of a thread, and not long before the second.
fn are_holes_due(worked_at: Instant, before: Instant, now: Instant) -> bool {
    HOLES_AFTER.iter().map(|rest| worked_at + *rest).any(|due| before < due && (due..due + LONG_SLEEP).contains(&now))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holes_are_made_once_for_each_rest_and_not_by_who_has_overslept() {
        let worked_at = Instant::now();
        for (before, now, due) in [(40, 44, false), (40, 46, true), (46, 50, false), (0, 50, true), (0, 300, false), (355, 361, true)] {
            let [before, now] = [before, now].map(|seconds| worked_at + Duration::from_secs(seconds));
            assert_eq!(are_holes_due(worked_at, before, now), due, "{:?}", now - worked_at);
        }
    }
}
