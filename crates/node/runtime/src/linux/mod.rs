//! The built-in Linux runtime, based on shims, namespaces, cgroups and a bridge.
//!
//! The agent creates each sandbox's namespaces, cgroup and network itself. A spawner process forks
//! the shims, each of which starts and supervises one container at a time.
//!
//! All state is recorded in files, so containers and their exit statuses survive agent restarts.
//! Locks are held only during individual operations.

pub mod cni;
pub(crate) mod containers;
pub(crate) mod locks;
pub(crate) mod member_cgroups;
pub(crate) mod namespaces;
pub(crate) mod network;
pub mod probe;
pub(crate) mod recovery;
pub mod requirements;
pub mod rootless_session;
pub(crate) mod sandbox;
pub(crate) mod shared_cgroup;
pub(crate) mod shims;
mod start_failures;
mod stats;
pub(crate) mod trash;
pub(crate) mod user_namespace;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::Ipv4Addr,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use piecework_fs::Durability;

pub use self::requirements::check_privileges;

use self::{
    locks::Locks,
    network::Network,
    sandbox::HostContext,
    shared_cgroup::SharedCgroup,
    shims::{handle, spawner::Spawner},
    trash::Trash,
};
use crate::{
    ContainerSpec, ContainerStats, ContainerStatus, Duplex, Error, ExecSpec, Exit, Process,
    Resources, Rlimit, Runtime, SandboxSpec, SandboxStatus, SandboxUsage,
    error::Context as _,
    forwarding::{AddressRange, Forwarding, PodNetwork, PodRoute},
    host::{
        cgroup::{self, CgroupLayout},
        features, privileges, process, rlimits,
    },
    packet_filter::{self, PacketFilter},
    state::{
        self, directories::Directories, identity::RootIdentity, intent_files::IntentFiles, overlay,
    },
};

/// Options for [`LinuxRuntime::open`].
#[derive(Debug, Clone)]
pub struct LinuxOptions {
    /// The state directory. Created with mode 0700 if missing.
    pub root: PathBuf,
    /// The binary to run as the shim spawner, normally the current one. Its `main` must call
    /// `shim::dispatch` first.
    pub shim: PathBuf,
    /// Arguments before `spawner`, normally just `shim`.
    pub shim_args: Vec<String>,
    /// If set, CNI plugins provide the Pod network instead of the built-in bridge.
    pub cni: Option<cni::CniPaths>,
    /// Resource limits of every container that does not specify its own.
    pub rlimits: Vec<Rlimit>,
    pub lifetime: Lifetime,
}

/// How containers relate to the process that opens the runtime.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Lifetime {
    /// They outlive it.
    #[default]
    Persistent,
    /// They are killed when it exits. Host processes get the descriptors that it has inherited.
    Temporary {
        /// The first container reads this process's standard input directly, so what
        /// it leaves unread remains for the caller.
        shares_stdin: bool,
        work: ExpectedWork,
    },
}

/// The Pods that a runtime gets. It prepares only what they need.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpectedWork {
    Any,
    /// Commands whose output is read only from their journals. NetworkPolicies are rejected.
    Commands,
    /// Such commands, without containers.
    HostCommands,
}

/// The built-in container runtime.
pub struct LinuxRuntime {
    shared: Arc<RuntimeState>,
}

/// The state that `LinuxRuntime` shares with its blocking and background tasks.
struct RuntimeState {
    directories: Directories,
    intents: IntentFiles,
    layout: CgroupLayout,
    shared_cgroup: SharedCgroup,
    network: Network,
    spawner: Spawner,
    cni: Option<cni::CniPaths>,
    rlimits: Vec<Rlimit>,
    /// See [`state::records::StartIntent::owner`].
    owner: Option<process::ProcessIdentity>,
    work: ExpectedWork,
    trash: Trash,
    start_failures: Mutex<start_failures::StartFailures>,
    locks: Locks,
    /// A cache of sandbox IDs by container ID. The directories are authoritative.
    index: Mutex<BTreeMap<String, String>>,
    /// Report channels of the shims started by this process, by container ID.
    reports: Mutex<BTreeMap<String, handle::ShimReports>>,
    /// The waiter count per container, and its exit if its directory has been removed.
    waiters: Mutex<BTreeMap<String, (usize, Option<Exit>)>>,
}

