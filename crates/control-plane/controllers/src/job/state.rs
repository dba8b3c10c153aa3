//! Per-Job tracked state, shared by the workers, the applier and the informer handlers.
//!
//! An entry exists from a Job's first sync until its deletion.

use std::{collections::BTreeMap, sync::Arc};

use jiff::Timestamp;
use parking_lot::Mutex;
use piecework_reconcile::job::{Observation, Settings, TrackedState};

/// The state of one Job. Most Jobs of a backlog expect nothing and have no failures, and need only
/// a fraction of a [`TrackedState`].
enum StoredState {
    Idle(LastActivity),
    Full(Box<TrackedState>),
}

/// The fields of [`TrackedState`] that stay set after a Job's Pods were created and observed.
#[derive(Clone, Copy, Default)]
struct LastActivity {
    expected_since: Option<Timestamp>,
    written_at: Option<Timestamp>,
    written_revision: Option<u64>,
}

impl LastActivity {
    fn expand(self, settings: &Settings) -> TrackedState {
        let LastActivity { expected_since, written_at, written_revision } = self;
        let initial = TrackedState::new(settings.clone());
        TrackedState { expected_since, written_at, written_revision, ..initial }
    }
}

impl StoredState {
    /// Applies `change`, and chooses the smallest form that loses nothing.
    fn update(&mut self, settings: &Settings, change: impl FnOnce(&mut TrackedState)) {
        let mut state = match std::mem::replace(self, Self::Idle(LastActivity::default())) {
            Self::Idle(activity) => Box::new(activity.expand(settings)),
            Self::Full(state) => state,
        };
        change(&mut state);
        let TrackedState { expected_since, written_at, written_revision, .. } = *state;
        let activity = LastActivity { expected_since, written_at, written_revision };
        let is_idle = activity.expand(settings) == *state;
        *self = if is_idle { Self::Idle(activity) } else { Self::Full(state) };
    }
}

/// Expectations and backoff state by Job UID. Clones share the map.
#[derive(Clone)]
pub struct JobStates {
    settings: Settings,
    by_uid: Arc<Mutex<BTreeMap<Box<str>, StoredState>>>,
}

impl JobStates {
    /// Creates an empty map whose entries use `settings`.
    pub fn new(settings: Settings) -> Self {
        JobStates { settings, by_uid: Arc::default() }
    }

    fn update(&self, job_uid: &str, change: impl FnOnce(&mut TrackedState)) {
        if let Some(stored) = self.by_uid.lock().get_mut(job_uid) {
            stored.update(&self.settings, change);
        }
    }

    /// Returns a copy of the Job's state, and starts tracking the Job if it is new.
    pub fn get_or_insert(&self, job_uid: &str) -> TrackedState {
        let mut by_uid = self.by_uid.lock();
        match by_uid.entry(job_uid.into()).or_insert(StoredState::Idle(LastActivity::default())) {
            StoredState::Idle(activity) => activity.expand(&self.settings),
            StoredState::Full(state) => TrackedState::clone(state),
        }
    }

    /// Returns `true` if the Job's last Pod creation was rejected.
    pub fn was_rejected(&self, job_uid: &str) -> bool {
        let by_uid = self.by_uid.lock();
        matches!(by_uid.get(job_uid), Some(StoredState::Full(state)) if state.creation_rejected)
    }

    /// Records observations about a Job. Untracked Jobs are ignored.
    pub fn record_all(&self, job_uid: &str, observations: impl IntoIterator<Item = Observation>) {
        self.update(job_uid, |state| {
            observations.into_iter().for_each(|observation| state.record(observation));
        });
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
        self.update(job_uid, |state| {
            if !already_observed() {
                state.record(observation);
            }
        });
    }

    /// Adjusts timestamps after a clock jump, so that expectations do not expire early and future
    /// backoff or quota deadlines do not block new Pods.
    pub fn reset_timers(&self, now: Timestamp) {
        let reset = |state: &mut TrackedState| {
            if let Some(since) = &mut state.expected_since {
                *since = now;
            }
            if let Some(last) = &mut state.backoff.last {
                last.at = last.at.min(now);
            }
            state.quota_blocked_until = None;
        };
        self.by_uid.lock().values_mut().for_each(|stored| stored.update(&self.settings, reset));
    }

    /// Stops tracking a deleted Job.
    pub fn forget(&self, job_uid: &str) {
        self.by_uid.lock().remove(job_uid);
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
    fn waiting_job_is_stored_compactly_without_loss() {
        let states = JobStates::new(Settings::default());
        let at = Timestamp::UNIX_EPOCH;
        let mut expected = states.get_or_insert("uid");
        let written = Observation::StatusWritten {
            job_uid: "uid".into(),
            resource_version: "7".into(),
            backoff: Default::default(),
            terminal: false,
            at,
        };
        for (observation, is_idle) in [
            (Observation::CreationsRequested { count: 1, at }, false),
            (written, false),
            (Observation::PodSeen, true),
            (Observation::DeletionRequested { pod_uid: "p".into(), at }, false),
        ] {
            expected.record(observation.clone());
            states.record("uid", observation);
            assert_eq!(states.get_or_insert("uid"), expected);
            assert_eq!(matches!(states.by_uid.lock()["uid"], StoredState::Idle(_)), is_idle);
        }
    }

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
        states.update("uid", |state| {
            state.backoff.failures = 1;
            state.backoff.last = Some(LastFailure { at: failed, pod_uid: "p".into() });
        });
        let now = Timestamp::UNIX_EPOCH;
        states.reset_timers(now);
        let state = states.get_or_insert("uid");
        let until = backoff::compute_retry_time(&state.backoff, &state.settings, now);
        assert_eq!(until, Some(now + state.settings.backoff_base), "the base delay should apply");
    }
}
