//! Fully resolved sandbox and container specifications.
//!
//! The node agent builds them, and the runtime stores them as JSON for the shim. They need no
//! lookups outside the image. Fields have defaults, so that records from older versions stay
//! readable.

use std::{
    collections::BTreeMap,
    ffi::CString,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::{Devices, Error, account::PodAccount, error::Context as _};

/// The environment shared by a Pod's containers.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SandboxSpec {
    /// The Pod's UID.
    pub id: String,
    pub namespace: String,
    pub name: String,
    pub hostname: String,
    /// The hostname's domain in `/etc/hosts` (`subdomain.namespace.svc.zone`), if the Pod has a DNS
    /// name.
    pub domain: Option<String>,
    /// Creates a network namespace instead of using the host's.
    pub own_network: bool,
    /// Creates a user namespace, whose IDs map to an unprivileged range on the host.
    pub own_users: bool,
    /// Limits the Pod to what this account can do. Each container then has a user namespace of its
    /// own, so `own_users` must be false.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub account: Option<PodAccount>,
    /// The handler of the Pod's RuntimeClass.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runtime_handler: Option<String>,
    /// Uses the host's PID namespace, so containers can see and signal all host processes.
    pub host_pid: bool,
    /// Uses the host's System V IPC and POSIX message queues.
    pub host_ipc: bool,
    /// Creates only a cgroup. Every container must be a [`HostProcess`].
    pub host_processes: bool,
    /// Shares one PID namespace among the containers. Ignored with `host_pid`.
    pub share_processes: bool,
    /// Shares `/dev/shm` and the `/etc` files among all containers and their restarts. With
    /// `host_ipc`, this affects only the `/etc` files.
    pub share_memory: bool,
    /// Whether any container is privileged.
    pub privileged: bool,
    /// Namespaced sysctls, such as `("net.ipv4.ip_forward", "1")`.
    pub sysctls: Vec<(String, String)>,
    /// The content of `/etc/resolv.conf`. Defaults to the host's, without loopback nameservers.
    pub resolv_conf: Option<String>,
    /// Extra lines for `/etc/hosts`, without newlines.
    pub hosts: Vec<String>,
    /// Limits of the whole Pod (cgroup parent of its containers).
    pub resources: Resources,
}

impl SandboxSpec {
    /// Returns whether containers run in a user namespace.
    pub(crate) fn maps_ids(&self) -> bool {
        self.own_users || self.account.is_some()
    }
}

/// Limits for one cgroup; `None` leaves the kernel's default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    /// The relative CPU weight in cgroup v1 shares, 1024 per CPU.
    pub cpu_shares: Option<u64>,
    /// Microseconds of CPU per 100 ms period.
    pub cpu_quota_micros: Option<i64>,
    pub memory_limit_bytes: Option<i64>,
    /// Bytes of huge pages, by page size in bytes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub huge_page_limits: BTreeMap<u64, u64>,
    pub pids_limit: Option<i64>,
    pub oom_score_adj: Option<i32>,
}

/// A single attempt of a container.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerSpec {
    /// A path-safe ID that the agent derives from the Pod UID, container name and attempt.
    pub id: String,
    /// The ID of the container's sandbox.
    pub sandbox: String,
    pub name: String,
    /// The number of earlier attempts of this container in the Pod.
    pub attempt: u32,
    /// Unpacked image layers, lowest first.
    pub layers: Vec<PathBuf>,
    pub image: String,
    pub image_id: String,
    /// Program and arguments, resolved (`command`/`args`/image entrypoint, `$(VAR)` expanded).
    pub args: Vec<String>,
    pub env: Vec<(String, String)>,
    pub working_dir: String,
    /// User from the Pod or the image config: name or number, optional `:group`. Resolved inside
    /// the root filesystem by the runtime.
    pub user: String,
    pub supplemental_groups: Vec<u32>,
    pub mounts: Vec<Mount>,
    #[serde(skip_serializing_if = "Devices::is_empty")]
    pub devices: Devices,
    pub resources: Resources,
    pub security: Security,
    /// Volumes that the image declares: directories of the node that start with the image's
    /// content.
    pub image_volumes: Vec<String>,
    /// Overrides of the node's default rlimits.
    pub rlimits: Vec<Rlimit>,
    /// Connects stdin to attached clients instead of `/dev/null`.
    pub stdin: bool,
    /// Closes stdin when the first attached client's input ends.
    pub stdin_once: bool,
    /// Allocates a terminal, which merges stdout and stderr.
    pub tty: bool,
    /// The CRI-format log file. The runtime creates its directory.
    pub log_path: PathBuf,
    /// The limit for the log's compressed files, in bytes. `None` selects the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_log_bytes: Option<u64>,
    /// The path of the termination message file in the container, if any.
    pub termination_message_path: Option<String>,
    /// Reports the start even if the container exits immediately, as a `postStart` hook requires.
    #[serde(rename = "start_matters")]
    pub always_report_start: bool,
    /// The ID of a running container in the Pod whose PID namespace to join. This container dies
    /// with it.
    #[serde(rename = "sees_processes_of")]
    pub target_container: Option<String>,
    /// Treats the program as a shell would: partial lines are logged at once, and a terminal with
    /// `stdin_once` hangs up when its client leaves. See also [`Self::find_caller_directory`].
    pub is_command: bool,
    /// Runs the program on the host itself. Layers, mounts and `security` then do not apply.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<HostProcess>,
}

