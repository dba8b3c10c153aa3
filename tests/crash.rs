//! The built server with real containers, killed again and again: what crates/crash audits, with few rounds. More of them: `cargo xtask
//! crash --rounds N`. And the same server on a disk that fails.
#![allow(clippy::unwrap_used)]

mod fixture;

use std::{fs, os::unix::fs::symlink, process::Command};

use fixture::{Kubectl, Server};
use nix::errno::Errno;

/// Some seconds on an idle machine.
const ROUNDS: u32 = 30;
/// The same choices every time; when somebody dies within a request is still chance.
const SEED: u64 = 20261217;

#[test]
fn crashes_lose_nothing_repeat_nothing_and_leave_nothing() {
    assert!(fixture::is_root(), "containers need root");
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let options = piecework_crash::Options {
        program: fixture::PIECEWORK.into(),
        image: fixture::busybox_layout().to_owned(),
        directory: directory.path().to_owned(),
        seed: SEED,
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    match runtime.block_on(piecework_crash::run(options, ROUNDS, |_| {})) {
        Ok(summary) => println!("{summary}"),
        Err(error) => panic!("{error:?}\nsee {}", directory.keep().display()),
    }
}

/// Writes are refused with their reason and reads go on. Afterwards nobody has to do anything: a Job that ended meanwhile is complete, and
/// what was acknowledged, and nothing else, outlives a crash.
#[test]
fn a_failing_disk_loses_nothing_and_needs_no_hands() {
    assert!(fixture::is_root(), "containers need root");
    let directory = tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap();
    let [data, fault, go] = ["data", "fault", "go"].map(|name| directory.path().join(name));
    fixture::import_busybox(&data);
    nix::unistd::mkfifo(&go, nix::sys::stat::Mode::S_IRWXU).unwrap();
    let mut command = Command::new(fixture::PIECEWORK);
    command.arg("server").env("LD_PRELOAD", piecework_crash::syncs::library(directory.path()).unwrap()).env("PIECEWORK_DISK", &fault);
    command.env_remove("RUST_LOG");
    let mut server = Server::launch(command, &data, "127.0.0.1:0", &[]);
    let k = Kubectl::new(&fixture::newest_kubectl(), &server, "default");
    let rows = [
        ("broken", "write", Errno::EIO, "disk I/O error"),
        ("full", "write", Errno::ENOSPC, "database or disk is full"),
        ("read-only", "write", Errno::EROFS, "disk I/O error"),
        ("unsynced", "sync", Errno::EIO, "disk I/O error"),
    ];
    for (name, call, error, reason) in rows {
        let job = format!("job/{name}");
        k.apply(&fixture::sharing(directory.path(), "/mark", &fixture::job(name, "  backoffLimit: 0\n", "Never", "cat /mark/go")));
        k.wait("jsonpath={.status.ready}=1", &job);
        symlink(format!("{call} {}", error as i32), &fault).unwrap();
        fs::write(&go, "go\n").unwrap();
        let refused = k.fails(&["create", "job", "refused", "--image=busybox"]);
        assert!(refused.contains(reason), "{name}: {refused}");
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
