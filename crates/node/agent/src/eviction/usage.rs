//! Measures the disk usage of Pods, and enforces ephemeral storage limits and members' budgets.
//!
//! Pods with limits and those of team members are measured periodically, one at a time. Other Pods
//! are measured only under disk pressure. Scans are costly but the free space is cheap to read, so
//! a scan starts early once enough was written to put a member over their budget.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::core::v1::Pod;
use piecework_batch_api::attempts::find_main_container;
use piecework_client::informer::Cache;
use piecework_runner::{
    handover::OUTBOX_FILE,
    journal::{JOURNAL_FILE, MAX_OUTPUT_BYTES},
};
use tokio::time::Instant;

use super::members::{BudgetEnforcer, NodeScan};
use crate::{
    batch::{charges, history::job_pod::find_command_container},
    context::Context,
    host::{
        disk,
        disk_usage::{self, TreeSize},
        stats::DiskSpace,
    },
    limits::{
        DISK_USAGE_PAUSE_FACTOR, DISK_USAGE_PERIOD, FREE_SPACE_PERIOD, MAX_CHARGED_LOG_BYTES,
        MEMBER_USAGE_PAUSE_FACTOR, MEMBER_USAGE_PERIOD,
    },
    pod::{observed::PodEviction, spec},
    pressure::{
        budget,
        storage_limits::{self, StorageUsage},
        threshold::Thresholds,
    },
    resolve::container::build_container_id,
    volumes::host_directory,
};

/// Stops Pods that exceed their storage limits or their member's budget.
pub struct DiskScanner {
    context: Arc<Context>,
    pods: Cache<Pod>,
    /// Directories on the filesystems to which Pods write: the data directory, and where host
    /// processes work.
    disks: [PathBuf; 2],
    thresholds: Thresholds,
    budgets: tokio::sync::Mutex<BudgetEnforcer>,
    /// The last scan's result, if the node has members.
    summary: parking_lot::Mutex<Option<MemberSummary>>,
}

#[derive(Clone, Copy)]
struct MemberSummary {
    /// See [`DiskScanner::excess_share`].
    excess_share: f64,
    /// What the node holds for all members.
    held_bytes: u64,
    /// What can be written before the next scan, if members' Pods are running.
    rescan_bytes: Option<u64>,
}

impl DiskScanner {
    /// Creates a scanner for the node's `pods`.
    pub fn new(context: Arc<Context>, pods: Cache<Pod>, thresholds: Thresholds) -> Self {
        let disks = [context.paths.data().to_owned(), host_directory::find_parent()];
        Self {
            context,
            pods,
            disks,
            thresholds,
            budgets: Default::default(),
            summary: Default::default(),
        }
    }

    /// Returns the fraction of the data disk that members hold beyond their budgets, or `None` if
    /// the node has no members.
    pub fn excess_share(&self) -> Option<f64> {
        self.summary.lock().map(|summary| summary.excess_share)
    }

    /// Returns the bytes that the node holds for all members.
    pub fn held_bytes(&self) -> u64 {
        self.summary.lock().map_or(0, |summary| summary.held_bytes)
    }

    /// Scans periodically, and early if a member may have exceeded their budget.
    pub async fn run(&self) -> ! {
        self.pods.synced().await;
        loop {
            let start = Instant::now();
            let space = self.read_space().await;
            self.scan().await;
            let summary = *self.summary.lock();
            let early = async {
                match summary.and_then(|summary| summary.rescan_bytes) {
                    Some(bytes) => self.wait_for_writes(space, bytes).await,
                    None => self.context.charges.started.notified().await,
                }
            };
            let pause = compute_pause(start.elapsed(), summary.is_some());
            let _ = tokio::time::timeout(pause, early).await;
        }
    }

