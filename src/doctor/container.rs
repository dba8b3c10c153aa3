//! Runs `piecework --version` in a container, which needs neither a registry nor a shell.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, bail, ensure};
use piecework_runtime::{
    ContainerSpec, Mount, Resources, Runtime, SandboxSpec,
    linux::{LinuxOptions, LinuxRuntime, probe},
    shim,
};

const NAME: &str = "doctor";
const PROGRAM: &str = "/piecework";
/// What a dynamically linked binary may need from the host.
const LIBRARY_PATHS: [&str; 5] = ["/lib", "/lib64", "/usr", "/nix", "/etc/ld.so.cache"];
const MEMORY_LIMIT_BYTES: i64 = 256 << 20;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the container with its own network, in a new runtime whose files are in `directory`.
pub async fn run(directory: &Path) -> anyhow::Result<()> {
    let spec = prepare_container(directory)?;
    let runtime = LinuxRuntime::open(LinuxOptions {
        root: directory.join("runtime"),
        // Shims clone their binary's mount, and that of /proc/self/exe is in the old namespace.
        shim: std::env::current_exe()?,
        shim_args: vec![shim::COMMAND.into()],
        cni: None,
        lifetime: Default::default(),
        rlimits: Vec::new(),
    })?;
    let sandbox = SandboxSpec {
        id: NAME.into(),
        hostname: NAME.into(),
        own_network: true,
        ..Default::default()
    };
    let exit = tokio::time::timeout(TIMEOUT, async {
        runtime.create_sandbox(&sandbox).await?;
        runtime.start_container(&spec).await?;
        runtime.wait_container(&spec.id).await
    })
    .await;
    let log = fs::read_to_string(&spec.log_path).unwrap_or_default();
    let removed = piecework_agent::drain(runtime.as_ref()).await.and(runtime.close_empty().await);
    let exit = exit.with_context(|| format!("it did not exit within {TIMEOUT:?}"))??;
    if let Some(error) = exit.start_error {
        // The error may refer to this log, which is about to be deleted.
        let log = fs::read_to_string(directory.join("runtime/spawner.log")).unwrap_or_default();
        bail!("{}", log.lines().last().unwrap_or(&error));
    }
    ensure!(
        exit.exit_code == 0 && log.contains(env!("CARGO_PKG_VERSION")),
        "it exited with code {} and the log {log:?}",
        exit.exit_code
    );
    removed.context("failed to remove it")
}

fn prepare_container(directory: &Path) -> std::io::Result<ContainerSpec> {
    let layer = directory.join("layer");
    fs::create_dir(&layer)?;
    let bind = |(source, target): (PathBuf, &str)| Mount {
        source,
        target: target.into(),
        read_only: true,
        ..Default::default()
    };
    let libraries =
        LIBRARY_PATHS.into_iter().filter_map(|path| Some((fs::canonicalize(path).ok()?, path)));
    let memory_limit_bytes = probe::inspect_cgroups()
        .is_some_and(|cgroups| !cgroups.missing_controllers.contains(&"memory"))
        .then_some(MEMORY_LIMIT_BYTES);
    Ok(ContainerSpec {
        id: format!("{NAME}-0"),
        sandbox: NAME.into(),
        name: NAME.into(),
        layers: vec![layer],
        args: vec![PROGRAM.into(), "--version".into()],
        working_dir: "/".into(),
        mounts: libraries.chain([(std::env::current_exe()?, PROGRAM)]).map(bind).collect(),
        resources: Resources { memory_limit_bytes, ..Default::default() },
        log_path: directory.join("container.log"),
        ..Default::default()
    })
}
