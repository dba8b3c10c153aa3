//! One server on its own (`cargo bench --bench spine`): start and restart, the latency of a one-Pod Job, `piecework run`, idleness.
//!
//! In: the release binary built by `cargo bench`, busybox from Debian. Out: a report (`support`). Never: a verdict.
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

#[path = "../tests/fixture/mod.rs"]
mod fixture;
mod support;

use std::{
    fs,
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use fixture::Server;
use futures::{StreamExt, stream};
use jiff::Timestamp;
use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{ConfigMap, Pod},
};
use kube::{Api, api::LogParams};
use support::Row;

const STARTS: usize = 10;
/// Rounds of latencies and idleness.
const SERVERS: usize = 5;
const JOBS: usize = 300;
/// Jobs before the ones that count: they warm the caches.
const FIRST: usize = 3;
const IDLE_WINDOW: Duration = Duration::from_secs(60);
/// In the store of a server that starts again.
const OBJECTS: usize = 100_000;

fn main() {
    if !fixture::is_root() {
        eprintln!("bench: containers need root");
        std::process::exit(1);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut rows = vec![Row::new("server start to ready", "ms", server_starts())];
    // Servers that are idle do not disturb one that works, so their minutes overlap.
    let servers = std::array::from_fn::<_, SERVERS, _>(|_| Server::start());
    let processes = servers.each_ref().map(|server| server.pid().unsigned_abs());
    let mut load = Row::of_load();
    let before = processes.map(|process| thread::spawn(move || idle(process, "idle server, just started")));
    before.into_iter().flat_map(|waits| waits.join().unwrap()).for_each(|row| row.add_to(&mut rows));
    let mut after = Vec::new();
    for (server, process) in servers.iter().zip(processes) {
        load.values.push(support::load());
        let jobs = runtime.block_on(support::connect(server));
        let to_complete = |name: &str| runtime.block_on(support::job(&jobs, support::manifest(name, 1, 1, "true"), async {}));
        let to_output = |name: &str| runtime.block_on(to_first_output(&jobs, name));
        let times = [
            latencies("one-Pod `true` Job, create to Complete", to_complete),
            latencies("one-Pod `echo` Job, create to its first output", to_output),
        ];
        times.into_iter().flatten().for_each(|row| row.add_to(&mut rows));
        // In the first minute it clears up after them.
        let minutes = ["idle server, after those Jobs", "idle server, in the second minute after them"];
        after.push(thread::spawn(move || minutes.map(|name| idle(process, name))));
    }
    after.into_iter().flat_map(|waits| waits.join().unwrap()).flatten().for_each(|row| row.add_to(&mut rows));
    drop(servers);
    rows.push(Row::new("`piecework run` of a `true` Job, exec to exit", "ms", runs()));
    rows.push(Row::new(format!("restart with {OBJECTS} objects of 2 KiB, to ready"), "ms", runtime.block_on(restarts())));
    rows.push(load);
    support::report("spine", "one server on its own", &rows);
}

/// The median, and the 99th of a hundred. `seconds`: of one Job of that name.
fn latencies(what: &str, seconds: impl Fn(&str) -> f64) -> [Row; 2] {
    let mut times: Vec<f64> = (0..JOBS + FIRST).map(|number| seconds(&format!("one-{number}")) * 1000.0).collect();
    times.drain(..FIRST);
    times.sort_by(f64::total_cmp);
    let (middle, slow) = (times[times.len() / 2], times[times.len() * 99 / 100]);
    [Row::new(what, "ms", vec![middle]), Row::new(format!("{what}: 99 of a hundred are faster"), "ms", vec![slow])]
}

/// Seconds until a container's first line has reached its log: its first instruction was before that.
async fn to_first_output(jobs: &Api<Job>, name: &str) -> f64 {
    let pods: Api<Pod> = Api::default_namespaced(jobs.clone().into_client());
    let (begun, mut log) = (Timestamp::now(), String::new());
    let read = async {
        let pod = pods.list_metadata(&Default::default()).await.unwrap().items.remove(0).metadata.name.unwrap();
        log = pods.logs(&pod, &LogParams { timestamps: true, ..LogParams::default() }).await.unwrap();
    };
    support::job(jobs, support::manifest(name, 1, 1, "echo"), read).await;
    log.trim().parse::<Timestamp>().unwrap().duration_since(begun).as_secs_f64()
}

fn runs() -> Vec<f64> {
    let directory = tempfile::tempdir().unwrap();
    let (data, file) = (directory.path().join("data"), directory.path().join("true.yaml"));
    fixture::import_busybox(&data);
    fs::write(&file, support::manifest("one", 1, 1, "true").to_string()).unwrap();
    let run = |_| {
        let start = Instant::now();
        let output = Command::new(fixture::PIECEWORK).args(["run", "--data-dir"]).args([&data, &file]).output().unwrap();
        assert!(output.status.success(), "{}", fixture::text(&output));
        start.elapsed().as_secs_f64() * 1000.0
    };
    (0..STARTS).map(run).collect()
}

async fn restarts() -> Vec<f64> {
    let mut server = Server::start();
    let maps: Api<ConfigMap> = Api::default_namespaced(support::connect(&server).await.into_client());
    let create = async |number| {
        let mut map = ConfigMap { data: Some([("data".into(), "x".repeat(2048))].into()), ..ConfigMap::default() };
        map.metadata.name = Some(format!("object-{number}"));
        maps.create(&Default::default(), &map).await.unwrap();
    };
    stream::iter(0..OBJECTS).for_each_concurrent(64, &create).await;
    server.stop();
    (0..STARTS).map(|_| start_to_ready(&server.data)).collect()
}

fn start_to_ready(data: &Path) -> f64 {
    let start = Instant::now();
    let mut server = Server::start_in(data, &[]);
    let time = start.elapsed().as_secs_f64() * 1000.0;
    server.stop();
    time
}

fn server_starts() -> Vec<f64> {
    let directory = tempfile::tempdir().unwrap();
    (0..STARTS).map(|round| start_to_ready(&directory.path().join(round.to_string()))).collect()
}

/// Resident memory and the share of one core that the server uses while nothing happens.
fn idle(process: u32, name: &str) -> [Row; 2] {
    let before = support::processor_seconds(process);
    thread::sleep(IDLE_WINDOW);
    let cpu = (support::processor_seconds(process) - before) / IDLE_WINDOW.as_secs_f64() * 100.0;
    [
        Row::new(format!("{name}: resident"), "MiB", vec![support::mebibytes(process, "VmRSS")]),
        Row::new(format!("{name}: processor"), "% of a core", vec![cpu]),
    ]
}
