//! The long benchmark suites that `make bench-suites` runs, and the steps they share.
// Like tests, suites use real time and panic when their setup fails.
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

mod containers;
mod jobs;
mod server;
mod writes;

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    time::Instant,
};

use anyhow::ensure;
use clap::ValueEnum;
use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::batch::v1::Job;
use kube::{
    Api,
    api::{DeleteParams, PostParams, PropagationPolicy, WatchEvent, WatchParams},
};
use piecework_fixture::{repository, text};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    cli::BenchOptions,
    report::{BenchReport, ReportRow},
    server::{ServerProcess, find_binary},
};

/// A fixed set of benchmarks.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Suite {
    /// Startup time, Job latency and idle usage of one server (needs root).
    Server,
    /// Container throughput, compared with runc, containerd and batch systems (needs root).
    Containers,
    /// Durable write throughput, compared with etcd.
    Writes,
    /// Large Jobs, many Jobs and overload, on simulated nodes.
    Jobs,
}

/// Runs `suite`, prints its results and writes them to `--json` or `target/bench/NAME.json`.
///
/// # Errors
///
/// Fails if an option does not apply to suites, if root is required, or if the results cannot be
/// written.
pub fn run(suite: Suite, options: &BenchOptions) -> anyhow::Result<()> {
    ensure!(options.rounds == 1, "--rounds does not apply to suites: set BENCH_ROUNDS");
    ensure!(options.work_dir.is_none(), "--work-dir does not apply to suites: set TMPDIR");
    if matches!(suite, Suite::Server | Suite::Containers) {
        ensure!(piecework::data_dir::is_root(), "this suite runs containers and needs root");
    }
    // The baselines inherit this setting, and must run with the host's default.
    let _ = nix::sys::prctl::set_thp_disable(false);
    let (name, rows) = match suite {
        Suite::Server => ("server", server::run()),
        Suite::Containers => ("containers", containers::run()),
        Suite::Writes => ("writes", writes::run()),
        Suite::Jobs => ("jobs", jobs::run()),
    };
    let report = BenchReport { rows };
    report.print();
    let directory = repository().join("target/bench");
    fs::create_dir_all(&directory)?;
    let path = options.json.clone().unwrap_or_else(|| directory.join(format!("{name}.json")));
    report.write(&path)?;
    println!("wrote {}", path.display());
    Ok(())
}

/// Creates a temporary data directory that contains the busybox image.
fn create_data_dir() -> TempDir {
    let data_dir = TempDir::with_prefix("piecework-bench-").unwrap();
    let layout = crate::busybox::build_busybox_layout().unwrap();
    let mut import = Command::new(find_binary().unwrap());
    let output = import
        .args(["image", "import", "--data-dir"])
        .args([data_dir.path(), layout.path()])
        .output()
        .unwrap();
    assert!(output.status.success(), "failed to import busybox: {}", text(&output));
    data_dir
}

fn start_server(data_dir: &Path, flags: &[&str]) -> ServerProcess {
    ServerProcess::start(&find_binary().unwrap(), data_dir, flags).unwrap()
}

async fn connect(server: &ServerProcess) -> Api<Job> {
    Api::default_namespaced(server.connect().await.unwrap())
}

/// Builds a Job whose busybox containers run `program`.
fn build_job_manifest(name: &str, completions: usize, parallelism: usize, program: &str) -> Value {
    json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": name},
        "spec": {
            "completions": completions,
            "parallelism": parallelism,
            "template": {
                "spec": {
                    "restartPolicy": "Never",
                    "containers": [{"name": "main", "image": "busybox", "command": [program]}],
                },
            },
        },
    })
}

/// Returns the seconds from creating a Job until it is Complete. Awaits `inspect` before deleting
/// the Job and its Pods.
async fn time_job(jobs: &Api<Job>, manifest: Value, inspect: impl Future<Output = ()>) -> f64 {
    let job: Job = serde_json::from_value(manifest).unwrap();
    let name = job.metadata.name.as_deref().unwrap();
    let start = Instant::now();
    let created = jobs.create(&PostParams::default(), &job).await.unwrap();
    let parameters = WatchParams::default().fields(&format!("metadata.name={name}"));
    let mut events =
        jobs.watch(&parameters, &created.metadata.resource_version.unwrap()).await.unwrap().boxed();
    let mut seconds = None;
    while seconds.is_none() {
        let Some(WatchEvent::Modified(job)) = events.try_next().await.unwrap() else {
            panic!("the watch of {name} ended")
        };
        let conditions = job.status.and_then(|status| status.conditions).unwrap_or_default();
        assert!(!conditions.iter().any(|condition| condition.type_ == "Failed"), "{name} failed");
        seconds = conditions
            .iter()
            .any(|condition| condition.type_ == "Complete")
            .then(|| start.elapsed().as_secs_f64());
    }
    inspect.await;
    let parameters = DeleteParams {
        propagation_policy: Some(PropagationPolicy::Foreground),
        ..Default::default()
    };
    jobs.delete(name, &parameters).await.unwrap();
    while !matches!(events.try_next().await.unwrap(), Some(WatchEvent::Deleted(_))) {}
    seconds.unwrap()
}

/// Reads a number from the environment.
fn read_env_setting(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

/// Runs `piecework-bench` in a child process and returns its results.
fn run_workload(arguments: &[&str]) -> Vec<ReportRow> {
    let results_file = tempfile::NamedTempFile::new().unwrap();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(arguments).arg("--json").arg(results_file.path()).stdout(Stdio::null());
    // Capture stderr, which is noisy under load, for example about dropped Events.
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", text(&output));
    serde_json::from_slice::<BenchReport>(&fs::read(results_file).unwrap()).unwrap().rows
}
