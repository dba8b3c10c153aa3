//! Tests that Pod churn leaks nothing and that containers survive an agent crash.
//!
//! `RUNTIME_TEST_PODS` and `RUNTIME_TEST_CONTAINERS` raise the small default counts.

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
    linux::LinuxRuntime,
    state::{directories::Directories, records},
};

use crate::support::{self, TestNode, container, list_leftovers, options, sandbox};

pub const AGENT_ROOT_VAR: &str = "RUNTIME_TEST_LEAKS_ROOT";
/// Pods that run concurrently.
const CONCURRENCY: usize = 8;

fn read_env_count(name: &str, default: usize) -> usize {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

fn count_open_fds() -> usize {
    fs::read_dir("/proc/self/fd").unwrap().count()
}

#[host_test(Root)]
#[tokio::main]
async fn pod_churn_leaks_nothing() {
    let node = Arc::new(TestNode::new("leaks"));
    // Warm up, so that one-time resources such as the spawner and bridge are not counted.
    node.create_sandbox("first", true).await;
    node.run(&node.container("first", "c", &["true"])).await;
    node.runtime.remove_sandbox("first").await.unwrap();
    node.runtime.close_empty().await.unwrap();
    let initial_fds = count_open_fds();
    let pods = read_env_count("RUNTIME_TEST_PODS", 40);
    let permits = Arc::new(tokio::sync::Semaphore::new(CONCURRENCY));
    let mut tasks = Vec::new();
    for pod in 0..pods {
        let node = node.clone();
        let permits = permits.clone();
        tasks.push(tokio::spawn(async move {
            let _permit = permits.acquire().await.unwrap();
            let id = format!("p{pod}");
            node.runtime
                .create_sandbox(&SandboxSpec { share_memory: pod % 2 == 0, ..sandbox(&id, true) })
                .await
                .unwrap();
            let mut spec = node.container(
                &id,
                "c",
                &["sh", "-c", "echo $0 > /file; sleep 100000 & exit $0", &(pod % 200).to_string()],
            );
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
    assert_eq!(list_leftovers(&node.root), Vec::<String>::new());
    let leftovers: Vec<_> = ["live", "intents", "roots"]
        .iter()
        .flat_map(|name| fs::read_dir(node.root.join("runtime").join(name)).unwrap())
        .collect();
    assert!(leftovers.is_empty(), "{leftovers:?}");
    assert!(
        count_open_fds() <= initial_fds,
        "{} descriptors, {initial_fds} before",
        count_open_fds()
    );
}

/// Returns a container that records its start, then exits with the code that it reads from a FIFO.
fn blocking_container(root: &Path, index: usize) -> ContainerSpec {
    let script = format!(
        "echo run >> /v/runs-{index}; echo begun; read code < /v/pipe-{index}; echo ending; \
         exit $code"
    );
    let mut spec = container(root, &pod_id(index), &format!("c{index}"), &["sh", "-c", &script]);
    spec.mounts =
        vec![Mount { source: root.join("volume"), target: "/v".into(), ..Mount::default() }];
    spec
}

/// Returns the ID of a container's Pod. Each Pod has four containers.
fn pod_id(index: usize) -> String {
    format!("p{}", index / 4)
}

/// The child process that the tests kill: starts containers, then waits forever.
#[tokio::main]
pub async fn run_agent(root: PathBuf) {
    let runtime = LinuxRuntime::open(options(&root)).unwrap();
    let mut tasks = Vec::new();
    for index in 0..read_env_count("RUNTIME_TEST_CONTAINERS", 20) {
        if index % 4 == 0 {
            runtime.create_sandbox(&sandbox(&pod_id(index), true)).await.unwrap();
        }
        let runtime = runtime.clone();
        let root = root.clone();
        tasks.push(tokio::spawn(async move {
            runtime.start_container(&blocking_container(&root, index)).await.unwrap()
        }));
    }
    for task in tasks {
        assert!(matches!(task.await.unwrap().state, ContainerState::Running { .. }));
    }
    println!("\nSTARTED");
    std::future::pending::<()>().await;
}

#[host_test(Root)]
#[tokio::main]
async fn containers_outlive_a_killed_agent() {
    let count = read_env_count("RUNTIME_TEST_CONTAINERS", 20);
    let root = PathBuf::from(format!("{}/outlive-{}", support::BASE, std::process::id()));
    fs::create_dir_all(root.join("logs")).unwrap();
    fs::create_dir_all(root.join("volume")).unwrap();
    support::busybox();
    for index in 0..count {
        let pipe = root.join(format!("volume/pipe-{index}"));
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::from_bits_truncate(0o600)).unwrap();
    }
    let mut agent = Command::new(std::env::current_exe().unwrap())
        .env(AGENT_ROOT_VAR, &root)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let started =
        BufReader::new(agent.stdout.take().unwrap()).lines().any(|line| line.unwrap() == "STARTED");
    agent.kill().unwrap();
    agent.wait().unwrap();
    assert!(started);
    // Half of them exit while the agent is down.
    let finish = |index: usize| {
        fs::write(root.join(format!("volume/pipe-{index}")), format!("{}\n", index % 100)).unwrap()
    };
    (0..count / 2).for_each(finish);
    let node =
        TestNode { root: root.clone(), runtime: LinuxRuntime::open(options(&root)).unwrap() };
    for index in 0..count {
        let status = node.runtime.start_container(&blocking_container(&root, index)).await.unwrap();
        match status.state {
            ContainerState::Running { .. } => {}
            ContainerState::Exited(exit) => {
                assert!(index < count / 2 && !exit.lost, "{index}: {exit:?}")
            }
        }
    }
    (count / 2..count).for_each(finish);
    for index in 0..count {
        let spec = blocking_container(&root, index);
        let exit = node.runtime.wait_container(&spec.id).await.unwrap();
        assert_eq!((exit.exit_code, exit.lost), ((index % 100) as i32, false), "{index}: {exit:?}");
        assert_eq!(node.read_log(&spec), "begun\nending\n");
        assert_eq!(fs::read_to_string(root.join(format!("volume/runs-{index}"))).unwrap(), "run\n");
    }
    let pods: Vec<String> = (0..count).step_by(4).map(pod_id).collect();
    node.finish(&pods.iter().map(String::as_str).collect::<Vec<_>>()).await;
}

/// More removals than the trash queue holds are ahead of the cleanup worker on the only blocking
/// thread.
#[host_test(Root)]
fn concurrent_removals_do_not_starve_cleanup() {
    tokio::runtime::Builder::new_current_thread()
        .max_blocking_threads(1)
        .enable_all()
        .build()
        .unwrap()
        .block_on(async {
            let node = TestNode::new("burst");
            let ids = Vec::from_iter((0..260).map(|number| format!("p{number}")));
            for id in &ids {
                node.create_sandbox(id, false).await;
            }
            let (release, blocker) = std::sync::mpsc::channel::<()>();
            tokio::task::spawn_blocking(move || blocker.recv());
            let (mut removals, (started_sender, mut started_receiver)) =
                (tokio::task::JoinSet::new(), tokio::sync::mpsc::unbounded_channel());
            for id in ids.clone() {
                let runtime = node.runtime.clone();
                let started_sender = started_sender.clone();
                removals.spawn(async move {
                    started_sender.send(()).unwrap();
                    runtime.remove_sandbox(&id).await.unwrap();
                });
            }
            for _ in &ids {
                started_receiver.recv().await;
            }
            drop(release);
            removals.join_all().await;
            node.finish(&[]).await;
        });
}

#[host_test(Root)]
async fn failed_rollback_releases_the_address() {
    let node = TestNode::new("not-undone");
    // Mounts the state tmpfs.
    node.create_sandbox("other", false).await;
    // An unreadable record fails the rollback at the same point as fd exhaustion would.
    let obstacle = Directories::new(node.root.join("runtime")).container("p", "c").unwrap();
    fs::create_dir_all(obstacle.join(records::CONTAINER)).unwrap();
    let spec = SandboxSpec {
        sysctls: vec![("kernel.core_pattern".into(), "x".into())],
        ..sandbox("p", true)
    };
    let error = node.runtime.create_sandbox(&spec).await.unwrap_err().to_string();
    assert!(error.contains("is not namespaced"), "{error}");
    fs::remove_dir_all(obstacle).unwrap();
    // A leaked address would keep the bridge alive and fail this check.
    node.finish(&["p", "other"]).await;
}
