//! The agent side of the container lifecycle: start, wait, list and remove.
//!
//! To start a container, the agent durably writes an intent record and hands its directory to a
//! shim. The shim atomically claims the directory, runs the container and records its start and
//! exit. The agent derives all state from these records, so a container ID starts at most once,
//! even across crashes.

pub(super) mod attach;
pub(super) mod exec;
pub(super) mod propagation;
mod pty;

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    fs,
    os::{fd::OwnedFd, unix::net::UnixStream},
    path::Path,
    sync::Arc,
    time::Duration,
};

use piecework_fs::remove_tree;
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    RuntimeState, cni, member_cgroups,
    namespaces::PinnedNamespaces,
    sandbox::{self, HostContext},
    shims::handle,
};
use crate::{
    ContainerSpec, ContainerState, ContainerStatus, Error, Exit, SandboxStatus,
    error::Context as _,
    host::{
        cgroup::{CgroupLayout, hierarchy},
        process,
    },
    linux::shims::handle::ContainerHandle,
    shim::{hooks, stdio::log},
    state::{
        directories, overlay,
        records::{self, SandboxRecord, StartIntent, list_names},
        shared_etc, shared_memory, tmpfs,
    },
};

/// How long a shim gets to start its container. After that it is killed and the container is lost.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// The delay before retrying a failed read of a new container's records.
const READ_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a status query waits in total for starting containers, usually launched by a previous
/// agent.
const STATUS_START_TIMEOUT: Duration = Duration::from_secs(5);
/// The extra time that a status query waits for each orphaned container to be killed.
const STATUS_ORPHAN_TIMEOUT: Duration = Duration::from_millis(100);

/// The start error for a container whose shim exited before claiming it.
const SHIM_VANISHED: &str =
    "the shim exited before starting the container: see spawner.log in the runtime's directory";
/// Launch attempts for an unclaimed container. Requests are lost if the spawner is killed.
const MAX_LAUNCH_ATTEMPTS: usize = 3;
/// Exited attempts kept per container. A restarted agent needs them to compute the restart backoff.
const MAX_RETAINED_ATTEMPTS: usize = 16;

impl RuntimeState {
    /// Starts the container unless its id was started before.
    pub(super) async fn start_container(
        self: &Arc<Self>,
        spec: &ContainerSpec,
    ) -> Result<ContainerStatus, Error> {
        let sandbox_lock = self.locks.sandbox(&spec.sandbox);
        let _sandbox_guard = sandbox_lock.read().await;
        let container_lock = self.locks.container(&spec.id);
        let _container_guard = container_lock.write().await;
        let directory = self.directories.container(&spec.sandbox, &spec.id)?;
        let (handle, mut state, pending_launch, _layers) = match ContainerHandle::open(directory)? {
            Some(handle) => {
                // A previous agent began this start, and its timeout died with it.
                match timeout(compute_start_timeout(spec), handle.wait_for_start()).await {
                    Ok(result) => result?,
                    Err(_) => handle.abort_start()?,
                }
                let state = handle.resolve_state(&self.layout).await?;
                (handle, state, None, None)
            }
            None => {
                let shared = self.clone();
                let spec = spec.clone();
                let pending_launch = super::run_blocking(move || {
                    // Held until the shim has its own locks. It also reports a missing layer.
                    let layers = overlay::lock_layers(&spec.layers).ok();
                    let handle = shared.write_intent(&spec)?;
                    let report_socket = shared.spawn_shim(&handle);
                    Ok((handle, report_socket, layers))
                });
                let (handle, report_socket, layers) = pending_launch.await?;
                (handle, None, Some(report_socket), layers)
            }
        };
        if state.is_none() {
            // The intent is unclaimed, possibly because an agent was killed at this point. If
            // another shim is already starting, the first to claim it runs the container and the
            // other exits.
            let launch_result = self.launch(&handle, pending_launch).await;
            state = self.resolve_launched(&handle).await?;
            if state.is_none() {
                let reason = match launch_result {
                    // Do not charge a transient host error to the container. Nothing ran, so a
                    // retry resumes from the intent.
                    Err(error) if error.is_transient() => return Err(error),
                    Err(error) => error.to_string(),
                    Ok(()) => SHIM_VANISHED.to_owned(),
                };
                handle.record_start_error(reason.clone())?;
                self.start_failures.lock().record(reason, Instant::now().into_std());
                state = handle.resolve_state(&self.layout).await?;
            } else {
                *self.start_failures.lock() = Default::default();
            }
        }
        let state = state.ok_or_else(|| {
            Error::Failed(format!("container {} was neither started nor abandoned", spec.id))
        })?;
        Ok(build_status(&handle, state))
    }

