//! What the controller knows of one Job only in memory, and how facts change it (spec/jobs.md 4.2, 4.7.1).
//!
//! In: facts, from the applier (what it is about to do and what came of it) and from the caches (what they have seen). Out: the next
//! `Known`. Never: durable; losing it costs a shorter back-off delay and nothing else.

use super::pods;
use crate::ownership::{self, TRACKING_FINALIZER};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use std::collections::BTreeSet;

/// After this long an expectation that was not met is taken as lost (spec/jobs.md appendix B).
pub const EXPECTATION_TIMEOUT: SignedDuration = SignedDuration::from_mins(5);
/// How long the cache has to show a Pod whose creation got no answer, before another one is made. Upstream makes it at once.
pub const DOUBT_TIMEOUT: SignedDuration = SignedDuration::from_secs(10);
/// First back-off delay; doubles per consecutive failure (seed: 10s, 20s, 40s ...).
pub const BACKOFF_BASE: SignedDuration = SignedDuration::from_secs(10);
/// Default cap of the back-off delay (seed: six minutes; upstream: ten).
pub const BACKOFF_CAP: SignedDuration = SignedDuration::from_mins(6);
/// A deletion resets the back-off count unless another Pod failed this shortly before it (the seed's "around that time").
pub const RESET_WINDOW: SignedDuration = BACKOFF_BASE;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    pub backoff_base: SignedDuration,
    pub backoff_cap: SignedDuration,
    /// The value of `spec.managedBy` that names this controller; Jobs without the field are its own only when `unmanaged` is set.
    pub managed_by: String,
    /// Take Jobs without `spec.managedBy` (false against a cluster that has a Job controller of its own).
    pub unmanaged: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Settings { backoff_base: BACKOFF_BASE, backoff_cap: BACKOFF_CAP, managed_by: super::OWN_MANAGER.to_owned(), unmanaged: true }
    }
}

/// Consecutive failures and the newest of them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackoffRecord {
    pub failures: u32,
    pub last: Option<LastFailure>,
    /// UIDs of Pods among them whose failure is ignored, while they have their finalizer: no status says that they were seen.
    pub ignored: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LastFailure {
    pub at: Timestamp,
    pub pod_uid: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Known {
    pub settings: Settings,
    pub backoff: BackoffRecord,
    /// Creations asked for and not yet seen in the cache.
    pub creations: u32,
    /// Further ones that may or may not have happened.
    pub doubted: u32,
    /// The API server refused a creation of the last ones that were asked for.
    pub refused: bool,
    /// A quota had no room for the last Pods: until then none is created. Kept by the shell, which hears of room.
    pub no_room_until: Option<Timestamp>,
    /// UIDs of Pods whose deletion was asked for and not yet seen.
    pub deletions: BTreeSet<String>,
    /// When creations or deletions were last asked for.
    pub expected_since: Option<Timestamp>,
    /// UIDs of Pods whose finalizer is gone although the cache may still show it.
    pub finalizers_removed: BTreeSet<String>,
    /// resourceVersion of this controller's last write of the Job.
    pub written: Option<u64>,
    /// When that write succeeded.
    pub written_at: Option<Timestamp>,
    /// When its first Pods were asked for, as long as nothing else has happened: no status was written, no Pod deleted.
    pub untold_since: Option<Timestamp>,
    /// Many other Jobs are being worked on just now. Kept by the shell.
    pub is_crowded: bool,
    /// UID of the Job this controller finished, until the cache shows it.
    pub finished: Option<String>,
}

/// One thing that happened. Facts about asking come before the request is sent, so that an answer on the watch cannot overtake them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fact {
    CreationsAsked {
        count: u32,
        at: Timestamp,
    },
    /// The cache shows a Pod of this Job for the first time.
    PodSeen,
    /// The API server refused a creation, or it was not sent after all.
    CreationsFailed {
        count: u32,
    },
    /// Creations got no answer that says whether they have happened.
    CreationsInDoubt {
        count: u32,
        at: Timestamp,
    },
    DeletionAsked {
        pod_uid: String,
        at: Timestamp,
    },
    DeletionFailed {
        pod_uid: String,
    },
    /// The cache shows a Pod of this Job with a deletionTimestamp, or gone, for the first time.
    DeletionSeen {
        pod_uid: String,
        at: Timestamp,
    },
    /// The finalizer was patched away, or the patch found no such Pod.
    FinalizerRemoved {
        pod_uid: String,
    },
    /// The cache shows the Pod without the finalizer or gone.
    FinalizerRemovalSeen {
        pod_uid: String,
    },
    StatusWritten {
        job_uid: String,
        resource_version: String,
        backoff: BackoffRecord,
        terminal: bool,
        at: Timestamp,
    },
}

