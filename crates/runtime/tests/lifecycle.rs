//! The life of real containers: start, output, exit, signals, start errors.
//!
//! In: busybox containers through the shim. Out: what `Runtime` promises. Never: sleeps; every wait is for an event.
#![allow(unsafe_code)]
#![allow(clippy::unwrap_used)]

mod support;

use std::{fs, path::PathBuf, sync::Arc};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use piecework_harness::{host_test, main};
use piecework_runtime::{
    ContainerSpec, ContainerState, Error, ExecSpec, Mount, Runtime, SandboxSpec,
    linux::{
        LinuxRuntime,
        process::ProcessIdentity,
        state::{
            directories::Directories,
            records::{self, Claim},
        },
    },
};
use support::{Node, exited, options};

#[host_test(Root)]
async fn exit_codes_and_output() {
    let node = Node::new("exit");
    node.sandbox("p", false).await;
    let (exit, log) = node.shell("p", "three", "echo out; echo err >&2; exit 3").await;
    assert_eq!((exit.exit_code, exit.signal, exit.lost, exit.oom_killed), (3, None, false, false), "{exit:?}");
    assert_eq!(exit.start_error, None);
    assert!(exit.started_at.unwrap() <= exit.finished_at);
    let mut lines: Vec<&str> = log.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["err", "out"]);
    let (exit, log) = node.shell("p", "orphan", "sleep 100000 & echo started").await;
    assert_eq!((exit.exit_code, log.as_str()), (0, "started\n"), "a child that keeps the pipe open holds nothing up");
    node.finish(&["p"]).await;
}

/// The shim of a container, as its claim says.
fn shim_of(node: &Node, spec: &ContainerSpec) -> ProcessIdentity {
    let directory = Directories::new(node.root.join("runtime")).container(&spec.sandbox, &spec.id).unwrap();
    let Some(Claim::Shim(shim)) = records::read(&directory.join(records::SHIM)).unwrap() else { panic!("{} has no shim", spec.id) };
    shim
}

#[host_test(Root)]
async fn a_shim_serves_again_and_is_then_no_longer_that_of_the_first() {
    let node = Node::new("shims");
    node.sandbox("first", false).await;
    node.sandbox("later", false).await;
    node.runtime.create_sandbox(&SandboxSpec { share_processes: true, ..support::sandbox("shared", false) }).await.unwrap();
    let mut earlier = Vec::new();
    // A shim is free a moment after its container's end is told: sooner or later one is there for the next container.
    let (later, shim) = loop {
        assert!(earlier.len() < 20, "no shim has served again");
        let first = node.container("first", &format!("c{}", earlier.len()), &["true"]);
        assert_eq!(node.run(&first).await.0.exit_code, 0);
        earlier.push(shim_of(&node, &first));
        let shared = node.container("shared", &format!("c{}", earlier.len()), &["true"]);
        assert_eq!(node.run(&shared).await.0.exit_code, 0);
        assert!(!earlier.contains(&shim_of(&node, &shared)), "others see its first process, and would see what the shim remembers");
        let later = node.container("later", &format!("c{}", earlier.len()), &["sleep", "100000"]);
        node.runtime.start_container(&later).await.unwrap();
        let shim = shim_of(&node, &later);
        if earlier.contains(&shim) {
            break (later, shim);
        }
    };
    node.runtime.remove_sandbox("first").await.unwrap();
    // Returns when the remains of the first are cleared away, which waits for its shims, and kills those that hang.
    node.sandbox("first", false).await;
    assert!(shim.open().unwrap().is_some());
    node.runtime.signal_container(&later.id, 9).await.unwrap();
    let exit = node.runtime.wait_container(&later.id).await.unwrap();
    assert_eq!((exit.exit_code, exit.lost), (137, false), "{exit:?}");
    node.finish(&["first", "later", "shared"]).await;
}

