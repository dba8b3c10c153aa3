//! Measures one server: startup, restart, Job latency, `piecework run` and idle usage.

use std::{
    fs,
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use futures::{StreamExt, stream};
use jiff::Timestamp;
use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{ConfigMap, Pod},
};
use kube::{Api, api::LogParams};
use piecework_fixture::text;

use crate::{report::ReportRow, server::find_binary, usage};

const STARTS: usize = 10;
/// The number of servers, each one round of latency and idle measurements.
const SERVERS: usize = 5;
const JOBS: usize = 300;
/// The number of unmeasured Jobs that warm the caches.
const WARMUP_JOBS: usize = 3;
const IDLE_WINDOW: Duration = Duration::from_secs(60);
/// The number of stored objects in the restart benchmark.
const OBJECTS: usize = 100_000;

/// Runs the single-server benchmarks and returns their results.
pub fn run() -> Vec<ReportRow> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut rows = vec![ReportRow::new("server start to ready", "ms", time_server_starts())];
    // Idle servers do not disturb a busy one, so their measurement windows can overlap.
    let data_dirs = [(); SERVERS].map(|()| super::create_data_dir());
    let servers = data_dirs.each_ref().map(|data_dir| super::start_server(data_dir.path(), &[]));
    let processes = servers.each_ref().map(|server| server.pid());
    let mut load = ReportRow::load_average();
    let before = processes
        .map(|process| thread::spawn(move || measure_idle(process, "idle server, just started")));
    before
        .into_iter()
        .flat_map(|handle| handle.join().unwrap())
        .for_each(|row| row.add_to(&mut rows));
    let mut after = Vec::new();
    for (server, process) in servers.iter().zip(processes) {
        load.values.push(usage::read_load_average());
        let jobs = runtime.block_on(super::connect(server));
        let to_complete = |name: &str| {
            runtime.block_on(super::time_job(
                &jobs,
                super::build_job_manifest(name, 1, 1, "true"),
                async {},
            ))
        };
        let to_output = |name: &str| runtime.block_on(time_to_first_output(&jobs, name));
        let times = [
            measure_latencies("one-Pod `true` Job, create to Complete", to_complete),
            measure_latencies("one-Pod `echo` Job, create to its first output", to_output),
        ];
        times.into_iter().flatten().for_each(|row| row.add_to(&mut rows));
        // The first minute includes cleanup after the Jobs.
        let minutes = [
            "idle server, first minute after the Jobs",
            "idle server, second minute after the Jobs",
        ];
        after.push(thread::spawn(move || minutes.map(|name| measure_idle(process, name))));
    }
    after
        .into_iter()
        .flat_map(|handle| handle.join().unwrap())
        .flatten()
        .for_each(|row| row.add_to(&mut rows));
    drop(servers);
    rows.push(ReportRow::new("`piecework run` of a `true` Job, exec to exit", "ms", time_runs()));
    rows.push(ReportRow::new(
        format!("restart with {OBJECTS} objects of 2 KiB, to ready"),
        "ms",
        runtime.block_on(time_restarts()),
    ));
    rows.push(load);
    rows
}

/// Returns the median and p99 latency. `seconds` runs and times one Job with the given name.
fn measure_latencies(label: &str, seconds: impl Fn(&str) -> f64) -> [ReportRow; 2] {
    let mut times: Vec<f64> =
        (0..JOBS + WARMUP_JOBS).map(|number| seconds(&format!("one-{number}")) * 1000.0).collect();
    times.drain(..WARMUP_JOBS);
    times.sort_by(f64::total_cmp);
    let median = times[times.len() / 2];
    let p99 = times[times.len() * 99 / 100];
    [
        ReportRow::new(label, "ms", vec![median]),
        ReportRow::new(format!("{label}: p99"), "ms", vec![p99]),
    ]
}

/// Returns the seconds until a container's first log line, an upper bound on its start latency.
async fn time_to_first_output(jobs: &Api<Job>, name: &str) -> f64 {
    let pods: Api<Pod> = Api::default_namespaced(jobs.clone().into_client());
    let start = Timestamp::now();
    let mut log = String::new();
    let read = async {
        let pod = pods
            .list_metadata(&Default::default())
            .await
            .unwrap()
            .items
            .remove(0)
            .metadata
            .name
            .unwrap();
        log =
            pods.logs(&pod, &LogParams { timestamps: true, ..LogParams::default() }).await.unwrap();
    };
    super::time_job(jobs, super::build_job_manifest(name, 1, 1, "echo"), read).await;
    log.trim().parse::<Timestamp>().unwrap().duration_since(start).as_secs_f64()
}

fn time_runs() -> Vec<f64> {
    let binary = find_binary().unwrap();
    let data_dir = super::create_data_dir();
    let file = data_dir.path().join("true.yaml");
    fs::write(&file, super::build_job_manifest("one", 1, 1, "true").to_string()).unwrap();
    let run = |_| {
        let start = Instant::now();
        let output = Command::new(&binary)
            .args(["run", "--data-dir"])
            .args([data_dir.path(), &file])
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", text(&output));
        start.elapsed().as_secs_f64() * 1000.0
    };
    (0..STARTS).map(run).collect()
}

async fn time_restarts() -> Vec<f64> {
    let data_dir = super::create_data_dir();
    let server = super::start_server(data_dir.path(), &[]);
    let maps: Api<ConfigMap> = Api::default_namespaced(super::connect(&server).await.into_client());
    let create = async |number| {
        let mut map = ConfigMap {
            data: Some([("data".into(), "x".repeat(2048))].into()),
            ..ConfigMap::default()
        };
        map.metadata.name = Some(format!("object-{number}"));
        maps.create(&Default::default(), &map).await.unwrap();
    };
    stream::iter(0..OBJECTS).for_each_concurrent(64, &create).await;
    drop(server);
    (0..STARTS).map(|_| time_server_start(data_dir.path())).collect()
}

/// Returns the milliseconds from starting a server until it is ready.
fn time_server_start(data: &Path) -> f64 {
    let start = Instant::now();
    let server = super::start_server(data, &[]);
    let time = start.elapsed().as_secs_f64() * 1000.0;
    drop(server);
    time
}

fn time_server_starts() -> Vec<f64> {
    let directory = tempfile::tempdir().unwrap();
    (0..STARTS).map(|round| time_server_start(&directory.path().join(round.to_string()))).collect()
}

/// Measures the memory and CPU usage of an idle server.
fn measure_idle(process: u32, name: &str) -> [ReportRow; 3] {
    let before = usage::read_cpu_seconds(process);
    thread::sleep(IDLE_WINDOW);
    let cpu = (usage::read_cpu_seconds(process) - before) / IDLE_WINDOW.as_secs_f64() * 100.0;
    [
        ReportRow::new(
            format!("{name}: RSS"),
            "MiB",
            vec![usage::read_memory_mib(process, "VmRSS")],
        ),
        ReportRow::new(
            format!("{name}: anonymous memory"),
            "MiB",
            vec![usage::read_memory_mib(process, "RssAnon")],
        ),
        ReportRow::new(format!("{name}: CPU"), "% of a core", vec![cpu]),
    ]
}
