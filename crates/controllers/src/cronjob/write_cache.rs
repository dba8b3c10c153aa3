//! What this controller wrote, or may have written, so that a decision is never made on an older state from the cache.
//!
//! In: stored objects, Jobs that may exist and that nothing stored speaks of. Out: whether a cached CronJob is behind, and which Job to
//! look for. Never: held across an await; grows beyond the CronJobs that exist.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use piecework_reconcile::ownership;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

type MessageByReason = BTreeMap<&'static str, String>;

#[derive(Clone, Default)]
pub struct Written {
    versions: Arc<Mutex<BTreeMap<String, Option<u64>>>>,
    /// By CronJob, the name of a Job that may exist although no status lists it: its creation, or the write of the status after it, was not
    /// answered.
    doubted: Arc<Mutex<BTreeMap<String, String>>>,
    /// By CronJob, the last Events that were published about single runs.
    reported: Arc<Mutex<BTreeMap<String, MessageByReason>>>,
}

impl Written {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Option<u64>>> {
        self.versions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn note(&self, stored: &ObjectMeta) {
        self.lock().insert(ownership::uid(stored).to_owned(), ownership::revision(stored));
    }

    /// Whether a later version than this one was written.
    pub fn is_after(&self, cached: &ObjectMeta) -> bool {
        let mut versions = self.lock();
        let uid = ownership::uid(cached);
        match versions.get(uid) {
            Some(written) if *written > ownership::revision(cached) => true,
            // The cache has caught up: nothing is left to remember.
            Some(_) => {
                versions.remove(uid);
                false
            }
            None => false,
        }
    }

    /// Whether the message differs from the last one with this reason, which it then replaces.
    pub fn is_news(&self, uid: &str, reason: &'static str, message: &str) -> bool {
        let mut reported = self.reported.lock().unwrap_or_else(PoisonError::into_inner);
        reported.entry(uid.to_owned()).or_default().insert(reason, message.to_owned()).as_deref() != Some(message)
    }

    pub fn forget(&self, uid: &str) {
        self.lock().remove(uid);
        self.reported.lock().unwrap_or_else(PoisonError::into_inner).remove(uid);
        self.doubt(uid, None);
    }

    /// The newest Job that no status lists yet (None: all are).
    pub fn doubt(&self, uid: &str, job: Option<String>) {
        let mut doubted = self.doubted.lock().unwrap_or_else(PoisonError::into_inner);
        match job {
            Some(job) => doubted.insert(uid.to_owned(), job),
            None => doubted.remove(uid),
        };
    }

    pub fn doubted(&self, uid: &str) -> Option<String> {
        self.doubted.lock().unwrap_or_else(PoisonError::into_inner).get(uid).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cache_is_behind_until_it_shows_what_was_written() {
        let meta = |version: &str| ObjectMeta { uid: Some("u".into()), resource_version: Some(version.into()), ..ObjectMeta::default() };
        let written = Written::default();
        assert!(!written.is_after(&meta("7")));
        written.note(&meta("10"));
        for (cached, after) in [("9", true), ("9", true), ("10", false), ("9", false)] {
            assert_eq!(written.is_after(&meta(cached)), after, "{cached}");
        }
        written.note(&meta("12"));
        assert_eq!(["a", "a", "b"].map(|run| written.is_news("u", "Missed", run)), [true, false, true]);
        assert!(written.is_news("u", "Skipped", "c") && !written.is_news("u", "Missed", "b"));
        written.doubt("u", Some("j".into()));
        assert_eq!(written.doubted("u").as_deref(), Some("j"));
        written.forget("u");
        assert_eq!(written.doubted("u"), None);
        assert!(!written.is_after(&meta("11")));
    }
}
