//! Many Pods come and go, many containers outlive their agent: nothing is left behind, nothing is lost.
//!
//! In: how many (`RUNTIME_TEST_PODS`, `RUNTIME_TEST_CONTAINERS`; few by default). Out: the machine as it was before.
//! Never: relies on time: everything waited for is an event.
#![allow(clippy::unwrap_used)]

mod support;

use std::{
    fs,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
};

use piecework_harness::host_test;
use piecework_runtime::{
    ContainerSpec, ContainerState, Mount, Runtime, SandboxSpec,
    linux::{
        LinuxRuntime,
        state::{directories::Directories, records},
    },
};
use support::{Node, container, options, sandbox, traces};

const STAND_IN: &str = "RUNTIME_TEST_LEAKS_ROOT";
/// Pods at a time.
const CONCURRENCY: usize = 8;

fn number(name: &str, default: usize) -> usize {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

fn descriptors() -> usize {
    fs::read_dir("/proc/self/fd").unwrap().count()
}

#[host_test(Root)]
#[tokio::main]
async fn pods_that_come_and_go_leave_nothing() {
    let node = Arc::new(Node::new("leaks"));
    // What is made once: the spawner, the bridge, the runtime's own descriptors.
    node.sandbox("first", true).await;
    node.run(&node.container("first", "c", &["true"])).await;
    node.runtime.remove_sandbox("first").await.unwrap();
    node.runtime.close_empty().await.unwrap();
    let open = descriptors();
    let pods = number("RUNTIME_TEST_PODS", 40);
    let permits = Arc::new(tokio::sync::Semaphore::new(CONCURRENCY));
    let mut tasks = Vec::new();
    for pod in 0..pods {
        let (node, permits) = (node.clone(), permits.clone());
        tasks.push(tokio::spawn(async move {
            let _permit = permits.acquire().await.unwrap();
            let id = format!("p{pod}");
            node.runtime.create_sandbox(&SandboxSpec { share_memory: pod % 2 == 0, ..sandbox(&id, true) }).await.unwrap();
            let mut spec = node.container(&id, "c", &["sh", "-c", "echo $0 > /file; sleep 100000 & exit $0", &(pod % 200).to_string()]);
            spec.termination_message_path = Some("/dev/termination-log".into());
            let (exit, _) = node.run(&spec).await;
            assert_eq!((exit.exit_code, exit.lost), ((pod % 200) as i32, false), "{exit:?}");
            node.runtime.remove_sandbox(&id).await.unwrap();
        }));
    }
    for task in tasks {
        task.await.unwrap();
    }
    assert_eq!(node.runtime.list().await.unwrap(), []);
    node.runtime.close_empty().await.unwrap();
    assert_eq!(traces(&node.root), Vec::<String>::new());
    let left: Vec<_> =
        ["live", "intents", "roots"].iter().flat_map(|name| fs::read_dir(node.root.join("runtime").join(name)).unwrap()).collect();
    assert!(left.is_empty(), "{left:?}");
    assert!(descriptors() <= open, "{} descriptors, {open} before", descriptors());
}

/// Says that it runs, waits for a line in its pipe, and ends with that number.
fn waiting(root: &Path, index: usize) -> ContainerSpec {
    let script = format!("echo run >> /v/runs-{index}; echo begun; read code < /v/pipe-{index}; echo ending; exit $code");
    let mut spec = container(root, &pod(index), &format!("c{index}"), &["sh", "-c", &script]);
    spec.mounts = vec![Mount { source: root.join("volume"), target: "/v".into(), ..Mount::default() }];
    spec
}

/// Four containers in each Pod.
fn pod(index: usize) -> String {
    format!("p{}", index / 4)
}

fn main() {
    match std::env::var_os(STAND_IN) {
        Some(root) => run_agent(root.into()),
        // Concurrent tests would change the descriptor count of this process.
        None => piecework_harness::run_serially(),
    }
}

/// The child process that the tests kill: starts containers, then waits forever.
#[tokio::main]
async fn run_agent(root: PathBuf) {
    let runtime = LinuxRuntime::open(options(&root)).unwrap();
    let mut tasks = Vec::new();
    for index in 0..number("RUNTIME_TEST_CONTAINERS", 20) {
        if index % 4 == 0 {
            runtime.create_sandbox(&sandbox(&pod(index), true)).await.unwrap();
        }
        let (runtime, root) = (runtime.clone(), root.clone());
        tasks.push(tokio::spawn(async move { runtime.start_container(&waiting(&root, index)).await.unwrap() }));
    }
    for task in tasks {
        assert!(matches!(task.await.unwrap().state, ContainerState::Running { .. }));
    }
    println!("\nSTARTED");
    std::future::pending::<()>().await;
}

#[host_test(Root)]
#[tokio::main]
async fn containers_outlive_an_agent_that_is_killed() {
    let count = number("RUNTIME_TEST_CONTAINERS", 20);
    let root = PathBuf::from(format!("/tmp/runtime/outlive-{}", std::process::id()));
    fs::create_dir_all(root.join("logs")).unwrap();
    fs::create_dir_all(root.join("volume")).unwrap();
    support::busybox();
    for index in 0..count {
        let pipe = root.join(format!("volume/pipe-{index}"));
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::from_bits_truncate(0o600)).unwrap();
    }
    let mut agent = Command::new(std::env::current_exe().unwrap()).env(STAND_IN, &root).stdout(Stdio::piped()).spawn().unwrap();
    let started = BufReader::new(agent.stdout.take().unwrap()).lines().any(|line| line.unwrap() == "STARTED");
    agent.kill().unwrap();
    agent.wait().unwrap();
    assert!(started);
    // Half of them end while there is no agent.
    let end = |index: usize| fs::write(root.join(format!("volume/pipe-{index}")), format!("{}\n", index % 100)).unwrap();
    (0..count / 2).for_each(end);
    let node = Node { root: root.clone(), runtime: LinuxRuntime::open(options(&root)).unwrap() };
    for index in 0..count {
        let again = node.runtime.start_container(&waiting(&root, index)).await.unwrap();
        match again.state {
            ContainerState::Running { .. } => {}
            ContainerState::Exited(exit) => assert!(index < count / 2 && !exit.lost, "{index}: {exit:?}"),
        }
    }
    (count / 2..count).for_each(end);
    for index in 0..count {
        let spec = waiting(&root, index);
        let exit = node.runtime.wait_container(&spec.id).await.unwrap();
        assert_eq!((exit.exit_code, exit.lost), ((index % 100) as i32, false), "{index}: {exit:?}");
        assert_eq!(node.log(&spec), "begun\nending\n");
        assert_eq!(fs::read_to_string(root.join(format!("volume/runs-{index}"))).unwrap(), "run\n");
    }
    let pods: Vec<String> = (0..count).step_by(4).map(pod).collect();
    node.finish(&pods.iter().map(String::as_str).collect::<Vec<_>>()).await;
}