/// The shim stands still until its child has a program: nothing may keep the child from getting there, or from ending.
#[host_test(Root)]
async fn a_start_that_fails_holds_no_shim() {
    let node = Node::new("failed-starts");
    node.sandbox("p", false).await;
    let (exit, _) = node.run(&node.container("p", "wordy", &[&"é".repeat(100_000)])).await;
    assert!(exit.start_error.as_ref().is_some_and(|why| why.starts_with("exec: \"éé")), "{exit:?}");
    let mut cramped = node.container("p", "cramped", &["true"]);
    cramped.resources.memory_limit_bytes = Some(8 << 10);
    let (exit, _) = node.run(&cramped).await;
    assert!(exit.exit_code != 0 && !exit.lost, "{exit:?}");
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn all_output_is_in_the_log_in_the_cri_format() {
    let node = Node::new("log");
    node.sandbox("p", false).await;
    let spec = node.container("p", "long", &["sh", "-c", "head -c 40000 /dev/zero | tr '\\0' x; echo; echo e >&2; printf end"]);
    node.run(&spec).await;
    let text = fs::read_to_string(&spec.log_path).unwrap();
    let mut shape = Vec::new();
    for line in text.lines() {
        let parts: Vec<&str> = line.splitn(4, ' ').collect();
        let [time, stream, tag, content] = parts[..] else { panic!("{line:.80}") };
        assert_eq!((time.len(), time.ends_with('Z')), (30, true), "{time}");
        time.parse::<jiff::Timestamp>().unwrap();
        shape.push((stream, tag, content.len()));
    }
    shape.retain(|(stream, _, _)| *stream == "stdout");
    assert_eq!(shape, [("stdout", "P", 16384), ("stdout", "P", 16384), ("stdout", "F", 7232), ("stdout", "P", 3)]);
    let spec = node.container("p", "much", &["seq", "1", "100000"]);
    let (exit, log) = node.run(&spec).await;
    assert_eq!(exit.exit_code, 0);
    let expected: String = (1..=100_000).map(|number| format!("{number}\n")).collect();
    assert!(log == expected, "{} of {} bytes", log.len(), expected.len());
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn signals_reach_the_first_process() {
    let node = Node::new("signal");
    node.sandbox("p", false).await;
    let spec = node.container("p", "trap", &["sh", "-c", "trap 'echo bye; exit 7' TERM; sleep 100000 & echo ready; wait"]);
    node.runtime.start_container(&spec).await.unwrap();
    wait_for_log(&spec.log_path, "ready").await;
    node.runtime.signal_container(&spec.id, libc::SIGTERM).await.unwrap();
    let exit = node.runtime.wait_container(&spec.id).await.unwrap();
    assert_eq!((exit.exit_code, exit.signal), (7, None));
    assert_eq!(node.log(&spec), "ready\nbye\n");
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
async fn all_end_when_the_machine_goes_down() {
    let node = Node::new("shutdown");
    node.sandbox("p", false).await;
    let deaf = node.container("p", "deaf", &["sleep", "100000"]);
    node.runtime.start_container(&deaf).await.unwrap();
    node.runtime.stop_sandboxes().await.unwrap();
    assert_eq!(node.runtime.wait_container(&deaf.id).await.unwrap().exit_code, 137);
    node.finish(&["p"]).await;
}

/// As Docker and systemd do it in a container.
#[host_test(Root, KernelFile("/sys/fs/cgroup/cgroup.controllers"))]
async fn programs_join_a_container_that_has_made_cgroups() {
    let node = Node::new("nested");
    node.sandbox("p", false).await;
    let script = "cd /sys/fs/cgroup && mkdir init && echo 1 > init/cgroup.procs && echo +memory > cgroup.subtree_control && echo ready; sleep 100000";
    let mut spec = node.container("p", "c", &["sh", "-c", script]);
    spec.security.privileged = true;
    node.runtime.start_container(&spec).await.unwrap();
    wait_for_log(&spec.log_path, "ready").await;
    let request = ExecSpec { args: vec!["true".into()], ..ExecSpec::default() };
    let process = node.runtime.exec(&spec.id, &request).await.unwrap();
    assert_eq!(process.exit.await.unwrap(), 0);
    node.finish(&["p"]).await;
}

/// Waits, by inotify of the whole log directory's files, until a text is in a log.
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
async fn what_cannot_be_started_says_why() {
    let node = Node::new("starterror");
    node.sandbox("p", false).await;
    let mut nobody = node.container("p", "user", &["true"]);
    nobody.user = "nobody".into();
    let mut layer = node.container("p", "layer", &["true"]);
    layer.layers = vec![PathBuf::from("/nonexistent/layer")];
    let rows = [
        (node.container("p", "absent", &["foo", "bar"]), "exec: \"foo\": executable file not found in $PATH"),
        (node.container("p", "stat", &["/no/foo"]), "exec: \"/no/foo\": stat /no/foo: no such file or directory"),
        (node.container("p", "mode", &["/etc/not-executable"]), "exec: \"/etc/not-executable\": permission denied"),
        (node.container("p", "dir", &["/etc"]), "exec: \"/etc\": permission denied"),
        (node.container("p", "none", &[]), "exec: no command: neither the Pod nor the image names a program"),
        // Where `$(NAME)` is not replaced any further, no kernel starts anything (`node::resolve::expand`).
        (node.container("p", "long", &["true", &"x".repeat(2 << 20)]), "exec \"/bin/true\": argument list too long"),
        (nobody, "unable to find user nobody: no matching entries in passwd file"),
        (layer, "find image layer /nonexistent/layer: No such file or directory (os error 2)"),
    ];
    for (spec, expected) in rows {
        let status = node.runtime.start_container(&spec).await.unwrap();
        let exit = exited(&status);
        assert_eq!(exit.start_error.as_deref(), Some(expected));
        assert_eq!((exit.exit_code, exit.started_at, exit.lost), (128, None, false));
        assert_eq!(&node.runtime.wait_container(&spec.id).await.unwrap(), exit);
    }
    assert!(matches!(node.runtime.start_container(&node.container("q", "x", &["true"])).await, Err(Error::NotFound(_))));
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn an_id_runs_once() {
    let node = Node::new("once");
    node.sandbox("p", false).await;
    let volume = node.root.join("volume");
    fs::create_dir(&volume).unwrap();
    let mut spec = node.container("p", "once", &["sh", "-c", "echo ran >> /volume/runs"]);
    spec.mounts = vec![Mount { source: volume.clone(), target: "/volume".into(), read_only: false, ..Mount::default() }];
    let runtime: Arc<dyn Runtime> = node.runtime.clone();
    let starts: Vec<_> = (0..4)
        .map(|_| {
            let (runtime, spec) = (runtime.clone(), spec.clone());
            tokio::spawn(async move { runtime.start_container(&spec).await.unwrap() })
        })
        .collect();
    for start in starts {
        start.await.unwrap();
    }
    let exit = runtime.wait_container(&spec.id).await.unwrap();
    let again = runtime.start_container(&spec).await.unwrap();
    assert_eq!(again.state, ContainerState::Exited(exit));
    assert_eq!(fs::read_to_string(volume.join("runs")).unwrap(), "ran\n");
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn nothing_of_one_container_is_in_the_root_of_the_next() {
    let node = Node::new("roots");
    let volume = node.root.join("volume");
    fs::create_dir(&volume).unwrap();
    let mut last = serde_json::Value::Null;
    // What a container does, whether its volume is its Pod's alone, and whether the next one may get the same overlay.
    let rows = [
        ("true", true, true),
        ("cat /etc/passwd > /dev/null; ls -R / > /dev/null 2>&1", true, true),
        ("touch /left", true, false),
        ("echo x >> /etc/passwd", true, false),
        ("chmod 700 /", true, false),
        ("mkdir /d && rmdir /d", true, false),
        ("touch /var/run/secrets/token/in-the-volume", true, true),
        ("touch /var/run/left", true, false),
        ("chmod 700 /var/run/secrets", true, false),
        ("mkdir /var/run/d && rmdir /var/run/d", true, false),
        (": > /etc/group; sleep 100000 & true", true, false),
        ("true", false, false),
        ("true", true, true),
    ];
    for (number, (script, of_pod, _)) in rows.iter().enumerate() {
        // Returns when the remains of the one before are cleared away.
        node.sandbox("p", true).await;
        let check = "[ -e /left ] || [ -e /d ] || [ -e /var/run/left ] || [ $(stat -c %a /)$(stat -c %a /var/run/secrets) != 755755 ] || \
                     [ $(wc -l < /etc/passwd) != 2 ] && exit 9";
        // Where the image has nothing, as a Pod's token is mounted.
        let mount = Mount { source: volume.clone(), target: "/var/run/secrets/token".into(), of_pod: *of_pod, ..Mount::default() };
        let script_checked = format!("{check}; {script}; exit 0");
        let container = node.container("p", &format!("c{number}"), &["sh", "-c", &script_checked]);
        let (exit, log) = node.run(&ContainerSpec { mounts: vec![mount], ..container }).await;
        assert_eq!(exit.exit_code, 0, "{script}: {log}");
        // One with files in it goes with its container.
        assert!(roots(&node) <= 1);
        let record = node.root.join(format!("runtime/live/sandboxes/p/containers/p-c{number}-0/container.json"));
        let record: serde_json::Value = serde_json::from_slice(&fs::read(record).unwrap()).unwrap();
        if number > 0 {
            assert_eq!(record["root"] == last, rows[number - 1].2, "after {:?}", rows[number - 1].0);
        }
        last = record["root"].clone();
        node.runtime.remove_sandbox("p").await.unwrap();
    }
    node.finish(&["p"]).await;
}

/// Root filesystems on disk.
fn roots(node: &Node) -> usize {
    fs::read_dir(node.root.join("runtime/roots")).unwrap().count()
}

#[host_test(Root)]
async fn earlier_runs_leave_no_root_and_in_the_end_nothing() {
    let node = Node::new("restarts");
    node.sandbox("p", true).await;
    let run = |attempt: u32| ContainerSpec { id: format!("p-c-{attempt}"), attempt, ..node.container("p", "c", &["true"]) };
    for attempt in 0..20 {
        assert_eq!(node.run(&run(attempt)).await.0.exit_code, 0);
        assert_eq!(roots(&node), 1, "after run {attempt}");
    }
    let list = node.runtime.list().await.unwrap();
    let known = &list[0].containers;
    assert!(known.len() < 20 && ["p-c-18", "p-c-19"].iter().all(|id| known.contains_key(*id)), "{:?}", known.keys());
    assert_eq!(node.intents().len(), known.len());
    // Another agent on the same root: what has ended needs none any more.
    let again = Node { root: node.root.clone(), runtime: LinuxRuntime::open(options(&node.root)).unwrap() };
    assert_eq!(roots(&again), 0);
    let exit = again.run(&run(20)).await.0;
    assert_eq!((exit.exit_code, roots(&again)), (0, 1));
    again.finish(&["p"]).await;
}

#[host_test(Root)]
async fn a_start_that_is_refused_leaves_no_root() {
    let node = Node::new("refused");
    node.sandbox("p", true).await;
    let spec = ContainerSpec { sees_processes_of: Some("nobody".into()), ..node.container("p", "c", &["true"]) };
    assert!(matches!(node.runtime.start_container(&spec).await, Err(Error::NotFound(_))));
    assert_eq!(roots(&node), 0);
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn directories_of_any_depth_go_with_their_container() {
    let node = Node::new("deep");
    node.sandbox("p", true).await;
    // Five hundred at a time: no path is long enough for all.
    let script = "d=$(printf 'd/%.0s' $(seq 500)); mkdir t; i=0; \
                  while [ $i -lt 5 ]; do mkdir -p n/$d && mv t n/${d}t && mv n t || exit 1; i=$((i+1)); done";
    let (exit, log) = node.shell("p", "deep", script).await;
    assert_eq!(exit.exit_code, 0, "{log}");
    // As in most shells. There are more levels than that: a removal that keeps a file open for each does not get through.
    let (usual, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, 1024, most).unwrap();
    node.runtime.remove_sandbox("p").await.unwrap();
    // Returns when the remains are cleared away.
    node.sandbox("p", true).await;
    setrlimit(Resource::RLIMIT_NOFILE, usual, most).unwrap();
    assert_eq!(fs::read_dir(node.root.join("runtime/roots")).unwrap().count(), 0);
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn no_root_of_a_pod_that_meets_others_is_used_again() {
    let node = Node::new("secluded");
    let volume = node.root.join("volume");
    fs::create_dir(&volume).unwrap();
    // Whether the second container's volume is its Pod's alone, and how many of the two roots are kept for others.
    for (round, (of_pod, kept)) in [(true, 2), (false, 0)].into_iter().enumerate() {
        node.sandbox("p", true).await;
        node.run(&node.container("p", &format!("alone{round}"), &["true"])).await;
        let mount = Mount { source: volume.clone(), target: "/v".into(), of_pod, ..Mount::default() };
        let container = node.container("p", &format!("other{round}"), &["true"]);
        node.run(&ContainerSpec { mounts: vec![mount], ..container }).await;
        node.runtime.remove_sandbox("p").await.unwrap();
        // Returns when the remains are cleared away.
        node.sandbox("p", true).await;
        assert_eq!(fs::read_dir(node.root.join("runtime/roots")).unwrap().count(), kept, "volume of the Pod alone: {of_pod}");
        node.runtime.remove_sandbox("p").await.unwrap();
    }
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn removal_ends_containers_and_those_who_wait_learn_it() {
    let node = Node::new("remove");
    node.sandbox("p", true).await;
    let spec = node.container("p", "sleeper", &["sleep", "100000"]);
    let status = node.runtime.start_container(&spec).await.unwrap();
    assert!(matches!(status.state, ContainerState::Running { .. }));
    let waiting = tokio::spawn({
        let (runtime, id) = (node.runtime.clone(), spec.id.clone());
        async move { runtime.wait_container(&id).await.unwrap() }
    });
    tokio::task::yield_now().await;
    node.runtime.remove_sandbox("p").await.unwrap();
    assert_eq!(waiting.await.unwrap().signal, Some(9));
    node.finish(&["p"]).await;
}

/// A namespace's first process does not end while one from outside is not reaped, just as when one waits for a dead server of files. There
/// is one thread for work that blocks: another container would have none, if the removal kept it.
#[host_test(Root)]
fn a_container_that_cannot_be_killed_keeps_no_thread() {
    let threads = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).enable_all().build().unwrap();
    threads.block_on(async {
        let node = Node::new("stuck");
        node.sandbox("stuck", false).await;
        let spec = node.container("stuck", "sleeper", &["sleep", "100000"]);
        node.runtime.start_container(&spec).await.unwrap();
        let directory = Directories::new(node.root.join("runtime")).container(&spec.sandbox, &spec.id).unwrap();
        let running: records::Running = records::read(&directory.join(records::RUNNING)).unwrap().unwrap();
        let namespace = fs::File::open(format!("/proc/{}/ns/pid", running.init.pid)).unwrap();
        let visit = move || {
            nix::sched::setns(namespace, nix::sched::CloneFlags::CLONE_NEWPID).unwrap();
            std::process::Command::new("true").spawn()
        };
        let mut visitor = std::thread::spawn(visit).join().unwrap().unwrap();
        let runtime = node.runtime.clone();
        let removal = tokio::spawn(async move { runtime.remove_sandbox("stuck").await });
        tokio::task::yield_now().await;
        node.sandbox("other", false).await;
        assert_eq!(node.shell("other", "c", "echo alive").await.1, "alive\n");
        let gave_up = removal.is_finished();
        visitor.wait().unwrap();
        assert!(!gave_up);
        removal.await.unwrap().unwrap();
        node.finish(&["stuck", "other"]).await;
    });
}

#[host_test(Root)]
async fn what_a_sandbox_uses_is_counted() {
    let node = Node::new("usage");
    assert_eq!(node.runtime.usage("p").await.unwrap(), None);
    node.sandbox("p", false).await;
    let volume = node.root.join("volume");
    fs::create_dir_all(&volume).unwrap();
    let pipe = volume.join("ready");
    nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::from_bits_truncate(0o600)).unwrap();
    let script = "head -c 20m /dev/zero > /dev/shm/x; sleep 100000 & sleep 100000 & echo ready > /v/ready; wait";
    let mut spec = node.container("p", "c", &["sh", "-c", script]);
    spec.mounts = vec![Mount { source: volume, target: "/v".into(), ..Mount::default() }];
    node.runtime.start_container(&spec).await.unwrap();
    let ready = tokio::task::spawn_blocking(move || fs::read_to_string(pipe)).await.unwrap().unwrap();
    assert_eq!(ready, "ready\n");
    let usage = node.runtime.usage("p").await.unwrap().unwrap();
    assert!(usage.processes >= 3, "{usage:?}");
    assert!((20 << 20..60 << 20).contains(&usage.containers["c"]) && usage.memory_bytes >= usage.containers["c"], "{usage:?}");
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn a_process_may_have_any_name() {
    let node = Node::new("name");
    node.sandbox("p", false).await;
    // The kernel cuts it off after 15 bytes, in the middle of a letter.
    let script = node.root.join("script");
    std::fs::write(&script, "#!/bin/sh\nwhile :; do sleep 1; done\n").unwrap();
    std::fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let mut spec = node.container("p", "c", &["/обработка"]);
    spec.mounts = vec![piecework_runtime::Mount { source: script, target: "/обработка".into(), ..Default::default() }];
    node.runtime.start_container(&spec).await.unwrap();
    node.runtime.signal_container(&spec.id, libc::SIGKILL).await.unwrap();
    let exit = node.runtime.wait_container(&spec.id).await.unwrap();
    assert_eq!((exit.exit_code, exit.lost), (137, false), "{exit:?}");
    node.finish(&["p"]).await;
}
