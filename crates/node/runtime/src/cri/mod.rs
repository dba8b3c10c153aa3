//! A [`Runtime`] that delegates to an external CRI (`runtime.v1`) runtime on a Unix socket, such as
//! containerd.
//!
//! Labels restrict it to the sandboxes and containers of one data directory. A container ID starts
//! at most once, because the CRI rejects a second container with the same name and attempt.
//!
//! Unlike with the built-in runtime, exits are detected within `RELIST_PERIOD` and the external
//! runtime owns the Pod network. See `docs/reference/compat.md`.

mod cdi;
mod cgroups;
mod client;
mod config;
pub mod images;
mod log_rotation;
mod pod_files;
mod proto;
mod readiness;
mod relist;
mod service_network;
mod stats;
mod stop_signal;
mod streams;

use std::{
    collections::BTreeMap,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use jiff::Timestamp;
use parking_lot::Mutex;
use piecework_streaming::StreamOptions;
use tokio::sync::watch;

use self::{client::Client, pod_files::PodFiles, relist::ContainerStates};
use crate::{
    ContainerSpec, ContainerState, ContainerStats, ContainerStatus, Duplex, Error, ExecSpec, Exit,
    Process, Runtime, SandboxSpec, SandboxStatus, SandboxUsage, clock,
    error::Context as _,
    forwarding::{AddressRange, Forwarding, PodNetwork},
    host::cgroup::{CgroupLayout, hierarchy, usage},
    linux::{network::Network, run_blocking, sandbox::dial},
    state::{directories::Directories, identity::RootIdentity, records::list_names},
};

/// The subdirectory of the root with the files of each Pod.
const PODS_DIRECTORY: &str = "cri";
/// Timeout of a graceful `StopContainer`. It is long because the node agent decides when to send
/// SIGKILL.
const STOP_TIMEOUT_SECONDS: i64 = 24 * 3600;
/// How long to poll an unresponsive runtime for the result of a start. Agent shutdown waits for
/// this.
const START_OUTCOME_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection to an external CRI runtime.
pub struct CriRuntime {
    client: Client,
    directories: Directories,
    layout: CgroupLayout,
    /// The secondary network through which Pods reach Services.
    network: Arc<Network>,
    /// Addresses on `network` by Pod UID. Sandbox annotations alone are not enough: the runtime may
    /// crash while creating or removing a sandbox.
    addresses: Mutex<BTreeMap<String, Ipv4Addr>>,
    /// The label value that identifies this data directory's sandboxes and containers.
    root: String,
    version: String,
    cdi_unsupported_reason: Option<String>,
    states: watch::Receiver<Option<Arc<ContainerStates>>>,
}

impl CriRuntime {
    /// Connects to the runtime at `socket`. Per-Pod files are stored under `root`, which is created
    /// if missing.
    ///
    /// # Errors
    ///
    /// Fails if the runtime is unreachable or not ready, or if `root`, the network or cgroups
    /// cannot be initialized.
    pub async fn open(socket: &Path, root: &Path) -> Result<Arc<Self>, Error> {
        let client = Client::new(socket);
        let version: proto::VersionResponse =
            client.call_runtime("Version", proto::Empty {}).await?;
        let status: proto::StatusResponse =
            client.call_runtime("Status", proto::StatusRequest { verbose: true }).await?;
        let cdi_unsupported_reason = cdi::unsupported_reason(&version, &status);
        if let Some(reason) = readiness::not_ready_reason(&status) {
            return Err(Error::Unsupported(format!(
                "the container runtime at {} {reason}",
                socket.display()
            )));
        }
        std::fs::create_dir_all(root).context(|| format!("create {}", root.display()))?;
        let path = std::fs::canonicalize(root).context(|| format!("open {}", root.display()))?;
        let identity = RootIdentity::establish(&path, &path.join(PODS_DIRECTORY), true)?;
        let directories = Directories::new(path);
        let root = format!("{:016x}", identity.cri_id);
        let states = relist::start(client.clone(), root.clone());
        let version = format!("{}://{}", version.runtime_name, version.runtime_version);
        let existing = list_sandboxes(&client, &root, None).await?;
        let addresses = service_network::collect_addresses(&existing);
        let used = addresses.values().copied().collect();
        let network_directories = directories.clone();
        let network = run_blocking(move || {
            let network = Network::new(network_directories, used)?;
            network.remove_leaked_veths([])?;
            Ok(network)
        });
        let network = Arc::new(network.await?);
        let addresses = Mutex::new(addresses);
        let runtime = CriRuntime {
            client,
            layout: hierarchy::detect()?,
            directories,
            network,
            addresses,
            root,
            version,
            cdi_unsupported_reason,
            states,
        };
        for uid in list_names(&runtime.pods_directory())?
            .iter()
            .filter(|uid| !existing.iter().any(|sandbox| pod_uid(sandbox) == *uid))
        {
            if let Err(error) = runtime.remove_host_resources(uid).await {
                tracing::warn!(uid, %error, "failed to clean up Pod leftovers from an earlier \
                     crash; will retry at the next start");
            }
        }
        Ok(Arc::new(runtime))
    }

    /// Stops every sandbox without removing it, so that systemd does not wait for their processes
    /// when the host shuts down.
    ///
    /// # Errors
    /// If the runtime is unreachable or fails to stop a sandbox.
    pub async fn stop_sandboxes(&self) -> Result<(), Error> {
        for sandbox in self.list_sandboxes(None).await? {
            ignore_not_found(
                self.client
                    .call_runtime::<_, proto::Empty>(
                        "StopPodSandbox",
                        proto::PodSandboxId { pod_sandbox_id: sandbox.id },
                    )
                    .await,
            )?;
        }
        Ok(())
    }

    /// Removes the Service network if no Pods remain. Call this on shutdown.
    ///
    /// # Errors
    ///
    /// Fails if the network cannot be torn down.
    pub async fn close_empty(&self) -> Result<(), Error> {
        let network = Arc::clone(&self.network);
        run_blocking(move || network.remove()).await
    }

    /// Returns the directory that has an entry for every Pod that may hold host resources.
    fn pods_directory(&self) -> PathBuf {
        self.directories.root().join(PODS_DIRECTORY)
    }

    fn files(&self, sandbox: &str) -> Result<PodFiles, Error> {
        Ok(PodFiles(self.pods_directory().join(crate::state::directories::validate_id(sandbox)?)))
    }

    /// Removes a Pod's address, cgroup and files. Its sandboxes must already be removed.
    async fn remove_host_resources(&self, uid: &str) -> Result<(), Error> {
        self.release_address(uid).await;
        let files = self.files(uid)?;
        let layout = self.layout.clone();
        let cgroup = self.directories.cgroup_sandbox(uid);
        run_blocking(move || {
            hierarchy::kill(&layout, &cgroup)?;
            hierarchy::remove(&layout, &cgroup)?;
            cgroups::remove_empty(&cgroup);
            files.remove()
        })
        .await
    }

    async fn list_sandboxes(&self, uid: Option<&str>) -> Result<Vec<proto::PodSandbox>, Error> {
        list_sandboxes(&self.client, &self.root, uid).await
    }

    async fn fetch_sandbox_status(&self, id: &str) -> Result<proto::PodSandboxStatus, Error> {
        let request = proto::PodSandboxId { pod_sandbox_id: id.to_owned() };
        let response: proto::PodSandboxStatusResponse =
            self.client.call_runtime("PodSandboxStatus", request).await?;
        response.status.ok_or_else(|| Error::NotFound(id.to_owned()))
    }

    async fn stop_and_remove(&self, sandbox: &proto::PodSandbox) -> Result<(), Error> {
        let request = || proto::PodSandboxId { pod_sandbox_id: sandbox.id.clone() };
        for call in ["StopPodSandbox", "RemovePodSandbox"] {
            match self.client.call_runtime::<_, proto::Empty>(call, request()).await {
                Ok(_) | Err(Error::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Finds the CRI container labeled with `id`.
    async fn find(&self, id: &str) -> Result<proto::Container, Error> {
        let containers = relist::list(&self.client, &self.root).await?;
        containers
            .into_iter()
            .find(|container| {
                container.labels.get(config::ID_LABEL).is_some_and(|label| label == id)
            })
            .ok_or_else(|| Error::NotFound(id.to_owned()))
    }

    /// Like `find`, but returns `NotFound` unless the container is running.
    async fn find_running(&self, id: &str) -> Result<proto::Container, Error> {
        let container = self.find(id).await?;
        if container.state == proto::CONTAINER_RUNNING {
            Ok(container)
        } else {
            Err(Error::NotFound(id.to_owned()))
        }
    }

    async fn fetch_container_status(
        &self,
        cri_id: &str,
        sandbox: &str,
    ) -> Result<ContainerStatus, Error> {
        let status = self.client.container_status(cri_id).await?;
        let id = status.labels.get(config::ID_LABEL).cloned().unwrap_or_default();
        let metadata = status.metadata.clone().unwrap_or_default();
        let state = match status.state {
            // A container in the unknown state may still be running. `wait_container` kills it.
            proto::CONTAINER_RUNNING | proto::CONTAINER_CREATED | proto::CONTAINER_UNKNOWN => {
                ContainerState::Running {
                    started_at: to_timestamp(status.started_at).unwrap_or_else(clock::now),
                }
            }
            _ => {
                let files = self.files(sandbox)?;
                ContainerState::Exited(build_exit(&status, files.read_termination_message(&id)))
            }
        };
        Ok(ContainerStatus {
            id,
            name: metadata.name,
            attempt: metadata.attempt,
            image: status.annotations.get(config::IMAGE_ANNOTATION).cloned().unwrap_or_default(),
            image_id: status.image_ref,
            state,
        })
    }

    /// Returns the status after `StartContainer`, or `None` if the container is still in the
    /// created state.
    async fn fetch_status_after_start(
        &self,
        spec: &ContainerSpec,
        cri_id: &str,
        start_failure: Option<&Error>,
    ) -> Result<Option<ContainerStatus>, Error> {
        if start_failure.is_some() && self.find(&spec.id).await?.state == proto::CONTAINER_CREATED {
            return Ok(None);
        }
        let mut status = self.fetch_container_status(cri_id, &spec.sandbox).await?;
        if let (ContainerState::Exited(Exit { start_error: Some(reason), .. }), Some(error)) =
            (&mut status.state, start_failure)
        {
            *reason = error.to_string();
        }
        Ok(Some(status))
    }

    /// Returns the sandbox's status, identified by Pod UID and without containers.
    async fn describe_sandbox(&self, sandbox: &proto::PodSandbox) -> Result<SandboxStatus, Error> {
        let status = self.fetch_sandbox_status(&sandbox.id).await?;
        let ip = status.network.map(|network| network.ip).filter(|ip| !ip.is_empty());
        let id = pod_uid(sandbox).to_owned();
        Ok(SandboxStatus {
            id,
            ip,
            created_at: to_timestamp(status.created_at).unwrap_or_else(clock::now),
            containers: BTreeMap::new(),
        })
    }

    async fn run_sandbox(&self, spec: &SandboxSpec) -> Result<proto::PodSandbox, Error> {
        // Older CRI runtimes would ignore the request and run the Pod as the host's root.
        if spec.own_users {
            return Err(Error::Unsupported(
                "hostUsers: false requires the built-in runtime".into(),
            ));
        }
        let layout = self.layout.clone();
        let cgroup = self.directories.cgroup_sandbox(&spec.id);
        let resources = spec.resources.clone();
        let top = self.directories.cgroup_root();
        let (cgroup_path, PodFiles(directory)) = (cgroup.clone(), self.files(&spec.id)?);
        run_blocking(move || {
            // Create the directory first: after a crash, it is how the agent finds the other
            // resources.
            std::fs::create_dir_all(&directory)
                .context(|| format!("create {}", directory.display()))?;
            hierarchy::create_for(&layout, &cgroup_path, |_| true)?;
            hierarchy::apply_sandbox_limits(&layout, &top, &cgroup_path, &resources)
        })
        .await?;
        let mut config = config::build_sandbox_config(&self.root, spec, &cgroup)?;
        let address = self.reserve_address(spec).await?;
        config.annotations.extend(
            address.map(|address| {
                (service_network::ADDRESS_ANNOTATION.to_owned(), address.to_string())
            }),
        );
        let metadata = config.metadata.clone();
        let annotations = config.annotations.clone();
        let started: proto::PodSandboxId = self
            .client
            .call_runtime(
                "RunPodSandbox",
                proto::RunPodSandboxRequest {
                    config: Some(config),
                    runtime_handler: spec.runtime_handler.clone().unwrap_or_default(),
                },
            )
            .await?;
        Ok(proto::PodSandbox {
            id: started.pod_sandbox_id,
            metadata,
            state: proto::SANDBOX_READY,
            annotations,
        })
    }

    /// Removes all but the last exited attempt, like the kubelet, so that a restart loop cannot
    /// fill the disk.
    async fn prune_earlier_attempts(&self, spec: &ContainerSpec) -> Result<(), Error> {
        let mut containers = relist::list(&self.client, &self.root).await?;
        containers.retain(|container| config::is_stale_attempt(container, spec));
        for container in containers {
            self.client
                .call_runtime::<_, proto::Empty>(
                    "RemoveContainer",
                    proto::ContainerId { container_id: container.id },
                )
                .await?;
            if let Some(id) = container.labels.get(config::ID_LABEL).cloned() {
                let files = self.files(&spec.sandbox)?;
                run_blocking(move || files.remove_container(&id)).await?;
            }
        }
        Ok(())
    }

    async fn create_container(&self, spec: &ContainerSpec) -> Result<String, Error> {
        if let Some(reason) = &self.cdi_unsupported_reason
            && !spec.devices.is_empty()
        {
            return Err(Error::Unsupported(reason.clone()));
        }
        if spec.attempt > 1
            && let Err(error) = self.prune_earlier_attempts(spec).await
        {
            tracing::warn!(
                container = spec.id,
                %error,
                "failed to remove earlier container attempts; will retry at the next start"
            );
        }
        let sandboxes = self.list_sandboxes(Some(&spec.sandbox)).await?;
        let sandbox = sandboxes
            .iter()
            .find(|sandbox| sandbox.state == proto::SANDBOX_READY)
            .ok_or_else(|| Error::NotFound(spec.sandbox.clone()))?;
        let status = self.fetch_sandbox_status(&sandbox.id).await?;
        let text =
            status.annotations.get(config::SPEC_ANNOTATION).map(String::as_str).unwrap_or_default();
        let sandbox_spec: SandboxSpec = serde_json::from_str(text)
            .map_err(|error| Error::Failed(format!("sandbox {}: {error}", spec.sandbox)))?;
        let files = self.files(&spec.sandbox)?;
        let owned_spec = spec.clone();
        let prepare = move || {
            owned_spec.create_log_directory()?;
            Ok((files.resolve_sources(&owned_spec)?, files.prepare(&owned_spec)?))
        };
        let (sources, extra) = run_blocking(prepare).await?;
        let mut config =
            config::build_container_config(&self.root, &sandbox_spec, spec, &sources, extra)?;
        if let Some(target) =
            spec.target_container.as_deref().filter(|_| !sandbox_spec.share_processes)
        {
            config::join_pid_namespace(&mut config, self.find_running(target).await?.id);
        }
        // A privileged container may be added to an unprivileged Pod. The runtime checks the flag
        // in this request.
        let sandbox_spec = SandboxSpec {
            privileged: sandbox_spec.privileged || spec.security.privileged,
            ..sandbox_spec
        };
        let request = proto::CreateContainerRequest {
            pod_sandbox_id: sandbox.id.clone(),
            config: Some(config),
            sandbox_config: Some(config::build_sandbox_config(
                &self.root,
                &sandbox_spec,
                &self.directories.cgroup_sandbox(&spec.sandbox),
            )?),
        };
        let created: proto::ContainerId =
            self.client.call_runtime("CreateContainer", request).await?;
        Ok(created.container_id)
    }
}

/// Lists the sandboxes of the Pod `uid`, or of all Pods.
async fn list_sandboxes(
    client: &Client,
    root: &str,
    uid: Option<&str>,
) -> Result<Vec<proto::PodSandbox>, Error> {
    let label_selector = [(config::ROOT_LABEL.to_owned(), root.to_owned())].into();
    let request =
        proto::ListPodSandboxRequest { filter: Some(proto::PodSandboxFilter { label_selector }) };
    let mut sandboxes: Vec<proto::PodSandbox> = client
        .call_runtime::<_, proto::ListPodSandboxResponse>("ListPodSandbox", request)
        .await?
        .items;
    sandboxes.retain(|sandbox| uid.is_none_or(|uid| pod_uid(sandbox) == uid));
    Ok(sandboxes)
}

fn pod_uid(sandbox: &proto::PodSandbox) -> &str {
    sandbox.metadata.as_ref().map_or("", |metadata| &metadata.uid)
}

/// Maps `NotFound` to `None`, for objects removed since they were listed.
fn ignore_not_found<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::NotFound(_)) => Ok(None),
        result => result.map(Some),
    }
}

/// Returns whether a JSON-encoded `SandboxSpec` has its own network namespace.
fn has_own_network(specification: &str) -> bool {
    serde_json::from_str::<SandboxSpec>(specification).is_ok_and(|spec| spec.own_network)
}

/// Converts nanoseconds since the Unix epoch. Zero means unset.
fn to_timestamp(nanoseconds: i64) -> Option<Timestamp> {
    Timestamp::from_nanosecond(nanoseconds.into()).ok().filter(|_| nanoseconds > 0)
}

fn build_exit(status: &proto::ContainerStatus, message: String) -> Exit {
    let finished_at = to_timestamp(status.finished_at).unwrap_or_else(clock::now);
    // `StartError` is containerd's reason for a failed exec.
    if status.reason == "StartError" || status.started_at == 0 {
        return Exit::start_error(status.message.clone(), finished_at);
    }
    Exit {
        exit_code: status.exit_code,
        signal: None,
        oom_killed: status.reason == "OOMKilled",
        start_error: None,
        lost: status.reason == "Unknown",
        fault: None,
        started_at: to_timestamp(status.started_at),
        finished_at,
        termination_message: message,
        // The CRI has no statistics for exited containers, and their cgroups are already gone.
        usage: crate::ExitUsage::default(),
    }
}

#[async_trait::async_trait]
impl Runtime for CriRuntime {
    fn version(&self) -> String {
        self.version.clone()
    }

    async fn not_ready_reason(&self) -> Option<String> {
        match self.client.call_runtime("Status", proto::StatusRequest { verbose: false }).await {
            Ok(response) => readiness::not_ready_reason(&response)
                .map(|reason| format!("the container runtime {reason}")),
            Err(error) => Some(error.to_string()),
        }
    }

    async fn cdi_unsupported_reason(&self) -> Option<String> {
        self.cdi_unsupported_reason.clone()
    }

    async fn create_sandbox(&self, spec: &SandboxSpec) -> Result<SandboxStatus, Error> {
        let mut ready = None;
        for sandbox in self.list_sandboxes(Some(&spec.id)).await? {
            if sandbox.state == proto::SANDBOX_READY && ready.is_none() {
                ready = Some(sandbox);
            } else {
                // The sandbox and its containers have no processes left, for example after a
                // reboot.
                self.stop_and_remove(&sandbox).await?;
            }
        }
        let sandbox = match ready {
            Some(sandbox) => sandbox,
            None => self.run_sandbox(spec).await?,
        };
        self.attach_service_network(&sandbox.id).await?;
        let mut status = self.describe_sandbox(&sandbox).await?;
        if !spec.own_network {
            status.ip = None;
        }
        let address = status.ip.as_deref().and_then(|ip| ip.parse::<Ipv4Addr>().ok());
        let files = self.files(&spec.id)?;
        let spec = spec.clone();
        run_blocking(move || files.write_etc(&spec, address)).await?;
        Ok(status)
    }

    async fn remove_sandbox(&self, id: &str) -> Result<(), Error> {
        for sandbox in self.list_sandboxes(Some(id)).await? {
            self.stop_and_remove(&sandbox).await?;
        }
        self.remove_host_resources(id).await
    }

    async fn start_container(&self, spec: &ContainerSpec) -> Result<ContainerStatus, Error> {
        let (cri_id, state) = match self.find(&spec.id).await {
            Ok(existing) => (existing.id, existing.state),
            Err(Error::NotFound(_)) => {
                (self.create_container(spec).await?, proto::CONTAINER_CREATED)
            }
            Err(error) => return Err(error),
        };
        let mut start_failure = None;
        if state == proto::CONTAINER_CREATED {
            start_failure = self
                .client
                .call_runtime::<_, proto::Empty>(
                    "StartContainer",
                    proto::ContainerId { container_id: cri_id.clone() },
                )
                .await
                .err();
        }
        // Retry, since the runtime may just be restarting and an error would imply that nothing is
        // running.
        let outcome = async {
            loop {
                match self.fetch_status_after_start(spec, &cri_id, start_failure.as_ref()).await {
                    Err(Error::Failed(_)) => tokio::time::sleep(relist::RELIST_PERIOD).await,
                    result => return result,
                }
            }
        };
        let status =
            tokio::time::timeout(START_OUTCOME_TIMEOUT, outcome).await.unwrap_or(Ok(None))?;
        status.ok_or_else(|| {
            start_failure.unwrap_or_else(|| {
                Error::Failed(format!(
                    "timed out waiting for the container runtime to report the state of {}",
                    spec.id
                ))
            })
        })
    }

    async fn wait_container(&self, id: &str) -> Result<Exit, Error> {
        let container = self.find(id).await?;
        let mut states = self.states.clone();
        states.mark_unchanged();
        let sandbox = self.sandbox_uid(&container);
        let mut listed_state = Some(container.state);
        loop {
            if listed_state == Some(proto::CONTAINER_UNKNOWN) {
                self.signal_container(id, libc::SIGKILL).await?;
            }
            let status = self.fetch_container_status(&container.id, &sandbox).await?;
            if let ContainerState::Exited(exit) = status.state {
                return Ok(exit);
            }
            // Wait until a relist no longer reports the container as running.
            loop {
                states
                    .changed()
                    .await
                    .map_err(|_| Error::Failed("the container relist task has stopped".into()))?;
                let latest_state = states
                    .borrow_and_update()
                    .as_ref()
                    .map(|states| states.get(&container.id).copied());
                if let Some(new_state) =
                    latest_state.filter(|state| *state != Some(proto::CONTAINER_RUNNING))
                {
                    listed_state = new_state;
                    break;
                }
            }
        }
    }

    async fn signal_container(&self, id: &str, signal: i32) -> Result<(), Error> {
        let container = self.find(id).await?;
        let request =
            |timeout| proto::StopContainerRequest { container_id: container.id.clone(), timeout };
        if signal == libc::SIGKILL {
            return self
                .client
                .call_runtime::<_, proto::Empty>("StopContainer", request(0))
                .await
                .map(drop);
        }
        if signal != crate::IMAGE_STOP_SIGNAL && self.signal_directly(&container.id, signal).await {
            return Ok(());
        }
        // The runtime sends the image's stop signal and responds only after the container exits.
        let client = self.client.without_timeout();
        let request = request(STOP_TIMEOUT_SECONDS);
        tokio::spawn(async move {
            if let Err(error) =
                client.call_runtime::<_, proto::Empty>("StopContainer", request).await
            {
                tracing::debug!(%error, "failed to stop the container gracefully");
            }
        });
        Ok(())
    }

    async fn exec(&self, id: &str, spec: &ExecSpec) -> Result<Process, Error> {
        let container = self.find_running(id).await?;
        if spec.kill_on_drop {
            return Ok(streams::exec_sync(&self.client, container.id, spec.args.clone()));
        }
        let request = proto::ExecRequest {
            container_id: container.id,
            cmd: spec.args.clone(),
            tty: spec.tty,
            stdin: spec.stdin,
            stdout: true,
            stderr: !spec.tty,
        };
        let response: proto::StreamingResponse = self.client.call_runtime("Exec", request).await?;
        streams::connect(
            &response.url,
            StreamOptions { stdin: spec.stdin, stdout: true, stderr: !spec.tty, tty: spec.tty },
        )
        .await
    }

    fn detaches_after_input(&self) -> bool {
        true
    }

    fn hides_lost_input(&self) -> bool {
        true
    }

    async fn attach(&self, id: &str, stdin: bool) -> Result<Process, Error> {
        let container = self.find_running(id).await?;
        let tty = container.annotations.contains_key(config::TERMINAL_ANNOTATION);
        let request = proto::AttachRequest {
            container_id: container.id,
            stdin,
            tty,
            stdout: true,
            stderr: !tty,
        };
        let response: proto::StreamingResponse =
            self.client.call_runtime("Attach", request).await?;
        streams::connect(&response.url, StreamOptions { stdin, stdout: true, stderr: !tty, tty })
            .await
    }

    async fn dial(&self, sandbox: &str, port: u16) -> Result<Box<dyn Duplex>, Error> {
        let cri_sandbox = self.list_sandboxes(Some(sandbox)).await?;
        let cri_sandbox = cri_sandbox.first().ok_or_else(|| Error::NotFound(sandbox.to_owned()))?;
        let address = self.describe_sandbox(cri_sandbox).await?.ip.and_then(|ip| ip.parse().ok());
        let namespace = self.find_network_namespace(&cri_sandbox.id).await?;
        if namespace.is_none()
            && cri_sandbox
                .annotations
                .get(config::SPEC_ANNOTATION)
                .is_none_or(|text| has_own_network(text))
        {
            // The Pod's loopback is unreachable without its namespace, so connect to the Pod IP.
            let address = address.unwrap_or(Ipv4Addr::UNSPECIFIED);
            let stream = tokio::net::TcpStream::connect((address, port))
                .await
                .context(|| format!("connect to port {port}"))?;
            return Ok(Box::new(stream));
        }
        dial::connect_in(namespace, address, port, None).await
    }

    async fn ensure_pod_network(
        &self,
        reserved: AddressRange,
    ) -> Result<Option<PodNetwork>, Error> {
        let network = Arc::clone(&self.network);
        run_blocking(move || network.prepare(reserved)).await.map(Some)
    }

    async fn set_forwarding(&self, forwarding: &Forwarding) -> Result<(), Error> {
        // Other nodes have no route to this bridge, so all outgoing traffic is masqueraded
        // (ADR 0025).
        let forwarding = Forwarding { pod_networks: Default::default(), ..forwarding.clone() };
        let network = Arc::clone(&self.network);
        run_blocking(move || network.set_forwarding(&forwarding)).await
    }

    async fn restore_forwarding(&self) -> Result<(), Error> {
        let network = Arc::clone(&self.network);
        run_blocking(move || network.restore()).await
    }

    async fn usage(&self, sandbox: &str) -> Result<Option<SandboxUsage>, Error> {
        let layout = self.layout.clone();
        let cgroup = self.directories.cgroup_sandbox(sandbox);
        run_blocking(move || usage::read_cgroup(&layout, &cgroup)).await
    }

    async fn list_stats(&self) -> Result<Vec<ContainerStats>, Error> {
        stats::list(&self.client, &self.root).await
    }

    async fn list(&self) -> Result<Vec<SandboxStatus>, Error> {
        let mut statuses: BTreeMap<String, SandboxStatus> = BTreeMap::new();
        let mut uids = BTreeMap::new();
        for sandbox in self.list_sandboxes(None).await? {
            let Some(status) = ignore_not_found(self.describe_sandbox(&sandbox).await)? else {
                continue;
            };
            uids.insert(sandbox.id, status.id.clone());
            statuses.entry(status.id.clone()).or_insert(status);
        }
        for container in relist::list(&self.client, &self.root).await? {
            let Some(uid) = uids.get(&container.pod_sandbox_id) else { continue };
            // Created but never started.
            if container.state == proto::CONTAINER_CREATED {
                continue;
            }
            let Some(status) =
                ignore_not_found(self.fetch_container_status(&container.id, uid).await)?
            else {
                continue;
            };
            if let Some(sandbox) = statuses.get_mut(uid) {
                sandbox.containers.insert(status.id.clone(), status);
            }
        }
        Ok(statuses.into_values().collect())
    }
}

impl CriRuntime {
    /// Returns the UID of the container's Pod.
    fn sandbox_uid(&self, container: &proto::Container) -> String {
        container.labels.get(config::POD_UID_LABEL).cloned().unwrap_or_default()
    }
}

/// Parses a CRI endpoint: `unix:///run/containerd/containerd.sock` or an absolute path.
pub fn parse_socket_address(address: &str) -> Option<PathBuf> {
    let path = PathBuf::from(address.strip_prefix("unix://").unwrap_or(address));
    path.is_absolute().then_some(path)
}