impl LinuxRuntime {
    /// Opens the runtime, adopting existing sandboxes under `root` and removing leaked resources.
    ///
    /// Host processes need no privileges. Call [`check_privileges`] first to run containers.
    ///
    /// # Errors
    ///
    /// Fails if the state cannot be set up or recovered.
    pub fn open(options: LinuxOptions) -> Result<Arc<Self>, Error> {
        rlimits::reserve(&options.rlimits)?;
        let layout = cgroup::hierarchy::detect()?;
        let step = || format!("prepare {}", options.root.display());
        fs::create_dir_all(&options.root).context(step)?;
        let root = fs::canonicalize(&options.root).context(step)?;
        fs::set_permissions(&root, fs::Permissions::from_mode(0o700)).context(step)?;
        RootIdentity::establish(&root, &Directories::new(root.clone()).sandboxes(), false)?;
        let directories = Directories::new(root);
        cgroup::hierarchy::prepare(&layout, &directories.cgroup_root())?;
        let durability = match options.lifetime {
            Lifetime::Persistent => Durability::Synced,
            Lifetime::Temporary { .. } => Durability::Unsynced,
        };
        let intents = IntentFiles::new(directories.intents(), durability);
        state::tmpfs::open(&directories, &intents)?;
        create_base_layer(&directories.base())?;
        fs::create_dir_all(directories.mount_point()).context(step)?;
        let spawner = Spawner::new(&options, directories.root());
        let work = match options.lifetime {
            Lifetime::Persistent => ExpectedWork::Any,
            Lifetime::Temporary { work, .. } => work,
        };
        // Start the spawner now so that it initializes while the agent does.
        spawner.start(work == ExpectedWork::HostCommands || !privileges::can_mount())?;
        let owner = (options.lifetime != Lifetime::Persistent)
            .then(|| process::ProcessIdentity::from_pid(std::process::id() as i32))
            .transpose()
            .context(step)?;
        let network = recovery::recover(&directories, &intents, &layout, &spawner)?;
        let shared = RuntimeState {
            directories,
            intents,
            layout,
            shared_cgroup: SharedCgroup::default(),
            network,
            spawner,
            cni: options.cni,
            rlimits: options.rlimits,
            owner,
            work,
            trash: Trash::default(),
            start_failures: Mutex::default(),
            locks: Locks::default(),
            index: Mutex::default(),
            reports: Mutex::default(),
            waiters: Mutex::default(),
        };
        Ok(Arc::new(LinuxRuntime { shared: Arc::new(shared) }))
    }

    /// Returns which of `cpu`, `memory` and `devices` no cgroup can limit, for lack of privileges.
    pub fn list_unenforced_limits(&self) -> Vec<&'static str> {
        let mut limits = cgroup::hierarchy::list_missing_controllers(&self.shared.layout);
        limits.extend(privileges::is_restricted().then_some("devices"));
        limits
    }

    /// Kills every remaining process of every Pod, so that systemd does not wait for them when the
    /// host shuts down. The records of sandboxes and containers are kept.
    ///
    /// # Errors
    /// If a process cannot be killed.
    pub async fn stop_sandboxes(&self) -> Result<(), Error> {
        let shared = self.shared.clone();
        run_blocking(move || {
            cgroup::hierarchy::kill(&shared.layout, &shared.directories.cgroup_root())
        })
        .await
    }

    /// Removes the bridge, masquerading and parent cgroups if no sandboxes remain. Call this on
    /// shutdown.
    pub async fn close_empty(&self) -> Result<(), Error> {
        let shared = self.shared.clone();
        run_blocking(move || {
            shared.wait_for_cleanup();
            shared.shared_cgroup.reset();
            recovery::close_empty(shared.host())?;
            shared.spawner.stop();
            state::tmpfs::close_empty(&shared.directories, &shared.intents)
        })
        .await
    }
}

