//! The standard `process_*` metrics of Prometheus client libraries, read from `/proc`.

use procfs::process::{LimitValue, Process};
use prometheus_client::{
    metrics::{counter::ConstCounter, gauge::ConstGauge},
    registry::Registry,
};

use crate::metrics::encode;

/// Encodes the metrics of this process, omitting those that cannot be read.
pub fn encode_process_metrics() -> String {
    let mut registry = Registry::default();
    let Ok((stat, process)) = Process::myself().and_then(|process| Ok((process.stat()?, process)))
    else {
        return encode(&registry);
    };
    let ticks_per_second = procfs::ticks_per_second();
    let seconds = ConstCounter::new((stat.utime + stat.stime) as f64 / ticks_per_second as f64);
    registry.register("process_cpu_seconds", "User and system CPU time", seconds);
    let resident = process.statm().ok().map(|pages| pages.resident * procfs::page_size());
    let open_files = process.fd_count().ok().map(|count| count as u64);
    let max_files = match process.limits().map(|limits| limits.max_open_files.soft_limit) {
        Ok(LimitValue::Value(limit)) => Some(limit),
        _ => None,
    };
    let start = procfs::boot_time_secs().ok().map(|boot| boot + stat.starttime / ticks_per_second);
    for (name, help, value) in [
        ("process_resident_memory_bytes", "Resident set size", resident),
        ("process_virtual_memory_bytes", "Size of the address space", Some(stat.vsize)),
        ("process_threads", "Operating system threads", stat.num_threads.try_into().ok()),
        ("process_open_fds", "Open file descriptors", open_files),
        ("process_max_fds", "Limit on file descriptors", max_files),
        ("process_start_time_seconds", "Unix time at which the process started", start),
    ] {
        if let Some(value) = value {
            registry.register(name, help, ConstGauge::new(value));
        }
    }
    encode(&registry)
}
