//! Determines the server's memory limit and samples its usage.
//!
//! Samples are cached so that writes do not each read `/proc`.

use std::{fs, path::Path, time::Duration};

use parking_lot::Mutex;
use piecework_apiserver::MemoryLimit;
use piecework_runtime::linux::cgroup::{self, CgroupLayout};
use procfs::{Current, FromRead, Meminfo, process::Status};
use tokio::time::Instant;

/// The default limit is the available memory divided by this. The rest is left for the server's
/// reserve and for Pods.
pub const DEFAULT_LIMIT_DIVISOR: usize = 2;
/// How long a usage sample is cached.
pub const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
/// How often a server at its memory limit returns freed pages to the kernel.
pub const PURGE_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the `configured` limit in bytes, or the default. Returns `None` if the available memory
/// is unknown.
pub fn resolve(configured: Option<usize>) -> Option<MemoryLimit> {
    let bytes = configured.or_else(|| {
        let host_bytes = Meminfo::current().ok().map(|memory| memory.mem_total as usize);
        Some(read_available_memory(host_bytes, read)? / DEFAULT_LIMIT_DIVISOR)
    })?;
    let last_sample: Mutex<Option<(Instant, usize)>> = Mutex::default();
    let used = move || {
        let mut last_sample = last_sample.lock();
        last_sample.take_if(|(sampled_at, _)| sampled_at.elapsed() >= SAMPLE_INTERVAL);
        let used = last_sample.get_or_insert_with(|| (Instant::now(), read_used_bytes())).1;
        if used >= bytes {
            request_purge();
        }
        used
    };
    Some(MemoryLimit { bytes, usage: Box::new(used) })
}

/// Prompts mimalloc to return freed pages to the kernel, at most once per [`PURGE_INTERVAL`].
///
/// mimalloc has no background thread, and rejecting requests may never make it purge, so deleted
/// objects would keep counting against the limit. It does purge when a thread that has allocated
/// exits.
fn request_purge() {
    static LAST_PURGE: Mutex<Option<Instant>> = Mutex::new(None);
    let mut last_purge = LAST_PURGE.lock();
    if last_purge.is_none_or(|time| time.elapsed() >= PURGE_INTERVAL) {
        *last_purge = Some(Instant::now());
        // If the thread cannot start, a later request tries again.
        let _ = std::thread::Builder::new().spawn(|| drop(std::hint::black_box(Box::new(0_u8))));
    }
}

fn read(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

/// Returns anonymous and swapped memory. Code pages are excluded because the kernel can reclaim
/// them.
fn read_used_bytes() -> usize {
    // procfs rejects a process name that is not UTF-8, which `read` replaces.
    let status = Status::from_read(read(Path::new("/proc/self/status")).as_bytes());
    status.map_or(0, |status| status.rssanon.unwrap_or(0) + status.vmswap.unwrap_or(0)) as usize
        * 1024
}

/// Returns the minimum of the host's memory and the limits of this process's cgroup and its
/// ancestors.
fn read_available_memory(
    host_bytes: Option<usize>,
    read: impl Fn(&Path) -> String,
) -> Option<usize> {
    let memberships = read(Path::new("/proc/self/cgroup"));
    let layout = cgroup::parse_layout(&read(Path::new("/proc/self/mountinfo")))
        .unwrap_or(CgroupLayout::Absent);
    let (cgroup_path, file) = match layout {
        CgroupLayout::V1 { .. } => (
            cgroup::parse_memberships(&memberships).remove("memory").unwrap_or_default(),
            "memory.limit_in_bytes",
        ),
        _ => (cgroup::parse_original_v2_path(&memberships).to_owned(), "memory.max"),
    };
    let directories = Path::new(&cgroup_path)
        .ancestors()
        .filter_map(|path| layout.directory("memory", path.to_str()?));
    let limits =
        directories.filter_map(|directory| read(&directory.join(file)).trim().parse().ok());
    limits.chain(host_bytes).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_smallest_limit() {
        const V1: &str = "1 0 0:1 / /c rw - cgroup cgroup rw,memory";
        const V2: &str = "1 0 0:1 / /c rw - cgroup2 cgroup2 rw";
        // (mountinfo, cgroup membership, limit files, expected bytes)
        type Row<'a> = (&'a str, &'a str, &'a [(&'a str, &'a str)], usize);
        let rows: [Row; 4] = [
            ("", "", &[], 8192),
            (
                V2,
                "0::/a/b",
                &[
                    ("/c/a/b/memory.max", "max\n"),
                    ("/c/a/memory.max", "500\n"),
                    ("/c/other/memory.max", "1\n"),
                ],
                500,
            ),
            (V1, "4:memory:/a", &[("/c/a/memory.limit_in_bytes", "9223372036854771712\n")], 8192),
            // A container that has only its own cgroup mounted.
            (V1, "4:memory:/docker/a", &[("/c/memory.limit_in_bytes", "700\n")], 700),
        ];
        for (mounts, cgroup_path, limits, bytes) in rows {
            let files = [("/proc/self/mountinfo", mounts), ("/proc/self/cgroup", cgroup_path)];
            let read = |path: &Path| {
                files
                    .iter()
                    .chain(limits)
                    .filter(|(name, _)| path == Path::new(name))
                    .map(|file| file.1)
                    .collect()
            };
            assert_eq!(read_available_memory(Some(8192), read), Some(bytes), "{cgroup_path}");
        }
    }
}
