//! Per-Job tracked state, shared by the workers, the applier and the informer handlers.
//!
//! An entry exists from a Job's first sync until its deletion.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use jiff::Timestamp;
use piecework_reconcile::job::{Observation, Settings, TrackedState};

/// Expectations and backoff state by Job UID. Clones share the map.
#[derive(Clone)]
pub struct JobStates {
    settings: Settings,
    by_uid: Arc<Mutex<BTreeMap<String, TrackedState>>>,
}

impl JobStates {
    /// Creates an empty map whose entries use `settings`.
    pub fn new(settings: Settings) -> Self {
        JobStates { settings, by_uid: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, TrackedState>> {
        self.by_uid.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a copy of the Job's state, and starts tracking the Job if it is new.
    pub fn get_or_insert(&self, job_uid: &str) -> TrackedState {
        let mut by_uid = self.lock();
        by_uid
            .entry(job_uid.to_owned())
            .or_insert_with(|| TrackedState::new(self.settings.clone()))
            .clone()
    }

    /// Returns `true` if the Job's last Pod creation was rejected.
    pub fn was_rejected(&self, job_uid: &str) -> bool {
        self.lock().get(job_uid).is_some_and(|state| state.creation_rejected)
    }

    /// Records observations about a Job. Untracked Jobs are ignored.
    pub fn record_all(&self, job_uid: &str, observations: impl IntoIterator<Item = Observation>) {
        if let Some(state) = self.lock().get_mut(job_uid) {
            observations.into_iter().for_each(|observation| state.record(observation));
        }
    }

    /// Records one observation about a Job.
    pub fn record(&self, job_uid: &str, observation: Observation) {
        self.record_all(job_uid, [observation]);
    }

    /// Records an observation unless the cache already reflects it. The check is race-free because
    /// it runs under the lock, and handlers record only after updating the cache.
    pub fn record_unless(
        &self,
        job_uid: &str,
        observation: Observation,
        already_observed: impl FnOnce() -> bool,
    ) {
        if let Some(state) = self.lock().get_mut(job_uid)
            && !already_observed()
        {
            state.record(observation);
        }
    }

    /// Adjusts timestamps after a clock jump, so that expectations do not expire early and future
    /// backoff or quota deadlines do not block new Pods.
    pub fn reset_timers(&self, now: Timestamp) {
        for state in self.lock().values_mut() {
            if let Some(since) = &mut state.expected_since {
                *since = now;
            }
            if let Some(last) = &mut state.backoff.last {
                last.at = last.at.min(now);
            }
            state.quota_blocked_until = None;
        }
    }

    /// Stops tracking a deleted Job.
    pub fn forget(&self, job_uid: &str) {
        self.lock().remove(job_uid);
    }
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;
    use k8s_openapi::api::batch::v1::Job;
    use piecework_reconcile::job::{
        backoff,
        state::{EXPECTATION_TIMEOUT, LastFailure},
    };

    use super::*;

    #[test]
    fn forward_jump_does_not_expire_expectations() {
        let states = JobStates::new(Settings::default());
        let waits = |now: Timestamp| {
            states.get_or_insert("uid").postponed_until(&Job::default(), now).is_some()
        };
        let requested_at = Timestamp::UNIX_EPOCH;
        assert!(!waits(requested_at));
        states.record("uid", Observation::CreationsRequested { count: 1, at: requested_at });
        let after_jump = requested_at + SignedDuration::from_hours(8);
        assert!(waits(requested_at) && !waits(after_jump));
        states.reset_timers(after_jump);
        assert!(waits(after_jump) && !waits(after_jump + EXPECTATION_TIMEOUT));
    }

    #[test]
    fn backward_jump_does_not_extend_backoff() {
        let states = JobStates::new(Settings::default());
        let failed = Timestamp::UNIX_EPOCH + SignedDuration::from_hours(8);
        states.get_or_insert("uid");
        if let Some(state) = states.lock().get_mut("uid") {
            state.backoff.failures = 1;
            state.backoff.last = Some(LastFailure { at: failed, pod_uid: "p".into() });
        }
        let now = Timestamp::UNIX_EPOCH;
        states.reset_timers(now);
        let state = states.get_or_insert("uid");
        let until = backoff::compute_retry_time(&state.backoff, &state.settings, now);
        assert_eq!(until, Some(now + state.settings.backoff_base), "the base delay should apply");
    }
}
