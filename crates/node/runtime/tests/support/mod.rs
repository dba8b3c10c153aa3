//! Test fixtures: a busybox image, an isolated runtime root and a leak check.

use std::{
    fs,
    os::{fd::AsFd, unix::fs::symlink},
    path::{Path, PathBuf},
    process::Command,
    sync::{Arc, OnceLock},
};

use piecework_runtime::{
    ContainerSpec, ContainerState, ContainerStatus, Exit, Runtime, SandboxSpec,
    host::process::{pidfd_open, wait_exit_blocking},
    linux::{LinuxOptions, LinuxRuntime, cni::CniPaths},
    state::{checksum, records::StartIntent},
};

/// Where /tmp is a tmpfs, its mount options disable device nodes and file capabilities.
pub const BASE: &str = "/var/tmp/runtime";

/// Returns an image layer, built once from Debian's `busybox-static`.
pub fn busybox() -> PathBuf {
    static LAYER: OnceLock<PathBuf> = OnceLock::new();
    LAYER
        .get_or_init(|| {
            assert!(Path::new("/bin/busybox").exists(), "no busybox: run scripts/setup test");
            let final_path = PathBuf::from(format!("{BASE}/busybox"));
            if final_path.exists() {
                return final_path;
            }
            let layer = PathBuf::from(format!("{BASE}/busybox-{}", std::process::id()));
            for directory in ["bin", "etc", "tmp", "home/app"] {
                fs::create_dir_all(layer.join(directory)).unwrap();
            }
            fs::copy("/bin/busybox", layer.join("bin/busybox")).unwrap();
            let applets = Command::new("/bin/busybox").arg("--list").output().unwrap();
            for applet in String::from_utf8(applets.stdout)
                .unwrap()
                .lines()
                .filter(|applet| *applet != "busybox")
            {
                symlink("busybox", layer.join("bin").join(applet)).unwrap();
            }
            fs::write(
                layer.join("etc/passwd"),
                "root:x:0:0::/root:/bin/sh\napp:x:1000:1001::/home/app:/bin/sh\n",
            )
            .unwrap();
            fs::write(layer.join("etc/group"), "root:x:0:\napp:x:1001:\naudio:x:29:app\n").unwrap();
            fs::write(layer.join("etc/not-executable"), "text\n").unwrap();
            // Another test binary may have been faster.
            if fs::rename(&layer, &final_path).is_err() {
                fs::remove_dir_all(&layer).unwrap();
            }
            final_path
        })
        .clone()
}

/// A runtime with its own root directory.
pub struct TestNode {
    pub root: PathBuf,
    pub runtime: Arc<LinuxRuntime>,
}

/// Returns the options of a runtime that keeps its state under `root`.
pub fn options(root: &Path) -> LinuxOptions {
    LinuxOptions {
        root: root.join("runtime"),
        shim: env!("CARGO_BIN_EXE_runtime-shim").into(),
        shim_args: vec!["shim".into()],
        cni: None,
        lifetime: Default::default(),
        rlimits: Vec::new(),
    }
}

impl TestNode {
    /// Creates a node that uses the built-in Pod network.
    pub fn new(name: &str) -> Self {
        Self::with_network(name, None)
    }

    /// Creates a node that uses CNI plugins if `cni` is set.
    pub fn with_network(name: &str, cni: Option<CniPaths>) -> Self {
        let root = PathBuf::from(format!("{BASE}/{name}-{}", std::process::id()));
        fs::create_dir_all(root.join("logs")).unwrap();
        let runtime = LinuxRuntime::open(LinuxOptions { cni, ..options(&root) }).unwrap();
        TestNode { root, runtime }
    }

    /// Creates a sandbox with default options.
    pub async fn create_sandbox(&self, id: &str, own_network: bool) {
        self.runtime.create_sandbox(&sandbox(id, own_network)).await.unwrap();
    }

    /// Returns the spec of a busybox container that logs under this node's root.
    pub fn container(&self, sandbox: &str, name: &str, args: &[&str]) -> ContainerSpec {
        container(&self.root, sandbox, name, args)
    }

    /// Runs a container to completion and returns its exit and log text.
    pub async fn run(&self, spec: &ContainerSpec) -> (Exit, String) {
        self.runtime.start_container(spec).await.unwrap();
        let exit = self.runtime.wait_container(&spec.id).await.unwrap();
        (exit, self.read_log(spec))
    }

    /// Runs a shell script to completion.
    pub async fn run_script(&self, sandbox: &str, name: &str, script: &str) -> (Exit, String) {
        self.run(&self.container(sandbox, name, &["sh", "-c", script])).await
    }

    /// Reads a container's log, without the timestamp, stream and tag of each line.
    pub fn read_log(&self, spec: &ContainerSpec) -> String {
        let text = fs::read_to_string(&spec.log_path).unwrap_or_default();
        text.lines().map(|line| format!("{}\n", line.splitn(4, ' ').nth(3).unwrap_or(""))).collect()
    }