    /// Measures everything that has a limit, and acts on the result.
    pub async fn scan(&self) {
        let context = &*self.context;
        let mut budgets = self.budgets.lock().await;
        // Read first, so that the list has every Pod that the notes know of.
        let paths = context.paths.clone();
        let notes = disk::run_blocking(move || charges::load(&paths)).await.unwrap_or_default();
        let pods = self.pods.list();
        let mut pod_sizes = BTreeMap::new();
        for pod in pods.iter().filter(|pod| !spec::has_terminated(pod)) {
            if !storage_limits::is_limited(pod) && !spec::belongs_to_member(pod) {
                continue;
            }
            let uid = pod.metadata.uid.as_deref().unwrap_or_default();
            let PodDiskUsage { usage, mut total, output_bytes } =
                measure(context, pod, MAX_CHARGED_LOG_BYTES).await;
            if let Some(message) = storage_limits::check(pod, &usage) {
                context.evict(uid, PodEviction { message, by_pressure: false });
            }
            if spec::belongs_to_member(pod) {
                total += self.measure_deleted(uid).await;
                pod_sizes.insert(uid.to_owned(), (total, output_bytes));
            }
        }
        let [disk, _] = self.read_space().await;
        let has_writers = !pod_sizes.is_empty();
        let reserve = self.thresholds.compute_disk_reserve(disk.capacity);
        let scan = NodeScan { context, pods: &pods, pod_sizes, disk, reserve };
        if notes.is_empty() {
            budgets.record_absence(&scan);
            *self.summary.lock() = None;
            return;
        }
        let members = budgets.enforce(&scan, &notes).await;
        let node = &context.facts.node_name;
        let excess = budget::sum_excess(&members, node);
        *self.summary.lock() = Some(MemberSummary {
            excess_share: excess as f64 / disk.capacity.max(1) as f64,
            held_bytes: members.iter().map(|member| budget::sum_on_node(member, node)).sum(),
            rescan_bytes: has_writers
                .then(|| budget::compute_rescan_bytes(&members, disk.available())),
        });
    }

    async fn measure_deleted(&self, uid: &str) -> TreeSize {
        let usage = self.context.runtime.usage(uid).await.ok().flatten().unwrap_or_default();
        let disks = self.disks.clone();
        let measure = move || disk_usage::measure_deleted(&usage.pids, &disks);
        disk::run_blocking(measure).await.unwrap_or_default()
    }

    async fn read_space(&self) -> [DiskSpace; 2] {
        let disks = self.disks.clone();
        let read = move || disks.map(|path| DiskSpace::read(&path).unwrap_or_default());
        disk::run_blocking(read).await.unwrap_or_default()
    }

    /// Waits until `bytes` were written since the reading `earlier`. Deletions do not make up for
    /// writes, since they may be someone else's.
    async fn wait_for_writes(&self, mut earlier: [DiskSpace; 2], mut bytes: u64) {
        while bytes > 0 {
            tokio::time::sleep(FREE_SPACE_PERIOD).await;
            let current = self.read_space().await;
            let taken = current.iter().zip(&earlier).map(|(now, then)| now.count_taken(then));
            bytes = bytes.saturating_sub(taken.max().unwrap_or(0));
            earlier = current;
        }
    }
}

/// Scales the pause with the scan time, so that scanning millions of files does not starve Pods of
/// I/O.
fn compute_pause(scan_time: Duration, has_members: bool) -> Duration {
    let longest = DISK_USAGE_PERIOD.max(scan_time.saturating_mul(DISK_USAGE_PAUSE_FACTOR));
    let shortest = if has_members { MEMBER_USAGE_PERIOD } else { DISK_USAGE_PERIOD };
    scan_time.saturating_mul(MEMBER_USAGE_PAUSE_FACTOR).clamp(shortest, longest)
}

