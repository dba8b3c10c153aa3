//! Containers on this Linux machine: shims, namespaces, cgroups, a bridge.
//!
//! In: specifications from the node agent. Out: states and exits, all of which survive the agent.
//! Never: keeps a fact only in memory; holds a lock while a container runs.

pub mod cgroup;
pub mod cni;
pub(crate) mod containers;
pub(crate) mod network;
pub mod privileges;
pub mod process;
pub mod rootless;
pub(crate) mod sandbox;
pub(crate) mod shims;
pub mod state;
pub mod watch;

pub use privileges::check_privileges;

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use self::{
    cgroup::{Layout, shared::SharedCgroup},
    containers::rootfs_pool::Roots,
    network::Network,
    sandbox::{Machine, trash::Trash},
    shims::spawner::Spawner,
    state::{directories::Directories, intent_files::IntentFiles, locks::Locks},
};
use crate::{
    ContainerSpec, ContainerStatus, Duplex, Error, ExecSpec, Exit, Process, Rlimit, Runtime, SandboxSpec, SandboxStatus, SandboxUsage,
    error::Context as _,
    forwarding::{AddressRange, Forwarding, PodNetwork, PodRoute},
};

/// Where and with what to run.
#[derive(Debug, Clone)]
pub struct LinuxOptions {
    /// Everything is kept below; made with mode 0700 if missing.
    pub root: PathBuf,
    /// The program that is re-executed as the spawner of shims, normally this one. Its `main` calls `shim::dispatch` first.
    pub shim: PathBuf,
    /// Arguments before `spawner`, normally just `shim`.
    pub shim_args: Vec<String>,
    /// Who makes the Pods' network, if not this runtime.
    pub cni: Option<cni::Places>,
    /// Resource limits of every container that does not specify its own.
    pub rlimits: Vec<Rlimit>,
}

/// The runtime of this machine.
pub struct LinuxRuntime {
    shared: Arc<Shared>,
}

struct Shared {
    directories: Directories,
    intents: IntentFiles,
    layout: Layout,
    shared_cgroup: SharedCgroup,
    network: Network,
    spawner: Spawner,
    cni: Option<cni::Places>,
    rlimits: Vec<Rlimit>,
    roots: Arc<Roots>,
    trash: Trash,
    locks: Locks,
    /// Sandbox by container id: a shortcut, the directories are the truth.
    index: Mutex<BTreeMap<String, String>>,
    /// What shims started by this process report, by container id.
    reports: Mutex<BTreeMap<String, containers::launch::Reports>>,
    /// Exits for callers that still wait while their container's directory is being removed.
    waiters: Mutex<BTreeMap<String, (usize, Option<Exit>)>>,
}

impl LinuxRuntime {
    /// Takes over what an earlier process left below `root` and removes what belongs to nobody.
    /// `Error::Unsupported` when the machine or the privileges do not suffice.
    pub fn open(options: LinuxOptions) -> Result<Arc<Self>, Error> {
        privileges::check_privileges()?;
        containers::rlimits::reserve(&options.rlimits)?;
        let layout = cgroup::hierarchy::detect()?;
        let step = || format!("prepare {}", options.root.display());
        fs::create_dir_all(&options.root).context(step)?;
        let root = fs::canonicalize(&options.root).context(step)?;
        fs::set_permissions(&root, fs::Permissions::from_mode(0o700)).context(step)?;
        let directories = Directories::new(root);
        state::relocation::settle(&directories, &layout)?;
        cgroup::hierarchy::prepare(&layout, &directories.cgroup_root())?;
        let intents = IntentFiles::new(directories.intents());
        state::tmpfs::open(&directories, &intents)?;
        base_layer(&directories.base())?;
        fs::create_dir_all(directories.mount_point()).context(step)?;
        let spawner = Spawner::new(&options, directories.root());
        // While the rest is looked at; the first container finds it ready.
        spawner.start()?;
        let roots = Arc::<Roots>::default();
        let network = state::recovery::recover(&directories, &intents, &layout, &spawner, &roots)?;
        let shared = Shared {
            directories,
            intents,
            layout,
            shared_cgroup: SharedCgroup::default(),
            network,
            spawner,
            cni: options.cni,
            rlimits: options.rlimits,
            roots,
            trash: Trash::default(),
            locks: Locks::default(),
            index: Mutex::default(),
            reports: Mutex::default(),
            waiters: Mutex::default(),
        };
        Ok(Arc::new(LinuxRuntime { shared: Arc::new(shared) }))
    }

    /// Kills every remaining process of every Pod, so that systemd does not wait for them when the
    /// host shuts down. The records of sandboxes and containers are kept.
    ///
    /// # Errors
    /// If a process cannot be killed.
    pub async fn stop_sandboxes(&self) -> Result<(), Error> {
        let shared = self.shared.clone();
        blocking(move || cgroup::hierarchy::kill(&shared.layout, &shared.directories.cgroup_root())).await
    }

