//! How much memory a server may hold, and how much it does.
//!
//! In: `--memory-limit`, or else what the machine and this process's cgroups have. Out: the limit for the API server. Never: a look at
//! `/proc` for each write.

use std::{
    fs,
    path::Path,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use piecework_apiserver::MemoryLimit;
use piecework_runtime::linux::cgroup::{self, Layout};
use tokio::time::Instant;

/// Without `--memory-limit` a server may hold one in so many parts of what there is. The rest is for its reserve, and for Pods.
pub const MEMORY_PARTS: usize = 2;
/// How long a look at what the process holds is good.
pub const MEMORY_LOOK_INTERVAL: Duration = Duration::from_millis(20);
/// How often a server at its memory limit returns freed pages to the kernel.
pub const PURGE_INTERVAL: Duration = Duration::from_secs(1);

/// `given`: in bytes. None: nobody says how much there is.
pub fn of(given: Option<usize>) -> Option<MemoryLimit> {
    let bytes = given.or_else(|| Some(available(read)? / MEMORY_PARTS))?;
    let last: Mutex<Option<(Instant, usize)>> = Mutex::default();
    let held = move || {
        let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
        last.take_if(|(at, _)| at.elapsed() >= MEMORY_LOOK_INTERVAL);
        let held = last.get_or_insert_with(|| (Instant::now(), held(&read(Path::new("/proc/self/status"))))).1;
        if held >= bytes {
            request_purge();
        }
        held
    };
    Some(MemoryLimit { bytes, held: Box::new(held) })
}

/// Prompts mimalloc to return freed pages to the kernel, at most once per [`PURGE_INTERVAL`].
///
/// mimalloc has no background thread, and rejecting requests may never make it purge, so deleted
/// objects would keep counting against the limit. It does purge when a thread that has allocated
/// exits.
fn request_purge() {
    static LAST_PURGE: Mutex<Option<Instant>> = Mutex::new(None);
    let mut last_purge = LAST_PURGE.lock().unwrap_or_else(PoisonError::into_inner);
    if last_purge.is_none_or(|time| time.elapsed() >= PURGE_INTERVAL) {
        *last_purge = Some(Instant::now());
        // If the thread cannot start, a later request tries again.
        let _ = std::thread::Builder::new().spawn(|| drop(std::hint::black_box(Box::new(0_u8))));
    }
}

fn read(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

/// Not the program's code: the kernel can read that again.
fn held(status: &str) -> usize {
    ["RssAnon", "VmSwap"].into_iter().filter_map(|name| field(status, name)).sum()
}

/// The least of the machine's memory and of the limits of this process's cgroup and those above it.
fn available(read: impl Fn(&Path) -> String) -> Option<usize> {
    let memberships = read(Path::new("/proc/self/cgroup"));
    let layout = cgroup::layout(&read(Path::new("/proc/self/mountinfo"))).unwrap_or(Layout::Absent);
    let (own, file) = match layout {
        Layout::V1 { .. } => (cgroup::memberships(&memberships).remove("memory").unwrap_or_default(), "memory.limit_in_bytes"),
        _ => (cgroup::own_v2(&memberships).to_owned(), "memory.max"),
    };
    let directories = Path::new(&own).ancestors().filter_map(|path| layout.directory("memory", path.to_str()?));
    let limits = directories.filter_map(|directory| read(&directory.join(file)).trim().parse().ok());
    limits.chain(field(&read(Path::new("/proc/meminfo")), "MemTotal")).min()
}

/// `NAME: N kB` in bytes.
fn field(text: &str, name: &str) -> Option<usize> {
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    value.trim().strip_suffix(" kB")?.parse::<usize>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_limit_counts() {
        const V1: &str = "1 0 0:1 / /c rw - cgroup cgroup rw,memory";
        const V2: &str = "1 0 0:1 / /c rw - cgroup2 cgroup2 rw";
        // (mounts, where the process is, files of cgroups, bytes)
        type Row<'a> = (&'a str, &'a str, &'a [(&'a str, &'a str)], usize);
        let rows: [Row; 4] = [
            ("", "", &[], 8192),
            (V2, "0::/a/b", &[("/c/a/b/memory.max", "max\n"), ("/c/a/memory.max", "500\n"), ("/c/other/memory.max", "1\n")], 500),
            (V1, "4:memory:/a", &[("/c/a/memory.limit_in_bytes", "9223372036854771712\n")], 8192),
            // A container that has only its own cgroup mounted.
            (V1, "4:memory:/docker/a", &[("/c/memory.limit_in_bytes", "700\n")], 700),
        ];
        for (mounts, own, limits, bytes) in rows {
            let files = [("/proc/meminfo", "MemTotal:  8 kB"), ("/proc/self/mountinfo", mounts), ("/proc/self/cgroup", own)];
            let read = |path: &Path| files.iter().chain(limits).filter(|(known, _)| path == Path::new(known)).map(|file| file.1).collect();
            assert_eq!(available(read), Some(bytes), "{own}");
        }
    }
}
