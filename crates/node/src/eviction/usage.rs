//! Measures the disk usage of Pods and enforces ephemeral storage limits.
//!
//! Pods with limits are measured periodically, one at a time. Other Pods are measured only under
//! disk pressure.

use std::{convert::Infallible, path::PathBuf, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::Pod;
use piecework_client::informer::Cache;
use piecework_runner::journal::MAX_OUTPUT_BYTES;
use tokio::time::Instant;

use crate::{
    context::Context,
    host::{
        disk,
        disk_usage::{self, TreeSize},
    },
    limits::{DISK_USAGE_PAUSE_FACTOR, DISK_USAGE_PERIOD, MAX_CHARGED_LOG_BYTES},
    pod::{observed::PodEviction, spec},
    pressure::storage_limits::{self, StorageUsage},
    resolve::container::build_container_id,
    volumes::host_directory,
};

/// Periodically evicts Pods that exceed their storage limits.
pub async fn enforce_limits(context: Arc<Context>, pods: Cache<Pod>) -> Infallible {
    let mut pause = DISK_USAGE_PERIOD;
    loop {
        tokio::time::sleep(pause).await;
        let start = Instant::now();
        for pod in pods.list() {
            if spec::has_terminated(&pod) || !storage_limits::is_limited(&pod) {
                continue;
            }
            let usage = measure(&context, &pod, MAX_CHARGED_LOG_BYTES).await.usage;
            if let Some(message) = storage_limits::check(&pod, &usage) {
                context.evict(
                    pod.metadata.uid.as_deref().unwrap_or_default(),
                    PodEviction { message, by_pressure: false },
                );
            }
        }
        pause = compute_pause(start.elapsed());
    }
}

/// Scales the pause with the scan time, so that scanning millions of files does not starve Pods of
/// I/O.
fn compute_pause(scan_time: Duration) -> Duration {
    DISK_USAGE_PERIOD.max(scan_time.saturating_mul(DISK_USAGE_PAUSE_FACTOR))
}

/// Disk usage of one Pod.
#[derive(Debug, Default)]
pub struct PodDiskUsage {
    pub usage: StorageUsage,
    /// Number of files, directories and other entries.
    pub inodes: u64,
}

impl PodDiskUsage {
    /// Returns the total across containers and volumes.
    pub fn bytes(&self) -> u64 {
        self.usage
            .containers
            .values()
            .chain(self.usage.volumes.values())
            .fold(0, |sum, bytes| sum.saturating_add(*bytes))
    }
}

/// Measures a Pod's volumes, logs and writable layers. Each container's logs count for at most
/// `max_log_bytes`. Results that wait in the journal do not count, up to what a runner writes.
pub async fn measure(context: &Context, pod: &Pod, max_log_bytes: u64) -> PodDiskUsage {
    let mut total = PodDiskUsage::default();
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let volumes: Vec<String> =
        storage_limits::disk_volumes(pod).map(|volume| volume.name.clone()).collect();
    for volume in volumes {
        let path = context.paths.volumes(uid).join(&volume);
        let size = measure_path(path).await;
        total.usage.volumes.insert(volume, size.bytes);
        total.inodes = total.inodes.saturating_add(size.inodes);
    }
    for (container, attempt) in list_latest_attempts(pod) {
        let logs = measure_path(context.paths.container_logs(pod, &container)).await;
        // Only the writable layer counts, and only running containers have one.
        let mut writable_layer = match context
            .runtime
            .writable_layer(&build_container_id(uid, &container, attempt))
            .await
        {
            Ok(Some(directory)) => measure_path(directory).await,
            _ => TreeSize::default(),
        };
        if spec::has_work_directory(pod, &container) {
            let on_host = host_directory::load(&context.paths.volumes(uid)).map(|found| found.path);
            let work = measure_path(on_host.unwrap_or_else(|| context.paths.work(uid))).await;
            writable_layer.bytes = writable_layer.bytes.saturating_add(work.bytes);
            writable_layer.inodes = writable_layer.inodes.saturating_add(work.inodes);
        }
        let log_bytes = logs.bytes.min(max_log_bytes);
        total.usage.containers.insert(container, log_bytes.saturating_add(writable_layer.bytes));
        total.inodes =
            total.inodes.saturating_add(logs.inodes).saturating_add(writable_layer.inodes);
    }
    let results = measure_path(context.paths.batch(uid)).await.bytes;
    let first = pod.spec.as_ref().and_then(|spec| spec.containers.first());
    if let Some(bytes) = first.and_then(|first| total.usage.containers.get_mut(&first.name)) {
        *bytes = bytes.saturating_add(results.saturating_sub(2 * MAX_OUTPUT_BYTES));
    }
    total
}

/// Returns each container's name and latest attempt number.
pub(super) fn list_latest_attempts(pod: &Pod) -> Vec<(String, u32)> {
    let Some(status) = pod.status.as_ref() else { return Vec::new() };
    spec::container_statuses(status)
        .map(|status| (status.name.clone(), u32::try_from(status.restart_count).unwrap_or(0)))
        .collect()
}

async fn measure_path(path: PathBuf) -> TreeSize {
    disk::run_blocking(move || disk_usage::measure(&path).unwrap_or_default())
        .await
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_grows_with_scan_time() {
        for (scan_time, pause) in [(0, 10), (2, 10), (60, 240)] {
            assert_eq!(compute_pause(Duration::from_secs(scan_time)).as_secs(), pause);
        }
    }
}
