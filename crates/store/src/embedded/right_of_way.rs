//! When the committer gets a processor on a busy server: not for a handful of writes, but before all writers wait for it.
//!
//! In: how many requests wait, a clock. Out: hints to the kernel's scheduler. Never: a write that waits for others while a processor is
//! free; a writer that gives its time to other programs over and over.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::options::MonotonicClock;

/// Requests that wait for the committer from which on those who bring more leave their processor to it.
pub const GROUP_WORTH_A_SYNC: usize = 24;
/// Who has left its processor for longer, and finds no fewer requests waiting, has left it to somebody else.
const LOST_TURN: Duration = Duration::from_millis(1);

/// For the committer's thread. It keeps its share of the processors, but pushes nobody aside when it wakes up. A free processor takes it at
/// once. If there is none, those who are preparing more writes go on, and one sync serves them all: with a third of the syncs a busy server
/// gets a fifth more done (docs/performance.md).
pub(super) fn let_others_finish() {
    // SAFETY: all zeros are a valid `sched_param`, which is only read. Where the call is refused the thread stays as it is.
    unsafe {
        if libc::sched_getscheduler(0) == libc::SCHED_OTHER {
            libc::sched_setscheduler(0, libc::SCHED_BATCH, &std::mem::zeroed());
        }
    }
}

/// For the writers. Were they to go on to the last, all would be in one group, and the processors would have nothing to do during its sync.
pub(super) struct RightOfWay {
    clock: MonotonicClock,
    /// Giving way has not helped the requests that wait now.
    in_vain: AtomicBool,
}

impl RightOfWay {
    pub(super) fn new(clock: MonotonicClock) -> Self {
        RightOfWay { clock, in_vain: AtomicBool::new(false) }
    }

    /// After a request was queued. `waiting`: how many are; `give_way` lets other threads run.
    pub(super) fn offer(&self, waiting: impl Fn() -> usize, give_way: impl FnOnce()) {
        let before = waiting();
        if before < GROUP_WORTH_A_SYNC {
            self.in_vain.store(false, Ordering::Relaxed);
        } else if !self.in_vain.load(Ordering::Relaxed) {
            let begun = (self.clock)();
            give_way();
            if (self.clock)().saturating_sub(begun) > LOST_TURN && waiting() >= before {
                self.in_vain.store(true, Ordering::Relaxed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;

    use super::*;

    #[test]
    fn writers_give_way_while_it_can_help() {
        let milliseconds = Arc::new(AtomicU64::new(0));
        let read = Arc::clone(&milliseconds);
        let right = RightOfWay::new(Arc::new(move || Duration::from_millis(read.load(Ordering::Relaxed))));
        let many = GROUP_WORTH_A_SYNC;
        // Requests that wait; for how long way is given, if at all, and how many wait then.
        let rows = [
            ("too few", many - 1, None),
            ("nobody wants the processor", many, Some((0, many))),
            ("the committer takes them", many + 1, Some((3, 0))),
            ("another program runs", many, Some((3, many))),
            ("not again for these", many + 1, None),
            ("they were taken", 1, None),
            ("the next ones", many, Some((0, many))),
        ];
        for (what, waiting, expected) in rows {
            let (waiting, given) = (Cell::new(waiting), Cell::new(false));
            let give_way = || {
                let (time, left) = expected.unwrap_or_default();
                milliseconds.fetch_add(time, Ordering::Relaxed);
                waiting.set(left);
                given.set(true);
            };
            right.offer(|| waiting.get(), give_way);
            assert_eq!(given.get(), expected.is_some(), "{what}");
        }
    }
}