/// The settings of a program that has a cgroup, but no namespaces or root filesystem (ADR 0054).
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HostProcess {
    /// Files to pass as open descriptors, by name. See [`Self::FILES_VARIABLE`].
    pub files: Vec<(String, PathBuf)>,
    /// Further `NAME=value` entries that are not UTF-8.
    pub binary_env: Vec<CString>,
    /// Soft limits by [`Rlimit::kind`], capped at the node's hard limits. `rlimits` overrides them.
    pub soft_limits: Vec<(String, u64)>,
    /// The node's CDI devices that are not allocated to this process.
    pub withheld_devices: Devices,
    /// The variables that select its GPUs.
    pub gpu_variables: Vec<(String, String)>,
    /// Replaces `gpu_variables` if the cgroup denies `withheld_devices`, which renumbers the rest.
    pub restricted_gpu_variables: Vec<(String, String)>,
}

impl HostProcess {
    /// Lists the passed descriptors as `NAME=FD`, separated by commas.
    pub const FILES_VARIABLE: &str = "PIECEWORK_RUNNER_FILES";
    /// The name of the descriptor for the termination message.
    pub const MESSAGE_FILE: &str = "message";
    /// The name of the descriptor with the cgroup's `oom_kill` counter, if there is a cgroup.
    pub const OOM_FILE: &str = "oom";
    /// The name of the descriptor for the cgroup's `memory.stat`, if it has a memory limit.
    pub const MEMORY_STAT_FILE: &str = "memory";
    /// The name of the descriptor for the cgroup's `cgroup.procs`, if there is a cgroup.
    pub const PROCESSES_FILE: &str = "processes";
    /// Sent when the shim dies. Unlike SIGKILL, it lets the process end its descendants.
    pub const ORPHANED_SIGNAL: nix::sys::signal::Signal = nix::sys::signal::Signal::SIGPWR;
}

impl ContainerSpec {
    /// Returns whether the container is killed if its client leaves without ending the input.
    pub fn needs_all_input(&self) -> bool {
        self.is_command && self.stdin_once && !self.tty
    }

    /// Returns the distinct layers of the container's image and of the images that it mounts.
    pub(crate) fn list_all_layers(&self) -> Vec<PathBuf> {
        let mounted = self.mounts.iter().flat_map(|mount| &mount.layers).flatten();
        let mut layers = Vec::from_iter(self.layers.iter().chain(mounted).cloned());
        layers.sort_unstable();
        layers.dedup();
        layers
    }

    /// Where the built-in runtime shows the files that a container has added to its image,
    /// read-only, if it has a [caller's directory](Self::find_caller_directory).
    pub const WRITABLE_LAYER: &str = "/dev/piecework/writable-layer";

    /// Returns a command's working directory if it is mounted from the same path on the host.
    ///
    /// The directories that exist only to hold that mount are read-only, and in rootless mode the
    /// command keeps the user's groups.
    pub fn find_caller_directory(&self) -> Option<&Path> {
        let directory = Path::new(&self.working_dir);
        let matches = |mount: &Mount| mount.source == directory && mount.target == self.working_dir;
        (self.is_command && self.mounts.iter().any(matches)).then_some(directory)
    }

    /// Returns whether a rootless container keeps the user's groups, which may be what opens the
    /// caller's directory or a device. They cannot be combined with groups that the Pod asks for.
    pub(crate) fn needs_host_groups(&self) -> bool {
        let Devices { nodes, additional_gids, .. } = &self.devices;
        self.supplemental_groups.iter().all(|group| additional_gids.contains(group))
            && (!nodes.is_empty() || self.find_caller_directory().is_some())
    }

    /// Returns a copy whose environment and groups include those of its devices.
    pub(crate) fn merge_device_edits(&self) -> Self {
        let mut merged = self.clone();
        for (name, value) in &self.devices.env {
            merged.env.retain(|(existing, _)| existing != name);
            merged.env.push((name.clone(), value.clone()));
        }
        let groups = self.devices.additional_gids.iter().filter(|gid| **gid != 0);
        merged.supplemental_groups.extend(groups);
        merged
    }

