//! What runs containers on this machine, and where their images come from.
//!
//! In: the choice of a runtime, directories. Out: handles for the node agent. Never: two runtimes for one agent.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, bail};
use piecework_client::clock::{Clock, SystemClock};
use piecework_images::{ImageStore, host::HostImage, registry::RegistryConfig};
use piecework_node::{
    Images,
    host_shutdown::{self, HostShutdown},
    limits::SHUTDOWN_OVERRUN,
};
use piecework_runtime::{
    Rlimit, Runtime,
    cri::CriRuntime,
    linux::{LinuxOptions, LinuxRuntime, cni::Places},
    rootless,
};
use tokio::time::{Instant, timeout_at};

use crate::{cli::node::RuntimeChoice, data_dir};

/// How long systemd may take to say whether the machine goes down.
const SYSTEMD_ANSWER: Duration = Duration::from_secs(5);
/// `oom_score_adj` of a process that runs containers, as the kubelet's.
const AGENT_OOM_SCORE: i32 = -999;

pub struct Containers {
    pub runtime: Arc<dyn Runtime>,
    pub images: Images,
    own: Option<Arc<LinuxRuntime>>,
    other: Option<Arc<CriRuntime>>,
    /// Where the image of this machine is mounted, if it is.
    host_image: Option<PathBuf>,
}

impl Containers {
    /// `state`: the data directory; `store`: where this program's own images are; `host_image`: Pods may have the image of this machine's
    /// root filesystem; `cni`: whose plugins make the Pods' network, if not the runtime itself.
    pub async fn open(
        choice: &RuntimeChoice,
        state: &Path,
        store: &Path,
        registries: RegistryConfig,
        host_image: bool,
        cni: Option<Places>,
        rlimits: Vec<Rlimit>,
    ) -> anyhow::Result<Self> {
        outlive_containers();
        let root = state.join("runtime");
        match choice {
            RuntimeChoice::Cri(_) if host_image => bail!("--allow-host-image needs piecework's own runtime, not --runtime cri=..."),
            RuntimeChoice::Cri(_) if cni.is_some() => {
                bail!("--cni-conf-dir needs piecework's own runtime: the one behind --runtime cri=... has a CNI configuration of its own")
            }
            RuntimeChoice::Cri(_) if registries != RegistryConfig::default() => {
                bail!("--hosts-dir, --insecure-registry and --registry-mirror do not apply to --runtime cri=...; configure that runtime")
            }
            RuntimeChoice::Cri(_) if !rlimits.is_empty() => {
                bail!("--default-ulimit needs piecework's own runtime: with --runtime cri=..., set the limits on that runtime's service")
            }
            RuntimeChoice::Cri(socket) => {
                let runtime = CriRuntime::open(socket, &root).await?;
                Ok(Containers {
                    images: Images::Runtime(runtime.clone()),
                    runtime: runtime.clone(),
                    own: None,
                    other: Some(runtime),
                    host_image: None,
                })
            }
            RuntimeChoice::Own => {
                let shim = rootless::program();
                let own = LinuxRuntime::open(LinuxOptions { root, shim, shim_args: vec!["shim".into()], cni, rlimits })?;
                let mut images = ImageStore::open(store)?.with_registries(registries);
                let mounted = data_dir::host_image(state);
                // What an earlier process was allowed counts no more.
                HostImage::unmount(&mounted).with_context(|| format!("unmount {}", mounted.display()))?;
                if host_image {
                    // For `piecework run`, the first is only a part of the data directory, which may be a server's as well.
                    let private = [
                        std::fs::canonicalize(state)?,
                        std::fs::canonicalize(store)?,
                        std::fs::canonicalize(store.parent().unwrap_or(store))?,
                    ];
                    images = images.with_host(HostImage::mount(&mounted, &private.each_ref().map(PathBuf::as_path))?);
                }
                let host_image = host_image.then_some(mounted);
                Ok(Containers { runtime: own.clone(), images: images.into(), own: Some(own), other: None, host_image })
            }
        }
    }

    /// Completes a host shutdown, if one has begun, after the agent has stopped. `node_data` is the
    /// agent's data directory.
    pub async fn finish_shutdown(&self, shutdown: &HostShutdown, node_data: &Path) -> anyhow::Result<()> {
        let Some(deadline) = shutdown.deadline() else { return Ok(()) };
        let stop = async {
            host_shutdown::stop_remaining(&*self.runtime, &self.images, node_data, deadline, SystemClock.now()).await?;
            if let Some(own) = &self.own {
                own.stop_sandboxes().await?;
            }
            if let Some(other) = &self.other {
                other.stop_sandboxes().await?;
            }
            anyhow::Ok(())
        };
        let stopped = timeout_at(deadline.max(Instant::now()) + SHUTDOWN_OVERRUN, stop).await;
        stopped.unwrap_or_else(|elapsed| Err(elapsed.into())).context("stop the remaining containers for the host shutdown")
    }

    /// Call it when the agent has ended. Containers go on running.
    pub async fn close(self) -> anyhow::Result<()> {
        if let Some(own) = self.own {
            own.close_empty().await?;
        }
        if let Some(other) = self.other {
            other.close_empty().await?;
        }
        if let Some(mounted) = self.host_image {
            HostImage::unmount(&mounted).with_context(|| format!("unmount {}", mounted.display()))?;
        }
        Ok(())
    }
}

/// Guaranteed Pods have a score of -997: a machine without memory would kill who can evict them before any of them. What somebody has
/// chosen stays, and without `CAP_SYS_RESOURCE` nothing changes.
fn outlive_containers() {
    const SCORE: &str = "/proc/self/oom_score_adj";
    if std::fs::read_to_string(SCORE).is_ok_and(|score| score.trim() == "0") {
        let _ = std::fs::write(SCORE, AGENT_OOM_SCORE.to_string());
    }
}

/// Whether systemd is about to end everything. One that does not answer is not.
pub async fn host_is_shutting_down() -> bool {
    let mut question = tokio::process::Command::new("systemctl");
    question.arg("is-system-running").kill_on_drop(true);
    let answer = tokio::time::timeout(SYSTEMD_ANSWER, question.output()).await;
    matches!(answer, Ok(Ok(answer)) if answer.stdout.trim_ascii() == b"stopping")
}
