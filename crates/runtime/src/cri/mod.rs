//! Containers by another container runtime: any that speaks the Container Runtime Interface (`runtime.v1`) on a Unix socket, such as
//! containerd.
//!
//! In: specifications from the node agent. Out: the same contract as this crate's own runtime. Never: a sandbox or container of another
//! data directory (labels tell); a second start of one id (the interface refuses a second container of one name and attempt).
//!
//! What differs is said in docs/compat.md: ends are noticed within `RELIST_PERIOD`, the network is the runtime's.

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
mod stop_signal;
mod streams;

use std::{
    collections::BTreeMap,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use jiff::Timestamp;
use piecework_streaming::Streams;
use tokio::sync::watch;

use self::{client::Client, pod_files::Files, relist::States};
use crate::{
    ContainerSpec, ContainerState, ContainerStatus, Duplex, Error, ExecSpec, Exit, Process, Runtime, SandboxSpec, SandboxStatus,
    SandboxUsage, clock,
    error::Context as _,
    forwarding::{AddressRange, Forwarding, PodNetwork},
    linux::{
        blocking,
        cgroup::{Layout, hierarchy, usage},
        containers::names,
        network::Network,
        sandbox::dial,
        state::directories::Directories,
    },
};

/// Longest the polite signal is waited for by the runtime itself, in seconds: the node agent decides when SIGKILL is due.
const POLITE_SECONDS: i64 = 24 * 3600;
/// For how long a runtime that does not answer is asked what has become of a start. An agent that stops waits for that.
const START_OUTCOME_TIMEOUT: Duration = Duration::from_secs(30);

/// A container runtime behind a socket.
pub struct CriRuntime {
    client: Client,
    directories: Directories,
    layout: Layout,
    /// By which Pods reach Services, beside the runtime's own.
    network: Arc<Network>,
    /// On that network, by Pod. Not every one has a sandbox that tells: the runtime may have died while it made or removed that.
    addresses: Mutex<BTreeMap<String, Ipv4Addr>>,
    /// Label of everything that belongs to this data directory.
    root: String,
    version: String,
    states: watch::Receiver<Option<Arc<States>>>,
}

impl CriRuntime {
    /// `root`: where Pods' own files are kept; made if missing.
    ///
    /// # Errors
    /// When nobody answers on the socket, or the runtime says that it is not ready for containers.
    pub async fn open(socket: &Path, root: &Path) -> Result<Arc<Self>, Error> {
        let client = Client::new(socket);
        let version: proto::VersionResponse = client.runtime("Version", proto::Empty {}).await?;
        if let Some(why) = readiness::obstacle(&client.runtime("Status", proto::StatusRequest { verbose: true }).await?) {
            return Err(Error::Unsupported(format!("the container runtime at {} {why}", socket.display())));
        }
        std::fs::create_dir_all(root).context(|| format!("make {}", root.display()))?;
        let directories = Directories::new(std::fs::canonicalize(root).context(|| format!("open {}", root.display()))?);
        let root = directories.cgroup_root().rsplit('/').next().unwrap_or_default().to_owned();
        let states = relist::start(client.clone(), root.clone());
        let version = format!("{}://{}", version.runtime_name, version.runtime_version);
        let known = sandboxes(&client, &root, None).await?;
        let addresses = service_network::addresses(&known);
        let (used, its_directories) = (addresses.values().copied().collect(), directories.clone());
        let network = blocking(move || {
            let network = Network::new(its_directories, used)?;
            network.collect_leaks([])?;
            Ok(network)
        });
        let network = Arc::new(network.await?);
        let addresses = Mutex::new(addresses);
        let runtime = CriRuntime { client, layout: hierarchy::detect()?, directories, network, addresses, root, version, states };
        for uid in names(&runtime.all_files())?.iter().filter(|uid| !known.iter().any(|sandbox| uid_of(sandbox) == *uid)) {
            if let Err(error) = runtime.remove_surroundings(uid).await {
                tracing::warn!(uid, %error, "what an earlier crash left of a Pod stays until the next start");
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
        for sandbox in self.sandboxes(None).await? {
            unless_gone(
                self.client.runtime::<_, proto::Empty>("StopPodSandbox", proto::PodSandboxId { pod_sandbox_id: sandbox.id }).await,
            )?;
        }
        Ok(())
    }

    /// Removes the way to Services if no Pod is left. Call it when the server ends.
    pub async fn close_empty(&self) -> Result<(), Error> {
        let network = Arc::clone(&self.network);
        blocking(move || network.remove()).await
    }

    /// Has a directory for each Pod of which anything may be on this machine.
    fn all_files(&self) -> PathBuf {
        self.directories.root().join("cri")
    }

    fn files(&self, sandbox: &str) -> Result<Files, Error> {
        Ok(Files(self.all_files().join(crate::linux::state::directories::checked(sandbox)?)))
    }

    /// What a Pod has beside its sandboxes, which are gone.
    async fn remove_surroundings(&self, uid: &str) -> Result<(), Error> {
        self.release(uid).await;
        let (files, layout, cgroup) = (self.files(uid)?, self.layout.clone(), self.directories.cgroup_sandbox(uid));
        blocking(move || {
            hierarchy::kill(&layout, &cgroup)?;
            hierarchy::remove(&layout, &cgroup)?;
            cgroups::remove_empty(&cgroup);
            files.remove()
        })
        .await
    }

    async fn sandboxes(&self, uid: Option<&str>) -> Result<Vec<proto::PodSandbox>, Error> {
        sandboxes(&self.client, &self.root, uid).await
    }

    async fn sandbox_status(&self, id: &str) -> Result<proto::PodSandboxStatus, Error> {
        let request = proto::PodSandboxId { pod_sandbox_id: id.to_owned() };
        let answer: proto::PodSandboxStatusResponse = self.client.runtime("PodSandboxStatus", request).await?;
        answer.status.ok_or_else(|| Error::NotFound(id.to_owned()))
    }

    async fn remove_one(&self, sandbox: &proto::PodSandbox) -> Result<(), Error> {
        let named = || proto::PodSandboxId { pod_sandbox_id: sandbox.id.clone() };
        for call in ["StopPodSandbox", "RemovePodSandbox"] {
            match self.client.runtime::<_, proto::Empty>(call, named()).await {
                Ok(_) | Err(Error::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// The runtime's container of this id.
    async fn find(&self, id: &str) -> Result<proto::Container, Error> {
        let all = relist::list(&self.client, &self.root).await?;
        all.into_iter()
            .find(|container| container.labels.get(config::ID).is_some_and(|known| known == id))
            .ok_or_else(|| Error::NotFound(id.to_owned()))
    }

    /// The same, if it runs.
    async fn running(&self, id: &str) -> Result<proto::Container, Error> {
        let own = self.find(id).await?;
        if own.state == proto::CONTAINER_RUNNING { Ok(own) } else { Err(Error::NotFound(id.to_owned())) }
    }

    async fn status_of(&self, own: &str, sandbox: &str) -> Result<ContainerStatus, Error> {
        let status = self.client.container_status(own).await?;
        let id = status.labels.get(config::ID).cloned().unwrap_or_default();
        let metadata = status.metadata.clone().unwrap_or_default();
        let state = match status.state {
            // One that is unknown may still run; who waits for it ends it.
            proto::CONTAINER_RUNNING | proto::CONTAINER_CREATED | proto::CONTAINER_UNKNOWN => {
                ContainerState::Running { started_at: time(status.started_at).unwrap_or_else(clock::now) }
            }
            _ => {
                let files = self.files(sandbox)?;
                ContainerState::Exited(exit(&status, files.termination_message(&id)))
            }
        };
        Ok(ContainerStatus {
            id,
            name: metadata.name,
            attempt: metadata.attempt,
            image: status.annotations.get(config::IMAGE).cloned().unwrap_or_default(),
            image_id: status.image_ref,
            state,
        })
    }

    /// What has become of a container that was asked to start. None: it is still only made.
    async fn after_start(&self, spec: &ContainerSpec, own: &str, refused: Option<&Error>) -> Result<Option<ContainerStatus>, Error> {
        if refused.is_some() && self.find(&spec.id).await?.state == proto::CONTAINER_CREATED {
            return Ok(None);
        }
        let mut status = self.status_of(own, &spec.sandbox).await?;
        if let (ContainerState::Exited(Exit { start_error: Some(why), .. }), Some(error)) = (&mut status.state, refused) {
            *why = error.to_string();
        }
        Ok(Some(status))
    }

    /// The Pod's uid by which its containers are known, and its address.
    async fn sandbox_of(&self, sandbox: &proto::PodSandbox) -> Result<SandboxStatus, Error> {
        let status = self.sandbox_status(&sandbox.id).await?;
        let ip = status.network.map(|network| network.ip).filter(|ip| !ip.is_empty());
        let id = uid_of(sandbox).to_owned();
        Ok(SandboxStatus { id, ip, created_at: time(status.created_at).unwrap_or_else(clock::now), containers: BTreeMap::new() })
    }

    async fn make_sandbox(&self, spec: &SandboxSpec) -> Result<proto::PodSandbox, Error> {
        let (layout, cgroup, resources) = (self.layout.clone(), self.directories.cgroup_sandbox(&spec.id), spec.resources.clone());
        let (made, Files(directory)) = (cgroup.clone(), self.files(&spec.id)?);
        blocking(move || {
            // First: by it a later agent finds the rest.
            std::fs::create_dir_all(&directory).context(|| format!("make {}", directory.display()))?;
            hierarchy::create_for(&layout, &made, |_| true)?;
            hierarchy::limit_sandbox(&layout, &made, &resources)
        })
        .await?;
        let mut config = config::sandbox(&self.root, spec, &cgroup)?;
        let address = self.reserve(spec).await?;
        config.annotations.extend(address.map(|address| (service_network::ADDRESS.to_owned(), address.to_string())));
        let (metadata, annotations) = (config.metadata.clone(), config.annotations.clone());
        let started: proto::PodSandboxId =
            self.client.runtime("RunPodSandbox", proto::RunPodSandboxRequest { config: Some(config) }).await?;
        Ok(proto::PodSandbox { id: started.pod_sandbox_id, metadata, state: proto::SANDBOX_READY, annotations })
    }

    /// Of a container that is restarted for ever the machine would fill: as with the kubelet, one ended run is kept.
    async fn forget_earlier_runs(&self, spec: &ContainerSpec) -> Result<(), Error> {
        let mut all = relist::list(&self.client, &self.root).await?;
        all.retain(|container| config::is_outlived(container, spec));
        for container in all {
            self.client.runtime::<_, proto::Empty>("RemoveContainer", proto::ContainerId { container_id: container.id }).await?;
            if let Some(id) = container.labels.get(config::ID).cloned() {
                let files = self.files(&spec.sandbox)?;
                blocking(move || files.forget(&id)).await?;
            }
        }
        Ok(())
    }

    async fn create(&self, spec: &ContainerSpec) -> Result<String, Error> {
        if spec.attempt > 1
            && let Err(error) = self.forget_earlier_runs(spec).await
        {
            tracing::warn!(container = spec.id, %error, "what earlier runs of a container left stays until the next start");
        }
        let sandboxes = self.sandboxes(Some(&spec.sandbox)).await?;
        let sandbox =
            sandboxes.iter().find(|sandbox| sandbox.state == proto::SANDBOX_READY).ok_or_else(|| Error::NotFound(spec.sandbox.clone()))?;
        let status = self.sandbox_status(&sandbox.id).await?;
        let text = status.annotations.get(config::SPECIFICATION).map(String::as_str).unwrap_or_default();
        let sandbox_spec: SandboxSpec =
            serde_json::from_str(text).map_err(|error| Error::Failed(format!("sandbox {}: {error}", spec.sandbox)))?;
        let files = self.files(&spec.sandbox)?;
        let prepared = spec.clone();
        let prepare = move || {
            prepared.make_log_directory()?;
            Ok((files.sources(&prepared)?, files.prepare(&prepared)?))
        };
        let (sources, extra) = blocking(prepare).await?;
        let mut config = config::container(&self.root, &sandbox_spec, spec, &sources, extra)?;
        if let Some(other) = spec.sees_processes_of.as_deref().filter(|_| !sandbox_spec.share_processes) {
            config::see_processes_of(&mut config, self.running(other).await?.id);
        }
        // A privileged container may have been added to a Pod that had none: the runtime asks for it here.
        let sandbox_spec = SandboxSpec { privileged: sandbox_spec.privileged || spec.security.privileged, ..sandbox_spec };
        let request = proto::CreateContainerRequest {
            pod_sandbox_id: sandbox.id.clone(),
            config: Some(config),
            sandbox_config: Some(config::sandbox(&self.root, &sandbox_spec, &self.directories.cgroup_sandbox(&spec.sandbox))?),
        };
        let created: proto::ContainerId = self.client.runtime("CreateContainer", request).await?;
        Ok(created.container_id)
    }
}

/// The runtime's sandboxes of one Pod, or of all.
async fn sandboxes(client: &Client, root: &str, uid: Option<&str>) -> Result<Vec<proto::PodSandbox>, Error> {
    let label_selector = [(config::ROOT.to_owned(), root.to_owned())].into();
    let request = proto::ListPodSandboxRequest { filter: Some(proto::PodSandboxFilter { label_selector }) };
    let mut all: Vec<proto::PodSandbox> = client.runtime::<_, proto::ListPodSandboxResponse>("ListPodSandbox", request).await?.items;
    all.retain(|sandbox| uid.is_none_or(|uid| uid_of(sandbox) == uid));
    Ok(all)
}

/// Of its Pod.
fn uid_of(sandbox: &proto::PodSandbox) -> &str {
    sandbox.metadata.as_ref().map_or("", |metadata| &metadata.uid)
}

/// What was listed a moment ago may have been removed since.
fn unless_gone<T>(found: Result<T, Error>) -> Result<Option<T>, Error> {
    match found {
        Err(Error::NotFound(_)) => Ok(None),
        found => found.map(Some),
    }
}

/// Whether this specification is one of a sandbox that does not share the machine's network.
fn has_own_network(specification: &str) -> bool {
    serde_json::from_str::<SandboxSpec>(specification).is_ok_and(|spec| spec.own_network)
}

/// Nanoseconds since 1970; 0 is none.
fn time(nanoseconds: i64) -> Option<Timestamp> {
    Timestamp::from_nanosecond(nanoseconds.into()).ok().filter(|_| nanoseconds > 0)
}

fn exit(status: &proto::ContainerStatus, message: String) -> Exit {
    let finished_at = time(status.finished_at).unwrap_or_else(clock::now);
    // Containerd's words for a program that could not be executed.
    if status.reason == "StartError" || status.started_at == 0 {
        return Exit::start_error(status.message.clone(), finished_at);
    }
    Exit {
        exit_code: status.exit_code,
        signal: None,
        oom_killed: status.reason == "OOMKilled",
        start_error: None,
        lost: status.reason == "Unknown",
        started_at: time(status.started_at),
        finished_at,
        termination_message: message,
    }
}

#[async_trait::async_trait]
impl Runtime for CriRuntime {
    fn version(&self) -> String {
        self.version.clone()
    }

    async fn obstacle(&self) -> Option<String> {
        match self.client.runtime("Status", proto::StatusRequest { verbose: false }).await {
            Ok(answer) => readiness::obstacle(&answer).map(|why| format!("the container runtime {why}")),
            Err(error) => Some(error.to_string()),
        }
    }

    async fn create_sandbox(&self, spec: &SandboxSpec) -> Result<SandboxStatus, Error> {
        let mut ready = None;
        for sandbox in self.sandboxes(Some(&spec.id)).await? {
            if sandbox.state == proto::SANDBOX_READY && ready.is_none() {
                ready = Some(sandbox);
            } else {
                // Its processes are gone, after a reboot for example; so are those of its containers.
                self.remove_one(&sandbox).await?;
            }
        }
        let sandbox = match ready {
            Some(sandbox) => sandbox,
            None => self.make_sandbox(spec).await?,
        };
        self.link(&sandbox.id).await?;
        let mut status = self.sandbox_of(&sandbox).await?;
        if !spec.own_network {
            status.ip = None;
        }
        let address = status.ip.as_deref().and_then(|ip| ip.parse::<Ipv4Addr>().ok());
        let (files, spec) = (self.files(&spec.id)?, spec.clone());
        blocking(move || files.write_etc(&spec, address)).await?;
        Ok(status)
    }

    async fn remove_sandbox(&self, id: &str) -> Result<(), Error> {
        for sandbox in self.sandboxes(Some(id)).await? {
            self.remove_one(&sandbox).await?;
        }
        self.remove_surroundings(id).await
    }

    async fn start_container(&self, spec: &ContainerSpec) -> Result<ContainerStatus, Error> {
        let (own, state) = match self.find(&spec.id).await {
            Ok(known) => (known.id, known.state),
            Err(Error::NotFound(_)) => (self.create(spec).await?, proto::CONTAINER_CREATED),
            Err(error) => return Err(error),
        };
        let mut refused = None;
        if state == proto::CONTAINER_CREATED {
            refused =
                self.client.runtime::<_, proto::Empty>("StartContainer", proto::ContainerId { container_id: own.clone() }).await.err();
        }
        // An error would say that nothing runs, and the runtime may only have been restarted meanwhile.
        let outcome = async {
            loop {
                match self.after_start(spec, &own, refused.as_ref()).await {
                    Err(Error::Failed(_)) => tokio::time::sleep(relist::RELIST_PERIOD).await,
                    known => return known,
                }
            }
        };
        let status = tokio::time::timeout(START_OUTCOME_TIMEOUT, outcome).await.unwrap_or(Ok(None))?;
        status
            .ok_or_else(|| refused.unwrap_or_else(|| Error::Failed(format!("the container runtime does not say whether {} runs", spec.id))))
    }

    async fn wait_container(&self, id: &str) -> Result<Exit, Error> {
        let own = self.find(id).await?;
        let mut states = self.states.clone();
        states.mark_unchanged();
        let sandbox = self.sandbox_uid(&own);
        let mut listed = Some(own.state);
        loop {
            if listed == Some(proto::CONTAINER_UNKNOWN) {
                self.signal_container(id, libc::SIGKILL).await?;
            }
            let status = self.status_of(&own.id, &sandbox).await?;
            if let ContainerState::Exited(exit) = status.state {
                return Ok(exit);
            }
            // Until the list says something else than that it runs.
            loop {
                states.changed().await.map_err(|_| Error::Failed("containers are not listed any more".into()))?;
                let now = states.borrow_and_update().as_ref().map(|states| states.get(&own.id).copied());
                if let Some(other) = now.filter(|state| *state != Some(proto::CONTAINER_RUNNING)) {
                    listed = other;
                    break;
                }
            }
        }
    }

    async fn signal_container(&self, id: &str, signal: i32) -> Result<(), Error> {
        let own = self.find(id).await?;
        let request = |timeout| proto::StopContainerRequest { container_id: own.id.clone(), timeout };
        if signal == libc::SIGKILL {
            return self.client.runtime::<_, proto::Empty>("StopContainer", request(0)).await.map(drop);
        }
        if signal != crate::SIGNAL_OF_IMAGE && self.signal_directly(&own.id, signal).await {
            return Ok(());
        }
        // The runtime sends the stop signal of the image, and answers when the container has ended.
        let (client, request) = (self.client.patient(), request(POLITE_SECONDS));
        tokio::spawn(async move {
            if let Err(error) = client.runtime::<_, proto::Empty>("StopContainer", request).await {
                tracing::debug!(%error, "a container was not stopped politely");
            }
        });
        Ok(())
    }

    async fn exec(&self, id: &str, spec: &ExecSpec) -> Result<Process, Error> {
        let own = self.running(id).await?;
        if spec.ends_with_caller {
            return Ok(streams::whole(&self.client, own.id, spec.args.clone()));
        }
        let request = proto::ExecRequest {
            container_id: own.id,
            cmd: spec.args.clone(),
            tty: spec.tty,
            stdin: spec.stdin,
            stdout: true,
            stderr: !spec.tty,
        };
        let at: proto::StreamingResponse = self.client.runtime("Exec", request).await?;
        streams::join(&at.url, Streams { stdin: spec.stdin, stdout: true, stderr: !spec.tty, tty: spec.tty }).await
    }

    fn detaches_after_input(&self) -> bool {
        true
    }

    async fn attach(&self, id: &str, stdin: bool) -> Result<Process, Error> {
        let own = self.running(id).await?;
        let tty = own.annotations.contains_key(config::TERMINAL);
        let request = proto::AttachRequest { container_id: own.id, stdin, tty, stdout: true, stderr: !tty };
        let at: proto::StreamingResponse = self.client.runtime("Attach", request).await?;
        streams::join(&at.url, Streams { stdin, stdout: true, stderr: !tty, tty }).await
    }

    async fn dial(&self, sandbox: &str, port: u16) -> Result<Box<dyn Duplex>, Error> {
        let found = self.sandboxes(Some(sandbox)).await?;
        let found = found.first().ok_or_else(|| Error::NotFound(sandbox.to_owned()))?;
        let address = self.sandbox_of(found).await?.ip.and_then(|ip| ip.parse().ok());
        let namespace = self.network_namespace(&found.id).await?;
        if namespace.is_none() && found.annotations.get(config::SPECIFICATION).is_none_or(|text| has_own_network(text)) {
            // Its loopback is out of reach, and the machine's is somebody else's.
            let address = address.unwrap_or(Ipv4Addr::UNSPECIFIED);
            let stream = tokio::net::TcpStream::connect((address, port)).await.context(|| format!("connect to port {port}"))?;
            return Ok(Box::new(stream));
        }
        dial::within(namespace, address, port).await
    }

    async fn pod_network(&self, kept_free: AddressRange) -> Result<Option<PodNetwork>, Error> {
        let network = Arc::clone(&self.network);
        blocking(move || network.prepare(kept_free)).await.map(Some)
    }

    async fn forward(&self, forwarding: &Forwarding) -> Result<(), Error> {
        // No other machine has a way to this bridge: whatever leaves it needs the machine's address (ADR 0025).
        let forwarding = Forwarding { pod_networks: Default::default(), ..forwarding.clone() };
        let network = Arc::clone(&self.network);
        blocking(move || network.forward(&forwarding)).await
    }

    async fn restore_forwarding(&self) -> Result<(), Error> {
        let network = Arc::clone(&self.network);
        blocking(move || network.restore()).await
    }

    async fn usage(&self, sandbox: &str) -> Result<Option<SandboxUsage>, Error> {
        let (layout, cgroup) = (self.layout.clone(), self.directories.cgroup_sandbox(sandbox));
        blocking(move || usage::of_cgroup(&layout, &cgroup)).await
    }

    async fn list(&self) -> Result<Vec<SandboxStatus>, Error> {
        let mut all: BTreeMap<String, SandboxStatus> = BTreeMap::new();
        let mut uids = BTreeMap::new();
        for sandbox in self.sandboxes(None).await? {
            let Some(status) = unless_gone(self.sandbox_of(&sandbox).await)? else { continue };
            uids.insert(sandbox.id, status.id.clone());
            all.entry(status.id.clone()).or_insert(status);
        }
        for container in relist::list(&self.client, &self.root).await? {
            let Some(uid) = uids.get(&container.pod_sandbox_id) else { continue };
            // Made but not started: nothing of it has run.
            if container.state == proto::CONTAINER_CREATED {
                continue;
            }
            let Some(status) = unless_gone(self.status_of(&container.id, uid).await)? else { continue };
            if let Some(sandbox) = all.get_mut(uid) {
                sandbox.containers.insert(status.id.clone(), status);
            }
        }
        Ok(all.into_values().collect())
    }
}

impl CriRuntime {
    /// The Pod of a container.
    fn sandbox_uid(&self, container: &proto::Container) -> String {
        container.labels.get(config::POD_UID).cloned().unwrap_or_default()
    }
}

/// Where the runtime's socket is: `unix:///run/containerd/containerd.sock`, or only the path.
pub fn socket(address: &str) -> Option<PathBuf> {
    let path = PathBuf::from(address.strip_prefix("unix://").unwrap_or(address));
    path.is_absolute().then_some(path)
}
