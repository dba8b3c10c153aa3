//! When the writes that wait get their sync: once there are enough, or a processor has nothing better to do (ADR 0034).
//!
//! In: how many wait. Out: the moment at which the committer takes them. Never: a wait for who writes alone, or one without a bound; a lock
//! that the scout holds: a busy machine may leave it standing anywhere, for long.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, Thread};

use thread_priority::{NormalThreadSchedulePolicy, ThreadPriority, ThreadSchedulePolicy, set_thread_priority_and_policy, thread_native_id};

use super::group_target::GroupTarget;
use crate::embedded::options::{MonotonicClock, monotonic_clock};

/// Subtracted from the commit thread's nice value.
const NICE_DECREMENT: i32 = 10;
/// Times that the scout offers its processor to others before it takes that for idle. The kernel gives also the lowest priority a turn
/// every few milliseconds.
const SCOUT_OFFERS: usize = 16;

/// The committer's, and for its thread only.
pub(super) struct GroupCommit {
    /// How many requests there are. Whoever makes them enough has to unpark the committer.
    waiting: Box<dyn Fn() -> usize>,
    enough: Arc<Enough>,
    target: GroupTarget,
    scout: Scout,
    clock: MonotonicClock,
    /// How many there were the last time.
    last: usize,
}

/// How many requests the committer waits for, as those who send them see it.
#[derive(Default)]
pub(super) struct Enough(AtomicUsize);

impl Enough {
    pub(super) fn are(&self, waiting: usize) -> bool {
        waiting >= self.0.load(Ordering::Relaxed)
    }
}

impl GroupCommit {
    /// Makes the calling thread one that gets a processor as soon as it wakes up. A sync wakes it several times, for a few microseconds,
    /// and each time it would stand behind those who prepare more writes, until they have run out of work.
    pub(super) fn for_this_thread(waiting: impl Fn() -> usize + 'static, enough: Arc<Enough>) -> Self {
        let scout = Scout::start(thread::current()).unwrap_or_else(|error| {
            tracing::warn!(%error, "no thread to look for an idle processor: the store syncs more often");
            Scout::absent()
        });
        // On Linux this affects only the calling thread. Best effort: it requires CAP_SYS_NICE.
        let _ = rustix::process::nice(-NICE_DECREMENT);
        GroupCommit { waiting: Box::new(waiting), enough, target: GroupTarget::default(), scout, clock: monotonic_clock(), last: 0 }
    }

    /// For who has just taken the first request of a group.
    pub(super) fn wait(&mut self) {
        let (enough, patience) = self.target.next();
        self.enough.0.store(enough, Ordering::Relaxed);
        let is_short = || (self.waiting)() < enough;
        let is_alone = self.last.max((self.waiting)()) <= 1;
        if !is_alone && is_short() {
            self.scout.send();
            let end = (self.clock)() + patience;
            while let Some(rest) = end.checked_sub((self.clock)()).filter(|_| is_short() && self.scout.is_away()) {
                thread::park_timeout(rest);
            }
        }
        self.last = (self.waiting)();
        self.target.observe(self.last);
    }
}

/// A thread that runs only where nothing else wants to, and says so.
struct Scout {
    /// None: it is back at once.
    thread: Option<Thread>,
    errand: Arc<Errand>,
}

#[derive(Default)]
struct Errand {
    is_open: AtomicBool,
    is_last: AtomicBool,
}

impl Scout {
    fn start(sender: Thread) -> io::Result<Self> {
        let errand = Arc::<Errand>::default();
        let own = Arc::clone(&errand);
        let thread = thread::Builder::new().name("store-scout".into()).spawn(move || {
            // If this fails, the thread reports an idle CPU too early and groups get smaller.
            let policy = ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Idle);
            let _ = set_thread_priority_and_policy(thread_native_id(), ThreadPriority::Min, policy);
            while !own.is_last.load(Ordering::Acquire) {
                thread::park();
                (0..SCOUT_OFFERS).for_each(|_| thread::yield_now());
                if own.is_open.swap(false, Ordering::AcqRel) {
                    sender.unpark();
                }
            }
        })?;
        Ok(Scout { thread: Some(thread.thread().clone()), errand })
    }

    fn absent() -> Self {
        Scout { thread: None, errand: Arc::default() }
    }

    fn send(&self) {
        if let Some(thread) = &self.thread {
            self.errand.is_open.store(true, Ordering::Release);
            thread.unpark();
        }
    }

    fn is_away(&self) -> bool {
        self.errand.is_open.load(Ordering::Acquire)
    }
}

impl Drop for Scout {
    /// Does not wait for it.
    fn drop(&mut self) {
        self.errand.is_last.store(true, Ordering::Release);
        self.send();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;
    use std::time::Duration;

    use super::*;
    use crate::embedded::options::{SMALL_GROUP_TIMEOUT, SMALL_GROUP_TRANSACTIONS};

    /// Out: how often it has looked at the clock, each time `step` later. One more request has come by then, and no processor is ever idle.
    fn looks(last: usize, waiting: usize, step: Duration) -> usize {
        let (steps, waiting) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicUsize::new(waiting)));
        let (looks, coming) = (Arc::clone(&steps), Arc::clone(&waiting));
        let clock = Arc::new(move || {
            coming.fetch_add(1, Ordering::Relaxed);
            thread::current().unpark();
            step * steps.fetch_add(1, Ordering::Relaxed)
        });
        let scout = Scout { thread: Some(thread::current()), errand: Arc::default() };
        let waiting = Box::new(move || waiting.load(Ordering::Relaxed));
        GroupCommit { waiting, enough: Arc::default(), target: GroupTarget::default(), scout, clock, last }.wait();
        looks.load(Ordering::Relaxed) as usize
    }

    #[test]
    fn on_a_busy_machine_writes_wait_for_company_but_not_for_ever() {
        let (enough, soon) = (SMALL_GROUP_TRANSACTIONS, Duration::ZERO);
        let rows = [
            ("who writes alone", looks(1, 1, soon), 0),
            ("the first of a crowd", looks(2, 1, soon), enough - 1),
            ("a few", looks(0, 2, soon), enough - 2),
            ("enough", looks(enough, enough, soon), 0),
            ("until their time is past", looks(2, 2, SMALL_GROUP_TIMEOUT / 4), 6),
        ];
        for (who, looks, expected) in rows {
            assert_eq!(looks, expected, "{who}");
        }
    }

    #[test]
    fn a_few_wait_only_until_the_scout_is_back() {
        for scout in [Scout::start(thread::current()).expect("a thread"), Scout::absent()] {
            let clock = Arc::new(|| Duration::ZERO);
            let mut group_commit =
                GroupCommit { waiting: Box::new(|| 2), enough: Arc::default(), target: GroupTarget::default(), scout, clock, last: 0 };
            (0..3).for_each(|_| group_commit.wait());
            assert!(!group_commit.scout.is_away());
        }
    }
}