impl RuntimeState {
    fn host(&self) -> HostContext<'_> {
        HostContext {
            directories: &self.directories,
            intents: &self.intents,
            layout: &self.layout,
            network: &self.network,
            spawner: &self.spawner,
            cni: self.cni.as_ref(),
        }
    }
}

/// Creates a bottom layer with the mount points that every container needs, so that they are not
/// created in each upper directory.
fn create_base_layer(base: &Path) -> Result<(), Error> {
    let step = || format!("create {}", base.display());
    for name in ["dev", "etc", "proc", "sys"] {
        fs::create_dir_all(base.join(name)).context(step)?;
    }
    for name in ["etc/hostname", "etc/hosts", "etc/resolv.conf"] {
        let path = base.join(name);
        if !path.exists() {
            fs::write(path, b"").context(step)?;
        }
    }
    Ok(())
}

/// Runs blocking work, such as mounts, kills and syncs, on the blocking thread pool.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Error::Failed(error.to_string()))?
}

#[async_trait::async_trait]
impl Runtime for LinuxRuntime {
    fn has_log_readers(&self) -> bool {
        self.shared.work == ExpectedWork::Any
    }

    fn version(&self) -> String {
        concat!("piecework://", env!("CARGO_PKG_VERSION")).to_owned()
    }

    fn list_directories(&self) -> Vec<PathBuf> {
        let directories = &self.shared.directories;
        let mut paths = self.shared.layout.directories(&directories.cgroup_root());
        paths.extend([directories.intents(), directories.roots(), directories.sandboxes()]);
        paths
    }

    fn describe_start_failures(&self) -> Option<String> {
        self.shared.start_failures.lock().describe(crate::clock::instant())
    }

    fn account_unsupported_reason(&self, host_processes: bool) -> Option<String> {
        let result = features::require_root("confinement to an account")
            .and_then(|()| if host_processes { Ok(()) } else { features::check_user_namespaces() });
        result.err().map(|error| error.to_string())
    }

    async fn create_sandbox(&self, spec: &SandboxSpec) -> Result<SandboxStatus, Error> {
        let lock = self.shared.locks.sandbox(&spec.id);
        let _guard = lock.write().await;
        let shared = self.shared.clone();
        let spec = spec.clone();
        let record = run_blocking(move || {
            shared.trash.wait_for_id(&spec.id);
            sandbox::create(shared.host(), &spec)
        })
        .await?;
        self.shared.read_sandbox_status(&record, tokio::time::Instant::now()).await
    }

    async fn remove_sandbox(&self, id: &str) -> Result<(), Error> {
        let lock = self.shared.locks.sandbox(id);
        let _guard = lock.write().await;
        self.shared.remove_sandbox(id).await
    }

    async fn start_container(&self, spec: &ContainerSpec) -> Result<ContainerStatus, Error> {
        self.shared.start_container(spec).await
    }

    async fn wait_container(&self, id: &str) -> Result<Exit, Error> {
        self.shared.wait_container(id).await
    }

    async fn signal_container(&self, id: &str, signal: i32) -> Result<(), Error> {
        let shared = self.shared.clone();
        let id = id.to_owned();
        run_blocking(move || shared.find_container(&id)?.signal(signal)).await
    }

    async fn writable_layer(&self, id: &str) -> Result<Option<PathBuf>, Error> {
        let shared = self.shared.clone();
        let id = id.to_owned();
        run_blocking(move || match shared.find_container(&id) {
            Ok(container) if container.intent.spec.host.is_some() => Ok(None),
            Ok(container) => Ok(Some(container.intent.root.join(overlay::UPPER))),
            Err(Error::NotFound(_)) => Ok(None),
            Err(error) => Err(error),
        })
        .await
    }

    async fn usage_by_member(&self) -> Result<BTreeMap<Option<u32>, SandboxUsage>, Error> {
        let shared = self.shared.clone();
        run_blocking(move || member_cgroups::read_usage(&shared.layout, &shared.directories)).await
    }