impl Known {
    pub fn new(settings: Settings) -> Self {
        Known { settings, ..Known::default() }
    }

    /// This knowledge and one more fact.
    pub fn learn(&mut self, fact: Fact) {
        match fact {
            Fact::CreationsAsked { count, at } => {
                if self.is_new() {
                    self.untold_since = Some(at);
                }
                self.expect_from(at);
                self.creations += count;
                self.refused = false;
            }
            Fact::PodSeen if self.creations > 0 => self.creations -= 1,
            Fact::PodSeen => self.doubted = self.doubted.saturating_sub(1),
            Fact::CreationsInDoubt { count, at } => {
                // The cache may have shown them already.
                self.doubted = count.min(self.creations);
                self.creations -= self.doubted;
                self.expected_since = Some(at);
            }
            Fact::CreationsFailed { count } => {
                self.creations = self.creations.saturating_sub(count);
                self.refused = true;
            }
            Fact::DeletionAsked { pod_uid, at } => {
                self.untold_since = None;
                self.expect_from(at);
                self.deletions.insert(pod_uid);
            }
            Fact::DeletionFailed { pod_uid } => {
                self.deletions.remove(&pod_uid);
            }
            Fact::DeletionSeen { pod_uid, at } => {
                // Our own deletions (scaling down, finishing) say nothing about the health of the Job; anybody else's reset the count.
                if !self.deletions.remove(&pod_uid) && !self.another_failed_around(&pod_uid, at) {
                    self.backoff = BackoffRecord::default();
                }
            }
            Fact::FinalizerRemoved { pod_uid } => {
                self.finalizers_removed.insert(pod_uid);
            }
            Fact::FinalizerRemovalSeen { pod_uid } => {
                self.finalizers_removed.remove(&pod_uid);
            }
            Fact::StatusWritten { job_uid, resource_version, backoff, terminal, at } => {
                (self.written_at, self.untold_since) = (Some(at), None);
                self.backoff = if terminal { BackoffRecord::default() } else { backoff };
                self.written = resource_version.parse().ok().or(self.written);
                if terminal {
                    self.finished = Some(job_uid);
                }
            }
        }
    }

    /// This controller has done nothing about the Job yet.
    pub fn is_new(&self) -> bool {
        self.written_at.is_none() && self.expected_since.is_none()
    }

    /// What was given up is forgotten, or else every later request would wait for it anew.
    fn expect_from(&mut self, at: Timestamp) {
        self.doubted = 0;
        if self.expected_since.replace(at).is_some_and(|since| at.duration_since(since) >= EXPECTATION_TIMEOUT) {
            self.creations = 0;
            self.deletions.clear();
        }
    }

    fn another_failed_around(&self, pod_uid: &str, at: Timestamp) -> bool {
        self.backoff.last.as_ref().is_some_and(|last| last.pod_uid != pod_uid && at.duration_since(last.at) < RESET_WINDOW)
    }

    /// The cache has not shown this controller's last write of the Job yet.
    pub fn is_behind(&self, job: &Job) -> bool {
        let overtaken = ownership::revision(&job.metadata).zip(self.written).is_some_and(|(shown, written)| shown < written);
        overtaken || self.finished.as_deref() == Some(ownership::uid(&job.metadata))
    }

    /// Until when to hold back because the caches do not yet show this controller's own writes (4.2, and the rule of 1.36 that puts such a
    /// sync off).
    pub fn waits_until(&self, job: &Job, now: Timestamp) -> Option<Timestamp> {
        if self.is_behind(job) {
            return Some(now.saturating_add(EXPECTATION_TIMEOUT).unwrap_or(Timestamp::MAX));
        }
        let timeout = match self.creations > 0 || !self.deletions.is_empty() {
            true => EXPECTATION_TIMEOUT,
            false if self.doubted > 0 => DOUBT_TIMEOUT,
            false => return None,
        };
        let until = self.expected_since?.saturating_add(timeout).unwrap_or(Timestamp::MAX);
        (until > now).then_some(until)
    }
}