    /// Returns the container ID and JSON of each durable intent, sorted.
    pub fn read_intents(&self) -> Vec<(String, String)> {
        let contents = fs::read_dir(self.root.join("runtime/intents"))
            .unwrap()
            .map(|file| fs::read(file.unwrap().path()).unwrap());
        let texts = contents.filter_map(|content| {
            Some(String::from_utf8(checksum::verify(&content)?.to_vec()).unwrap())
        });
        let mut intents = Vec::from_iter(
            texts.map(|text| (serde_json::from_str::<StartIntent>(&text).unwrap().spec.id, text)),
        );
        intents.sort();
        intents
    }

    /// Removes the sandboxes and asserts that no host resources leaked.
    pub async fn finish(self, sandboxes: &[&str]) {
        for id in sandboxes {
            self.runtime.remove_sandbox(id).await.unwrap();
            self.runtime.remove_sandbox(id).await.unwrap();
        }
        assert_eq!(self.runtime.list().await.unwrap(), []);
        self.runtime.close_empty().await.unwrap();
        // A task of this executor may still have to release the last shim.
        let root = self.root.clone();
        let leftovers = tokio::task::spawn_blocking(move || list_leftovers(&root)).await.unwrap();
        fs::remove_dir_all(&self.root).unwrap();
        assert_eq!(leftovers, Vec::<String>::new());
    }
}

/// Cleans up even if the test fails.
impl Drop for TestNode {
    fn drop(&mut self) {
        if !self.root.exists() {
            return;
        }
        let runtime = self.runtime.clone();
        let root = self.root.clone();
        let cleanup = std::thread::spawn(move || {
            tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(
                async {
                    for sandbox in runtime.list().await.unwrap() {
                        runtime.remove_sandbox(&sandbox.id).await.unwrap();
                    }
                    runtime.close_empty().await.unwrap();
                },
            );
            fs::remove_dir_all(root).unwrap();
        });
        if cleanup.join().is_err() {
            eprintln!("{} was not cleaned up", self.root.display());
        }
    }
}

/// Lists a root's leaked mounts, cgroups, interfaces and processes. Ignores the spawners and idle
/// shims of runtimes that are still open in this process.
pub fn list_leftovers(root: &Path) -> Vec<String> {
    let directories = piecework_runtime::state::directories::Directories::new(root.join("runtime"));
    let parent = |process: &str| {
        let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
        stat.rsplit(") ").next()?.split(' ').nth(1).map(str::to_owned)
    };
    let belongs_to_open_runtime = |leftover: &String| {
        let process = leftover
            .strip_prefix("process ")
            .and_then(|rest| rest.split(' ').next())
            .unwrap_or_default();
        std::iter::successors(parent(process), |process| parent(process))
            .take(2)
            .any(|ancestor| ancestor == std::process::id().to_string())
    };
    // Released shims exit asynchronously, so wait for them.
    let is_exiting = |leftover: &String| {
        let process =
            leftover.strip_prefix("process ").and_then(|rest| rest.split(' ').next()?.parse().ok());
        process.is_some_and(|process| match pidfd_open(process) {
            Ok(handle) => wait_exit_blocking(handle.as_fd(), 5_000).unwrap(),
            Err(error) => error.raw_os_error() == Some(libc::ESRCH),
        })
    };
    piecework_runtime::state::leftovers::list(&directories)
        .into_iter()
        .filter(|leftover| !belongs_to_open_runtime(leftover) && !is_exiting(leftover))
        .collect()
}

/// Returns the spec of a sandbox in the `default` namespace.
pub fn sandbox(id: &str, own_network: bool) -> SandboxSpec {
    SandboxSpec {
        id: id.into(),
        namespace: "default".into(),
        name: id.into(),
        hostname: format!("host-{id}"),
        own_network,
        ..SandboxSpec::default()
    }
}

/// Returns the spec of a busybox container's first attempt.
pub fn container(root: &Path, sandbox: &str, name: &str, args: &[&str]) -> ContainerSpec {
    ContainerSpec {
        id: format!("{sandbox}-{name}-0"),
        sandbox: sandbox.into(),
        name: name.into(),
        attempt: 0,
        layers: vec![busybox()],
        image: "busybox".into(),
        image_id: "sha256:0".into(),
        args: args.iter().map(|arg| (*arg).to_owned()).collect(),
        log_path: root.join("logs").join(format!("{sandbox}-{name}.log")),
        ..ContainerSpec::default()
    }
}

/// Returns the container's exit, or panics if it has not exited.
pub fn expect_exit(status: &ContainerStatus) -> &Exit {
    match &status.state {
        ContainerState::Exited(exit) => exit,
        other => panic!("still {other:?}"),
    }
}