    async fn limit_total(&self, member: Option<u32>, limits: Resources) -> Result<(), Error> {
        let shared = self.shared.clone();
        let path = member_cgroups::build_path(&shared.directories, member);
        run_blocking(move || member_cgroups::set_limits(&shared.layout, &path, &limits)).await
    }

    async fn usage(&self, sandbox: &str) -> Result<Option<SandboxUsage>, Error> {
        let shared = self.shared.clone();
        let sandbox = sandbox.to_owned();
        run_blocking(move || stats::read_sandbox(&shared, &sandbox)).await
    }

    async fn list_stats(&self) -> Result<Vec<ContainerStats>, Error> {
        let shared = self.shared.clone();
        run_blocking(move || stats::list(&shared)).await
    }

    async fn exec(&self, id: &str, spec: &ExecSpec) -> Result<Process, Error> {
        containers::exec::start(self.shared.clone(), id, spec).await
    }

    async fn attach(&self, id: &str, stdin: bool) -> Result<Process, Error> {
        containers::attach::start(self.shared.clone(), id, stdin).await
    }

    async fn dial(&self, sandbox: &str, port: u16) -> Result<Box<dyn Duplex>, Error> {
        let directory = self.shared.directories.sandbox(sandbox)?;
        sandbox::dial::connect(&directory, sandbox, port).await
    }

    async fn choose_network(
        &self,
        requested: Option<AddressRange>,
        salt: u64,
        reserved: AddressRange,
        taken: &[AddressRange],
    ) -> Result<Option<AddressRange>, Error> {
        let shared = self.shared.clone();
        let taken = taken.to_vec();
        run_blocking(move || shared.network.choose(requested, salt, reserved, &taken))
            .await
            .map(Some)
    }

    async fn set_routes(&self, routes: &[PodRoute]) -> Result<Vec<(PodRoute, String)>, Error> {
        let shared = self.shared.clone();
        let routes = routes.to_vec();
        run_blocking(move || shared.network.set_routes(&routes)).await
    }

    async fn ensure_pod_network(
        &self,
        reserved: AddressRange,
    ) -> Result<Option<PodNetwork>, Error> {
        let shared = self.shared.clone();
        run_blocking(move || shared.network.prepare(reserved)).await.map(Some)
    }

    async fn set_forwarding(&self, forwarding: &Forwarding) -> Result<(), Error> {
        let shared = self.shared.clone();
        let forwarding = forwarding.clone();
        run_blocking(move || shared.network.set_forwarding(&forwarding)).await
    }

    fn packet_filter_unsupported_reason(&self) -> Option<&'static str> {
        if self.shared.work != ExpectedWork::Any {
            return Some("it runs only commands");
        }
        if !privileges::can_mount() {
            return Some("it runs only host processes");
        }
        packet_filter::find_unsupported_reason(self.shared.cni.is_some())
    }

    async fn probe_packet_filter(&self) -> Result<(), Error> {
        let shared = self.shared.clone();
        run_blocking(move || shared.network.probe_filter()).await
    }

    async fn set_packet_filter(
        &self,
        filter: &PacketFilter,
        reassigned: &BTreeSet<Ipv4Addr>,
    ) -> Result<(), Error> {
        let shared = self.shared.clone();
        let filter = filter.clone();
        let reassigned = reassigned.clone();
        run_blocking(move || shared.network.set_filter(&filter, &reassigned)).await
    }

    fn has_packet_filter(&self) -> bool {
        self.shared.network.has_filter()
    }

    async fn remove_packet_filter(&self) -> Result<(), Error> {
        let shared = self.shared.clone();
        run_blocking(move || shared.network.remove_filter()).await
    }

    async fn restore_forwarding(&self) -> Result<(), Error> {
        let shared = self.shared.clone();
        run_blocking(move || shared.network.restore()).await
    }

    async fn list(&self) -> Result<Vec<SandboxStatus>, Error> {
        self.shared.list_sandboxes().await
    }
}
