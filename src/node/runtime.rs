//! Opens the container runtime and image store for the node agent.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, bail};
use piecework_agent::{
    Images,
    host_shutdown::{self, HostShutdown},
    limits::SHUTDOWN_OVERRUN,
};
use piecework_api::node_labels::{
    HOST_IMAGE_LABEL, HOST_PROCESSES_LABEL, ROOT_UID_LABEL, UNENFORCED_LIMITS_LABEL,
};
use piecework_client::clock::{Clock, SystemClock};
use piecework_images::{
    ImageStore,
    engine::{self, EngineUse},
    host::HostImage,
    registry::RegistryConfig,
};
use piecework_runtime::{
    Rlimit, Runtime,
    cri::CriRuntime,
    host::rootless,
    linux::{ExpectedWork, Lifetime, LinuxOptions, LinuxRuntime, cni::CniPaths, rootless_session},
};
use tokio::time::{Instant, timeout_at};

use crate::{cli::node::RuntimeChoice, data_dir};

/// The agent's `oom_score_adj`, the same as the kubelet's.
const AGENT_OOM_SCORE: i32 = -999;

/// The settings that only the embedded runtime has.
pub struct EmbeddedOptions {
    pub registries: RegistryConfig,
    pub engines: EngineUse,
    /// Lets Pods use the host's root filesystem as an image.
    pub host_image: bool,
    /// Lets Pods run host processes even if the agent is root.
    pub host_processes: bool,
    /// Replaces the built-in network.
    pub cni: Option<CniPaths>,
    pub rlimits: Vec<Rlimit>,
    pub lifetime: Lifetime,
}

/// A node's container runtime and image source.
pub struct NodeRuntime {
    pub runtime: Arc<dyn Runtime>,
    pub images: Images,
    embedded: Option<Arc<LinuxRuntime>>,
    cri: Option<Arc<CriRuntime>>,
    /// The mount point of the host image, if enabled.
    host_image: Option<PathBuf>,
    host_processes: bool,
}

impl NodeRuntime {
    /// Opens the selected runtime.
    ///
    /// # Errors
    ///
    /// Fails if an option requires the embedded runtime but CRI is selected, or if the runtime,
    /// image store or host image cannot be set up.
    pub async fn open(
        choice: &RuntimeChoice,
        state_dir: &Path,
        image_dir: &Path,
        options: EmbeddedOptions,
    ) -> anyhow::Result<Self> {
        let EmbeddedOptions {
            registries,
            engines,
            host_image,
            host_processes,
            cni,
            rlimits,
            lifetime,
        } = options;
        lower_oom_score();
        let state_dir = &data_dir::local::prepare_node_directory(state_dir)?;
        let root = state_dir.join("runtime");
        match choice {
            RuntimeChoice::Cri(_) if host_image => bail!(
                "--allow-host-image requires the embedded runtime and cannot be used with \
                 --runtime cri=..."
            ),
            RuntimeChoice::Cri(_) if host_processes => bail!(
                "--allow-host-processes requires the embedded runtime and cannot be used with \
                 --runtime cri=..."
            ),
            RuntimeChoice::Cri(_) if matches!(engines, EngineUse::Take(_)) => bail!(
                "--images-from requires the embedded runtime; \
                 with --runtime cri=..., load the images into that runtime"
            ),
            RuntimeChoice::Cri(_) if cni.is_some() => {
                bail!(
                    "--cni-conf-dir requires the embedded runtime; \
                     with --runtime cri=..., configure CNI in that runtime"
                )
            }
            RuntimeChoice::Cri(_) if registries != RegistryConfig::default() => {
                bail!(
                    "--hosts-dir, --insecure-registry and --registry-mirror do not apply to \
                     --runtime cri=...; configure that runtime"
                )
            }
            RuntimeChoice::Cri(_) if !rlimits.is_empty() => {
                bail!(
                    "--default-ulimit requires the embedded runtime; \
                     with --runtime cri=..., set the limits on that runtime's service"
                )
            }
            RuntimeChoice::Cri(socket) => {
                let runtime = CriRuntime::open(socket, &root).await?;
                Ok(NodeRuntime {
                    images: Images::Runtime(runtime.clone()),
                    runtime: runtime.clone(),
                    embedded: None,
                    cri: Some(runtime),
                    host_image: None,
                    host_processes,
                })
            }
            RuntimeChoice::Embedded => {
                // A rootless server runs Pods only for its user and those whom that user admits.
                let host_processes = host_processes
                    || (lifetime == Lifetime::Persistent && rootless_session::read_host_uid() != 0);
                if !matches!(lifetime, Lifetime::Temporary { work: ExpectedWork::HostCommands, .. })
                {
                    rootless_session::warn_about_network();
                }
                let shim = rootless_session::executable_path();
                let embedded = LinuxRuntime::open(LinuxOptions {
                    root,
                    shim,
                    shim_args: vec!["shim".into()],
                    cni,
                    rlimits,
                    lifetime,
                })
                .map_err(crate::doctor::suggest)?;
                let mut images = ImageStore::open(image_dir)?
                    .with_registries(registries)
                    .with_host_processes(host_processes);
                images.engines = engines;
                let mount_point = data_dir::host_image_path(state_dir);
                // Remove a mount left by an earlier process, since the host image may no longer be
                // allowed.
                HostImage::unmount(&mount_point)
                    .with_context(|| format!("failed to unmount {}", mount_point.display()))?;
                if host_image {
                    // Hide the parent too: for `piecework run`, `state_dir` is inside a data
                    // directory that a server may also use.
                    let base = std::fs::canonicalize(image_dir.parent().unwrap_or(image_dir))?;
                    let private = [
                        std::fs::canonicalize(state_dir)?,
                        std::fs::canonicalize(image_dir)?,
                        data_dir::local::prepare(&base)?,
                        base,
                    ];
                    let mount = match rootless::is_active() {
                        true => HostImage::mount_rootless,
                        false => HostImage::mount,
                    };
                    images = images
                        .with_host(mount(&mount_point, &private.each_ref().map(PathBuf::as_path))?);
                }
                let host_image = host_image.then_some(mount_point);
                Ok(NodeRuntime {
                    runtime: embedded.clone(),
                    images: images.into(),
                    embedded: Some(embedded),
                    cri: None,
                    host_image,
                    host_processes,
                })
            }
        }
    }

