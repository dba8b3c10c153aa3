//! Keeps Ctrl-Z from stopping this process while it holds a lock that other processes wait for.

use std::{
    sync::{Condvar, Mutex, PoisonError},
    time::Duration,
};

static GUARDS: Mutex<usize> = Mutex::new(0);
static RELEASED: Condvar = Condvar::new();

/// Delays a pause until it is dropped. Take it before the lock, and drop it after the lock.
pub struct Guard(());

/// Returns a guard. Guards can overlap and nest.
#[must_use]
pub fn defer() -> Guard {
    *GUARDS.lock().unwrap_or_else(PoisonError::into_inner) += 1;
    Guard(())
}

impl Drop for Guard {
    fn drop(&mut self) {
        let mut guards = GUARDS.lock().unwrap_or_else(PoisonError::into_inner);
        *guards -= 1;
        if *guards == 0 {
            RELEASED.notify_one();
        }
    }
}

/// Runs `stop` once there is no guard, or after `timeout`. No guard is given out meanwhile.
pub fn when_unguarded<T>(timeout: Duration, stop: impl FnOnce() -> T) -> T {
    let guards = GUARDS.lock().unwrap_or_else(PoisonError::into_inner);
    let _excluded = RELEASED.wait_timeout_while(guards, timeout, |guards| *guards > 0);
    stop()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

    use super::*;

    #[test]
    fn a_pause_waits_for_the_last_guard_but_not_forever() {
        let outer = defer();
        when_unguarded(Duration::ZERO, || ());
        let is_released = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let pause = scope.spawn(|| when_unguarded(Duration::MAX, || is_released.load(SeqCst)));
            drop(defer());
            is_released.store(true, SeqCst);
            drop(outer);
            assert!(pause.join().unwrap());
        });
    }
}
