//! Runs Pod sandboxes and containers.
//!
//! The node agent manages processes only through the [`Runtime`] trait. It passes fully resolved
//! specifications rather than Kubernetes objects, and gets back states, exit statuses and log files
//! in the CRI format.
//!
//! The built-in runtime has four parts, each of which imports only those after it:
//!
//! - [`linux`]: the agent's half, with sandboxes, networking and recovery.
//! - [`shim`]: the single-threaded processes that start and supervise containers and outlive the
//!   agent.
//! - [`state`]: the records and directories that both halves use.
//! - [`host`]: cgroups, processes and privileges.
//!
//! Other modules:
//!
//! - [`cri`]: an alternative implementation that delegates to a CRI runtime such as containerd.
//! - [`forwarding`]: Service and host port forwarding rules.
//! - [`packet_filter`]: the rules that enforce NetworkPolicies.
//! - [`account`]: acts with the permissions of a team member.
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
//!     lifetime: Default::default(),
//! })?;
//! println!("{} sandboxes", runtime.list().await?.len());
//! # Ok(())
//! # }
//! ```

pub mod account;
mod attach_frames;
pub mod bridge_netns;
mod clock;
pub mod cri;
mod devices;
mod error;
pub mod forwarding;
pub mod full_disk;
pub mod host;
pub mod host_command;
mod kernel_release;
pub mod linux;
pub mod listener;
pub mod log_rotation;
pub mod mounts;
mod namespace_scope;
pub mod packet_filter;
pub mod pids;
pub mod pipe_pacing;
pub mod resolver;
mod safe_path;
mod session;
pub mod shim;
mod spec;
pub mod state;
mod status;
mod sys;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

pub use crate::{host::rlimits::ParseRlimitError, linux::requirements::check_privileges};
pub use devices::{DeviceKind, DeviceMount, DeviceNode, Devices, Hook, HookStage};
pub use error::Error;
use forwarding::{AddressRange, Forwarding, PodNetwork, PodRoute};
use packet_filter::PacketFilter;
pub use session::{Duplex, ExecSpec, Input, Output, Process, Terminal};
pub use spec::{
    ContainerSpec, HostProcess, Mount, MountOwner, Propagation, Resources, Rlimit, SandboxSpec,
    Seccomp, Security,
};
pub use status::{
    ContainerState, ContainerStats, ContainerStatus, Exit, ExitUsage, NodeFault, SandboxStatus,
    SandboxUsage,
};

/// Makes [`Runtime::signal_container`] send the image's stop signal. Only for runtimes that manage
/// their own images.
pub const IMAGE_STOP_SIGNAL: i32 = 0;

