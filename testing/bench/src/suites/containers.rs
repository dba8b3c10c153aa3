//! Compares container throughput with other ways to start programs on one host.
//!
//! All run at the same concurrency and alternate in every round. Only `runc run`, `ctr run` and
//! Kubernetes create containers; the other baselines start plain processes.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::atomic::{AtomicUsize, Ordering},
    time::Instant,
};

use piecework_fixture::has_kubernetes;
use serde_json::{Value, json};

use crate::{containerd::Containerd, peers, report::ReportRow, usage};

/// The number of concurrent containers or processes for every system.
const CONCURRENCY: usize = 8;

/// Measures the start rate of each system and returns the rates and their ratios.
pub fn run() -> Vec<ReportRow> {
    let rounds = super::read_env_setting("BENCH_ROUNDS", 5);
    let containers = super::read_env_setting("BENCH_CONTAINERS", 1000);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let data_dir = super::create_data_dir();
    let server = super::start_server(data_dir.path(), &[]);
    let jobs = runtime.block_on(super::connect(&server));
    let directory = tempfile::tempdir().unwrap();
    let bundle = create_bundle(directory.path());
    let containerd = Containerd::start(directory.path());
    let row = |name: &str| ReportRow::new(name, "/s", Vec::new());
    let mut piecework = row("containers of one Job");
    let mut runc = row("`runc run`");
    let mut ctr = row("`ctr run`");
    // Slurm and Kubernetes start only a few per second, so they get small counts.
    let mut scripts = vec![
        (row("Slurm"), "slurm", 24),
        (row("GNU parallel"), "parallel", 400),
        (row("xargs"), "xargs", 4000),
    ];
    if has_kubernetes() {
        scripts.push((row("Kubernetes with containerd"), "kubernetes", 48));
    }
    let mut load = ReportRow::load_average();
    for round in 0..rounds {
        load.values.push(usage::read_load_average());
        let manifest =
            super::build_job_manifest(&format!("many-{round}"), containers, CONCURRENCY, "true");
        piecework
            .values
            .push(containers as f64 / runtime.block_on(super::time_job(&jobs, manifest, async {})));
        runc.values
            .push(200.0 / time_commands(200, |number| build_runc_command(&bundle, round, number)));
        ctr.values.push(
            100.0
                / time_commands(100, |number| {
                    build_ctr_command(&containerd, &bundle.join("rootfs"), round, number)
                }),
        );
        for (row, script, count) in &mut scripts {
            row.values.push(*count as f64 / time_baseline(script, *count));
        }
        println!(
            "round {round}: piecework {:.0}/s, runc {:.0}/s",
            piecework.values[round], runc.values[round]
        );
    }
    let scripted: Vec<ReportRow> = scripts.into_iter().map(|(row, ..)| row).collect();
    let mut rows: Vec<ReportRow> = [&runc, &ctr]
        .into_iter()
        .chain(&scripted)
        .map(|baseline| piecework.ratio_to(baseline))
        .collect();
    rows.extend([piecework, runc, ctr].into_iter().chain(scripted).chain([load]));
    rows
}

/// Runs `testing/bench/baselines/NAME` for `count` processes in an isolated network namespace, and
/// returns the seconds that it reports.
fn time_baseline(name: &str, count: usize) -> f64 {
    let script = peers::find_script(name);
    let output = peers::build_isolated_command(&script)
        .args([count.to_string(), CONCURRENCY.to_string()])
        .stderr(Stdio::inherit())
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{}: {text}", script.display());
    text.lines().last().unwrap().parse().unwrap()
}

/// Returns the seconds needed to run `count` commands, `CONCURRENCY` at a time.
fn time_commands(count: usize, command: impl Fn(usize) -> Command + Sync) -> f64 {
    let next = AtomicUsize::new(0);
    let start = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..CONCURRENCY {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= count {
                        return;
                    }
                    let status = command(number)
                        .stdin(Stdio::null())
                        .stdout(Stdio::null())
                        .status()
                        .unwrap();
                    assert!(status.success());
                }
            });
        }
    });
    start.elapsed().as_secs_f64()
}

/// Creates an OCI bundle for busybox, with runc's default spec but no terminal.
fn create_bundle(directory: &Path) -> PathBuf {
    let bundle = directory.join("bundle");
    let root = bundle.join("rootfs");
    for directory in ["bin", "proc", "sys", "dev", "tmp"] {
        fs::create_dir_all(root.join(directory)).unwrap();
    }
    fs::copy("/bin/busybox", root.join("bin/busybox")).unwrap();
    std::os::unix::fs::symlink("busybox", root.join("bin/true")).unwrap();
    assert!(Command::new("runc").arg("spec").current_dir(&bundle).status().unwrap().success());
    let config = bundle.join("config.json");
    let mut spec: Value = serde_json::from_slice(&fs::read(&config).unwrap()).unwrap();
    spec["process"]["terminal"] = false.into();
    spec["process"]["args"] = json!(["/bin/true"]);
    fs::write(config, spec.to_string()).unwrap();
    bundle
}

fn build_runc_command(bundle: &Path, round: usize, number: usize) -> Command {
    let mut command = Command::new("runc");
    command
        .args(["run", "--bundle"])
        .arg(bundle)
        .arg(format!("piecework-bench-{}-{round}-{number}", std::process::id()));
    command
}

fn build_ctr_command(containerd: &Containerd, root: &Path, round: usize, number: usize) -> Command {
    let mut command = containerd.build_command();
    let id = format!("piecework-bench-{}-{round}-{number}", std::process::id());
    command.args(["run", "--rm", "--seccomp", "--rootfs"]).arg(root).args([&id, "/bin/true"]);
    command
}
