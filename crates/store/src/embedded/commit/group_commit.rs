//! Delays a sync until enough writes are queued, a CPU is idle, or a timeout expires (ADR 0034).
//!
//! A single writer is not delayed. The idle detector holds no locks, because a busy host can
//! deschedule it at any point for a long time.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread::{self, Thread},
};

use thread_priority::{
    NormalThreadSchedulePolicy, ThreadPriority, ThreadSchedulePolicy,
    set_thread_priority_and_policy, thread_native_id,
};

use super::group_target::GroupTarget;
use crate::embedded::options::{MonotonicClock, monotonic_clock};

/// Subtracted from the commit thread's nice value.
const NICE_DECREMENT: i32 = 10;
/// How often the detector yields before it reports an idle CPU. The kernel runs even the
/// lowest-priority thread every few milliseconds.
const IDLE_YIELDS: usize = 16;

/// Decides when a group is complete. Used only on the committer thread.
pub(super) struct GroupCommit {
    /// Returns the number of queued requests. The sender that reaches the threshold must unpark the
    /// committer.
    queued: Box<dyn Fn() -> usize>,
    threshold: Arc<WakeThreshold>,
    target: GroupTarget,
    idle_detector: IdleDetector,
    clock: MonotonicClock,
    last_group_size: usize,
}

/// The queue length at which senders wake the committer.
#[derive(Default)]
pub(super) struct WakeThreshold(AtomicUsize);

impl WakeThreshold {
    pub(super) fn is_reached(&self, queued: usize) -> bool {
        queued >= self.0.load(Ordering::Relaxed)
    }
}

impl GroupCommit {
    /// Starts the idle detector and raises the calling thread's priority. A sync wakes the thread
    /// several times for a few microseconds, and each time it would otherwise queue behind the
    /// threads that prepare more writes.
    pub(super) fn for_this_thread(
        queued: impl Fn() -> usize + 'static,
        threshold: Arc<WakeThreshold>,
    ) -> Self {
        let idle_detector = IdleDetector::start(thread::current()).unwrap_or_else(|error| {
            tracing::warn!(
                %error,
                "failed to start the idle CPU detector; the store will sync more often"
            );
            IdleDetector::disabled()
        });
        // On Linux this affects only the calling thread. Best effort: it requires CAP_SYS_NICE.
        let _ = rustix::process::nice(-NICE_DECREMENT);
        GroupCommit {
            queued: Box::new(queued),
            threshold,
            target: GroupTarget::default(),
            idle_detector,
            clock: monotonic_clock(),
            last_group_size: 0,
        }
    }

    /// Waits for the group to fill. Call it after receiving the group's first request.
    pub(super) fn wait(&mut self) {
        let (threshold, timeout) = self.target.next();
        self.threshold.0.store(threshold, Ordering::Relaxed);
        let is_below_threshold = || (self.queued)() < threshold;
        let is_single_writer = self.last_group_size.max((self.queued)()) <= 1;
        if !is_single_writer && is_below_threshold() {
            self.idle_detector.arm();
            let deadline = (self.clock)() + timeout;
            while let Some(remaining) = deadline
                .checked_sub((self.clock)())
                .filter(|_| is_below_threshold() && self.idle_detector.is_armed())
            {
                thread::park_timeout(remaining);
            }
        }
        self.last_group_size = (self.queued)();
        self.target.observe(self.last_group_size);
    }
}

/// A `SCHED_IDLE` thread that wakes the committer when a CPU has no other work.
struct IdleDetector {
    /// `None` if disabled, in which case a CPU always counts as idle.
    thread: Option<Thread>,
    state: Arc<DetectorState>,
}

#[derive(Default)]
struct DetectorState {
    armed: AtomicBool,
    shutdown: AtomicBool,
}

impl IdleDetector {
    fn start(committer: Thread) -> io::Result<Self> {
        let state = Arc::<DetectorState>::default();
        let shared = Arc::clone(&state);
        let thread = thread::Builder::new().name("store-scout".into()).spawn(move || {
            // If this fails, the thread reports an idle CPU too early and groups get smaller.
            let policy = ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Idle);
            let _ = set_thread_priority_and_policy(thread_native_id(), ThreadPriority::Min, policy);
            while !shared.shutdown.load(Ordering::Acquire) {
                thread::park();
                (0..IDLE_YIELDS).for_each(|_| thread::yield_now());
                if shared.armed.swap(false, Ordering::AcqRel) {
                    committer.unpark();
                }
            }
        })?;
        Ok(IdleDetector { thread: Some(thread.thread().clone()), state })
    }

    fn disabled() -> Self {
        IdleDetector { thread: None, state: Arc::default() }
    }

    fn arm(&self) {
        if let Some(thread) = &self.thread {
            self.state.armed.store(true, Ordering::Release);
            thread.unpark();
        }
    }

    fn is_armed(&self) -> bool {
        self.state.armed.load(Ordering::Acquire)
    }
}

impl Drop for IdleDetector {
    /// Signals the thread to exit without joining it.
    fn drop(&mut self) {
        self.state.shutdown.store(true, Ordering::Release);
        self.arm();
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::atomic::AtomicU32, time::Duration};

    use super::*;
    use crate::embedded::options::{SMALL_GROUP_TIMEOUT, SMALL_GROUP_TRANSACTIONS};

    /// Returns how often `wait` reads the clock when no CPU is idle. Each read advances time by
    /// `step` and queues one more request.
    fn count_clock_reads(last_group_size: usize, queued: usize, step: Duration) -> usize {
        let (steps, queued) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicUsize::new(queued)));
        let (reads, arrivals) = (Arc::clone(&steps), Arc::clone(&queued));
        let clock = Arc::new(move || {
            arrivals.fetch_add(1, Ordering::Relaxed);
            thread::current().unpark();
            step * steps.fetch_add(1, Ordering::Relaxed)
        });
        let idle_detector = IdleDetector { thread: Some(thread::current()), state: Arc::default() };
        let queued = Box::new(move || queued.load(Ordering::Relaxed));
        GroupCommit {
            queued,
            threshold: Arc::default(),
            target: GroupTarget::default(),
            idle_detector,
            clock,
            last_group_size,
        }
        .wait();
        reads.load(Ordering::Relaxed) as usize
    }

    #[test]
    fn busy_host_waits_for_threshold_or_timeout() {
        let (threshold, no_delay) = (SMALL_GROUP_TRANSACTIONS, Duration::ZERO);
        let rows = [
            ("single writer", count_clock_reads(1, 1, no_delay), 0),
            ("first write of a burst", count_clock_reads(2, 1, no_delay), threshold - 1),
            ("below the threshold", count_clock_reads(0, 2, no_delay), threshold - 2),
            ("at the threshold", count_clock_reads(threshold, threshold, no_delay), 0),
            ("timeout", count_clock_reads(2, 2, SMALL_GROUP_TIMEOUT / 4), 6),
        ];
        for (case, reads, expected) in rows {
            assert_eq!(reads, expected, "{case}");
        }
    }

    #[test]
    fn idle_cpu_ends_the_wait() {
        for idle_detector in [
            IdleDetector::start(thread::current()).expect("failed to spawn the detector"),
            IdleDetector::disabled(),
        ] {
            let clock = Arc::new(|| Duration::ZERO);
            let mut group_commit = GroupCommit {
                queued: Box::new(|| 2),
                threshold: Arc::default(),
                target: GroupTarget::default(),
                idle_detector,
                clock,
                last_group_size: 0,
            };
            (0..3).for_each(|_| group_commit.wait());
            assert!(!group_commit.idle_detector.is_armed());
        }
    }
}
