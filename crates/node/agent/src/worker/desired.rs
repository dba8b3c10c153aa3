//! Tracks the latest version of a Pod, overlaying the agent's own status writes until the watch
//! catches up.
//!
//! The private copy is dropped as soon as the watch shows the write, since a node may have
//! thousands of Pods. A deletion seen in the watch is final.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodStatus};

/// The worker's view of its Pod.
#[derive(Debug, Default)]
pub struct DesiredPod {
    newest: Option<Arc<Pod>>,
    deleted: bool,
    /// The latest resource version from the watch.
    watched_version: u64,
    /// The resource version returned by the last write.
    written_version: u64,
}

impl DesiredPod {
    /// Records a version from the watch. `None` means that the Pod was deleted.
    pub fn record_watch(&mut self, pod: Option<Arc<Pod>>) {
        self.deleted = pod.is_none();
        let Some(pod) = pod else { return };
        let version = parse_version(pod.metadata.resource_version.as_deref());
        // Versions go backwards when the store is restored from a backup, which loses later writes.
        if version < self.watched_version {
            self.written_version = 0;
        }
        self.watched_version = version;
        if version >= self.written_version {
            self.newest = Some(pod);
        }
    }

    /// Returns the last known version, even after deletion.
    pub fn last_seen(&self) -> Option<&Arc<Pod>> {
        self.newest.as_ref()
    }

    /// Records a status write. `before` is the resource version that it was based on, and `version`
    /// is the one in the response.
    pub fn record_write(&mut self, before: Option<&str>, version: Option<&str>, status: PodStatus) {
        let number = parse_version(version);
        // A no-op write means that the server holds a normalized form of this status. Adopt ours,
        // or it would be rewritten forever.
        let is_noop = version == before && number == self.watched_version && number > 0;
        if let Some(pod) =
            self.newest.as_deref().filter(|_| number > self.watched_version || is_noop)
        {
            let mut pod = Pod {
                metadata: pod.metadata.clone(),
                spec: pod.spec.clone(),
                status: Some(status),
            };
            pod.metadata.resource_version = version.map(str::to_owned);
            self.newest = Some(Arc::new(pod));
            self.written_version = number;
        }
    }

    /// Returns the latest version, or `None` if the Pod was deleted.
    pub fn newest(&self) -> Option<Arc<Pod>> {
        self.newest.clone().filter(|_| !self.deleted)
    }

    /// Returns whether the watch has shown the last write.
    pub fn is_caught_up(&self) -> bool {
        self.deleted || self.watched_version >= self.written_version
    }
}

/// Parses a resource version, which is decimal since Kubernetes 1.35. Other values count as oldest,
/// so the watch wins.
fn parse_version(version: Option<&str>) -> u64 {
    version.and_then(|version| version.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn pod(version: &str, phase: &str) -> Option<Arc<Pod>> {
        let mut pod = Pod { status: Some(status(phase)), ..Pod::default() };
        pod.metadata.resource_version = Some(version.to_owned());
        Some(Arc::new(pod))
    }

    fn status(phase: &str) -> PodStatus {
        PodStatus { phase: Some(phase.to_owned()), ..PodStatus::default() }
    }

    fn phase(desired: &DesiredPod) -> String {
        desired.newest().unwrap().status.as_ref().unwrap().phase.clone().unwrap()
    }

    #[test]
    fn newest_version_wins_until_deletion() {
        // (watched version, written version, expected source of the status, watch has caught up)
        let cases = [
            ("9", "10", "written", false),
            ("10", "9", "watched", true),
            ("5", "5", "watched", true),
            ("x", "y", "watched", true),
        ];
        for (watched, written, newest, caught_up) in cases {
            let mut desired = DesiredPod::default();
            desired.record_watch(pod(watched, "watched"));
            desired.record_write(Some("1"), Some(written), status("written"));
            assert_eq!(
                (phase(&desired).as_str(), desired.is_caught_up()),
                (newest, caught_up),
                "{watched} {written}"
            );
            desired.record_watch(None);
            assert!(
                desired.newest().is_none()
                    && desired.is_caught_up()
                    && desired.last_seen().is_some()
            );
        }
    }

    #[test]
    fn noop_write_is_not_repeated() {
        let mut desired = DesiredPod::default();
        desired.record_watch(pod("5", "normalized"));
        desired.record_write(Some("5"), Some("5"), status("written"));
        assert_eq!((phase(&desired).as_str(), desired.is_caught_up()), ("written", true));
    }

    #[test]
    fn handles_watch_lag_and_store_restore() {
        let mut desired = DesiredPod::default();
        desired.record_watch(pod("7", "watched"));
        desired.record_write(Some("7"), Some("10"), status("written"));
        desired.record_watch(pod("8", "other client"));
        assert_eq!(phase(&desired), "written");
        desired.record_watch(pod("10", "written"));
        assert!(desired.is_caught_up());
        desired.record_write(Some("10"), Some("12"), status("lost"));
        desired.record_watch(pod("3", "restored"));
        assert_eq!((phase(&desired).as_str(), desired.is_caught_up()), ("restored", true));
    }
}