/// The container runtime interface used by the node agent. Every call is safe to repeat after the
/// caller crashes.
#[async_trait::async_trait]
pub trait Runtime: Send + Sync + 'static {
    /// Returns the name and version for `nodeInfo.containerRuntimeVersion`, e.g.
    /// `piecework://0.1.0`.
    fn version(&self) -> String;
    /// Returns whether anything can request the logs of commands, which only copy their output.
    fn has_log_readers(&self) -> bool {
        true
    }
    /// Returns why containers cannot be started right now, or `None` if the runtime is ready.
    async fn not_ready_reason(&self) -> Option<String> {
        None
    }
    /// Returns the directories to which this process must write in order to start a container.
    fn list_directories(&self) -> Vec<std::path::PathBuf> {
        Vec::new()
    }
    /// Describes recent, repeated failures to start containers that their specs cannot explain.
    fn describe_start_failures(&self) -> Option<String> {
        None
    }
    /// Returns why containers cannot be given [`Devices`], or `None` if they can.
    async fn cdi_unsupported_reason(&self) -> Option<String> {
        None
    }
    /// Returns why containers, or host processes, cannot be confined to a
    /// [`SandboxSpec::account`], or `None` if they can.
    fn account_unsupported_reason(&self, _host_processes: bool) -> Option<String> {
        Some("only the built-in runtime can confine a Pod to an account".into())
    }
    /// Creates a sandbox. Idempotent per ID.
    async fn create_sandbox(&self, spec: &SandboxSpec) -> Result<SandboxStatus, Error>;
    /// Kills the sandbox's processes and removes its containers, network, cgroups and mounts.
    /// Idempotent.
    async fn remove_sandbox(&self, id: &str) -> Result<(), Error>;
    /// Starts a container and returns once it is running, has exited or has failed to start
    /// (`Exited` with `start_error`).
    ///
    /// The intent is persisted first, so a second call with the same ID never starts a second
    /// process.
    ///
    /// # Errors
    ///
    /// Fails if the sandbox does not exist or the start could not be attempted.
    async fn start_container(&self, spec: &ContainerSpec) -> Result<ContainerStatus, Error>;
    /// Waits for a container to exit, including one started before the agent restarted.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotFound`] if the container does not exist.
    async fn wait_container(&self, id: &str) -> Result<Exit, Error>;
    /// Signals the container's init process. Succeeds if it has already exited.
    async fn signal_container(&self, id: &str, signal: i32) -> Result<(), Error>;
    /// Starts a process in a running container, with the container's security settings.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotFound`] if the container is not running and [`Error::Failed`] if the
    /// process cannot be started.
    async fn exec(&self, id: &str, spec: &ExecSpec) -> Result<Process, Error>;
    /// Returns whether an `attach` session ends when its stdin closes, for containers without
    /// `stdinOnce`.
    fn detaches_after_input(&self) -> bool {
        false
    }
    /// Returns whether a container sees an ordinary end of its input when the agent dies.
    fn hides_lost_input(&self) -> bool {
        false
    }
    /// Attaches to the container's future output and, if `stdin` is set and the container has one,
    /// to its stdin.
    ///
    /// The returned process reports exit code 0 when the container exits. Dropping it detaches.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotFound`] if the container is not running and [`Error::Unsupported`] if
    /// the runtime cannot attach.
    async fn attach(&self, _id: &str, _stdin: bool) -> Result<Process, Error> {
        Err(Error::Unsupported(format!("{} cannot attach to containers", self.version())))
    }
    /// Connects to a TCP port from inside the sandbox, trying loopback and then the Pod IP.
    async fn dial(&self, sandbox: &str, port: u16) -> Result<Box<dyn Duplex>, Error>;
    /// Returns the directory of a container's writable layer, or `None` if it has none or is not
    /// running.
    async fn writable_layer(&self, _id: &str) -> Result<Option<std::path::PathBuf>, Error> {
        Ok(None)
    }
    /// Returns a sandbox's resource usage, or `None` if it does not exist or the runtime does not
    /// track usage.
    async fn usage(&self, _sandbox: &str) -> Result<Option<SandboxUsage>, Error> {
        Ok(None)
    }
    /// Returns the total usage of sandboxes by the UID of their [`SandboxSpec::account`].
    async fn usage_by_member(&self) -> Result<BTreeMap<Option<u32>, SandboxUsage>, Error> {
        Ok(BTreeMap::new())
    }
    /// Limits the total of the present and future sandboxes of the account with the UID `member`,
    /// or of all sandboxes if it is `None`.
    ///
    /// # Errors
    ///
    /// Fails if a controller is missing. May fail if more memory is in use than the new limit.
    async fn limit_total(&self, _member: Option<u32>, _limits: Resources) -> Result<(), Error> {
        Ok(())
    }
    /// Returns the CPU and memory counters of all running containers, if the runtime tracks them.
    async fn list_stats(&self) -> Result<Vec<ContainerStats>, Error> {
        Ok(Vec::new())
    }
    /// Returns the Pod network, creating it outside `reserved` if needed, or `None` if the runtime
    /// does not manage one.
    async fn ensure_pod_network(
        &self,
        _reserved: AddressRange,
    ) -> Result<Option<PodNetwork>, Error> {
        Ok(None)
    }
    /// Selects the Pod network without creating it. Returns `None` if the runtime does not manage
    /// one.
    ///
    /// Prefers `requested`, then the previous network, then a free one picked by `salt`, avoiding
    /// `reserved` and `taken`. A network that still has Pods is kept.
    ///
    /// # Errors
    ///
    /// Fails if the requested range is unusable or no range is free.
    async fn choose_network(
        &self,
        _requested: Option<AddressRange>,
        _salt: u64,
        _reserved: AddressRange,
        _taken: &[AddressRange],
    ) -> Result<Option<AddressRange>, Error> {
        Ok(None)
    }
    /// Replaces the routes to other nodes' Pod networks. Returns the routes that could not be
    /// added, with reasons.
    async fn set_routes(&self, _routes: &[PodRoute]) -> Result<Vec<(PodRoute, String)>, Error> {
        Ok(Vec::new())
    }
    /// Replaces the forwarding rules.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Unsupported`] if the host lacks a required tool or kernel feature.
    async fn set_forwarding(&self, _forwarding: &Forwarding) -> Result<(), Error> {
        Ok(())
    }
    /// Returns why this node cannot filter packets, as far as is known without testing the kernel.
    fn packet_filter_unsupported_reason(&self) -> Option<&'static str> {
        Some(packet_filter::NEEDS_BUILT_IN_RUNTIME)
    }
    /// Tests whether the kernel supports the packet filter.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Unsupported`] if it does not, and another error if the test cannot be run.
    async fn probe_packet_filter(&self) -> Result<(), Error> {
        Err(Error::Unsupported(packet_filter::NEEDS_BUILT_IN_RUNTIME.into()))
    }
    /// Replaces the packet filter atomically, then deletes the tracked connections of the
    /// `reassigned` addresses. The filter stays in effect after this process exits.
    async fn set_packet_filter(
        &self,
        _filter: &PacketFilter,
        _reassigned: &BTreeSet<Ipv4Addr>,
    ) -> Result<(), Error> {
        Err(Error::Unsupported(packet_filter::NEEDS_BUILT_IN_RUNTIME.into()))
    }
    /// Returns whether this run or a previous one has installed a packet filter.
    fn has_packet_filter(&self) -> bool {
        false
    }
    /// Removes the packet filter, if there is one.
    async fn remove_packet_filter(&self) -> Result<(), Error> {
        Ok(())
    }
    /// Reinstalls the forwarding rules and the packet filter if another process removed them.
    async fn restore_forwarding(&self) -> Result<(), Error> {
        Ok(())
    }
    /// Lists this data directory's sandboxes and containers from persistent state.
    ///
    /// A container that is still starting may be missing; `start_container` finds it.
    async fn list(&self) -> Result<Vec<SandboxStatus>, Error>;
}
