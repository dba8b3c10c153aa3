//! Tests the container lifecycle: start, output, exit, signals and start errors.
#![allow(unsafe_code)]

use std::{fs, path::PathBuf, sync::Arc};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use piecework_harness::host_test;
use piecework_runtime::{
    ContainerSpec, ContainerState, Error, ExecSpec, Mount, Runtime, SandboxSpec,
    host::{process::ProcessIdentity, watch::DirectoryWatch},
    linux::LinuxRuntime,
    state::{
        directories::Directories,
        records::{self, ShimClaim},
    },
};

use crate::support::{self, TestNode, expect_exit, options};

#[host_test(Root)]
async fn exit_codes_and_output() {
    let node = TestNode::new("exit");
    node.create_sandbox("p", false).await;
    let (exit, log) = node.run_script("p", "three", "echo out; echo err >&2; exit 3").await;
    assert_eq!(
        (exit.exit_code, exit.signal, exit.lost, exit.oom_killed),
        (3, None, false, false),
        "{exit:?}"
    );
    assert_eq!(exit.start_error, None);
    assert!(exit.started_at.unwrap() <= exit.finished_at);
    let mut lines: Vec<&str> = log.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["err", "out"]);
    let (exit, log) = node.run_script("p", "orphan", "sleep 100000 & echo started").await;
    assert_eq!(
        (exit.exit_code, log.as_str()),
        (0, "started\n"),
        "a child holding the pipe should not delay the exit"
    );
    node.finish(&["p"]).await;
}

/// Returns the shim that claimed a container.
fn read_shim(node: &TestNode, spec: &ContainerSpec) -> ProcessIdentity {
    let directory =
        Directories::new(node.root.join("runtime")).container(&spec.sandbox, &spec.id).unwrap();
    let Some(ShimClaim::Shim(shim)) = records::read(&directory.join(records::SHIM)).unwrap() else {
        panic!("{} has no shim", spec.id)
    };
    shim
}

#[host_test(Root)]
async fn reused_shim_survives_removal_of_its_first_pod() {
    let node = TestNode::new("shims");
    node.create_sandbox("first", false).await;
    node.create_sandbox("later", false).await;
    node.runtime
        .create_sandbox(&SandboxSpec { share_processes: true, ..support::sandbox("shared", false) })
        .await
        .unwrap();
    let mut earlier = Vec::new();
    // A shim becomes idle shortly after reporting the exit, so retry until one is reused.
    let (later, shim) = loop {
        assert!(earlier.len() < 20, "no shim was reused");
        let first = node.container("first", &format!("c{}", earlier.len()), &["true"]);
        assert_eq!(node.run(&first).await.0.exit_code, 0);
        earlier.push(read_shim(&node, &first));
        let shared = node.container("shared", &format!("c{}", earlier.len()), &["true"]);
        assert_eq!(node.run(&shared).await.0.exit_code, 0);
        assert!(
            !earlier.contains(&read_shim(&node, &shared)),
            "a shared PID namespace must get a fresh shim"
        );
        let later = node.container("later", &format!("c{}", earlier.len()), &["sleep", "100000"]);
        node.runtime.start_container(&later).await.unwrap();
        let shim = read_shim(&node, &later);
        if earlier.contains(&shim) {
            break (later, shim);
        }
    };
    node.runtime.remove_sandbox("first").await.unwrap();
    // Recreating the sandbox waits for cleanup, which would kill any shim still attached to it.
    node.create_sandbox("first", false).await;
    assert!(shim.open().unwrap().is_some());
    node.runtime.signal_container(&later.id, 9).await.unwrap();
    let exit = node.runtime.wait_container(&later.id).await.unwrap();
    assert_eq!((exit.exit_code, exit.lost), (137, false), "{exit:?}");
    node.finish(&["first", "later", "shared"]).await;
}

