//! Tracks the CronJob controller's own writes, so that it never acts on older state from the
//! informer cache.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use piecework_reconcile::ownership;

type MessageByReason = BTreeMap<&'static str, String>;

/// Recent writes by CronJob UID. Clones share the state.
#[derive(Clone, Default)]
pub struct WriteCache {
    versions: Arc<Mutex<BTreeMap<String, Option<u64>>>>,
    /// The name of a Job that may exist but is not in the status, because the create or the
    /// following status write was not acknowledged.
    unconfirmed_jobs: Arc<Mutex<BTreeMap<String, String>>>,
    /// The last published Events about individual runs.
    reported: Arc<Mutex<BTreeMap<String, MessageByReason>>>,
}

impl WriteCache {
    /// Records the resource version of a successful write.
    pub fn record(&self, stored: &ObjectMeta) {
        self.versions.lock().insert(ownership::uid(stored).to_owned(), ownership::revision(stored));
    }

    /// Returns `true` if a newer version than `cached` was written.
    pub fn is_stale(&self, cached: &ObjectMeta) -> bool {
        let mut versions = self.versions.lock();
        let uid = ownership::uid(cached);
        match versions.get(uid) {
            Some(written) if *written > ownership::revision(cached) => true,
            // The cache has caught up.
            Some(_) => {
                versions.remove(uid);
                false
            }
            None => false,
        }
    }

    /// Records an Event and returns `true` if its message differs from the last one with this
    /// reason.
    pub fn record_event(&self, uid: &str, reason: &'static str, message: &str) -> bool {
        let mut reported = self.reported.lock();
        reported.entry(uid.to_owned()).or_default().insert(reason, message.to_owned()).as_deref()
            != Some(message)
    }

    /// Removes all state for a deleted CronJob.
    pub fn forget(&self, uid: &str) {
        self.versions.lock().remove(uid);
        self.reported.lock().remove(uid);
        self.set_unconfirmed_job(uid, None);
    }

    /// Sets or clears the Job that may exist but is not in the status yet.
    pub fn set_unconfirmed_job(&self, uid: &str, job: Option<String>) {
        let mut unconfirmed_jobs = self.unconfirmed_jobs.lock();
        match job {
            Some(job) => unconfirmed_jobs.insert(uid.to_owned(), job),
            None => unconfirmed_jobs.remove(uid),
        };
    }

    /// Returns the Job that may exist but is not in the status yet.
    pub fn unconfirmed_job(&self, uid: &str) -> Option<String> {
        self.unconfirmed_jobs.lock().get(uid).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracks_writes_until_cache_catches_up() {
        let meta = |version: &str| ObjectMeta {
            uid: Some("u".into()),
            resource_version: Some(version.into()),
            ..ObjectMeta::default()
        };
        let cache = WriteCache::default();
        assert!(!cache.is_stale(&meta("7")));
        cache.record(&meta("10"));
        for (cached, is_stale) in [("9", true), ("9", true), ("10", false), ("9", false)] {
            assert_eq!(cache.is_stale(&meta(cached)), is_stale, "{cached}");
        }
        cache.record(&meta("12"));
        assert_eq!(
            ["a", "a", "b"].map(|run| cache.record_event("u", "Missed", run)),
            [true, false, true]
        );
        assert!(cache.record_event("u", "Skipped", "c") && !cache.record_event("u", "Missed", "b"));
        cache.set_unconfirmed_job("u", Some("j".into()));
        assert_eq!(cache.unconfirmed_job("u").as_deref(), Some("j"));
        cache.forget("u");
        assert_eq!(cache.unconfirmed_job("u"), None);
        assert!(!cache.is_stale(&meta("11")));
    }
}
