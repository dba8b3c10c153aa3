//! Notices that shims keep failing before they have claimed a container.

use std::time::{Duration, Instant};

/// This many failures in a row are a fault of the machine.
const MIN_FAILURES: u32 = 3;
/// After this the node takes Pods again, since only a start can show that it works.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// The failures since a shim last started.
#[derive(Default)]
pub struct StartFailures {
    count: u32,
    latest: Option<(Instant, String)>,
}

impl StartFailures {
    /// Adds a failure.
    pub fn record(&mut self, reason: String, now: Instant) {
        self.count = self.count.saturating_add(1);
        self.latest = Some((now, reason));
    }

    /// Implements [`crate::Runtime::describe_start_failures`].
    pub fn describe(&self, now: Instant) -> Option<String> {
        let (failed_at, reason) = self.latest.as_ref()?;
        let is_faulty = self.count >= MIN_FAILURES && now.duration_since(*failed_at) < RETRY_AFTER;
        is_faulty.then(|| format!("keeps failing to start containers: {reason}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_failures_are_a_fault_until_it_is_time_to_try_again() {
        let mut failures = StartFailures::default();
        let start = crate::clock::instant();
        for _ in 0..MIN_FAILURES {
            assert_eq!(failures.describe(start), None);
            failures.record("no shim".into(), start);
        }
        assert!(failures.describe(start).is_some_and(|fault| fault.ends_with("no shim")));

        let later = start + RETRY_AFTER;
        assert_eq!(failures.describe(later), None);
        failures.record("no shim".into(), later);
        assert!(failures.describe(later).is_some());
    }
}
