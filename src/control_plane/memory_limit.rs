//! Determines the server's memory limit and samples its usage.
//!
//! Samples are cached so that writes do not each read `/proc`.

use std::{fs, path::Path, time::Duration};

use parking_lot::Mutex;
use piecework_apiserver::MemoryLimit;
use piecework_runtime::host::cgroup::allocation::EnclosingCgroups;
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
        let host = Meminfo::current().ok().map(|memory| memory.mem_total);
        let available = host.into_iter().chain(EnclosingCgroups::read().read_memory_limit()).min();
        Some(available? as usize / DEFAULT_LIMIT_DIVISOR)
    })?;
    let last_sample: Mutex<Option<(Instant, usize)>> = Mutex::default();
    let used = move || {
        let mut last_sample = last_sample.lock();
        last_sample.take_if(|(sampled_at, _)| sampled_at.elapsed() >= SAMPLE_INTERVAL);
        let used = last_sample.get_or_insert_with(|| (Instant::now(), read_used_bytes())).1;
        if used >= bytes {
            purge();
        }
        used
    };
    Some(MemoryLimit { bytes, usage: Box::new(used) })
}

/// Makes mimalloc return freed pages to the kernel, at most once per [`PURGE_INTERVAL`].
///
/// mimalloc has no background thread, and rejecting requests may never make it purge, so deleted
/// objects would keep counting against the limit.
fn purge() {
    static LAST_PURGE: Mutex<Option<Instant>> = Mutex::new(None);
    let mut last_purge = LAST_PURGE.lock();
    if last_purge.is_none_or(|time| time.elapsed() >= PURGE_INTERVAL) {
        *last_purge = Some(Instant::now());
        mimalloc::collect(true);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[global_allocator]
    static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

    #[tokio::test(start_paused = true)]
    async fn freed_memory_stops_counting_against_the_limit() {
        let limit = resolve(Some(read_used_bytes() + (256 << 20))).unwrap();
        let objects = std::hint::black_box(vec![vec![1_u8; 64 << 10]; 8 << 10]);
        assert!((limit.usage)() >= limit.bytes);
        drop(objects);
        // The next sample starts the purge, and the one after it sees it.
        for _ in 0..2 {
            tokio::time::advance(PURGE_INTERVAL).await;
            (limit.usage)();
        }
        assert!((limit.usage)() < limit.bytes);
    }
}
