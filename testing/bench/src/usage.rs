//! Reads CPU and memory usage from the kernel. Values that cannot be read are reported as zero.

use std::{fs, time::Duration};

use nix::sys::{
    resource::{UsageWho, getrusage},
    time::TimeValLike,
};

/// The unit of CPU times in `/proc` (`USER_HZ`).
const TICKS_PER_SECOND: f64 = 100.0;

/// Returns the CPU time of this process, with microsecond resolution.
pub fn read_self_cpu_time() -> Duration {
    let micros = getrusage(UsageWho::RUSAGE_SELF)
        .map_or(0, |usage| (usage.user_time() + usage.system_time()).num_microseconds());
    Duration::from_micros(micros.unsigned_abs())
}

/// Returns the CPU time of a process in seconds, with 10 ms resolution.
pub fn read_cpu_seconds(pid: u32) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let (_, fields) = stat.rsplit_once(") ").unwrap_or_default();
    let user_and_system = fields.split(' ').skip(11).take(2);
    user_and_system.filter_map(|ticks| ticks.parse::<f64>().ok()).sum::<f64>() / TICKS_PER_SECOND
}

/// Returns a field of `/proc/PID/status` in MiB: `VmRSS`, `VmHWM` (peak RSS) or `RssAnon` (RSS
/// without code and other mapped files).
pub fn read_memory_mib(pid: u32, field: &str) -> f64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let value = status
        .lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.strip_suffix(" kB"));
    value.and_then(|kib| kib.trim().parse::<f64>().ok()).unwrap_or_default() / 1024.0
}

/// Calls [`read_memory_mib`] for this process.
pub fn read_self_memory_mib(field: &str) -> f64 {
    read_memory_mib(std::process::id(), field)
}

/// Returns the host's one-minute load average.
pub fn read_load_average() -> f64 {
    let averages = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    averages.split(' ').next().and_then(|load| load.parse().ok()).unwrap_or_default()
}