    /// Resolves the state, retrying transient errors such as `EMFILE`, because the caller takes an
    /// error to mean that nothing is running.
    async fn resolve_launched(
        &self,
        handle: &ContainerHandle,
    ) -> Result<Option<ContainerState>, Error> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            match handle.resolve_state(&self.layout).await {
                Err(error)
                    if error.is_transient() && handle.is_claimed() && Instant::now() < deadline =>
                {
                    tokio::time::sleep(READ_RETRY_INTERVAL).await
                }
                settled => return settled,
            }
        }
    }

    /// Makes the intent durable, starts a shim and returns its report socket. Blocking.
    fn spawn_shim(&self, handle: &ContainerHandle) -> Result<UnixStream, Error> {
        // From here on the container is assumed to have possibly run, even after a host crash.
        self.intents.make_durable(&handle.intent)?;
        self.spawner.start_container(handle)
    }

    /// Waits for the first report from the shim in `pending_launch`, or from a new one.
    async fn launch(
        self: &Arc<Self>,
        handle: &ContainerHandle,
        mut pending_launch: Option<Result<UnixStream, Error>>,
    ) -> Result<(), Error> {
        for _ in 0..MAX_LAUNCH_ATTEMPTS {
            let report_socket = match pending_launch.take() {
                Some(report_socket) => report_socket?,
                None => {
                    let shared = self.clone();
                    let handle = handle.clone();
                    super::run_blocking(move || shared.spawn_shim(&handle)).await?
                }
            };
            let mut reports = handle::watch_reports(report_socket, self.spawner.idle())?;
            match timeout(compute_start_timeout(&handle.intent.spec), reports.changed()).await {
                Ok(Ok(())) => {
                    self.reports.lock().insert(handle.intent.spec.id.clone(), reports);
                }
                // The spawner died with the request. The container is unclaimed, so retrying is
                // safe.
                Ok(Err(_)) if !handle.is_claimed() => continue,
                // The shim died or lost the claim to another shim.
                Ok(Err(_)) => {}
                Err(_) => handle.abort_start()?,
            }
            return Ok(());
        }
        Ok(())
    }

    /// Writes the intent, which reserves the ID. `spawn_shim` makes it durable before anything
    /// runs.
    fn write_intent(&self, spec: &ContainerSpec) -> Result<ContainerHandle, Error> {
        let sandbox_directory = self.directories.sandbox(&spec.sandbox)?;
        let sandbox = sandbox::read_record(&sandbox_directory)?
            .ok_or_else(|| Error::NotFound(spec.sandbox.clone()))?;
        let directory = self.directories.container(&spec.sandbox, &spec.id)?;
        if spec.host.is_some() != sandbox.spec.host_processes {
            return Err(Error::Unsupported(
                "a Pod cannot have both containers and host processes".into(),
            ));
        }
        self.warn_about_unenforced_limits(spec);
        if spec.target_container.is_some() && self.layout == CgroupLayout::Absent {
            // Cgroups are the only way to tell its processes from the target's when it exits.
            return Err(Error::Unsupported(
                "targetContainerName needs cgroups; run piecework as root".into(),
            ));
        }
        if sandbox.spec.maps_ids() && spec.layers.iter().any(|layer| overlay::is_host_root(layer)) {
            return Err(Error::Unsupported(
                "hostUsers: false cannot be combined with the host image".into(),
            ));
        }
        propagation::check(&spec.mounts)?;
        let processes = match &spec.target_container {
            _ if sandbox.spec.share_processes => {
                let pause = sandbox::find_pause_process(&sandbox_directory)?;
                if pause.is_none() && !sandbox.spec.host_pid {
                    // This makes the caller repair the sandbox without using up an attempt.
                    return Err(Error::NotFound(spec.sandbox.clone()));
                }
                pause
            }
            Some(target) => Some(
                self.find_container(target)?
                    .read_init_process()?
                    .ok_or_else(|| Error::NotFound(target.clone()))?,
            ),
            None => None,
        };
        let shared_cgroup = self.shared_cgroup.ensure(
            &self.directories,
            &self.layout,
            spec,
            sandbox.spec.share_processes,
        )?;
        if spec.attempt > 0
            && let Err(error) = self.prune_earlier_attempts(spec)
        {
            tracing::warn!(container = spec.id, %error, "failed to remove earlier container attempts; \
                 they remain until the Pod is removed");
        }
        spec.create_log_directory()?;
        // Detect disk errors here, because a failure in the shim would use up an attempt.
        log::append_to(&spec.log_path).context(|| format!("create {}", spec.log_path.display()))?;
        fs::create_dir_all(&directory).context(|| format!("create {}", directory.display()))?;
        // Do this last, because any later failure must discard the rootfs.
        let root = overlay::create(&self.directories, &sandbox.spec, spec)?;
        let pod_cgroup =
            member_cgroups::find_sandbox(&self.layout, &self.directories, &spec.sandbox);
        let intent = StartIntent {
            spec: ContainerSpec {
                rlimits: [self.rlimits.as_slice(), &spec.rlimits].concat(),
                ..spec.merge_device_edits()
            },
            namespaces: PinnedNamespaces::from_spec(&sandbox_directory, &sandbox.spec).paths(),
            shared_memory: shared_memory::mount_point(&sandbox_directory, &sandbox.spec),
            shared_etc: shared_etc::find_directory(&sandbox_directory),
            cgroup: format!("{pod_cgroup}/{}", spec.id),
            shared_cgroup,
            processes,
            sandbox,
            boot: process::incarnation_id().to_owned(),
            base: self.directories.base(),
            mount_point: self.directories.mount_point(),
            root,
            owner: self.owner.clone(),
        };
        if let Err(error) = records::write(&directory.join(records::CONTAINER), &intent, false) {
            overlay::discard(&intent.root);
            return Err(error).context(|| "write container.json".into());
        }
        self.index.lock().insert(spec.id.clone(), spec.sandbox.clone());
        Ok(ContainerHandle { directory, intent })
    }

    /// For a command, the client warns instead, once for all items.
    fn warn_about_unenforced_limits(&self, spec: &ContainerSpec) {
        for controller in hierarchy::list_missing_controllers(&self.layout) {
            let (limit, effect) = match controller {
                "cpu" => (spec.resources.cpu_quota_micros, "is not enforced"),
                _ => (spec.resources.memory_limit_bytes, "is enforced only by sampling"),
            };
            if limit > Some(0) && !spec.is_command {
                tracing::warn!(
                    container = spec.id,
                    "the {controller} limit {effect}; `piecework doctor` shows how to change that"
                );
            }
        }
    }

    /// Deletes the rootfs of each exited attempt and the records of the oldest, so that a restart
    /// loop cannot fill the disk. Blocking.
    fn prune_earlier_attempts(&self, spec: &ContainerSpec) -> Result<(), Error> {
        let mut earlier = open_containers(&self.directories.sandbox(&spec.sandbox)?)?;
        earlier.retain(|handle| {
            handle.intent.spec.name == spec.name && handle.intent.spec.attempt < spec.attempt
        });
        earlier.sort_by_key(|handle| Reverse(handle.intent.spec.attempt));
        for (index, ContainerHandle { directory, intent }) in earlier.into_iter().enumerate() {
            if handle::read_exit_record(&directory)?.is_none() {
                continue;
            }
            overlay::discard(&intent.root);
            let lock = self.locks.container(&intent.spec.id);
            // `read_sandbox_status` skips locked containers.
            if index >= MAX_RETAINED_ATTEMPTS
                && let Ok(_container_guard) = lock.try_write()
            {
                tmpfs::remove_records(&self.intents, &directory, &intent.spec.id)?;
                self.index.lock().remove(&intent.spec.id);
                remove_tree(&directory).context(|| format!("delete {}", directory.display()))?;
            }
        }
        Ok(())
    }

    /// Finds a container by its id.
    pub(super) fn find_container(&self, id: &str) -> Result<ContainerHandle, Error> {
        let missing = || Error::NotFound(id.to_owned());
        let cached = self.index.lock().get(id).cloned();
        if let Some(sandbox) = cached {
            return ContainerHandle::open(self.directories.container(&sandbox, id)?)?
                .ok_or_else(missing);
        }
        for sandbox in list_names(&self.directories.sandboxes())? {
            if let Some(handle) = ContainerHandle::open(self.directories.container(&sandbox, id)?)?
            {
                self.index.lock().insert(id.to_owned(), sandbox);
                return Ok(handle);
            }
        }
        Err(missing())
    }

    /// Waits for the container's exit, even if its sandbox is removed in the meantime.
    pub(super) async fn wait_container(&self, id: &str) -> Result<Exit, Error> {
        let handle = self.find_container(id)?;
        let _registered = WaiterGuard::register(self, id);
        let reports = self.reports.lock().get(id).cloned();
        let exited = handle.wait(&self.layout, reports).await;
        self.reports.lock().remove(id);
        // If the directory was removed concurrently, the exit was saved here.
        let saved_exit = self.waiters.lock().get(id).and_then(|(_, exit)| exit.clone());
        saved_exit.map_or(exited, Ok)
    }

    /// Lists all sandboxes and their containers.
    pub(super) async fn list_sandboxes(&self) -> Result<Vec<SandboxStatus>, Error> {
        let mut sandboxes = Vec::new();
        let started_at = Instant::now();
        for id in list_names(&self.directories.sandboxes())? {
            let lock = self.locks.sandbox(&id);
            let _guard = lock.read().await;
            if let Some(record) = sandbox::read_record(&self.directories.sandbox(&id)?)? {
                sandboxes.push(self.read_sandbox_status(&record, started_at).await?);
            }
        }
        Ok(sandboxes)
    }

    /// Returns the status of a sandbox and its containers.
    ///
    /// Omits containers that this process is starting, and those still starting
    /// `STATUS_START_TIMEOUT` after `started_at`. `start_container` finds both.
    pub(super) async fn read_sandbox_status(
        &self,
        record: &SandboxRecord,
        started_at: Instant,
    ) -> Result<SandboxStatus, Error> {
        let mut containers = BTreeMap::new();
        for id in list_names(&self.directories.containers(&record.spec.id)?)? {
            let lock = self.locks.container(&id);
            let Ok(_guard) = lock.try_write() else { continue };
            let Some(handle) =
                ContainerHandle::open(self.directories.container(&record.spec.id, &id)?)?
            else {
                continue;
            };
            let Ok(result) =
                timeout_at(started_at + STATUS_START_TIMEOUT, handle.wait_for_start()).await
            else {
                continue;
            };
            result?;
            // An unkillable orphan must not block the status of other containers.
            let settled = timeout_at(
                (started_at + STATUS_START_TIMEOUT).max(Instant::now() + STATUS_ORPHAN_TIMEOUT),
                handle.resolve_state(&self.layout),
            )
            .await;
            if let Some(state) = settled.unwrap_or_else(|_| handle.read_running_state())? {
                containers.insert(id, build_status(&handle, state));
            }
        }
        Ok(SandboxStatus {
            id: record.spec.id.clone(),
            ip: record.address.map(|address| address.to_string()),
            created_at: record.created_at,
            containers,
        })
    }

    /// Kills a sandbox's containers and removes it.
    ///
    /// On return, its processes are gone and its ID is reusable. Its directory, namespaces, cgroups
    /// and address are released in the background.
    pub(super) async fn remove_sandbox(self: &Arc<Self>, id: &str) -> Result<(), Error> {
        let remove_or_kill = |kill_first| {
            let shared = Arc::clone(self);
            let id = id.to_owned();
            super::run_blocking(move || shared.remove_or_kill(&id, kill_first))
        };
        let dying = remove_or_kill(true).await?;
        if dying.is_empty() {
            return Ok(());
        }
        // Wait asynchronously: hundreds of processes may be stuck on an unresponsive filesystem.
        for (container, pidfd) in dying {
            handle::wait_killed(&container, pidfd).await?;
        }
        remove_or_kill(false).await.map(drop)
    }

    /// Removes the sandbox. If `kill_first` is set and containers are running, only kills them and
    /// returns their IDs and init pidfds. Blocking.
    fn remove_or_kill(
        self: &Arc<Self>,
        id: &str,
        kill_first: bool,
    ) -> Result<Vec<(String, OwnedFd)>, Error> {
        let directory = self.directories.sandbox(id)?;
        if !directory.exists() {
            // A failed creation may have leaked its address.
            cni::delete(&self.directories, id, Path::new(""))?;
            return Ok(Vec::new());
        }
        let (exited, live) = partition_exited(&directory)?;
        let mut dying = Vec::new();
        for handle in live.iter().filter(|_| kill_first) {
            dying.extend(handle.kill()?.map(|pidfd| (handle.intent.spec.id.clone(), pidfd)));
        }
        if !dying.is_empty() {
            return Ok(dying);
        }
        let record = sandbox::read_record(&directory)?;
        let exits =
            if live.is_empty() { exited } else { terminate_all(self.host(), &directory, true)? };
        for (container, exit) in exits {
            // Save the exit for waiters before the record is deleted.
            if let Some((_, saved_exit)) = self.waiters.lock().get_mut(&container) {
                *saved_exit = Some(exit);
            }
        }
        // Do this while the sandbox is still listed, so that the caller retries if a plugin fails,
        // as the kubelet does.
        cni::delete(&self.directories, id, &PinnedNamespaces::all(&directory).network_path())?;
        self.move_to_trash(id, &directory, record.and_then(|record| record.bridge_address()))?;
        self.index.lock().retain(|_, sandbox| sandbox != id);
        // A closed channel belongs to a shim that is gone.
        self.reports.lock().retain(|_, reports| reports.has_changed().is_ok());
        Ok(Vec::new())
    }
}