    /// Removes the bridge, masquerading and cgroup parents if no sandbox is left. Call it when the server ends.
    pub async fn close_empty(&self) -> Result<(), Error> {
        let shared = self.shared.clone();
        blocking(move || {
            shared.wait_cleared();
            shared.roots.discard_idle();
            shared.network.spares.discard_idle();
            shared.shared_cgroup.forget();
            state::recovery::close_empty(shared.machine())?;
            shared.spawner.stop();
            state::tmpfs::close_empty(&shared.directories, &shared.intents)
        })
        .await
    }
}

impl Shared {
    fn machine(&self) -> Machine<'_> {
        Machine {
            directories: &self.directories,
            intents: &self.intents,
            layout: &self.layout,
            network: &self.network,
            spawner: &self.spawner,
            cni: self.cni.as_ref(),
            roots: &self.roots,
        }
    }
}

/// Directories and files that are mounted over in every container: what an image lacks would otherwise be made in the container's upper
/// directory, and deleted from there again.
fn base_layer(base: &Path) -> Result<(), Error> {
    let step = || format!("make {}", base.display());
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

/// Runs something that blocks (mounts, kills, syncs) where it holds up no other task.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Error::Failed(error.to_string()))?
}

#[async_trait::async_trait]
impl Runtime for LinuxRuntime {
    fn version(&self) -> String {
        concat!("piecework://", env!("CARGO_PKG_VERSION")).to_owned()
    }

    async fn create_sandbox(&self, spec: &SandboxSpec) -> Result<SandboxStatus, Error> {
        let sandbox = self.shared.locks.sandbox(&spec.id);
        let _alone = sandbox.write().await;
        let (shared, spec) = (self.shared.clone(), spec.clone());
        let record = blocking(move || {
            shared.trash.settle(&spec.id);
            sandbox::create(shared.machine(), &spec)
        })
        .await?;
        self.shared.status(&record, tokio::time::Instant::now()).await
    }

    async fn remove_sandbox(&self, id: &str) -> Result<(), Error> {
        let sandbox = self.shared.locks.sandbox(id);
        let _alone = sandbox.write().await;
        self.shared.remove(id).await
    }

    async fn start_container(&self, spec: &ContainerSpec) -> Result<ContainerStatus, Error> {
        self.shared.start(spec).await
    }

    async fn wait_container(&self, id: &str) -> Result<Exit, Error> {
        self.shared.wait(id).await
    }

    async fn signal_container(&self, id: &str, signal: i32) -> Result<(), Error> {
        let shared = self.shared.clone();
        let id = id.to_owned();
        blocking(move || shared.place(&id)?.signal(signal)).await
    }

    async fn written_files(&self, id: &str) -> Result<Option<PathBuf>, Error> {
        let (shared, id) = (self.shared.clone(), id.to_owned());
        blocking(move || match shared.place(&id) {
            Ok(place) => Ok(Some(place.intent.root.join(containers::rootfs_pool::UPPER))),
            Err(Error::NotFound(_)) => Ok(None),
            Err(error) => Err(error),
        })
        .await
    }

    async fn usage(&self, sandbox: &str) -> Result<Option<SandboxUsage>, Error> {
        let (shared, sandbox) = (self.shared.clone(), sandbox.to_owned());
        blocking(move || cgroup::usage::of_sandbox(&shared, &sandbox)).await
    }

    async fn exec(&self, id: &str, spec: &ExecSpec) -> Result<Process, Error> {
        containers::exec::start(self.shared.clone(), id, spec).await
    }

    async fn attach(&self, id: &str, stdin: bool) -> Result<Process, Error> {
        containers::attach::start(self.shared.clone(), id, stdin).await
    }

    async fn dial(&self, sandbox: &str, port: u16) -> Result<Box<dyn Duplex>, Error> {
        let directory = self.shared.directories.sandbox(sandbox)?;
        // A thread of ours will be in it, perhaps a moment longer than the Pod.
        self.shared.network.spares.give_up(sandbox);
        sandbox::dial::connect(&directory, sandbox, port).await
    }

    async fn choose_network(
        &self,
        wanted: Option<AddressRange>,
        salt: u64,
        kept_free: AddressRange,
        taken: &[AddressRange],
    ) -> Result<Option<AddressRange>, Error> {
        let (shared, taken) = (self.shared.clone(), taken.to_vec());
        blocking(move || shared.network.choose(wanted, salt, kept_free, &taken)).await.map(Some)
    }

    async fn route(&self, routes: &[PodRoute]) -> Result<Vec<(PodRoute, String)>, Error> {
        let (shared, routes) = (self.shared.clone(), routes.to_vec());
        blocking(move || shared.network.route(&routes)).await
    }

    async fn pod_network(&self, kept_free: AddressRange) -> Result<Option<PodNetwork>, Error> {
        let shared = self.shared.clone();
        blocking(move || shared.network.prepare(kept_free)).await.map(Some)
    }

    async fn forward(&self, forwarding: &Forwarding) -> Result<(), Error> {
        let (shared, forwarding) = (self.shared.clone(), forwarding.clone());
        blocking(move || shared.network.forward(&forwarding)).await
    }

    async fn restore_forwarding(&self) -> Result<(), Error> {
        let shared = self.shared.clone();
        blocking(move || shared.network.restore()).await
    }

    async fn list(&self) -> Result<Vec<SandboxStatus>, Error> {
        self.shared.list().await
    }
}
