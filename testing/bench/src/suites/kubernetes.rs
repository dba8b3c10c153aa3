//! Compares the control plane with upstream Kubernetes.
//!
//! Both get the same clients, simulated nodes and disk, and a new cluster for every round.
//! Upstream runs with its client-side rate limits lifted.

use std::path::Path;

use crate::{etcd_fixture, kubernetes, report::ReportRow, usage};

/// The label, arguments and operation count of each workload. They are smaller than in `jobs`,
/// which would take upstream an hour.
const MEASUREMENTS: [(&str, [&str; 2], f64); 3] = [
    ("Indexed Job of 2,000 completions", ["job", "--completions=2000"], 2000.0),
    ("1,000 Jobs of one Pod", ["jobs", "--jobs=1000"], 1000.0),
    ("10,000 writes of 2 KiB", ["writes", "--writes=10000"], 10_000.0),
];

/// Runs each workload against both systems and returns their throughput and resource usage.
pub fn run() -> Vec<ReportRow> {
    let (mut rows, mut load) = (Vec::new(), ReportRow::load_average());
    for (label, arguments, count) in MEASUREMENTS {
        let (mut piecework, mut upstream) =
            (SystemResults::new(label, "piecework"), SystemResults::new(label, "Kubernetes"));
        for _ in 0..super::read_env_setting("BENCH_ROUNDS", 5) {
            println!("{label}, at load {}", usage::read_load_average());
            load.values.push(usage::read_load_average());
            let directory = tempfile::tempdir().unwrap();
            let server = super::start_server(&directory.path().join("data"), &["--no-agent"]);
            piecework.measure(&server.kubeconfig, &[server.pid()], &arguments, count);
            drop(server);
            let cluster = kubernetes::Kubernetes::start(etcd_fixture::Etcd::start_in(
                tempfile::tempdir().unwrap(),
                1,
                None,
            ));
            upstream.measure(&cluster.kubeconfig(), &cluster.processes(), &arguments, count);
        }
        rows.extend([
            piecework.rate.ratio_to(&upstream.rate),
            piecework.rate,
            upstream.rate,
            piecework.cpu_time,
            upstream.cpu_time,
            piecework.memory,
            upstream.memory,
        ]);
        rows.extend([piecework.anonymous_memory, upstream.anonymous_memory]);
    }
    rows.push(load);
    rows
}

struct SystemResults {
    rate: ReportRow,
    cpu_time: ReportRow,
    memory: ReportRow,
    anonymous_memory: ReportRow,
}

impl SystemResults {
    fn new(label: &str, system: &str) -> Self {
        let row = |metric: &str, unit: &str| {
            ReportRow::new(format!("{label}, {system}{metric}"), unit, Vec::new())
        };
        SystemResults {
            rate: row("", "/s"),
            cpu_time: row(": CPU time per operation", "ms"),
            memory: row(": peak RSS", "MiB"),
            anonymous_memory: row(": anonymous memory at the end", "MiB"),
        }
    }

    fn measure(&mut self, kubeconfig: &Path, processes: &[u32], arguments: &[&str], count: f64) {
        let sum = |metric: fn(u32) -> f64| processes.iter().copied().map(metric).sum::<f64>();
        let before = sum(usage::read_cpu_seconds);
        let rows = super::run_workload(
            &[arguments, &["--kubeconfig", kubeconfig.to_str().unwrap()]].concat(),
        );
        self.rate.values.push(rows.iter().find(|row| row.unit.ends_with("/s")).unwrap().values[0]);
        self.cpu_time.values.push((sum(usage::read_cpu_seconds) - before) * 1000.0 / count);
        self.memory.values.push(sum(|process| usage::read_memory_mib(process, "VmHWM")));
        self.anonymous_memory
            .values
            .push(sum(|process| usage::read_memory_mib(process, "RssAnon")));
    }
}
