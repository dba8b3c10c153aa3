//! The `Known` of every Job, shared by the applier, the workers and the watch handlers.
//!
//! In: facts. Out: copies of what is known. Never: held across an await; grows beyond the Jobs that exist and were synced once.

use jiff::Timestamp;
use piecework_reconcile::job::{Fact, Known, Settings};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

#[derive(Clone)]
pub struct Memory {
    settings: Settings,
    known: Arc<Mutex<BTreeMap<String, Known>>>,
}

impl Memory {
    pub fn new(settings: Settings) -> Self {
        Memory { settings, known: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Known>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What is known of the Job with this UID; from then on, facts about it are kept.
    pub fn of(&self, job_uid: &str) -> Known {
        let mut known = self.lock();
        known.entry(job_uid.to_owned()).or_insert_with(|| Known::new(self.settings.clone())).clone()
    }

    /// Whether a creation was refused the last time that Pods of the Job were asked for.
    pub fn was_refused(&self, job_uid: &str) -> bool {
        self.lock().get(job_uid).is_some_and(|known| known.refused)
    }

    /// Facts about a Job that was never synced, or that is gone, say nothing.
    pub fn learn_all(&self, job_uid: &str, facts: impl IntoIterator<Item = Fact>) {
        if let Some(known) = self.lock().get_mut(job_uid) {
            facts.into_iter().for_each(|fact| known.learn(fact));
        }
    }

    pub fn learn(&self, job_uid: &str, fact: Fact) {
        self.learn_all(job_uid, [fact]);
    }

    /// Learns a fact unless the cache has overtaken it. Handlers learn after the cache shows a change, so looking at the cache under the
    /// lock decides it.
    pub fn learn_unless(&self, job_uid: &str, fact: Fact, overtaken: impl FnOnce() -> bool) {
        if let Some(known) = self.lock().get_mut(job_uid)
            && !overtaken()
        {
            known.learn(fact);
        }
    }

    /// The clock has jumped: whoever waits to see his own creations and deletions has not waited for as long as it says. A failure that
    /// now lies ahead, or a refusal until then, would hold new Pods back until the clock has caught up.
    pub fn wait_anew(&self, now: Timestamp) {
        for known in self.lock().values_mut() {
            if let Some(since) = &mut known.expected_since {
                *since = now;
            }
            if let Some(last) = &mut known.backoff.last {
                last.at = last.at.min(now);
            }
            known.no_room_until = None;
        }
    }

    pub fn forget(&self, job_uid: &str) {
        self.lock().remove(job_uid);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::SignedDuration;
    use k8s_openapi::api::batch::v1::Job;
    use piecework_reconcile::job::{
        backoff,
        memory::{EXPECTATION_TIMEOUT, LastFailure},
    };

    #[test]
    fn a_jump_ends_no_wait_for_creations() {
        let memory = Memory::new(Settings::default());
        let waits = |now: Timestamp| memory.of("uid").waits_until(&Job::default(), now).is_some();
        let asked = Timestamp::UNIX_EPOCH;
        assert!(!waits(asked));
        memory.learn("uid", Fact::CreationsAsked { count: 1, at: asked });
        let woken = asked + SignedDuration::from_hours(8);
        assert!(waits(asked) && !waits(woken));
        memory.wait_anew(woken);
        assert!(waits(woken) && !waits(woken + EXPECTATION_TIMEOUT));
    }

    #[test]
    fn a_clock_that_was_set_back_holds_no_pod_back() {
        let memory = Memory::new(Settings::default());
        let failed = Timestamp::UNIX_EPOCH + SignedDuration::from_hours(8);
        memory.of("uid");
        if let Some(known) = memory.lock().get_mut("uid") {
            known.backoff.failures = 1;
            known.backoff.last = Some(LastFailure { at: failed, pod_uid: "p".into() });
        }
        let now = Timestamp::UNIX_EPOCH;
        memory.wait_anew(now);
        let known = memory.of("uid");
        let until = backoff::waits_until(&known.backoff, &known.settings, now);
        assert_eq!(until, Some(now + known.settings.backoff_base), "one ordinary delay");
    }
}