    /// Creates the log file's directory. Blocking.
    pub(crate) fn create_log_directory(&self) -> Result<(), Error> {
        self.log_path
            .parent()
            .map_or(Ok(()), std::fs::create_dir_all)
            .context(|| format!("create the directory of {}", self.log_path.display()))
    }
}

/// A bind mount of a host path.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Mount {
    pub source: PathBuf,
    /// Image layers, lowest first, to mount read-only instead of `source`. Only the built-in
    /// runtime supports them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub layers: Option<Vec<PathBuf>>,
    /// Only this Pod can access the source.
    #[serde(rename = "of_pod")]
    pub pod_private: bool,
    /// Applies only with a [`SandboxSpec::account`].
    pub owner: MountOwner,
    /// Mounts only this path within the source, creating it as a directory if missing. It cannot
    /// escape the source.
    pub sub_path: Option<String>,
    pub target: String,
    pub read_only: bool,
    /// Also makes submounts read-only.
    pub recursive_read_only: bool,
    pub propagation: Propagation,
    /// Set-user-id programs and file capabilities have no effect.
    pub no_suid: bool,
    /// Device nodes cannot be opened.
    pub no_dev: bool,
    /// Programs cannot be executed.
    pub no_exec: bool,
}

/// Whose files a mount shows to a Pod that is confined to an account.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountOwner {
    /// The source is opened as the account, and its files keep their host IDs.
    #[default]
    Account,
    /// The source is opened as root, and its files keep their host IDs.
    Node,
    /// The source is opened as root, and its files have the container's IDs on disk. These include
    /// root's, so only root may be able to reach it on the host.
    Pod,
}

/// Mount propagation between the host and the container (`mountPropagation`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Propagation {
    /// No propagation (`rprivate`).
    #[default]
    Private,
    /// Host mounts appear in the container (`rslave`).
    HostToContainer,
    /// Both ways (`rshared`).
    Bidirectional,
}

/// One resource limit of a container's processes (`setrlimit(2)`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rlimit {
    /// The resource name without `RLIMIT_`, such as `CORE`.
    pub kind: String,
    pub soft: u64,
    pub hard: u64,
}

/// Overrides of the default security settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Security {
    pub read_only_root: bool,
    pub add_capabilities: Vec<String>,
    pub drop_capabilities: Vec<String>,
    /// Grants all capabilities and devices, and disables seccomp and the protection of `/proc` and
    /// `/sys`.
    pub privileged: bool,
    /// If false, sets `no_new_privs`.
    pub allow_privilege_escalation: bool,
    /// Nothing below `/proc` is masked or read-only (`procMount: Unmasked`).
    pub unmasked_proc: bool,
    pub seccomp: Seccomp,
    /// Disables a CRI runtime's default AppArmor profile. The built-in runtime has none.
    pub without_app_armor: bool,
    /// Ignores the user's group memberships in the image (`supplementalGroupsPolicy: Strict`).
    #[serde(rename = "only_named_groups")]
    pub strict_groups: bool,
}

impl Security {
    /// Returns whether the container may have `CAP_SYS_ADMIN`.
    pub(crate) fn may_mount(&self) -> bool {
        let grants_sys_admin = |name: &String| {
            ["ALL", "SYS_ADMIN"].contains(&name.to_uppercase().trim_start_matches("CAP_"))
        };
        self.privileged || self.add_capabilities.iter().any(grants_sys_admin)
    }

    /// Returns whether the container could mount a writable cgroup, either directly or in a user
    /// namespace that seccomp lets it create.
    pub(crate) fn may_change_cgroups(&self) -> bool {
        self.may_mount() || self.seccomp != Seccomp::RuntimeDefault
    }
}

/// A container's seccomp profile.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Seccomp {
    /// The runtime's default filter.
    #[default]
    RuntimeDefault,
    /// No filter.
    Unconfined,
    /// An OCI-format JSON profile on the host.
    Localhost(PathBuf),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_containers_that_can_change_cgroups() {
        let plain = Security::default();
        let with_capability =
            |name: &str| Security { add_capabilities: vec![name.into()], ..Security::default() };
        let rows = [
            (plain.clone(), false),
            (with_capability("NET_ADMIN"), false),
            (with_capability("cap_sys_admin"), true),
            (with_capability("ALL"), true),
            (Security { privileged: true, ..plain.clone() }, true),
            // It could create a user namespace and mount cgroups there.
            (Security { seccomp: Seccomp::Unconfined, ..plain.clone() }, true),
            (Security { seccomp: Seccomp::Localhost("/profile".into()), ..plain }, true),
        ];
        for (security, expected) in rows {
            assert_eq!(security.may_change_cgroups(), expected, "{security:?}");
        }
    }
}
