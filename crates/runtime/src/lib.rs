//! Runs Pod sandboxes and containers.
//!
//! The node agent manages processes only through the [`Runtime`] trait. It passes fully resolved
//! specifications rather than Kubernetes objects, and gets back states, exit statuses and log files
//! in the CRI format.
//!
//! - [`linux`]: the agent's half of the built-in runtime: cgroups, networking and on-disk state.
//! - [`shim`]: the single-threaded processes that start and supervise containers and outlive the agent.
//! - [`cri`]: an alternative implementation that delegates to a CRI runtime such as containerd.
//! - [`forwarding`]: Service and host port forwarding rules.
//! - `sys`: system calls that need `unsafe`.
//!
//! # Examples
//!
//! Listing the sandboxes of the built-in runtime, which needs root:
//!
//! ```no_run
//! use piecework_runtime::linux::{LinuxOptions, LinuxRuntime};
//! use piecework_runtime::{Runtime, shim};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let runtime = LinuxRuntime::open(LinuxOptions {
//!     root: "/var/lib/piecework/runtime".into(),
//!     // This binary's `main` must begin with `shim::dispatch`.
//!     shim: std::env::current_exe()?,
//!     shim_args: vec![shim::COMMAND.into()],
//!     cni: None,
//!     rlimits: vec!["nofile=20000".parse()?],
//! })?;
//! println!("{} sandboxes", runtime.list().await?.len());
//! # Ok(())
//! # }
//! ```

mod attach_frames;
pub mod bridge_netns;
mod clock;
pub mod cri;
mod error;
pub mod forwarding;
mod kernel_release;
pub mod linux;
pub mod listener;
pub mod log_rotation;
pub mod mounts;
mod namespace_scope;
pub mod pids;
pub mod resolver;
mod session;
pub mod shim;
mod spec;
mod status;
mod sys;

pub use error::Error;
use forwarding::{AddressRange, Forwarding, PodNetwork, PodRoute};
pub use linux::{containers::rlimits::ParseRlimitError, privileges::check_privileges, rootless};
pub use session::{Duplex, ExecSpec, Input, Output, Process, Terminal};
pub use spec::{ContainerSpec, Mount, Propagation, Resources, Rlimit, SandboxSpec, Seccomp, Security};
pub use status::{ContainerState, ContainerStatus, Exit, SandboxStatus, SandboxUsage};

/// For `Runtime::signal_container` of a runtime with images of its own: the stop signal of the image that the container was made from.
pub const SIGNAL_OF_IMAGE: i32 = 0;

/// What the node agent asks of a machine. Every call may be repeated after a crash of the caller.
#[async_trait::async_trait]
pub trait Runtime: Send + Sync + 'static {
    /// Name and version for `nodeInfo.containerRuntimeVersion`, e.g. `piecework://0.1.0`.
    fn version(&self) -> String;
    /// Why no container could be started now, if that is so.
    async fn obstacle(&self) -> Option<String> {
        None
    }
    /// Idempotent per id.
    async fn create_sandbox(&self, spec: &SandboxSpec) -> Result<SandboxStatus, Error>;
    /// Kills what still runs in it, removes containers, network, cgroups, mounts. Idempotent.
    async fn remove_sandbox(&self, id: &str) -> Result<(), Error>;
    /// The intent is on disk before anything runs; a second call with the same id never starts a second process.
    /// Returns when the process runs, or has ended already, or could not be started (`Exited` with `start_error`).
    async fn start_container(&self, spec: &ContainerSpec) -> Result<ContainerStatus, Error>;
    /// Resolves when the container has ended, also for containers started before the agent was restarted. No polling.
    async fn wait_container(&self, id: &str) -> Result<Exit, Error>;
    /// Signals the container's first process; Ok when it has ended already.
    async fn signal_container(&self, id: &str, signal: i32) -> Result<(), Error>;
    /// Runs another program in a running container, confined as the container is. Returns when the program runs; `Error::Failed` says why
    /// it cannot, `Error::NotFound` that the container does not run.
    async fn exec(&self, id: &str, spec: &ExecSpec) -> Result<Process, Error>;
    /// Whether a process of `attach` ends by itself when its input has, unless the container reads only once.
    fn detaches_after_input(&self) -> bool {
        false
    }
    /// Joins the container's own program: its output from now on, and its input if `stdin` and the container has one. The process's end is
    /// that of the container, told as 0; dropping it detaches. `Error::NotFound`: the container does not run.
    async fn attach(&self, _id: &str, _stdin: bool) -> Result<Process, Error> {
        Err(Error::Unsupported(format!("{} cannot attach to containers", self.version())))
    }
    /// Connects to a TCP port as a process in the sandbox would: on its loopback, else on the Pod's address.
    async fn dial(&self, sandbox: &str, port: u16) -> Result<Box<dyn Duplex>, Error>;
    /// The directory with what a running container has written over its image. `None`: it does not run, or there is no such thing.
    async fn written_files(&self, _id: &str) -> Result<Option<std::path::PathBuf>, Error> {
        Ok(None)
    }
    /// What a sandbox's processes use. `None`: it is not there, or this runtime cannot tell.
    async fn usage(&self, _sandbox: &str) -> Result<Option<SandboxUsage>, Error> {
        Ok(None)
    }
    /// The network that Pods get their addresses from, made if need be outside of `kept_free`. `None`: this runtime has no network of its
    /// own.
    async fn pod_network(&self, _kept_free: AddressRange) -> Result<Option<PodNetwork>, Error> {
        Ok(None)
    }
    /// Settles which network that will be, before anything is made: `wanted` if it is said, else the one of before, else a free one that
    /// `salt` picks; outside of `kept_free` and `taken`. A network with Pods in it is not given up for another. `None`: this runtime has no
    /// network of its own.
    async fn choose_network(
        &self,
        _wanted: Option<AddressRange>,
        _salt: u64,
        _kept_free: AddressRange,
        _taken: &[AddressRange],
    ) -> Result<Option<AddressRange>, Error> {
        Ok(None)
    }
    /// Sends what is for Pods elsewhere to their machines, and nowhere else any more. Out: those that cannot be reached so, and why.
    async fn route(&self, _routes: &[PodRoute]) -> Result<Vec<(PodRoute, String)>, Error> {
        Ok(Vec::new())
    }
    /// Delivers as `forwarding` says, instead of what was said before. `Unsupported` when the machine lacks something for it.
    async fn forward(&self, _forwarding: &Forwarding) -> Result<(), Error> {
        Ok(())
    }
    /// Brings back what `forward` has made, if somebody has taken it away.
    async fn restore_forwarding(&self) -> Result<(), Error> {
        Ok(())
    }
    /// All sandboxes and containers on this machine under this data directory, from disk: what survives a restart. A container whose
    /// start is under way may be missing; `start_container` finds it.
    async fn list(&self) -> Result<Vec<SandboxStatus>, Error>;
}
