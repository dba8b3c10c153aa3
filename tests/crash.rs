//! The built server with real containers, killed again and again: what testing/crash audits, with few rounds. More of them: `cargo xtask
//! crash --rounds N`. And the same server on a disk that fails, and under a clock that jumps.
#![allow(clippy::unwrap_used)]

mod fixture;

use std::{fs, os::unix::fs::symlink, path::Path, process::Command};

use fixture::{Kubectl, Server};
use nix::errno::Errno;
use piecework_crash::Agent;
use piecework_harness::{host_test, main};

/// The same choices every time; when somebody dies within a request is still chance.
const SEED: u64 = 20261217;

#[host_test(Root, Feature("--features crash-points", || cfg!(feature = "crash-points")))]
fn crashes_lose_nothing_repeat_nothing_and_leave_nothing() {
    let summary = crashes(Agent::InServer, 38);
    // The rounds are enough for every named point, and there was a spawner to kill.
    assert!(summary.at_points.values().all(|deaths| *deaths > 0), "{summary:?}");
    assert!(summary.spawners_killed > 0 && summary.work.runs > 0, "{summary:?}");
}

#[host_test(Root, Feature("--features crash-points", || cfg!(feature = "crash-points")))]
fn nor_do_those_of_an_agent_without_its_server_and_the_other_way_round() {
    crashes(Agent::Apart, 10);
}

fn crashes(agent: Agent, rounds: u32) -> piecework_crash::Summary {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let options = piecework_crash::Options {
        program: fixture::PIECEWORK.into(),
        image: fixture::busybox_layout().to_owned(),
        directory: directory.path().to_owned(),
        seed: SEED,
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let summary = runtime.block_on(piecework_crash::run(options, agent, rounds, |_| {}));
    let summary = summary.unwrap_or_else(|error| panic!("{error:?}\nsee {}", directory.keep().display()));
    println!("{summary}");
    summary
}

/// A server over `DIRECTORY/data` whose fault of this variable is told by the link `DIRECTORY/fault` (testing/crash/src/faults.c).
fn server_with_fault(directory: &Path, variable: &str) -> (Server, Kubectl) {
    let mut command = Command::new(fixture::PIECEWORK);
    command.arg("server").env("LD_PRELOAD", piecework_crash::faults::library(directory).unwrap()).env(variable, directory.join("fault"));
    command.env_remove("RUST_LOG");
    let server = Server::launch(command, &directory.join("data"), "127.0.0.1:0", &[]);
    let k = Kubectl::new(&fixture::newest_kubectl(), &server, "default");
    (server, k)
}

/// With the image in `data`, and the FIFO `go`.
fn prepared() -> tempfile::TempDir {
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    fixture::import_busybox(&directory.path().join("data"));
    nix::unistd::mkfifo(&directory.path().join("go"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    directory
}

/// Starts a Job that runs until somebody writes to `go`. Out: its name for kubectl.
fn waiting_job(k: &Kubectl, directory: &Path, name: &str) -> String {
    k.apply(&fixture::sharing(directory, "/mark", &fixture::job(name, "  backoffLimit: 0\n", "Never", "cat /mark/go")));
    let job = format!("job/{name}");
    k.wait("jsonpath={.status.ready}=1", &job);
    job
}

/// Writes are refused with their reason and reads go on. Afterwards nobody has to do anything: a Job that ended meanwhile is complete, and
/// what was acknowledged, and nothing else, outlives a crash.
#[host_test(Root)]
fn a_failing_disk_loses_nothing_and_needs_no_hands() {
    let directory = prepared();
    let [data, fault, go] = ["data", "fault", "go"].map(|name| directory.path().join(name));
    let (mut server, k) = server_with_fault(directory.path(), "PIECEWORK_DISK");
    let is_failing = || k.ok(&["get", "--raw", "/metrics"]).contains("\npiecework_store_writes_failing 1\n");
    let rows = [
        ("broken", "write", Errno::EIO, "disk I/O error"),
        ("full", "write", Errno::ENOSPC, "database or disk is full"),
        ("read-only", "write", Errno::EROFS, "disk I/O error"),
        ("unsynced", "sync", Errno::EIO, "disk I/O error"),
    ];
    for (name, call, error, reason) in rows {
        let job = waiting_job(&k, directory.path(), name);
        assert!(!is_failing(), "{name}");
        symlink(format!("{call} {}", error as i32), &fault).unwrap();
        fs::write(&go, "go\n").unwrap();
        let refused = k.fails(&["create", "job", "refused", "--image=busybox"]);
        assert!(refused.contains(reason) && is_failing(), "{name}: {refused}");
        assert_eq!(k.jsonpath(&[&job], "{.status.active}"), "1", "{name}");
        fs::remove_file(&fault).unwrap();
        k.wait("condition=complete", &job);
    }
    assert_eq!(server.log().matches("writes work again").count(), rows.len(), "{}", server.log());
    server.kill();
    let mut server = Server::start_in(&data, &[]);
    let k = Kubectl::new(&fixture::newest_kubectl(), &server, "default");
    assert_eq!(k.jsonpath(&["jobs"], "{.items[*].metadata.name}: {.items[*].status.succeeded}"), "broken full read-only unsynced: 1 1 1 1");
    server.stop();
}

/// Six hours ahead, then six behind the truth: what ran goes on to its end, new Jobs run, what has become due happens, and a server starts
/// on a store that is of its future.
#[host_test(Root)]
fn a_clock_that_jumps_by_hours_loses_nothing_and_needs_no_hands() {
    let directory = prepared();
    let [clock, next, go] = ["fault", "next", "go"].map(|name| directory.path().join(name));
    let (mut server, k) = server_with_fault(directory.path(), "PIECEWORK_CLOCK");
    let runs = |k: &Kubectl, name: &str, more: &str| {
        k.apply(&fixture::job(name, more, "Never", "true"));
        k.wait("condition=complete", &format!("job/{name}"));
        k.jsonpath(&["job", name], "{.status.completionTime}").parse::<jiff::Timestamp>().unwrap()
    };
    let truth = runs(&k, "expires", "  ttlSecondsAfterFinished: 3600\n");
    for (name, hours) in [("ahead", 6), ("behind", -6)] {
        let job = waiting_job(&k, directory.path(), name);
        symlink((hours * 3600).to_string(), &next).unwrap();
        fs::rename(&next, &clock).unwrap();
        let told = runs(&k, &format!("new-{name}"), "");
        assert_eq!((told.duration_since(truth).as_secs_f64() / 3600.0).round(), f64::from(hours));
        if hours > 0 {
            // Old kubectls fail where it has gone before they look.
            k.output(&["wait", "--for=delete", "--timeout=120s", "job/expires"]);
            assert!(k.fails(&["get", "job/expires"]).contains("NotFound"));
        }
        fs::write(&go, "go\n").unwrap();
        k.wait("condition=complete", &job);
    }
    server.kill();
    let (mut server, k) = server_with_fault(directory.path(), "PIECEWORK_CLOCK");
    runs(&k, "restarted", "");
    let all = k.jsonpath(&["jobs"], "{.items[*].metadata.name}: {.items[*].status.succeeded}{.items[*].status.failed}");
    assert_eq!(all, "ahead behind new-ahead new-behind restarted: 1 1 1 1 1");
    server.stop();
}
