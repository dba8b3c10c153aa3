//! Measures what Pods have written to this machine's disk: those with limits now and then, all of them when the disk is full.
//!
//! In: the Pods of this node. Out: amounts, evictions. Never: a look at a Pod without limits while there is room; a link followed; two
//! measurements at a time.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use piecework_client::informer::Cache;
use tokio::time::Instant;

use crate::context::Context;
use crate::host::disk;
use crate::host::disk_usage::{self, Size};
use crate::limits::{DISK_USAGE_PERIOD, DISK_USAGE_REST};
use crate::pod::observed::Evicted;
use crate::pod::spec;
use crate::pressure::storage_limits::{self, Usage};
use crate::resolve::container::container_id;

/// Looks for ever.
pub async fn watch(context: Arc<Context>, pods: Cache<Pod>) -> Infallible {
    let mut pause = DISK_USAGE_PERIOD;
    loop {
        tokio::time::sleep(pause).await;
        let begun = Instant::now();
        for pod in pods.list() {
            if spec::has_ended(&pod) || !storage_limits::is_limited(&pod) {
                continue;
            }
            if let Some(message) = storage_limits::exceeded(&pod, &measure(&context, &pod).await.usage) {
                context.evict(pod.metadata.uid.as_deref().unwrap_or_default(), Evicted { message, by_pressure: false });
            }
        }
        pause = pause_after(begun.elapsed());
    }
}

/// The disk is there for the Pods: to count millions of files without a rest would take it from them.
fn pause_after(look: Duration) -> Duration {
    DISK_USAGE_PERIOD.max(look.saturating_mul(DISK_USAGE_REST))
}

/// What one Pod has on disk.
#[derive(Debug, Default)]
pub struct OnDisk {
    pub usage: Usage,
    /// Files, directories and everything else that has a name.
    pub inodes: u64,
}

impl OnDisk {
    pub fn bytes(&self) -> u64 {
        self.usage.containers.values().chain(self.usage.volumes.values()).fold(0, |sum, bytes| sum.saturating_add(*bytes))
    }
}

/// Looks at all files of one Pod.
pub async fn measure(context: &Context, pod: &Pod) -> OnDisk {
    let mut found = OnDisk::default();
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let volumes: Vec<String> = storage_limits::volumes(pod).map(|volume| volume.name.clone()).collect();
    for volume in volumes {
        let path = context.paths.volumes(uid).join(&volume);
        let size = size_of(path).await;
        found.usage.volumes.insert(volume, size.bytes);
        found.inodes = found.inodes.saturating_add(size.inodes);
    }
    for (container, attempt) in runs(pod) {
        let logs = size_of(context.paths.container_logs(pod, &container)).await;
        // Only what the container wrote over its image; one that does not run has nothing any more.
        let written = match context.runtime.written_files(&container_id(uid, &container, attempt)).await {
            Ok(Some(directory)) => size_of(directory).await,
            _ => Size::default(),
        };
        found.usage.containers.insert(container, logs.bytes.saturating_add(written.bytes));
        found.inodes = found.inodes.saturating_add(logs.inodes).saturating_add(written.inodes);
    }
    found
}

/// The newest run of each container.
fn runs(pod: &Pod) -> Vec<(String, u32)> {
    let Some(status) = pod.status.as_ref() else { return Vec::new() };
    spec::container_statuses(status).map(|status| (status.name.clone(), u32::try_from(status.restart_count).unwrap_or(0))).collect()
}

async fn size_of(path: PathBuf) -> Size {
    disk::work(move || disk_usage::of(&path).unwrap_or_default()).await.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_disk_rests_longer_than_it_is_looked_at() {
        for (look, pause) in [(0, 10), (2, 10), (60, 240)] {
            assert_eq!(pause_after(Duration::from_secs(look)).as_secs(), pause);
        }
    }
}