fn compute_start_timeout(spec: &ContainerSpec) -> Duration {
    START_TIMEOUT + hooks::sum_timeouts(&spec.devices.hooks)
}

fn open_containers(sandbox: &Path) -> Result<Vec<ContainerHandle>, Error> {
    let directory = sandbox.join(directories::CONTAINERS);
    let mut handles = Vec::new();
    for container in list_names(&directory)? {
        handles.extend(ContainerHandle::open(directory.join(container))?);
    }
    Ok(handles)
}

/// Exits by container ID.
type Exits = Vec<(String, Exit)>;

/// Splits a sandbox's containers into recorded exits and containers that have none yet.
fn partition_exited(sandbox: &Path) -> Result<(Exits, Vec<ContainerHandle>), Error> {
    let directory = sandbox.join(directories::CONTAINERS);
    let mut exited = Vec::new();
    let mut live = Vec::new();
    for id in list_names(&directory)? {
        let container = directory.join(&id);
        match handle::read_exit_record(&container)? {
            Some(exit) => exited.push((id, exit)),
            None => live.extend(ContainerHandle::open(container)?),
        }
    }
    Ok((exited, live))
}

/// Kills a sandbox's containers, waits for their shims and returns the exits. `own_cgroups` means
/// that no other sandbox uses the same cgroup paths.
pub(super) fn terminate_all(
    host: HostContext<'_>,
    sandbox: &Path,
    own_cgroups: bool,
) -> Result<Exits, Error> {
    let (mut exits, live) = partition_exited(sandbox)?;
    // Kill all before waiting, so that the shims finish in parallel.
    for handle in &live {
        handle.signal(libc::SIGKILL)?;
        if own_cgroups {
            // This also catches processes that are not recorded yet.
            hierarchy::kill(host.layout, &handle.intent.cgroup)?;
        }
    }
    for (id, _) in &exits {
        handle::wait_for_shim(&sandbox.join(directories::CONTAINERS).join(id))?;
    }
    for handle in live {
        exits.push((handle.intent.spec.id.clone(), handle.finalize(host.layout)?));
    }
    Ok(exits)
}

/// Registers a waiter, so that the container's exit is saved if its sandbox is removed.
struct WaiterGuard<'a> {
    shared: &'a RuntimeState,
    id: String,
}

impl<'a> WaiterGuard<'a> {
    fn register(shared: &'a RuntimeState, id: &str) -> Self {
        shared.waiters.lock().entry(id.to_owned()).or_insert((0, None)).0 += 1;
        WaiterGuard { shared, id: id.to_owned() }
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        let mut waiters = self.shared.waiters.lock();
        if let Some((count, _)) = waiters.get_mut(&self.id) {
            *count -= 1;
            if *count == 0 {
                waiters.remove(&self.id);
            }
        }
    }
}

fn build_status(handle: &ContainerHandle, state: ContainerState) -> ContainerStatus {
    let spec = &handle.intent.spec;
    ContainerStatus {
        id: spec.id.clone(),
        name: spec.name.clone(),
        attempt: spec.attempt,
        image: spec.image.clone(),
        image_id: spec.image_id.clone(),
        state,
    }
}