/// The shim blocks until its child execs or exits, so a failing child must never hang.
#[host_test(Root)]
async fn failed_start_does_not_hang_the_shim() {
    let node = TestNode::new("failed-starts");
    node.create_sandbox("p", false).await;
    let (exit, _) = node.run(&node.container("p", "wordy", &[&"é".repeat(100_000)])).await;
    assert!(
        exit.start_error.as_ref().is_some_and(|error| error.starts_with("exec: \"éé")),
        "{exit:?}"
    );
    let mut low_memory = node.container("p", "cramped", &["true"]);
    low_memory.resources.memory_limit_bytes = Some(8 << 10);
    let (exit, _) = node.run(&low_memory).await;
    assert!(exit.exit_code != 0 && !exit.lost, "{exit:?}");
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn logs_all_output_in_cri_format() {
    let node = TestNode::new("log");
    node.create_sandbox("p", false).await;
    let spec = node.container(
        "p",
        "long",
        &["sh", "-c", "head -c 40000 /dev/zero | tr '\\0' x; echo; echo e >&2; printf end"],
    );
    node.run(&spec).await;
    let text = fs::read_to_string(&spec.log_path).unwrap();
    let mut entries = Vec::new();
    for line in text.lines() {
        let parts: Vec<&str> = line.splitn(4, ' ').collect();
        let [time, stream, tag, content] = parts[..] else { panic!("{line:.80}") };
        assert_eq!((time.len(), time.ends_with('Z')), (30, true), "{time}");
        time.parse::<jiff::Timestamp>().unwrap();
        entries.push((stream, tag, content.len()));
    }
    entries.retain(|(stream, _, _)| *stream == "stdout");
    assert_eq!(
        entries,
        [("stdout", "P", 16384), ("stdout", "P", 16384), ("stdout", "F", 7232), ("stdout", "P", 3)]
    );
    let spec = node.container("p", "much", &["seq", "1", "100000"]);
    let (exit, log) = node.run(&spec).await;
    assert_eq!(exit.exit_code, 0);
    let expected: String = (1..=100_000).map(|number| format!("{number}\n")).collect();
    assert!(log == expected, "{} of {} bytes", log.len(), expected.len());
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn signals_reach_the_init_process() {
    let node = TestNode::new("signal");
    node.create_sandbox("p", false).await;
    let spec = node.container(
        "p",
        "trap",
        &["sh", "-c", "trap 'echo bye; exit 7' TERM; sleep 100000 & echo ready; wait"],
    );
    node.runtime.start_container(&spec).await.unwrap();
    wait_for_log(&spec.log_path, "ready").await;
    node.runtime.signal_container(&spec.id, libc::SIGTERM).await.unwrap();
    let exit = node.runtime.wait_container(&spec.id).await.unwrap();
    assert_eq!((exit.exit_code, exit.signal), (7, None));
    assert_eq!(node.read_log(&spec), "ready\nbye\n");
    node.runtime.signal_container(&spec.id, libc::SIGTERM).await.unwrap();

    let spec = node.container("p", "kill", &["sleep", "100000"]);
    node.runtime.start_container(&spec).await.unwrap();
    node.runtime.signal_container(&spec.id, libc::SIGKILL).await.unwrap();
    let exit = node.runtime.wait_container(&spec.id).await.unwrap();
    assert_eq!((exit.exit_code, exit.signal, exit.oom_killed), (137, Some(9), false));
    assert!(matches!(node.runtime.signal_container("nobody", 15).await, Err(Error::NotFound(_))));
    assert!(matches!(node.runtime.wait_container("nobody").await, Err(Error::NotFound(_))));
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn stop_sandboxes_kills_all_containers() {
    let node = TestNode::new("shutdown");
    node.create_sandbox("p", false).await;
    let spec = node.container("p", "deaf", &["sleep", "100000"]);
    node.runtime.start_container(&spec).await.unwrap();
    node.runtime.stop_sandboxes().await.unwrap();
    assert_eq!(node.runtime.wait_container(&spec.id).await.unwrap().exit_code, 137);
    node.finish(&["p"]).await;
}

/// Nested Docker and systemd move into child cgroups like this.
#[host_test(Root, KernelFile("/sys/fs/cgroup/cgroup.controllers"))]
async fn exec_joins_nested_cgroup() {
    let node = TestNode::new("nested");
    node.create_sandbox("p", false).await;
    let script = "cd /sys/fs/cgroup && mkdir init && echo 1 > init/cgroup.procs && \
         echo +memory > cgroup.subtree_control && echo ready; sleep 100000";
    let mut spec = node.container("p", "c", &["sh", "-c", script]);
    spec.security.privileged = true;
    node.runtime.start_container(&spec).await.unwrap();
    wait_for_log(&spec.log_path, "ready").await;
    let request = ExecSpec { args: vec!["true".into()], ..ExecSpec::default() };
    let process = node.runtime.exec(&spec.id, &request).await.unwrap();
    assert_eq!(process.exit.await.unwrap(), 0);
    node.finish(&["p"]).await;
}

/// Waits with inotify until the log contains `text`.
async fn wait_for_log(path: &std::path::Path, text: &str) {
    let path = path.to_owned();
    let text = text.to_owned();
    tokio::task::spawn_blocking(move || {
        let name = std::ffi::CString::new(path.as_os_str().as_encoded_bytes()).unwrap();
        // SAFETY: plain system calls on a descriptor that this closure owns and closes.
        unsafe {
            let fd = libc::inotify_init1(libc::IN_CLOEXEC);
            libc::inotify_add_watch(fd, name.as_ptr(), libc::IN_MODIFY);
            while !fs::read_to_string(&path).unwrap().contains(&text) {
                let mut buffer = [0u8; 4096];
                libc::read(fd, buffer.as_mut_ptr().cast(), buffer.len());
            }
            libc::close(fd);
        }
    })
    .await
    .unwrap();
}

#[host_test(Root)]
async fn reports_start_errors() {
    let node = TestNode::new("starterror");
    node.create_sandbox("p", false).await;
    let mut unknown_user = node.container("p", "user", &["true"]);
    unknown_user.user = "nobody".into();
    let mut layer = node.container("p", "layer", &["true"]);
    layer.layers = vec![PathBuf::from("/nonexistent/layer")];
    let rows = [
        (
            node.container("p", "absent", &["foo", "bar"]),
            "exec: \"foo\": executable file not found in $PATH",
        ),
        (
            node.container("p", "stat", &["/no/foo"]),
            "exec: \"/no/foo\": stat /no/foo: no such file or directory",
        ),
        (
            node.container("p", "mode", &["/etc/not-executable"]),
            "exec: \"/etc/not-executable\": permission denied",
        ),
        (node.container("p", "dir", &["/etc"]), "exec: \"/etc\": permission denied"),
        (
            node.container("p", "none", &[]),
            "exec: no command: neither the Pod nor the image names a program",
        ),
        // The kernel must reject arguments at the size where `agent::resolve::expand` stops
        // expanding `$(NAME)`.
        (
            node.container("p", "long", &["true", &"x".repeat(2 << 20)]),
            "exec \"/bin/true\": argument list too long",
        ),
        (unknown_user, "unable to find user nobody: no matching entries in passwd file"),
        (layer, "find image layer /nonexistent/layer: No such file or directory (os error 2)"),
    ];
    for (spec, expected) in rows {
        let status = node.runtime.start_container(&spec).await.unwrap();
        let exit = expect_exit(&status);
        assert_eq!(exit.start_error.as_deref(), Some(expected));
        assert_eq!((exit.exit_code, exit.started_at, exit.lost), (128, None, false));
        assert_eq!(&node.runtime.wait_container(&spec.id).await.unwrap(), exit);
    }
    assert!(matches!(
        node.runtime.start_container(&node.container("q", "x", &["true"])).await,
        Err(Error::NotFound(_))
    ));
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn container_id_runs_only_once() {
    let node = TestNode::new("once");
    node.create_sandbox("p", false).await;
    let volume = node.root.join("volume");
    fs::create_dir(&volume).unwrap();
    let mut spec = node.container("p", "once", &["sh", "-c", "echo ran >> /volume/runs"]);
    spec.mounts = vec![Mount {
        source: volume.clone(),
        target: "/volume".into(),
        read_only: false,
        ..Mount::default()
    }];
    let runtime: Arc<dyn Runtime> = node.runtime.clone();
    let starts: Vec<_> = (0..4)
        .map(|_| {
            let runtime = runtime.clone();
            let spec = spec.clone();
            tokio::spawn(async move { runtime.start_container(&spec).await.unwrap() })
        })
        .collect();
    for start in starts {
        start.await.unwrap();
    }
    let exit = runtime.wait_container(&spec.id).await.unwrap();
    let status = runtime.start_container(&spec).await.unwrap();
    assert_eq!(status.state, ContainerState::Exited(exit));
    assert_eq!(fs::read_to_string(volume.join("runs")).unwrap(), "ran\n");
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn each_container_gets_a_new_rootfs() {
    let node = TestNode::new("roots");
    let volume = node.root.join("volume");
    fs::create_dir(&volume).unwrap();
    let mut previous_root = serde_json::Value::Null;
    let scripts = [
        "true",
        "cat /etc/passwd > /dev/null; ls -R / > /dev/null 2>&1",
        "touch /left",
        "echo x >> /etc/passwd",
        "chmod 700 /",
        "mkdir /d && rmdir /d",
        "touch /var/run/secrets/token/in-the-volume",
        "touch /var/run/left",
        "chmod 700 /var/run/secrets",
        "mkdir /var/run/d && rmdir /var/run/d",
        ": > /etc/group; sleep 100000 & true",
        "true",
    ];
    for (number, script) in scripts.iter().enumerate() {
        // This waits for cleanup of the previous sandbox.
        node.create_sandbox("p", true).await;
        let check = "[ -e /left ] || [ -e /d ] || [ -e /var/run/left ] || [ $(stat -c %a /)$(stat \
             -c %a /var/run/secrets) != 755755 ] || [ $(wc -l < /etc/passwd) != 2 ] && exit 9";
        // A target that the image lacks, like the service account token's.
        let mount = Mount {
            source: volume.clone(),
            target: "/var/run/secrets/token".into(),
            ..Mount::default()
        };
        let script_checked = format!("{check}; {script}; exit 0");
        let container = node.container("p", &format!("c{number}"), &["sh", "-c", &script_checked]);
        let (exit, log) = node.run(&ContainerSpec { mounts: vec![mount], ..container }).await;
        assert_eq!(exit.exit_code, 0, "{script}: {log}");
        wait_for_no_root_filesystems(&node).await;
        let record = node
            .root
            .join(format!("runtime/live/sandboxes/p/containers/p-c{number}-0/container.json"));
        let record: serde_json::Value = serde_json::from_slice(&fs::read(record).unwrap()).unwrap();
        assert_ne!(record["root"], previous_root, "{script}");
        previous_root = record["root"].clone();
        node.runtime.remove_sandbox("p").await.unwrap();
    }
    node.finish(&["p"]).await;
}

/// Counts the root filesystems on disk.
fn count_root_filesystems(node: &TestNode) -> usize {
    fs::read_dir(node.root.join("runtime/roots")).unwrap().count()
}

/// A shim deletes the rootfs after it has reported the exit.
async fn wait_for_no_root_filesystems(node: &TestNode) {
    let watch = DirectoryWatch::new(&node.root.join("runtime/roots"), libc::IN_DELETE).unwrap();
    while count_root_filesystems(node) > 0 {
        watch.changed().await.unwrap();
    }
}

#[host_test(Root)]
async fn prunes_earlier_attempts() {
    let node = TestNode::new("restarts");
    node.create_sandbox("p", true).await;
    let spec_for_attempt = |attempt: u32| ContainerSpec {
        id: format!("p-c-{attempt}"),
        attempt,
        ..node.container("p", "c", &["true"])
    };
    for attempt in 0..20 {
        assert_eq!(node.run(&spec_for_attempt(attempt)).await.0.exit_code, 0);
        wait_for_no_root_filesystems(&node).await;
    }
    let list = node.runtime.list().await.unwrap();
    let containers = &list[0].containers;
    assert!(
        containers.len() < 20 && ["p-c-18", "p-c-19"].iter().all(|id| containers.contains_key(*id)),
        "{:?}",
        containers.keys()
    );
    assert_eq!(node.read_intents().len(), containers.len());
    // A restarted agent deletes the rootfs of an exited container whose shim did not.
    let record = node.root.join("runtime/live/sandboxes/p/containers/p-c-19/container.json");
    let record: serde_json::Value = serde_json::from_slice(&fs::read(record).unwrap()).unwrap();
    fs::create_dir(record["root"].as_str().unwrap()).unwrap();
    let restarted = TestNode {
        root: node.root.clone(),
        runtime: LinuxRuntime::open(options(&node.root)).unwrap(),
    };
    assert_eq!(count_root_filesystems(&restarted), 0);
    let exit = restarted.run(&spec_for_attempt(20)).await.0;
    assert_eq!(exit.exit_code, 0);
    wait_for_no_root_filesystems(&restarted).await;
    restarted.finish(&["p"]).await;
}

#[host_test(Root)]
async fn rejected_start_leaves_no_rootfs() {
    let node = TestNode::new("refused");
    node.create_sandbox("p", true).await;
    let spec = ContainerSpec {
        target_container: Some("nobody".into()),
        ..node.container("p", "c", &["true"])
    };
    assert!(matches!(node.runtime.start_container(&spec).await, Err(Error::NotFound(_))));
    assert_eq!(count_root_filesystems(&node), 0);
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn removes_deeply_nested_directories() {
    let node = TestNode::new("deep");
    node.create_sandbox("p", true).await;
    // Nest 500 levels at a time to stay within `PATH_MAX`.
    let script = "d=$(printf 'd/%.0s' $(seq 500)); mkdir t; i=0; while [ $i -lt 5 ]; \
         do mkdir -p n/$d && mv t n/${d}t && mv n t || exit 1; i=$((i+1)); done";
    let (exit, log) = node.run_script("p", "deep", script).await;
    assert_eq!(exit.exit_code, 0, "{log}");
    // With the usual fd limit, a removal that holds one fd per level would fail.
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, 1024, hard).unwrap();
    node.runtime.remove_sandbox("p").await.unwrap();
    // This waits for cleanup.
    node.create_sandbox("p", true).await;
    setrlimit(Resource::RLIMIT_NOFILE, soft, hard).unwrap();
    assert_eq!(fs::read_dir(node.root.join("runtime/roots")).unwrap().count(), 0);
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn removal_kills_containers_and_notifies_waiters() {
    let node = TestNode::new("remove");
    node.create_sandbox("p", true).await;
    let spec = node.container("p", "sleeper", &["sleep", "100000"]);
    let status = node.runtime.start_container(&spec).await.unwrap();
    assert!(matches!(status.state, ContainerState::Running { .. }));
    let waiter = tokio::spawn({
        let runtime = node.runtime.clone();
        let id = spec.id.clone();
        async move { runtime.wait_container(&id).await.unwrap() }
    });
    tokio::task::yield_now().await;
    node.runtime.remove_sandbox("p").await.unwrap();
    assert_eq!(waiter.await.unwrap().signal, Some(9));
    node.finish(&["p"]).await;
}

/// Init cannot finish exiting while its PID namespace has an unreaped process, which simulates a
/// hung file server. If the removal held the only blocking thread, no other container could start.
#[host_test(Root)]
fn unkillable_container_does_not_block_a_thread() {
    let executor = tokio::runtime::Builder::new_current_thread()
        .max_blocking_threads(1)
        .enable_all()
        .build()
        .unwrap();
    executor.block_on(async {
        let node = TestNode::new("stuck");
        node.create_sandbox("stuck", false).await;
        let spec = node.container("stuck", "sleeper", &["sleep", "100000"]);
        node.runtime.start_container(&spec).await.unwrap();
        let directory =
            Directories::new(node.root.join("runtime")).container(&spec.sandbox, &spec.id).unwrap();
        let running: records::RunningRecord =
            records::read(&directory.join(records::RUNNING)).unwrap().unwrap();
        let namespace = fs::File::open(format!("/proc/{}/ns/pid", running.init.pid)).unwrap();
        let spawn_inside = move || {
            nix::sched::setns(namespace, nix::sched::CloneFlags::CLONE_NEWPID).unwrap();
            std::process::Command::new("true").spawn()
        };
        let mut unreaped = std::thread::spawn(spawn_inside).join().unwrap().unwrap();
        let runtime = node.runtime.clone();
        let removal = tokio::spawn(async move { runtime.remove_sandbox("stuck").await });
        tokio::task::yield_now().await;
        node.create_sandbox("other", false).await;
        assert_eq!(node.run_script("other", "c", "echo alive").await.1, "alive\n");
        let finished_early = removal.is_finished();
        unreaped.wait().unwrap();
        assert!(!finished_early);
        removal.await.unwrap().unwrap();
        node.finish(&["stuck", "other"]).await;
    });
}

#[host_test(Root)]
async fn reports_sandbox_usage() {
    let node = TestNode::new("usage");
    assert_eq!(node.runtime.usage("p").await.unwrap(), None);
    node.create_sandbox("p", false).await;
    let volume = node.root.join("volume");
    fs::create_dir_all(&volume).unwrap();
    let pipe = volume.join("ready");
    nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::from_bits_truncate(0o600)).unwrap();
    let script = "head -c 20m /dev/zero > /dev/shm/x; sleep 100000 & sleep 100000 & echo ready > \
         /v/ready; wait";
    let mut spec = node.container("p", "c", &["sh", "-c", script]);
    spec.mounts = vec![Mount { source: volume, target: "/v".into(), ..Mount::default() }];
    node.runtime.start_container(&spec).await.unwrap();
    let ready =
        tokio::task::spawn_blocking(move || fs::read_to_string(pipe)).await.unwrap().unwrap();
    assert_eq!(ready, "ready\n");
    let usage = node.runtime.usage("p").await.unwrap().unwrap();
    assert!(usage.processes >= 3, "{usage:?}");
    assert!(
        (20 << 20..60 << 20).contains(&usage.containers["c"])
            && usage.memory_bytes >= usage.containers["c"],
        "{usage:?}"
    );
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn handles_non_utf8_process_names() {
    let node = TestNode::new("name");
    node.create_sandbox("p", false).await;
    // The kernel truncates the name to 15 bytes, in the middle of a character.
    let script = node.root.join("script");
    std::fs::write(&script, "#!/bin/sh\nwhile :; do sleep 1; done\n").unwrap();
    std::fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let mut spec = node.container("p", "c", &["/обработка"]);
    spec.mounts = vec![piecework_runtime::Mount {
        source: script,
        target: "/обработка".into(),
        ..Default::default()
    }];
    node.runtime.start_container(&spec).await.unwrap();
    node.runtime.signal_container(&spec.id, libc::SIGKILL).await.unwrap();
    let exit = node.runtime.wait_container(&spec.id).await.unwrap();
    assert_eq!((exit.exit_code, exit.lost), (137, false), "{exit:?}");
    node.finish(&["p"]).await;
}
