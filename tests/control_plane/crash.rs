//! Runs a few rounds of testing/crash against the built server, and tests it with a failing disk
//! and a jumping clock. For more rounds, use `cargo xtask crash` and `cargo xtask sweeps`.

use std::{fs, ops::Range, os::unix::fs::symlink, path::Path, process::Command, time::Duration};

use nix::errno::Errno;
use piecework_crash::{AgentMode, sweeps};
use piecework_fixture::{
    Kubectl, Server, binary_path, busybox_layout, import_busybox, job, newest_kubectl,
    with_host_path,
};
use piecework_harness::{host_test, smoke_test};

/// Fixes the random choices. The exact timing of a kill still varies.
const SEED: u64 = 20261217;
/// A round of sweeps with a power loss.
const SMOKE_ROUND: u32 = 25;

#[smoke_test(Root, Feature("--features crash-points", || cfg!(feature = "crash-points")))]
fn survives_a_kill_and_a_crash_point() {
    assert_eq!(run_crash_rounds(AgentMode::InServer, 2).servers_killed, 2);
}

#[host_test(Root, Feature("--features crash-points", || cfg!(feature = "crash-points")))]
fn survives_crashes_with_embedded_agent() {
    let summary = run_crash_rounds(AgentMode::InServer, 38);
    // Every named crash point was hit, and a spawner was killed.
    assert!(summary.crashes_by_point.values().all(|count| *count > 0), "{summary:?}");
    assert!(summary.spawners_killed > 0 && summary.work.runs > 0, "{summary:?}");
    assert!(summary.work.items > 0, "no batch ran: {summary:?}");
}

#[host_test(Root, Feature("--features crash-points", || cfg!(feature = "crash-points")))]
fn survives_crashes_with_separate_agent() {
    run_crash_rounds(AgentMode::Separate, 10);
}

