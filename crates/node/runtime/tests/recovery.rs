//! Tests recovery after the agent or a shim is killed, and after simulated host crashes.
//!
//! The agent runs as a child process of the test binary and prints a line once its container has
//! started.
#![allow(unsafe_code)]

use std::{
    fs,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use piecework_harness::host_test;
use piecework_runtime::{
    ContainerState, Error, Mount, Runtime,
    host::process::ProcessIdentity,
    linux::LinuxRuntime,
    state::{checksum, directories::Directories, records},
};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use crate::support::{self, TestNode, container, options, sandbox};

pub const AGENT_ROOT_VAR: &str = "RUNTIME_TEST_AGENT_ROOT";

/// The child process that the tests kill: starts containers, then waits forever.
#[tokio::main(flavor = "current_thread")]
pub async fn run_agent(root: PathBuf) {
    let runtime = LinuxRuntime::open(options(&root)).unwrap();
    runtime.create_sandbox(&sandbox("p", true)).await.unwrap();
    runtime.start_container(&blocking_container(&root)).await.unwrap();
    println!("\nSTARTED");
    std::future::pending::<()>().await;
}

/// Returns a container that records each start and runs until its FIFO receives an exit code.
fn blocking_container(root: &Path) -> piecework_runtime::ContainerSpec {
    let mut spec = container(
        root,
        "p",
        "long",
        &[
            "sh",
            "-c",
            "echo ran >> /v/runs; echo begun; read code < /v/pipe; echo ending; exit $code",
        ],
    );
    spec.mounts = vec![Mount {
        source: root.join("volume"),
        target: "/v".into(),
        read_only: false,
        ..Mount::default()
    }];
    spec
}

fn prepare_root(name: &str) -> PathBuf {
    let root = PathBuf::from(format!("{}/{name}-{}", support::BASE, std::process::id()));
    fs::create_dir_all(root.join("logs")).unwrap();
    fs::create_dir_all(root.join("volume")).unwrap();
    assert!(Command::new("mkfifo").arg(root.join("volume/pipe")).status().unwrap().success());
    support::busybox();
    root
}

/// Starts an agent and kills it once its container is running.
fn run_and_kill_agent(root: &Path) {
    let mut agent: Child = Command::new(std::env::current_exe().unwrap())
        .env(AGENT_ROOT_VAR, root)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let started =
        BufReader::new(agent.stdout.take().unwrap()).lines().any(|line| line.unwrap() == "STARTED");
    agent.kill().unwrap();
    agent.wait().unwrap();
    assert!(started, "the agent should have started a container");
}

async fn reopen(root: &Path) -> TestNode {
    let runtime = LinuxRuntime::open(options(root)).unwrap();
    TestNode { root: root.to_owned(), runtime }
}

#[host_test(Root)]
async fn a_container_survives_its_agent() {
    let root = prepare_root("survive");
    run_and_kill_agent(&root);
    let node = reopen(&root).await;
    let spec = blocking_container(&root);
    let list = node.runtime.list().await.unwrap();
    assert_eq!(list.len(), 1);
    assert!(list[0].ip.is_some());
    let status = &list[0].containers[&spec.id];
    assert!(matches!(status.state, ContainerState::Running { .. }), "{status:?}");
    assert_eq!(&node.runtime.start_container(&spec).await.unwrap(), status, "not started again");
    let waiter = tokio::spawn({
        let runtime = node.runtime.clone();
        let id = spec.id.clone();
        async move { runtime.wait_container(&id).await.unwrap() }
    });
    tokio::task::yield_now().await;
    fs::write(root.join("volume/pipe"), "5\n").unwrap();
    let exit = waiter.await.unwrap();
    assert_eq!((exit.exit_code, exit.lost), (5, false));
    assert_eq!(node.read_log(&spec), "begun\nending\n");
    assert_eq!(fs::read_to_string(root.join("volume/runs")).unwrap(), "ran\n");
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn exit_is_recorded_while_the_agent_is_down() {
    let root = prepare_root("later");
    run_and_kill_agent(&root);
    fs::write(root.join("volume/pipe"), "6\n").unwrap();
    let node = reopen(&root).await;
    assert_eq!(
        node.runtime.wait_container(&blocking_container(&root).id).await.unwrap().exit_code,
        6
    );
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn a_killed_shim_is_a_lost_container() {
    let root = prepare_root("lost");
    let node = reopen(&root).await;
    node.create_sandbox("p", false).await;
    let spec = blocking_container(&root);
    node.runtime.start_container(&spec).await.unwrap();
    let directory = root.join("runtime/live/sandboxes/p/containers").join(&spec.id);
    let shim: serde_json::Value =
        serde_json::from_slice(&fs::read(directory.join("shim.json")).unwrap()).unwrap();
    let running: serde_json::Value =
        serde_json::from_slice(&fs::read(directory.join("running.json")).unwrap()).unwrap();
    let waiter = tokio::spawn({
        let runtime = node.runtime.clone();
        let id = spec.id.clone();
        async move { runtime.wait_container(&id).await.unwrap() }
    });
    tokio::task::yield_now().await;
    // SAFETY: `kill` takes no pointers, and the PID is that of a live shim started by this test.
    assert_eq!(
        unsafe { libc::kill(shim["Shim"]["pid"].as_i64().unwrap() as i32, libc::SIGKILL) },
        0
    );
    let exit = waiter.await.unwrap();
    assert_eq!((exit.lost, exit.exit_code, exit.started_at.is_some()), (true, 137, true));
    let init = running["init"]["pid"].as_i64().unwrap();
    let state = fs::read_to_string(format!("/proc/{init}/stat")).unwrap_or_default();
    assert!(state.is_empty() || state.contains(") Z "), "the container's process is gone: {state}");
    assert_eq!(
        node.runtime.list().await.unwrap()[0].containers[&spec.id].state,
        ContainerState::Exited(exit)
    );
    node.finish(&["p"]).await;
}

/// A process in a frozen v1 cgroup survives SIGKILL, which simulates uninterruptible I/O.
#[host_test(Root, KernelFile("/sys/fs/cgroup/freezer"))]
async fn unkillable_orphan_does_not_block_listing() {
    let freezer =
        PathBuf::from(format!("/sys/fs/cgroup/freezer/unkillable-{}", std::process::id()));
    fs::create_dir(&freezer).unwrap();
    let root = prepare_root("unkillable");
    let node = reopen(&root).await;
    let spec = blocking_container(&root);
    node.create_sandbox("p", false).await;
    let running = node.runtime.start_container(&spec).await.unwrap();
    let directory = root.join("runtime/live/sandboxes/p/containers").join(&spec.id);
    let init = records::read::<records::RunningRecord>(&directory.join(records::RUNNING))
        .unwrap()
        .unwrap()
        .init;
    let Some(records::ShimClaim::Shim(shim)) =
        records::read(&directory.join(records::SHIM)).unwrap()
    else {
        panic!("no shim")
    };
    fs::write(freezer.join("cgroup.procs"), init.pid.to_string()).unwrap();
    fs::write(freezer.join("freezer.state"), "FROZEN").unwrap();
    while fs::read_to_string(freezer.join("freezer.state")).unwrap().trim() != "FROZEN" {}
    let pidfd = shim.open().unwrap().unwrap();
    shim.signal(libc::SIGKILL).unwrap();
    piecework_runtime::host::process::wait_exit(pidfd).await.unwrap();
    let list = node.runtime.list().await;
    fs::write(freezer.join("freezer.state"), "THAWED").unwrap();
    assert!(node.runtime.wait_container(&spec.id).await.unwrap().lost);
    fs::remove_dir(&freezer).unwrap();
    assert_eq!(list.unwrap()[0].containers[&spec.id], running);
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn replacing_the_pause_process_uses_no_attempt() {
    let node = TestNode::new("holder");
    let shared = piecework_runtime::SandboxSpec { share_processes: true, ..sandbox("p", false) };
    node.runtime.create_sandbox(&shared).await.unwrap();
    let pause_process: ProcessIdentity =
        records::read(&node.root.join("runtime/live/sandboxes/p").join(records::PROCESSES))
            .unwrap()
            .unwrap();
    let pidfd = pause_process.open().unwrap().unwrap();
    pause_process.signal(libc::SIGKILL).unwrap();
    piecework_runtime::host::process::wait_exit(pidfd).await.unwrap();
    let spec = node.container("p", "c", &["true"]);
    assert!(
        matches!(node.runtime.start_container(&spec).await, Err(Error::NotFound(id)) if id == "p")
    );
    node.runtime.create_sandbox(&shared).await.unwrap();
    assert_eq!(node.run(&spec).await.0.exit_code, 0);
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn container_dies_with_its_shim_without_an_agent() {
    let root = prepare_root("tied");
    run_and_kill_agent(&root);
    let directory =
        root.join("runtime/live/sandboxes/p/containers").join(&blocking_container(&root).id);
    let read = |name: &str| -> serde_json::Value {
        serde_json::from_slice(&fs::read(directory.join(name)).unwrap()).unwrap()
    };
    let pid = |value: &serde_json::Value| value["pid"].as_i64().unwrap() as i32;
    let shim = pid(&read("shim.json")["Shim"]);
    let init = pid(&read("running.json")["init"]);
    let pidfd = piecework_runtime::host::process::pidfd_open(init).unwrap();
    // SAFETY: `kill` takes no pointers, and the PID is that of a live shim started by this test.
    assert_eq!(unsafe { libc::kill(shim, libc::SIGKILL) }, 0);
    piecework_runtime::host::process::wait_exit(pidfd).await.unwrap();
    let node = reopen(&root).await;
    assert!(node.runtime.wait_container(&blocking_container(&root).id).await.unwrap().lost);
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn abandoned_container_never_runs() {
    let root = prepare_root("intent");
    // The shim exits immediately, so the container is abandoned. A late shim must not run it.
    let mut broken = options(&root);
    broken.shim = "/bin/false".into();
    let runtime = LinuxRuntime::open(broken).unwrap();
    runtime.create_sandbox(&sandbox("p", false)).await.unwrap();
    let spec = blocking_container(&root);
    let status = runtime.start_container(&spec).await.unwrap();
    assert!(
        support::expect_exit(&status).start_error.as_ref().unwrap().contains("spawner.log"),
        "{status:?}"
    );
    let node = reopen(&root).await;
    let second_status = node.runtime.start_container(&spec).await.unwrap();
    assert_eq!(second_status, status);
    let directory = root.join("runtime/live/sandboxes/p/containers").join(&spec.id);
    let late = Command::new(env!("CARGO_BIN_EXE_runtime-shim"))
        .args(["shim", "container"])
        .arg(&directory)
        .output()
        .unwrap();
    assert!(String::from_utf8_lossy(&late.stderr).contains("was abandoned"), "{late:?}");
    assert!(!root.join("volume/runs").exists());
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn leaks_of_earlier_crashes_are_collected() {
    let root = prepare_root("leaks");
    run_and_kill_agent(&root);
    assert!(!support::list_leftovers(&root).is_empty());
    // Without its record, all of the sandbox's resources are orphaned.
    fs::remove_file(root.join("runtime/live/sandboxes/p/sandbox.json")).unwrap();
    let node = reopen(&root).await;
    let leftovers: Vec<String> = support::list_leftovers(&root)
        .into_iter()
        .filter(|trace| {
            !trace.ends_with('b') && !trace.contains("/piecework/") && !trace.contains("/live rw")
        })
        .collect();
    assert_eq!(leftovers, Vec::<String>::new());
    node.finish(&[]).await;
}

#[host_test(Root)]
async fn moved_root_requires_no_pods_and_leaks_nothing() {
    let node = TestNode::new("moves");
    let destination = node.root.with_file_name(format!("elsewhere-{}", std::process::id()));
    node.create_sandbox("p", true).await;
    fs::rename(&node.root, &destination).unwrap();
    let result = LinuxRuntime::open(options(&destination)).err().map(|error| error.to_string());
    fs::rename(&destination, &node.root).unwrap();
    assert!(result.as_ref().is_some_and(|text| text.contains("move it back")), "{result:?}");
    node.runtime.remove_sandbox("p").await.unwrap();
    node.runtime.close_empty().await.unwrap();
    // Leave a bridge behind, as a killed server would.
    node.runtime.ensure_pod_network("10.96.0.0/12".parse().unwrap()).await.unwrap();
    let bridge = format!("interface {}", Directories::new(node.root.join("runtime")).bridge());
    fs::rename(&node.root, &destination).unwrap();
    let moved = reopen(&destination).await;
    assert!(support::list_leftovers(&destination).contains(&bridge));
    moved.create_sandbox("p", true).await;
    moved.finish(&["p"]).await;
}

#[host_test(Root)]
async fn repairs_sandbox_with_missing_namespaces() {
    let node = TestNode::new("reboot");
    node.create_sandbox("p", true).await;
    let before = node.runtime.list().await.unwrap();
    for kind in ["net", "ipc", "uts"] {
        let pin = node.root.join(format!("runtime/live/sandboxes/p/namespace-{kind}"));
        assert!(Command::new("umount").arg(pin).status().unwrap().success());
    }
    node.create_sandbox("p", true).await;
    assert_eq!(node.runtime.list().await.unwrap()[0].ip, before[0].ip);
    let (exit, log) = node
        .run_script(
            "p",
            "ip",
            "ip -4 -o addr show eth0 | tr -s ' ' | cut -d ' ' -f 4; ip route | head -1",
        )
        .await;
    let address = before[0].ip.clone().unwrap();
    assert_eq!(exit.exit_code, 0);
    assert!(log.starts_with(&format!("{address}/32\ndefault via ")), "{log}");
    node.finish(&["p"]).await;
}

/// Starts an agent and kills it after `milliseconds`, or sooner if its container is running.
fn run_and_kill_agent_after(root: &Path, milliseconds: i32) {
    let mut agent = Command::new(std::env::current_exe().unwrap())
        .env(AGENT_ROOT_VAR, root)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let output = agent.stdout.take().unwrap();
    let mut lines = Vec::new();
    let timeout = std::time::Duration::from_millis(milliseconds as u64);
    let (started_sender, started_receiver) = std::sync::mpsc::channel();
    let reader = std::thread::spawn(move || {
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            lines.push(line.clone());
            if line == "STARTED" {
                let _ = started_sender.send(());
            }
        }
    });
    let _ = started_receiver.recv_timeout(timeout);
    agent.kill().unwrap();
    agent.wait().unwrap();
    reader.join().unwrap();
}

#[host_test(Root)]
#[tokio::main]
async fn container_runs_once_whenever_the_agent_is_killed() {
    for milliseconds in (2..60).step_by(3) {
        let root = prepare_root(&format!("moment{milliseconds}"));
        run_and_kill_agent_after(&root, milliseconds);
        let node = reopen(&root).await;
        node.create_sandbox("p", true).await;
        let spec = blocking_container(&root);
        let status = node.runtime.start_container(&spec).await.unwrap();
        if let ContainerState::Running { .. } = status.state {
            let pipe = root.join("volume/pipe");
            tokio::task::spawn_blocking(move || fs::write(pipe, "0\n").unwrap()).await.unwrap();
        }
        let exit = node.runtime.wait_container(&spec.id).await.unwrap();
        let runs = fs::read_to_string(root.join("volume/runs")).unwrap_or_default();
        assert_eq!(
            (runs.as_str(), exit.exit_code, exit.lost),
            ("ran\n", 0, false),
            "killed after {milliseconds} ms: {exit:?}"
        );
        node.finish(&["p"]).await;
    }
}

#[host_test(Root)]
async fn reboot_marks_containers_lost_without_rerunning() {
    let root = prepare_root("rebooted");
    let node = reopen(&root).await;
    node.create_sandbox("p", true).await;
    let mut spec = blocking_container(&root);
    spec.args = vec!["sh".into(), "-c".into(), "echo ran >> /v/runs".into()];
    assert_eq!(node.run(&spec).await.0.exit_code, 0);
    node.runtime.remove_sandbox("p").await.unwrap();
    node.create_sandbox("p", true).await;
    spec.id = "p-second-0".into();
    assert_eq!(node.run(&spec).await.0.exit_code, 0);
    // Simulate a reboot, which leaves only durable intents with an old boot ID.
    let intents = root.join("runtime/intents");
    let [(id, text)] = &node.read_intents()[..] else {
        panic!("the first intent was not removed with its sandbox")
    };
    assert_eq!(id, "p-second-0");
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    drop(node.runtime.clone());
    node.runtime.remove_sandbox("p").await.unwrap();
    node.runtime.close_empty().await.unwrap();
    let intent_for =
        |id: &str| text.replace(boot.trim(), "another").replace("p-second-0", id).into_bytes();
    let files = [
        ("1", checksum::wrap(intent_for("p-second-0"))),
        ("twice", checksum::wrap(intent_for("p-second-0"))),
        (
            "torn",
            [
                &intent_for("p-mingle-0"),
                &checksum::wrap(intent_for("p-second-0"))[intent_for("p-second-0").len()..],
            ]
            .concat(),
        ),
        ("blank", vec![b' '; 4096]),
    ];
    files.iter().for_each(|(name, content)| fs::write(intents.join(name), content).unwrap());
    let node = reopen(&root).await;
    let list = node.runtime.list().await.unwrap();
    assert_eq!(Vec::from_iter(list[0].containers.keys()), ["p-second-0"]);
    assert!(support::expect_exit(&list[0].containers["p-second-0"]).lost, "{list:?}");
    node.create_sandbox("p", true).await;
    assert!(support::expect_exit(&node.runtime.start_container(&spec).await.unwrap()).lost);
    assert_eq!(fs::read_to_string(root.join("volume/runs")).unwrap(), "ran\nran\n");
    assert_eq!(fs::read_dir(&intents).unwrap().count(), 1);
    assert_eq!(node.run(&node.container("p", "new", &["true"])).await.0.exit_code, 0);
    assert_eq!(
        Vec::from_iter(node.read_intents().into_iter().map(|(id, _)| id)),
        ["p-new-0", "p-second-0"],
        "the new intent should get its own file"
    );
    node.finish(&["p"]).await;
}

/// An idle process simulates a shim that is stuck on an unresponsive filesystem.
#[host_test(Root)]
async fn hung_start_neither_blocks_listing_nor_repeats() {
    let root = prepare_root("hanging");
    let node = reopen(&root).await;
    node.create_sandbox("p", false).await;
    let mut spec = blocking_container(&root);
    spec.args = vec!["sh".into(), "-c".into(), "echo ran >> /v/runs".into()];
    node.run(&spec).await;
    let containers = root.join("runtime/live/sandboxes/p/containers");
    let intent = fs::read_to_string(containers.join(&spec.id).join(records::CONTAINER)).unwrap();
    // This ID sorts before the other container's.
    let finished_id = std::mem::replace(&mut spec.id, "p-hangs-0".into());
    let directory = containers.join(&spec.id);
    fs::create_dir(&directory).unwrap();
    fs::write(directory.join(records::CONTAINER), intent.replace(&finished_id, &spec.id)).unwrap();
    let mut shim = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
    records::claim(
        &directory.join(records::SHIM),
        &records::ShimClaim::Shim(ProcessIdentity::from_pid(shim.id() as i32).unwrap()),
    )
    .unwrap();
    let node = reopen(&root).await;
    assert_eq!(
        Vec::from_iter(node.runtime.list().await.unwrap()[0].containers.keys()),
        [&finished_id]
    );
    shim.wait().unwrap();
    assert!(matches!(
        node.runtime.start_container(&spec).await.unwrap().state,
        ContainerState::Exited(exit) if exit.lost
    ));
    assert_eq!(fs::read_to_string(root.join("volume/runs")).unwrap(), "ran\n");
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn starts_unclaimed_intent() {
    let root = prepare_root("unclaimed");
    let node = reopen(&root).await;
    node.create_sandbox("p", false).await;
    let mut spec = blocking_container(&root);
    spec.args = vec!["sh".into(), "-c".into(), "echo ran >> /v/runs".into()];
    let (exit, _) = node.run(&spec).await;
    assert_eq!(exit.exit_code, 0);
    // Simulate an agent killed between writing the intent and starting the shim.
    let containers = root.join("runtime/live/sandboxes/p/containers");
    let intent = fs::read_to_string(containers.join(&spec.id).join("container.json")).unwrap();
    let first_id = std::mem::replace(&mut spec.id, "p-late-0".into());
    fs::create_dir(containers.join(&spec.id)).unwrap();
    fs::write(
        containers.join(&spec.id).join("container.json"),
        intent.replace(&first_id, &spec.id),
    )
    .unwrap();
    let node = reopen(&root).await;
    assert!(
        !node.runtime.list().await.unwrap()[0].containers.contains_key(&spec.id),
        "an unclaimed container should not be listed"
    );
    assert!(matches!(node.runtime.wait_container(&spec.id).await, Err(Error::NotFound(_))));
    let (exit, _) = node.run(&spec).await;
    assert_eq!((exit.exit_code, exit.lost), (0, false));
    assert_eq!(fs::read_to_string(root.join("volume/runs")).unwrap(), "ran\nran\n");
    node.finish(&["p"]).await;
}

/// Creates a sandbox and runs one container to completion.
async fn create_finished_sandbox(node: &TestNode, id: &str) {
    node.create_sandbox(id, true).await;
    let spec = node.container(id, "c", &["true"]);
    assert_eq!(node.run(&spec).await.0.exit_code, 0);
}

#[host_test(Root)]
async fn empties_trash_at_startup() {
    let node = TestNode::new("trash");
    for id in ["gone", "again"] {
        create_finished_sandbox(&node, id).await;
    }
    let root = node.root.clone();
    let trash = root.join("runtime/live/trash");
    // Simulate removals interrupted by a crash. One ID is then reused.
    for id in ["gone", "again"] {
        fs::rename(root.join("runtime/live/sandboxes").join(id), trash.join(format!("{id}.0")))
            .unwrap();
    }
    let second = reopen(&root).await;
    assert_eq!(fs::read_dir(&trash).unwrap().count(), 0);
    create_finished_sandbox(&second, "again").await;
    fs::create_dir_all(trash.join("again.0/containers")).unwrap();
    drop(second.runtime.clone());
    let third = reopen(&root).await;
    assert_eq!(fs::read_dir(&trash).unwrap().count(), 0);
    let spec = third.container("again", "late", &["cat", "/proc/self/cgroup"]);
    assert_eq!(
        third.run(&spec).await.0.exit_code,
        0,
        "cleanup should keep the cgroup of a new sandbox with the same ID"
    );
    drop(node.runtime.clone());
    third.finish(&["gone", "again"]).await;
}

#[host_test(Root)]
async fn retried_cleanup_spares_sandbox_with_same_id() {
    let node = TestNode::new("retry");
    create_finished_sandbox(&node, "p").await;
    let path = node.root.join("runtime/live/sandboxes/p/containers/p-c-0/obstacle");
    let trash = node.root.join("runtime/live/trash");
    fs::create_dir(&path).unwrap();
    mount("tmpfs", &path, "tmpfs", MountFlags::empty(), None).unwrap();
    node.runtime.remove_sandbox("p").await.unwrap();
    // This waits for the first cleanup attempt.
    create_finished_sandbox(&node, "p").await;
    unmount(trash.join("p.0/containers/p-c-0/obstacle"), UnmountFlags::empty()).unwrap();
    let is_trash_empty = || fs::read_dir(&trash).unwrap().count() == 0;
    for _ in (0..20).take_while(|_| !is_trash_empty()) {
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(1)).await;
        tokio::time::resume();
        // This waits for any attempt in progress.
        node.runtime.close_empty().await.unwrap();
    }
    assert!(is_trash_empty());
    assert!(
        node.read_intents().iter().any(|(id, _)| id == "p-c-0"),
        "the new container's intent must be kept"
    );
    assert_eq!(node.run(&node.container("p", "late", &["true"])).await.0.exit_code, 0);
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn intent_file_is_blanked_for_reuse() {
    let node = TestNode::new("blank");
    // Keep a sandbox alive, because pooled files are deleted with the last one.
    node.create_sandbox("other", true).await;
    let file = node.root.join("runtime/intents/1");
    for (padding, is_pooled) in [(0, true), (6000, true), (0, true), (20_000, false)] {
        node.create_sandbox("p", true).await;
        assert_eq!(
            node.run(&node.container("p", "c", &["true", &"x".repeat(padding)])).await.0.exit_code,
            0
        );
        assert!(
            checksum::verify(&fs::read(&file).unwrap())
                .is_some_and(|intent| intent.len() > padding)
        );
        node.runtime.remove_sandbox("p").await.unwrap();
        node.runtime.close_empty().await.unwrap();
        assert_eq!(
            fs::read_to_string(&file).ok().as_deref().map(str::trim),
            is_pooled.then_some(""),
            "{padding}"
        );
    }
    node.finish(&["other"]).await;
}

#[host_test(Root)]
async fn disk_errors_do_not_use_up_an_attempt() {
    let node = TestNode::new("full");
    node.create_sandbox("p", true).await;
    let mut spec = node.container("p", "c", &["true"]);
    // The shim mounts the overlay of a privileged container.
    spec.security.privileged = true;
    for path in ["logs", "runtime/roots", "runtime/intents"].map(|path| node.root.join(path)) {
        for flags in [MountFlags::empty(), MountFlags::RDONLY] {
            mount("tmpfs", &path, "tmpfs", flags, c"nr_inodes=1").unwrap();
            let result = node.runtime.start_container(&spec).await;
            unmount(&path, UnmountFlags::empty()).unwrap();
            assert!(matches!(result, Err(Error::Io { .. })), "{path:?} {flags:?}: {result:?}");
        }
    }
    assert_eq!(node.run(&spec).await.0.exit_code, 0);
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn sandbox_id_is_reusable_immediately() {
    let node = TestNode::new("again");
    for _ in 0..5 {
        create_finished_sandbox(&node, "p").await;
        node.runtime.remove_sandbox("p").await.unwrap();
        assert_eq!(node.runtime.list().await.unwrap(), []);
    }
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn empty_records_after_host_crash_cause_no_rerun() {
    let root = prepare_root("emptied");
    let node = reopen(&root).await;
    node.create_sandbox("p", false).await;
    let mut spec = blocking_container(&root);
    spec.args = vec!["sh".into(), "-c".into(), "echo ran >> /v/runs".into()];
    assert_eq!(node.run(&spec).await.0.exit_code, 0);
    let containers = root.join("runtime/live/sandboxes/p/containers");
    // An empty claim means that the container may have run.
    let intent = fs::read_to_string(containers.join(&spec.id).join("container.json")).unwrap();
    let first_id = std::mem::replace(&mut spec.id, "p-claimed-0".into());
    fs::create_dir(containers.join(&spec.id)).unwrap();
    fs::write(
        containers.join(&spec.id).join("container.json"),
        intent.replace(&first_id, &spec.id),
    )
    .unwrap();
    fs::write(containers.join(&spec.id).join("shim.json"), "").unwrap();
    let node = reopen(&root).await;
    assert!(node.run(&spec).await.0.lost);
    assert_eq!(fs::read_to_string(root.join("volume/runs")).unwrap(), "ran\n");
    // An empty intent was never durable, so no shim can have started.
    spec.id = "p-intended-0".into();
    fs::create_dir(containers.join(&spec.id)).unwrap();
    fs::write(containers.join(&spec.id).join("container.json"), "").unwrap();
    assert!(!node.runtime.list().await.unwrap()[0].containers.contains_key(&spec.id));
    assert_eq!(node.run(&spec).await.0.exit_code, 0);
    assert_eq!(fs::read_to_string(root.join("volume/runs")).unwrap(), "ran\nran\n");
    node.finish(&["p"]).await;
}