/// More than may await clearing are in line for the only thread before the one who clears.
#[host_test(Root)]
fn many_removals_at_once_leave_a_thread_for_clearing() {
    tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).enable_all().build().unwrap().block_on(async {
        let (node, ids) = (Node::new("crowd"), Vec::from_iter((0..260).map(|number| format!("p{number}"))));
        for id in &ids {
            node.sandbox(id, false).await;
        }
        let (free, busy) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || busy.recv());
        let (mut removals, (begins, mut begun)) = (tokio::task::JoinSet::new(), tokio::sync::mpsc::unbounded_channel());
        for id in ids.clone() {
            let (runtime, begins) = (node.runtime.clone(), begins.clone());
            removals.spawn(async move {
                begins.send(()).unwrap();
                runtime.remove_sandbox(&id).await.unwrap();
            });
        }
        for _ in &ids {
            begun.recv().await;
        }
        drop(free);
        removals.join_all().await;
        node.finish(&[]).await;
    });
}

#[host_test(Root)]
async fn a_creation_that_cannot_be_undone_keeps_no_address() {
    let node = Node::new("not-undone");
    // For the filesystem that sandboxes lie in.
    node.sandbox("other", false).await;
    // A record that cannot be read stops the removal where the lack of descriptors does.
    let obstacle = Directories::new(node.root.join("runtime")).container("p", "c").unwrap();
    fs::create_dir_all(obstacle.join(records::CONTAINER)).unwrap();
    let spec = SandboxSpec { sysctls: vec![("kernel.core_pattern".into(), "x".into())], ..sandbox("p", true) };
    let refused = node.runtime.create_sandbox(&spec).await.unwrap_err().to_string();
    assert!(refused.contains("belongs to the whole machine"), "{refused}");
    fs::remove_dir_all(obstacle).unwrap();
    // The bridge stays while an address is taken.
    node.finish(&["p", "other"]).await;
}