fn run_crash_rounds(agent: AgentMode, rounds: u32) -> piecework_crash::Summary {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let options = piecework_crash::Options {
        program: binary_path().into(),
        image: busybox_layout().to_owned(),
        directory: directory.path().to_owned(),
        seed: SEED,
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let summary = runtime.block_on(piecework_crash::run(options, agent, rounds, |_| {}));
    let summary =
        summary.unwrap_or_else(|error| panic!("{error:?}\nsee {}", directory.keep().display()));
    println!("{summary}");
    assert!(summary.archived_attempts > 0, "{summary:?}");
    summary
}

#[smoke_test(Root, Program("mke2fs"), Program("nft"), Program("ss"), KernelFile("/dev/loop7"))]
fn a_sweep_keeps_its_results_under_faults() {
    assert!(!run_sweep_rounds(SMOKE_ROUND..SMOKE_ROUND + 1).faults.is_empty());
}

#[host_test(Root, Program("mke2fs"), Program("nft"), Program("ss"), KernelFile("/dev/loop7"))]
fn sweeps_keep_their_results_under_every_kind_of_fault() {
    let summary = run_sweep_rounds(25..38);
    assert_eq!(summary.faults.len(), 8, "a kind of fault is missing: {summary}");
}

fn run_sweep_rounds(rounds: Range<u32>) -> sweeps::Summary {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let summary = sweeps::run(&sweeps::Options {
        program: binary_path().into(),
        directory: directory.path().to_owned(),
        // None of these rounds has a fault that takes minutes, such as a silent proxy.
        seed: 1,
        rounds,
        // A round takes up to two loop devices, and one other test can take two more
        // (.config/nextest.toml).
        parallelism: 3,
        timeout: Duration::from_secs(180),
        keep_going: false,
    });
    assert!(summary.violations.is_empty(), "{summary}\nsee {}", directory.keep().display());
    summary
}

/// Starts a server on `DIRECTORY/data` with the fault that `variable` enables. The symlink
/// `DIRECTORY/fault` controls it (testing/crash/src/faults.c).
fn start_server_with_fault(directory: &Path, variable: &str) -> (Server, Kubectl) {
    let mut command = Command::new(binary_path());
    command
        .arg("server")
        .env("LD_PRELOAD", piecework_crash::faults::build_library(directory).unwrap())
        .env(variable, directory.join("fault"));
    command.env_remove("RUST_LOG");
    let server = Server::launch(command, &directory.join("data"), "127.0.0.1:0", &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    (server, k)
}

/// Creates a directory with the image imported into `data`, and the FIFO `go`.
fn prepare_directory() -> tempfile::TempDir {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    import_busybox(&directory.path().join("data"));
    nix::unistd::mkfifo(&directory.path().join("go"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    directory
}

/// Starts a Job that runs until `go` is written to, and returns `job/NAME`.
fn start_blocked_job(k: &Kubectl, directory: &Path, name: &str) -> String {
    k.apply(&with_host_path(
        directory,
        "/mark",
        &job(name, "  backoffLimit: 0\n", "Never", "cat /mark/go"),
    ));
    let job = format!("job/{name}");
    k.wait("jsonpath={.status.ready}=1", &job);
    job
}

/// While the disk fails, writes are rejected with the cause and reads still work. Recovery is
/// automatic: a Job that finished in the meantime completes, and exactly the acknowledged writes
/// survive a crash.
#[host_test(Root)]
fn recovers_from_disk_failures() {
    let directory = prepare_directory();
    let [data, fault, go] = ["data", "fault", "go"].map(|name| directory.path().join(name));
    let (mut server, k) = start_server_with_fault(directory.path(), "PIECEWORK_DISK");
    let is_failing =
        || k.ok(&["get", "--raw", "/metrics"]).contains("\npiecework_store_writes_failing 1\n");
    let rows = [
        ("broken", "write", Errno::EIO, "disk I/O error"),
        ("full", "write", Errno::ENOSPC, "database or disk is full"),
        ("read-only", "write", Errno::EROFS, "disk I/O error"),
        ("unsynced", "sync", Errno::EIO, "disk I/O error"),
    ];
    for (name, call, error, reason) in rows {
        let job = start_blocked_job(&k, directory.path(), name);
        assert!(!is_failing(), "{name}");
        symlink(format!("{call} {}", error as i32), &fault).unwrap();
        fs::write(&go, "go\n").unwrap();
        let stderr = k.fails(&["create", "job", "refused", "--image=busybox"]);
        assert!(stderr.contains(reason) && is_failing(), "{name}: {stderr}");
        assert_eq!(k.jsonpath(&[&job], "{.status.active}"), "1", "{name}");
        fs::remove_file(&fault).unwrap();
        k.wait("condition=complete", &job);
    }
    assert_eq!(
        server.log().matches("store writes have recovered").count(),
        rows.len(),
        "{}",
        server.log()
    );
    server.kill();
    let mut server = Server::start_in(&data, &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    assert_eq!(
        k.jsonpath(&["jobs"], "{.items[*].metadata.name}: {.items[*].status.succeeded}"),
        "broken full read-only unsynced: 1 1 1 1"
    );
    server.stop();
}

/// Sets the clock six hours ahead, then six behind. Running Jobs finish, new Jobs run, TTLs expire,
/// and the server restarts on a store with future timestamps.
#[host_test(Root)]
fn tolerates_clock_jumps() {
    let directory = prepare_directory();
    let [clock, next, go] = ["fault", "next", "go"].map(|name| directory.path().join(name));
    let (mut server, k) = start_server_with_fault(directory.path(), "PIECEWORK_CLOCK");
    let run_job = |k: &Kubectl, name: &str, spec: &str| {
        k.apply(&job(name, spec, "Never", "true"));
        k.wait("condition=complete", &format!("job/{name}"));
        k.jsonpath(&["job", name], "{.status.completionTime}").parse::<jiff::Timestamp>().unwrap()
    };
    let real_time = run_job(&k, "expires", "  ttlSecondsAfterFinished: 3600\n");
    for (name, hours) in [("ahead", 6), ("behind", -6)] {
        let job = start_blocked_job(&k, directory.path(), name);
        symlink((hours * 3600).to_string(), &next).unwrap();
        fs::rename(&next, &clock).unwrap();
        let reported_time = run_job(&k, &format!("new-{name}"), "");
        assert_eq!(
            (reported_time.duration_since(real_time).as_secs_f64() / 3600.0).round(),
            f64::from(hours)
        );
        if hours > 0 {
            // Old kubectl versions fail if the object is already gone.
            k.output(&["wait", "--for=delete", "--timeout=120s", "job/expires"]);
            assert!(k.fails(&["get", "job/expires"]).contains("NotFound"));
        }
        fs::write(&go, "go\n").unwrap();
        k.wait("condition=complete", &job);
    }
    server.kill();
    let (mut server, k) = start_server_with_fault(directory.path(), "PIECEWORK_CLOCK");
    run_job(&k, "restarted", "");
    let job_counts = k.jsonpath(
        &["jobs"],
        "{.items[*].metadata.name}: {.items[*].status.succeeded}{.items[*].status.failed}",
    );
    assert_eq!(job_counts, "ahead behind new-ahead new-behind restarted: 1 1 1 1 1");
    server.stop();
}
