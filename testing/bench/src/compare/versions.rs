//! Identifies the binaries and the other tools that a comparison runs.

use std::path::Path;

use anyhow::Context;
use piecework_fixture::repository;
use tokio::process::Command;

use super::{containers::find_hyperqueue_python, testbed::read_stdout};

/// A program that `scripts/setup bench` installs.
#[derive(Debug, Clone, Copy)]
pub(super) enum Tool {
    Parallel,
    Xargs,
    HyperQueue,
    Kubernetes,
    Etcd,
    Rsync,
    Time,
    Podman,
    Containerd,
    Registry,
    Skopeo,
    TaskSpooler,
}

impl Tool {
    /// Returns the tool's name and version. Fails if it is not installed.
    pub async fn read_version(self) -> anyhow::Result<String> {
        let mut command = Command::new(match self {
            Self::HyperQueue => find_hyperqueue_python(),
            Self::Kubernetes => repository().join("target/kubernetes/bin/kube-apiserver"),
            Self::Parallel => "parallel".into(),
            Self::Xargs => "xargs".into(),
            Self::Etcd => "etcd".into(),
            Self::Rsync => "rsync".into(),
            Self::Time => "time".into(),
            Self::Podman => "podman".into(),
            Self::Containerd => "containerd".into(),
            Self::Registry => "docker-registry".into(),
            Self::Skopeo => "skopeo".into(),
            Self::TaskSpooler => "tsp".into(),
        });
        match self {
            Self::HyperQueue => command.args([
                "-c",
                "import importlib.metadata as m; print('HyperQueue', m.version('hyperqueue'))",
            ]),
            Self::TaskSpooler => command.arg("-V"),
            _ => command.arg("--version"),
        };
        let version = read_first_line(&mut command).await;
        version.with_context(|| format!("it needs {self:?} (run scripts/setup bench)"))
    }
}

/// Returns the SHA-256 digest of a file, in hexadecimal.
pub(super) async fn hash_file(path: &Path) -> anyhow::Result<String> {
    let line = read_first_line(Command::new("sha256sum").arg(path)).await?;
    Ok(line.split(' ').next().unwrap_or_default().to_owned())
}

/// Returns the commit of the source checkout, with `-dirty` if it has changes.
pub(super) async fn describe_checkout() -> Option<String> {
    let mut command = Command::new("git");
    command.current_dir(repository()).args(["describe", "--always", "--dirty"]);
    read_first_line(&mut command).await.ok()
}

async fn read_first_line(command: &mut Command) -> anyhow::Result<String> {
    Ok(read_stdout(command).await?.lines().next().unwrap_or_default().to_owned())
}
