//! Compares the control plane with upstream Kubernetes.
//!
//! Both get the same clients, simulated nodes and disk, and a new cluster for every round.
//! Upstream runs with its client-side rate limits lifted.

use std::path::Path;

use crate::{etcd_fixture, kubernetes, report::Row, usage};

/// What is measured, the arguments of `piecework-bench`, and how many Pods, Jobs or writes that is. Smaller than in `jobs`: upstream would
/// need an hour.
const MEASUREMENTS: [(&str, [&str; 2], f64); 3] = [
    ("Indexed Job of 2,000 completions", ["job", "--completions=2000"], 2000.0),
    ("1,000 Jobs of one Pod", ["jobs", "--jobs=1000"], 1000.0),
    ("10,000 writes of 2 KiB", ["writes", "--writes=10000"], 10_000.0),
];

pub fn run() -> Vec<Row> {
    let (mut rows, mut load) = (Vec::new(), Row::of_load());
    for (what, arguments, count) in MEASUREMENTS {
        let (mut ours, mut theirs) = (Side::new(what, "piecework"), Side::new(what, "Kubernetes"));
        for _ in 0..super::setting("BENCH_ROUNDS", 5) {
            println!("{what}, at load {}", usage::load_average());
            load.values.push(usage::load_average());
            let directory = tempfile::tempdir().unwrap();
            let server = super::start_server(&directory.path().join("data"), &["--no-agent"]);
            ours.measure(&server.kubeconfig, &[server.pid()], &arguments, count);
            drop(server);
            let cluster = kubernetes::Kubernetes::start(etcd_fixture::Etcd::start_in(tempfile::tempdir().unwrap(), 1, None));
            theirs.measure(&cluster.kubeconfig(), &cluster.processes(), &arguments, count);
        }
        rows.extend([ours.rate.times(&theirs.rate), ours.rate, theirs.rate, ours.time, theirs.time, ours.memory, theirs.memory]);
        rows.extend([ours.anonymous_memory, theirs.anonymous_memory]);
    }
    rows.push(load);
    rows
}

struct Side {
    rate: Row,
    time: Row,
    memory: Row,
    anonymous_memory: Row,
}

impl Side {
    fn new(what: &str, who: &str) -> Self {
        let row = |figure: &str, unit: &str| Row::new(format!("{what}, {who}{figure}"), unit, Vec::new());
        Side {
            rate: row("", "a second"),
            time: row(": processor time for each", "ms"),
            memory: row(": peak RSS", "MiB"),
            anonymous_memory: row(": anonymous memory at the end", "MiB"),
        }
    }

    fn measure(&mut self, kubeconfig: &Path, processes: &[u32], arguments: &[&str], count: f64) {
        let sum = |figure: fn(u32) -> f64| processes.iter().copied().map(figure).sum::<f64>();
        let before = sum(usage::cpu_seconds);
        let rows = super::piecework_bench(&[arguments, &["--kubeconfig", kubeconfig.to_str().unwrap()]].concat());
        self.rate.values.push(rows.iter().find(|row| row.unit.ends_with("/s")).unwrap().values[0]);
        self.time.values.push((sum(usage::cpu_seconds) - before) * 1000.0 / count);
        self.memory.values.push(sum(|process| usage::memory_mib(process, "VmHWM")));
        self.anonymous_memory.values.push(sum(|process| usage::memory_mib(process, "RssAnon")));
    }
}