    /// Returns the Node labels from which `submit` learns whether `--host` and `--here` can work.
    pub fn build_labels(&self) -> BTreeMap<String, String> {
        let mut labels = build_node_labels(self.host_image.is_some(), self.host_processes);
        let limits = self.embedded.as_ref().map(|runtime| runtime.list_unenforced_limits());
        labels.insert(UNENFORCED_LIMITS_LABEL.into(), limits.unwrap_or_default().join("."));
        let engine = match &self.images {
            Images::Store(ImageStore { engines: EngineUse::Take(engine), .. }) => {
                engine.to_string()
            }
            // An empty value replaces that of an earlier start.
            _ => String::new(),
        };
        labels.insert(engine::NODE_LABEL.into(), engine);
        labels
    }

    /// Completes a host shutdown, if one has begun, after the agent has stopped. `node_data` is the
    /// agent's data directory.
    ///
    /// # Errors
    ///
    /// Fails if the remaining containers cannot be stopped before the deadline.
    pub async fn finish_shutdown(
        &self,
        shutdown: &HostShutdown,
        node_data: &Path,
    ) -> anyhow::Result<()> {
        let Some(deadline) = shutdown.deadline() else { return Ok(()) };
        let stop = async {
            host_shutdown::stop_remaining(
                &*self.runtime,
                &self.images,
                node_data,
                deadline,
                SystemClock.now(),
            )
            .await?;
            if let Some(embedded) = &self.embedded {
                embedded.stop_sandboxes().await?;
            }
            if let Some(cri) = &self.cri {
                cri.stop_sandboxes().await?;
            }
            anyhow::Ok(())
        };
        let stopped = timeout_at(deadline.max(Instant::now()) + SHUTDOWN_OVERRUN, stop).await;
        stopped
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .context("failed to stop the remaining containers for the host shutdown")
    }

    /// Releases the runtime after the agent has exited. Containers keep running.
    pub async fn close(self) -> anyhow::Result<()> {
        if let Some(embedded) = self.embedded {
            embedded.close_empty().await?;
        }
        if let Some(cri) = self.cri {
            cri.close_empty().await?;
        }
        if let Some(mount_point) = self.host_image {
            HostImage::unmount(&mount_point)
                .with_context(|| format!("failed to unmount {}", mount_point.display()))?;
        }
        Ok(())
    }
}

/// Like [`NodeRuntime::build_labels`], without opening a runtime.
pub fn build_node_labels(host_image: bool, host_processes: bool) -> BTreeMap<String, String> {
    BTreeMap::from([
        (HOST_IMAGE_LABEL.to_owned(), host_image.to_string()),
        (HOST_PROCESSES_LABEL.to_owned(), host_processes.to_string()),
        (ROOT_UID_LABEL.to_owned(), rootless_session::read_host_uid().to_string()),
    ])
}

/// Checks that the agent can run containers, unless it was asked to run `host_processes`.
///
/// # Errors
///
/// Fails with the missing privilege or kernel feature.
pub fn check_privileges(host_processes: bool, lifetime: Lifetime) -> anyhow::Result<()> {
    match crate::doctor::refusal::check_containers() {
        Err(error) if !host_processes => return Err(error.into()),
        Err(error) if lifetime == Lifetime::Persistent => tracing::warn!("{error}"),
        _ => {}
    }
    Ok(())
}

/// Protects the agent from the OOM killer, which would otherwise kill it before any Guaranteed Pod
/// (score -997). Keeps a score set by the operator, and has no effect without `CAP_SYS_RESOURCE`.
fn lower_oom_score() {
    const SCORE: &str = "/proc/self/oom_score_adj";
    if std::fs::read_to_string(SCORE).is_ok_and(|score| score.trim() == "0") {
        let _ = std::fs::write(SCORE, AGENT_OOM_SCORE.to_string());
    }
}