/// Disk usage of one Pod.
#[derive(Debug, Default)]
pub struct PodDiskUsage {
    /// What counts against the Pod's own limits.
    pub usage: StorageUsage,
    /// Also includes all logs and waiting results.
    pub total: TreeSize,
    /// The part of `total` that is on its way to the history: a journal, and its copy in a log.
    pub output_bytes: u64,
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
    let mut found = PodDiskUsage::default();
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let volumes: Vec<String> =
        storage_limits::disk_volumes(pod).map(|volume| volume.name.clone()).collect();
    for volume in volumes {
        let path = context.paths.volumes(uid).join(&volume);
        let size = measure_path(path).await;
        found.usage.volumes.insert(volume, size.bytes);
        found.total += size;
    }
    let mut work_bytes = 0;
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
            work_bytes = work.bytes;
            writable_layer += work;
        }
        let log_bytes = logs.bytes.min(max_log_bytes);
        if find_command_container(pod) == Some(container.as_str()) {
            // While a file is being compressed, the log can exceed `max_log_bytes`.
            found.output_bytes += logs.bytes;
        }
        found.usage.containers.insert(container, log_bytes.saturating_add(writable_layer.bytes));
        found.total += logs;
        found.total += writable_layer;
    }
    let directory = context.paths.batch(uid);
    let (results, journal_bytes) =
        disk::run_blocking(move || measure_results(&directory, work_bytes))
            .await
            .unwrap_or_default();
    found.output_bytes += journal_bytes;
    found.total += results;
    let main = find_main_container(pod);
    if let Some(bytes) = main.and_then(|main| found.usage.containers.get_mut(&main.name)) {
        *bytes = bytes.saturating_add(results.bytes.saturating_sub(2 * MAX_OUTPUT_BYTES));
    }
    found
}

/// Returns the size of a runner's files, and the journal's part of it. Each file is measured only
/// once, because it can be filled or emptied at any moment. Blocking.
fn measure_results(directory: &Path, work_bytes: u64) -> (TreeSize, u64) {
    let mut total = TreeSize::default();
    let mut journal_bytes = 0;
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let mut size = disk_usage::measure(&entry.path()).unwrap_or_default();
        match entry.file_name().to_str() {
            Some(JOURNAL_FILE) => journal_bytes = size.bytes,
            // The outbox briefly has a copy of the files to collect, which must not count twice.
            Some(OUTBOX_FILE) => size.bytes = size.bytes.saturating_sub(work_bytes),
            _ => {}
        }
        total += size;
    }
    (total, journal_bytes)
}

/// Returns each container's name and latest attempt number.
pub(super) fn list_latest_attempts(pod: &Pod) -> Vec<(String, u32)> {
    let Some(status) = pod.status.as_ref() else { return Vec::new() };
    spec::container_statuses(status)
        .map(|status| (status.name.clone(), u32::try_from(status.restart_count).unwrap_or(0)))
        .collect()
}

/// Measures a tree. A missing one is empty.
pub(super) async fn measure_path(path: PathBuf) -> TreeSize {
    disk::run_blocking(move || disk_usage::measure(&path).unwrap_or_default())
        .await
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_and_copies_of_files_to_collect_are_no_growth() -> std::io::Result<()> {
        let directory = tempfile::tempdir()?;
        std::fs::write(directory.path().join(JOURNAL_FILE), vec![1; 3 << 20])?;
        std::fs::write(directory.path().join(OUTBOX_FILE), vec![1; 2 << 20])?;
        for (work_bytes, growth) in [(8 << 20, 0), (0, 2)] {
            let (total, journal_bytes) = measure_results(directory.path(), work_bytes);
            assert_eq!((journal_bytes >> 20, (total.bytes - journal_bytes) >> 20), (3, growth));
        }
        Ok(())
    }

    #[test]
    fn pause_grows_with_scan_time() {
        for (scan_time, pause) in [(0, 10), (2, 10), (60, 240)] {
            assert_eq!(compute_pause(Duration::from_secs(scan_time), false).as_secs(), pause);
        }
        for (scan_millis, pause) in [(1, 1), (100, 5), (2000, 10), (60_000, 240)] {
            assert_eq!(compute_pause(Duration::from_millis(scan_millis), true).as_secs(), pause);
        }
    }
}
