//! piecework's control plane against Kubernetes' own (`cargo bench --bench kubernetes`): the same clients, the same simulated nodes, both
//! over TLS from another process, the same disk.
//!
//! In: the release binary built by `cargo bench`; what `scripts/kubernetes` has installed, with etcd from Debian. Out: a report
//! (`support`). Never: a verdict; a cluster that has served an earlier measurement; upstream held back by its own limits of requests.
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

#[path = "../tests/fixture/etcd_certificates.rs"]
mod etcd_certificates;
#[path = "../tests/fixture/etcd.rs"]
#[allow(dead_code)]
mod etcd_fixture;
#[path = "../tests/fixture/mod.rs"]
mod fixture;
#[path = "../tests/fixture/kubernetes.rs"]
#[allow(dead_code)]
mod kubernetes;
mod support;

use std::path::Path;

use support::Row;

/// What is measured, the arguments of `piecework bench`, and how many Pods, Jobs or writes that is. Smaller than in `jobs`: upstream would
/// need an hour.
const MEASUREMENTS: [(&str, [&str; 2], f64); 3] = [
    ("Indexed Job of 2,000 completions", ["job", "--completions=2000"], 2000.0),
    ("1,000 Jobs of one Pod", ["jobs", "--jobs=1000"], 1000.0),
    ("10,000 writes of 2 KiB", ["writes", "--writes=10000"], 10_000.0),
];

fn main() {
    if !fixture::has_kubernetes() {
        return;
    }
    let (mut rows, mut load) = (Vec::new(), Row::of_load());
    for (what, arguments, count) in MEASUREMENTS {
        let (mut ours, mut theirs) = (Side::new(what, "piecework"), Side::new(what, "Kubernetes"));
        for _ in 0..support::setting("BENCH_ROUNDS", 5) {
            println!("{what}, at load {}", support::load());
            load.values.push(support::load());
            let directory = tempfile::tempdir().unwrap();
            let mut server = fixture::Server::start_in(&directory.path().join("data"), &["--no-agent"]);
            ours.measure(&server.kubeconfig(), &[server.pid().unsigned_abs()], &arguments, count);
            server.kill();
            let cluster = kubernetes::Kubernetes::start(etcd_fixture::Etcd::start_in(tempfile::tempdir().unwrap(), 1, None));
            theirs.measure(&cluster.kubeconfig(), &cluster.processes(), &arguments, count);
        }
        rows.extend([ours.rate.times(&theirs.rate), ours.rate, theirs.rate, ours.time, theirs.time, ours.memory, theirs.memory]);
    }
    rows.push(load);
    support::report("kubernetes", "control planes with simulated nodes, in turn; time and memory are those of the servers alone", &rows);
}

struct Side {
    rate: Row,
    time: Row,
    memory: Row,
}

impl Side {
    fn new(what: &str, who: &str) -> Self {
        let row = |figure: &str, unit: &str| Row::new(format!("{what}, {who}{figure}"), unit, Vec::new());
        Side { rate: row("", "a second"), time: row(": processor time for each", "ms"), memory: row(": peak memory", "MiB") }
    }

    fn measure(&mut self, kubeconfig: &Path, processes: &[u32], arguments: &[&str], count: f64) {
        let sum = |figure: fn(u32) -> f64| processes.iter().copied().map(figure).sum::<f64>();
        let before = sum(support::processor_seconds);
        let rows = support::piecework_bench(&[arguments, &["--kubeconfig", kubeconfig.to_str().unwrap()]].concat());
        self.rate.values.push(rows.iter().find(|row| row.unit.ends_with("/s")).unwrap().values[0]);
        self.time.values.push((sum(support::processor_seconds) - before) * 1000.0 / count);
        self.memory.values.push(sum(|process| support::mebibytes(process, "VmHWM")));
    }
}
