//! The newest state of a Pod: what the watch said, and until it says so what this agent wrote.
//!
//! In: versions from the watch, statuses that were written. Out: the newest Pod. Never: a copy of its own for longer than the watch takes
//! to show a write that changed something (a node may have thousands of Pods); brings back a Pod that the watch said is gone.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodStatus};

#[derive(Debug, Default)]
pub struct Desired {
    newest: Option<Arc<Pod>>,
    gone: bool,
    /// The version that the watch showed last.
    shown: u64,
    /// The version that the last write led to.
    written: u64,
}

impl Desired {
    /// None: the Pod is gone.
    pub fn watched(&mut self, pod: Option<Arc<Pod>>) {
        self.gone = pod.is_none();
        let Some(pod) = pod else { return };
        let version = comparable(pod.metadata.resource_version.as_deref());
        // Versions go back when the server's store is restored: what was written since is lost.
        if version < self.shown {
            self.written = 0;
        }
        self.shown = version;
        if version >= self.written {
            self.newest = Some(pod);
        }
    }

    /// The Pod as it was last seen, also when it is gone; None if it never was.
    pub fn last_seen(&self) -> Option<&Arc<Pod>> {
        self.newest.as_ref()
    }

    /// `version`: of the Pod with this status, as the answer to the write has it. `before`: that which the write began with.
    pub fn written(&mut self, before: Option<&str>, version: Option<&str>, status: PodStatus) {
        let number = comparable(version);
        // The server has it already, in words of its own. To wait for ours would be to write it again and again.
        let is_as_good = version == before && number == self.shown && number > 0;
        if let Some(pod) = self.newest.as_deref().filter(|_| number > self.shown || is_as_good) {
            let mut pod = Pod { metadata: pod.metadata.clone(), spec: pod.spec.clone(), status: Some(status) };
            pod.metadata.resource_version = version.map(str::to_owned);
            self.newest = Some(Arc::new(pod));
            self.written = number;
        }
    }

    /// None: the Pod is gone.
    pub fn newest(&self) -> Option<Arc<Pod>> {
        self.newest.clone().filter(|_| !self.gone)
    }

    /// Whether the watch has shown the last write.
    pub fn shows_what_was_written(&self) -> bool {
        self.gone || self.shown >= self.written
    }
}

/// Resource versions are decimal numbers since 1.35; one that is not counts as old, so the watch wins.
fn comparable(version: Option<&str>) -> u64 {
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

    fn phase(desired: &Desired) -> String {
        desired.newest().unwrap().status.as_ref().unwrap().phase.clone().unwrap()
    }

    #[test]
    fn the_newest_version_counts_until_the_pod_is_gone() {
        // watched, written, whose status is the newest, whether the watch has shown the write
        let cases = [("9", "10", "written", false), ("10", "9", "watched", true), ("5", "5", "watched", true), ("x", "y", "watched", true)];
        for (watched, written, newest, shown) in cases {
            let mut desired = Desired::default();
            desired.watched(pod(watched, "watched"));
            desired.written(Some("1"), Some(written), status("written"));
            assert_eq!((phase(&desired).as_str(), desired.shows_what_was_written()), (newest, shown), "{watched} {written}");
            desired.watched(None);
            assert!(desired.newest().is_none() && desired.shows_what_was_written() && desired.last_seen().is_some());
        }
    }

    #[test]
    fn a_write_that_changed_nothing_is_not_due_again() {
        let mut desired = Desired::default();
        desired.watched(pod("5", "in the server's words"));
        desired.written(Some("5"), Some("5"), status("written"));
        assert_eq!((phase(&desired).as_str(), desired.shows_what_was_written()), ("written", true));
    }

    #[test]
    fn the_watch_catches_up_or_begins_anew() {
        let mut desired = Desired::default();
        desired.watched(pod("7", "watched"));
        desired.written(Some("7"), Some("10"), status("written"));
        desired.watched(pod("8", "somebody else's"));
        assert_eq!(phase(&desired), "written");
        desired.watched(pod("10", "written"));
        assert!(desired.shows_what_was_written());
        desired.written(Some("10"), Some("12"), status("lost"));
        desired.watched(pod("3", "restored"));
        assert_eq!((phase(&desired).as_str(), desired.shows_what_was_written()), ("restored", true));
    }
}
