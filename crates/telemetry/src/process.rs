//! The standard `process_*` metrics of Prometheus client libraries, read from `/proc`.

use std::fs;

use prometheus_client::{
    metrics::{counter::ConstCounter, gauge::ConstGauge},
    registry::Registry,
};

use crate::metrics::encode;

/// The unit of times in `/proc` (`USER_HZ`), which is the same on all supported architectures.
const TICKS_PER_SECOND: u64 = 100;

/// Encodes the metrics of this process, omitting those that cannot be read.
pub fn encode_process_metrics() -> String {
    let [stat, status, limits, host] = ["self/stat", "self/status", "self/limits", "stat"]
        .map(|file| fs::read_to_string(format!("/proc/{file}")).unwrap_or_default());
    // Fields are numbered as in proc_pid_stat(5). The second can contain spaces.
    let field = |number: usize| {
        stat.rsplit_once(')')?.1.split_ascii_whitespace().nth(number - 3)?.parse::<u64>().ok()
    };
    let mut registry = Registry::default();
    if let (Some(user), Some(system)) = (field(14), field(15)) {
        let seconds = ConstCounter::new((user + system) as f64 / TICKS_PER_SECOND as f64);
        registry.register("process_cpu_seconds", "User and system CPU time", seconds);
    }
    let resident = find_number(&status, "VmRSS:").map(|kibibytes| kibibytes * 1024);
    let open_files = fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as u64);
    let start = find_number(&host, "btime").zip(field(22));
    let start = start.map(|(boot, ticks)| boot + ticks / TICKS_PER_SECOND);
    for (name, help, value) in [
        ("process_resident_memory_bytes", "Resident set size", resident),
        ("process_virtual_memory_bytes", "Size of the address space", field(23)),
        ("process_threads", "Operating system threads", field(20)),
        ("process_open_fds", "Open file descriptors", open_files),
        ("process_max_fds", "Limit on file descriptors", find_number(&limits, "Max open files")),
        ("process_start_time_seconds", "Unix time at which the process started", start),
    ] {
        if let Some(value) = value {
            registry.register(name, help, ConstGauge::new(value));
        }
    }
    encode(&registry)
}

/// Returns the first number on the line that starts with `label`.
fn find_number(text: &str, label: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse().ok()
}