/// What a change of a Pod in the cache means for its Job (`new` None: gone). `now` stands in where the Pod does not say when it was
/// deleted.
pub fn facts(old: Option<&Pod>, new: Option<&Pod>, now: Timestamp) -> Vec<Fact> {
    let Some(any) = new.or(old) else { return Vec::new() };
    let pod_uid = ownership::uid(&any.metadata).to_owned();
    let tracked = |pod: Option<&Pod>| pod.is_some_and(|pod| ownership::has_finalizer(&pod.metadata, TRACKING_FINALIZER));
    let mut facts = Vec::new();
    if old.is_none() {
        facts.push(Fact::PodSeen);
    }
    if !tracked(new) {
        facts.push(Fact::FinalizerRemovalSeen { pod_uid: pod_uid.clone() });
    }
    let deletion = |pod: Option<&Pod>| pod.is_none_or(pods::deleting);
    if deletion(new) && old.is_none_or(|pod| !pods::deleting(pod)) {
        facts.push(Fact::DeletionSeen { pod_uid, at: now });
    }
    facts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn with_failure(uid: &str, second: i64) -> Known {
        let last = Some(LastFailure { at: at(second), pod_uid: uid.into() });
        Known { backoff: BackoffRecord { failures: 3, last, ..BackoffRecord::default() }, ..Known::default() }
    }

    #[test]
    fn deletion_resets_the_back_off_count() {
        // (failed Pod, deleted Pod, seconds between, asked by us, failures afterwards)
        let rows = [("a", "a", 1, false, 0), ("a", "b", 10, false, 0), ("a", "b", 9, false, 3), ("a", "a", 1, true, 3)];
        for (failed, deleted, seconds, ours, expected) in rows {
            let mut known = with_failure(failed, 100);
            if ours {
                known.learn(Fact::DeletionAsked { pod_uid: deleted.into(), at: at(100) });
            }
            known.learn(Fact::DeletionSeen { pod_uid: deleted.into(), at: at(100 + seconds) });
            assert_eq!(known.backoff.failures, expected, "{failed} {deleted} {seconds} {ours}");
        }
    }

    #[test]
    fn what_never_came_is_waited_for_once() {
        let mut known = Known::default();
        known.learn(Fact::CreationsAsked { count: 1, at: at(0) });
        known.learn(Fact::DeletionAsked { pod_uid: "lost".into(), at: at(0) });
        known.learn(Fact::CreationsAsked { count: 1, at: at(300) });
        known.learn(Fact::PodSeen);
        assert_eq!(known.waits_until(&Job::default(), at(300)), None);
    }

    #[test]
    fn expectations_expire() {
        let job = Job::default();
        let mut known = Known::default();
        assert_eq!(known.waits_until(&job, at(0)), None);
        known.learn(Fact::CreationsAsked { count: 2, at: at(0) });
        known.learn(Fact::PodSeen);
        assert_eq!(known.waits_until(&job, at(299)), Some(at(300)));
        assert_eq!(known.waits_until(&job, at(300)), None);
        known.learn(Fact::CreationsFailed { count: 1 });
        assert_eq!(known.waits_until(&job, at(0)), None);
    }

    #[test]
    fn waits_for_its_own_write() {
        let mut job = Job::default();
        job.metadata.resource_version = Some("9".into());
        let mut known = Known::default();
        known.learn(Fact::StatusWritten {
            job_uid: "j".into(),
            resource_version: "10".into(),
            backoff: BackoffRecord::default(),
            terminal: false,
            at: at(0),
        });
        assert!(known.waits_until(&job, at(0)).is_some());
        job.metadata.resource_version = Some("10".into());
        assert_eq!(known.waits_until(&job, at(0)), None);
    }

    #[test]
    fn a_creation_without_an_answer_is_waited_for_briefly() {
        let at = |second| Timestamp::UNIX_EPOCH + SignedDuration::from_secs(second);
        // (of two Pods, of which one is in doubt: seen before that is known, seen after; until when the Job waits)
        for (before, after, until) in [(0, 0, Some(390)), (0, 1, Some(100)), (1, 0, Some(100)), (1, 1, None), (2, 0, None)] {
            let mut known = Known::default();
            known.learn(Fact::CreationsAsked { count: 2, at: at(0) });
            (0..before).for_each(|_| known.learn(Fact::PodSeen));
            known.learn(Fact::CreationsInDoubt { count: 1, at: at(90) });
            (0..after).for_each(|_| known.learn(Fact::PodSeen));
            assert_eq!(known.waits_until(&Job::default(), at(91)), until.map(at), "{before} {after}");
        }
    }
}
