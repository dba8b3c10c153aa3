//! Runs small workloads through the `piecework-bench` binary and checks that they clean up.
#![allow(clippy::unwrap_used)]

use std::{
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Command, Stdio},
};

use nix::{sys::signal::Signal, unistd::Pid};
use piecework_fixture::{etcd::Etcd, has_kubernetes, kubernetes::Kubernetes, repository, text};
use piecework_harness::{host_test, main};
use piecework_images::ImageStore;

const BENCH: &str = env!("CARGO_BIN_EXE_piecework-bench");

#[host_test(Root)]
async fn container_workload_reports_a_rate_and_cleans_up() {
    let data_dir = tempfile::tempdir().unwrap();
    let layout = repository().join("target/test-images/busybox-image");
    assert!(layout.exists(), "{} is missing: run scripts/setup test test-all", layout.display());
    ImageStore::open(&data_dir.path().join("images")).unwrap().import(&layout, None).await.unwrap();
    for image in ["busybox", "piecework.dev/host"] {
        let mut command = Command::new(BENCH);
        command.args([
            "containers",
            "--containers=12",
            "--single-jobs=2",
            "--image",
            image,
            "--data-dir",
        ]);
        let output = command.arg(data_dir.path()).output().unwrap();
        assert!(
            output.status.success()
                && text(&output).contains("12 containers of one Job, 8 at a time: rate"),
            "{}",
            text(&output)
        );
        assert_no_leftovers(data_dir.path());
    }
}

#[host_test(Root, Program("etcd"), Program("parallel"), Program("time"))]
fn comparisons_add_to_one_results_file_and_clean_up() {
    let [directory, results] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let results = results.path().join("results.json");
    let compare = |arguments: &[&str]| {
        let mut command = Command::new(BENCH);
        command.args(["compare", "--pairs=1", "--scale=0.002"]).args(arguments);
        command.arg("--work-dir").arg(directory.path()).arg("--json").arg(&results);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{}", text(&output));
    };
    compare(&["--only=items,options,slots,collect,uneven,output,startup,resume"]);
    compare(&["--only=queue,backlog,nodes,etcd"]);
    compare(&["--only=collect-each,stop,ten-items,idle,results-dir,container-items,service"]);
    let baseline = Path::new(BENCH).with_file_name("piecework");
    compare(&["--only=items", "--baseline", baseline.to_str().unwrap()]);

    let results: Vec<serde_json::Value> =
        serde_json::from_slice(&fs::read(&results).unwrap()).unwrap();
    assert_eq!(results.len(), 20, "{results:?}");
    assert_eq!(results[19]["rows"][0]["against"], "baseline");
    for row in results.iter().flat_map(|comparison| comparison["rows"].as_array().unwrap()) {
        let count = |field: &str| row[field].as_array().unwrap().len();
        let has_reference = row["against"] != "";
        assert_eq!((count("subject"), count("reference")), (1, has_reference.into()), "{row}");
    }
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    assert_no_leftovers(directory.path());
}

fn assert_no_leftovers(data_dir: &Path) {
    for entry in fs::read_dir(data_dir).unwrap() {
        let name = entry.unwrap().file_name();
        assert!(!name.to_string_lossy().starts_with("run-"), "leftover directory: {name:?}");
    }
    let data_dir = data_dir.to_str().unwrap();
    let mounts = fs::read_to_string("/proc/mounts").unwrap();
    assert!(!mounts.contains(data_dir), "leftover mount: {mounts}");
    for entry in fs::read_dir("/proc").unwrap().flatten() {
        let command_line = fs::read_to_string(entry.path().join("cmdline")).unwrap_or_default();
        assert!(!command_line.contains(data_dir), "leftover process: {command_line:?}");
    }
}

#[host_test(Root)]
fn interrupted_workload_cleans_up() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new(BENCH);
    command
        .args(["job", "--completions=1000000", "--parallelism=8", "--work-dir"])
        .arg(directory.path());
    let mut child = command
        .env("RUST_LOG", "piecework_controllers::job::applier=trace")
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut log = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(log.any(|line| line.contains("CreatePods")));
    nix::sys::signal::kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGTERM).unwrap();
    let last = log.last().unwrap_or_default();
    assert!(!child.wait().unwrap().success() && last.contains("interrupted"), "{last}");
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[host_test(Tool("Kubernetes (scripts/kubernetes)", has_kubernetes), Program("etcd"))]
fn runs_against_upstream_and_rejects_a_cluster_with_nodes() {
    let upstream = Kubernetes::start(Etcd::start(1, None));
    let arguments = ["job", "--completions=20", "--nodes=1", "--kubeconfig"];
    let bench = || Command::new(BENCH).args(arguments).arg(upstream.kubeconfig()).output().unwrap();
    let first = bench();
    assert!(first.status.success(), "{}", text(&first));
    assert_eq!(
        upstream.kubectl(&["get", "job", "one", "--output=jsonpath={.status.completedIndexes}"]),
        "0-19"
    );
    let second = bench();
    assert!(
        !second.status.success() && text(&second).contains("this cluster has Nodes"),
        "{}",
        text(&second)
    );
}
