//! Lends reserved capacity to short Pods (spec/scheduling.md).
//!
//! The holder's delay begins when only backfilled Pods are in its way. The bound on it does not
//! rely on their timeouts, which exclude startup and which their owners can circumvent.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use piecework_api::gang;

use crate::lifetime::time_limit;

/// The Pods that use the capacity of one reservation.
#[derive(Debug, Clone, Default)]
pub(crate) struct Backfill {
    /// When each Pod should have ended, by [`iter_keys`].
    ends: BTreeMap<String, Timestamp>,
    /// When they are evicted. Only set while nothing else is in the holder's way.
    pub deadline: Option<Timestamp>,
}

/// Returns the Pod's UID, and that of its gang, whose replacements ignore reservations.
fn iter_keys(pod: &Pod) -> impl Iterator<Item = &str> {
    pod.metadata.uid.as_deref().into_iter().chain(gang::job_uid(pod))
}

fn predict_end(pod: &Pod, now: Timestamp) -> Option<Timestamp> {
    now.checked_add(time_limit(pod)?).ok()
}

impl Backfill {
    /// Returns whether the Pod may start `now`. Once the holder is being delayed, it must not
    /// outlast the other backfilled Pods.
    pub fn admits(&self, pod: &Pod, now: Timestamp, max_delay: Duration) -> bool {
        let latest = match self.deadline {
            None => now.checked_add(max_delay).ok(),
            Some(_) => self.ends.values().copied().max(),
        };
        predict_end(pod, now).is_some_and(|end| Some(end) <= latest)
    }

    pub fn insert(&mut self, pod: &Pod, now: Timestamp) {
        if let Some(end) = predict_end(pod, now) {
            self.ends.extend(iter_keys(pod).map(|key| (key.to_owned(), end)));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    pub fn contains(&self, pod: &Pod) -> bool {
        iter_keys(pod).any(|key| self.ends.contains_key(key))
    }

    /// Forgets all Pods except `running`. Replacements in a gang get entries of their own.
    pub fn retain(&mut self, running: &[Arc<Pod>]) {
        let old = std::mem::take(&mut self.ends);
        for pod in running {
            if let Some(end) = iter_keys(pod).find_map(|key| old.get(key)) {
                self.ends.extend(iter_keys(pod).map(|key| (key.to_owned(), *end)));
            }
        }
    }
}
